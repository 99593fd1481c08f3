//! Starts a member that was restored before the others, and was therefore fenced by its old leader.
//!
//! The fence keeps the member out of the history whose entries it has forgotten. Once the others are restored too, that
//! history is gone. If a part of it returns, `raft/consensus/restored.rs` protects it, as from any other restored member.
//!
//! Members start in any order. So this one waits until a peer answers, and meanwhile tells other fenced members that it is restored.

use anyhow::anyhow;
use datadir::{Cause, DataDir, Identity};
use diagnosis::GUIDES;
use futures::future::join_all;
use net::dial::Dialer;
use observe::repeats::Repeats;
use raft::transport::http::{PeerHttp, RESTORED};
use recovery::{Covered, NeedsNewId};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::auto_membership::{PAUSE, REPEAT};
use super::bootstrap::fetch_members_from;

const SITUATION: &str = "this member was restored while others ran on their old data";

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
        let urls: Vec<String> = others.flat_map(|node| node.peer_urls).collect();
        (is_just_restored && !urls.is_empty()).then_some(Self { identity, urls })
    }

    /// Waits until some members answer. Lifts the fence if this one has run in the history of none of them. Returns true if it did.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn try_to_lift(&self, dir: &DataDir, dialer: &Dialer, http: &PeerHttp) -> anyhow::Result<bool> {
        http.set_restored(Some(self.identity.cluster_id));
        if self.wait_for_answers(dialer).await.contains(&true) {
            http.set_restored(None);
            return Ok(false);
        }
        dir.format().lift_fence()?;
        warn!("the fence is lifted: the members that answer are restored too");
        Ok(true)
    }

    /// Asks all peers until at least one answers. An answer is true if this member has run in the history of that peer.
    async fn wait_for_answers(&self, dialer: &Dialer) -> Vec<bool> {
        let ask = async |url| timeout(2 * dialer.request_time(), self.has_run_at(url, dialer)).await.ok()?;
        let logged = Repeats::every(REPEAT);
        loop {
            let answers = join_all(self.urls.iter().map(|url| ask(url))).await;
            let answers: Vec<bool> = answers.into_iter().flatten().collect();
            if !answers.is_empty() {
                return answers;
            }
            if logged.allow("silent") {
                let urls = self.urls.join(", ");
                warn!("{SITUATION}: it waits until one of the members at {urls} answers; {}", steps());
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns true if this member has run in the history of the peer at `url`. `None`: no member of this cluster answers.
    async fn has_run_at(&self, url: &str, dialer: &Dialer) -> Option<bool> {
        let Identity { cluster_id, member_id } = self.identity;
        let restored = dialer.get(url, RESTORED).await.ok()?;
        if restored.status().is_success() {
            return (*restored.body() == format!("{cluster_id:x}")).then_some(false);
        }
        let cluster = fetch_members_from(url, dialer).await.ok()?;
        (cluster.cluster_id == cluster_id).then(|| cluster.has_seen_run(member_id))
    }

    /// Adds the next steps to the `refusal`.
    pub fn advise(refusal: &anyhow::Error) -> anyhow::Error {
        anyhow!("{SITUATION}; {}; {refusal:#}", steps())
    }
}

/// The next steps. They name no repair, because the others usually refuse it as another history.
fn steps() -> String {
    format!(
        "to take the whole cluster back, restore and start them in the same way, and then start this one again if it has \
         exited; to keep their data, replace this member; see {GUIDES}/server/docs/runbooks.md#members-have-different-histories"
    )
}
