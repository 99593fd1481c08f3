//! The RocksDB database. Only this module calls RocksDB.
//!
//! The Raft log is the write-ahead log, so RocksDB's own is disabled. A crash
//! loses the changes that were not flushed, and replaying the Raft log restores
//! them. With `atomic_flush` the surviving changes are always all batches up to
//! some point, never a mixture.

mod bulk;
mod damage;
mod defragment;
mod exit;
mod read;
mod write_stall;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily,
    ColumnFamilyDescriptor, CompactOptions, DB, DBCompressionType, FlushOptions, LiveFile, MemtableFactory,
    WriteBatch, WriteBufferManager, WriteOptions,
    checkpoint::Checkpoint,
    properties::{self, PropName},
};

pub(crate) use self::bulk::Bulk;
pub(crate) use self::read::{Cursor, DbSnapshot, OwnedDbSnapshot, Peeked, Read};
pub use self::write_stall::Shortage;
use crate::fingerprint::row_hash;
use crate::{Activity, Fault, Observer, Options, directories};

/// The block size of indexes and filters, in bytes. Without this partitioning, the indexes and filters of large files
/// would evict each other from the cache.
const METADATA_BLOCK: usize = 4 << 10;
/// The most memory that a batch reserves before its first row, in bytes.
const BATCH_RESERVED_MAX: usize = 1 << 20;
/// The write buffers may use this many bytes, even if there is little data.
const WRITE_BUFFERS_MIN: usize = 8 << 20;
/// The largest write buffer of one column.
const WRITE_BUFFER_BYTES: usize = 32 << 20;
/// A table file below this size is small.
const SMALL_FILE_BYTES: usize = 1 << 20;
/// So many adjacent small files are merged.
const SMALL_FILES_MAX: usize = 32;
/// The threads that open table files. RocksDB starts them anew for each column. With its default of 16, one start of a member
/// creates more than 300 threads.
const OPENING_THREADS: i32 = 2;
/// How often the code checks whether a replaced database is still in use.
const RETIRE_POLL: Duration = Duration::from_millis(50);

/// The column families: separate key spaces in the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Column {
    /// Revision key → encoded `mvccpb.KeyValue`.
    Rev,
    /// User key → its newest record, and its older records that are not compacted yet.
    Idx,
    /// Older records that do not fit into the `Idx` row.
    History,
    /// Lower bound of an index page → number of live keys and of all keys on the page.
    Pages,
    /// Leases and the keys attached to them.
    Lease,
    /// Users and roles.
    Auth,
    /// Single values by name, alarms, and members.
    Meta,
}

const COLUMNS: [(Column, &str); 7] = [
    (Column::Rev, "rev"),
    (Column::Idx, "idx"),
    (Column::History, "history"),
    (Column::Pages, "pages"),
    (Column::Lease, "lease"),
    (Column::Auth, "auth"),
    (Column::Meta, "meta"),
];

/// The database; clones share it.
#[derive(Clone)]
pub(crate) struct Storage {
    inner: Arc<Inner>,
}

struct Inner {
    db: OpenDb,
    dir: PathBuf,
    write_options: WriteOptions,
    /// `None`: the database is read-only.
    memory: Option<Memory>,
    /// The size of the largest recent batch in bytes, up to [`BATCH_RESERVED_MAX`]. A batch that grows copies its rows.
    batch_len: AtomicUsize,
    /// The bytes that were written since the merges were last known to keep up.
    unpaced_bytes: AtomicUsize,
    uses_zstd: AtomicBool,
    /// True: a checksum has failed, or the database was replaced. Later failures are not reported.
    is_given_up: AtomicBool,
    /// The number of writes of leases, users or roles that have begun, and that have ended.
    table_writes_begun: AtomicU64,
    table_writes_ended: AtomicU64,
}

/// One handle for each column, in the order of [`COLUMNS`].
type Handles<'a> = [&'a ColumnFamily; COLUMNS.len()];

