//! Checks that this member has the same data as its leader.
//!
//! The leader's heartbeats contain its fingerprint: a hash of all entries that
//! it had applied at some index. If a member has another fingerprint for this
//! index, one of the two has wrong data. The member refuses clients until a majority has decided
//! (`jobs/integrity/dispute.rs`).
//!
//! Each member's sum over the written rows begins at its start. At the first entry for which a follower knows both sums,
//! it takes over the leader's sum, and continues it with its own rows. So all members soon use a sum with the same
//! beginning, and a new leader continues it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use numbering::LogIndex;
use parking_lot::Mutex;
use proto::peer as pb;
use state::apply::FINGERPRINT_INTERVAL;
use state::{EntryHash, Fingerprint, RowSum};
use tokio::sync::watch;

/// The number of this member's fingerprints that are kept.
const OWN_MAX: usize = 4096;
/// The number of older ones that are kept for entries at which every member has one.
const COMMON_MAX: usize = 1024;
/// The number of leaders' fingerprints that are kept for entries which this member has not applied yet.
const AHEAD_MAX: usize = 256;

/// The entry at which a difference was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Divergence {
    /// The entry's index.
    pub index: LogIndex,
    /// If only the rows differ: the last entry at which they were equal.
    pub equal_rows: Option<LogIndex>,
}

/// Compares the fingerprints of this member with those of its leaders.
pub(crate) struct Fingerprints {
    seen: Mutex<Seen>,
    divergence: watch::Sender<Option<Divergence>>,
    diverged: AtomicBool,
}

#[derive(Default)]
struct Seen {
    own: BTreeMap<LogIndex, Fingerprint>,
    common: BTreeMap<LogIndex, Fingerprint>,
    ahead: BTreeMap<LogIndex, Fingerprint>,
    /// The last entry at which the leader's fingerprint was equal.
    equal: LogIndex,
    /// The beginning of the leader's row sum, and its distance from this member's sum.
    base: Option<RowSum>,
}

impl Seen {
    /// A fingerprint of this member, with a row sum that has the leader's beginning.
    fn rebased(&self, own: Fingerprint) -> Fingerprint {
        let Some((rows, base)) = own.rows.zip(self.base) else { return own };
        Fingerprint { rows: Some(RowSum { value: rows.value.wrapping_add(base.value), ..base }), ..own }
    }
}

impl Default for Fingerprints {
    fn default() -> Self {
        Self {
            seen: Mutex::default(),
            divergence: watch::Sender::new(None),
            diverged: AtomicBool::new(false),
        }
    }
}

impl Fingerprints {
    /// Adds fingerprints of entries that this member has applied.
    pub fn applied(&self, fingerprints: &[(LogIndex, Fingerprint)]) {
        let mut seen = self.seen.lock();
        for (index, own) in fingerprints {
            seen.own.insert(*index, *own);
            while let Some((at, theirs)) = seen.ahead.first_key_value().map(|(at, theirs)| (*at, *theirs))
                && at <= *index
            {
                seen.ahead.remove(&at);
                if at == *index {
                    self.compare(&mut seen, at, *own, theirs);
                }
            }
        }
        while seen.own.len() > OWN_MAX {
            let oldest = seen.own.pop_first();
            seen.common.extend(oldest.filter(|(index, _)| index.get().is_multiple_of(FINGERPRINT_INTERVAL)));
        }
        while seen.common.len() > COMMON_MAX {
            seen.common.pop_first();
        }
    }

    /// The state was replaced. The earlier fingerprints are not valid any more.
    pub fn replaced(&self) {
        *self.seen.lock() = Seen::default();
        self.settle();
    }

    /// Forgets the difference, and the leader's sum, which may be wrong.
    pub fn settle(&self) {
        let mut seen = self.seen.lock();
        (seen.ahead, seen.base) = Default::default();
        self.diverged.store(false, Ordering::Release);
        self.divergence.send_replace(None);
    }

