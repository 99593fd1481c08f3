//! Scripts for etcd know only the folders `member/snap` and `member/wal`. They empty both, or put a restore there
//! (`docs/internals/decisions/0034-snap-and-wal.md`).
//!
//! Invariants
//!  1. The member's old files move to `member.before-TIME`. None is deleted, and none is mixed with a restore.
//!  2. A database that was already converted here never replaces the data that was made from it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use snapshot::bbolt::Database;
use snapshot::directory::{Digest, FIRST, Restored, is_database};
use tracing::warn;

use crate::from_etcd::{files, is_interrupted};
use crate::{
    COVERED_FILE, DataDir, Founding, IDENTITY_FILE, Places, Repairs, aside, disks, identity_copy, lock,
    make_dir, steps, sync_parent, write,
};

/// The checksum of the restored database from which the state was made, in `snap`.
pub(crate) const CONVERTED: &str = "converted";
/// The data directory of the restore of a [`SnapshotInPlace`], in `snap`.
const RESTORING: &str = "member.restoring";

/// A member whose folders `snap` and `wal` are both empty. Its other files are still there.
#[derive(Debug, Clone)]
pub struct Emptied {
    /// The record of its first start.
    pub former: Founding,
    /// True unless it is known that both folders shared the disk of `member`.
    pub may_be_unmounted: bool,
}

impl Emptied {
    pub(crate) fn find(dir: &DataDir) -> Option<Self> {
        let places = dir.places();
        let former = dir.founding.clone()?;
        // A repair gives the member a new id. It needs the record of the members, which also shows that a log is lost.
        let is_repaired =
            Repairs::open(places.clone(), 0).is_requested() && places.member.join(COVERED_FILE).exists();
        // Only in format 6 does `snap` have a file from the first start on.
        let is_emptied = dir.format().is_newest()
            && !places.snap().join(identity_copy::FILE).exists()
            && !has_data(&places)
            && !is_database(&places.snap().join("db")).unwrap_or(true)
            && !is_interrupted(&places.member)
            && !is_repaired;
        is_emptied.then(|| Self { former, may_be_unmounted: !disks::were_together(&places.member) })
    }
}

impl DataDir {
    /// The member that had this directory, if it was emptied. The directory then has no [founding](DataDir::founding).
    pub fn emptied(&self) -> Option<&Emptied> {
        self.emptied.as_ref()
    }

    /// Moves the records of an emptied member aside.
    pub(crate) fn forget_emptied(&mut self) -> anyhow::Result<()> {
        if self.emptied.take().is_some() {
            let old_files = move_aside(&self.places())?;
            warn!(old_files, "snap and wal were emptied: this member starts without data");
        }
        Ok(())
    }

    /// Moves the member's files aside if a restore was put into its folders. Does nothing on other directories.
    ///
    /// # Errors
    /// If the member runs, the restore is not whole and new, or the disk fails.
    pub fn make_way_for_restore(data_dir: &Path, wal_dir: &Path) -> anyhow::Result<()> {
        let places = Places::of(data_dir, wal_dir);
        // Otherwise the rest of the old files would move to a second folder.
        aside::finish_interrupted(&places)?;
        let snap = places.snap();
        let db = places.snap().join("db");
        let has_member =
            places.member.join(IDENTITY_FILE).exists() || snap.join(identity_copy::FILE).exists();
        if !has_member || !is_database(&db).unwrap_or(false) || !has_log_of_etcd(&places) {
            return Ok(());
        }
        if Self::awaits_start(data_dir) || Self::complete_giving_back(data_dir, wal_dir)? {
            return Ok(());
        }
        let _lock = lock(&places.member)?;
        check_restore(&places, &db).with_context(|| {
            format!(
                "{} has files of etcd beside those of this server, and the member has changed nothing; to keep its own data, \
                 remove snap/db and the files *.wal; to use other data, rename the data directory, and restore into a new one",
                places.member.display()
            )
        })?;
        let old_files = move_aside(&places)?;
        warn!(old_files, "snap and wal have a restore: it replaces the data of this member");
        Ok(())
    }
}

