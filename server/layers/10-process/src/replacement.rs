//! A member with a damaged log gets a new id (`docs/internals/decisions/0031-repairs.md`).
//!
//! ```text
//!   the start is refused ─► the leader removes the old id ─► the files are set aside ─► the leader adds a new id
//! ```
//!
//! Invariants
//!  1. The damaged log may lack a vote or an acknowledged entry, so Raft never runs under the old id.
//!  2. The files stay as they are until a majority has committed the removal. Such a majority has each committed entry.
//!  3. The member joins only the cluster that has removed it. It never founds one.

use anyhow::{Context, anyhow, bail, ensure};
use config::Config;
use datadir::url::Url;
use datadir::{Cause, DataDir, Founding, IF_MAJORITY_LOST, Identity, Rejoin, Repairs};
use diagnosis::GUIDES;
use futures::future::join_all;
use mutants::Rule;
use net::dial::Dialer;
use observe::repeats::Repeats;
use proto::peer::{Method, RetireRequest};
use recovery::{Covered, NeedsNewId};
use tokio::time::sleep;
use tracing::{error, warn};

use super::auto_membership::rivals::ask;
use super::auto_membership::{PAUSE, REPEAT};
use super::bootstrap::RunningCluster;
use super::join::{Joiner, Leader, join};
use super::parts::with_advice;

/// Gives up the id of a member whose start was refused: asks the leader to remove the id until that succeeds, and then
/// marks the directory as replaced. The caller opens the directory again, which moves the old files aside.
///
/// # Errors
/// Returns `refusal` if a new id would not cure its cause, or if `allow` forbids a new id. Also fails if the mark cannot
/// be written.
pub(super) async fn retire(
    config: &Config,
    dir: DataDir,
    repairs: &Repairs,
    refusal: anyhow::Error,
    dialer: &Dialer,
) -> anyhow::Result<()> {
    let (Some(NeedsNewId { history, .. }), Some(founding)) = (refusal.downcast_ref(), dir.founding()) else {
        return Err(with_advice(refusal));
    };
    let Identity { member_id, .. } = founding.identity;
    let places = dir.places();
    let covered = Covered::read(&places.member, member_id);
    let mut rejoin = as_stored(config, founding, covered.as_ref(), format!("{refusal:#}"));
    if let Err(obstacle) = allow(config, founding, covered.as_ref(), &rejoin, repairs) {
        let others =
            if rejoin.peer_urls.is_empty() { String::new() } else { format!("; {IF_MAJORITY_LOST}") };
        return Err(with_advice(anyhow!("{refusal:#}; it does not repair itself: {obstacle}{others}")));
    }
    error!(reason = rejoin.reason, "this member's data is damaged: it asks the others for a new id");
    let request = RetireRequest { member_id, history: Some(history.clone()) };
    let logged = Repeats::every(REPEAT);
    let salvage = places.salvage_command();
    while let Err(obstacle) = remove(config, &dir, &mut rejoin, &request, dialer).await {
        if mutants::breaks(Rule::RetireFirst) {
            break;
        }
        let obstacle = format!("{obstacle:#}");
        if logged.allow(&obstacle) {
            warn!(
                "this member has not repaired itself: {obstacle}; if the others serve the data that counts, replace this member, see {GUIDES}/server/docs/runbooks.md#replace-a-dead-member; {IF_MAJORITY_LOST}; if it has the last copy, stop it and run `{salvage}`"
            );
        }
        sleep(PAUSE).await;
    }
    dir.mark_replaced(&rejoin)
}

/// Returns when the cluster has added this member again.
pub(super) async fn rejoin(config: &Config, dir: &DataDir, rejoin: &Rejoin, dialer: &Dialer) -> Founding {
    let logged = Repeats::every(REPEAT);
    loop {
        let joiner = Joiner {
            urls: rejoin.own_urls.clone(),
            // With `--auto-membership`, a former voter also joins as a learner, and later asks for its own promotion.
            is_learner: rejoin.is_learner || config.flags.auto_membership,
            was_removed: true,
        };
        let joined = async { join(config, &find(rejoin, dialer).await?, dialer, joiner).await };
        let obstacle = match joined.await {
            Ok(founding) => return founding,
            Err(obstacle) => format!("{obstacle:#}"),
        };
        if logged.allow(&obstacle) {
            let old_files = dir.replaced().display().to_string();
            warn!(old_files, "this member has given up its id, and waits for a new one: {obstacle}");
        }
        sleep(PAUSE).await;
    }
}

