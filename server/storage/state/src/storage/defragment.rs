//! Rewrites the files without deleted data, if the disk has room for that.
//!
//! A merge that finds the disk full leaves a failure in RocksDB. While it lasts, the next flush stops all writes, and with
//! them the member. A request to defragment must not cost that. So no merge begins that may not fit. A merge that meets a damaged
//! block stops all writes too, so the rows are read first.
//!
//! Each merge needs three syncs. So only the columns with something to gain are merged.

use std::io;
use std::sync::atomic::Ordering;

use rocksdb::{ErrorKind, ReadOptions, ReadTier, WaitForCompactOptions, properties};

use super::read::options_for_all_rows;
use super::{COLUMNS, Column, Storage};
use crate::Fault;
use crate::error::is_full_disk;

/// A table file needs at most about this many bytes for a row, besides its key and its value.
const ROW_OVERHEAD: u64 = 16;
/// So many bytes of the disk stay free for the writes during a merge.
const SPARE_BYTES: u64 = 1 << 20;
/// A write buffer grows in blocks of this many bytes.
const BUFFER_BLOCK: u64 = 1 << 20;
/// A column other than the records is merged if its files have this many bytes, or a tenth of all.
const WORTHWHILE_BYTES: u64 = 1 << 20;
/// The binding has no constant for this property. It is 0 if there is no snapshot.
const OLDEST_SNAPSHOT_SEQUENCE: &str = "rocksdb.oldest-snapshot-sequence";

impl Storage {
    /// Rewrites the files without deleted data. This can take long; reads and writes continue meanwhile.
    pub(crate) fn defragment(&self) -> Result<(), Fault> {
        if self.is_given_up() {
            let detail = "a file is damaged, so RocksDB merges no files".to_owned();
            return Err(Fault::Corrupt { what: "database", detail });
        }
        self.ensure_no_failure()?;
        let columns = self.worthwhile_columns()?;
        columns.iter().try_for_each(|column| self.ensure_room_for_column(*column))?;
        columns.iter().try_for_each(|column| self.verify_column(*column))?;
        // Each merge is checked again: a slow reader, such as a download of a snapshot, keeps the files that were replaced.
        for column in columns {
            self.ensure_room_for_column(column)?;
            self.db().compact_range_cf(self.handle(column), None::<&[u8]>, None::<&[u8]>);
            self.ensure_no_failure()?;
        }
        // That skips the files of the last level, which may have kept deleted records for a snapshot, or still have LZ4.
        let rewrites_all = self.inner.uses_zstd.load(Ordering::Relaxed);
        for file in self.db().live_files().map_err(|e| self.fault(e))? {
            let has_records = file.column_family_name == COLUMNS[Column::Rev as usize].1;
            if has_records && (rewrites_all || file.num_deletions > 0) {
                self.ensure_room(Column::Rev, file.size as u64)?;
                self.rewrite(Column::Rev, &file, &file);
                self.ensure_no_failure()?;
            }
        }
        Ok(())
    }

    /// The columns whose merge may free a noticeable part of the space.
    fn worthwhile_columns(&self) -> Result<Vec<Column>, Fault> {
        let bytes_min = WORTHWHILE_BYTES.min(self.size_on_disk()? / 10);
        let mut columns = Vec::new();
        for (column, _) in COLUMNS {
            if column == Column::Rev || self.number(column, properties::LIVE_SST_FILES_SIZE)? > bytes_min {
                columns.push(column);
            }
        }
        Ok(columns)
    }

