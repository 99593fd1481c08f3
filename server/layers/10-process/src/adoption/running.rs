//! Replaces one member of a cluster that still speaks etcd's protocol.

use std::sync::Arc;

use adoption::{has_users_enabled, replace};
use anyhow::{Context, ensure};
use config::Config;
use datadir::{DataDir, EtcdFiles};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use net::dial::Dialer;
use proto::command::EtcdEntry;
use raft::etcd::{Release, releases};
use snapshot::bbolt::Database;
use snapshot::directory::Roster;
use start::Cluster;
use tokio::time::{Duration, Instant, timeout_at};

use crate::census::cluster_at;
use crate::parts::etcd_rules;
use crate::waiting::{PAUSE, blocking};

/// The release whose rules this member takes. `None`: the cluster has stopped as a whole.
///
/// # Errors
/// When this member cannot vote beside the running members.
pub(super) async fn release(
    left: &EtcdFiles,
    config: &Config,
    dialer: &Dialer,
) -> anyhow::Result<Option<Release>> {
    let flags = &config.flags;
    let own = &left.restored;
    let urls =
        own.members.iter().filter(|member| member.id != own.member_id).flat_map(|member| &member.peer_urls);
    let is_restored = left.log_end.is_none();
    let election = Duration::from_millis(config.flags.election_timeout);
    // A restore seldom happens during a move, so a lost host delays it less.
    let patience = if is_restored { election } else { dialer.request_time() };
    let running = running(urls, own.cluster_id, [patience, election], dialer).await;
    let has_moved = running.iter().any(|(_, cluster)| !cluster.is_of_etcd);
    if flags.adopt_reversibly {
        ensure!(!has_moved, "the other members have left etcd for good: start with --adopt");
        ensure!(!flags.force_new_cluster, "--force-new-cluster cannot be undone: start with --adopt");
    } else if has_moved || flags.force_new_cluster || running.is_empty() {
        return Ok(None);
    }
    ensure!(
        flags.adopt || flags.adopt_reversibly,
        "another member of the restored cluster speaks etcd's protocol: if it was restored too, start with --adopt-reversibly; otherwise stop it"
    );
    let releases = releases(running.iter().map(|(url, _)| *url), dialer).await?;
    let image = Database::open(&left.db)?;
    let version = Roster::read(&image)?.version.filter(|version| version != "3.0.0");
    // A snapshot may come from before an upgrade.
    let version = version.filter(|_| !is_restored || releases.is_empty());
    let of_cluster = version.as_deref().map(Release::of_cluster).transpose()?;
    let lowest = releases.iter().min().copied().or(of_cluster);
    let lowest = lowest.context("the cluster has no version yet: run etcd on all members first")?;
    ensure!(
        releases.iter().chain(&of_cluster).all(|release| release.minor == lowest.minor),
        "an upgrade from etcd {lowest} is under way: complete it first"
    );
    lowest.check_voting(has_users_enabled(&image)?)?;
    Ok(Some(lowest))
}

/// The members of this cluster that answer. A lost host delays this by `first`, or after the first answer by `later`.
async fn running<'a>(
    urls: impl Iterator<Item = &'a String>,
    cluster_id: u64,
    [first, later]: [Duration; 2],
    dialer: &Dialer,
) -> Vec<(&'a String, Cluster)> {
    let mut answers: FuturesUnordered<_> =
        urls.map(async |url| (url, cluster_at(url, dialer).await)).collect();
    let mut running = Vec::new();
    let mut until = Instant::now() + first;
    while let Ok(Some((url, answer))) = timeout_at(until, answers.next()).await {
        if let Some(cluster) = answer.ok().filter(|cluster| cluster.id == cluster_id) {
            running.push((url, cluster));
            until = until.min(Instant::now() + later);
        }
    }
    running
}

/// Returns once [`release`] finds a running member. The others may have been out of reach, or restarting.
pub(super) async fn appears(left: &EtcdFiles, config: &Config, dialer: &Dialer) {
    while !matches!(release(left, config, dialer).await, Ok(Some(_))) {
        tokio::time::sleep(PAUSE).await;
    }
}

/// Converts the directory.
pub(super) async fn take_place(
    dir: DataDir,
    left: Arc<EtcdFiles>,
    config: &Config,
    Release { minor, patch }: Release,
) -> anyhow::Result<()> {
    let rules = EtcdEntry { minor, patch, ..etcd_rules(config) };
    blocking(move || replace(&dir, &left, &rules)).await.context("cannot take the place of etcd")
}
