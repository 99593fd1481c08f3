//! On a member that follows etcd: compares the keys and the members with etcd's.
//!
//! etcd reads its whole database for a hash, and applies no writes meanwhile. So the pause grows with the database, the
//! followers take turns, and the leader is asked only if they disagree or do not answer. `chance.rs` spares etcd
//! this work for a large database.
//!
//! A difference ends only this member. It must show several times in a row, and with each voter that answers: a single
//! member of etcd can be behind, or be wrong itself. A voter goes on unless a majority runs etcd: otherwise one wrong etcd
//! could end the quorum. When no voter runs etcd, the member compares itself with the other voters, and only reports a difference.

mod chance;

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, ensure};
use base::clock::unix_time;
use base::shutdown::stopped;
use node::Node;
use node::insight::INSIGHT;
use node::peers::calls;
use numbering::LogIndex;
use observe::repeats::Repeats;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::peer::Method;
use raft::etcd::Etcd;
use state::HashKv;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info, warn};

use super::data_check::Settings;

/// The shortest pause between two comparisons.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// A database that needs a longer pause is large.
const PAUSE_OF_LARGE: Duration = Duration::from_secs(64);
/// The time for a hash of etcd's. It is enough for 8 GB from a disk that reads 15 MB in a second.
const HASH_TIME_MAX: Duration = Duration::from_secs(600);
/// The leader asks for the rows at a marker within this time.
const MARKER_TIME: Duration = Duration::from_secs(60);
/// A difference or a failure counts only after this many others in a row.
const DIFFERENCES_MIN: usize = 3;

static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));

/// Compares until `stop` is true, or the adoption is finished.
pub async fn run(node: Node, settings: Settings, mut stop: watch::Receiver<bool>) {
    let Some(etcd) = node.raft().adapter().filter(|etcd| !etcd.is_finished()) else { return };
    tokio::select! {
        never = compare_regularly(&node, etcd, settings.rate), if !settings.interval.is_zero() => match never {},
        never = drop_old_markers(&node) => match never {},
        () = etcd.finished() => {}
        () = stopped(&mut stop) => {}
    }
}

/// Frees the rows that this member has kept for a last step that did not come.
async fn drop_old_markers(node: &Node) -> Infallible {
    loop {
        let applied = node.status().applied;
        sleep(MARKER_TIME).await;
        node.reader().drop_marked_until(applied);
    }
}

/// etcd reads `rate` bytes in a second for this, on average.
async fn compare_regularly(node: &Node, etcd: &Etcd, rate: u64) -> Infallible {
    let mut turn = 0;
    let mut differences = 0;
    let mut failures = 0;
    let mut compared = LogIndex::NONE;
    loop {
        let (voters, are_etcd) = voters(node, etcd, differences > 0);
        if !are_etcd && voters.is_empty() {
            INSIGHT.following.lock().difference.clear();
        }
        if voters.is_empty() || node.status().applied == compared || node.linearizable_view().await.is_err() {
            sleep(PAUSE_MIN / 4).await;
            continue;
        }
        let mut pause = Duration::from_secs(node.reader().bytes_in_use().unsigned_abs() / rate.max(1));
        // Only new hashes confirm a difference: the stored one follows other rules if no key is left.
        let stored = if are_etcd && pause > PAUSE_OF_LARGE && differences == 0 {
            chance::stored_hash(node).await
        } else {
            None
        };
        turn += 1;
        let leader = node.status().leader;
        // A follower may not have applied the last compaction.
        let voter = if stored.is_some() && etcd.runs_etcd(leader) == Some(true) {
            leader
        } else {
            voters[turn % voters.len()]
        };
        let applied = node.status().applied;
        // etcd answers from its memory for a revision to which it has compacted. That can be 0, or the current one.
        let revision = if failures % 2 == 0 { 0 } else { node.revision() };
        let result = compare(node, etcd, voter, revision, stored).await;
        failures = if result.is_err() { failures + 1 } else { 0 };
        match result {
            Ok(Ok(revision)) => {
                differences = 0;
                compared = applied;
                let mut report = INSIGHT.following.lock();
                report.difference.clear();
                report.same_revision = revision;
                report.same_unix_seconds = unix_time().as_secs();
                if are_etcd && LOGGED.allow("same") {
                    info!(revision, "this member has the same data as etcd");
                }
            }
            Ok(Err(difference)) if differences >= DIFFERENCES_MIN.max(voters.len()) => {
                if are_etcd && (node.status().is_learner || 2 * voters.len() > node.raft().voters().len()) {
                    etcd.give_up(&difference)
                }
                if LOGGED.allow("difference") {
                    error!(difference, "this member or the others have wrong data: run `etcdctl doctor`");
                }
                INSIGHT.following.lock().difference = difference;
            }
            Ok(Err(difference)) => {
                warn!(
                    remote_peer_id = format!("{voter:x}"),
                    difference, "a comparison with etcd failed: repeating it"
                );
                differences += 1;
                pause = PAUSE_MIN;
            }
            Err(error) if failures > DIFFERENCES_MIN && LOGGED.allow("failure") => {
                warn!(error = format!("{error:#}"), failures, "cannot compare this member with etcd");
            }
            Err(error) => debug!(error = format!("{error:#}"), "cannot compare this member with etcd"),
        }
        sleep(pause.max(PAUSE_MIN)).await;
    }
}

