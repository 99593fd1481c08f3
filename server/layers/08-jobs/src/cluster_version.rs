//! Decides the cluster version: the version whose features all members have.
//!
//! A new cluster has 3.0.0 until all members have reported their versions. The
//! leader then raises it to the lowest of them. It lowers the cluster version only
//! for a requested downgrade ([`node::cluster::downgrade`]), by one minor version. It
//! ends the downgrade when all members run the target version.

use std::time::Duration;

use base::shutdown::stopped;
use bytes::Bytes;
use config::help::ETCD_VERSION;
use config::version::Version;
use futures::future::join_all;
use net::dial::Dialer;
use node::cluster::downgrade;
use node::{Encoded, Node};
use observe::repeats::{Repeats, without_current_time};
use prost::Message;
use proto::command::ClusterVersion;
use proto::command::command::Op;
use proto::etcdserverpb as pb;
use proto::peer::Method;
use serde::Deserialize;
use state::Reader;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, timeout};
use tracing::{error, info, warn};

/// The interval at which the leader asks for the members' versions.
const ROUND: Duration = Duration::from_secs(4);
/// The leader asks an unreachable member again in each round, but logs the same error at most once in this time.
static LOGGED: Repeats = Repeats::every(Duration::from_secs(600));
/// The interval when the check for the end of a downgrade is off.
const NEVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Logs a downgrade, if it is enabled.
pub fn log_downgrade(reader: &Reader) {
    let downgrade = reader.downgrade();
    if downgrade.enabled {
        warn!(
            "target-cluster-version" = downgrade.target_version,
            "current-server-version" = ETCD_VERSION,
            "cluster is downgrading to target version"
        );
    }
}

/// While this member leads, decides the cluster version: at once, and then in each round. `downgrade_interval` is the
/// interval at which it checks whether a downgrade has ended; `None`: never.
pub async fn run(
    node: Node,
    dialer: Dialer,
    downgrade_interval: Option<Duration>,
    mut stop: watch::Receiver<bool>,
) {
    let mut status = node.raft().status_watch();
    let mut ticks = tokio::time::interval(ROUND);
    let interval = downgrade_interval.unwrap_or(NEVER);
    let mut downgrade_ticks = tokio::time::interval_at(Instant::now() + interval, interval);
    for interval in [&mut ticks, &mut downgrade_ticks] {
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    }
    let mut storage = node.reader().storage_version();
    let mut led = false;
    loop {
        let mut checks_downgrade = false;
        tokio::select! {
            _ = ticks.tick() => {}
            _ = downgrade_ticks.tick() => checks_downgrade = true,
            changed = status.wait_for(|status| (status.leader == node.member_id()) != led) => {
                if changed.is_err() {
                    return;
                }
                led = !led;
            }
            () = stopped(&mut stop) => return,
        }
        // A new leader may not have applied all changes of the membership. This read waits for them.
        if node.is_leader() && !is_settled(&node) && node.linearizable_view().await.is_ok() {
            match checks_downgrade {
                true => end_downgrade(&node, &dialer).await,
                false => decide(&node, &versions(&node, &dialer).await).await,
            }
        }
        log_storage_version(&node, &mut storage);
    }
}

/// Returns true if no version of another member could change that of the cluster. Each question would cost a TLS handshake.
fn is_settled(node: &Node) -> bool {
    let current = node.reader().cluster_version().as_deref().and_then(Version::parse);
    !node.reader().downgrade().enabled && current.is_some() && current >= node.version_to_offer(current)
}

/// The versions of the other members; `None` for a member that did not report it.
async fn versions(node: &Node, dialer: &Dialer) -> Vec<Option<Version>> {
    let others: Vec<pb::Member> =
        node.reader().members().into_iter().filter(|member| member.id != node.member_id()).collect();
    let version = async |member| match fetch_version(member, dialer).await {
        None => call_for_version(node, member.id).await,
        version => version,
    };
    join_all(others.iter().map(version)).await
}

/// Asks over the connections of consensus. They also reach a member that this one cannot connect to.
async fn call_for_version(node: &Node, member: u64) -> Option<Version> {
    let status = node.raft().call(member, Method::Status, Bytes::new()).await.ok()?;
    Version::parse(&pb::StatusResponse::decode(status).ok()?.version)
}

/// Proposes a new cluster version, if the other members' versions require a change.
pub async fn decide(node: &Node, others: &[Option<Version>]) {
    let current = node.reader().cluster_version().as_deref().and_then(Version::parse);
    let Some(own) = node.version_to_offer(current) else { return };
    let lowest = others.iter().copied().try_fold(own, |lowest, other| Some(lowest.min(other?)));
    let downgrade = node.reader().downgrade();
    let target = downgrade.enabled.then(|| Version::parse(&downgrade.target_version)).flatten();
    let version = match next_version(current, lowest, target) {
        Ok(Some(version)) => version,
        Ok(None) => return,
        Err(InvalidTarget) => {
            return error!(
                "downgrade-target" = downgrade.target_version,
                "cluster-version" = ?current,
                "minimal-server-version" = ?lowest,
                error = "invalid downgrade target",
                "Failed to monitor cluster version"
            );
        }
    };
    match current {
        None => info!("cluster-version" = version.short(), "setting up initial cluster version using v3 API"),
        Some(from) => {
            info!(from = from.short(), to = version.short(), "updating cluster version using v3 API");
        }
    }
    let command = Encoded::new(Op::ClusterVersion(ClusterVersion { version: version.to_string() }));
    match node.propose(command).await {
        Ok(_applied) => info!("cluster-version" = version.short(), "cluster version is updated"),
        Err(failure) => warn!(%failure, "failed to update cluster version"),
    }
}

