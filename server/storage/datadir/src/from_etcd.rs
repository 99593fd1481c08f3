//! The first start on a directory of etcd's format: replaces etcd's files by files of this server. The directory was
//! restored, or etcd has run on it and the start has the flag `--adopt`.
//!
//! The new files are created next to etcd's, in the existing directories. An existing directory may be a link or a
//! mount point, so it is never renamed or removed.
//!
//! ```text
//!   1. create     member/snap/taking-over/db              WAL/taking-over/*.seg
//!   2. record     member/quorate-format
//!   3. move       member/snap/state/db                    WAL/*.seg
//! ```
//!
//! Before the second step, etcd can still start on the directory. After it, only this server can. If the process is
//! killed, the next start continues the first step or finishes the third. The third step also moves a state of format
//! 1.
//!
//! If the other members go on, the first step only links the database, as `taking-over/etcd/snapshot.db`. No other file of
//! etcd is kept, because an etcd with old votes could elect a second leader. The conversion counts once the marker has
//! replaced `member/snap/db`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use rustix::fs::{AtFlags, CWD, FlockOperation, StatxAttributes, StatxFlags, flock, statx};
use rustix::io::Errno;
use snapshot::directory::{LogEnd, Refusal, Restored, is_database};
use tracing::warn;

use super::{
    DataDir, Founding, IDENTITY_FILE, Reserve, STATE, forget_log_end, format, identity_copy, keeping, lock,
    make_dir, marker, prepare, read_founding, runbooks, steps, sync_parent, to_text, write,
};

/// The directory of the new files until they are moved.
const NEW_FILES: &str = "taking-over";
/// The file that identifies the database from which the state in [`NEW_FILES`] is made.
const SOURCE: &str = "source";
/// A line of the identity file: files still have to be moved to their places.
const MOVES_PENDING: &str = "taking-over";
/// The first line of the identity file in format 1.
const FORMAT_1: &str = "format 1";

/// A directory of etcd's format. No member of this server has started on it yet.
#[derive(Debug)]
pub struct RestoredDir {
    /// The ids and the members from the restored files.
    pub restored: Restored,
    /// The path of the restored database.
    pub db: PathBuf,
    /// The end of etcd's log, if etcd has run on the directory. Then its files are kept.
    pub log_end: Option<LogEnd>,
    /// The lock on the database. It keeps etcd out.
    _lock: File,
}

impl RestoredDir {
    /// Reads a directory of etcd's format as a start with `--adopt` does, but writes nothing.
    ///
    /// # Errors
    /// If it is another directory, etcd runs on it, or it cannot be adopted.
    pub fn inspect(data_dir: &Path, wal_dir: &Path) -> anyhow::Result<RestoredDir> {
        let member = data_dir.join("member");
        let shown = data_dir.display();
        ensure!(
            !member.join(IDENTITY_FILE).exists(),
            "{shown} belongs to this server already: start the member on it"
        );
        Self::find(&member, wal_dir, true)?.with_context(|| {
            format!(
                "{shown} is not a data directory of etcd: name the directory that contains member/snap/db"
            )
        })
    }

