//! Runs the blocks of the chapter "Restore" in the manual, on three members with an encrypted archive.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Member, Program, Shape, eventually};
use tokio::process::Command;

const GUIDE: &str = include_str!("../../server/docs/backups.md");
const PRINTED_MEMBERS: &str = "n1=https://10.0.0.1:2380,n2=https://10.0.0.2:2380,n3=https://10.0.0.3:2380";
/// The test stops and starts the members itself, as its own user.
const STAND_INS: &str =
    r#"systemctl() { echo "systemctl $*"; }; chown() { :; }; etcdutl() { "$TOOL" "$@"; }"#;

/// Returns the block of the guide that contains this text.
fn block(text: &str) -> Result<&'static str> {
    let mut blocks = GUIDE.split("\n\n").filter(|paragraph| paragraph.starts_with("    "));
    blocks.find(|block| block.contains(text)).with_context(|| format!("the guide has no block with {text}"))
}

/// The files that all hosts share.
struct Site(PathBuf);

impl Site {
    fn archive(&self) -> String {
        format!("file://{}/archive", self.0.display())
    }

    fn key_file(&self) -> PathBuf {
        self.0.join("keys")
    }

    fn snapshot(&self) -> PathBuf {
        self.0.join("restore.db")
    }

    /// Writes the `etcd.env` of a member, and returns its path.
    fn settings(&self, member: &Member) -> Result<PathBuf> {
        let lines = [
            format!("ETCD_NAME={}", member.name()),
            format!("ETCD_DATA_DIR={}", member.data_dir().display()),
            format!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", member.peer_url()),
            format!("ETCD_ARCHIVE={}", self.archive()),
            format!("ETCD_ARCHIVE_KEY_FILE={}", self.key_file().display()),
        ];
        let path = member.dir().join("etcd.env");
        fs::write(&path, lines.join("\n"))?;
        Ok(path)
    }

    /// Runs a block on the host of a member. Only its paths and addresses change. Returns what it prints.
    async fn run(&self, block: &str, member: &Member) -> Result<String> {
        let members = member.options().initial_cluster.as_deref().context("a list of members")?;
        let script = block
            .replace("/etc/etcd/etcd.env", &self.settings(member)?.to_string_lossy())
            .replace("/root/restore.db", &self.snapshot().to_string_lossy())
            .replace(PRINTED_MEMBERS, members);
        let mut bash = Command::new("bash");
        bash.arg("-c").arg(format!("{STAND_INS}\n{script}")).env("TOOL", Program::etcdutl());
        let output = bash.output().await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Repeats the export until the exported snapshot has this key.
    async fn export_with(&self, key: &str, member: &Member) -> Result<()> {
        eventually("the archive has the key", || async {
            if self.snapshot().exists() {
                fs::remove_file(self.snapshot())?;
            }
            self.run(block("snapshot export")?, member).await?;
            let mut get = Command::new(Program::etcdutl());
            let output = get.args(["snapshot", "get"]).arg(self.snapshot()).arg(key).output().await?;
            ensure!(output.stdout.starts_with(key.as_bytes()), "{output:?}");
            Ok(())
        })
        .await
    }
}

/// Counts the folders in which the block has kept old data.
fn kept_folders(data_dir: &Path) -> Result<usize> {
    let names = fs::read_dir(data_dir)?.map(|entry| Ok(entry?.file_name())).collect::<Result<Vec<_>>>()?;
    Ok(names.iter().filter(|name| name.to_string_lossy().starts_with("member.")).count())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_printed_restore_keeps_the_data_directory_and_continues_the_archive() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let site = Site(dir.path().to_owned());
    fs::create_dir(dir.path().join("archive"))?;
    fs::write(site.key_file(), format!("key {}", "5a".repeat(32)))?;
    let shape = Shape::new(Program::ours(), 3)
        .arg(format!("--archive={}", site.archive()))
        .arg(format!("--archive-key-file={}", site.key_file().display()))
        .arg("--archive-interval=100ms");
    let mut cluster = Cluster::start(shape).await?;
    cluster.client(0).put("saved", "1").await?;
    site.export_with("saved", &cluster[0]).await?;
    cluster.client(0).put("mistake", "1").await?;

    for at in 0..3 {
        cluster[at].terminate().await?;
    }
    for at in 0..3 {
        // A mount point cannot be renamed or replaced, and is not empty.
        let data_dir = cluster[at].data_dir();
        fs::create_dir(data_dir.join("lost+found"))?;
        let inode = fs::metadata(&data_dir)?.ino();
        let printed = site.run(block("--data-dir=restored")?, &cluster[at]).await?;
        ensure!(printed.ends_with("systemctl start --no-block etcd\n"), "{printed}");
        assert_eq!(fs::metadata(&data_dir)?.ino(), inode);
        assert_eq!(kept_folders(&data_dir)?, 1);
    }
    cluster.start_all().await?;
    let client = cluster[0].connect().await?;
    ensure!(client.get("saved").await?.is_some());
    ensure!(client.get("mistake").await?.is_none());

    client.put("after", "1").await?;
    site.export_with("after", &cluster[1]).await?;
    cluster.finish().await
}
