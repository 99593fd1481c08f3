//! The data directory: its files, the identity of its member, and the lock that keeps other processes out.
//!
//! ```text
//!   <data-dir>/                 0700
//!     member/
//!       covered                 a log entry that the state has, and the members at that entry
//!       damaged/, outvoted-*/   the files from before a repair
//!       data-check              the progress of the background check of the data; it may be missing
//!       disks                   whether snap or the log had a disk of its own
//!       lock                    locked while the process lives
//!       peer-addresses          the addresses from which peers with host names have called; it may be missing
//!       quorate-format          format, ids, the members at the first start, the end of etcd's log, and a fence
//!       repair, repairs         the request for a repair, and the list of the last ones
//!       reserve                 reserved disk space; a start on a full disk frees it
//!       survived                exists once `--survivor` has acted
//!       wal/                    the Raft log (or --wal-dir, with a lock of its own)
//!       snap/identity-copy      a copy of quorate-format, with a checksum           ┐ before format 6,
//!       snap/log-end            how far the Raft log was on disk, a second ago      │ these three lie
//!       snap/removed            exists once the member was removed from its cluster ┘ in member
//!       snap/converted          the checksum of the restored database from which the state was made
//!       snap/state/db/          the storage engine's files
//!       snap/state/etcd/        only in a mixed cluster: its database during an import, and the stage of the move
//!       snap/taking-over/db/    the same files, while the first start creates them from a restored database
//!       snap/db                 a marker at the path of etcd's database (`docs/internals/decisions/0013-place-of-the-database.md`)
//!     initial-restore/          the directory waits for `--initial-restore`; the files of a running restore
//!     member.before-TIME/       the files from before a restore into snap and wal, or from before both were emptied
//!     member.removed/           the files of a removed member, after a start with `--auto-membership`
//!     member.replaced/          the files of a member with a damaged log, until it has a new id
//!     member.restoring/         an unfinished restore; no member starts on it
//!     member.etcd/              the files of the etcd that used the directory before, after a start with `--adopt`
//! ```
//!
//! The ids are stored because the flags `--initial-*` apply only to the first
//! start: later flags do not change the member's identity. The members are stored
//! for the case that the process ends between its first start and its first log entry.

mod access;
mod aside;
mod bootstrap;
mod disks;
mod format;
mod from_etcd;
mod identity_copy;
mod identity_text;
pub mod ids;
mod initial_restore;
mod keeping;
mod marker;
pub mod mixed;
mod modes;
mod open_files;
mod places;
mod removal;
mod repairs;
mod replacement;
mod reserve;
pub mod restore;
mod restoring;
mod runbooks;
mod steps;
mod survivor;
mod to_etcd;
pub mod url;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use snapshot::directory::is_database;
use snapshot::marker::is_marker_file;
use tracing::warn;

use identity_text::{parse_founding, read_founding, to_text};

pub use bootstrap::{
    Founding, Identity, Member, Named, check_duplicates, new_cluster, own_urls, parse_initial_cluster,
};
pub use format::{Cause, Fence, Format};
pub use from_etcd::{NewDirs, RestoredDir};
pub use modes::{make_files_private, usual_mode};
pub use open_files::storage_files_max;
pub use places::Places;
pub use repairs::{Forbidden, Repair, Repairs};
pub use replacement::Rejoin;
pub use reserve::Reserve;
pub use restoring::{Restoring, is_free};
pub use runbooks::{Emptied, SnapshotInPlace};
#[cfg(any(test, feature = "killing"))]
pub use steps::killed_after;

/// Advice for a member that was removed from its cluster.
pub const IF_REMOVED: &str = "to join again, rename the data directory, add a new member with `etcdctl member add`, and start it with --initial-cluster-state=existing; if the cluster is lost and this is the last copy of its data, start once with --force-new-cluster";

/// Advice for a member that has lost a part of its log.
pub const IF_MAJORITY_LOST: &str = "a repair needs a majority without this member: if most members have such a fault, start the sound member with the longest log once with --force-new-cluster, see /usr/share/quorate/server/docs/runbooks.md#the-majority-is-lost";

const IDENTITY_FILE: &str = "quorate-format";
/// The file that records how far the Raft log is on disk. [`Format::with_records`] has its folder.
pub const LOG_END_FILE: &str = "log-end";
/// The file that records a position in the Raft log with its members, in `member`.
pub const COVERED_FILE: &str = "covered";
/// The directory of the state, in `snap`.
const STATE: &str = "state";