/// The target of a downgrade must be one minor version below the cluster version, and below the lowest version of all
/// members.
#[derive(Debug, PartialEq, Eq)]
struct InvalidTarget;

/// The new cluster version; `None` if it stays the same. `lowest` is the lowest version of all members, if all of them
/// are known, and `target` the target of an enabled downgrade.
fn next_version(
    current: Option<Version>,
    lowest: Option<Version>,
    target: Option<Version>,
) -> Result<Option<Version>, InvalidTarget> {
    let Some(current) = current else {
        return Ok(Some(lowest.unwrap_or(Version::FIRST)));
    };
    let Some(lowest) = lowest else { return Ok(None) };
    match target {
        Some(target) if target == current => Ok(None),
        Some(target) if [current, lowest].iter().all(|version| version.one_below() == Some(target)) => {
            Ok(Some(target))
        }
        Some(_) => Err(InvalidTarget),
        None => Ok((current < lowest && current.major == lowest.major).then_some(lowest)),
    }
}

/// Ends a downgrade once all members run its target version.
async fn end_downgrade(node: &Node, dialer: &Dialer) {
    let downgrade = node.reader().downgrade();
    let Some(target) = downgrade.enabled.then(|| Version::parse(&downgrade.target_version)).flatten() else {
        return;
    };
    if Version::own() != target || versions(node, dialer).await.iter().any(|other| *other != Some(target)) {
        return;
    }
    info!("cluster-version" = downgrade.target_version, "the cluster has been downgraded");
    if let Err(failure) = downgrade::cancel(node).await {
        warn!(%failure, "failed to cancel downgrade");
    }
}

/// Logs a new version of the storage. During a downgrade, the target version can then replace this member.
fn log_storage_version(node: &Node, before: &mut Option<String>) {
    let now = node.reader().storage_version();
    if now == *before {
        return;
    }
    if let Some(version) = &now {
        info!("new-storage-version" = version, "updated storage version");
        let downgrade = node.reader().downgrade();
        if downgrade.enabled {
            info!(
                "target-version" = downgrade.target_version,
                "server-version" = ETCD_VERSION,
                "The server is ready to downgrade"
            );
        }
    }
    *before = now;
}

#[derive(Deserialize)]
struct Versions {
    etcdserver: String,
}

async fn fetch_version(member: &pb::Member, dialer: &Dialer) -> Option<Version> {
    let log_failure = |url: &str, error: &str| {
        let remote_member_id = format!("{:x}", member.id);
        if LOGGED.allow(&format!("{remote_member_id} {url} {}", without_current_time(error))) {
            warn!(address = url, remote_member_id, error, "failed to reach the peer URL");
        }
    };
    for url in &member.peer_ur_ls {
        match timeout(dialer.request_time(), dialer.get(url, "/version")).await {
            Ok(Ok(got)) => {
                let versions: Option<Versions> = serde_json::from_slice(got.body()).ok();
                if let Some(version) = versions.and_then(|versions| Version::parse(&versions.etcdserver)) {
                    return Some(version);
                }
            }
            Ok(Err(error)) => log_failure(url, &format!("{error:#}")),
            Err(_elapsed) => log_failure(url, "no answer in time"),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_version_follows_the_members_and_downgrades() {
        let of = |text: &str| Version::parse(text);
        let cases = [
            // Cluster version, lowest version of the members, target of a downgrade: new cluster version.
            ("", "", "", Ok("3.0.0")),
            ("", "3.7.3", "", Ok("3.7.0")),
            ("3.0.0", "", "", Ok("")),
            ("3.0.0", "3.7.3", "", Ok("3.7.0")),
            ("3.7.0", "3.7.3", "", Ok("")),
            ("3.7.0", "3.6.0", "", Ok("")),
            ("3.7.0", "4.0.0", "", Ok("")),
            ("3.7.0", "3.7.3", "3.6.0", Ok("3.6.0")),
            ("3.7.0", "", "3.6.0", Ok("")),
            ("3.6.0", "3.7.3", "3.6.0", Ok("")),
            ("3.6.0", "3.6.9", "3.6.0", Ok("")),
            // The downgrade was cancelled.
            ("3.6.0", "3.7.3", "", Ok("3.7.0")),
            ("3.6.0", "3.7.3", "3.5.0", Err(InvalidTarget)),
            ("3.7.0", "3.6.0", "3.6.0", Err(InvalidTarget)),
        ];
        for (current, lowest, target, expected) in cases {
            let decided = next_version(of(current), of(lowest), of(target));
            assert_eq!(decided, expected.map(of), "{current} {lowest} {target}");
        }
    }
}
