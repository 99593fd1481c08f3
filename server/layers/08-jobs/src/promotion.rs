//! `--auto-membership`: a learner asks for its vote until it has caught up.

use std::time::Duration;

use base::shutdown::stopped;
use node::{Node, cluster};
use observe::repeats::Repeats;
use proto::etcdserverpb as pb;
use tokio::sync::watch;
use tracing::warn;

/// The pause after a refusal.
const PAUSE: Duration = Duration::from_secs(1);
/// The same refusal is logged at most once in this time.
const REPEAT: Duration = Duration::from_secs(60);

/// Ends when this member is a voter. Its state must contain the member already.
pub async fn run(node: Node, mut stop: watch::Receiver<bool>) {
    let id = node.member_id();
    let logged = Repeats::every(REPEAT);
    let asking = async {
        while node.reader().members().iter().any(|member| member.id == id && member.is_learner) {
            if let Err(failure) = cluster::promote(&node, pb::MemberPromoteRequest { id }).await
                && logged.allow(&failure.to_string())
            {
                warn!(%failure, "this learner has no vote yet; trying again");
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = asking => {}
        () = stopped(&mut stop) => {}
    }
}
