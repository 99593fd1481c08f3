//! A simulated disk that can lose unsynced data, fill up, be slow, hang and fail.
//!
//! ```text
//!   member ─► kernel ─ FUSE ─► this process ─► tree     names of files, and which of them are synced
//!                                          └─► content  bytes of files: the current ones in a directory,
//!                                                       the last synced ones in memory
//! ```
//!
//! A killed process loses nothing that it wrote, because the kernel still has
//! it. Only a crash of the machine does, and [`Disk::crash`] simulates that: data
//! that no `fsync` confirmed is lost, either all of it or random sectors. The
//! members on the disk must be killed first.
//!
//! Reads through `mmap` see the same data as other reads, and `O_DIRECT` has no
//! effect. Writes through `mmap` reach the disk when the kernel sends them.

mod content;
mod fuse;
mod switches;
mod tree;

use std::fmt::{Debug, Formatter};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fuser::{BackgroundSession, Config, MountOption};
use rand::rngs::StdRng;
use rustix::mount::{UnmountFlags, unmount};
use tempfile::TempDir;

use switches::Switches;
use tree::Tree;

const SOURCE: &str = "quorate-disk-";

/// When a new or removed file name is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameSync {
    /// After a sync of its directory: this is all that POSIX guarantees.
    Posix,
    /// After the next sync of any file or directory, as with the journal of ext4.
    Journal,
}

/// How much of the unsynced changes a crash loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// All of them.
    All,
    /// A random part: the first changes of names survive, and random sectors of 512 bytes.
    Torn,
}

/// Counts of the losses in a crash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lost {
    /// Files that lost data.
    pub files: usize,
    /// Lost changes of names, such as a creation or a rename.
    pub names: usize,
}

/// A mounted disk, which is unmounted when this value is dropped.
pub struct Disk {
    dir: TempDir,
    mounted: Option<Mounted>,
}

/// One mount of the disk; each crash starts a new one.
struct Mounted {
    shared: Arc<Shared>,
    session: BackgroundSession,
}

/// The state that the file system's thread shares with the owner of the disk.
struct Shared {
    /// `None` after a crash: a process that still uses the old mount gets I/O errors.
    tree: Mutex<Option<Tree>>,
    switches: Switches,
}

impl Shared {
    fn tree(&self) -> MutexGuard<'_, Option<Tree>> {
        self.tree.lock().expect("the lock is not poisoned")
    }
}

impl Disk {
    /// Mounts an empty disk. Fails if FUSE is not available.
    pub fn mount(names: NameSync) -> Result<Disk> {
        unmount_stale();
        ensure!(Path::new("/dev/fuse").exists(), "there is no /dev/fuse");
        let dir = tempfile::Builder::new().prefix("quorate-disk-").tempdir()?;
        std::fs::create_dir(dir.path().join("store"))?;
        std::fs::create_dir(dir.path().join("mnt"))?;
        let tree = Tree::new(dir.path().join("store"), names);
        let mut disk = Disk { dir, mounted: None };
        disk.mounted = Some(disk.attach(tree)?);
        Ok(disk)
    }

