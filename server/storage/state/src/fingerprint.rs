//! A hash of the applied entries, their results and the rows that they wrote. Members compare it to find out whether
//! their states differ.
//!
//! ```text
//!   entry n: log id, command              ─┐
//!   its result: revision, refused or not   ├─► entry hash n ─► written in the same batch as `applied`
//!   entry hash n - 1                      ─┘
//!
//!   the rows that entry n wrote           ─┬─► row sum n ─► only in memory
//!   row sum n - 1                         ─┘
//! ```
//!
//! Invariants
//!  1. For the same entry and result, each step is a bijection of the value before. So once two members differ,
//!     applying the same entries never makes them equal again.
//!  2. An entry adds the same number to the row sum of every member, however the member groups entries and whenever it
//!     started. So two sums that began at different entries keep a constant distance.

use numbering::{LogIndex, LogPosition};

use crate::{EntryBody, LogId, Reply};

/// The golden ratio in 64 bits: an odd number, so that the multiplication is a bijection, with its bits well
/// distributed.
const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// The hashes that members compare for one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    /// The hash of the entries and their results.
    pub entries: EntryHash,
    /// The sum over the written rows. `None`: the member runs a release without it.
    pub rows: Option<RowSum>,
}

impl Fingerprint {
    /// Compares the fingerprints of two members for the same entry. Returns true if their states differ. It skips a hash
    /// that the two members began at different entries.
    pub fn differs(self, other: Self) -> bool {
        let rows = self.rows.zip(other.rows).filter(|_| !mutants::on(mutants::Mutant::UnnoticedValue));
        self.entries.differs(other.entries)
            || rows.is_some_and(|(own, other)| own.since == other.since && own.value != other.value)
    }
}

/// The sum of the hashes of the rows that entries wrote: records, leases, users and roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowSum {
    /// The index of the last entry before the sum begins.
    pub since: LogIndex,
    /// The sum for all entries after `since`. It wraps around.
    pub value: u64,
}

impl RowSum {
    /// The sum after one more entry. `rows` is the sum of [`row_hash`] for its rows.
    pub(crate) fn with(self, index: LogIndex, rows: u64) -> Self {
        Self { value: self.value.wrapping_add(mix(index.get(), rows)), ..self }
    }
}

/// The hash of a row. Members send values that depend on it, so the formula must not change.
pub(crate) fn row_hash(key: &[u8], value: &[u8]) -> u64 {
    // For long values, this crate needs less than half the time of `crc32c`.
    let checksums = u64::from(crc32fast::hash(key)) << 32 | u64::from(crc32fast::hash(value));
    mix(mix(key.len() as u64, checksums), value.len() as u64)
}

/// The hash of the applied entries in 64 bits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct EntryHash {
    /// The index of the last entry before the hash begins. It is 0 with one founder and 1 with several, unless the state was
    /// restored from a snapshot or comes from an older release.
    pub since: LogIndex,
    /// The hash of all entries after `since` and of their results. After a restore it begins with a hash of the
    /// snapshot.
    pub value: u64,
}

impl EntryHash {
    /// A new hash that begins after the entry at `index`.
    pub(crate) fn starting_after(index: LogIndex) -> Self {
        Self { since: index, value: 0 }
    }

    /// Compares the hashes of two members for the same entry. Returns true if their states differ. Returns false if the
    /// hashes have different `since`, because they cannot be compared.
    pub fn differs(self, other: Self) -> bool {
        self.since == other.since && self.value != other.value
    }

    /// The hash after one more entry.
    pub(crate) fn with(self, entry: Digest, reply: &Reply) -> Self {
        let Digest { log_id, kind, len, crc } = entry;
        let body = (u64::from(kind) << 62) | ((len as u64) << 32) | u64::from(crc);
        let result = ((reply.revision as u64) << 1) | u64::from(reply.result.is_err());
        let words = [log_id.index.get(), log_id.term, body, result];
        Self { value: words.into_iter().fold(self.value, mix), ..self }
    }
}