/// The member and its peers, as its files and flags know them.
fn as_stored(config: &Config, founding: &Founding, covered: Option<&Covered>, reason: String) -> Rejoin {
    let Identity { cluster_id, member_id } = founding.identity;
    let nodes = covered.map(Covered::nodes).unwrap_or_default();
    let own = nodes.iter().find(|node| node.id == member_id);
    let own_urls = own.map_or_else(|| config.peer_urls(), |own| own.peer_urls.clone());
    let configured = config.initial_cluster.iter().flat_map(|(_, urls)| urls.iter().map(Url::to_string));
    let first = founding.founders.iter().chain(&founding.peers).map(|member| &member.peer_urls);
    let stored = nodes.iter().map(|node| &node.peer_urls).chain(first.filter(|_| covered.is_none()));
    let mut peer_urls: Vec<String> = stored.flatten().cloned().chain(configured).collect();
    peer_urls.retain(|url| !own_urls.contains(url) && !config.peer_urls().contains(url));
    peer_urls.sort();
    peer_urls.dedup();
    Rejoin { cluster_id, is_learner: own.is_some_and(|own| own.learner), own_urls, peer_urls, reason }
}

/// Returns true if the operator has asked for a repair with a new id, by a flag or by `etcdutl repair`.
pub(super) fn is_wanted(config: &Config, repairs: &Repairs) -> bool {
    config.flags.auto_membership || repairs.is_requested()
}

/// Checks that this member may get a new id. The error names the obstacle.
fn allow(
    config: &Config,
    founding: &Founding,
    covered: Option<&Covered>,
    rejoin: &Rejoin,
    repairs: &Repairs,
) -> anyhow::Result<()> {
    ensure!(!config.flags.force_new_cluster, "--force-new-cluster is set");
    let is_alone = covered.is_some_and(|covered| covered.nodes().len() < 2);
    ensure!(!is_alone && !rejoin.peer_urls.is_empty(), "it is the only member");
    ensure!(
        !founding.follows_etcd || covered.is_some(),
        "a member of a mixed cluster must be replaced by hand"
    );
    let command = format!("`{}` allows one repair, with a new id", repairs.places().repair_command());
    ensure!(is_wanted(config, repairs), "it has no --auto-membership; {command}");
    repairs.allow(Cause::LostLog).map_err(|forbidden| anyhow!("{forbidden}; {command}"))
}

/// Asks the leader to remove this member. First updates the role and the URLs in `rejoin` from the cluster's member list.
async fn remove(
    config: &Config,
    dir: &DataDir,
    rejoin: &mut Rejoin,
    request: &RetireRequest,
    dialer: &Dialer,
) -> anyhow::Result<()> {
    dir.check_replaceable()?;
    let (own, others): (Vec<_>, Vec<_>) =
        find(rejoin, dialer).await?.members.into_iter().partition(|member| member.id == request.member_id);
    if let Some(own) = own.into_iter().next() {
        rejoin.is_learner = own.is_learner;
        rejoin.own_urls = own.peer_urls;
    }
    for url in others.iter().flat_map(|member| &member.peer_urls) {
        if !rejoin.peer_urls.contains(url) {
            rejoin.peer_urls.push(url.clone());
        }
    }
    let leader =
        Leader { cluster_id: rejoin.cluster_id, among: &others, dialer, limit: config.request_timeout() };
    leader.call(Method::MemberRetire, request.clone()).await.context("the others do not remove it")
}

/// Asks all known peers for their member lists. Among the peers with the cluster id of `rejoin`, the one whose log ends
/// latest decides.
async fn find(rejoin: &Rejoin, dialer: &Dialer) -> anyhow::Result<RunningCluster> {
    let answers = join_all(rejoin.peer_urls.iter().map(|url| ask(url, dialer))).await.into_iter().flatten();
    match answers.max_by_key(|cluster| (cluster.cluster_id == rejoin.cluster_id, cluster.log_end)) {
        Some(cluster) if cluster.cluster_id == rejoin.cluster_id => Ok(cluster),
        Some(cluster) => bail!("the other members belong to another cluster, {:x}", cluster.cluster_id),
        None => bail!("no other member answers"),
    }
}
