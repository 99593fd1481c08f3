//! Refuses a leader whose history contradicts the entries that this member has applied.
//!
//! Raft assumes that a majority keeps its disks. But members on old copies of their directories have the right history ID, and
//! can elect a leader. That leader would then replace the last copy of the data. This check notices it only while its log is
//! shorter than this member's, and its terms are later.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use diagnosis::GUIDES;
use numbering::{EtcdTerm, LogIndex, LogPosition};
use proto::peer as pb;
use state::LogId;
use tonic::Status;
use tracing::error;

use crate::Node;

/// Checks the requests of leaders. Clones share the result.
#[derive(Clone)]
pub(crate) struct LeaderCheck {
    node: Node,
    /// Once there was a contradiction, no state is accepted until the next start: the other log grows.
    is_contradicted: Arc<AtomicBool>,
}

impl LeaderCheck {
    pub(crate) fn new(node: Node) -> Self {
        Self { node, is_contradicted: Arc::default() }
    }

    /// Checks new entries, and the entry before them.
    pub(crate) fn check_append(&self, request: &pb::AppendRequest) -> Result<(), Status> {
        let previous = request.previous.map(|id| (id.term, id.index));
        let ids = previous.into_iter().chain(request.entries.iter().map(|entry| (entry.term, entry.index)));
        self.check(
            request.vote,
            ids.map(|(term, index)| LogId { term, index: LogPosition::new(index).log_index() }),
        )
    }

    /// Checks a state that is to replace this member's.
    pub(crate) fn check_install(&self, request: &pb::InstallRequest) -> Result<(), Status> {
        self.check(
            request.vote,
            request.last.map(|id| LogId { term: id.term, index: LogIndex::new(id.index) }).into_iter(),
        )?;
        if self.is_contradicted.load(Ordering::SeqCst) { Err(refusal()) } else { Ok(()) }
    }

    fn check(&self, leader: Option<pb::Vote>, ids: impl Iterator<Item = LogId>) -> Result<(), Status> {
        // A damaged state applies nothing, or is not even open.
        let applied = match self.node.reader().view().applied() {
            applied if self.node.raft().fence().is_closed() => applied.max(self.node.raft().last_committed()),
            applied => applied,
        };
        // Terms never fall within a log.
        let other = ids.take_while(|id| id.index <= applied.index).find(|id| id.term > applied.term);
        // A deposed leader may have entries that were never committed. Raft refuses its late messages.
        let is_current = || leader.is_some_and(|leader| leader.term >= self.node.raft().term_of_vote());
        let Some(other) = other.filter(|_| is_current()) else { return Ok(()) };
        if !self.is_contradicted.swap(true, Ordering::SeqCst) {
            error!(
                "the leader belongs to another history: its entry {} has term {}, but this member has applied entry {} in \
                 term {}. Either this member or the leader has started on a restore, an old copy or an empty disk, or the leader \
                 was elected by such a member. Keep all directories, and see \
                 {GUIDES}/server/docs/runbooks.md#members-have-different-histories",
                other.index,
                EtcdTerm::from_consensus(other.term),
                applied.index,
                EtcdTerm::from_consensus(applied.term)
            );
        }
        Err(refusal())
    }
}

fn refusal() -> Status {
    Status::failed_precondition(
        "this member has a longer history than its leader: read its log before you replace it",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_member::TestMember;

    #[tokio::test]
    async fn only_a_current_leader_with_a_later_term_at_an_applied_index_is_refused() {
        let member = TestMember::leading(|_| {}).await;
        let check = LeaderCheck::new(member.node.clone());
        let applied = member.node.reader().view().applied();
        let term = member.node.raft().term_of_vote();
        let install = |leader, term, index| {
            let vote = Some(pb::Vote { term: leader, ..Default::default() });
            let last = Some(pb::LogId { term, index });
            check.check_install(&pb::InstallRequest { vote, last, ..Default::default() }).is_ok()
        };
        assert!(install(term, applied.term, applied.index.get()));
        assert!(install(term + 1, applied.term + 1, (applied.index + 100).get()));
        assert!(install(term - 1, applied.term + 1, applied.index.get()), "a deposed leader");
        assert!(!install(term + 1, applied.term + 1, applied.index.get()));
        assert!(
            !install(term + 1, applied.term + 1, (applied.index + 100).get()),
            "after the other log has grown"
        );
        member.end().await;
    }
}