/// An opened and locked data directory.
#[derive(Debug)]
pub struct DataDir {
    member: PathBuf,
    wal: PathBuf,
    /// The lock of a log outside the member's directory.
    wal_lock: Option<File>,
    founding: Option<Founding>,
    restored: Option<RestoredDir>,
    emptied: Option<Emptied>,
    /// Closing this file unlocks the directory.
    _lock: File,
}

impl DataDir {
    /// Opens and locks the directory. Creates it if it is missing. The files of an earlier start stay as they are, until
    /// [`DataDir::prepare`].
    ///
    /// # Errors
    /// If another process uses the directory, if it does not belong to a member of this server, or if this user may
    /// not use it. Nothing is written to a directory on which etcd has run.
    pub fn open(data_dir: &Path, wal_dir: &Path) -> anyhow::Result<DataDir> {
        Self::open_and_lock(data_dir, wal_dir, false)
            .map_err(|error| access::explain(error, data_dir, wal_dir))
    }

    /// Like [`DataDir::open`], but also accepts the directory of an etcd that has stopped. [`DataDir::take_over`] then
    /// keeps its files in `member.etcd`.
    ///
    /// # Errors
    /// The errors of [`DataDir::open`], and an error if etcd's log and database do not belong together.
    pub fn open_or_adopt(data_dir: &Path, wal_dir: &Path) -> anyhow::Result<DataDir> {
        Self::open_and_lock(data_dir, wal_dir, true)
            .map_err(|error| access::explain(error, data_dir, wal_dir))
    }

    fn open_and_lock(data_dir: &Path, wal_dir: &Path, adopts: bool) -> anyhow::Result<DataDir> {
        make_dir(data_dir)?;
        let member = data_dir.join("member");
        restoring::finish_interrupted(data_dir)?;
        Self::complete_giving_back(data_dir, wal_dir)?;
        aside::finish_interrupted(&Places::of(data_dir, wal_dir))?;
        identity_copy::restore(&member)?;
        from_etcd::cancel_unless_blocked(&member)?;
        let damaged = |error| anyhow!("{error:#}; {}", Places::of(data_dir, wal_dir).if_damaged());
        let unreadable = |error| if access::is_denied(&error) { error } else { damaged(error) };
        let restored = match read_founding(&member).map_err(unreadable)? {
            None => {
                restoring::return_log(&member, wal_dir)?;
                RestoredDir::find(&member, wal_dir, adopts)?
            }
            Some(_) => None,
        };
        let snap = member.join("snap");
        make_dir(&member)?;
        make_dir(&snap)?;
        let _lock = lock(&member)?;
        let founding = read_founding(&member)?;
        let wal = wal_dir.to_owned();
        let mut dir = DataDir { member, wal, wal_lock: None, founding, restored, emptied: None, _lock };
        dir.emptied = Emptied::find(&dir);
        let has_no_data = dir.emptied.is_some() || dir.founding.is_none() && !holds_files(&snap.join(STATE))?;
        ensure!(
            !(has_no_data && is_marker_file(&snap.join("db"))),
            "{} is only a marker and no backup, and there is no data beside it: restore a file from `etcdctl snapshot save`, \
             or delete the marker to start without data",
            snap.join("db").display()
        );
        if dir.emptied.is_some() {
            dir.founding = None;
            return Ok(dir);
        }
        if dir.founding.is_none()
            && holds_data(&snap, dir.restored.is_some())
                .with_context(|| format!("read {}", snap.display()))?
        {
            let member = dir.member.display();
            return Err(damaged(anyhow!(
                "{member} contains data, but no file {IDENTITY_FILE}: it is damaged, or not a data directory of this server"
            )));
        }
        // An empty or missing directory may be that of a log whose disk is not mounted.
        if dir.founding.is_none() || Self::awaits_start(data_dir) || wal_dir.join("lock").exists() {
            dir.lock_wal()?;
        }
        removal::refuse(data_dir)?;
        match (&dir.founding, &dir.restored) {
            (Some(founding), None) => from_etcd::finish(&dir.member, wal_dir, founding)?,
            (Some(_), Some(_)) => bail!("another process has just started on {}", dir.member.display()),
            (None, Some(_)) => {}
            (None, None) => from_etcd::delete_abandoned(&dir.member, wal_dir)?,
        }
        let db = snap.join("db");
        let is_empty = fs::metadata(&db).is_ok_and(|db| db.len() == 0);
        ensure!(
            dir.founding.is_none() || is_empty || !is_database(&db)?,
            "{} is a database of etcd, but the directory belongs to this server: rename the data directory, and restore the database into a new one with `etcdutl snapshot restore`",
            db.display()
        );
        Ok(dir)
    }