    /// Returns the restored directory, if there is one. `adopts`: also the directory of an etcd that has stopped.
    /// Writes nothing.
    ///
    /// # Errors
    /// If etcd runs on the directory, or has run on it and it cannot be adopted.
    pub(super) fn find(member: &Path, wal_dir: &Path, adopts: bool) -> anyhow::Result<Option<RestoredDir>> {
        let db = member.join("snap").join("db");
        let has_database = is_database(&db).with_context(|| format!("read {}", db.display()))?;
        let logs = match files(wal_dir, ".wal") {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            logs => logs.with_context(|| format!("read {}", wal_dir.display()))?,
        };
        if !has_database && logs.is_empty() {
            return Ok(None);
        }
        let used = |why: &str| {
            let adopt = if adopts {
                ""
            } else {
                "start with --adopt-reversibly to continue on these files (etcd 3.4 needs --adopt on all members), or "
            };
            anyhow!(
                "{} is a data directory of etcd, and {why}: {adopt}take a snapshot of that member with `etcdctl snapshot save` and restore it into an empty directory",
                member.parent().unwrap_or(member).display()
            )
        };
        if !has_database {
            return Err(used(&format!("there is a log in {}, but no database", wal_dir.display())));
        }
        if logs.is_empty() {
            refuse_log_in_default_place(member, wal_dir)?;
            return Err(used(&format!(
                "there is no log in {} (if the log is elsewhere, set --wal-dir; if snap/db is a snapshot file, start once with --force-new-cluster)",
                wal_dir.display()
            )));
        }
        // Locked first: an etcd that still runs could write more entries after the check.
        let lock = lock_database(&db)?;
        let read = match Restored::read(&db, wal_dir) {
            Err(Refusal::Used(_)) if adopts => {
                keeping::check_free(member)?;
                Restored::read_stopped(&db, wal_dir).map(|(restored, end)| (restored, Some(end)))
            }
            restored => restored.map(|restored| (restored, None)),
        };
        let (restored, log_end) = match read {
            Err(Refusal::Used(why)) => return Err(used(&why)),
            // After a power failure, the end of the log can be incomplete.
            Err(Refusal::Log { .. }) if adopts => read.with_context(|| {
                format!(
                    "take over {} (if etcd did not stop regularly, start it again, so that it repairs its log, and stop it with SIGTERM)",
                    member.display()
                )
            })?,
            read => read.with_context(|| format!("take over {}", member.display()))?,
        };
        Ok(Some(RestoredDir { restored, db, log_end, _lock: lock }))
    }
}

/// The directories for the member's new files.
#[derive(Debug)]
pub struct NewDirs {
    /// For the state. An earlier start may have imported a part of the database already.
    pub state: PathBuf,
    /// For the Raft log. This directory is empty.
    pub wal: PathBuf,
}

impl DataDir {
    /// Whether the next start has to move files: the directory has format 1, or the first start was interrupted.
    pub fn awaits_start(data_dir: &Path) -> bool {
        fs::read_to_string(data_dir.join("member").join(IDENTITY_FILE))
            .is_ok_and(|text| has_pending_moves(&text))
    }

    /// The restored directory; `None` if the member already has files of its own, or starts on an empty directory.
    pub fn restored_dir(&self) -> Option<&RestoredDir> {
        self.restored.as_ref()
    }

    /// Creates the directories for the member's new files. Keeps the state that an earlier start began to import from
    /// the same database.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn create_dirs(&self, restored: &RestoredDir) -> anyhow::Result<NewDirs> {
        let snap = self.member.join("snap").join(NEW_FILES);
        let wal = self.wal.join(NEW_FILES);
        let source = source_id(&restored.db).with_context(|| format!("stat {}", restored.db.display()))?;
        let note = snap.join(SOURCE);
        if fs::read_to_string(&note).ok().as_ref() != Some(&source) {
            clear(&snap)?;
            make_dir(&snap)?;
            steps::begin()?;
            fs::write(&note, source).with_context(|| format!("write {}", note.display()))?;
        }
        clear(&wal)?;
        make_dir(&wal)?;
        Ok(NewDirs { state: snap.join("db"), wal })
    }

    /// Like [`DataDir::create_dirs`], but deletes all files of an earlier start.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn recreate_dirs(&self, restored: &RestoredDir) -> anyhow::Result<NewDirs> {
        clear(&self.member.join("snap").join(NEW_FILES))?;
        self.create_dirs(restored)
    }

    /// Keeps etcd's files in `member.etcd`, and leaves no data: the member gets the state from its cluster.
    ///
    /// # Errors
    /// If the disk fails. The next start continues.
    pub fn start_empty(&mut self, founding: Founding) -> anyhow::Result<()> {
        if let Some(restored) = &self.restored {
            self.recreate_dirs(restored)?;
        }
        self.take_over(founding)
    }

    /// Replaces etcd's files by the new ones, which must be on disk already.
    ///
    /// # Errors
    /// If the disk fails. The next start continues.
    pub fn take_over(&mut self, founding: Founding) -> anyhow::Result<()> {
        if !founding.follows_etcd && self.restored.as_ref().is_some_and(|restored| restored.log_end.is_some())
        {
            keeping::keep(&self.member, &self.wal)?;
        }
        if let Some(RestoredDir { db, log_end: None, .. }) = &self.restored {
            runbooks::record_conversion(&self.member.join("snap"), db)?;
        }
        let new_files = self.member.join("snap").join(NEW_FILES);
        sync_parent(&new_files.join("db")).with_context(|| format!("sync {}", new_files.display()))?;
        forget_log_end(&self.member)?;
        // The segments of the new log have the names of format 6.
        write(&self.member, IDENTITY_FILE, format::newest(&pending_text(&founding)?))?;
        finish(&self.member, &self.wal, &founding)?;
        prepare(&self.member.join("snap"))?;
        self.founding = Some(founding);
        self.restored = None;
        Ok(())
    }
}

