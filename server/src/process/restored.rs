//! Starts a member that was restored before the others, and was therefore fenced by its old leader.
//!
//! The fence keeps the member out of the history whose entries it has forgotten. Once the others are restored too, that
//! history is gone. If a part of it returns, `raft/consensus/restored.rs` protects it, as from any other restored member.

use anyhow::anyhow;
use datadir::{Cause, DataDir, Identity};
use diagnosis::GUIDES;
use futures::future::join_all;
use recovery::{Covered, NeedsNewId};
use tokio::time::timeout;
use tracing::warn;

use super::bootstrap::fetch_members_from;
use crate::net::dial::Dialer;

/// A member that has a fence for a lost log, and has committed no entry since its restore.
pub(super) struct FencedRestore {
    identity: Identity,
    /// The peer URLs of the other members.
    urls: Vec<String>,
}

impl FencedRestore {
    /// `refusal` is the reason why the member does not start.
    pub fn find(dir: &DataDir, refusal: &anyhow::Error) -> Option<Self> {
        let NeedsNewId { history, .. } = refusal.downcast_ref()?;
        dir.format().fence().ok()?.filter(|fence| fence.cause == Cause::LostLog)?;
        let founding = dir.founding().filter(|founding| !founding.follows_etcd)?;
        let identity = founding.identity;
        let nodes = Covered::read(&dir.places().member, identity.member_id)?.nodes();
        // A restore counts one entry for each member.
        let is_just_restored = history.samples.last()?.index == nodes.len() as u64;
        let others = nodes.into_iter().filter(|node| node.id != identity.member_id);
        is_just_restored.then(|| Self { identity, urls: others.flat_map(|node| node.peer_urls).collect() })
    }

    /// Lifts the fence if some members answer, and this one has run in the history of none of them. Returns true if it did.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn try_to_lift(&self, dir: &DataDir, dialer: &Dialer) -> anyhow::Result<bool> {
        let answers = join_all(self.urls.iter().map(|url| self.has_run_at(url, dialer))).await;
        let is_outdated = answers.contains(&Some(false)) && !answers.contains(&Some(true));
        if is_outdated {
            dir.format().lift_fence()?;
            warn!("the fence is lifted: the members that answer are restored too");
        }
        Ok(is_outdated)
    }

    /// Returns true if this member has run in the history of the peer at `url`. `None`: no member of this cluster answers.
    async fn has_run_at(&self, url: &str, dialer: &Dialer) -> Option<bool> {
        let cluster = timeout(2 * dialer.request_time(), fetch_members_from(url, dialer)).await.ok()?.ok()?;
        let has_run = cluster.has_seen_run(self.identity.member_id);
        (cluster.cluster_id == self.identity.cluster_id).then_some(has_run)
    }

    /// Adds the next steps to the `refusal`. They name no repair, because the others usually refuse it as another history.
    pub fn advise(refusal: &anyhow::Error) -> anyhow::Error {
        anyhow!(
            "this member was restored while others ran on their old data; to take the whole cluster back, restore and start \
             them in the same way, and then start this one again; to keep their data, replace this member; see \
             {GUIDES}/server/docs/emergencies.md#members-have-different-histories; {refusal:#}"
        )
    }
}