    /// Creates the directories and the marker that are missing. Must be called after the record of the first start is stored,
    /// and after the stored data was found to be usable.
    pub fn prepare(&mut self) -> anyhow::Result<()> {
        let data_dir = self.member.parent().unwrap_or(&self.member).to_owned();
        identity_copy::update(&self.member);
        let prepared = self.lock_wal().and_then(|()| prepare(&self.member.join("snap")));
        disks::record(&self.places());
        modes::make_private(&self.places());
        prepared.map_err(|error| access::explain(error, &data_dir, &self.wal))
    }

    fn lock_wal(&mut self) -> anyhow::Result<()> {
        make_dir(&self.wal)?;
        if self.wal_lock.is_none() && !real_path(&self.wal)?.starts_with(real_path(&self.member)?) {
            self.wal_lock = Some(lock(&self.wal)?);
        }
        Ok(())
    }

    /// The places of the member's files.
    pub fn places(&self) -> Places {
        Places::of(self.member.parent().unwrap_or(&self.member), &self.wal)
    }

    /// The directory of the Raft log.
    pub fn wal(&self) -> &Path {
        &self.wal
    }

    /// The directory of the storage engine's files.
    pub fn state(&self) -> PathBuf {
        self.places().state
    }

    /// The format of the directory.
    pub fn format(&self) -> Format {
        Format::of(&self.member)
    }

    /// The directory for the files of a member that follows etcd.
    pub fn mixed_dir(&self) -> PathBuf {
        self.places().mixed_dir()
    }

    /// The file with the progress of the background check of the data.
    pub fn data_check(&self) -> PathBuf {
        self.member.join("data-check")
    }

    /// Reserves disk space for the next start, or frees it for this one. Must be called before the log and the state
    /// are opened.
    pub fn reserves(&self) -> Vec<Reserve> {
        let mut reserves = vec![Reserve::prepare(&self.member)];
        let device = |dir: &Path| fs::metadata(dir).map(|metadata| metadata.dev()).ok();
        if self.wal_lock.is_some() || device(&self.wal) != device(&self.member) {
            reserves.push(Reserve::prepare(&self.wal));
        }
        reserves
    }

    /// The record of the first start; `None` before it.
    pub fn founding(&self) -> Option<&Founding> {
        self.founding.as_ref()
    }

    /// Stores the record of the first start durably. Must be called before anything else is written.
    pub fn save_founding(&mut self, founding: Founding) -> anyhow::Result<()> {
        self.forget_emptied()?;
        prepare(&self.member.join("snap"))?;
        forget_log_end(&self.member)?;
        write(&self.member, IDENTITY_FILE, &to_text(&founding)?)?;
        self.founding = Some(founding);
        Ok(())
    }

    /// Puts a regular file or a socket at the path of etcd's database. Must be called after the record of the first start
    /// is stored: before that, a file at this path counts as foreign data.
    pub fn set_marker(&self, is_file: bool) {
        marker::set(&self.member.join("snap").join("db"), is_file);
    }
}

/// Removes the records of a log that is replaced, and the copy of its member's identity.
fn forget_log_end(member: &Path) -> anyhow::Result<()> {
    let names = [identity_copy::FILE, COVERED_FILE, LOG_END_FILE];
    let records = [member.to_owned(), member.join("snap")].map(|folder| names.map(|name| folder.join(name)));
    for path in records.as_flattened().iter().filter(|path| path.exists()) {
        steps::remove_file(path)
            .and_then(|()| sync_parent(path))
            .with_context(|| format!("remove {}", path.display()))?;
    }
    Ok(())
}

/// Creates the directory of the state, and a marker at the path of etcd's database.
fn prepare(snap: &Path) -> anyhow::Result<()> {
    make_dir(&snap.join(STATE))?;
    marker::create_socket(&snap.join("db"));
    Ok(())
}

/// Whether `snap` contains data other than a restored database.
fn holds_data(snap: &Path, restored: bool) -> io::Result<bool> {
    let file = fs::metadata(snap.join("db")).is_ok_and(|db| db.is_file() && db.len() > 0);
    Ok(file && !restored || holds_files(&snap.join(STATE))? || !from_etcd::format_1_files(snap)?.is_empty())
}

