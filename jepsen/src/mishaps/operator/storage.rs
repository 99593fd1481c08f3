//! Steps that harm or replace data directories.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::SnapshotRequest;
use rustix::process::Signal;
use tokio::process::Command;

use super::processes::EXISTING;
use super::{Listed, Operator};
use crate::disk::Disk;

/// The words after the path, in the line with which a salvage names the member's copy in etcd's format.
const NAMES_COPY: &str = " has all data up to revision ";

impl Operator {
    /// The simulated disk of a host.
    pub fn disk(&self, at: usize) -> &Disk {
        self.hosts[at].disk.as_ref().expect("the kind of the step asks for disks")
    }

    /// Saves a snapshot, and copies the directory of each member. Later steps put them back.
    pub async fn back_up(&mut self) -> Result<()> {
        let mut chunks =
            self.hosts[0].client.maintenance.clone().snapshot(SnapshotRequest {}).await?.into_inner();
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.message().await? {
            bytes.extend_from_slice(&chunk.blob);
        }
        std::fs::write(self.snapshot(), bytes)?;
        for at in self.awake() {
            self.copy_directory(at, &self.old_copy(at)).await?;
        }
        Ok(())
    }

    /// Ends a member, and gives its host a new, empty disk.
    pub async fn lose_disk(&mut self, at: usize) -> Result<()> {
        self.give_up_data(at).await?;
        self.cluster[at].wipe()
    }

    /// Starts a member on the copy of its directory from before the first step.
    pub async fn put_copy_back(&mut self, at: usize) -> Result<()> {
        if !self.old_copy(at).exists() {
            return Ok(());
        }
        self.lose_disk(at).await?;
        copy(&self.old_copy(at), &self.cluster[at].data_dir()).await?;
        self.start(at).await
    }

    /// Empties the two folders that runbooks for etcd know, and starts the member.
    pub async fn empty_snap_and_wal(&mut self, at: usize) -> Result<()> {
        self.give_up_data(at).await?;
        for folder in ["member/snap", "member/wal"] {
            delete_below(&self.cluster[at].data_dir().join(folder), &["-mindepth", "1"]).await?;
        }
        self.start(at).await
    }

    /// Deletes the files with matching names, as a job against full disks does. The member keeps running.
    pub async fn delete_files(&mut self, at: usize, pattern: &str) -> Result<()> {
        delete_below(&self.cluster[at].data_dir(), &["-type", "f", "-name", pattern]).await
    }

    /// Stops a member, flips a bit in the middle of the largest file of its state, and starts it.
    pub async fn restart_damaged(&mut self, at: usize) -> Result<()> {
        self.stop(at).await?;
        let snap = self.cluster[at].data_dir().join("member/snap");
        let is_ours = self.cluster[at].options().program.is_ours();
        let mut paths = tests::files::list(&snap).unwrap_or_default();
        paths.retain(
            |path| if is_ours { path.extension() == Some("sst".as_ref()) } else { path.ends_with("db") },
        );
        let paths = paths.into_iter().map(|path| snap.join(path));
        if let Some(path) = paths.max_by_key(|path| path.metadata().map_or(0, |file| file.len())) {
            // A full disk may refuse the write. The step then does nothing.
            tokio::task::spawn_blocking(move || flip_a_bit(&path)).await?.ok();
        }
        self.start(at).await
    }

    /// Starts a member on a copy of another member's directory. Its own directory stays.
    pub async fn start_on_directory_of(&mut self, at: usize, other: usize) -> Result<()> {
        if !self.cluster[other].data_dir().exists() {
            return Ok(());
        }
        let twin = tempfile::tempdir_in(self.cluster.dir())?.keep().join("data");
        self.copy_directory(other, &twin).await?;
        self.start_wrongly(at, |options| options.data_dir = Some(twin)).await
    }

    /// Restores the snapshot on one member, with its usual settings, while the others keep running.
    pub async fn restore_on(&mut self, at: usize) -> Result<()> {
        if self.hosts[at].is_retired {
            return Ok(());
        }
        self.lose_disk(at).await?;
        self.restore(at, &self.snapshot(), &[]).await?;
        self.start(at).await
    }

    /// Follows the manual for a restore: the listed voters form a new cluster from the snapshot.
    pub async fn restore_on_all(&mut self) -> Result<()> {
        self.restore_cluster(&self.snapshot(), &[]).await
    }

    /// Follows the manual for a damaged last copy. If the salvage would lose data, the operator restores the copy in etcd's
    /// format that it names. Without such a copy, the member stays as it is.
    pub(super) async fn salvage(&mut self, at: usize) -> Result<()> {
        let folder = tempfile::tempdir_in(self.cluster.dir())?;
        let snapshot = folder.path().join("salvaged.db");
        let mut command = Command::new(self.etcdutl(at));
        command.args(["snapshot", "salvage"]).arg(self.cluster[at].data_dir()).arg(&snapshot);
        let output = command.output().await.context("cannot run etcdutl")?;
        let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        report.lines().for_each(|line| self.note(&format!("    {line}")));
        let flags = if output.status.success() {
            &[][..]
        } else if let Some((path, _)) = report.lines().find_map(|line| line.split_once(NAMES_COPY)) {
            copy(Path::new(path), &snapshot).await?;
            // The line also advises a bump of the revision, which the checkers would take for skipped revisions.
            &["--skip-hash-check"]
        } else {
            return Ok(());
        };
        // The advice is no excuse for a lost write.
        let copies = self.copies.clone();
        self.restore_cluster(&snapshot, flags).await?;
        self.copies = copies;
        Ok(())
    }

