//! Keeps a member that was restored alone from electing a leader of the old cluster.
//!
//! Such a member has its old id, but has forgotten the entries that it acknowledged. Its log is so short that Raft would
//! vote for any other member, also for one that lacks those entries. So each candidate names its [`Origin`]. A restored
//! member that has applied no entry yet refuses the candidates of another origin.
//!
//! A candidate that has only just been restored is exempt. If its snapshot differs, the fingerprints show that after the
//! election, and a majority decides.

use std::time::Duration;

use diagnosis::GUIDES;
use numbering::{LogIndex, LogPosition};
use parking_lot::Mutex;
use proto::peer as pb;
use state::Origin;

use crate::observe::repeats::Repeats;

/// A candidate asks again after each election timeout.
static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));

/// The origin of this member's state. It is unknown while that state is damaged.
#[derive(Default)]
pub(crate) struct OwnOrigin(Mutex<Option<Origin>>);

impl OwnOrigin {
    /// The state was opened or replaced.
    pub fn set(&self, origin: Option<Origin>) {
        *self.0.lock() = origin;
    }

    /// The origin in the form of a vote request.
    pub fn encode(&self) -> Option<pb::Origin> {
        self.0.lock().map(|Origin { since, snapshot }| pb::Origin { since: since.get(), snapshot })
    }

    /// Returns true if this member must refuse the candidate, and logs the reason. `applied` is this member's last applied entry.
    pub fn refuses(&self, applied: LogIndex, request: &pb::VoteRequest) -> bool {
        let (Some(own), Some(theirs)) = (*self.0.lock(), request.origin) else { return false };
        let theirs = Origin { since: LogIndex::new(theirs.since), snapshot: theirs.snapshot };
        let their_last = request.last.map(|id| LogPosition::new(id.index).log_index());
        let is_just_restored = own.snapshot.is_some() && applied == own.since;
        let has_run = their_last > Some(theirs.since);
        let refuses = is_just_restored && has_run && own.differs(theirs);
        if refuses && LOGGED.allow("origin") {
            tracing::error!(
                candidate = format!("{:x}", request.vote.unwrap_or_default().candidate),
                "this member was restored, and refuses its vote to a member that was not restored from the same snapshot. To go \
                 back to the snapshot, stop all members and restore each one. To keep the others' data, replace this member: see \
                 {GUIDES}/server/docs/emergencies.md#replace-a-dead-member; if too few of them are left for a quorum, see \
                 {GUIDES}/server/docs/emergencies.md#the-majority-is-lost"
            );
        }
        refuses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_was_just_restored_refuses_and_only_another_origin_that_has_run() {
        let refuses = |own_snapshot, applied, theirs: Option<(u64, Option<u64>)>, their_entries: u64| {
            let own = OwnOrigin::default();
            own.set(Some(Origin { since: LogIndex::new(3), snapshot: own_snapshot }));
            let last = Some(pb::LogId { term: 1, index: their_entries - 1 });
            let origin = theirs.map(|(since, snapshot)| pb::Origin { since, snapshot });
            own.refuses(LogIndex::new(applied), &pb::VoteRequest { last, origin, ..Default::default() })
        };
        assert!(refuses(Some(7), 3, Some((1, None)), 3), "a founded cluster");
        assert!(refuses(Some(7), 3, Some((3, Some(8))), 4), "another restore");
        assert!(!refuses(Some(7), 3, Some((3, Some(7))), 900), "the same restore");
        assert!(!refuses(Some(7), 3, Some((3, Some(8))), 3), "the candidate was just restored too");
        assert!(!refuses(Some(7), 3, Some((3, None)), 900), "the candidate's restore stored no hash");
        assert!(!refuses(Some(7), 3, None, 900), "the candidate's release names no origin");
        assert!(!refuses(Some(7), 4, Some((1, None)), 900), "this member has followed a leader");
        assert!(!refuses(None, 3, Some((1, None)), 900), "this member was not restored");
    }
}