/// The voters that run etcd, and `true`. Without such voters: the other ones. Only those that answer count, and the leader only
/// if necessary.
fn voters(node: &Node, etcd: &Etcd, with_leader: bool) -> (Vec<u64>, bool) {
    let silent = node.raft().silent_peers();
    let leader = node.status().leader;
    let members = node.reader().members().into_iter().filter(|member| !member.is_learner);
    let mut voters: Vec<u64> = members.map(|member| member.id).collect();
    let are_etcd = voters.iter().any(|id| etcd.runs_etcd(*id) == Some(true));
    voters.retain(|id| etcd.runs_etcd(*id) == Some(are_etcd) && silent.iter().all(|(peer, _)| peer != id));
    if voters.len() > 1 && !with_leader {
        voters.retain(|id| *id != leader);
    }
    (voters, are_etcd)
}

/// Looks for the results of settings that differ from etcd's.
async fn other_settings(node: &Node, etcd: &Etcd) -> anyhow::Result<Option<String>> {
    let ids = || node.reader().members().iter().map(|member| member.id).collect::<Vec<_>>();
    let before = ids();
    let members = timeout(node.settings().request_timeout(), etcd.member_ids(node.status().leader)).await??;
    node.linearizable_view().await?;
    if members != before && before == ids() {
        return Ok(Some(format!(
            "etcd has the members {members:x?}, and this member knows {before:x?}: --max-learners must be the same"
        )));
    }
    // The election timeout decides about the shortest lease.
    let Some(own) = node.reader().leases().into_iter().min_by_key(|lease| lease.ttl) else { return Ok(None) };
    let theirs =
        calls::lease_time_to_live(node, &pb::LeaseTimeToLiveRequest { id: own.id.get(), keys: false })
            .await?
            .granted_ttl;
    node.linearizable_view().await?;
    let is_same_lease = node.reader().lease(own.id).is_some_and(|now| now.granted_at == own.granted_at);
    // etcd's members tolerate this among themselves too.
    if is_same_lease && theirs != own.ttl && LOGGED.allow("lease") {
        warn!(
            "the lease {:x} has {theirs} seconds on the leader, and {} here: give all members the same --election-timeout",
            own.id, own.ttl
        );
    }
    Ok(None)
}

/// Returns the revision at which the data is the same, or the difference. Revision 0 is the voter's current one.
/// `stored` replaces the revision, and this member's hash.
async fn compare(
    node: &Node,
    etcd: &Etcd,
    voter: u64,
    revision: i64,
    stored: Option<HashKv>,
) -> anyhow::Result<Result<i64, String>> {
    if !node.is_leader()
        && let Some(difference) = other_settings(node, etcd).await?
    {
        return Ok(Err(difference));
    }
    let revision = stored.as_ref().map_or(revision, |own| own.hash_revision);
    let (theirs, whose) = if etcd.runs_etcd(voter) == Some(true) {
        (timeout(HASH_TIME_MAX, etcd.hash(voter, revision)).await??, "etcd's")
    } else {
        let request = pb::HashKvRequest { revision }.encode_to_vec().into();
        (Message::decode(node.raft().call(voter, Method::HashKv, request).await?)?, "the other voters'")
    };
    let revision = theirs.hash_revision;
    if node.linearizable_view().await?.revision() >= revision {
        let own = match stored {
            Some(own) => own,
            None => node
                .read_whole(move |reader| reader.hash_kv(revision))
                .await?
                .context("this member's hash")?,
        };
        ensure!(own.compact_revision == theirs.compact_revision, "a compaction came in between");
        if own.hash == theirs.hash {
            return Ok(Ok(revision));
        }
    }
    Ok(Err(match INSIGHT.following.lock().same_revision {
        0 => format!("this member's data differs from {whose} at revision {revision}"),
        same => format!(
            "this member's data differs from {whose} at revision {revision}; it was the same at revision {same}"
        ),
    }))
}