self_cell::self_cell!(
    /// The database, and the handles of its columns. RocksDB's binding would look up the name of a column for each row.
    struct OpenDb {
        owner: DB,
        #[covariant]
        dependent: Handles,
    }
);

impl std::fmt::Debug for Storage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Storage").field("dir", &self.inner.dir).finish()
    }
}

/// Cache, write buffers and settings. During an install two databases are open, and they share these.
#[derive(Clone)]
pub(crate) struct Memory {
    rocksdb_compaction: bool,
    filters: Filters,
    open_files_max: i32,
    cache: Cache,
    buffers: WriteBufferManager,
    buffers_max: usize,
    observer: Arc<dyn Observer>,
}

impl Memory {
    /// Creates the block cache and the memtable budget from parts of the state's memory budget.
    pub(crate) fn new(options: &Options) -> Self {
        let &Options { memory_budget: budget, rocksdb_compaction, open_files_max, .. } = options;
        let cache = Cache::new_lru_cache(budget * 3 / 8);
        let buffers_max = budget / 4;
        let buffers =
            WriteBufferManager::new_write_buffer_manager_with_cache(buffers_max, false, cache.clone());
        Self {
            rocksdb_compaction,
            filters: Filters::Used,
            open_files_max,
            cache,
            buffers,
            buffers_max,
            observer: options.observer.clone(),
        }
    }

    /// The same memory for a database with a damaged block. A merge that met the block would stop all writes.
    pub(crate) fn for_damage(&self) -> Self {
        Self { rocksdb_compaction: false, filters: Filters::Ignored, ..self.clone() }
    }
}

/// Whether reads use the Bloom filters. They only save time, so a database with a damaged one works without them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Filters {
    Used,
    Ignored,
}

impl Storage {
    /// Opens the database in a directory, or creates it.
    pub(crate) fn open(dir: &Path, create: bool, memory: &Memory) -> Result<Self, Fault> {
        Self::open_with(dir, memory, |options| options.create_if_missing(create))
    }

    fn open_with(
        dir: &Path,
        memory: &Memory,
        change: impl FnOnce(&mut rocksdb::Options),
    ) -> Result<Self, Fault> {
        // A flush waits for the disk after each MiB. So a sync of the Raft log never waits for a whole file. The binding
        // has no method for these options.
        let mut options = rocksdb::Options::default()
            .get_options_from_string(
                "bytes_per_sync=1M; strict_bytes_per_sync=true; max_manifest_space_amp_pct=0",
            )
            .map_err(|source| Fault::Storage { path: dir.to_owned(), source })?;
        options.create_missing_column_families(true);
        options.set_atomic_flush(true);
        // Otherwise the last reader of a replaced file removes it, and that may be the apply thread.
        options.set_avoid_unnecessary_blocking_io(true);
        // There is only one writer at a time.
        options.set_allow_concurrent_memtable_write(false);
        options.set_write_buffer_manager(&memory.buffers);
        // Half of the cores stay free for requests. RocksDB runs a second compaction only when it falls behind.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        options.set_max_background_jobs((cores / 2).clamp(2, 8) as i32);
        options.set_max_open_files(memory.open_files_max);
        options.set_max_file_opening_threads(OPENING_THREADS);
        options.set_keep_log_file_num(2);
        options.set_max_log_file_size(4 << 20);
        // The default is 1 GiB. The list of the live files reaches this size only at 20,000 files. With a percentage above 0,
        // RocksDB would raise the limit with that list, and keep it after the files are gone.
        options.set_max_manifest_file_size(4 << 20);
        options.set_stats_dump_period_sec(0);
        options.set_paranoid_checks(true);
        change(&mut options);
        let db = DB::open_cf_descriptors(&options, dir, columns(memory));
        Self::wrap(db, dir, Some(memory.clone()))
    }

    /// Opens the database in a directory without changing its files. The number of open files also decides how many
    /// RocksDB checks now.
    pub(crate) fn open_read_only(dir: &Path, open_files_max: i32, filters: Filters) -> Result<Self, Fault> {
        Self::open_read_only_with(dir, open_files_max, filters, |_| {})
    }