    /// Compares a leader's fingerprint with this member's own, as soon as this member has applied the entry.
    pub fn leader_applied(&self, index: LogIndex, theirs: Fingerprint) {
        let mut seen = self.seen.lock();
        if let Some(own) = seen.own.get(&index).copied() {
            self.compare(&mut seen, index, own, theirs);
        } else if seen.own.last_key_value().is_none_or(|(last, _)| *last < index) {
            seen.ahead.insert(index, theirs);
            while seen.ahead.len() > AHEAD_MAX {
                seen.ahead.pop_first();
            }
        }
    }

    /// The fingerprints for a heartbeat: the newest one, and the newest at a multiple of
    /// [`FINGERPRINT_INTERVAL`]. Every member has a fingerprint there, however it groups entries. A
    /// member that found a difference sends none.
    pub fn for_heartbeat(&self) -> Vec<(LogIndex, Fingerprint)> {
        let seen = self.seen.lock();
        let Some((newest, _)) = seen.own.last_key_value().filter(|_| !self.diverged()) else {
            return Vec::new();
        };
        let mark = *newest - newest.get() % FINGERPRINT_INTERVAL;
        let marked = seen.own.range(mark..=mark).filter(|_| mark < *newest);
        marked.chain(seen.own.range(newest..)).map(|(index, own)| (*index, seen.rebased(*own))).collect()
    }

    /// This member's fingerprints, ascending.
    pub fn own(&self) -> Vec<(LogIndex, Fingerprint)> {
        let seen = self.seen.lock();
        seen.common.iter().chain(&seen.own).map(|(index, own)| (*index, *own)).collect()
    }

    /// `Some` once a difference was found.
    pub fn divergence(&self) -> watch::Receiver<Option<Divergence>> {
        self.divergence.subscribe()
    }

    /// Whether a difference was found.
    pub fn diverged(&self) -> bool {
        self.diverged.load(Ordering::Acquire)
    }

    fn compare(&self, seen: &mut Seen, index: LogIndex, own: Fingerprint, theirs: Fingerprint) {
        if let Some((rows, leader)) = own.rows.zip(theirs.rows)
            && seen.base.unwrap_or(rows).since != leader.since
        {
            seen.base = Some(RowSum { value: leader.value.wrapping_sub(rows.value), ..leader });
        }
        let own = seen.rebased(own);
        if !own.differs(theirs) {
            seen.equal = index;
        } else if !self.diverged.swap(true, Ordering::AcqRel) {
            let equal_rows = (!own.entries.differs(theirs.entries)).then_some(seen.equal);
            let part = equal_rows.map_or("entries", |_| "rows");
            tracing::error!(index = index.get(), part, ?own, leader = ?theirs, "this member's data differs from its leader's");
            self.divergence.send_replace(Some(Divergence { index, equal_rows }));
        }
    }
}

/// A fingerprint in the form of a heartbeat.
pub(crate) fn encode((index, Fingerprint { entries, rows }): (LogIndex, Fingerprint)) -> pb::Fingerprint {
    let rows = rows.map(|RowSum { since, value }| pb::RowSum { since: since.get(), value });
    pb::Fingerprint { index: index.get(), since: entries.since.get(), value: entries.value, rows }
}

