//! Tests of the `snapshot` commands with URLs: on an S3 server, and with `file://`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use objects::{Created, Store};
use tests::S3;

use crate::sample;
use crate::trouble::member::{End, Member};
use crate::trouble::{TOOL, error};

/// The size of a snapshot whose first half is already uploaded in several parts.
const LARGE: usize = 18 << 20;

/// The tool with the variables of the S3 server.
struct Tool<'a> {
    s3: Option<&'a S3>,
    folder: &'a Path,
}

impl Tool<'_> {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(TOOL);
        command.args(line.split_whitespace()).current_dir(self.folder).stdin(Stdio::null());
        command.envs(self.s3.map(S3::variables).into_iter().flatten());
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().expect("the tool can be started")
    }

    fn printed(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    fn refused(&self, line: &str) -> (Option<i32>, String) {
        let output = self.run(line);
        assert!(output.stdout.is_empty(), "{line}: {output:?}");
        (output.status.code(), error(&output))
    }
}

/// All commands read the snapshot, and print the same as for a file with the same content.
fn reads(tool: &Tool<'_>, url: &str) {
    fs::write(tool.folder.join("a.db"), sample::file()).expect("written");
    for command in ["snapshot status", "snapshot verify", "snapshot get --keys-only"] {
        assert_eq!(tool.printed(&format!("{command} {url}")), tool.printed(&format!("{command} a.db")));
    }
    let output = tool.run(&format!("snapshot restore {url} --data-dir restored"));
    assert!(output.status.success(), "{output:?}");
    let log = String::from_utf8(output.stderr).expect("text");
    assert!(!log.contains("/proc/") && (log.contains(url) || url.starts_with("file:")), "{log}");
    assert!(tool.folder.join("restored/member/snap/db").exists());
    let mut left: Vec<_> =
        fs::read_dir(tool.folder).expect("a folder").flatten().map(|e| e.file_name()).collect();
    left.sort();
    assert!(
        left.iter().all(|name| ["a.db", "restored", "saved"].iter().any(|known| name == known)),
        "{left:?}"
    );
    // A second restore is refused before the download.
    let (_, refusal) = tool.refused(&format!("snapshot restore {url} --data-dir restored"));
    assert!(refusal.contains("not empty"), "{refusal}");
}

#[test]
fn file_urls_are_paths() {
    let folder = tempfile::tempdir().expect("a folder");
    let tool = Tool { s3: None, folder: folder.path() };
    fs::create_dir(folder.path().join("saved")).expect("a folder");
    let url = format!("file://{}/saved", folder.path().display());
    let member = Member::serve(sample::file(), End::Well);
    let save = format!("snapshot save --endpoints {}", member.endpoint());
    let path = format!("{}/saved", folder.path().display());
    assert!(
        tool.printed(&format!("{save} {url}/b.db")).starts_with(&format!("Snapshot saved at {path}/b.db\n"))
    );
    assert!(
        tool.printed(&format!("{save} {url} --keep 1"))
            .starts_with(&format!("Snapshot saved at {path}/etcd-"))
    );
    let list = tool.printed(&format!("snapshot list {url}"));
    assert_eq!(list, tool.printed("snapshot list saved"));
    assert!(list.starts_with("b.db, ") && list.lines().count() == 2, "{list}");
    reads(&tool, &format!("{url}/b.db"));
}

/// One server for all cases, because its start takes a second.
#[test]
fn snapshots_in_a_bucket() {
    let Some(s3) = S3::start("snapshots in a bucket").expect("an S3 server") else { return };
    s3.create_bucket("backups").expect("a bucket");
    let folder = tempfile::tempdir().expect("a folder");
    let tool = Tool { s3: Some(&s3), folder: folder.path() };
    let member = Member::serve(sample::file(), End::Well);
    let save = format!("snapshot save --endpoints {}", member.endpoint());

    let said = tool.printed(&format!("{save} s3://backups/a/b.db"));
    assert_eq!(said, "Snapshot saved at s3://backups/a/b.db\nServer version 3.7.0\n");
    tool.printed(&format!("{save} s3://backups/a/b.db"));
    reads(&tool, "s3://backups/a/b.db");
    let mut encrypted = tool.command(&format!("{save} s3://backups/encrypted.db"));
    let encrypted =
        encrypted.env("AWS_SERVER_SIDE_ENCRYPTION", "AES256").output().expect("the tool can be started");
    assert!(encrypted.status.success(), "{encrypted:?}");
    let head = s3.head("backups/encrypted.db").expect("an object").to_lowercase();
    assert!(head.contains("x-amz-server-side-encryption: aes256"), "{head}");
    encrypts(&tool, &save);
    keeps_the_newest(&tool, &save);
    broken_saves_leave_nothing(&tool, &s3);
    creates_large_objects_once(&s3);

    let missing = [
        (format!("{save} s3://none/a.db"), 5, "s3://none/a.db: "),
        (format!("{save} s3://none"), 5, "s3://none: "),
        ("snapshot list s3://none".to_owned(), 1, "s3://none: "),
        ("snapshot status s3://none/a.db".to_owned(), 1, "s3://none/a.db: "),
    ];
    for (line, status, url) in missing {
        let text =
            format!("{url}The specified bucket does not exist (NoSuchBucket): create it, or check its name");
        assert_eq!(tool.refused(&line), (Some(status), text), "{line}");
    }
    let text = "s3://backups/none.db: there is no such object".to_owned();
    assert_eq!(tool.refused("snapshot status s3://backups/none.db"), (Some(1), text));
    assert_eq!(tool.refused("snapshot status s3://backups").0, Some(1));

    s3.refuse_all().expect("refused");
    for line in
        [&format!("{save} s3://backups/a.db"), &format!("{save} s3://backups"), "snapshot list s3://backups"]
    {
        let (_, refusal) = tool.refused(line);
        assert!(
            refusal.contains("access denied: ") && refusal.contains("check AWS_ACCESS_KEY_ID"),
            "{refusal}"
        );
    }
}