    /// Fails while RocksDB has not recovered from a failed flush or merge. The binding returns no result of a merge, but a
    /// wait for merges returns such a failure at once.
    fn ensure_no_failure(&self) -> Result<(), Fault> {
        let mut options = WaitForCompactOptions::default();
        options.set_timeout(1);
        match self.db().wait_for_compact(&options) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == ErrorKind::TimedOut => Ok(()),
            Err(error) if is_full_disk(&error) => Err(self.lacks_space()),
            Err(error) => Err(self.fault(error)),
        }
    }

    /// Fails unless the disk has room for a flush, and for a second copy of a column.
    fn ensure_room_for_column(&self, column: Column) -> Result<(), Fault> {
        let files = self.number(column, properties::LIVE_SST_FILES_SIZE)?;
        if self.has_ample_room(files + self.number(column, properties::CUR_SIZE_ALL_MEM_TABLES)?)? {
            return Ok(());
        }
        self.ensure_room(column, files + self.unflushed_bytes(column)?)
    }

    /// Returns true if the disk has room for `bytes` and for whole buffers. Most disks have, and this takes no scan.
    fn has_ample_room(&self, bytes: u64) -> Result<bool, Fault> {
        Ok(bytes + self.sum(properties::CUR_SIZE_ALL_MEM_TABLES)? + SPARE_BYTES <= self.free_bytes()?)
    }

    /// Fails unless the disk has room for a flush, and for a merge that reads `bytes` of a column.
    fn ensure_room(&self, column: Column, bytes: u64) -> Result<(), Fault> {
        if self.has_ample_room(bytes)? {
            return Ok(());
        }
        let free = self.free_bytes()?;
        let unflushed = COLUMNS.iter().map(|(column, _)| self.unflushed_bytes(*column));
        let room = free.checked_sub(unflushed.sum::<Result<u64, Fault>>()? + SPARE_BYTES);
        let room = room.ok_or_else(|| self.lacks_space())?;
        if bytes <= room || self.kept_rows_fit(column, room)? { Ok(()) } else { Err(self.lacks_space()) }
    }

    /// Estimates the room for a flush of a column. RocksDB reports whole blocks, and the last one may be nearly empty.
    fn unflushed_bytes(&self, column: Column) -> Result<u64, Fault> {
        let blocks = self.number(column, properties::CUR_SIZE_ALL_MEM_TABLES)?;
        let mut only_buffers = ReadOptions::default();
        only_buffers.set_read_tier(ReadTier::Memtable);
        let rows = self.bytes_of_rows(column, only_buffers, blocks)?;
        // The scan does not see deletions and replaced rows.
        Ok(rows.max(blocks.saturating_sub(BUFFER_BLOCK)))
    }

    /// Returns true if the rows that a merge keeps need at most `room` bytes, even without compression.
    fn kept_rows_fit(&self, column: Column, room: u64) -> Result<bool, Fault> {
        let sequence = self.db().latest_sequence_number();
        if self.bytes_of_rows(column, options_for_all_rows(), room)? > room {
            return Ok(false);
        }
        // A merge also keeps the deleted rows that an older snapshot can read.
        let oldest = self.db().property_int_value(OLDEST_SNAPSHOT_SEQUENCE).map_err(|e| self.fault(e))?;
        Ok(oldest.is_none_or(|oldest| oldest == 0 || oldest >= sequence))
    }

    /// The room that the rows of a scan need without compression. The scan stops as soon as they exceed `limit`.
    fn bytes_of_rows(&self, column: Column, options: ReadOptions, limit: u64) -> Result<u64, Fault> {
        let mut bytes = 0;
        let mut rows = self.db().raw_iterator_cf_opt(self.handle(column), options);
        rows.seek_to_first();
        while bytes <= limit
            && let Some((key, value)) = rows.item()
        {
            bytes += (key.len() + value.len()) as u64 + ROW_OVERHEAD;
            rows.next();
        }
        rows.status().map_err(|e| self.fault(e))?;
        Ok(bytes)
    }

    /// The bytes of the disk that this process may use. A file system can keep some blocks for root.
    fn free_bytes(&self) -> Result<u64, Fault> {
        let disk = rustix::fs::statvfs(self.dir())
            .map_err(|errno| Fault::Io { path: self.dir().to_owned(), source: errno.into() })?;
        let blocks = if rustix::process::geteuid().is_root() { disk.f_bfree } else { disk.f_bavail };
        Ok(blocks * disk.f_frsize)
    }

    fn lacks_space(&self) -> Fault {
        let advice = "no space left on device; enlarge the disk, or move other files off it";
        Fault::Io { path: self.dir().to_owned(), source: io::Error::new(io::ErrorKind::StorageFull, advice) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use crate::storage::Memory;

    #[test]
    fn a_flush_needs_room_for_the_buffered_rows_and_not_for_whole_blocks() {
        let dir = tempfile::tempdir().expect("a folder");
        let storage = Storage::open(dir.path(), true, &Memory::new(&Options::new(""))).expect("open");
        let put = |keys: std::ops::Range<u8>| {
            let mut batch = storage.batch();
            keys.for_each(|key| batch.put(Column::Rev, &[key], &[0; 1_000]));
            storage.write(batch).expect("written");
        };
        put(0..100);
        storage.flush().expect("flushed");
        put(100..110);
        assert_eq!(storage.unflushed_bytes(Column::Rev).expect("read"), 10 * (1_001 + ROW_OVERHEAD));
    }

    /// Regression: the run did nothing and succeeded, if another reader had found the damage just before.
    #[test]
    fn a_database_with_known_damage_is_not_defragmented() {
        let dir = tempfile::tempdir().expect("a folder");
        let storage = Storage::open(dir.path(), true, &Memory::new(&Options::new(""))).expect("open");
        storage.defragment().expect("rewritten");
        storage.give_up();
        assert!(storage.defragment().is_err_and(|fault| fault.is_damage()));
    }

    #[test]
    fn deleted_rows_need_room_only_while_a_snapshot_can_read_them() {
        let dir = tempfile::tempdir().expect("a folder");
        let storage = Storage::open(dir.path(), true, &Memory::new(&Options::new(""))).expect("open");
        let fits = |room| storage.kept_rows_fit(Column::Rev, room).expect("read");
        let mut batch = storage.batch();
        (0..10_u8).for_each(|key| batch.put(Column::Rev, &[key], &[0; 1_000]));
        storage.write(batch).expect("written");
        assert_eq!([5_000, 11_000].map(fits), [false, true]);

        let snapshot = storage.snapshot();
        let mut batch = storage.batch();
        (1..10_u8).for_each(|key| batch.delete(Column::Rev, &[key]));
        storage.write(batch).expect("written");
        assert!(!fits(5_000));
        drop(snapshot);
        assert_eq!([1_000, 5_000].map(fits), [false, true]);
    }
}
