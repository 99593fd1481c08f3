//! Fills a new key space with the records of a snapshot.
//!
//! An imported record is staged like a put or a delete, with three differences:
//! the caller stores its row, there is no event, and it belongs to no log entry.

use bytes::Bytes;
use proto::mvccpb::KeyValue;

use super::{Entry, Mvcc};
use crate::mvcc::state_row::put_finished;
use crate::{EntryHash, Fault, LogId, Revision};

/// The applied entry of an incomplete import. 0 would promise that the index has all stored rows, and some releases rely on that.
pub(crate) const IMPORTING: LogId = LogId { term: u64::MAX, index: 0 };

/// A record of a snapshot.
#[derive(Debug)]
pub(crate) struct ImportedRecord {
    /// The revision of the record.
    pub revision: Revision,
    /// Whether it is a delete.
    pub tombstone: bool,
    /// The decoded `row`. All fields are zero for the empty record, which only raises the revision and belongs to no
    /// key.
    pub kv: KeyValue,
    /// The encoded `mvccpb.KeyValue`. It must have the length that this release would give it.
    pub row: Bytes,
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
    /// Stages a record. Records must be imported in the order of their revisions. Returns the previous lease of the
    /// key, 0 for none. `None`: an interrupted import has indexed the record.
    /// The staged records stay in memory until [`Mvcc::write_imported`].
    pub(crate) fn import_record(&mut self, record: ImportedRecord) -> Result<Option<i64>, Fault> {
        let ImportedRecord { revision, tombstone, kv, row } = record;
        if revision.main < self.revision {
            return Ok(None);
        }
        // A copy: `kv.key` may be a slice of a whole page of the file, and would keep it in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        let known = self.take_entry(&key)?;
        // A batch can end within a main revision.
        if known.committed.as_ref().is_some_and(|entry| entry.modified >= revision) {
            return Ok(None);
        }
        let lease = known.record().map_or(0, |record| record.lease);
        let newest = match tombstone {
            true => Entry { modified: revision, tombstone, ..Entry::default() },
            false => Entry {
                modified: revision,
                created: kv.create_revision,
                version: kv.version,
                lease: kv.lease,
                value_len: kv.value.len() as u32,
                ..Entry::default()
            },
        };
        self.revision = revision.main;
        self.stage().add(key, known, newest, row.len());
        Ok(Some(lease))
    }

    /// Writes the staged records, and marks the import as incomplete.
    pub(crate) fn write_imported(&mut self) -> Result<(), Fault> {
        self.write_staged(IMPORTING, EntryHash::default())
    }

    /// Writes the remaining records and the final values. An unfinished compaction continues after the state is opened.
    pub(crate) fn finish_import(&mut self, end: ImportedState) -> Result<(), Fault> {
        (self.revision, self.compacted) = (end.revision, end.compacted);
        if end.finished >= 0 {
            put_finished(self.batch(), end.finished);
        }
        self.write_staged(end.applied, end.entry_hash)
    }
}
