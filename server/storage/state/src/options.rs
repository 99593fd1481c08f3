//! The settings of the state machine.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::Fault;

/// Receives events of the compaction thread, and learns of deletes and of damage.
pub trait Observer: std::fmt::Debug + Send + Sync {
    /// A checksum of the current state has failed for the first time. Runs before the read returns the fault.
    fn damaged(&self, _fault: &Fault) {}
    /// A command has executed a `DeleteRange`, for any number of keys. As in etcd, a revoked lease has one for each of its keys.
    fn delete_executed(&self) {}
    /// One step has deleted this number of records. Commands waited for this time.
    fn compaction_step(&self, records: usize, took: Duration);
    /// A compaction has deleted all records that it made unreachable. The time includes the pauses between its steps.
    fn compaction_finished(&self, took: Duration);
    /// A compaction has failed. Ends the process, because the state in memory may now differ from the stored one.
    fn compaction_failed(&self, fault: &Fault) -> ! {
        tracing::error!(error = %fault, "a compaction has failed");
        // An abort would leave a core file with stored values.
        std::process::exit(2)
    }
}

/// An [`Observer`] that measures nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoObserver;

impl Observer for NoObserver {
    fn compaction_step(&self, _records: usize, _took: Duration) {}
    fn compaction_finished(&self, _took: Duration) {}
}

/// Settings of the storage. None of them changes the result of a command.
#[derive(Debug, Clone)]
pub struct Options {
    /// The directory of the RocksDB database. It is created if it is missing.
    pub dir: PathBuf,
    /// The memory for block cache, memtables, index pages and cached rows together, in bytes.
    pub memory_budget: usize,
    /// How many records the background compaction deletes before it pauses.
    pub compaction_batch_limit: usize,
    /// How long it pauses then.
    pub compaction_sleep: Duration,
    /// How long a compaction waits for views that are older than itself. After that it keeps a snapshot of the database
    /// for them and starts to delete. The snapshot keeps the deleted data on disk until the last of these views is
    /// dropped.
    pub compaction_view_timeout: Duration,
    /// How many files RocksDB keeps open.
    pub open_files_max: i32,
    /// Whether RocksDB compacts its files in the background. A simulation turns this off, so that the files on disk do
    /// not depend on timing.
    pub rocksdb_compaction: bool,
    /// True: RocksDB compresses new SST files of the column `rev` with Zstandard. False: it uses LZ4.
    pub zstd: bool,
    /// Receives the durations of compactions, and the first damage.
    pub observer: Arc<dyn Observer>,
}

impl Options {
    /// The defaults: 256 MiB of memory, and etcd's batch limit and pause for compactions.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            memory_budget: 256 << 20,
            compaction_batch_limit: 1000,
            compaction_sleep: Duration::from_millis(10),
            compaction_view_timeout: Duration::from_secs(1),
            open_files_max: 512,
            rocksdb_compaction: true,
            zstd: false,
            observer: Arc::new(NoObserver),
        }
    }
}
