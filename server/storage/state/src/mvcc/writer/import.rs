//! Fills a new key space with the records of a snapshot.
//!
//! The caller stores the rows of the records. The index gets the records in the order of their keys, from [`Runs`]. There are
//! no events, and the records belong to no log entry.
//!
//! Each batch leaves a valid index that has the oldest records of each key, or none of them. So an import can continue after
//! a crash.

use bytes::Bytes;
use numbering::{LeaseId, LogIndex};

use super::runs::{Imported, Merge, Runs};
use super::{Entry, Mvcc};
use crate::mvcc::bounds::between;
use crate::mvcc::core::key_cost;
use crate::mvcc::history;
use crate::mvcc::index::write_counts;
use crate::mvcc::page::has_room;
use crate::mvcc::state_row::put_finished;
use crate::mvcc::weight::{row_cost, row_len};
use crate::storage::{Batch, Column};
use crate::{EntryHash, Fault, LogId};

/// The applied entry of an incomplete import. 0 would promise that the index has all stored rows, and some releases rely on that.
pub(crate) const IMPORTING: LogId = LogId { term: u64::MAX, index: LogIndex::NONE };

/// The records in one batch. A larger batch outgrows the processor's cache.
const BATCH_RECORDS: usize = 1024;

/// Moves a key from one lease to another.
type Attach<'a> = &'a dyn Fn(&mut Batch, &[u8], LeaseId, LeaseId);

/// The final values of an imported key space.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ImportedState {
    /// The current revision.
    pub revision: i64,
    /// The revision of the last compaction, -1 if there was none.
    pub compacted: i64,
    /// The revision up to which superseded records are deleted; -1 if no compaction has finished.
    pub finished: i64,
    /// The last log entry that the state counts as applied.
    pub applied: LogId,
    /// The hash of the entries up to that one.
    pub entry_hash: EntryHash,
}

impl Mvcc {
    /// Indexes all records, except for those that an interrupted import has indexed. `attach` gets the previous and the new
    /// lease of each key; 0 for none.
    pub(crate) fn import(&mut self, runs: &Runs, attach: Attach<'_>) -> Result<(), Fault> {
        let mut records = runs.merge()?;
        if self.stage().core.table.slots().any(|slot| slot.keys() > 0) {
            return self.complete_index(&mut records, attach);
        }
        let mut first = Some(Bytes::new());
        let mut unwritten = 0;
        while let Some(key) = first {
            let (taken, last) = self.stage_page(&key, &mut records, attach)?;
            unwritten += taken;
            first = records.next_key().map(|next| next.slice_ref(between(&last, next)));
            if unwritten >= BATCH_RECORDS || first.is_none() {
                self.write_imported()?;
                unwritten = 0;
            }
        }
        // The rows have bypassed the index in memory.
        let table = self.shared.index.read_table(runs.last_main())?;
        self.stage().core.table = table;
        Ok(())
    }

    /// Stages the rows of a new page with the lower bound `first`. Returns the number of its records, and its last key.
    fn stage_page(
        &mut self,
        first: &[u8],
        records: &mut Merge<'_>,
        attach: Attach<'_>,
    ) -> Result<(usize, Bytes), Fault> {
        let staged = self.stage();
        let mut last = Bytes::new();
        let mut taken = 0;
        let mut keys = 0;
        let mut live = 0;
        let mut bytes = 0;
        let mut row = Vec::new();
        while has_room(keys, bytes)
            && let Some(Imported { key, mut entry }) = records.next()?
        {
            staged.core.in_use += key_cost(&key) + record_cost(&key, &entry);
            taken += 1;
            while records.next_key() == Some(&key)
                && let Some(newer) = records.next()?
            {
                staged.core.in_use += record_cost(&key, &newer.entry);
                taken += 1;
                entry.push(key.len(), newer.entry);
                history::spill(&mut staged.batch, &key, &mut entry)?;
            }
            attach(&mut staged.batch, &key, LeaseId::NONE, LeaseId::new(entry.lease));
            row.clear();
            entry.encode(&mut row);
            staged.batch.put(Column::Idx, &key, &row);
            keys += 1;
            live += i64::from(!entry.tombstone);
            bytes += key.len() + row.len();
            last = key;
        }
        if keys > 0 {
            write_counts(&mut staged.batch, first, live, keys as i64);
        }
        Ok((taken, last))
    }

    /// Adds the records that the index of an interrupted import lacks. They are staged like puts and deletes.
    fn complete_index(&mut self, records: &mut Merge<'_>, attach: Attach<'_>) -> Result<(), Fault> {
        let mut taken: usize = 0;
        while let Some(Imported { key, entry }) = records.next()? {
            let (position, previous) = self.stage_key(&key)?;
            let indexed = self.stage().entries[position].committed.as_ref();
            if indexed.is_none_or(|indexed| indexed.modified < entry.modified) {
                let lease_before = previous.map_or(LeaseId::NONE, |record| LeaseId::new(record.lease));
                attach(self.batch(), &key, lease_before, LeaseId::new(entry.lease));
                let row_len = row_len(&key, &entry.mark(key.len()));
                self.stage().add(&key, position, entry, row_len);
            }
            taken += 1;
            if taken.is_multiple_of(BATCH_RECORDS) {
                self.write_imported()?;
            }
        }
        self.write_imported()
    }

