//! A restore or a snapshot that a script for etcd has put into `member/snap` and `member/wal`
//! (`docs/internals/decisions/0034-snap-and-wal.md`).
//!
//! Invariant: a database that was already converted here never replaces the data that was made from it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, ensure};
use durable::Batch;
use snapshot::bbolt::Database;
use snapshot::directory::{Digest, FIRST, Restored, is_database};

use crate::EtcdFiles;
use crate::layout::{Places, RECORD_COPY};

/// Checks that the restore beside the member's own files is whole and new.
pub(crate) fn check_restore(places: &Places) -> anyhow::Result<()> {
    let db = places.database();
    Restored::read(&db, &places.wal)?;
    // This reads each row.
    Digest::of(&Database::open(&db)?)?;
    let converted = fs::read_to_string(places.converted()).ok();
    ensure!(converted != Some(checksum(&db)?), "the member's data was made from this database, and is newer");
    Ok(())
}

/// Records the restored database from which the state is made.
pub(super) fn record_conversion(places: &Places, files: &EtcdFiles, batch: &mut Batch) -> anyhow::Result<()> {
    let checksum = files.checksum().with_context(|| format!("read {}", files.db.display()))?;
    let path = places.converted();
    batch.replace(&path, checksum).with_context(|| format!("write {}", path.display()))
}

/// Returns true if a snapshot file lies at the path of etcd's database, and the member has no data.
pub(crate) fn has_snapshot(places: &Places) -> bool {
    let db = places.database();
    // A database of etcd has no digest: its log may only be on a disk that is not mounted.
    let has_digest = fs::metadata(&db).is_ok_and(|db| snapshot::file::has_digest(db.len()));
    let is_snapshot = has_digest && is_database(&db).unwrap_or(false);
    // Beside its identity, a member's copy is not the operator's choice, and may lack the last writes.
    let is_placed_copy = snapshot::marker::is_copy(&db) && !places.snap().join(RECORD_COPY).exists();
    (is_snapshot || is_placed_copy) && !places.has_own_data()
}

/// Returns true if the restore of that snapshot is complete, and not yet in its place.
pub(crate) fn awaits_installation(places: &Places) -> bool {
    Places::in_data_dir(&places.snapshot_scratch()).database().exists()
}

/// Puts the restored files in the place of the snapshot.
pub(crate) fn install(places: &Places) -> io::Result<()> {
    let restored = Places::in_data_dir(&places.snapshot_scratch());
    let mut batch = Batch::default();
    batch.create_folder(&places.wal)?;
    // The log may have a disk of its own.
    batch.replace(&places.wal.join(FIRST), fs::read(restored.wal.join(FIRST))?)?;
    batch.sync()?;
    batch.rename(&restored.database(), &places.database())?;
    batch.sync()?;
    batch.remove(&places.snapshot_scratch())?;
    batch.sync()
}

pub(crate) fn checksum(path: &Path) -> io::Result<String> {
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
