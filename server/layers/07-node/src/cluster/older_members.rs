//! Clusters with members of an older build, as during an upgrade.
//!
//! A member stops at a command that it does not know. So this member does not propose a command while another member
//! reports an older version of the log. Members report the version in their answers to probes.

use futures::future::join_all;

use crate::{Failure, Node};

/// The name of a member that does not know a command, because it runs an older build.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("member {0} runs an older version that does not support this request: upgrade it first")]
pub struct OlderMember(String);

impl Node {
    /// Checks whether all members know the commands of a version of the log.
    ///
    /// A member that does not answer blocks nobody. If it runs an older build, it stops at the command when it starts
    /// again, and continues after its upgrade.
    ///
    /// # Errors
    /// The first member that does not know the commands.
    pub async fn check_log_version(&self, needed: u32) -> Result<(), Failure> {
        let others = self.reader().members().into_iter().filter(|member| member.id != self.member_id());
        let versions = others.map(async |member| (self.raft().log_version(member.id, needed).await, member));
        for (version, member) in join_all(versions).await {
            if version.is_some_and(|version| version < needed) {
                let name = if member.name.is_empty() { format!("{:x}", member.id) } else { member.name };
                return Err(OlderMember(name).into());
            }
        }
        Ok(())
    }

    /// True if all members answer, and report at least this version of the log. Then a step may end the way back.
    pub fn is_upgraded_to(&self, version: u32) -> bool {
        let mut others = self.reader().members();
        // A new member first applies lists of members that are long outdated.
        let Some(own) = others.iter().position(|member| member.id == self.member_id()) else { return false };
        others.remove(own);
        let is_known =
            others.iter().all(|member| self.raft().reported_log_version(member.id) >= Some(version));
        // A silent member may have gone back since its last answer.
        is_known && self.raft().silent_peers().is_empty()
    }
}
