//! Shortens a new leader's search for the last entry that it has in common with a follower.
//!
//! openraft bisects the whole log, with one round trip for each step. No write is committed meanwhile. But the follower's
//! first answer names the end of its log. So the leader can answer the further steps itself.
//!
//! Invariants
//!  1. Only entries of earlier terms are acknowledged here. They are committed only with an entry of the leader's own term,
//!     which the follower itself must acknowledge.
//!  2. No entry that the follower has acknowledged is reported as missing. openraft would take that for a lost log.
//!  3. The first step that cannot be answered here ends the shortcut.

use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};

use super::types::{OpenraftLogId, TypeConfig};

/// The search for one follower, in one term.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Search {
    /// The follower has not answered yet.
    #[default]
    Unanswered,
    /// The follower has named the end of its log.
    Known {
        /// The number of its entries.
        entries: u64,
        /// True: the leader has all of them too.
        is_prefix: bool,
    },
    /// All further requests go to the follower.
    Over,
}

impl Search {
    /// The search after the follower has named its last entry. `is_prefix`: whether the leader has that entry.
    pub fn known(last: Option<OpenraftLogId>, is_prefix: bool) -> Self {
        Self::Known { entries: last.map_or(0, |last| last.index + 1), is_prefix }
    }

    /// The follower's answer to the first request of a stream, if it is known without asking. `acknowledged`: the
    /// number of entries that the follower has acknowledged.
    pub fn answer(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        acknowledged: u64,
    ) -> Option<StreamAppendResult<TypeConfig>> {
        let Self::Known { entries, is_prefix } = self else { return None };
        let is_old = |last: &OpenraftLogId| last.leader_id.term < request.vote.leader_id.term;
        match (request.prev_log_id, request.entries.last().map(|entry| entry.log_id)) {
            (Some(previous), Some(_)) if previous.index >= acknowledged.max(*entries) => {
                Some(Err(StreamAppendError::Conflict(previous)))
            }
            (_, Some(last)) if *is_prefix && last.index < *entries && is_old(&last) => Some(Ok(Some(last))),
            _ => {
                *self = Self::Over;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::super::types::{OpenraftEntry, Vote, new_log_id};
    use super::*;

    /// Eight entries of `term` after the one at `previous`, from the leader of term 5.
    fn step(term: u64, previous: u64) -> AppendEntriesRequest<TypeConfig> {
        let entry = |index| OpenraftEntry { log_id: new_log_id(term, index), payload: EntryPayload::Blank };
        AppendEntriesRequest {
            vote: Vote::new_committed(5, 1),
            prev_log_id: Some(new_log_id(term, previous)),
            entries: (previous + 1..=previous + 8).map(entry).collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn steps_on_either_side_of_the_end_need_no_round_trip() {
        let mut search = Search::known(Some(new_log_id(4, 700)), true);
        assert_eq!(
            search.answer(&step(4, 750), 0),
            Some(Err(StreamAppendError::Conflict(new_log_id(4, 750))))
        );
        assert_eq!(search.answer(&step(4, 692), 0), Some(Ok(Some(new_log_id(4, 700)))));
        assert_eq!(search.answer(&step(4, 700), 0), None);
        assert_eq!(search.answer(&step(4, 708), 0), None, "the follower may have it by now");
    }

    #[test]
    fn only_old_and_common_entries_are_acknowledged() {
        assert_eq!(Search::known(Some(new_log_id(3, 700)), false).answer(&step(4, 100), 0), None);
        assert_eq!(Search::known(Some(new_log_id(5, 700)), true).answer(&step(5, 100), 0), None);
    }

    /// After a whole state, openraft would take a conflict for a lost log.
    #[test]
    fn the_shortcut_ends_when_the_follower_has_got_a_state() {
        let mut search = Search::known(None, true);
        assert!(search.answer(&step(4, 500), 0).is_some());
        assert_eq!(search.answer(&step(4, 900), 901), None);
    }
}
