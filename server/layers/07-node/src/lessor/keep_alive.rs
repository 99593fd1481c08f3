//! Keep-alives of leases, on the leader.
//!
//! The leader first moves the deadline, and then asks a quorum whether it still leads. If it does, each later leader is
//! elected after the request began, and counts the lease's time from its election.

use numbering::{EtcdTerm, LeaseId};
use proto::command::command::Op;
use proto::etcdserverpb as pb;

use crate::lessor::Renewed;
use crate::{Encoded, Failure, Invalid, Node};

/// Keeps a lease alive. Returns the granted seconds, or 0 if the lease does not exist.
///
/// # Errors
/// If this member is not the leader, or cannot find out whether it is.
pub async fn renew(node: &Node, id: LeaseId) -> Result<i64, Failure> {
    let lessor = node.lessor();
    let mut caught_up = false;
    loop {
        let changed = lessor.changed();
        tokio::pin!(changed);
        // Enabled before the check, so that it misses no change.
        changed.as_mut().enable();
        let term = node.status().term;
        match lessor.renew(id, term) {
            Renewed::Done { ttl, checkpointed } => {
                if checkpointed {
                    let cleared = pb::LeaseCheckpoint { id: id.get(), remaining_ttl: 0 };
                    propose_checkpoints(node, term, vec![cleared]).await?;
                } else {
                    node.confirm_leadership(term).await?;
                }
                return Ok(ttl);
            }
            Renewed::Unknown if caught_up => return Ok(0),
            // The grant may not be applied yet, or a later leader may have committed it.
            Renewed::Unknown => {
                catch_up_as_leader(node, term).await?;
                caught_up = true;
            }
            // This member was just elected, and the lessor will soon start the deadlines.
            Renewed::NotPrimary if node.is_leader() => changed.await,
            Renewed::NotPrimary => return Err(Invalid::NotPrimary.into()),
            Renewed::Expired => changed.await,
        }
    }
}

/// Returns when this member is confirmed as the leader of `term`, and has applied all acknowledged writes.
///
/// # Errors
/// If this member does not lead in that term, or applies too slowly.
pub(crate) async fn catch_up_as_leader(node: &Node, term: EtcdTerm) -> Result<(), Failure> {
    node.confirm_leadership(term).await?;
    node.catch_up().await
}

/// Records the remaining time of leases in the log, if this member still leads in this term.
///
/// # Errors
/// Those of [`Node::propose_in_term`].
pub async fn propose_checkpoints(
    node: &Node,
    term: EtcdTerm,
    checkpoints: Vec<pb::LeaseCheckpoint>,
) -> Result<(), Failure> {
    let request = pb::LeaseCheckpointRequest { checkpoints };
    node.propose_in_term(term, Encoded::new(Op::LeaseCheckpoint(request))).await.map(drop)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::poll;
    use numbering::LogIndex;
    use state::{Lease, LeaseChange};

    use super::*;
    use crate::peers::calls;
    use crate::test_member::TestMember;

    fn grant(id: LeaseId) -> Encoded {
        Encoded::new(Op::LeaseGrant(pb::LeaseGrantRequest { id: id.get(), ttl: 60 }))
    }

    /// Another member granted a lease, and the leader had not applied the grant yet. It answered that the lease does
    /// not exist.
    #[tokio::test]
    async fn a_lease_that_is_being_granted_is_known() {
        let member = TestMember::leading(|_| {}).await;
        let node = &member.node;
        node.lessor().promote(node.status().term, Duration::ZERO);
        let hold = member.hold_apply();
        let granted = node.raft().propose(grant(LeaseId::new(5)).into_bytes());
        hold.reached();
        let mut renewed = Box::pin(renew(node, LeaseId::new(5)));
        let request = pb::LeaseTimeToLiveRequest { id: 5, keys: false };
        let mut time = Box::pin(calls::lease_time_to_live(node, &request));
        assert!(poll!(&mut renewed).is_pending() && poll!(&mut time).is_pending());
        hold.release();
        assert_eq!(renewed.await, Ok(60));
        assert_eq!(time.await.expect("in time").granted_ttl, 60);
        granted.await.expect("applied");
        member.end().await;
    }

    /// Otherwise the next leader would start with the old checkpoint, and end the lease early.
    #[tokio::test]
    async fn a_keep_alive_resets_the_checkpoint() {
        let member = TestMember::leading(|_| {}).await;
        let node = &member.node;
        node.lessor().promote(node.status().term, Duration::ZERO);
        node.propose(grant(LeaseId::new(5))).await.expect("granted");
        let checkpoints = vec![pb::LeaseCheckpoint { id: 5, remaining_ttl: 10 }];
        let checkpoint = Op::LeaseCheckpoint(pb::LeaseCheckpointRequest { checkpoints });
        node.propose(Encoded::new(checkpoint)).await.expect("recorded");
        assert_eq!(
            node.lessor().renew_now(LeaseId::new(5), node.status().term),
            None,
            "the log still has the checkpoint"
        );
        assert_eq!(renew(node, LeaseId::new(5)).await, Ok(60));
        assert_eq!(node.reader().leases()[0].remaining, 0);
        member.end().await;
    }

    /// A keep-alive that comes too late is answered with a TTL of 0, but only once the lease's keys are deleted.
    #[tokio::test]
    async fn a_keep_alive_of_an_expired_lease_waits_for_its_end() {
        let member = TestMember::leading(|_| {}).await;
        let lessor = member.node.lessor();
        lessor.promote(member.node.status().term, Duration::ZERO);
        lessor.replace([Lease { id: LeaseId::new(5), ttl: 0, remaining: 0, granted_at: LogIndex::new(1) }]);
        let mut renewed = Box::pin(renew(&member.node, LeaseId::new(5)));
        assert!(poll!(&mut renewed).is_pending());
        lessor.apply(&[LeaseChange::Revoked { id: LeaseId::new(5) }]);
        assert_eq!(renewed.await, Ok(0));
        member.end().await;
    }
}