/// Nobody can read the snapshot without the key file, also not a copy of the object.
fn encrypts(tool: &Tool<'_>, save: &str) {
    let keys = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&keys, format!("2026-12 {}\n", "5a".repeat(32))).expect("written");
    let flag = format!("--archive-key-file {}", keys.path().display());
    tool.printed(&format!("{save} s3://backups/secret.db {flag}"));
    let status = tool.printed(&format!("snapshot status s3://backups/secret.db {flag}"));
    assert_eq!(status, tool.printed("snapshot status a.db"));
    let (code, refusal) = tool.refused("snapshot status s3://backups/secret.db");
    let expected = "s3://backups/secret.db: it is encrypted with the key 2026-12: give the file with this key by \
                    --archive-key-file";
    assert_eq!((code, &refusal[..]), (Some(1), expected));
    let (code, refusal) = tool.refused(&format!("{save} secret.db {flag}"));
    assert!(code == Some(128) && refusal.contains("needs the URL of an object store"), "{refusal}");
}

fn keeps_the_newest(tool: &Tool<'_>, save: &str) {
    let mut saved = Vec::new();
    for _ in 0..3 {
        let said = tool.printed(&format!("{save} s3://backups/kept/ --keep=2"));
        let url = said.lines().next().unwrap_or_default().trim_start_matches("Snapshot saved at ");
        saved.push(url.trim_start_matches("s3://backups/kept/").to_owned());
    }
    let list = tool.printed("snapshot list s3://backups/kept");
    let names: Vec<&str> = list.lines().filter_map(|line| line.split(", ").next()).collect();
    assert_eq!(names, saved[1..]);
    assert!(names[0].starts_with("etcd-snapshot-abc-"), "{list}");
    let (status, refusal) = tool.refused(&format!("{save} s3://backups/a.db --keep=2"));
    let expected =
        "--keep needs a directory, but s3://backups/a.db is not one: leave out the name of the snapshot";
    assert_eq!((status, &refusal[..]), (Some(128), expected));
}

/// The first parts arrived before the member failed, or before the user pressed Ctrl-C.
fn broken_saves_leave_nothing(tool: &Tool<'_>, s3: &S3) {
    s3.create_bucket("broken").expect("a bucket");
    for end in [End::Refused, End::Damaged] {
        let member = Member::serve(vec![0; LARGE], end);
        let save = format!("snapshot save --endpoints {} s3://broken/a.db", member.endpoint());
        assert_eq!(tool.refused(&save).0, Some(5), "{end:?}");
        assert_eq!(s3.count("broken").expect("a list"), (0, 0), "{end:?}");
    }
    let member = Member::serve(vec![0; LARGE], End::Never);
    let mut save = tool.command(&format!("snapshot save --endpoints {} s3://broken/a.db", member.endpoint()));
    let save = save.stderr(Stdio::piped()).spawn().expect("the tool can be started");
    while s3.count("broken").expect("a list") != (0, 1) {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    let killed = Command::new("kill").args(["-s", "INT", &save.id().to_string()]).status();
    assert!(killed.expect("kill").success());
    let output = save.wait_with_output().expect("the tool ends");
    assert!(error(&output).ends_with("nothing was saved"), "{output:?}");
    assert_eq!(s3.count("broken").expect("a list"), (0, 0));
}

/// Several members create the same objects in their archive.
fn creates_large_objects_once(s3: &S3) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    // Only this test reads these variables in its own process, and no other thread reads them at the same time.
    let store = Store::with_variables("s3://backups/archive", s3.variables()).expect("a store");
    runtime.block_on(async {
        let content = vec![7; 9 << 20];
        let mut late = store.upload("base");
        late.write(&content).await.expect("written");
        assert_eq!(store.create("base", &content[..]).await, Ok(Created::Yes));
        assert_eq!(late.create().await, Ok(Created::AlreadyThere));
        assert_eq!(store.create("base", &b"other"[..]).await, Ok(Created::AlreadyThere));
        assert_eq!(store.head("base").await.expect("there").len, 9 << 20);
        assert_eq!(store.upload("rows").create().await, Ok(Created::Yes));
        assert_eq!(store.upload("rows").create().await, Ok(Created::AlreadyThere));
        let names: Vec<_> =
            store.list("").await.expect("a list").into_iter().map(|object| object.name).collect();
        assert_eq!(names, ["base", "rows"]);
        store.remove("rows").await.expect("removed");
        store.remove("rows").await.expect("removed");
        assert_eq!(store.list("r").await, Ok(Vec::new()));
    });
    let (_, uploads) = s3.count("backups").expect("a list");
    assert_eq!(uploads, 0);
}
