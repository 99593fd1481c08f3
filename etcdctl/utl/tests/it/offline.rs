//! Tests of `etcdutl` on a snapshot file from our own writer, and on restored directories.

mod sample;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use bytes::Bytes;
use datadir::DataDir;
use datadir::{Founding, Identity};
use numbering::LogIndex;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use snapshot::bbolt::Database;
use state::LogId;
use state::snapshot::Restore;

/// Runs the tool in a folder.
fn run(folder: &Path, line: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcdutl"));
    command.args(line.split_whitespace()).current_dir(folder).stdin(Stdio::null());
    command.output().expect("the tool can be started")
}

/// The stdout of a successful command.
pub fn printed(folder: &Path, line: &str) -> String {
    let output = run(folder, line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// The exit status and the error text of a failed command.
pub fn refused(folder: &Path, line: &str) -> (i32, String) {
    let output = run(folder, line);
    let stderr = String::from_utf8(output.stderr).expect("text");
    let at = stderr.find("Error: ").unwrap_or_else(|| panic!("{line}: no error in {stderr:?}"));
    (output.status.code().expect("it ends by itself"), stderr[at + "Error: ".len()..].trim_end().to_owned())
}

/// A folder with the snapshot file `good.db`.
fn folder() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a temporary directory");
    fs::write(folder.path().join("good.db"), sample::file()).expect("written");
    folder
}

#[test]
fn reading_does_not_change_the_file() {
    let folder = folder();
    let path = folder.path().join("good.db");
    let before =
        (fs::read(&path).expect("a file"), fs::metadata(&path).and_then(|file| file.modified()).ok());
    let status = printed(folder.path(), "snapshot status good.db");
    assert!(status.contains(", 41, 40, ") && status.ends_with(" kB, 3.7.0\n"), "{status}");
    let hash = printed(folder.path(), "hashkv good.db");
    assert!(hash.ends_with(", 41, -1\n"), "{hash}");
    let verified = printed(folder.path(), "snapshot verify good.db");
    assert!(verified.ends_with("\nsound\n"), "{verified}");
    let json = printed(folder.path(), "snapshot verify good.db -w json");
    assert!(json.starts_with(r#"{"file":"good.db","sound":true,"#), "{json}");
    assert_eq!(refused(folder.path(), "snapshot verify good.db -w table").0, 4);
    let after = (fs::read(&path).expect("a file"), fs::metadata(&path).and_then(|file| file.modified()).ok());
    assert!(before == after, "the file has changed");
}

#[test]
fn damaged_files_give_errors_and_no_panic() {
    let folder = folder();
    let good = sample::file();
    let mut damaged = good.clone();
    // Only the digest shows this damage.
    *damaged.last_mut().expect("a digest") ^= 1;
    for (name, content) in [
        ("damaged.db", damaged.as_slice()),
        ("short.db", &good[..9000]),
        ("empty.db", b""),
        ("text.db", b"hello\n"),
    ] {
        fs::write(folder.path().join(name), content).expect("written");
        for command in ["snapshot status", "snapshot verify", "hashkv", "snapshot restore --data-dir r"] {
            let line = format!("{command} {name}");
            if name == "damaged.db" && matches!(command, "snapshot status" | "hashkv") {
                // Like etcd's, these commands do not check the digest.
                printed(folder.path(), &line);
                continue;
            }
            let (status, text) = refused(folder.path(), &line);
            assert!(status == 1 && !text.contains("panicked"), "{line}: {status}, {text}");
            assert!(!folder.path().join("r").join("member").exists(), "{line} left something");
        }
    }
}

#[test]
fn restores_a_directory() {
    let folder = folder();
    // A new volume has this folder.
    fs::create_dir_all(folder.path().join("d/lost+found")).expect("created");
    let restored = run(folder.path(), "snapshot restore good.db --data-dir d --initial-memory-map-size 5");
    assert!(restored.status.success() && restored.stdout.is_empty(), "{restored:?}");
    let said = String::from_utf8(restored.stderr).expect("text");
    for message in
        ["\tinfo\trestoring snapshot\t{", "\tinfo\trestored snapshot\t{", "\tinfo\tadded member\t{"]
    {
        assert!(said.contains(message), "no {message:?} in {said}");
    }
    assert_eq!(
        refused(folder.path(), "snapshot restore good.db --data-dir d"),
        (1, "data-dir \"d\" not empty or could not be read".to_owned())
    );
}

#[test]
fn defragments_a_directory_and_checks_its_version() {
    let folder = folder();
    member_directory(folder.path());
    let defragmented = run(folder.path(), "defrag --data-dir d");
    assert!(defragmented.status.success(), "{defragmented:?}");
    let said = String::from_utf8(defragmented.stderr).expect("text");
    assert!(
        said.contains("\tinfo\tfinished defragmenting directory\t{\"path\": \"d/member/snap/state/db\""),
        "{said}"
    );

    let same = run(folder.path(), "migrate --data-dir d --target-version 3.7");
    assert!(same.status.success(), "{same:?}");
    let said = String::from_utf8(same.stderr).expect("text");
    assert!(said.contains("\tstorage version up-to-date\t{\"storage-version\": \"3.7\"}"), "{said}");
    for (target, text) in [
        ("3.6", "cannot migrate storage from 3.7 to 3.6: "),
        ("3.6 --force", "cannot migrate storage from 3.7 to 3.6: "),
        ("3.8", "cannot create migration plan: version \"3.8.0\" is not supported"),
        ("4.0", "cannot create migration plan: changing major storage version is not supported"),
    ] {
        let (status, said) =
            refused(folder.path(), &format!("migrate --data-dir d --target-version {target}"));
        assert!(status == 1 && said.starts_with(text), "{target}: {status}, {said}");
    }
}

/// Creates the data directory `d` of a member with the rows of `good.db`.
fn member_directory(folder: &Path) {
    let dir = folder.join("d");
    let data = DataDir::lock(datadir::Places::in_data_dir(&dir)).expect("a new directory");
    let identity = Identity { cluster_id: 1, member_id: 2 };
    data.save_founding(Founding {
        lineage: Default::default(),
        identity,
        founders: vec![],
        peers: vec![],
        adopted: None,
        follows_etcd: false,
    })
    .expect("written");
    let image = Database::open(&folder.join("good.db")).expect("an image");
    let begin = Restore {
        applied: LogId { term: 1, index: LogIndex::new(1) },
        membership: Bytes::new(),
        nodes: vec![],
    };
    state::snapshot::restore(state::Options::new(data.places().state.clone()), &image, &begin, &mut |_| {})
        .expect("taken over");
}

#[test]
fn waits_for_a_locked_directory_until_the_timeout() {
    let folder = folder();
    member_directory(folder.path());
    let member = File::open(folder.path().join("d/member/lock")).expect("a lock");
    rustix::fs::flock(&member, rustix::fs::FlockOperation::LockExclusive).expect("a lock");
    for command in ["defrag", "migrate --target-version 3.7"] {
        let (status, text) = refused(folder.path(), &format!("{command} --data-dir d --timeout 100ms"));
        assert!(status == 1 && text.contains("is in use by another process"), "{command}: {status}, {text}");
    }
    drop(member);
    printed(folder.path(), "defrag --data-dir d --timeout 100ms");
}

/// Only the server converts the files of an earlier release, because that also needs the log.
#[test]
fn refuses_a_directory_of_an_earlier_release() {
    let folder = folder();
    let member = folder.path().join("d/member");
    fs::create_dir_all(member.join("snap/db")).expect("a directory");
    fs::write(member.join("quorate-format"), "format 1\ncluster 1\nmember 2\n").expect("written");
    for command in ["defrag", "migrate --target-version 3.7"] {
        let (status, text) = refused(folder.path(), &format!("{command} --data-dir d"));
        assert!(status == 1 && text.contains("start the server on it first"), "{command}: {status}, {text}");
    }
    assert!(member.join("snap/db").is_dir() && !member.join("lock").exists());
}

/// Regression: the tool took this directory for one of etcd.
#[test]
fn accepts_a_marker_that_has_lost_its_end() {
    let folder = folder();
    member_directory(folder.path());
    let marker = folder.path().join("d/member/snap/db");
    fs::remove_file(&marker).expect("the socket is removed");
    fs::write(marker, &snapshot::marker::TEXT[..30]).expect("written");
    let defragmented = run(folder.path(), "defrag --data-dir d");
    assert!(defragmented.status.success(), "{defragmented:?}");
}

#[test]
fn refuses_a_directory_of_etcd() {
    let folder = folder();
    fs::create_dir_all(folder.path().join("d/member/snap")).expect("a directory");
    fs::copy(folder.path().join("good.db"), folder.path().join("d/member/snap/db")).expect("copied");
    let sentence = "d is a data directory of etcd, or no member has started on it since it was restored: use etcd's own etcdutl to";
    assert_eq!(
        refused(folder.path(), "defrag --data-dir d"),
        (1, format!("Failed to defragment etcd data[d] ({sentence} defragment it)"))
    );
    assert_eq!(
        refused(folder.path(), "migrate --data-dir d --target-version 3.7"),
        (1, format!("{sentence} migrate it"))
    );
}

/// The directory with up to three copies of the data stayed after Ctrl-C.
#[test]
fn an_interrupted_restore_removes_its_temporary_directory() {
    let folder = folder();
    let base = folder.path().join("archive/base/0000000000000001-0000000000000002");
    fs::create_dir_all(&base).expect("created");
    // Nobody writes to this pipe, so the download of the state never ends.
    let pipe = base.join("0000000000000001-0000000000000001-0000000000001.db");
    mknodat(CWD, &pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).expect("a pipe");
    let names = || {
        let entries = fs::read_dir(folder.path()).expect("a folder").flatten();
        let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        names
    };
    let before = names();
    for signal in ["INT", "TERM"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_etcdutl"));
        command
            .args(["snapshot", "export", "archive", "new.db", "--to-revision=1"])
            .current_dir(folder.path());
        let mut export = command.stderr(Stdio::null()).spawn().expect("the tool can be started");
        while names().len() == before.len() {
            assert!(export.try_wait().expect("a process").is_none(), "the export has ended");
            std::thread::sleep(Duration::from_millis(5));
        }
        let killed = Command::new("kill").args(["-s", signal, &export.id().to_string()]).status();
        assert!(killed.expect("kill").success());
        assert_eq!(export.wait().expect("it ends").code(), None, "the signal ends the process");
        assert_eq!(names(), before);
    }
}

/// This test shows every change of a command or flag. To accept a change: `UPDATE_GOLDEN=1 cargo test -p etcdutl --test
/// offline help`.
#[test]
fn help_is_golden() {
    let folder = folder();
    let mut text = String::new();
    for command in [
        "",
        "snapshot",
        "snapshot status",
        "snapshot restore",
        "snapshot get",
        "snapshot list",
        "snapshot export",
        "snapshot verify",
        "snapshot salvage",
        "hashkv",
        "defrag",
        "migrate",
        "completion",
        "restore",
        "pki",
        "pki create",
        "pki add-host",
        "pki add-client",
        "pki renew",
        "pki replace-ca",
    ] {
        text += &format!(
            "$ etcdutl {command} --help\n{}\n",
            printed(folder.path(), &format!("{command} --help"))
        );
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/testdata/help.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, &text).expect("writing the golden file");
    }
    assert_eq!(text, fs::read_to_string(path).expect("the golden file"));
}

/// A backup script copies `member/snap/db`, which is only a marker.
#[test]
fn a_copy_of_the_marker_is_called_no_backup() {
    let folder = folder();
    let dir = folder.path().join("d");
    fs::create_dir_all(dir.join("member/snap")).expect("created");
    DataDir::lock(datadir::Places::in_data_dir(&dir)).expect("locked").set_marker(datadir::Marker::Text);
    fs::copy(dir.join("member/snap/db"), folder.path().join("copy.db")).expect("copied");
    for command in ["snapshot status", "snapshot verify", "snapshot restore --skip-hash-check", "hashkv"] {
        let (_, error) = refused(folder.path(), &format!("{command} copy.db"));
        assert!(error.starts_with("copy.db is no backup"), "{command}: {error}");
    }
}