    /// Writes the staged records, and marks the import as incomplete.
    pub(crate) fn write_imported(&mut self) -> Result<(), Fault> {
        self.write_staged(IMPORTING, EntryHash::default())
    }

    /// Writes the remaining records and the final values. An unfinished compaction continues after the state is opened.
    pub(crate) fn finish_import(&mut self, end: ImportedState) -> Result<(), Fault> {
        self.revision = end.revision;
        self.compacted = end.compacted;
        if end.finished >= 0 {
            put_finished(self.batch(), end.finished);
        }
        self.write_staged(end.applied, end.entry_hash)
    }
}

/// The bytes that the newest record of an entry adds to the size in use.
fn record_cost(key: &[u8], entry: &Entry) -> i64 {
    row_cost(key, &entry.mark(key.len()))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use proto::mvccpb::KeyValue;

    use super::*;
    use crate::mvcc::{Run, marks};
    use crate::storage::{Memory, Storage};
    use crate::{Options, Revision, lease};

    const RECORDS: i64 = 9_000;
    const KEYS: i64 = 701;

    /// The keys are out of order, some are deleted, and they change their leases. One of them changes very often.
    fn record(at: i64) -> (Revision, bool, KeyValue) {
        let modified = Revision { main: 2 + at / 7, sub: at % 7 };
        let key = format!("{:03}", if at % 11 == 0 { 350 } else { at * 31 % KEYS });
        let kv =
            KeyValue { key: key.into(), create_revision: 2, version: 1, lease: at % 3, ..Default::default() };
        (modified, at % 5 == 0, kv)
    }

    /// Imports the first records in runs of this length, and panics at the call `killed_at` of `attach`. Also returns the
    /// number of these calls.
    fn import(storage: &Storage, records: i64, run_len: usize, killed_at: usize) -> (Mvcc, usize) {
        let mut mvcc = Mvcc::open(storage, &Options::new("")).unwrap().0;
        let mut runs = Runs::create(storage.dir()).unwrap();
        for records in Vec::from_iter((0..records).map(record)).chunks(run_len) {
            let mut run = Run::default();
            records.iter().for_each(|(modified, tombstone, kv)| run.push(*modified, *tombstone, kv));
            runs.add(run).unwrap();
        }
        let calls = Cell::new(0);
        let attach = |batch: &mut Batch, key: &[u8], from, to| {
            assert_ne!(calls.replace(calls.get() + 1), killed_at, "killed");
            lease::attach(batch, key, from, to);
        };
        mvcc.import(&runs, &attach).unwrap();
        (mvcc, calls.get())
    }

    fn storage() -> (tempfile::TempDir, Storage) {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::open(dir.path(), true, &Memory::new(&Options::new(""))).unwrap();
        (dir, storage)
    }

    #[test]
    fn the_index_depends_neither_on_runs_nor_on_interruptions() {
        let newest =
            BTreeMap::from_iter((0..RECORDS).map(record).map(|record| (record.2.key.clone(), record)));
        let live = newest.values().filter(|(_, tombstone, _)| !tombstone).count() as u64;
        // An earlier release indexed the records in the order of their revisions, so it may have left the first ones.
        let cases =
            [(1, 0, &[][..]), (RECORDS as usize, 0, &[]), (2_500, 0, &[300, 3_000]), (4_000, 50, &[])];
        let results = cases.map(|(run_len, indexed, kills)| {
            let (_dir, storage) = storage();
            import(&storage, indexed, 4_000, usize::MAX);
            for killed_at in kills {
                assert!(
                    catch_unwind(AssertUnwindSafe(|| import(&storage, RECORDS, 4_000, *killed_at))).is_err()
                );
            }
            let (mut mvcc, _) = import(&storage, RECORDS, run_len, usize::MAX);
            for (key, (modified, tombstone, _)) in &newest {
                let found = mvcc.lookup(key).unwrap().map(|record| record.modified);
                assert_eq!(found, Some(*modified).filter(|_| !tombstone));
            }
            assert_eq!(mvcc.stage().core.table.live(), live);
            let mut records = Vec::new();
            marks::for_each(&storage, marks::Spilled::Included, |it| {
                records.push((it.revision, it.is_delete, it.key))
            })
            .unwrap();
            records.sort();
            assert!(
                records
                    .into_iter()
                    .eq((0..RECORDS).map(record).map(|(at, tombstone, kv)| (at, tombstone, kv.key)))
            );
            let leases = Vec::from_iter(storage.scan(Column::Lease, b"", None).map(Result::unwrap));
            (mvcc.bytes_in_use(), leases)
        });
        assert!(results.iter().all(|result| *result == results[0] && !result.1.is_empty()));
    }

    /// Regression: each run looked its keys up and wrote their rows again. So ten times the keys took 14 times as long.
    #[test]
    fn each_key_is_written_once() {
        let (_dir, storage) = storage();
        assert_eq!(import(&storage, RECORDS, 1_000, usize::MAX).1, KEYS as usize);
    }
}
