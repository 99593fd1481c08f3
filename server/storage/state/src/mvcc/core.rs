//! The data behind the write lock, and the commit that shows it to readers. The writer and the compaction share it.

use std::sync::Arc;

use super::epoch::Epoch;
use super::index::Change;
use super::lookup::Lookup;
use super::state_row::StateRow;
use super::table::Table;
use super::view::{Shared, Snapshot};
use crate::storage::{Batch, Storage};
use crate::{EntryHash, Fault, LogId};

/// The data that only the holder of the lock may change: a group of commands, or a step of the compaction.
pub(super) struct Core {
    pub table: Table,
    pub revision: i64,
    pub compacted: i64,
    pub applied: LogId,
    pub entry_hash: EntryHash,
    /// The bytes of records and keys that are still needed.
    pub in_use: i64,
    /// Rows for the next batch: page rows of pages that the last commit split or removed.
    pub next: Batch,
    /// The views since the last compaction.
    pub epoch: Arc<Epoch>,
    /// The epochs before the last compaction, until the compaction worker takes them.
    pub earlier: Vec<Arc<Epoch>>,
    /// The state of the last commit without its compaction, until the writer takes it.
    pub uncompacted: Option<Arc<Snapshot>>,
}

impl Core {
    /// Writes a batch with the state row, applies its changes to the index, and shows them to readers.
    pub(super) fn commit(
        &mut self,
        shared: &Shared,
        mut batch: Batch,
        changes: &[Change<'_>],
    ) -> Result<(), Fault> {
        debug_assert!(
            changes.is_sorted_by(|one, next| one.key < next.key),
            "each key changes once, in key order"
        );
        shared.index.put_page_rows(&mut batch, &self.table, changes);
        StateRow {
            revision: self.revision,
            compacted: self.compacted,
            applied: self.applied,
            in_use: self.in_use,
            entry_hash: self.entry_hash,
        }
        .put(&mut batch);
        // The database gets the rows before the new `Snapshot` is stored. Otherwise a reader could find a revision in the
        // index whose row does not exist yet.
        shared.storage.write(batch)?;
        self.next = shared.storage.batch();
        shared.index.apply_in_memory(&mut self.next, &mut self.table, changes)?;
        let last = shared.current.load();
        if last.compacted < self.compacted {
            // Linked before readers see the compaction. The worker has deleted nothing yet, so the index has all records.
            let epoch = last.epoch.clone();
            let uncompacted = Arc::new(Snapshot { compacted: last.compacted, epoch, ..self.snapshot() });
            self.epoch.uncompacted.get_or_init(|| Arc::downgrade(&uncompacted));
            self.uncompacted = Some(uncompacted);
        }
        drop(last);
        shared.current.store(Arc::new(self.snapshot()));
        Ok(())
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot {
            table: self.table.clone(),
            revision: self.revision,
            compacted: self.compacted,
            applied: self.applied,
            entry_hash: self.entry_hash,
            in_use: self.in_use,
            epoch: self.epoch.clone(),
        }
    }

    /// Reads the records of the last commit.
    pub(super) fn lookup<'a>(&'a self, shared: &'a Shared) -> Lookup<'a> {
        Lookup { shared, table: &self.table, revision: self.revision, epoch: &self.epoch }
    }

    /// Takes the batch for the next commit. It may already contain page rows.
    pub(super) fn take_batch(&mut self, storage: &Storage) -> Batch {
        std::mem::replace(&mut self.next, storage.batch_for(0))
    }
}

/// The bytes that the index row of a key adds to the size in use.
pub(super) fn key_cost(key: &[u8]) -> i64 {
    key.len() as i64 + 16
}
