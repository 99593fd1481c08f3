//! Checks that this member supports the version of the cluster that it joins.

use std::time::Duration;

use anyhow::ensure;
use config::Config;
use config::version::Version;
use datadir::{Founding, Member};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use net::dial::Dialer;
use observe::repeats::Repeats;
use raft::etcd;
use raft::transport::http::DOWNGRADE;
use serde::Deserialize;
use start::{Census, Peer};
use tokio::time::timeout;
use tracing::warn;

/// Checks the versions of the peers with which this member would begin. It changes nothing.
///
/// # Errors
/// With etcd's text, if etcd has the same error.
pub(super) async fn check(
    next: &Founding,
    census: &Census,
    config: &Config,
    dialer: &Dialer,
) -> anyhow::Result<()> {
    if next.follows_etcd {
        // The rules depend on this member's own role too.
        let cluster = census.0.values().find_map(Peer::cluster);
        let members = cluster.map_or(&next.peers, |cluster| &cluster.members);
        return etcd::check_cluster(members, next.identity.member_id, config.flags.max_learners, dialer)
            .await;
    }
    let is_compatible = compatible(&next.peers, dialer, config.request_timeout()).await;
    ensure!(is_compatible, "incompatible with current running cluster");
    Ok(())
}

#[derive(Deserialize)]
struct Versions {
    etcdcluster: String,
}

/// Whether this member supports the version of the cluster. At least one peer must report a supported version, and none
/// an unsupported one.
///
/// During a downgrade only members of the target version may join, and only while the version of the cluster is still
/// one minor version above theirs (etcd 3.7: `allowedVersionRange`).
pub(super) async fn compatible(peers: &[Member], dialer: &Dialer, time_limit: Duration) -> bool {
    let own = Version::own();
    let next = Version { minor: own.minor + 1, ..own };
    let supported = match downgrade_enabled(peers, dialer, time_limit).await {
        true => next..=next,
        false => Version::FIRST..=own,
    };
    let mut answers: FuturesUnordered<_> = peers
        .iter()
        .map(|peer| async move {
            (peer.id, timeout(time_limit, cluster_version(peer, dialer)).await.ok().flatten())
        })
        .collect();
    let mut found = false;
    while let Some((id, version)) = answers.next().await {
        match version {
            None => warn!("remote-member-id" = format!("{id:x}"), "failed to get version"),
            Some(version) if supported.contains(&version) => found = true,
            Some(version) => {
                warn!(
                    "remote-member-id" = format!("{id:x}"),
                    "remote-member-cluster-version" = %version,
                    "cluster version of remote member is not compatible"
                );
                return false;
            }
        }
    }
    found
}

/// Whether a downgrade of the cluster is enabled. The first peer that answers decides; without an answer it is not.
async fn downgrade_enabled(peers: &[Member], dialer: &Dialer, time_limit: Duration) -> bool {
    // The answer needs a leader, and `--auto-membership` asks until there is one.
    static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));
    for url in peers.iter().flat_map(|peer| &peer.peer_urls) {
        match timeout(time_limit, dialer.get(url, DOWNGRADE)).await {
            Ok(Ok(got)) if got.status().is_success() && *got.body() == "true" => return true,
            Ok(Ok(got)) if got.status().is_success() && *got.body() == "false" => return false,
            _ if LOGGED.allow(url) => {
                warn!(address = %format!("{url}{DOWNGRADE}"), "failed to get downgrade enabled status")
            }
            _ => {}
        }
    }
    false
}

async fn cluster_version(peer: &Member, dialer: &Dialer) -> Option<Version> {
    for url in &peer.peer_urls {
        match dialer.get(url, "/version").await {
            Ok(got) => {
                let versions: Versions = serde_json::from_slice(got.body()).ok()?;
                return Version::parse(&versions.etcdcluster);
            }
            Err(error) => {
                warn!(address = %format!("{url}/version"), error = %format!("{error:#}"), "failed to reach the peer URL");
            }
        }
    }
    None
}
