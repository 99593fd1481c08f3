//! Notices a start on the data directory of another member.
//!
//! A copy of a running member's directory votes under that member's id, but lacks its later writes. So it can elect a
//! leader that lacks them too. In etcd, such a copy panics at the leader's next heartbeat. A directory that was only moved
//! or swapped has no twin, and starts as in etcd.

use anyhow::bail;
use config::Config;
use diagnosis::GUIDES;
use futures::future::join_all;
use net::dial::Dialer;
use raft::transport::http::Cluster;
use tokio::time::timeout;
use tracing::warn;

use super::{PeerView, bootstrap};

/// Warns if `--name` is the name of another member. Fails if the owner of the directory also answers at its peer URL.
/// This process must not answer its peers yet, or it could take itself for the owner.
pub(super) async fn check(cluster: &PeerView, config: &Config, dialer: &Dialer) -> anyhow::Result<()> {
    let own = cluster.node.member_id();
    let name = &config.flags.name;
    let members = cluster.members();
    let Some(named) = members.iter().find(|member| member.id != own && member.name == *name) else {
        return Ok(());
    };
    let data_dir = config.data_dir.display();
    warn!(
        %data_dir,
        "this is the data directory of member {own:x}, but {name} is the name of member {:x}: check --data-dir and --name",
        named.id
    );
    let urls = members.iter().filter(|member| member.id == own).flat_map(|member| &member.peer_ur_ls);
    let twins = urls.map(|url| async move { is_twin_at(url, cluster, dialer).await.then_some(url) });
    if let Some(url) = join_all(twins).await.into_iter().flatten().next() {
        bail!(
            "{data_dir} is a copy of the data directory of member {own:x}, which runs at {url}: start {name} on its own directory; if that is lost, see {GUIDES}/server/docs/runbooks.md#replace-a-dead-member"
        );
    }
    Ok(())
}

/// Returns true if a process with this member's id answers at the URL.
async fn is_twin_at(url: &str, cluster: &PeerView, dialer: &Dialer) -> bool {
    let answer = timeout(dialer.request_time(), bootstrap::fetch_members_from(url, dialer)).await;
    let Ok(Ok(other)) = answer else { return false };
    other.cluster_id == cluster.id() && other.member_id == cluster.member_id()
}
