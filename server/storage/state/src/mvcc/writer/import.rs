//! Fills a new key space with the records of a snapshot.
//!
//! An imported record is staged like a put or a delete, with three differences:
//! the caller stores its row, there is no event, and it belongs to no log entry.

use std::ops::Range;

use bytes::Bytes;
use numbering::{LeaseId, LogIndex};
use proto::mvccpb::KeyValue;

use super::{Entry, Mvcc};
use crate::mvcc::state_row::put_finished;
use crate::storage::Batch;
use crate::{EntryHash, Fault, LogId, Revision};

/// The applied entry of an incomplete import. 0 would promise that the index has all stored rows, and some releases rely on that.
pub(crate) const IMPORTING: LogId = LogId { term: u64::MAX, index: LogIndex::NONE };

/// The records in one batch. A larger batch outgrows the processor's cache.
const BATCH_RECORDS: usize = 1024;

/// Consecutive records of a snapshot, without their values. They enter the index in the order of their keys, which is
/// several times faster than a random order.
#[derive(Default)]
pub(crate) struct Run {
    /// The keys of all records, one after the other.
    keys: Vec<u8>,
    records: Vec<Imported>,
}

struct Imported {
    /// The place of the key in [`Run::keys`].
    key: Range<usize>,
    entry: Entry,
    row_len: usize,
}

impl Run {
    /// Adds the next record in the order of revisions. All fields of `kv` are zero for the empty record, which only raises
    /// the revision. Its row must have the length that this release would give it.
    pub(crate) fn push(&mut self, modified: Revision, tombstone: bool, kv: &KeyValue, row_len: usize) {
        let entry = match tombstone {
            true => Entry { modified, tombstone, ..Entry::default() },
            false => Entry {
                modified,
                created: kv.create_revision,
                version: kv.version,
                lease: kv.lease,
                value_len: kv.value.len() as u32,
                ..Entry::default()
            },
        };
        let start = self.keys.len();
        self.keys.extend_from_slice(&kv.key);
        self.records.push(Imported { key: start..self.keys.len(), entry, row_len });
    }

    /// The memory that the records use.
    pub(crate) fn bytes(&self) -> usize {
        self.keys.len() + self.records.len() * size_of::<Imported>()
    }
}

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
    /// Indexes the next run, except for the records that an interrupted import has indexed. Calls `attach` for each
    /// record, with the previous and the new lease of its key; 0 for none.
    pub(crate) fn import_run(
        &mut self,
        run: Run,
        attach: impl Fn(&mut Batch, &[u8], LeaseId, LeaseId),
    ) -> Result<(), Fault> {
        let keys = Bytes::from(run.keys);
        let mut records = run.records;
        records.retain(|record| record.entry.modified.main >= self.revision);
        let Some(last) = records.last().map(|record| record.entry.modified.main) else { return Ok(()) };
        // The records of one key keep their order.
        let all = &keys[..];
        records.sort_by(|a, b| all[a.key.clone()].cmp(&all[b.key.clone()]));
        for (at, Imported { key, entry, row_len }) in records.into_iter().enumerate() {
            if at % BATCH_RECORDS == BATCH_RECORDS - 1 {
                self.write_imported()?;
            }
            let key = keys.slice(key);
            let (position, previous) = self.stage_key(&key)?;
            let indexed = self.stage().entries[position].committed.as_ref();
            // The interruption can lie within a run.
            if indexed.is_none_or(|indexed| indexed.modified < entry.modified) {
                attach(
                    self.batch(),
                    &key,
                    previous.map_or(LeaseId::NONE, |record| LeaseId::new(record.lease)),
                    LeaseId::new(entry.lease),
                );
                self.stage().add(&key, position, entry, row_len);
            }
        }
        // Only now does the index have all records below this main revision.
        self.revision = last;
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::storage::{Column, Memory, Storage};
    use crate::{Options, lease};

    const RECORDS: i64 = 9_000;
    const KEYS: i64 = 701;

    /// The keys are out of order, some are deleted, and they change their leases.
    fn record(at: i64) -> (Revision, bool, KeyValue) {
        let modified = Revision { main: 2 + at / 7, sub: at % 7 };
        let key = format!("{:03}", at * 31 % KEYS);
        let kv =
            KeyValue { key: key.into(), create_revision: 2, version: 1, lease: at % 3, ..Default::default() };
        (modified, at % 5 == 0, kv)
    }

    /// Imports all records in runs of this length, and panics at the record `killed_at` among the new ones.
    fn import(storage: &Storage, run_len: usize, killed_at: usize) -> Mvcc {
        let mut mvcc = Mvcc::open(storage, &Options::new("")).unwrap().0;
        let left = Cell::new(killed_at);
        for records in Vec::from_iter((0..RECORDS).map(record)).chunks(run_len) {
            let mut run = Run::default();
            records.iter().for_each(|(modified, tombstone, kv)| run.push(*modified, *tombstone, kv, 10));
            let attach = |batch: &mut Batch, key: &[u8], from, to| {
                left.set(left.get().checked_sub(1).expect("killed"));
                lease::attach(batch, key, from, to);
            };
            mvcc.import_run(run, attach).unwrap();
        }
        mvcc
    }

    #[test]
    fn the_index_depends_neither_on_runs_nor_on_kills_within_them() {
        let newest =
            BTreeMap::from_iter((0..RECORDS).map(record).map(|record| (record.2.key.clone(), record)));
        let results = [(1, &[][..]), (4_000, &[]), (2_500, &[1_500, 3_000])].map(|(run_len, kills)| {
            let dir = tempfile::tempdir().unwrap();
            let storage = Storage::open(dir.path(), true, &Memory::new(&Options::new(""))).unwrap();
            for killed_at in kills {
                assert!(catch_unwind(AssertUnwindSafe(|| import(&storage, 4_000, *killed_at))).is_err());
            }
            let mut mvcc = import(&storage, run_len, usize::MAX);
            for (key, (modified, tombstone, _)) in &newest {
                let found = mvcc.lookup(key).unwrap().map(|record| record.modified);
                assert_eq!(found, Some(*modified).filter(|_| !tombstone));
            }
            let leases = Vec::from_iter(storage.scan(Column::Lease, b"", None).map(Result::unwrap));
            (mvcc.revision(), mvcc.bytes_in_use(), leases)
        });
        assert!(results.iter().all(|result| *result == results[0] && !result.2.is_empty()));
    }
}