    fn open_read_only_with(
        dir: &Path,
        open_files_max: i32,
        filters: Filters,
        change: impl Fn(&mut BlockBasedOptions),
    ) -> Result<Self, Fault> {
        crate::manifest::check_types(dir)?;
        let mut options = rocksdb::Options::default();
        options.set_max_open_files(open_files_max);
        options.set_max_file_opening_threads(OPENING_THREADS);
        options.set_allow_concurrent_memtable_write(false);
        let cache = Cache::new_lru_cache(1 << 20);
        let columns = COLUMNS.map(|(column, name)| {
            let mut table = table_options(column, &cache, filters);
            change(&mut table);
            let mut options = column_options(column, &table);
            // A scan then reads every block, also those that have only old versions of a row.
            options.set_max_sequential_skip_in_iterations(u64::MAX);
            ColumnFamilyDescriptor::new(name, options)
        });
        Self::wrap(DB::open_cf_descriptors_read_only(&options, dir, columns, false), dir, None)
    }

    fn wrap(db: Result<DB, rocksdb::Error>, dir: &Path, memory: Option<Memory>) -> Result<Self, Fault> {
        exit::skip_destructors();
        let dir = dir.to_owned();
        let db = db.map_err(|source| Fault::of_storage(&dir, source))?;
        let mut write_options = WriteOptions::default();
        write_options.disable_wal(true);
        let db = OpenDb::new(db, |db| {
            COLUMNS.map(|(_, name)| db.cf_handle(name).expect("opening creates every column"))
        });
        let inner = Inner {
            db,
            dir,
            write_options,
            memory,
            batch_len: Default::default(),
            unpaced_bytes: Default::default(),
            uses_zstd: Default::default(),
            is_given_up: Default::default(),
            table_writes_begun: Default::default(),
            table_writes_ended: Default::default(),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.inner.dir
    }

    /// Closes the database and removes its files, once it is not in use any more.
    pub(crate) fn retire(self) {
        self.give_up();
        // On a separate thread: closing a database writes to disk, and no reader should have to wait for that.
        let dir = self.inner.dir.clone();
        let retired = std::thread::Builder::new().name("state-retire".into()).spawn(move || {
            while Arc::strong_count(&self.inner) > 1 {
                std::thread::sleep(RETIRE_POLL);
            }
            let dir = self.inner.dir.clone();
            drop(self);
            directories::remove(&dir);
        });
        if let Err(error) = retired {
            tracing::warn!(dir = %dir.display(), %error, "the files of the replaced state stay until the next start");
        }
    }

    /// Creates hard links to the database files in a new directory. RocksDB flushes first.
    pub(crate) fn checkpoint(&self, dir: &Path) -> Result<(), Fault> {
        let taken = Checkpoint::new(self.db()).and_then(|checkpoint| checkpoint.create_checkpoint(dir));
        taken.map_err(|source| Fault::Storage { path: dir.to_owned(), source }.or_bad_sector(&self.inner.dir))
    }

    /// An empty batch.
    pub(crate) fn batch(&self) -> Batch {
        self.batch_for(self.inner.batch_len.load(Ordering::Relaxed))
    }

    /// An empty batch with memory for this many bytes.
    pub(crate) fn batch_for(&self, reserved: usize) -> Batch {
        let writes = WriteBatch::with_capacity_bytes(reserved);
        Batch { storage: self.clone(), writes, row_hashes: 0, changes_tables: false }
    }

    /// Writes the whole batch or nothing. The changes survive a crash only after the next flush.
    pub(crate) fn write(&self, batch: Batch) -> Result<(), Fault> {
        let recent = self.inner.batch_len.load(Ordering::Relaxed) / 8 * 7;
        let len = batch.writes.size_in_bytes().max(recent).min(BATCH_RESERVED_MAX);
        self.inner.batch_len.store(len, Ordering::Relaxed);
        self.wait_to_write(batch.writes.size_in_bytes())?;
        let count = |writes: &AtomicU64| batch.changes_tables.then(|| writes.fetch_add(1, Ordering::SeqCst));
        count(&self.inner.table_writes_begun);
        let written = self.db().write_opt(batch.writes, &self.inner.write_options);
        count(&self.inner.table_writes_ended);
        written.map_err(|e| self.fault(e))
    }

    /// The writes of leases, users or roles that have ended. A later snapshot has all of them.
    pub(crate) fn table_writes_ended(&self) -> u64 {
        self.inner.table_writes_ended.load(Ordering::SeqCst)
    }

    /// Those that have begun. An earlier snapshot has no others.
    pub(crate) fn table_writes_begun(&self) -> u64 {
        self.inner.table_writes_begun.load(Ordering::SeqCst)
    }

    /// Limits the write buffers to a quarter of `data_bytes`, but to at least [`WRITE_BUFFERS_MIN`]. So a small
    /// database needs little memory. The limit stays within the memory budget.
    pub(crate) fn fit_write_buffers(&self, data_bytes: usize) {
        if let Some(Memory { buffers, buffers_max, .. }) = &self.inner.memory {
            buffers.set_buffer_size((data_bytes / 4).max(WRITE_BUFFERS_MIN).min(*buffers_max));
        }
    }

    /// Compresses later files of records with Zstandard. Its level 3 would save a twentieth more, for a third more CPU time.
    pub(crate) fn use_zstd(&self) -> Result<(), Fault> {
        let options = [("compression", "kZSTD"), ("compression_opts", "{level=1}")];
        self.db().set_options_cf(self.handle(Column::Rev), &options).map_err(|e| self.fault(e))?;
        self.inner.uses_zstd.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Writes all changes in memory to disk, and returns when they are there.
    pub(crate) fn flush(&self) -> Result<(), Fault> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        let columns: Vec<_> = COLUMNS.iter().map(|(column, _)| self.handle(*column)).collect();
        self.db().flush_cfs_opt(&columns, &options).map_err(|e| self.fault(e))
    }

    /// Lets RocksDB begin no further flush or merge. Reads still work.
    pub(crate) fn end_background_work(&self) {
        self.db().cancel_all_background_work(false);
    }

    /// Merges adjacent small files. RocksDB only moves a file that overlaps no other one. So where keys ascend, as
    /// revisions do, each flush would leave a file.
    pub(crate) fn merge_small_files(&self) -> Result<(), Fault> {
        let merges = self.inner.memory.as_ref().is_some_and(|memory| memory.rocksdb_compaction);
        if !merges || self.inner.is_given_up.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut all = self.db().live_files().map_err(|e| self.fault(e))?;
        all.sort_by(|a, b| a.start_key.cmp(&b.start_key));
        for (column, name) in COLUMNS {
            let files =
                Vec::from_iter(all.iter().filter(|file| file.column_family_name == name && file.level > 0));
            for run in
                files.split(|file| file.size >= SMALL_FILE_BYTES).filter(|run| run.len() >= SMALL_FILES_MAX)
            {
                self.rewrite(column, run[0], run[run.len() - 1]);
            }
        }
        Ok(())
    }

    /// Rewrites the keys from the beginning of one file to the end of another, also in the last level.
    fn rewrite(&self, column: Column, first: &LiveFile, last: &LiveFile) {
        let mut forced = CompactOptions::default();
        forced.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db().compact_range_cf_opt(
            self.handle(column),
            first.start_key.as_ref(),
            last.end_key.as_ref(),
            &forced,
        );
    }

    /// The size of all table files of the database, in bytes.
    pub(crate) fn size_on_disk(&self) -> Result<u64, Fault> {
        self.sum(properties::TOTAL_SST_FILES_SIZE)
    }

    /// What RocksDB does in the background.
    pub(crate) fn activity(&self) -> Result<Activity, Fault> {
        // These numbers are the same for all columns.
        let of_database = |property| self.number(Column::Rev, property);
        Ok(Activity {
            memtable_bytes: self.sum(properties::CUR_SIZE_ALL_MEM_TABLES)?,
            compaction_pending_bytes: self.sum(properties::ESTIMATE_PENDING_COMPACTION_BYTES)?,
            flushes: of_database(properties::NUM_RUNNING_FLUSHES)?,
            compactions: of_database(properties::NUM_RUNNING_COMPACTIONS)?,
            delays_writes: of_database(properties::IS_WRITE_STOPPED)? > 0 || self.excess_files()? > 0,
        })
    }

    fn sum(&self, property: &PropName) -> Result<u64, Fault> {
        COLUMNS.iter().map(|(column, _)| self.number(*column, property)).sum()
    }

    fn number(&self, column: Column, property: &PropName) -> Result<u64, Fault> {
        let number = self.db().property_int_value_cf(self.handle(column), property);
        Ok(number.map_err(|e| self.fault(e))?.unwrap_or(0))
    }

    fn handle(&self, column: Column) -> &ColumnFamily {
        self.inner.db.borrow_dependent()[column as usize]
    }

    fn db(&self) -> &DB {
        self.inner.db.borrow_owner()
    }

    fn fault(&self, source: rocksdb::Error) -> Fault {
        let fault = Fault::of_storage(&self.inner.dir, source);
        self.report_damage(&fault);
        fault
    }
}

fn columns(memory: &Memory) -> impl Iterator<Item = ColumnFamilyDescriptor> {
    COLUMNS.iter().map(move |(column, name)| {
        let mut options = column_options(*column, &table_options(*column, &memory.cache, memory.filters));
        options.set_disable_auto_compactions(!memory.rocksdb_compaction);
        ColumnFamilyDescriptor::new(*name, options)
    })
}

fn table_options(column: Column, cache: &Cache, filters: Filters) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(METADATA_BLOCK);
    table.set_pin_top_level_index_and_filter(true);
    table.set_format_version(6);
    table.set_block_size(if column == Column::Rev { 8 << 10 } else { 4 << 10 });
    if column != Column::Rev && filters == Filters::Used {
        table.set_bloom_filter(10.0, false);
        table.set_optimize_filters_for_memory(true);
    }
    table
}