/// The text of the identity file while files still have to be moved.
fn pending_text(founding: &Founding) -> anyhow::Result<String> {
    Ok(to_text(founding)? + MOVES_PENDING + "\n")
}

/// Returns true if [`DataDir::take_over`] was interrupted.
pub(crate) fn is_interrupted(member: &Path) -> bool {
    fs::read_to_string(member.join(IDENTITY_FILE)).is_ok_and(|text| has_pending_moves(&text))
}

/// Whether files still have to be moved, according to the text of the identity file.
fn has_pending_moves(text: &str) -> bool {
    text.lines().any(|line| line == FORMAT_1 || line == MOVES_PENDING)
}

/// Refuses a state of format 1 that cannot be moved.
fn check_movable(snap: &Path) -> anyhow::Result<()> {
    let db = snap.join("db");
    let stat = |path: &Path| format!("stat {}", path.display());
    let found = match fs::symlink_metadata(&db) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found.with_context(|| stat(&db))?,
    };
    // A bind mount can be on the same device, so comparing the devices is not enough.
    let is_mounted = statx(CWD, &db, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())
        .is_ok_and(|stat| stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    ensure!(
        !found.is_symlink()
            && !is_mounted
            && found.dev() == fs::metadata(snap).with_context(|| stat(snap))?.dev(),
        "{} is a link or a mount point, but this release must move that directory: replace the link or mount by the directory itself; to keep the data on another disk, link or mount {} instead",
        db.display(),
        snap.display()
    );
    Ok(())
}

/// Moves files to their places if [`DataDir::take_over`] was interrupted, or the directory has format 1.
pub(super) fn finish(member: &Path, wal_dir: &Path, founding: &Founding) -> anyhow::Result<()> {
    let path = member.join(IDENTITY_FILE);
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    if !has_pending_moves(&text) {
        return Ok(());
    }
    let snap = member.join("snap");
    let is_format_1 = text.lines().any(|line| line == FORMAT_1);
    if is_format_1 {
        check_movable(&snap)?;
    }
    Reserve::free(member);
    if is_format_1 {
        // The new format is written before any move, so that an earlier release refuses the directory. It would not
        // find the state, and would create an empty one.
        write(member, IDENTITY_FILE, &pending_text(founding)?)?;
    }
    // Before etcd's files are removed.
    match founding.follows_etcd {
        true => block_etcd(&snap.join("db"))?,
        false => keeping::complete(member)?,
    }
    // The log is moved before the state. So if the state is in its place, the log is too.
    move_log(wal_dir).with_context(|| format!("take over the log in {}", wal_dir.display()))?;
    if founding.follows_etcd || snap.join(NEW_FILES).join("db").exists() {
        let logs = files(wal_dir, "").with_context(|| format!("read {}", wal_dir.display()))?;
        ensure!(
            logs.iter().any(|path| super::to_etcd::is_segment(path)),
            "{} does not contain the log of {}, whose first start was interrupted: use the same --wal-dir as at that start",
            wal_dir.display(),
            member.display()
        );
    }
    move_state(&snap).with_context(|| format!("take over the state in {}", snap.display()))?;
    let mut finished = to_text(founding)?;
    if format::is_newest(&text) {
        finished = format::newest(&finished);
        // Without the copy, a member that still waits for its data would count as emptied.
        identity_copy::store(member, &finished)?;
    }
    write(member, IDENTITY_FILE, finished)
}

/// Replaces etcd's database by the marker, in one step.
fn block_etcd(db: &Path) -> anyhow::Result<()> {
    steps::begin()?;
    marker::set(db, true);
    ensure!(!is_database(db)?, "cannot replace {}: the warning above has the cause", db.display());
    Ok(sync_parent(db)?)
}

