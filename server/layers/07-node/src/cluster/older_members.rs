//! Clusters with members of an older build, as during an upgrade.
//!
//! A member stops at a command that it does not know. So this member does not propose a command while another member
//! reports an older version of the log. Members report the version in their answers to probes.

use std::time::Duration;

use futures::future::join_all;
use observe::repeats::Repeats;
use state::log_version::{WITH_AUTH, WITH_COMPRESSION};
use tracing::warn;

use crate::mixed::Unsupported;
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
        if needed > WITH_AUTH && self.raft().is_mixed() {
            return Err(Unsupported::Feature.into());
        }
        // A member that does not know users and roles has stopped at the command that enabled authentication.
        if needed <= WITH_AUTH && self.auth_enabled() {
            return Ok(());
        }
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

    /// True if all other members reported at least this version of the log in their last answers. Does not wait for a
    /// member that has not answered yet.
    pub fn all_members_know(&self, version: u32) -> bool {
        self.member_without(version).is_none()
    }

    /// True if all members answer, and report at least this version of the log. Then a step may end the way back.
    pub fn is_upgraded_to(&self, version: u32) -> bool {
        // A new member first applies lists of members that are long outdated.
        let is_listed = self.reader().members().iter().any(|member| member.id == self.member_id());
        // A silent member may have gone back since its last answer.
        is_listed && self.raft().silent_peers().is_empty() && self.all_members_know(version)
    }

    /// True if all other members can read compressed commands. Otherwise the log names one that may not.
    pub(crate) fn may_compress(&self) -> bool {
        static WAITING: Repeats = Repeats::every(Duration::from_secs(600));
        let member = self.member_without(WITH_COMPRESSION);
        if let Some(member) = member.map(|id| format!("{id:x}")).filter(|member| WAITING.allow(member)) {
            warn!(member, "--compress-writes waits for a member: start it, upgrade it, or remove it");
        }
        member.is_none()
    }

    fn member_without(&self, version: u32) -> Option<u64> {
        let ids = self.reader().members().into_iter().map(|member| member.id);
        ids.filter(|id| *id != self.member_id())
            .find(|id| self.raft().reported_log_version(*id) < Some(version))
    }
}
