//! Reads a directory of etcd's format, and changes nothing.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::thread;

use anyhow::{Context, anyhow, bail, ensure};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use snapshot::directory::{LogEnd, Refusal, Restored, is_database};

use crate::layout::{KEPT, Places};
use crate::moves::in_place;

/// A directory of etcd's format. No member of this server has started on it yet.
#[derive(Debug)]
pub struct EtcdFiles {
    /// The ids and the members from the restored files.
    pub restored: Restored,
    /// The path of the restored database.
    pub db: PathBuf,
    /// The end of etcd's log, if etcd has run on the directory. Then its files are kept.
    pub log_end: Option<LogEnd>,
    /// The checksum of a restored database, once it is known.
    checksum: OnceLock<String>,
    /// The lock on the database. It keeps etcd out.
    _lock: File,
}

impl EtcdFiles {
    /// Reads the files as a start with `--adopt` does.
    ///
    /// # Errors
    /// If it is another directory, etcd runs on it, or it cannot be adopted.
    pub fn inspect(places: &Places) -> anyhow::Result<Self> {
        let shown = places.data_dir().display();
        ensure!(!places.record().exists(), "{shown} belongs to this server already: start the member on it");
        ensure!(
            Self::exist(places)?,
            "{shown} is not a data directory of etcd: name the directory that contains member/snap/db"
        );
        Self::read(places, true)
    }

    /// Returns true if the directory has a database or a log of etcd.
    pub(crate) fn exist(places: &Places) -> anyhow::Result<bool> {
        Ok(has_database(places)? || has_log(places)?)
    }

    /// Reads the files of a restore. `adopts`: also those of an etcd that has stopped.
    ///
    /// # Errors
    /// If etcd runs on the directory, or has run on it and it cannot be adopted.
    pub fn read(places: &Places, adopts: bool) -> anyhow::Result<Self> {
        let db = places.database();
        let wal = places.wal.display();
        let member = places.member.display();
        if !has_database(places)? {
            bail!(used(places, adopts, &format!("there is a log in {wal}, but no database")));
        }
        if !has_log(places)? {
            bail!(without_log(places, adopts));
        }
        // Locked first: an etcd that still runs could write more entries after the check.
        let lock = lock_database(&db)?;
        let read = match Restored::read(&db, &places.wal) {
            Err(Refusal::Used(_)) if adopts => {
                let kept = places.beside(KEPT);
                ensure!(
                    !kept.exists(),
                    "{} has the files of an earlier etcd: rename this directory",
                    kept.display()
                );
                Restored::read_stopped(&db, &places.wal).map(|(restored, end)| (restored, Some(end)))
            }
            restored => restored.map(|restored| (restored, None)),
        };
        let (restored, log_end) = match read {
            Err(Refusal::Used(why)) => bail!(used(places, adopts, &why)),
            // After a power failure, the end of the log can be incomplete.
            Err(Refusal::Log { .. }) if adopts => read.with_context(|| {
                format!(
                    "take over {member} (if etcd did not stop regularly, start it again, so that it repairs its log, and stop it with SIGTERM)"
                )
            })?,
            read => read.with_context(|| format!("take over {member}"))?,
        };
        Ok(Self { restored, db, log_end, checksum: OnceLock::new(), _lock: lock })
    }

    /// Runs a conversion. Meanwhile a second thread computes the checksum that the member records of a restored database.
    pub fn while_checksummed<T>(&self, convert: impl FnOnce() -> T) -> T {
        thread::scope(|scope| {
            if self.log_end.is_none() {
                // After an error, or without a thread, the next call computes the checksum.
                thread::Builder::new()
                    .name("import-checksum".into())
                    .spawn_scoped(scope, || self.checksum())
                    .ok();
            }
            convert()
        })
    }

    pub(crate) fn checksum(&self) -> io::Result<&str> {
        if let Some(checksum) = self.checksum.get() {
            return Ok(checksum);
        }
        let checksum = in_place::checksum(&self.db)?;
        Ok(self.checksum.get_or_init(|| checksum))
    }
}

/// Fails if etcd runs on the directory.
pub(crate) fn check_stopped(places: &Places) -> anyhow::Result<()> {
    let db = places.database();
    if is_database(&db).unwrap_or(false) { lock_database(&db).map(drop) } else { Ok(()) }
}

pub(crate) fn has_database(places: &Places) -> anyhow::Result<bool> {
    let db = places.database();
    is_database(&db).with_context(|| format!("read {}", db.display()))
}

fn has_log(places: &Places) -> anyhow::Result<bool> {
    let logs = places.logs_of_etcd().with_context(|| format!("read {}", places.wal.display()))?;
    Ok(!logs.is_empty())
}

/// The refusal of a database without a log.
pub(crate) fn without_log(places: &Places, adopts: bool) -> String {
    let wal = places.wal.display();
    let usual = Places::in_folder(places.member.clone());
    // A restore without `--wal-dir` puts the log there.
    if usual.has_log_of_etcd() {
        let usual = usual.wal.display();
        return format!(
            "the log of this data directory is in {usual}, but --wal-dir names {wal}: \
             move any old files out of {wal}, and those of {usual} into it; or start without --wal-dir"
        );
    }
    let why = format!(
        "there is no log in {wal} (if the log is elsewhere, set --wal-dir; if snap/db is a snapshot file, start once with --force-new-cluster)"
    );
    used(places, adopts, &why)
}

fn used(places: &Places, adopts: bool, why: &str) -> String {
    let adopt = match adopts {
        true => "",
        false => {
            "start with --adopt-reversibly to continue on these files (etcd 3.4 needs --adopt on all members), or "
        }
    };
    format!(
        "{} is a data directory of etcd, and {why}: {adopt}take a snapshot of that member with `etcdctl snapshot save` and restore it into an empty directory",
        places.data_dir().display()
    )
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
