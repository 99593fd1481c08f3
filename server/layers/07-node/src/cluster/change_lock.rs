//! One change of the members, from its checks to its commit. No other change comes between them.

use proto::etcdserverpb as pb;
use raft::{Change, MembershipTurn};
use tokio::sync::MutexGuard;

use crate::{Failure, Node, Reconfiguration};

/// The right to check and make the next change.
pub(super) struct ChangeLock<'a> {
    node: &'a Node,
    /// The members after all earlier changes.
    pub members: Vec<pb::Member>,
    /// `None` in a mixed cluster: there each member checks the change again when it applies it.
    of_leader: Option<MembershipTurn<'a>>,
    _others_wait: MutexGuard<'a, ()>,
}

impl<'a> ChangeLock<'a> {
    /// The caller limits the time.
    pub async fn take(node: &'a Node) -> Result<Self, Failure> {
        let lock = node.shared.changing.lock().await;
        let of_leader =
            if node.raft().is_mixed() { None } else { Some(node.raft().membership_turn().await?) };
        Ok(Self { node, members: node.reader().members(), of_leader, _others_wait: lock })
    }

    /// The error for a change that does not fit the members. A deposed leader may lack later changes, so it must not say this.
    pub async fn refusal(&self, why: Reconfiguration) -> Failure {
        use Reconfiguration::{NotFound, NotLearner, TooManyLearners, UrlsExist};
        if self.of_leader.is_some()
            && matches!(why, NotFound | NotLearner | TooManyLearners | UrlsExist)
            && let Err(unavailable) = self.node.confirm_leadership(self.node.status().term).await
        {
            return unavailable.into();
        }
        why.into()
    }

    pub async fn commit(self, change: Change) -> Result<(), Failure> {
        match self.of_leader {
            Some(turn) => Ok(turn.commit(change).await?),
            None => self.node.submit_converted_change(change).await,
        }
    }
}
