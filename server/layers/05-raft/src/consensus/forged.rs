//! Raft messages that no member has sent. Each one makes openraft take a step for which it has no call.
//!
//! openraft uses one setting both as the timeout of a vote request and as the leader lease: the time after a leader's
//! message in which a follower refuses candidates. Slow disks need a long timeout: seven seconds with the default flags.
//! These messages keep the equally long lease from delaying a failover. No read relies on the lease.
//!
//! Each test in `raft/tests/forged.rs` also shows that openraft does not take the step without the message. If that part fails, the message
//! can go.

use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};

use super::Openraft;
use crate::types::{NOBODY, OpenraftLogId, TypeConfig, Vote};

type Answer = Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>>;

/// Ends the lease of the leader that this member follows, with a forged transfer to `NOBODY`. While the lease lasts,
/// openraft asks for no pre-votes.
pub(crate) async fn end_lease(core: &Openraft, own: Vote) -> Result<(), Fatal<TypeConfig>> {
    core.handle_transfer_leader(TransferLeaderRequest::new(own, NOBODY, None)).await.map(drop)
}

/// Passes a vote request to openraft, marked as a transfer from this member's leader, so that openraft ignores the leader
/// lease. openraft still checks the term and the log. For a real candidate, the caller checks `Elections::is_loyal` in
/// place of the lease.
pub(crate) async fn vote_despite_lease(
    core: &Openraft,
    own: Vote,
    vote: Vote,
    last: Option<OpenraftLogId>,
) -> Answer {
    core.vote(VoteRequest { vote, last_log_id: last, leadership_transfer_from: Some(own) }).await
}

/// A vote for nobody makes this member a follower in a later term. A leader has no other way to step down. `last` is the
/// end of this member's log.
pub(crate) async fn step_down(core: &Openraft, own: Vote, term: u64, last: Option<OpenraftLogId>) -> Answer {
    vote_despite_lease(core, own, Vote::new(term, NOBODY), last).await
}
