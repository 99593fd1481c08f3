//! Lets writes wait for RocksDB's flushes and merges.
//!
//! RocksDB would do that inside a write. But if a flush or a merge then finds the disk full, that write waits for minutes or
//! for ever, without an error. So its limits for merges are off, and a wait here ends when a flush fails.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rocksdb::{ErrorKind, WriteBatch, WriteOptions, properties};

use super::{COLUMNS, Storage, WRITE_BUFFER_BYTES};
use crate::Fault;
use crate::error::is_full_disk;

/// How often a write checks whether a flush has ended.
const FLUSH_POLL: Duration = Duration::from_millis(1);
/// Writes slow down while more files of a column wait for their first merge. Each of them makes reads slower.
const UNMERGED_MAX: u64 = 20;
/// The wait for one MiB of writes, for each further file.
const WAIT_PER_FILE: Duration = Duration::from_millis(30);
const MIB: usize = 1 << 20;

/// The failures of RocksDB's flushes and merges on a full disk. It tries them again by itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Shortage {
    /// Their number since the database was opened. It grows each second while a merge has no room.
    pub failures: u64,
    /// True if the next write would fail.
    pub fails_writes: bool,
}

/// Turns off the limits with which RocksDB lets writes wait for merges.
pub(super) fn turn_off_limits(column: &mut rocksdb::Options) {
    column.set_level_zero_slowdown_writes_trigger(i32::MAX);
    column.set_level_zero_stop_writes_trigger(i32::MAX);
    column.set_soft_pending_compaction_bytes_limit(0);
    column.set_hard_pending_compaction_bytes_limit(0);
}

impl Storage {
    /// Waits until this number of bytes may be written.
    pub(super) fn wait_to_write(&self, bytes: usize) -> Result<(), Fault> {
        let Some(memory) = &self.inner.memory else { return Ok(()) };
        if memory.rocksdb_compaction && !self.inner.is_given_up.load(Ordering::Relaxed) {
            std::thread::sleep(self.wait_for_merges(bytes)?);
        }
        if memory.buffers.get_usage() >= memory.buffers.get_buffer_size().min(WRITE_BUFFER_BYTES) {
            while !self.is_writable()? {
                std::thread::sleep(FLUSH_POLL);
            }
        }
        Ok(())
    }

    /// Tells whether RocksDB lacks disk space. Any other failure in the background is a fault.
    pub(crate) fn shortage(&self) -> Result<Shortage, Fault> {
        let failures = self.db().property_int_value(properties::BACKGROUND_ERRORS);
        let failures = failures.map_err(|e| self.fault(e))?.unwrap_or(0);
        match (failures > 0).then(|| self.is_writable()) {
            Some(Err(fault)) if !is_full_disk(&fault) => Err(fault),
            writable => Ok(Shortage { failures, fails_writes: matches!(writable, Some(Err(_))) }),
        }
    }

    /// The number of files above [`UNMERGED_MAX`], in the column that has most.
    pub(super) fn excess_files(&self) -> Result<u64, Fault> {
        let unmerged = properties::num_files_at_level(0);
        let most = COLUMNS
            .iter()
            .try_fold(0, |most, (column, _)| self.number(*column, &unmerged).map(|files| files.max(most)));
        Ok(most?.saturating_sub(UNMERGED_MAX))
    }

    /// The time that a write of this number of bytes gives to the merges. Unless they are behind, it asks only after each MiB.
    fn wait_for_merges(&self, bytes: usize) -> Result<Duration, Fault> {
        if self.inner.unpaced_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes < MIB {
            return Ok(Duration::ZERO);
        }
        let files = self.excess_files()?;
        if files == 0 {
            self.inner.unpaced_bytes.store(0, Ordering::Relaxed);
        }
        Ok(WAIT_PER_FILE * files as u32 * bytes as u32 / MIB as u32)
    }

    /// False while all write buffers are full. Like any write, this begins the flush that is due, and reports a failed one.
    pub(crate) fn is_writable(&self) -> Result<bool, Fault> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        options.set_no_slowdown(true);
        match self.db().write_opt(WriteBatch::default(), &options) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(false),
            Err(error) => Err(self.fault(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use crate::storage::{Column, Memory};

    /// Regression: from 20 such files on, RocksDB let a write wait for minutes, and from 36 on for ever.
    #[test]
    fn files_that_wait_for_a_merge_slow_writes_down_in_proportion() {
        let dir = tempfile::tempdir().expect("a folder");
        let options = Options { rocksdb_compaction: false, ..Options::new("") };
        let storage = Storage::open(dir.path(), true, &Memory::new(&options)).expect("open");
        let mut waits = Vec::new();
        for _ in 0..40 {
            let mut batch = storage.batch();
            (0..1_000_u32).for_each(|key| batch.put(Column::Idx, &key.to_be_bytes(), b"entry"));
            storage.write(batch).and_then(|()| storage.flush()).expect("written");
            waits.push(storage.wait_for_merges(MIB).expect("counted"));
        }
        assert_eq!([19, 20, 39].map(|at| waits[at].as_millis()), [0, 30, 600]);
        assert_eq!(storage.wait_for_merges(MIB / 8).expect("counted").as_millis(), 75);
        assert!(storage.activity().expect("known").delays_writes);

        let merging = [("disable_auto_compactions", "false")];
        storage.db().set_options_cf(storage.handle(Column::Idx), &merging).expect("a known option");
        assert!(storage.is_writable().expect("no fault"));
        storage.db().wait_for_compact(&Default::default()).expect("no error");
        assert_eq!(storage.wait_for_merges(1).expect("counted"), Duration::ZERO);
        assert_eq!(storage.shortage().expect("no fault"), Shortage::default());
    }
}
