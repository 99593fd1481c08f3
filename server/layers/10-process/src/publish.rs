//! Publishes the member's name and client URLs in the log.

use std::time::Duration;

use base::error::Unavailable;
use config::Config;
use jobs::cluster_version;
use node::{Encoded, Node};
use observe::repeats::Repeats;
use proto::command::MemberAttributes;
use proto::command::command::Op;
use tracing::{info, warn};

/// The pause after a failed proposal. There may be no leader yet.
const PAUSE: Duration = Duration::from_millis(50);
/// The same failure is logged at most once in this time.
const REPEAT: Duration = Duration::from_secs(60);

/// Proposes the name and the client URLs, and retries until this member has applied them.
pub async fn publish(node: &Node, config: &Config) {
    if let Some(import) = node.import() {
        super::systemd::wait_for(import).await;
    }
    // Others conclude from the URLs that this member has a history.
    node.raft().ancestry().until_stored().await;
    let attributes = MemberAttributes {
        member_id: node.member_id(),
        name: config.flags.name.clone(),
        client_urls: config.client_urls(),
    };
    let local_member_id = format!("{:x}", node.member_id());
    let attributes = Encoded::new(Op::MemberAttributes(attributes));
    let logged = Repeats::every(REPEAT);
    let propose = async || {
        node.raft().fence().until_stuck(false).await;
        node.propose(attributes.clone()).await
    };
    while let Err(failure) = propose().await {
        // A received state also ends the wait in this way.
        if failure != Unavailable::LeaderChanged.into() && logged.allow(&failure.to_string()) {
            warn!(local_member_id, %failure, "failed to publish local member to cluster through raft");
        }
        tokio::time::sleep(PAUSE).await;
    }
    info!(local_member_id, "published local member to cluster through raft");
    node.raft().forget_first_peers();
    // The first client must already find the limits. After a failure, a regular task tries again and logs the reason.
    node.publish_prefix_limits().await.ok();
    // A single member decides the cluster version now, so that the first client already sees it.
    if node.reader().members().len() == 1 {
        cluster_version::decide(node, &[]).await;
    }
}
