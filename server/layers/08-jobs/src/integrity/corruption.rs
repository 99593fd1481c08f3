//! etcd's corruption checks: they compare one hash of all keys between the members, and report those that differ.
//!
//! ```text
//!   at a start         compares this member with all others; it does not start if its data differs
//!   regularly          compares the leader with all others, at its current revision
//!   after compactions  compares the leader with all others, at the compacted revision
//! ```
//!
//! Hashes can be compared only for the
//! same revision and the same compacted revision.
//!
//! If a check after the start finds a difference, it raises the alarm CORRUPT for
//! the member with the wrong data.

use std::time::Duration;

use anyhow::{Context, bail};
use base::shutdown::stopped;
use bytes::Bytes;
use datadir::ids::hex;
use futures::future::join_all;
use node::peers::calls;
use node::{Failure, Node};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::peer::Method;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{error, info, warn};

use super::majority::{self, Ruling};
use super::raise_alarm;

/// The intervals of the checks that a leader makes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Checks {
    /// How often all data is compared; `None`: never.
    pub data: Option<Duration>,
    /// How often the data below the last compaction is compared; `None`: never.
    pub compacted: Option<Duration>,
}

/// The id of another member, with its hash or the reason why there is none.
type PeerHash = (u64, Result<pb::HashKvResponse, String>);

/// Compares the data of this member with the others'.
///
/// # Errors
/// When another member has different data at the same revision.
pub async fn initial(node: &Node) -> anyhow::Result<()> {
    let local_member_id = hex(node.member_id());
    info!(local_member_id, timeout = ?node.settings().request_timeout(), "starting initial corruption check");
    if let Some(import) = node.import() {
        import.await;
    }
    let own = own_hash(node, 0).await.with_context(|| format!("{local_member_id} failed to fetch hash"))?;
    let mut differ = 0;
    for (id, asked) in peer_hashes(node, own.hash_revision).await {
        let remote_peer_id = hex(id);
        match asked {
            Err(error) => warn!(local_member_id, remote_peer_id, error, "cannot fetch hash from remote peer"),
            Ok(peer) if peer.hash == own.hash => {}
            Ok(peer) if peer.compact_revision == own.compact_revision => {
                differ += 1;
                warn!(
                    local_member_id,
                    remote_peer_id,
                    ?own,
                    ?peer,
                    "found different hash values from remote peer"
                );
            }
            Ok(peer) => {
                warn!(
                    local_member_id,
                    remote_peer_id,
                    ?own,
                    ?peer,
                    "found different compact revision values from remote peer"
                );
            }
        }
    }
    if differ > 0 {
        bail!("{local_member_id} found data inconsistency with peers");
    }
    info!(local_member_id, "initial corruption checking passed; no corruption");
    Ok(())
}

/// Makes the checks of a leader while this member leads.
pub async fn run(node: Node, checks: Checks, stop: watch::Receiver<bool>) {
    tokio::join!(
        check_data_regularly(&node, checks.data, stop.clone()),
        check_compacted_regularly(&node, checks.compacted, stop)
    );
}

async fn check_data_regularly(node: &Node, interval: Option<Duration>, mut stop: watch::Receiver<bool>) {
    while next_round(interval, &mut stop).await {
        if may_judge(node)
            && let Err(failure) = check_data(node).await
        {
            warn!(%failure, "failed to check hash KV");
        }
    }
}

async fn check_compacted_regularly(node: &Node, interval: Option<Duration>, mut stop: watch::Receiver<bool>) {
    let mut checked = 0;
    while next_round(interval, &mut stop).await {
        if may_judge(node) {
            match check_compacted(node, checked).await {
                Ok(revision) => checked = revision,
                Err(failure) => warn!(%failure, "failed to check the hash of a compaction"),
            }
        }
    }
}

/// A fenced leader would blame the others for its own data.
fn may_judge(node: &Node) -> bool {
    node.is_leader() && !node.raft().is_fenced(node.member_id())
}

/// Waits for the next round. False if the check is off, or the member stops.
async fn next_round(interval: Option<Duration>, stop: &mut watch::Receiver<bool>) -> bool {
    let Some(interval) = interval else { return false };
    tokio::select! {
        () = tokio::time::sleep(interval) => true,
        () = stopped(stop) => false,
    }
}

