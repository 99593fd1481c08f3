//! The row that contains the progress of the state: revision and applied log
//! entry. Every batch writes it.

use numbering::LogIndex;

use crate::storage::{Batch, Column, Read, Storage};
use crate::{EntryHash, Fault, LogId};

const KEY: &[u8] = b"state";
/// The key of the row that contains the progress of the background compaction.
const FINISHED: &[u8] = b"compaction_finished";
const LEN: usize = 56;
/// The length in the first release, which had no fingerprint.
const LEN_BEFORE: usize = 40;
/// The revision of an empty store.
pub(crate) const FIRST_REVISION: i64 = 1;
pub(super) const NEVER_COMPACTED: i64 = -1;

/// The progress of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StateRow {
    pub revision: i64,
    pub compacted: i64,
    pub applied: LogId,
    /// The bytes of records and keys that are still needed.
    pub in_use: i64,
    pub entry_hash: EntryHash,
}

impl Default for StateRow {
    /// The values of an empty store.
    fn default() -> Self {
        Self {
            revision: FIRST_REVISION,
            compacted: NEVER_COMPACTED,
            applied: LogId::default(),
            in_use: 0,
            entry_hash: EntryHash::default(),
        }
    }
}

impl StateRow {
    pub(super) fn read(from: &impl Read) -> Result<Self, Fault> {
        let row = from.get(Column::Meta, KEY)?;
        row.map_or_else(|| Ok(Self::default()), |row| Self::decode(&row))
    }

    pub(super) fn put(&self, batch: &mut Batch) {
        batch.put(Column::Meta, KEY, &self.encode());
    }

    fn encode(&self) -> [u8; LEN] {
        let numbers = [
            self.revision as u64,
            self.compacted as u64,
            self.applied.term,
            self.applied.index.get(),
            self.in_use as u64,
            self.entry_hash.since.get(),
            self.entry_hash.value,
        ];
        let mut row = [0; LEN];
        for (number, place) in numbers.iter().zip(row.chunks_exact_mut(8)) {
            place.copy_from_slice(&number.to_be_bytes());
        }
        row
    }

    fn decode(row: &[u8]) -> Result<Self, Fault> {
        if row.len() != LEN && row.len() != LEN_BEFORE {
            let detail = format!("{} bytes long", row.len());
            return Err(Fault::Corrupt { what: "state row", detail });
        }
        let (numbers, _) = row.as_chunks();
        let number = |at: usize| u64::from_be_bytes(numbers[at]);
        let applied = LogId { term: number(2), index: LogIndex::new(number(3)) };
        let entry_hash = match row.len() {
            LEN => EntryHash { since: LogIndex::new(number(5)), value: number(6) },
            _ => EntryHash::starting_after(applied.index),
        };
        Ok(Self {
            revision: number(0) as i64,
            compacted: number(1) as i64,
            applied,
            in_use: number(4) as i64,
            entry_hash,
        })
    }
}

/// The current revision, the last applied log entry and the progress of compactions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) revision: i64,
    pub(crate) applied: LogId,
    /// The revision of the last requested compaction; -1 if there was none.
    pub(crate) compacted: i64,
    /// The revision up to which superseded records are deleted; -1 before the first compaction.
    pub(crate) finished: i64,
}

impl Progress {
    pub(crate) fn read(from: &impl Read) -> Result<Self, Fault> {
        let StateRow { revision, applied, compacted, .. } = StateRow::read(from)?;
        Ok(Self { revision, applied, compacted, finished: finished(from)? })
    }

    /// Like [`Progress::read`], for a damaged state. If the end of the last compaction is unreadable, that compaction runs again.
    pub(crate) fn read_lenient(from: &impl Read) -> Result<Self, Fault> {
        let StateRow { revision, applied, compacted, .. } = StateRow::read(from)?;
        Ok(Self { revision, applied, compacted, finished: finished(from).unwrap_or(NEVER_COMPACTED) })
    }
}

/// The revision up to which superseded records are deleted; -1 before the first compaction.
pub(super) fn finished(from: &impl Read) -> Result<i64, Fault> {
    let row = from.get(Column::Meta, FINISHED)?;
    Ok(row.and_then(|row| row[..].try_into().ok().map(i64::from_be_bytes)).unwrap_or(NEVER_COMPACTED))
}

/// Records the progress of the background compaction.
pub(super) fn put_finished(batch: &mut Batch, revision: i64) {
    batch.put(Column::Meta, FINISHED, &revision.to_be_bytes());
}

/// The last log entry in a database, and the hash of the entries up to it.
pub(crate) fn applied(storage: &Storage) -> Result<(LogId, EntryHash), Fault> {
    let row = StateRow::read(storage)?;
    Ok((row.applied, row.entry_hash))
}

/// The last log entry whose changes are on disk: it would survive a crash now.
pub(crate) fn persisted_applied(storage: &Storage) -> Result<LogId, Fault> {
    let row = storage.get_persisted(Column::Meta, KEY)?;
    row.map_or_else(|| Ok(LogId::default()), |row| Ok(StateRow::decode(&row)?.applied))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::{Entry, EntryBody, Options, State};

    #[test]
    fn a_state_of_the_first_release_opens() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let options = Options::new(dir.path().join("db"));
        let entry = |index| Entry { log_id: LogId { term: 1, index }, body: EntryBody::Blank };
        let (mut state, reader) = State::open(options.clone()).expect("open");
        state.apply((1..=9).map(LogIndex::new).map(entry).collect()).expect("apply");
        let row = StateRow::read(&state.storage).expect("read").encode();
        let mut batch = state.storage.batch();
        batch.put(Column::Meta, KEY, &row[..LEN_BEFORE]);
        state.storage.write(batch).expect("written");
        state.flush().expect("written");
        drop((state, reader));
        let (mut state, _reader) = State::open(options).expect("open");
        assert_eq!(state.applied().index, LogIndex::new(9));
        assert_eq!(state.entry_hash(), EntryHash { since: LogIndex::new(9), value: 0 });
        state.apply(vec![entry(LogIndex::new(10))]).expect("apply");
        assert_eq!(state.entry_hash().since, LogIndex::new(9));
        assert_ne!(state.entry_hash().value, 0);
    }

    #[test]
    fn a_row_of_the_first_release_begins_a_fingerprint() {
        let row = StateRow {
            revision: 12,
            compacted: -1,
            applied: LogId { term: 3, index: LogIndex::new(40) },
            in_use: 99,
            entry_hash: EntryHash { since: LogIndex::new(5), value: 77 },
        };
        let encoded = row.encode();
        assert_eq!(StateRow::decode(&encoded).expect("whole"), row);
        let old = StateRow { entry_hash: EntryHash { since: LogIndex::new(40), value: 0 }, ..row };
        assert_eq!(StateRow::decode(&encoded[..LEN_BEFORE]).expect("whole"), old);
        assert!(StateRow::decode(&encoded[..48]).is_err());
    }
}
