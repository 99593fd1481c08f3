//! Simple facts about a member's files. Reading them needs no lock.

use std::io;
use std::path::{Path, PathBuf};

use snapshot::bbolt::{Database, Provenance};
use snapshot::directory::is_database;
use snapshot::marker::{GUARD, provenance};
use snapshot::schema::{Bucket, member_key};

use crate::files::{entries, files, holds_files, is_of_log, is_segment};
use crate::layout::{ETCD_LOG, GIVING_BACK, LOCK, Places, RESERVE};
use crate::record_copy;

impl Places {
    /// The member's id. `None`: its file is missing or damaged.
    pub fn member_id(&self) -> Option<u64> {
        Some(record_copy::valid_record(self).ok()??.founding.identity.member_id)
    }

    /// Returns true if a start has to move files first: the directory has format 1, or its first start was interrupted.
    pub fn awaits_start(&self) -> bool {
        matches!(record_copy::valid_record(self), Ok(Some(record)) if record.has_pending_moves())
    }

    /// Returns true if the way back to etcd was interrupted.
    pub fn is_going_back(&self) -> bool {
        self.member.join(GIVING_BACK).exists()
    }

    /// Returns true if the state's directory has files. Otherwise its disk may not be mounted.
    pub fn has_files_of_state(&self) -> bool {
        // RocksDB creates an empty folder when it looks for a database.
        self.folders_of_state().any(|folder| holds_files(&folder).unwrap_or(false))
    }

    /// Returns true if the log's directory has files of this server. Otherwise its disk may not be mounted.
    pub fn has_files_of_log(&self) -> bool {
        let files = files(&self.wal, "").unwrap_or_default();
        files.iter().any(|path| is_of_log(path) || path.ends_with(LOCK) || path.ends_with(RESERVE))
    }

    /// Returns true if the log's directory has a segment.
    pub fn has_segments(&self) -> bool {
        files(&self.wal, "").is_ok_and(|files| files.iter().any(|path| is_segment(path)))
    }

    /// Checks that another member's state fits beside this one.
    ///
    /// # Errors
    /// If it probably does not.
    pub fn check_space_for_a_second_state(&self) -> anyhow::Result<()> {
        let tables = self.folders_of_state().flat_map(|folder| files(&folder, ".sst").unwrap_or_default());
        let needed: u64 = tables.filter_map(|table| Some(table.metadata().ok()?.len())).sum();
        let disk = rustix::fs::statvfs(self.snap())?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        anyhow::ensure!(
            needed <= free,
            "a second state needs {needed} bytes on the disk of {}",
            self.snap().display()
        );
        Ok(())
    }

    pub(crate) fn has_own_data(&self) -> bool {
        self.has_files_of_state() || self.has_segments()
    }

    pub(crate) fn has_log_of_etcd(&self) -> bool {
        self.logs_of_etcd().is_ok_and(|logs| !logs.is_empty())
    }

    pub(crate) fn logs_of_etcd(&self) -> io::Result<Vec<PathBuf>> {
        let mut logs = files(&self.wal, ETCD_LOG)?;
        logs.retain(|path| !path.ends_with(GUARD));
        Ok(logs)
    }

    /// Returns true if the path of etcd's database has one that is not this member's copy.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn has_foreign_database(&self) -> io::Result<bool> {
        let db = self.database();
        // Some file systems and copies turn a marker into an empty file.
        Ok(is_database(&db)? && db.metadata()?.len() > 0 && !self.has_changed_copy())
    }

    /// Returns true if etcd or its tools have written to the member's copy. They leave no log, and append no digest.
    pub(crate) fn has_changed_copy(&self) -> bool {
        let db = self.database();
        let Some(member_id) = self.member_id().filter(|_| !self.has_log_of_etcd()) else { return false };
        match provenance(&db) {
            Provenance::Appended(_) => false,
            Provenance::Changed => true,
            // etcd's `etcdutl defrag` writes a new file, without the signature.
            Provenance::Other => {
                let lacks_digest = db.metadata().is_ok_and(|db| !snapshot::file::has_digest(db.len()));
                self.wal.join(GUARD).exists() && lacks_digest && lists_member(&db, member_id).unwrap_or(false)
            }
        }
    }

    fn folders_of_state(&self) -> impl Iterator<Item = PathBuf> {
        entries(&self.states()).unwrap_or_default().into_iter()
    }
}

fn lists_member(db: &Path, id: u64) -> Result<bool, snapshot::bbolt::Error> {
    let database = Database::open(db)?;
    let Some(members) = database.bucket(Bucket::Members.name().as_bytes())? else { return Ok(false) };
    Ok(members.get(member_key(id).as_bytes())?.is_some())
}
