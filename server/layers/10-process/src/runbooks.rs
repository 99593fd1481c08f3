//! Starts after a script for etcd has emptied `member/snap` and `member/wal`, or has put a snapshot there
//! (`docs/internals/decisions/0034-snap-and-wal.md`).
//!
//! Invariants
//!  1. A member whose disks may only be unmounted never starts empty, unless an operator has added it under a new id.
//!  2. An emptied member has forgotten its votes, and could vote twice in a term. So it takes its old id again only if no
//!     other member still has data of this cluster.

use anyhow::{Result, bail, ensure};
use config::Config;
use datadir::{DataDir, Emptied, Founding, SnapshotInPlace};
use diagnosis::GUIDES;
use futures::future::join_all;
use net::dial::Dialer;
use observe::repeats::Repeats;
use raft::transport::http::{FOUNDING, PeerHttp};
use recovery::Covered;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::auto_membership::{PAUSE, REPEAT, restore};
use super::bootstrap::fetch_members_from;

/// With `--force-new-cluster`, restores a snapshot that lies at the path of etcd's database.
///
/// # Errors
/// If the snapshot is damaged, or the disk fails.
pub(super) async fn restore_in_place(config: &Config) -> Result<()> {
    let snapshot = SnapshotInPlace::find(&config.data_dir, &config.wal_dir)?;
    let Some(snapshot) = snapshot.filter(|_| config.flags.force_new_cluster) else { return Ok(()) };
    info!(path = %snapshot.path().display(), "the database is a snapshot: restoring it as a cluster of one member");
    let token = &config.flags.initial_cluster_token;
    restore::as_only_member(config, [snapshot.path()], &snapshot.restored()?, token).await?;
    snapshot.install()
}

/// With `--auto-membership`, refuses to start an emptied member whose disks may only be unmounted. The member would
/// otherwise ask the cluster to remove its old id, although its data still exists.
///
/// # Errors
/// If `snap` or `wal` may be on a disk that is not mounted.
pub(super) fn check_mounts_for_pods(config: &Config, dir: &DataDir) -> Result<()> {
    dir.emptied()
        .filter(|_| config.flags.auto_membership)
        .map_or(Ok(()), |emptied| check_mounts(dir, emptied))
}

/// Waits until an emptied member may start with the identity in `new`. To keep its old id, the member needs every other
/// member to answer that it has no old data either. Returns at once if the directory was not emptied.
///
/// # Errors
/// If a disk may only be unmounted. For the old id, also if another member has such data, or `member/covered` is unusable.
pub(super) async fn until_safe_to_begin(
    dir: &DataDir,
    new: &Founding,
    dialer: &Dialer,
    http: &PeerHttp,
) -> Result<()> {
    let Some(emptied) = dir.emptied() else { return Ok(()) };
    let former_id = emptied.former.identity.member_id;
    let has_new_id = new.identity.member_id != former_id;
    // The member joins a running cluster, in which an operator has added it under a new id (invariant 1).
    if has_new_id && new.founders.is_empty() {
        return Ok(());
    }
    check_mounts(dir, emptied)?;
    if has_new_id {
        return Ok(());
    }
    let Some(covered) = Covered::read(&dir.places().member, former_id) else {
        bail!("{}, and the record of its cluster's members is missing; {}", finding(dir), steps());
    };
    let others: Vec<state::Node> = covered.nodes().into_iter().filter(|node| node.id != former_id).collect();
    // Other emptied members wait in the same loop. From now on, this member answers them that it is empty too.
    http.offer_founding(new.identity.cluster_id);
    let logged = Repeats::every(REPEAT);
    loop {
        let answers = join_all(others.iter().map(|other| has_known(other, new, dialer))).await;
        let names = |answer: Option<bool>| {
            let matching = others.iter().zip(&answers).filter(|(_, given)| **given == answer);
            matching.map(|(other, _)| other.peer_urls.join(",")).collect::<Vec<_>>().join(", ")
        };
        let with_data = names(Some(true));
        let silent = names(None);
        ensure!(with_data.is_empty(), "{}, but {with_data} has its data; {}", finding(dir), steps());
        if silent.is_empty() {
            return Ok(());
        }
        if logged.allow(&silent) {
            warn!(
                "{}: it waits until the members at {silent} answer that they are empty too; {}",
                finding(dir),
                steps()
            );
        }
        sleep(PAUSE).await;
    }
}

/// Whether the other member has data from a time in which this one has run. `None`: it does not answer.
async fn has_known(other: &state::Node, new: &Founding, dialer: &Dialer) -> Option<bool> {
    let ask = async |url: &str| {
        if dialer.get(url, FOUNDING).await.ok()?.status().is_success() {
            return Some(false);
        }
        // The other member already runs, but it may have bootstrapped the cluster anew just now.
        let cluster = fetch_members_from(url, dialer).await.ok()?;
        Some(cluster.has_seen_run(new.identity.member_id))
    };
    let answers = other.peer_urls.iter().map(|url| timeout(2 * dialer.request_time(), ask(url)));
    join_all(answers).await.into_iter().find_map(|answer| answer.ok().flatten())
}

fn check_mounts(dir: &DataDir, emptied: &Emptied) -> Result<()> {
    ensure!(
        !emptied.may_be_unmounted,
        "{}, but they may have disks of their own: first check --wal-dir, and that these disks are mounted; {}",
        finding(dir),
        steps()
    );
    Ok(())
}

fn finding(dir: &DataDir) -> String {
    let places = dir.places();
    format!(
        "this member has run before, and {} and {} are empty",
        places.snap().display(),
        places.wal.display()
    )
}

fn steps() -> String {
    format!(
        "if its cluster goes on, remove this member and add it again, see {GUIDES}/server/docs/runbooks.md#replace-a-dead-member; \
         to give up all data of the cluster, stop all members, and move all files out of their data directories"
    )
}