async fn check_data(node: &Node) -> Result<(), Failure> {
    let before = own_hash(node, 0).await?;
    let peers = peer_hashes(node, before.hash_revision).await;
    node.linearizable_view().await?;
    let after = own_hash(node, 0).await?;
    if let Some((blamed, reason)) = find_mismatch(node.member_id(), &before, &after, &peers) {
        warn!(member_id = hex(blamed), reason, ?before, ?after, "found hash mismatch");
        raise_alarm(node, blamed).await?;
    }
    let checked = peers.iter().filter(|(_, asked)| asked.is_ok()).count();
    info!("number-of-peers-checked" = checked, "finished peer corruption check");
    Ok(())
}

/// Returns the member with wrong data, and the reason: the leader if its own hash changed, otherwise the first follower
/// that contradicts the leader.
fn find_mismatch(
    leader: u64,
    before: &pb::HashKvResponse,
    after: &pb::HashKvResponse,
    peers: &[PeerHash],
) -> Option<(u64, &'static str)> {
    let revisions = |hash: &pb::HashKvResponse| (hash.hash_revision, hash.compact_revision);
    if revisions(before) == revisions(after) && before.hash != after.hash {
        return Some((leader, "the leader's own hash changed"));
    }
    let current = |hash: &pb::HashKvResponse| hash.header.map_or(0, |header| header.revision);
    peers.iter().find_map(|(id, asked)| {
        let peer = asked.as_ref().ok()?;
        if current(peer) > current(after) {
            return Some((*id, "revision from follower must be less than or equal to leader's"));
        }
        if peer.compact_revision > after.compact_revision {
            return Some((*id, "compact revision from follower must be less than or equal to leader's"));
        }
        let comparable = peer.compact_revision == before.compact_revision;
        (comparable && peer.hash != before.hash)
            .then_some((*id, "same compact revision then hashes must match"))
    })
}

/// Compares the hashes at the compacted revision, if it is later than `checked`. Returns the last revision at which all
/// members agree.
async fn check_compacted(node: &Node, checked: i64) -> Result<i64, Failure> {
    let revision = node.serializable_view().compacted();
    if revision <= checked.max(0) {
        return Ok(checked);
    }
    info!(local_member_id = hex(node.member_id()), revision, "starting compact hash check");
    let own = own_hash(node, revision).await?;
    let peers = peer_hashes(node, revision).await;
    let verdict = compare(node.member_id(), &own, &peers);
    let mut agreed = checked;
    match verdict {
        Verdict::Same { all: true } => {
            agreed = revision;
            info!(
                "number-of-peers-checked" = peers.len(),
                revision, "successfully checked hash on whole cluster"
            );
        }
        Verdict::Same { all: false } => {
            warn!(revision, "skipped revision in compaction hash check; was not able to check all peers");
        }
        Verdict::Differ { blamed } => {
            for id in blamed {
                error!(member_id = hex(id), revision, ?own, ?peers, "Detected compaction hash mismatch");
                raise_alarm(node, id).await?;
            }
        }
    }
    info!("finished compaction hash check");
    Ok(agreed)
}

/// The result of comparing the hashes at a compacted revision.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// All compared hashes are equal. `all`: every member was compared.
    Same { all: bool },
    /// The hashes of these members differ from the majority's. 0: there is no majority, so it is unknown which members
    /// are wrong.
    Differ { blamed: Vec<u64> },
}

fn compare(leader: u64, own: &pb::HashKvResponse, peers: &[PeerHash]) -> Verdict {
    let mut hashes = vec![(leader, own.hash)];
    for (id, asked) in peers {
        match asked {
            Ok(peer) if peer.compact_revision == own.compact_revision => hashes.push((*id, peer.hash)),
            Ok(peer) => {
                let compact_revision = peer.compact_revision;
                warn!("peer-id" = hex(*id), compact_revision, "Skipped peer's hash: another compaction");
            }
            Err(error) => warn!("peer-id" = hex(*id), error, "Skipped peer's hash: no response"),
        }
    }
    let all = hashes.len() > peers.len();
    let groups = majority::group(hashes);
    // etcd counts learners too, and does not wait for absent members.
    let members: Vec<u64> = peers.iter().map(|(id, _)| *id).chain([leader]).collect();
    match majority::rule(&groups, &members, &[]) {
        _ if groups.len() == 1 => Verdict::Same { all },
        Ruling::Outvoted(blamed) => Verdict::Differ { blamed },
        Ruling::Split | Ruling::Open => Verdict::Differ { blamed: vec![0] },
    }
}