fn column_options(column: Column, table: &BlockBasedOptions) -> rocksdb::Options {
    // The blocks of a removed file leave the cache. Otherwise they would fill it over time, however small the database is.
    let options = rocksdb::Options::default().get_options_from_string("uncache_aggressiveness=300");
    let mut options = options.expect("a known option");
    if column == Column::Rev {
        // After a snapshot, RocksDB rewrites each file that it has only moved so far, even one without deleted data. Most
        // young records are deleted soon anyway. The binding has no method for this option.
        options =
            options.get_options_from_string("bottommost_file_compaction_delay=3600").expect("a known option");
    }
    options.set_block_based_table_factory(table);
    options.set_compression_type(DBCompressionType::Lz4);
    if column == Column::Pages {
        // Each new key writes a row here, and only a start reads them. So the rows are sorted only for a flush.
        options.set_memtable_factory(MemtableFactory::Vector);
    }
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_write_buffer_number(3);
    options.set_level_compaction_dynamic_level_bytes(true);
    write_stall::turn_off_limits(&mut options);
    // A compaction deletes a few records in each old file of `rev`. With this option, RocksDB would then rewrite all of them.
    if column != Column::Rev {
        options.add_compact_on_deletion_collector_factory(10_000, 5_000, 0.5);
        // Each flush covers all keys of these columns, so each compaction rewrites the next level.
        options.set_level_zero_file_num_compaction_trigger(8);
    }
    options
}