fn check_restore(places: &Places, db: &Path) -> anyhow::Result<()> {
    Restored::read(db, &places.wal)?;
    // This reads each row.
    Digest::of(&Database::open(db)?)?;
    let converted = fs::read_to_string(places.snap().join(CONVERTED)).ok();
    ensure!(converted != Some(checksum(db)?), "the member's data was made from this database, and is newer");
    Ok(())
}

/// Records the restored database from which the state is made.
pub(crate) fn record_conversion(snap: &Path, db: &Path) -> anyhow::Result<()> {
    write(snap, CONVERTED, checksum(db).with_context(|| format!("read {}", db.display()))?)
}

fn checksum(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut hasher = crc32fast::Hasher::new();
    let mut buffer = vec![0; 1 << 20];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(format!("{:08x}\n", hasher.finalize())),
            len => hasher.update(&buffer[..len]),
        }
    }
}

/// Returns the folder of the old files.
fn move_aside(places: &Places) -> anyhow::Result<String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs());
    let mut names = (now..).map(|second| format!("member.before-{second}"));
    let name = names.find(|name| !aside::folder(&places.member, name).exists()).context("no name is free")?;
    Ok(aside::move_all(places, &name)?.display().to_string())
}

fn has_data(places: &Places) -> bool {
    places.has_files_of_state() || places.has_segments()
}

fn has_log_of_etcd(places: &Places) -> bool {
    files(&places.wal, ".wal").is_ok_and(|logs| !logs.is_empty())
}

/// A snapshot file at `member/snap/db`, without a log or a state beside it. etcd starts on that with `--force-new-cluster`.
#[derive(Debug)]
pub struct SnapshotInPlace {
    places: Places,
    _lock: File,
}

impl SnapshotInPlace {
    /// Finishes an [installation](SnapshotInPlace::install) that was interrupted. Otherwise returns the snapshot, if there is one.
    ///
    /// # Errors
    /// If another process uses the directory, or the disk fails.
    pub fn find(data_dir: &Path, wal_dir: &Path) -> anyhow::Result<Option<Self>> {
        let places = Places::of(data_dir, wal_dir);
        let db = places.snap().join("db");
        // A database of etcd has no digest: its log may only be on a disk that is not mounted.
        let has_digest = fs::metadata(&db).is_ok_and(|db| snapshot::file::has_digest(db.len()));
        if !has_digest || !is_database(&db).unwrap_or(false) || has_data(&places) {
            return Ok(None);
        }
        let snapshot = Self { _lock: lock(&places.member)?, places };
        if snapshot.scratch().join("member/snap/db").exists() {
            return snapshot.install().map(|()| None);
        }
        Ok((!has_log_of_etcd(&snapshot.places)).then_some(snapshot))
    }

    /// The file.
    pub fn path(&self) -> PathBuf {
        self.places.snap().join("db")
    }

    /// The data directory to which the caller restores the file. It is missing.
    ///
    /// # Errors
    /// If the files of an earlier try cannot be deleted.
    pub fn restored(&self) -> io::Result<PathBuf> {
        steps::clear(&self.scratch()).map(|()| self.scratch())
    }

    fn scratch(&self) -> PathBuf {
        self.places.snap().join(RESTORING)
    }

    /// Puts the restored files in the place of the snapshot.
    ///
    /// # Errors
    /// If the disk fails. The next start continues.
    pub fn install(self) -> anyhow::Result<()> {
        let restored = self.scratch().join("member");
        let snap = self.places.snap();
        let install = || -> anyhow::Result<()> {
            make_dir(&self.places.wal)?;
            // The log may have a disk of its own.
            write(&self.places.wal, FIRST, fs::read(restored.join("wal").join(FIRST))?)?;
            steps::rename(&restored.join("snap/db"), &self.path())?;
            sync_parent(&self.path())?;
            Ok(steps::clear(&self.scratch())?)
        };
        install().with_context(|| format!("move the restored files to {}", snap.display()))
    }
}
