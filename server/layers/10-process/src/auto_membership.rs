//! `--auto-membership`: a member without data finds out whether to found its cluster, or to join it.
//!
//! ```text
//!   all other members of --initial-cluster would found the same cluster    found it, or restore it
//!   `etcdctl member add` has added it as a voter, and it has never run     join under that id
//!   one of them belongs to a cluster                                       the leader removes any member with this
//!                                                                          member's URL, and adds a learner
//!   otherwise                                                              wait, and ask again
//! ```
//!
//! Invariants
//!  1. A member that does not answer may have data. So a cluster is founded only if all members agree.
//!  2. A member that lost its data also lost its votes. So no id is used again once a client may have been served.
//!  3. A member that was removed never founds a cluster: the data that it has set aside may be the last copy. It does not join
//!     while `etcdctl member keep` holds it off: its pod is about to be deleted, which could then cost the quorum.
//!  4. A directory that was meant for a restore never founds an empty cluster.
//!  5. `--force-new-cluster` may be a mistake. So no member joins a forced one while a third may have the old cluster's data: their
//!     clients would write to a history that the operator then gives up.

pub(super) mod restore;
pub(super) mod rivals;
pub(super) mod scheme;
pub(super) mod survivor;

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use config::Config;
use config::value::ClusterState;
use datadir::url::Url;
use datadir::{DataDir, Founding, Member, Named};
use diagnosis::GUIDES;
use futures::future::join_all;
use net::dial::Dialer;
use observe::repeats::Repeats;
use raft::transport::http::{EMPTY, FOUNDING, PeerHttp};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::bootstrap::{self, RunningCluster};
use super::join::{Joiner, join};

/// The pause between two attempts.
pub(super) const PAUSE: Duration = Duration::from_millis(500);
/// The same reason for waiting is logged at most once in this time.
pub(super) const REPEAT: Duration = Duration::from_secs(60);

/// The first step of a member without data.
pub enum Beginning {
    /// It is a founder of a new cluster, or has joined a running one.
    Member(Founding),
    /// It restores the backup of `--initial-restore`.
    Restore,
}

/// Waits until this member can found its cluster or join it.
///
/// # Errors
/// When the flags contradict each other, or the disk fails.
pub async fn found_or_join(
    config: &Config,
    members: &Named,
    dir: &DataDir,
    dialer: &Dialer,
    http: &PeerHttp,
) -> anyhow::Result<Beginning> {
    let founding = bootstrap::new_founding(config, members).map_err(anyhow::Error::msg)?;
    if restores(config) {
        dir.await_restore()?;
    }
    let obstacle = obstacle(config, dir);
    if obstacle.is_none() {
        http.offer_founding(offer(config, &founding));
    }
    http.set_empty(true);
    let logged = Repeats::every(REPEAT);
    loop {
        match attempt(config, members, &founding, dialer, obstacle.as_deref(), dir.has_set_aside()).await {
            Ok(beginning) => {
                http.set_empty(false);
                return Ok(beginning);
            }
            Err(reason) => {
                let reason = format!("{reason:#}");
                if logged.allow(&reason) {
                    warn!(
                        "this member has no data, and waits: {reason}; see {GUIDES}/server/docs/helm.md#a-volume-is-lost"
                    );
                    if survivor::is_named(config) {
                        warn!("--survivor names this member, which has no data: name a member that has data");
                    }
                }
            }
        }
        sleep(PAUSE).await;
    }
}

fn restores(config: &Config) -> bool {
    !config.flags.initial_restore.is_empty()
}

/// The number on which all founders must agree. A member that would restore never agrees with one that would begin empty.
fn offer(config: &Config, new: &Founding) -> u64 {
    if restores(config) { !new.identity.cluster_id } else { new.identity.cluster_id }
}

/// The reason why this member takes no part in a new cluster.
fn obstacle(config: &Config, dir: &DataDir) -> Option<String> {
    let mark = dir.restore_folder();
    if dir.has_set_aside() {
        Some("the folder member.removed may have the last copy of the data".to_owned())
    } else if config.flags.initial_cluster_state != ClusterState::New {
        Some("--initial-cluster-state=existing forbids a new cluster".to_owned())
    } else if mark.exists() && !restores(config) {
        Some(format!("{} shows an unfinished restore: set --initial-restore again", mark.display()))
    } else {
        None
    }
}