async fn own_hash(node: &Node, revision: i64) -> Result<pb::HashKvResponse, Failure> {
    calls::hash_kv(node, pb::HashKvRequest { revision }).await
}

/// The other members' hashes at a revision.
async fn peer_hashes(node: &Node, revision: i64) -> Vec<PeerHash> {
    let body = Bytes::from(pb::HashKvRequest { revision }.encode_to_vec());
    let members = node.reader().members();
    let ids = members.iter().map(|member| member.id).filter(|id| *id != node.member_id());
    let asked = join_all(ids.map(|id| {
        let body = body.clone();
        async move {
            node.shares_corruption_checks(id).await.then_some(())?;
            let call = node.raft().call(id, Method::HashKv, body);
            let asked = match timeout(node.settings().request_timeout(), call).await {
                Ok(Ok(answer)) => pb::HashKvResponse::decode(answer).map_err(|error| error.to_string()),
                Ok(Err(status)) => Err(status.message().to_owned()),
                Err(_elapsed) => Err("no answer in time".to_owned()),
            };
            Some((id, asked))
        }
    }));
    asked.await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(hash: u32, compact_revision: i64, revision: i64) -> pb::HashKvResponse {
        let header = Some(pb::ResponseHeader { revision, ..Default::default() });
        pb::HashKvResponse { header, hash, compact_revision, hash_revision: revision }
    }

    fn silent(id: u64) -> PeerHash {
        (id, Err("no answer in time".to_owned()))
    }

    #[test]
    fn a_follower_that_contradicts_the_leader_is_wrong() {
        let before = hash(7, 3, 10);
        let after = hash(8, 5, 12);
        let blamed = |peers: &[PeerHash]| find_mismatch(1, &before, &after, peers).map(|(id, _)| id);
        assert_eq!(blamed(&[(2, Ok(hash(7, 3, 10))), silent(3)]), None);
        // The follower has compacted meanwhile, so its hash cannot be compared.
        assert_eq!(blamed(&[(2, Ok(hash(9, 5, 12)))]), None);
        assert_eq!(blamed(&[(2, Ok(hash(7, 3, 10))), (3, Ok(hash(9, 3, 10)))]), Some(3));
        assert_eq!(blamed(&[(2, Ok(hash(7, 3, 13)))]), Some(2));
        assert_eq!(blamed(&[(2, Ok(hash(7, 6, 10)))]), Some(2));
        assert_eq!(find_mismatch(1, &hash(7, 3, 10), &hash(8, 3, 10), &[]).map(|(id, _)| id), Some(1));
    }

    #[test]
    fn the_majority_is_right() {
        let own = hash(7, 5, 5);
        let right = |id| (id, Ok(hash(7, 5, 9)));
        let wrong = |id, value| (id, Ok(hash(value, 5, 9)));
        assert_eq!(compare(1, &own, &[right(2), right(3)]), Verdict::Same { all: true });
        assert_eq!(compare(1, &own, &[right(2), silent(3)]), Verdict::Same { all: false });
        assert_eq!(compare(1, &own, &[right(2), (3, Ok(hash(9, 6, 9)))]), Verdict::Same { all: false });
        assert_eq!(compare(1, &own, &[right(2), wrong(3, 9)]), Verdict::Differ { blamed: vec![3] });
        assert_eq!(compare(1, &own, &[wrong(2, 9), wrong(3, 9)]), Verdict::Differ { blamed: vec![1] });
        assert_eq!(compare(1, &own, &[wrong(2, 8), wrong(3, 9)]), Verdict::Differ { blamed: vec![0] });
        assert_eq!(compare(1, &own, &[wrong(2, 8)]), Verdict::Differ { blamed: vec![0] });
        assert_eq!(
            compare(1, &own, &[right(2), wrong(3, 9), silent(4), silent(5)]),
            Verdict::Differ { blamed: vec![0] }
        );
    }
}