/// The index and the fingerprint from a heartbeat.
pub(crate) fn decode(
    pb::Fingerprint { index, since, value, rows }: pb::Fingerprint,
) -> (LogIndex, Fingerprint) {
    let rows = rows.map(|pb::RowSum { since, value }| RowSum { since: LogIndex::new(since), value });
    (LogIndex::new(index), Fingerprint { entries: EntryHash { since: LogIndex::new(since), value }, rows })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fingerprint(value: u64) -> Fingerprint {
        Fingerprint { entries: EntryHash { since: LogIndex::NONE, value }, rows: None }
    }

    /// The fingerprint at `index` of a member that started after `since`. Each entry adds 10 to its sum.
    fn with_rows(since: LogIndex, index: LogIndex, error: u64) -> (LogIndex, Fingerprint) {
        let rows = Some(RowSum { since, value: index.since(since) * 10 + error });
        (index, Fingerprint { rows, ..fingerprint(index.get()) })
    }

    fn heartbeat(leader: &Fingerprints, follower: &Fingerprints) {
        for (index, theirs) in leader.for_heartbeat().into_iter().map(encode).map(decode) {
            follower.leader_applied(index, theirs);
        }
    }

    #[test]
    fn rows_are_compared_between_members_that_started_at_different_entries() {
        for starts in [[0, 0], [3, 7], [7, 3]] {
            let [leader, follower] = [(); 2].map(|()| Fingerprints::default());
            for (index, error) in [(8, 0), (9, 0), (5000, 0), (9000, 1)] {
                leader.applied(&[with_rows(LogIndex::new(starts[0]), LogIndex::new(index), 0)]);
                follower.applied(&[with_rows(LogIndex::new(starts[1]), LogIndex::new(index), error)]);
                heartbeat(&leader, &follower);
                assert_eq!(follower.diverged(), error != 0, "{starts:?} at {index}");
            }
        }
    }

    #[test]
    fn a_new_leader_continues_the_sum() {
        for error in [0, 1] {
            let [old, new, follower] = [(); 3].map(|()| Fingerprints::default());
            for (member, since) in [(&old, 1), (&new, 2), (&follower, 3)] {
                member.applied(&[with_rows(LogIndex::new(since), LogIndex::new(8), 0)]);
            }
            heartbeat(&old, &new);
            heartbeat(&old, &follower);
            new.applied(&[with_rows(LogIndex::new(2), LogIndex::new(20), 0)]);
            follower.applied(&[with_rows(LogIndex::new(3), LogIndex::new(20), error)]);
            heartbeat(&new, &follower);
            assert_eq!(follower.diverged(), error != 0);
        }
    }

    #[test]
    fn a_leader_without_row_sums_or_after_a_restart_is_no_difference() {
        let follower = Fingerprints::default();
        for (index, leader) in [
            with_rows(LogIndex::new(1), LogIndex::new(8), 0),
            (LogIndex::new(9), fingerprint(9)),
            with_rows(LogIndex::new(9), LogIndex::new(10), 0),
            with_rows(LogIndex::new(1), LogIndex::new(11), 0),
        ] {
            follower.applied(&[with_rows(LogIndex::new(3), index, 0)]);
            follower.leader_applied(index, leader);
        }
        assert!(!follower.diverged());
    }

    #[test]
    fn a_difference_is_found_in_either_order() {
        for own_first in [true, false] {
            for (own, differs) in [(7, false), (8, true)] {
                let fingerprints = Fingerprints::default();
                let divergence = fingerprints.divergence();
                if own_first {
                    fingerprints
                        .applied(&[(LogIndex::new(3), fingerprint(1)), (LogIndex::new(5), fingerprint(own))]);
                    fingerprints.leader_applied(LogIndex::new(4), fingerprint(9));
                    fingerprints.leader_applied(LogIndex::new(5), fingerprint(7));
                } else {
                    fingerprints.leader_applied(LogIndex::new(4), fingerprint(9));
                    fingerprints.leader_applied(LogIndex::new(5), fingerprint(7));
                    fingerprints
                        .applied(&[(LogIndex::new(3), fingerprint(1)), (LogIndex::new(5), fingerprint(own))]);
                }
                let expected = differs.then_some(Divergence { index: LogIndex::new(5), equal_rows: None });
                assert_eq!(*divergence.borrow(), expected, "own first: {own_first}");
            }
        }
    }

    #[test]
    fn the_newest_and_the_newest_common_fingerprint_are_sent() {
        let fingerprints = Fingerprints::default();
        assert_eq!(fingerprints.for_heartbeat(), []);
        fingerprints.applied(&[
            (LogIndex::new(1000), fingerprint(1)),
            (LogIndex::new(1024), fingerprint(2)),
            (LogIndex::new(1030), fingerprint(3)),
        ]);
        assert_eq!(
            fingerprints.for_heartbeat(),
            [(LogIndex::new(1024), fingerprint(2)), (LogIndex::new(1030), fingerprint(3))]
        );
        fingerprints.applied(&[(LogIndex::new(2048), fingerprint(4))]);
        assert_eq!(
            fingerprints.for_heartbeat(),
            [(LogIndex::new(2048), fingerprint(4))],
            "once, where they are the same"
        );
    }
}