async fn attempt(
    config: &Config,
    members: &Named,
    new: &Founding,
    dialer: &Dialer,
    obstacle: Option<&str>,
    was_removed: bool,
) -> anyhow::Result<Beginning> {
    let others = new.founders.iter().filter(|member| member.id != new.identity.member_id);
    let asked = others.map(|member| async move { (member, ask(member, offer(config, new), dialer).await) });
    let mut missing = Vec::new();
    let mut running = Vec::new();
    for (member, answer) in join_all(asked).await {
        match answer {
            Ok(None) => {}
            Ok(Some(cluster)) => running.push(cluster),
            Err(error) => missing.push(format!("{} ({})", member.name, error.root_cause())),
        }
    }
    if running.is_empty() {
        if let Some(obstacle) = obstacle {
            bail!("no other member answers with a cluster, and {obstacle}");
        }
        ensure!(missing.is_empty(), "a new cluster needs all its members, but lacks {}", missing.join(", "));
        if let Some(first) = new.founders.first().filter(|_| restores(config)) {
            ensure!(first.id == new.identity.member_id, "{} restores the backup: read its log", first.name);
            return Ok(Beginning::Restore);
        }
        info!("no member has data: founding a new cluster");
        return Ok(Beginning::Member(new.clone()));
    }
    // The new id needs no leader, which the cluster may lack until this voter runs.
    if !was_removed
        && running.iter().all(|cluster| awaits_voter(config, cluster))
        && let Ok(founding) = bootstrap::create_or_join(config, members, dialer).await
    {
        return Ok(Beginning::Member(founding));
    }
    // This also holds if an old member answers too: its list leads to the forced one.
    for forced in running.iter().filter(|cluster| cluster.is_forced) {
        if let Some(name) = left_behind(new, forced, dialer).await {
            bail!(
                "a member runs with --force-new-cluster, but {name} may still have the data of the old cluster: if the forced \
                 member's data counts, start that member again without the flag; otherwise stop it, start the old members, and run \
                 `etcdctl doctor`"
            );
        }
    }
    // The list of one member may be out of date. And a member that serves no clients may have a rival.
    running.sort_by_key(|cluster| !cluster.is_serving);
    let mut joined = Err(anyhow!("no cluster"));
    for cluster in &running {
        let urls = config.flags.initial_advertise_peer_urls.0.iter().map(Url::to_string).collect();
        joined = join(config, cluster, dialer, Joiner { urls, is_learner: true, was_removed }).await;
        if joined.is_ok() {
            break;
        }
    }
    joined.map(Beginning::Member)
}

/// The name of another configured member that this cluster does not list, and that may have data. `None` also if the operator
/// has chosen the cluster, by adding this member to it.
async fn left_behind<'a>(
    configured: &'a Founding,
    cluster: &RunningCluster,
    dialer: &Dialer,
) -> Option<&'a str> {
    let has_listed_url = |url: &String| cluster.members.iter().any(|listed| listed.has_url(url));
    let is_listed = |member: &Member| member.peer_urls.iter().any(has_listed_url);
    let (own, others): (Vec<_>, Vec<_>) =
        configured.founders.iter().partition(|member| member.id == configured.identity.member_id);
    if own.into_iter().any(is_listed) {
        return None;
    }
    for member in others {
        if !is_listed(member) && !is_empty(&member.peer_urls, dialer).await {
            return Some(&member.name);
        }
    }
    None
}

/// Returns true if `etcdctl member add` has added a voter with this member's URLs, which has never started, and if this member
/// has the flag that the command prints. A member that has joined by itself is a learner until it has published its name.
fn awaits_voter(config: &Config, cluster: &RunningCluster) -> bool {
    let own_urls = config.peer_urls();
    let is_own = |member: &&Member| member.peer_urls.iter().any(|url| own_urls.contains(url));
    let is_new_voter = |member: &Member| !member.is_learner && member.name.is_empty();
    config.flags.initial_cluster_state == ClusterState::Existing
        && cluster.quorate
        && cluster.members.iter().find(is_own).is_some_and(is_new_voter)
}

/// The cluster of another member. `None`: it has no data, and makes the same [`offer`].
async fn ask(member: &Member, offer: u64, dialer: &Dialer) -> anyhow::Result<Option<RunningCluster>> {
    let asking = async |url: &str| {
        let got = dialer.get(url, FOUNDING).await?;
        if !got.status().is_success() {
            return bootstrap::fetch_members_from(url, dialer).await.map(Some);
        }
        ensure!(
            *got.body() == format!("{offer:x}"),
            "it has another --initial-cluster, token or --initial-restore"
        );
        Ok(None)
    };
    let mut answer = Err(anyhow!("it has no URL"));
    for url in &member.peer_urls {
        answer = timeout(2 * dialer.request_time(), asking(url)).await.context("no answer").flatten();
        if answer.is_ok() {
            break;
        }
    }
    answer
}

/// Asks the member at these URLs. Returns true if it answers that it has no data.
pub(super) async fn is_empty(urls: &[String], dialer: &Dialer) -> bool {
    let answers = urls.iter().map(|url| timeout(dialer.request_time(), dialer.get(url, EMPTY)));
    join_all(answers).await.iter().any(|answer| matches!(answer, Ok(Ok(got)) if got.status().is_success()))
}
