//! Decides whether the answers of the peers prove that this member was removed. This is a pure function.
//!
//! A quorum has agreed to an ordinary removal, so one member can report it. But that member may belong to another history:
//! members on empty disks can found a cluster with the same ids. So its log must also have this member's committed entries.
//! Only a checksum shows that. A peer that has purged those entries proves nothing.
//!
//! Nobody has agreed to the entry of `--force-new-cluster`. That entry reuses the last term, and its member may be far
//! behind. It counts only if it comes after all entries of this member, and the old cluster cannot go on.

use std::collections::{BTreeMap, BTreeSet};

use numbering::LogIndex;
use raft::LogSummary;
use state::{LogId, Removal};

/// The answer at the URL of another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    /// It names the entry of the removal, and the first sample of this member's log that its own contradicts.
    /// It has compared the samples after the index `purged`.
    Removed { removal: Removal, contradiction: Option<LogIndex>, purged: LogIndex },
    /// It will never work with this member again: it refuses it without naming an entry, has no data, or has a new id.
    Gone,
    /// It has not removed this member, or does not answer.
    Other,
}

/// The result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// This member was removed, and the others have all its committed entries.
    Proven,
    /// The peer with this id has removed it, but lacks some of its entries.
    HasOtherEntries(u64),
    /// The answers prove nothing.
    Unproven,
}

pub(super) fn judge(own: &LogSummary, answers: &BTreeMap<u64, Answer>) -> Verdict {
    let is_gone = |id: &u64| answers.get(id).is_some_and(|answer| *answer != Answer::Other);
    let has_majority =
        |voters: &BTreeSet<u64>| 2 * voters.iter().filter(|id| !is_gone(id)).count() > voters.len();
    let may_go_on = !own.voters.is_empty() && own.voters.iter().all(has_majority);
    let mut verdict = Verdict::Unproven;
    for (peer, answer) in answers {
        let Answer::Removed { removal: Removal { entry, may_be_forced }, contradiction, purged } = *answer
        else {
            continue;
        };
        let agrees_up_to = |own: LogId| contradiction.is_none_or(|index| index > own.index);
        // Terms never fall within a log. They tell even if the peer has purged the entries.
        let precedes = |own: LogId| own.index < entry.index && own.term <= entry.term && agrees_up_to(own);
        let needed = if may_be_forced { own.last } else { own.committed };
        let is_compared = needed.index == LogIndex::NONE || last_checksum(own, needed) > purged;
        if own.removal == Some(entry) && agrees_up_to(entry) && is_compared {
            return Verdict::Proven;
        }
        if !precedes(needed) && own.removal != Some(entry) || !agrees_up_to(needed) {
            verdict = Verdict::HasOtherEntries(*peer);
        } else if is_compared && precedes(needed) && (!may_be_forced || !may_go_on) {
            return Verdict::Proven;
        }
    }
    verdict
}

/// The index of the last sample with a checksum, up to this entry. A log without commands has only its terms.
fn last_checksum(own: &LogSummary, until: LogId) -> LogIndex {
    let checksums = own.history.samples.iter().filter(|sample| sample.crc.is_some());
    checksums
        .map(|sample| LogIndex::new(sample.index))
        .filter(|index| *index <= until.index)
        .max()
        .unwrap_or(until.index)
}

#[cfg(test)]
mod tests {
    use super::Answer::{Gone, Other};
    use super::Verdict::{HasOtherEntries, Proven, Unproven};
    use super::*;

    fn at(term: u64, index: u64) -> LogId {
        LogId { term, index: LogIndex::new(index) }
    }

    fn removed(entry: LogId, may_be_forced: bool, contradiction: Option<LogIndex>) -> Answer {
        Answer::Removed { removal: Removal { entry, may_be_forced }, contradiction, purged: LogIndex::NONE }
    }

    /// This member has the id 0, and has committed 8 of its 10 entries in term 2. The others have the ids from 1.
    fn verdict(answers: &[Answer], removal: Option<LogId>) -> Verdict {
        let voters = vec![(0..=answers.len() as u64).collect()];
        let own =
            LogSummary { committed: at(2, 8), last: at(2, 10), removal, voters, ..LogSummary::default() };
        judge(&own, &(1..).zip(answers.iter().copied()).collect())
    }

    #[test]
    fn an_ordinary_removal_needs_one_member_with_the_same_history() {
        for (entry, contradiction, expected) in [
            (at(2, 11), None, Proven),
            (at(3, 9), Some(9), Proven),
            (at(3, 20), Some(8), HasOtherEntries(1)),
            (at(3, 8), None, HasOtherEntries(1)),
            (at(1, 20), None, HasOtherEntries(1)),
        ] {
            assert_eq!(
                verdict(&[removed(entry, false, contradiction.map(LogIndex::new)), Other], None),
                expected,
                "{entry:?}"
            );
        }
    }

    /// Regression: members on empty disks had a higher term, had purged their log, and removed the one with the last copy.
    #[test]
    fn a_peer_that_has_purged_the_entries_proves_nothing() {
        let removal = Removal { entry: at(3, 20), may_be_forced: false };
        let after =
            |purged| verdict(&[Answer::Removed { removal, contradiction: None, purged }, Other], None);
        assert_eq!([7, 8, 30].map(LogIndex::new).map(after), [Proven, Unproven, Unproven]);
    }

    #[test]
    fn a_forced_removal_must_come_after_all_entries_and_leave_no_quorum() {
        let forced = removed(at(2, 11), true, None);
        assert_eq!(verdict(&[forced], None), Proven);
        assert_eq!(verdict(&[forced, Other], None), Unproven, "two of three may go on");
        assert_eq!(verdict(&[forced, Gone], None), Proven);
        assert_eq!(verdict(&[forced, Gone, Other, Other], None), Unproven);
        assert_eq!(verdict(&[forced, Gone, Gone, Other], None), Proven);
        for stale in [
            removed(at(2, 10), true, None),
            removed(at(2, 11), true, Some(LogIndex::new(10))),
            removed(at(1, 99), true, None),
        ] {
            assert_eq!(verdict(&[stale], None), HasOtherEntries(1), "{stale:?}");
        }
    }

    #[test]
    fn the_entry_may_be_in_the_own_log() {
        let own = Some(at(2, 9));
        assert_eq!(verdict(&[removed(at(2, 9), true, None)], own), Proven);
        assert_eq!(verdict(&[removed(at(2, 9), true, Some(LogIndex::new(3)))], own), HasOtherEntries(1));
        assert_eq!(verdict(&[Other], own), Unproven, "nobody says that it is committed");
    }

    #[test]
    fn a_refusal_without_an_entry_proves_nothing() {
        assert_eq!(verdict(&[Gone, Gone], None), Unproven);
    }
}
