//! Compares all stored data of all members, before the last step of a move from etcd.
//!
//! ```text
//!   leader   marker in the log ─► asks each member for its digest ─► asks again at the client's next call ─► compares
//!   member   keeps its rows at the marker ─► hashes them in the background
//! ```
//!
//! A large database takes longer than any request may. So the work goes on between the calls.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use numbering::LogIndex;
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::insight::STILL_COMPARING;
use proto::peer::{DigestRequest, DigestResponse, Method};
use proto::raftpb::Alignment;
use state::PinnedRows;
use state::etcd_log::Corrections;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::adoption::{name, not_ready, refusal, wait_applied};
use crate::reads::long_read::blocking;
use crate::{Encoded, Failure, Node};

/// How long one call waits for a digest. It is far below the timeouts that clients choose.
const WAIT: Duration = Duration::from_millis(500);
/// A comparison begins again if no client has asked for this long.
const ABANDONED: Duration = Duration::from_secs(60);
/// The content of each table.
const TABLES: [&str; 4] = ["keys", "indexes of their keys", "leases", "users or roles"];

/// The hashes of the tables and the encoded alignment, or the reason why they cannot be read. `None`: the work goes on.
type Digest = watch::Receiver<Option<Result<(Vec<u64>, Bytes), String>>>;

/// The result of a comparison that has found the same data.
pub(super) struct Compared {
    /// For the values that the hashes leave out.
    pub corrections: Corrections,
    /// The members with `--archive`.
    pub archiving: Vec<pb::Member>,
}

/// A member's part in the comparison.
#[derive(Default)]
pub struct Comparison {
    /// On the leader: the comparison without a result.
    open: tokio::sync::Mutex<Option<Open>>,
    /// The index of the last marker, and this member's digest there.
    own: Mutex<Option<(LogIndex, Digest)>>,
}

struct Open {
    index: LogIndex,
    members: Vec<pb::Member>,
    asked: Instant,
}

/// On the leader: checks that these members have the same data.
pub(super) async fn compare(node: &Node, members: &[pb::Member]) -> Result<Compared, Failure> {
    let mut open = node.shared.comparison.open.lock().await;
    let index = match &*open {
        Some(open) if open.members == members && open.asked.elapsed() < ABANDONED => open.index,
        _ => {
            node.propose_in_term(node.status().term, Encoded::new(PinnedRows::marker())).await?;
            begin(node)?.0
        }
    };
    // The comparison stays open if the client gives up this call.
    *open = Some(Open { index, members: members.to_vec(), asked: Instant::now() });
    let request = DigestRequest { index: index.get(), counts_votes: true };
    let digests = try_join_all(members.iter().map(|member| ask(node, member, request))).await;
    if digests.as_ref().is_ok_and(|digests| digests.iter().any(|digest| digest.hashes.is_empty())) {
        return Err(refusal(STILL_COMPARING.to_owned()));
    }
    *open = None;
    let digests = digests?;
    for (table, content) in TABLES.iter().enumerate() {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (member, digest) in members.iter().zip(&digests) {
            groups.entry(digest.hashes.get(table)).or_default().push(name(member));
        }
        if groups.len() > 1 {
            let mut groups: Vec<_> = groups.into_values().collect();
            groups.sort_by_key(Vec::len);
            let groups: Vec<_> = groups.iter().map(|group| group.join(" and ")).collect();
            return Err(refusal(format!(
                "the members have different {content}: {}. Remove each member with wrong data, and add a new one",
                groups.join(" against ")
            )));
        }
    }
    let archiving = members.iter().zip(&digests).filter(|(_, digest)| digest.archives);
    let archiving = archiving.map(|(member, _)| member.clone()).collect();
    Ok(Compared { corrections: corrections(node, members, &digests)?, archiving })
}

fn corrections(
    node: &Node,
    members: &[pb::Member],
    digests: &[DigestResponse],
) -> Result<Corrections, Failure> {
    let mut all = Vec::new();
    for (member, digest) in members.iter().zip(digests) {
        let encoded = digest.alignment.clone().unwrap_or_default();
        all.push(Alignment::decode(encoded).map_err(|error| not_ready(member, &error.to_string()))?);
    }
    let own = members.iter().position(|member| member.id == node.member_id()).ok_or_else(interrupted)?;
    Ok(Corrections::new(&all[own], &all))
}

async fn ask(node: &Node, member: &pb::Member, request: DigestRequest) -> Result<DigestResponse, Failure> {
    if member.id == node.member_id() {
        return digest(node, request).await;
    }
    match node.raft().call(member.id, Method::Digest, request.encode_to_vec().into()).await {
        Ok(answer) => DigestResponse::decode(answer).map_err(|error| not_ready(member, &error.to_string())),
        Err(status) => Err(not_ready(member, status.message())),
    }
}

/// This member's digest at a marker, if it is ready soon.
pub(crate) async fn digest(
    node: &Node,
    DigestRequest { index, .. }: DigestRequest,
) -> Result<DigestResponse, Failure> {
    let index = LogIndex::new(index);
    wait_applied(node, index).await?;
    let begun = node.shared.comparison.own.lock().clone().filter(|(at, _)| *at == index);
    let (at, mut digest) = begun.map_or_else(|| begin(node), Ok)?;
    if at != index {
        return Err(interrupted());
    }
    timeout(WAIT, digest.wait_for(Option::is_some)).await.ok();
    let read = digest.borrow().clone().unwrap_or(Ok(Default::default()));
    let (hashes, alignment) = read.map_err(|fault| refusal(format!("{fault}; run `etcdctl doctor`")))?;
    Ok(DigestResponse { hashes, alignment: Some(alignment), archives: node.raft().has_archive() })
}

/// True if a leader has asked for this member's digest since its start.
pub(super) fn has_taken_part(node: &Node) -> bool {
    node.shared.comparison.own.lock().is_some()
}

/// Begins to hash the rows at the last marker. Returns its index.
fn begin(node: &Node) -> Result<(LogIndex, Digest), Failure> {
    let pinned = node.reader().take_marked().ok_or_else(interrupted)?;
    let (done, digest) = watch::channel(None);
    let begun = (pinned.applied(), digest);
    tokio::spawn(async move {
        let read = move || Ok((pinned.digest()?, pinned.alignment()?.encode_to_vec().into()));
        done.send_replace(Some(blocking(read).await.map_err(|fault: state::Fault| fault.to_string())));
    });
    Ok(node.shared.comparison.own.lock().insert(begun).clone())
}

fn interrupted() -> Failure {
    refusal("the comparison of the data was interrupted: repeat the command".to_owned())
}
