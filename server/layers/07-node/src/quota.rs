//! Enforces the storage quota: refuses requests that exceed it, and raises the alarm NOSPACE.
//!
//! The quota is checked before everything else, as in etcd. The check compares
//! the limit with the size as of the last commit. Concurrent requests do not
//! count, so together they can exceed the quota.

mod keys;
pub(super) mod prefix_limits;
pub(super) mod prefixes;
pub mod size;

use std::time::Duration;

use observe::repeats::Repeats;
use proto::command::command::Op;
use proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use state::Refusal;
use tracing::{info, warn};

use crate::{Applied, Encoded, Failure, Invalid, Node};

/// The smallest quota that can be set at runtime, in bytes. A smaller one probably lacks its unit.
const QUOTA_MIN: i64 = 1 << 20;

impl Node {
    /// Refuses a request that exceeds the quota. Raises the alarm NOSPACE, with which all members refuse such requests.
    /// If only the disk is full, this member refuses them without an alarm.
    ///
    /// # Errors
    /// [`Refusal::NoSpace`].
    pub async fn check_quota(&self, cost: usize) -> Result<(), Failure> {
        let quota = self.quota();
        if cost > 0 && quota.is_disk_full() {
            return Err(Refusal::NoSpace.into());
        }
        if quota.allows(cost) || Box::pin(self.check_again_or_raise(cost)).await {
            return Ok(());
        }
        Err(Refusal::NoSpace.into())
    }

    /// Returns true if the newest quota of the cluster allows the cost. With an older one, this member would raise the alarm
    /// that an operator has just disarmed.
    async fn check_again_or_raise(&self, cost: usize) -> bool {
        // Without a leader, no alarm can be raised either.
        if self.linearizable_view().await.is_err() {
            return false;
        }
        self.quota().read_limit();
        let allows = self.quota().allows(cost);
        if !allows {
            self.raise_no_space().await;
        }
        allows
    }

    /// Sets the quota of all members, in bytes. 0: each member uses its own setting again. Negative: no limit.
    ///
    /// # Errors
    /// [`Invalid::QuotaTooSmall`], and those of [`Node::propose`].
    pub async fn set_quota(&self, bytes: i64) -> Result<(), Failure> {
        if (1..QUOTA_MIN).contains(&bytes) {
            return Err(Invalid::QuotaTooSmall.into());
        }
        self.propose(Encoded::new(Op::Quota(proto::command::Quota { bytes }))).await?;
        // The other members notice it at their next poll.
        self.quota().read_limit();
        info!(quota = self.quota().bytes(), "the storage quota was changed");
        Ok(())
    }

    /// Raises or ends the alarm NOSPACE.
    pub async fn propose_no_space(&self, action: AlarmAction, member_id: u64) -> Result<Applied, Failure> {
        let action = action as i32;
        let alarm = pb::AlarmType::Nospace as i32;
        self.propose(Encoded::new(Op::Alarm(pb::AlarmRequest { action, member_id, alarm }))).await
    }

    /// Raises the alarm, but never as a learner of etcd. Returns false if it must be tried again.
    pub async fn raise_no_space(&self) -> bool {
        static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));
        if self.raft().is_mixed() && self.status().is_learner {
            if LOGGED.allow("quota") {
                warn!(
                    "this member refuses the writes of its clients: raise its --quota-backend-bytes to etcd's value"
                );
            }
            return true;
        }
        // The cluster does not depend on a learner, so a learner must not stop it.
        if self.status().is_learner {
            if LOGGED.allow("learner") {
                warn!(
                    "the database reaches the quota of this learner: it refuses writes, but raises no alarm"
                );
            }
            return true;
        }
        if !self.has_space_alarm() && LOGGED.allow("quota") {
            let quota = self.quota();
            warn!(
                in_use = quota.in_use(),
                quota = quota.bytes(),
                "the database reaches the quota of this member, raising an alarm"
            );
        }
        let raised = self.propose_no_space(AlarmAction::Activate, self.member_id()).await;
        if let Err(failure) = &raised
            && LOGGED.allow(&failure.to_string())
        {
            warn!(%failure, "cannot raise the alarm NOSPACE");
        }
        raised.is_ok()
    }

    /// Returns true if any member has the alarm NOSPACE.
    pub fn has_space_alarm(&self) -> bool {
        self.reader().alarms().iter().any(|alarm| alarm.alarm == pb::AlarmType::Nospace as i32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_member::TestMember;

    #[tokio::test]
    async fn the_quota_can_be_changed_at_any_time() {
        let member = TestMember::leading(|settings| settings.quota_bytes = 1 << 20).await;
        let node = &member.node;
        let quotas = async |bytes| {
            node.set_quota(bytes).await.expect("applied");
            (node.reported_status().db_size_quota, node.check_quota(2 << 20).await.is_ok())
        };
        assert_eq!(quotas(4 << 20).await, (4 << 20, true));
        assert_eq!(quotas(-1).await, (-1, true));
        assert_eq!(node.set_quota(8).await, Err(Invalid::QuotaTooSmall.into()));
        assert_eq!(quotas(0).await, (1 << 20, false));
        member.end().await;
    }

    /// Regression: until its next poll, a member refused writes with the old quota, and raised the alarm again.
    #[tokio::test]
    async fn a_quota_that_another_member_has_raised_counts_at_once() {
        let member = TestMember::leading(|settings| settings.quota_bytes = 1 << 20).await;
        let node = &member.node;
        node.propose(Encoded::new(Op::Quota(proto::command::Quota { bytes: 4 << 20 })))
            .await
            .expect("applied");
        assert_eq!((node.check_quota(2 << 20).await.is_ok(), node.has_space_alarm()), (true, false));
        assert_eq!((node.check_quota(5 << 20).await.is_ok(), node.has_space_alarm()), (false, true));
        member.end().await;
    }
}