/// Changes that are written together.
pub(crate) struct Batch {
    storage: Storage,
    writes: WriteBatch,
    /// The sum of the hashes of the changes that all members make alike. The rows of the index depend on how a member
    /// groups entries, and each member deletes old records at its own pace.
    row_hashes: u64,
    /// True if it changes leases, users or roles.
    changes_tables: bool,
}

impl Batch {
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Takes memory for this many bytes, if the batch is still empty. A large batch that grows copies its rows several times.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        if bytes > BATCH_RESERVED_MAX && self.is_empty() {
            self.writes = WriteBatch::with_capacity_bytes(bytes);
        }
    }

    pub(crate) fn put(&mut self, column: Column, key: &[u8], value: &[u8]) {
        self.put_compared_as(column, key, value, value);
    }

    /// Writes a row of which only the part `compared` is the same on all members.
    pub(crate) fn put_compared_as(&mut self, column: Column, key: &[u8], value: &[u8], compared: &[u8]) {
        if matches!(column, Column::Rev | Column::Lease | Column::Auth) {
            self.row_hashes = self.row_hashes.wrapping_add(row_hash(key, compared));
        }
        self.changes_tables |= matches!(column, Column::Lease | Column::Auth);
        self.writes.put_cf(self.storage.handle(column), key, value);
    }

    pub(crate) fn delete(&mut self, column: Column, key: &[u8]) {
        if matches!(column, Column::Lease | Column::Auth) {
            self.row_hashes = self.row_hashes.wrapping_sub(row_hash(key, &[]));
            self.changes_tables = true;
        }
        self.writes.delete_cf(self.storage.handle(column), key);
    }

    /// The sum of the hashes of the changes since the last call, for the fingerprint.
    pub(crate) fn take_row_hashes(&mut self) -> u64 {
        std::mem::take(&mut self.row_hashes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: each flush left a file, and a record in the `MANIFEST`, which grew to 1 GiB.
    #[test]
    fn flushes_leave_neither_files_nor_records_for_good() {
        let dir = tempfile::tempdir().expect("a folder");
        let storage = Storage::open(dir.path(), true, &Memory::new(&Options::new(""))).expect("open");
        for revision in 0..200_u32 {
            let mut batch = storage.batch();
            batch.put(Column::Rev, &revision.to_be_bytes(), b"record");
            // A record in the `MANIFEST` has the first and the last key of a file.
            batch.put(Column::Idx, &[b'k'; 20_000], b"");
            storage.write(batch).and_then(|()| storage.flush()).expect("written");
            storage.db().wait_for_compact(&Default::default()).expect("no error");
            storage.merge_small_files().expect("merged");
        }
        let files = storage.db().live_files().expect("a list");
        assert!(files.len() < 50, "{}", files.len());
        assert_eq!(
            files
                .iter()
                .filter(|file| file.column_family_name == "rev")
                .map(|it| it.num_entries)
                .sum::<u64>(),
            200
        );
        let entries = std::fs::read_dir(dir.path()).expect("a folder").flatten();
        let manifests = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("MANIFEST"));
        let bytes: u64 = manifests.map(|entry| entry.metadata().expect("a file").len()).sum();
        assert!(bytes < 5 << 20, "{bytes}");
    }

    /// Regression: after a snapshot, RocksDB rewrote all records.
    #[test]
    fn a_snapshot_neither_causes_a_rewrite_nor_prevents_a_later_one() {
        let dir = tempfile::tempdir().expect("a folder");
        let storage = Storage::open(dir.path(), true, &Memory::new(&Options::new(""))).expect("open");
        let write = |change: &dyn Fn(&mut Batch)| {
            let mut batch = storage.batch();
            change(&mut batch);
            batch.put(Column::Meta, b"later", b"");
            storage.write(batch).and_then(|()| storage.flush()).expect("written");
        };
        let files = || {
            storage.db().wait_for_compact(&Default::default()).expect("no error");
            let files = storage.db().live_files().expect("a list").into_iter();
            Vec::from_iter(files.filter(|file| file.column_family_name == "rev").map(|file| file.name))
        };
        write(&|batch| batch.put(Column::Rev, b"1", b"record"));
        let before = files();
        drop(storage.snapshot());
        assert_eq!(files(), before);

        let snapshot = storage.snapshot();
        write(&|batch| batch.delete(Column::Rev, b"1"));
        storage.defragment().expect("rewritten");
        drop(snapshot);
        storage.defragment().expect("rewritten");
        assert_eq!(files(), [""; 0]);
    }
}