/// Forgets a conversion that was interrupted before [`block_etcd`]: etcd may have run since.
pub(super) fn cancel_unless_blocked(member: &Path) -> anyhow::Result<()> {
    let path = member.join(IDENTITY_FILE);
    if is_interrupted(member) {
        let _lock = lock(member)?;
        let follows_etcd = read_founding(member)?.is_some_and(|founding| founding.follows_etcd);
        if follows_etcd && is_database(&member.join("snap").join("db"))? {
            steps::remove_file(&path)?;
            sync_parent(&path)?;
        }
    }
    Ok(())
}

/// Deletes the new files of an interrupted first start whose restored files no longer exist.
pub(super) fn delete_abandoned(member: &Path, wal_dir: &Path) -> anyhow::Result<()> {
    let new_files = member.join("snap").join(NEW_FILES);
    // If this directory does not exist, the new files in `wal_dir` belong to another member.
    if new_files.exists() {
        clear(&wal_dir.join(NEW_FILES))?;
        clear(&new_files)?;
    }
    Ok(())
}

/// Identifies a database file by its inode, length and modification time.
fn source_id(db: &Path) -> io::Result<String> {
    let file = fs::metadata(db)?;
    Ok(format!("{} {} {}.{:09}\n", file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
}

/// Deletes the new files. The file [`SOURCE`] is deleted first, so that no start continues with a partly deleted state.
fn clear(new_files: &Path) -> anyhow::Result<()> {
    let cleared = match steps::remove_file(&new_files.join(SOURCE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => steps::clear(new_files),
    };
    cleared.with_context(|| format!("clear {}", new_files.display()))
}

/// Replaces etcd's log by the new one.
fn move_log(wal_dir: &Path) -> io::Result<()> {
    let new_files = wal_dir.join(NEW_FILES);
    if !new_files.exists() {
        return Ok(());
    }
    // The new log is complete, so etcd's log is deleted first. The directory never contains both.
    for path in files(wal_dir, ".wal")?.into_iter().chain(files(wal_dir, ".tmp")?) {
        steps::remove_file(&path)?;
    }
    for path in files(&new_files, "")? {
        steps::rename(&path, &wal_dir.join(path.file_name().unwrap_or_default()))?;
    }
    sync_parent(&new_files)?;
    warn_if_left(steps::remove_dir(&new_files), &new_files);
    Ok(())
}

/// Moves the state to its place, and deletes etcd's database.
fn move_state(snap: &Path) -> anyhow::Result<()> {
    let new_files = snap.join(NEW_FILES);
    let place = snap.join(STATE);
    let db = snap.join("db");
    make_dir(&place)?;
    for path in format_1_files(snap)? {
        steps::rename(&path, &place.join(path.file_name().unwrap_or_default()))?;
    }
    if new_files.exists() {
        steps::rename(&new_files, &place)?;
    }
    // The moves must be durable before the database is deleted.
    sync_parent(&place.join("db"))?;
    sync_parent(&place)?;
    if is_database(&db)? {
        steps::remove_file(&db)?;
    }
    let received = files(snap, ".snap.db")?;
    for path in files(snap, ".snap")?.into_iter().chain(received).chain([place.join(SOURCE)]) {
        warn_if_left(steps::remove_file(&path), &path);
    }
    // The deletions must be durable before the end of the moves is recorded.
    Ok(sync_parent(&db)?)
}

/// The files of format 1 in `snap`: the directories of the state, its pointer file, and the states that were being sent
/// to other members or received from them.
pub(super) fn format_1_files(snap: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(snap)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let number =
            name.strip_prefix("db.").is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_digit()));
        let is_ours = if name == "db.current" { path.is_file() } else { path.is_dir() };
        if is_ours && (number || ["db", "db.current", "receive", "send"].contains(&&*name)) {
            found.push(path);
        }
    }
    Ok(found)
}

/// The files in a directory whose names end with `suffix`.
pub(super) fn files(dir: &Path, suffix: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() && entry.file_name().as_encoded_bytes().ends_with(suffix.as_bytes()) {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Logs that a file or directory could not be removed. The member works with it.
fn warn_if_left(removed: io::Result<()>, path: &Path) {
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            warn!(path = %path.display(), %error, "cannot remove a file of the restore, which is no longer needed");
        }
        _ => {}
    }
}