/// Writes a file in a directory of the member, durably and atomically.
pub fn write(member: &Path, name: &str, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
    let path = member.join(name);
    let unfinished = path.with_extension("new");
    let written = || -> io::Result<()> {
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
        file.write_all(content.as_ref())?;
        file.sync_all()?;
        steps::rename(&unfinished, &path)?;
        File::open(member)?.sync_all()
    };
    written().with_context(|| format!("write {}", path.display()))
}

/// Creates a directory if it is missing. Syncs its parent in any case: the directory will contain acknowledged data,
/// and must not be lost in a crash.
pub fn make_dir(dir: &Path) -> anyhow::Result<()> {
    let mut made = vec![dir];
    match fs::metadata(dir) {
        Ok(metadata) => {
            ensure!(metadata.is_dir(), "{} is not a directory", dir.display());
            let mode = metadata.permissions().mode() & 0o777;
            if mode & 0o077 != 0 {
                warn!(
                    dir = %dir.display(),
                    permission = %format!("{mode:o}"),
                    "check file permission: a directory with data is open to others; 700 is recommended"
                );
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            made.extend(dir.ancestors().skip(1).take_while(|above| !above.exists()));
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(dir)
                .with_context(|| format!("create directory {}", dir.display()))?;
        }
        Err(error) => return Err(error).with_context(|| format!("directory {}", dir.display())),
    }
    for dir in made {
        sync_parent(dir).with_context(|| format!("sync the directory of {}", dir.display()))?;
    }
    Ok(())
}

/// Syncs the parent of `dir`, which makes the name of `dir` durable.
fn sync_parent(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent() else { return Ok(()) };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    match File::open(parent) {
        // If this process may not read the parent, the user who created the directory must make its name durable.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        parent => parent?.sync_all(),
    }
}

/// Locks `dir`. The kernel releases the lock when the process ends, even after a crash.
fn lock(dir: &Path) -> anyhow::Result<File> {
    let path = dir.join("lock");
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .with_context(|| format!("open {}", path.display()))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            file.read_to_string(&mut holder).with_context(|| format!("read {}", path.display()))?;
            let pid = if holder.is_empty() { "unknown" } else { holder.trim() };
            bail!("{} is in use by another process (pid {pid})", dir.display());
        }
        Err(error) => return Err(error).with_context(|| format!("lock {}", path.display())),
    }
    // The pid only helps in the error above. A full disk may refuse it, and a member must start on a full disk.
    let holder = format!("{}\n", std::process::id());
    let length = file.write_all(holder.as_bytes()).map_or(0, |()| holder.len() as u64);
    if let Err(error) = file.set_len(length) {
        warn!(path = %path.display(), %error, "cannot record the pid in the lock file");
    }
    Ok(file)
}