    /// The mount point.
    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mnt")
    }

    /// Simulates a crash of the machine: unsynced changes are lost, and all files are closed.
    pub fn crash(&mut self, loss: Loss, rng: &mut StdRng) -> Result<Lost> {
        let mounted = self.mounted.take().context("the disk could not be mounted after an earlier crash")?;
        let tree = mounted.shared.tree().take();
        mounted.shared.switches.clear();
        self.detach(mounted);
        let mut tree = tree.context("only a crash takes the tree")?;
        let lost = tree.crash(loss, rng)?;
        self.mounted = Some(self.attach(tree)?);
        Ok(lost)
    }

    /// While the disk is full, files can only grow by the space that removed or truncated files free. Empty files can
    /// still be created, as on most disks.
    pub fn set_full(&self, full: bool) {
        self.switches().set_full(full);
    }

    /// The disk is full after this many more bytes.
    pub fn set_free_space(&self, bytes: u64) {
        self.switches().set_free_space(bytes);
    }

    /// Takes all free space of a full disk beyond this many bytes, as another program would.
    pub fn limit_free_space(&self, bytes: u64) {
        self.switches().limit_free_space(bytes);
    }

    /// While the disk hangs, writes and syncs wait. Reads are answered, as if from the kernel's cache.
    ///
    /// A process that waits for the disk can neither be paused nor killed until the hang ends.
    pub fn set_hanging(&self, hanging: bool) {
        self.switches().set_hanging(hanging);
    }

    /// Each sync takes this time from now on. The kernel lets writes to the same file wait for it.
    pub fn set_sync_time(&self, time: Duration) {
        self.switches().set_sync_time(time);
    }

    /// The time of a sync; `None` while the disk hangs.
    pub fn sync_time(&self) -> Option<Duration> {
        (!self.switches().is_hanging()).then(|| self.switches().sync_time())
    }

    /// From now on, the disk has the limits of a Windows share: it refuses links, sockets and `chmod`, and renames no folder
    /// with an open file.
    pub fn become_share(&self, can_sync_folders: bool) {
        self.switches().become_share(can_sync_folders);
    }

    /// While the disk fails, writes and syncs return an I/O error.
    pub fn set_failing(&self, failing: bool) {
        self.switches().set_failing(failing);
    }

    /// The disk begins to fail with the first sync after this many further ones.
    pub fn fail_after(&self, syncs: u64) {
        self.switches().fail_after(syncs);
    }

    /// The number of requests that wait because the disk hangs.
    pub fn waiting(&self) -> usize {
        self.switches().waiting()
    }

    /// The number of requests that failed because the disk was full or failing, without RocksDB's diagnostics on a full disk.
    pub fn refused(&self) -> u64 {
        self.switches().refused()
    }

    /// Removes all faults.
    pub fn heal(&self) {
        self.switches().clear();
    }

    fn switches(&self) -> &Switches {
        let mounted = self.mounted.as_ref().expect("the disk was mounted again after the last crash");
        &mounted.shared.switches
    }

    fn attach(&self, tree: Tree) -> Result<Mounted> {
        let shared = Arc::new(Shared { tree: Mutex::new(Some(tree)), switches: Switches::default() });
        let mut config = Config::default();
        let source = format!("{SOURCE}{}", std::process::id());
        config.mount_options = vec![MountOption::FSName(source), MountOption::NoAtime];
        let filesystem = fuse::Served::new(Arc::clone(&shared));
        let session =
            fuser::spawn_mount(filesystem, self.path(), &config).context("FUSE cannot be mounted")?;
        Ok(Mounted { shared, session })
    }

    /// Unmounts the disk. The thread of the session ends when all files are closed.
    fn detach(&self, mounted: Mounted) {
        // This fails if the disk is already unmounted.
        unmount(self.path(), UnmountFlags::DETACH).ok();
        drop(mounted.session);
    }
}

impl Debug for Disk {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "the disk at {}", self.path().display())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Some(mounted) = self.mounted.take() {
            mounted.shared.tree().take();
            mounted.shared.switches.clear();
            self.detach(mounted);
        }
    }
}

/// Unmounts the disks of processes that have ended.
fn unmount_stale() {
    let Ok(mounts) = std::fs::read_to_string("/proc/mounts") else { return };
    for line in mounts.lines() {
        let mut words = line.split(' ');
        let (Some(source), Some(path)) = (words.next(), words.next()) else { continue };
        let Some(process) = source.strip_prefix(SOURCE) else { continue };
        if !Path::new("/proc").join(process).exists() {
            // This fails if another process unmounts the disk at the same time.
            unmount(path, UnmountFlags::DETACH).ok();
        }
    }
}