    async fn restore_cluster(&mut self, snapshot: &Path, flags: &[&str]) -> Result<()> {
        for at in self.prepare_new_cluster().await? {
            self.restore(at, snapshot, flags).await?;
        }
        self.start_all().await
    }

    /// Follows the advice for a cluster without any data: the listed voters form a new cluster on empty disks.
    pub(super) async fn begin_empty(&mut self) -> Result<()> {
        for at in self.prepare_new_cluster().await? {
            self.cluster[at].options_mut().args.retain(|flag| flag != EXISTING);
        }
        self.start_all().await
    }

    /// Ends all members, and gives the listed voters empty disks and a list of each other. Returns these voters.
    async fn prepare_new_cluster(&mut self) -> Result<Vec<usize>> {
        let is_voter = |at: &usize| self.hosts[*at].listed == Listed::Yes && !self.hosts[*at].is_learner;
        let voters: Vec<usize> = self.all().into_iter().filter(is_voter).collect();
        let list = self.initial_cluster(&voters);
        for at in self.all() {
            self.retire(at).await?;
            self.hosts[at].listed = Listed::No;
        }
        for &at in &voters {
            self.lose_disk(at).await?;
            self.cluster[at].options_mut().initial_cluster = Some(list.clone());
            self.hosts[at].listed = Listed::Yes;
            self.hosts[at].is_retired = false;
        }
        self.copies.begin_anew(voters.len(), self.clock.now());
        Ok(voters)
    }

    /// The `etcdutl` beside the server.
    pub(super) fn etcdutl(&self, at: usize) -> PathBuf {
        self.cluster[at].options().program.path().with_file_name("etcdutl")
    }

    async fn restore(&self, at: usize, snapshot: &Path, flags: &[&str]) -> Result<()> {
        let member = &self.cluster[at];
        let list = member.options().initial_cluster.as_deref().context("the member has no list")?;
        let mut command = Command::from(member.restore_in_cluster(&self.etcdutl(at), snapshot, list));
        run(command.args(flags)).await
    }

    /// Ends a member whose data the next step destroys. The faults of its disk end too.
    async fn give_up_data(&mut self, at: usize) -> Result<()> {
        self.kill(at).await?;
        self.correct_options(at);
        if let Some(disk) = &self.hosts[at].disk {
            disk.heal();
        }
        if self.cluster[at].data_dir().exists() {
            self.copies.empty(at);
        }
        // A member that names only itself serves by itself, unless a peer reaches it in time.
        if !self.cluster[at].options().initial_cluster.as_ref().is_some_and(|list| list.contains(',')) {
            self.copies.fork();
        }
        Ok(())
    }

    /// Copies a directory as it is at one moment, like a snapshot of its volume.
    async fn copy_directory(&mut self, at: usize, to: &Path) -> Result<()> {
        let was_paused = self.cluster[at].is_paused();
        self.pause(at);
        while self.cluster[at].runs() && !self.cluster[at].is_paused() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        let copied = copy(&self.cluster[at].data_dir(), to).await;
        if !was_paused {
            self.signal(at, Signal::CONT);
        }
        copied
    }

    fn old_copy(&self, at: usize) -> PathBuf {
        self.cluster[at].dir().join("copy")
    }

    fn snapshot(&self) -> PathBuf {
        self.cluster.dir().join("snapshot.db")
    }
}

async fn copy(from: &Path, to: &Path) -> Result<()> {
    run(Command::new("cp").args(["--recursive", "--sparse=always"]).arg(from).arg(to)).await
}

/// Deletes the entries below a folder that pass these tests of `find`.
async fn delete_below(folder: &Path, tests: &[&str]) -> Result<()> {
    if !folder.exists() {
        return Ok(());
    }
    run(Command::new("find").arg(folder).arg("-ignore_readdir_race").args(tests).arg("-delete")).await
}

pub(super) async fn run(command: &mut Command) -> Result<()> {
    let output = command.output().await.with_context(|| format!("cannot run {:?}", command.as_std()))?;
    ensure!(
        output.status.success(),
        "{:?}: {}",
        command.as_std(),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

/// Flips a bit in the middle of the bytes that are not zero.
fn flip_a_bit(path: &Path) -> std::io::Result<()> {
    let bytes = std::fs::read(path)?;
    let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    let Some(&at) = used.get(used.len() / 2) else { return Ok(()) };
    let file = std::fs::File::options().write(true).open(path)?;
    std::os::unix::fs::FileExt::write_all_at(&file, &[bytes[at] ^ 1], at as u64)
}