/// Locks etcd's database. NFS gives an exclusive lock only to a file that is open for writing. A shared lock keeps etcd away, too.
fn lock_database(db: &Path) -> anyhow::Result<File> {
    let (opened, operation) = match File::options().read(true).write(true).open(db) {
        Ok(file) => (Ok(file), FlockOperation::NonBlockingLockExclusive),
        Err(_) => (File::open(db), FlockOperation::NonBlockingLockShared),
    };
    let file = opened.with_context(|| format!("open {}", db.display()))?;
    match flock(&file, operation) {
        Err(Errno::WOULDBLOCK) => {
            Err(anyhow!("{} is in use by another process (if this is etcd, stop it first)", db.display()))
        }
        locked => locked.map(|()| file).with_context(|| format!("lock {}", db.display())),
    }
}

/// Fails if etcd's log is in `member/wal`, where a restore without `--wal-dir` puts it. `wal_dir` must have no such log.
fn refuse_log_in_default_place(member: &Path, wal_dir: &Path) -> anyhow::Result<()> {
    let default = member.join("wal");
    let has_log = files(&default, ".wal").is_ok_and(|logs| !logs.is_empty());
    let default = default.display();
    let wal_dir = wal_dir.display();
    ensure!(
        !has_log,
        "the log of this data directory is in {default}, but --wal-dir names {wal_dir}: \
         move any old files out of {wal_dir}, and those of {default} into it; or start without --wal-dir"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use snapshot::directory::FIRST;

    use super::*;
    use crate::Identity;

    /// A directory in which all new files exist, and none has been moved.
    fn before_moves(root: &Path) -> (PathBuf, PathBuf, Founding) {
        let member = root.join("member");
        let wal = root.join("wal");
        fs::create_dir_all(member.join("snap/taking-over/db")).unwrap();
        fs::create_dir_all(wal.join("taking-over")).unwrap();
        let mut database = [0_u8; 64];
        database[16..20].copy_from_slice(&0xED0C_DAED_u32.to_le_bytes());
        fs::write(member.join("snap/db"), database).unwrap();
        for path in ["snap/0000000000000001-0000000000000001.snap", "snap/taking-over/source"] {
            fs::write(member.join(path), "").unwrap();
        }
        fs::write(member.join("snap/taking-over/db/CURRENT"), "ours").unwrap();
        for path in [FIRST, "taking-over/0000000000000001-0000000000000001.log", "taking-over/spare-0"] {
            fs::write(wal.join(path), "").unwrap();
        }
        let founding = Founding {
            identity: Identity { cluster_id: 1, member_id: 2 },
            founders: Vec::new(),
            peers: Vec::new(),
            adopted: None,
            follows_etcd: false,
        };
        write(&member, IDENTITY_FILE, pending_text(&founding).unwrap()).unwrap();
        (member, wal, founding)
    }

    fn names(dir: &Path) -> Vec<String> {
        let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.collect();
        names.sort();
        names
    }

    #[test]
    fn the_next_start_finishes_the_moves_after_a_kill() {
        for changes in 0.. {
            let root = tempfile::tempdir().unwrap();
            let (member, wal, founding) = before_moves(root.path());
            let killed = steps::killed_after(changes, || drop(finish(&member, &wal, &founding)));
            finish(&member, &wal, &founding).unwrap();
            assert_eq!(names(&wal), ["0000000000000001-0000000000000001.log", "spare-0"], "{changes}");
            assert_eq!(names(&member.join("snap")), ["state"], "{changes}");
            assert_eq!(names(&member.join("snap/state")), ["db"], "{changes}");
            assert_eq!(
                fs::read_to_string(member.join("snap/state/db/CURRENT")).unwrap(),
                "ours",
                "{changes}"
            );
            assert_eq!(fs::read_to_string(member.join(IDENTITY_FILE)).unwrap(), to_text(&founding).unwrap());
            if !killed {
                assert!(changes > 8, "only {changes} changes were made");
                break;
            }
        }
    }

    /// Earlier releases had the state at the path of etcd's database.
    #[test]
    fn the_state_of_format_1_is_moved() {
        let entries = ["db/CURRENT", "db.3/CURRENT", "db.current", "receive/1.sst", "send/1.sst"];
        for changes in 0.. {
            let root = tempfile::tempdir().unwrap();
            let member = root.path().join("member");
            let wal = member.join("wal");
            let founding = before_moves(&root.path().join("another")).2;
            fs::create_dir_all(&wal).unwrap();
            fs::write(wal.join("0000000000000001-0000000000000001.log"), "").unwrap();
            for path in entries {
                let path = member.join("snap").join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(&path, path.as_os_str().as_encoded_bytes()).unwrap();
            }
            let text = to_text(&founding).unwrap().replace("format 2", "format 1");
            fs::write(member.join(IDENTITY_FILE), text).unwrap();
            let open = || DataDir::open(root.path(), &wal);
            let killed = steps::killed_after(changes, || drop(open()));
            let mut dir = open().unwrap();
            dir.prepare().unwrap();
            assert_eq!(dir.founding(), Some(&founding));
            assert_eq!(names(&member.join("snap")), ["db", "state"], "{changes}");
            for path in entries {
                let was = member.join("snap").join(path);
                let text = fs::read(dir.state().parent().unwrap().join(path)).unwrap();
                assert_eq!(text, was.as_os_str().as_encoded_bytes(), "{changes}");
            }
            assert_eq!(names(&wal), ["0000000000000001-0000000000000001.log"]);
            assert!(fs::read_to_string(member.join(IDENTITY_FILE)).unwrap().starts_with("format 2\n"));
            if !killed {
                assert!(changes > 4, "only {changes} changes were made");
                break;
            }
        }
    }

    /// The directory got the new format first. Then the move failed, or the member created an empty state.
    #[test]
    fn a_state_of_format_1_behind_a_link_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let member = root.path().join("member");
        let wal = member.join("wal");
        let text = "format 1\ncluster 1\nmember 2\n";
        fs::create_dir_all(member.join("snap")).unwrap();
        fs::write(member.join(IDENTITY_FILE), text).unwrap();
        std::os::unix::fs::symlink("../../not mounted", member.join("snap/db")).unwrap();
        let refusal = DataDir::open(root.path(), &wal).unwrap_err().to_string();
        assert!(refusal.contains("snap/db is a link or a mount point"), "{refusal}");
        assert_eq!(fs::read_to_string(member.join(IDENTITY_FILE)).unwrap(), text);
        assert!(DataDir::awaits_start(root.path()));
    }

    #[test]
    fn another_wal_dir_is_refused_until_the_moves_are_finished() {
        let root = tempfile::tempdir().unwrap();
        let (member, wal, founding) = before_moves(root.path());
        let other = root.path().join("other");
        fs::create_dir(&other).unwrap();
        assert!(finish(&member, &other, &founding).unwrap_err().to_string().contains("--wal-dir"));
        finish(&member, &wal, &founding).unwrap();
    }

    /// A new member must not start with files that were made for a restored directory at the same path.
    #[test]
    fn new_files_are_deleted_if_the_restored_ones_are_gone() {
        let root = tempfile::tempdir().unwrap();
        let (member, wal, founding) = before_moves(root.path());
        fs::remove_file(member.join(IDENTITY_FILE)).unwrap();
        fs::remove_file(member.join("snap/db")).unwrap();
        fs::remove_file(wal.join(FIRST)).unwrap();
        let mut dir = DataDir::open(root.path(), &wal).unwrap();
        dir.save_founding(founding).unwrap();
        drop(dir);
        DataDir::open(root.path(), &wal).unwrap();
        assert_eq!(names(&wal), ["lock"]);
        assert!(!member.join("snap/taking-over").exists());
    }

    /// Another member that was started with the same --wal-dir deleted the log of a member whose first start was
    /// interrupted.
    #[test]
    fn the_new_log_of_another_member_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let (member, wal, founding) = before_moves(root.path());
        fs::remove_file(wal.join(FIRST)).unwrap();
        drop(DataDir::open(&root.path().join("another"), &wal).unwrap());
        finish(&member, &wal, &founding).unwrap();
        assert_eq!(names(&wal), ["0000000000000001-0000000000000001.log", "lock", "spare-0"]);
    }
}