/// The parts of an entry that the fingerprint needs. They are computed first, because applying the entry consumes it.
#[derive(Clone, Copy)]
pub(crate) struct Digest {
    log_id: LogId,
    kind: u8,
    len: usize,
    crc: u32,
}

impl Digest {
    pub(crate) fn of(log_id: LogId, body: &EntryBody) -> Self {
        let (kind, bytes): (_, &[u8]) = match body {
            EntryBody::Blank => (0, &[]),
            EntryBody::Command(command) => (1, command),
            EntryBody::Membership { opaque, .. } => (2, opaque),
        };
        Self { log_id, kind, len: bytes.len(), crc: crc32c::crc32c(bytes) }
    }
}

/// Returns true for the first entry of a cluster with several founders. Each of them writes it from its own `--initial-cluster`,
/// which may have other names for the members. So the entry hash begins after it.
pub(crate) fn is_written_by_each_founder(log_id: LogId, body: &EntryBody) -> bool {
    let has_several = matches!(body, EntryBody::Membership { nodes, .. } if nodes.len() > 1);
    has_several && log_id.index == LogPosition::FIRST.log_index()
}

/// Extends a hash by one word.
pub(crate) fn mix(before: u64, word: u64) -> u64 {
    let mixed = (before ^ word).wrapping_mul(FACTOR);
    mixed ^ (mixed >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Refusal, Response};

    const AT: LogId = LogId { term: 3, index: LogIndex::new(7) };

    fn with(before: EntryHash, log_id: LogId, body: &EntryBody, revision: i64, refused: bool) -> EntryHash {
        let result = if refused { Err(Refusal::NoSpace) } else { Ok(Response::Done) };
        before.with(Digest::of(log_id, body), &Reply { revision, result })
    }

    /// All members of a cluster must compute the same value. A release that changes the formula must begin new
    /// fingerprints, with another `since`.
    #[test]
    fn the_formula_does_not_change() {
        let mut fingerprint = EntryHash::default();
        for (index, body) in [EntryBody::Blank, EntryBody::Command("put".into())].iter().enumerate() {
            fingerprint =
                with(fingerprint, LogId { term: 1, index: LogIndex::new(index as u64 + 1) }, body, 5, false);
        }
        assert_eq!(fingerprint.value, 2_462_128_345_192_509_887);
        assert_eq!(
            RowSum { since: LogIndex::NONE, value: 1 }
                .with(LogIndex::new(2), row_hash(b"key", b"value"))
                .value,
            18_310_248_567_524_708_806
        );
    }

    #[test]
    fn every_difference_changes_the_value() {
        let before = EntryHash { since: LogIndex::NONE, value: 42 };
        let command = EntryBody::Command("put".into());
        let opaque = EntryBody::Membership { opaque: "put".into(), nodes: vec![] };
        let all = [
            with(before, AT, &command, 5, false),
            with(EntryHash { since: LogIndex::NONE, value: 43 }, AT, &command, 5, false),
            with(before, LogId { term: 4, ..AT }, &command, 5, false),
            with(before, LogId { index: LogIndex::new(8), ..AT }, &command, 5, false),
            with(before, AT, &EntryBody::Command("pus".into()), 5, false),
            with(before, AT, &EntryBody::Command("put\0".into()), 5, false),
            with(before, AT, &EntryBody::Command("".into()), 5, false),
            with(before, AT, &EntryBody::Blank, 5, false),
            with(before, AT, &opaque, 5, false),
            with(before, AT, &command, 6, false),
            with(before, AT, &command, 5, true),
        ];
        for (at, one) in all.iter().enumerate() {
            assert!(all[..at].iter().all(|other| one.differs(*other)), "{at}");
            assert!(!one.differs(*one));
            assert!(!one.differs(EntryHash { since: LogIndex::new(9), ..all[0] }));
        }
    }
}