fn holds_files(dir: &Path) -> io::Result<bool> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// The absolute path without symbolic links. The path need not exist.
fn real_path(path: &Path) -> anyhow::Result<PathBuf> {
    let here = std::path::absolute(path)?;
    let there = here.ancestors().find_map(|above| Some((above, fs::canonicalize(above).ok()?)));
    let (above, mut real) = there.with_context(|| format!("no directory is above {}", path.display()))?;
    for component in here.strip_prefix(above)?.components() {
        match component {
            // The directory before `..` does not exist, so it is not a link.
            Component::ParentDir => drop(real.pop()),
            component => real.push(component),
        }
    }
    Ok(real)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path) -> anyhow::Result<DataDir> {
        DataDir::open(dir, &dir.join("member").join("wal"))
    }

    #[test]
    fn a_second_process_is_refused_and_the_directory_is_private() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("data");
        let first = open(&dir).unwrap();
        assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
        let refusal = open(&dir).unwrap_err().to_string();
        assert!(
            refusal.contains(&format!("in use by another process (pid {})", std::process::id())),
            "{refusal}"
        );
        drop(first);
        open(&dir).unwrap();
    }

    #[test]
    fn a_log_outside_the_directory_has_its_own_lock() {
        let root = tempfile::tempdir().unwrap();
        let wal = root.path().join("wal");
        let _first = DataDir::open(&root.path().join("a"), &wal).unwrap();
        assert!(DataDir::open(&root.path().join("b"), &wal).unwrap_err().to_string().contains("in use"));
    }

    #[test]
    fn a_directory_opens_if_the_disk_refuses_the_pid() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("member")).unwrap();
        std::os::unix::fs::symlink("/dev/full", root.path().join("member/lock")).unwrap();
        open(root.path()).unwrap();
    }

    #[test]
    fn the_identity_is_stored() {
        let root = tempfile::tempdir().unwrap();
        let identity = Identity { cluster_id: 0x48276a8f75b6a87, member_id: u64::MAX };
        let member = |id| Member {
            id,
            name: "with space".to_owned(),
            peer_urls: vec!["http://a:1".to_owned()],
            ..Member::default()
        };
        let founding = Founding {
            identity,
            founders: vec![member(u64::MAX)],
            peers: vec![member(2), member(3)],
            adopted: Some(snapshot::directory::Position { term: 7, index: u64::MAX }),
            follows_etcd: false,
        };
        let mut dir = open(root.path()).unwrap();
        assert_eq!(dir.founding(), None);
        dir.save_founding(founding.clone()).unwrap();
        drop(dir);
        assert_eq!(open(root.path()).unwrap().founding(), Some(&founding));
        fs::write(root.path().join("member/quorate-format"), "format 1\ncluster 1\nmember 2\n").unwrap();
        let old = open(root.path()).unwrap();
        assert_eq!(old.founding().unwrap().identity, Identity { cluster_id: 1, member_id: 2 });
    }

    #[test]
    fn newer_formats_and_foreign_files_are_refused() {
        let root = tempfile::tempdir().unwrap();
        drop(open(root.path()).unwrap());
        fs::write(root.path().join("member/quorate-format"), "format 7\ncluster 1\nmember 1\n").unwrap();
        assert!(open(root.path()).unwrap_err().to_string().contains("newer release"));

        for place in ["state/db/CURRENT", "db/CURRENT", "db.3/CURRENT", "db"] {
            let root = tempfile::tempdir().unwrap();
            let file = root.path().join("member/snap").join(place);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, "this is a file of somebody else").unwrap();
            let refusal = open(root.path()).unwrap_err().to_string();
            assert!(refusal.contains("not a data directory of this server"), "{place}: {refusal}");
            assert!(file.is_file());
        }
    }

    /// The error advised to salvage the file.
    #[test]
    fn a_file_is_refused_as_a_data_directory() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let refusal = open(file.path()).unwrap_err().to_string();
        assert!(refusal.ends_with("is not a directory"), "{refusal}");
    }

    /// k0s expects a file at this path. It took a directory for a missing database, and let the member join again at
    /// each start.
    #[test]
    fn the_path_of_etcds_database_is_a_socket() {
        let root = tempfile::tempdir().unwrap();
        let mut dir = open(root.path()).unwrap();
        let place = root.path().join("member/snap/db");
        assert!(!place.exists());
        let identity = Identity { cluster_id: 1, member_id: 2 };
        dir.save_founding(Founding {
            identity,
            founders: Vec::new(),
            peers: Vec::new(),
            adopted: None,
            follows_etcd: false,
        })
        .unwrap();
        drop(dir);
        assert!(!fs::metadata(&place).unwrap().is_dir());
        assert!(fs::copy(&place, root.path().join("copy")).is_err());
        fs::remove_file(&place).unwrap();
        open(root.path()).unwrap().prepare().unwrap();
        assert!(place.exists());
        fs::remove_file(&place).unwrap();
        fs::write(&place, "").unwrap();
        for is_file in [true, true, false, true] {
            open(root.path()).unwrap().set_marker(is_file);
            assert_eq!(
                (place.exists(), place.is_file(), snapshot::marker::is_marker_file(&place)),
                (true, is_file, is_file)
            );
        }
        // A marker that was cut before bbolt's magic number counted as etcd's database, and stopped each start.
        for len in [1, 15, 19, 20, 100] {
            fs::write(&place, &snapshot::marker::TEXT[..len]).unwrap();
            open(root.path()).unwrap().set_marker(true);
            assert!(snapshot::marker::is_marker_file(&place), "{len} bytes");
        }
    }

    #[test]
    fn a_directory_of_etcd_is_refused() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("member/snap")).unwrap();
        let mut page = [0_u8; 64];
        page[16..20].copy_from_slice(&0xED0C_DAED_u32.to_le_bytes());
        fs::write(root.path().join("member/snap/db"), page).unwrap();
        assert!(open(root.path()).unwrap_err().to_string().contains("snapshot save"));

        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("member/wal")).unwrap();
        fs::write(root.path().join("member/wal/0000000000000000-0000000000000000.wal"), "x").unwrap();
        assert!(open(root.path()).unwrap_err().to_string().contains("data directory of etcd"));
    }
}
