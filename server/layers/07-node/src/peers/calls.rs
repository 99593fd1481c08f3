//! Requests to other members. Most of them are for the leader, because only the leader can answer them.
//!
//! ```text
//!   api ──► …_here, if this member leads
//!       └─► raft.call ──► the leader's peer port ──► answer ──► …_here on the leader
//! ```
//!
//! A request is forwarded only once. If the receiver does not lead, it refuses.
//! The sender then looks for the leader again, until the request times out.

use std::future::Future;

use base::error::Unavailable;
use bytes::Bytes;
use datadir::Cause;
use futures::future::BoxFuture;
use numbering::LeaseId;
use observe::metrics::METRICS;
use prost::Message;
use proto::data_check::{self, request::Task};
use proto::etcdserverpb as pb;
use proto::insight::HealthRequest;
use proto::peer::Method;
use proto::refusal::NOT_LEADER;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::lessor::keep_alive;
use crate::mixed::{adoption, comparison};
use crate::reads::long_read::blocking;
use crate::{Failure, Invalid, Node, cluster, read_failure};

/// Answers a call of another member.
///
/// # Errors
/// The error for the other member's client, or that this member does not lead.
pub async fn serve_forwarded(node: &Node, method: Method, body: Bytes) -> Result<Bytes, Status> {
    let compares =
        matches!(method, Method::HashKv | Method::DataCheck | Method::Fingerprints | Method::Digest);
    if compares && node.raft().is_fenced(node.member_id()) {
        return Err(Failure::from(state::Refusal::Corrupt).into());
    }
    let for_every_member =
        compares || matches!(method, Method::Status | Method::Health | Method::Seal | Method::Removal);
    // Such a leader may have wrong leases. The caller asks its successor.
    let is_wrong = || node.raft().fence().finding().is_some_and(|finding| finding.cause > Cause::Damage);
    if !for_every_member && (!node.is_leader() || is_wrong()) {
        return Err(Status::new(Code::FailedPrecondition, NOT_LEADER));
    }
    if method == Method::MemberRetire {
        return cluster::retirement::retire_here(node, decoded(body)?).await.map(|()| Bytes::new());
    }
    let answered = async {
        Ok(match method {
            Method::LeaseKeepAlive => encoded(&keep_alive_here(node, decoded(body)?).await?),
            Method::LeaseTimeToLive => encoded(&time_to_live_here(node, &decoded(body)?).await?),
            Method::MemberAdd | Method::MemberAddUnchecked | Method::MemberJoin => {
                encoded(&cluster::add_here(node, &decoded(body)?, method).await?)
            }
            Method::MemberRemove => encoded(&cluster::remove_here(node, &decoded(body)?, true).await?),
            Method::MemberRemoveUnchecked => {
                encoded(&cluster::remove_here(node, &decoded(body)?, false).await?)
            }
            Method::MemberUpdate => encoded(&cluster::update_here(node, &decoded(body)?).await?),
            Method::MemberPromote => encoded(&cluster::promote_here(node, &decoded(body)?).await?),
            Method::HashKv => encoded(&hash_kv(node, decoded(body)?).await?),
            Method::Status => {
                // The sizes in it are read from the disk.
                let node = node.clone();
                encoded(&blocking(move || node.reported_status()).await)
            }
            Method::Health => {
                let HealthRequest { tries_read } = decoded(body)?;
                encoded(&node.tried_health(tries_read).await)
            }
            Method::DataCheck => encoded(&data_check(node, decoded(body)?).await?),
            Method::Fingerprints => encoded(&node.raft().fingerprints()),
            Method::FinishAdoption => encoded(&adoption::finish_here(node, decoded(body)?).await?),
            Method::Seal => adoption::seal(node, decoded(body)?).await.map(|()| Bytes::new())?,
            Method::Digest => encoded(&comparison::digest(node, decoded(body)?).await?),
            Method::Removal => encoded(&cluster::removal::describe(node, decoded(body)?).await?),
            Method::Unknown | Method::MemberRetire => return Err(Invalid::NotImplemented("this call").into()),
        })
    };
    answered.await.map_err(|failure| match is_not_leader(&failure) {
        true => Status::new(Code::FailedPrecondition, NOT_LEADER),
        false => failure.into(),
    })
}

/// Answers a member that has no id yet. It has no link either, so a follower asks the leader for it.
///
/// # Errors
/// As [`serve_forwarded`].
pub async fn answer_newcomer(node: &Node, method: Method, body: Bytes) -> Result<Bytes, Status> {
    let own = serve_forwarded(node, method, body.clone()).await;
    let leader = node.status().leader;
    let needs_leader = own.as_ref().is_err_and(|status| status.message() == NOT_LEADER);
    if !needs_leader || leader == 0 || leader == node.member_id() {
        return own;
    }
    node.raft().call(leader, method, body).await
}

/// Answers a request of the data check. A verdict counts even if this member takes no part in the check.
async fn data_check(node: &Node, request: data_check::Request) -> Result<data_check::Piece, Failure> {
    let Some(Task::Verdict(verdict)) = request.task else {
        return node.data_check_inbox().ask(request).await;
    };
    accept_verdict(node, verdict).await;
    Ok(data_check::Piece::default())
}

/// Fences this member, because a majority has other data.
pub async fn accept_verdict(node: &Node, data_check::Verdict { index, place }: data_check::Verdict) {
    let fence = node.raft().fence().clone();
    blocking(move || {
        fence.raise(Cause::Outvoted, &format_args!("a majority has other data at entry {index}: {place}"))
    })
    .await;
}

/// Keeps a lease alive. The response has no header yet: the member that serves the client adds it.
///
/// # Errors
/// When no leader can be asked in time.
pub async fn lease_keep_alive(
    node: &Node,
    request: pb::LeaseKeepAliveRequest,
) -> Result<pb::LeaseKeepAliveResponse, Failure> {
    at_leader(node, Method::LeaseKeepAlive, &request, true, || keep_alive_here(node, request)).await
}

/// The time that a lease has left. The response has no header yet: the member that serves the client adds it.
///
/// # Errors
/// When no leader can be asked in time.
pub async fn lease_time_to_live(
    node: &Node,
    request: &pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Failure> {
    at_leader(node, Method::LeaseTimeToLive, request, true, || time_to_live_here(node, request)).await
}

async fn keep_alive_here(
    node: &Node,
    request: pb::LeaseKeepAliveRequest,
) -> Result<pb::LeaseKeepAliveResponse, Failure> {
    let ttl = keep_alive::renew(node, LeaseId::new(request.id)).await?;
    Ok(pb::LeaseKeepAliveResponse { header: None, id: request.id, ttl })
}

async fn time_to_live_here(
    node: &Node,
    request: &pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Failure> {
    let id = LeaseId::new(request.id);
    let term = node.status().term;
    keep_alive::catch_up_as_leader(node, term).await?;
    let Some(time) = node.lessor().time_to_live(id) else {
        return Ok(pb::LeaseTimeToLiveResponse { id: id.get(), ttl: -1, ..Default::default() });
    };
    let keys = match request.keys {
        true => {
            let reader = node.reader().clone();
            blocking(move || reader.lease_keys(id)).await.map_err(read_failure)?
        }
        false => Vec::new(),
    };
    let ttl = time.remaining;
    let granted_ttl = time.granted;
    Ok(pb::LeaseTimeToLiveResponse { header: None, id: id.get(), ttl, granted_ttl, keys })
}

/// The hash of this member's key space up to a revision.
///
/// # Errors
/// When the revision is compacted or in the future.
pub fn hash_kv(
    node: &Node,
    request: pb::HashKvRequest,
) -> BoxFuture<'_, Result<pb::HashKvResponse, Failure>> {
    Box::pin(async move {
        let hash = node.read_whole(move |reader| {
            let _seconds = METRICS.storage.hash_rev_seconds.start_timer();
            reader.hash_kv(request.revision)
        });
        let hash = hash.await??;
        Ok(pb::HashKvResponse {
            header: Some(node.header(hash.current)),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
        })
    })
}

/// Asks the leader, which may be this member, until it answers or the request times out.
///
/// `repeats`: whether to repeat the request after a lost connection. The leader may have executed it already.
pub(crate) async fn at_leader<Q, A, F>(
    node: &Node,
    method: Method,
    request: &Q,
    repeats: bool,
    here: impl Fn() -> F,
) -> Result<A, Failure>
where
    Q: Message,
    A: Message + Default,
    F: Future<Output = Result<A, Failure>>,
{
    let asking = async {
        let mut status = node.raft().status_watch();
        loop {
            let leader = match status.wait_for(|status| status.leader != 0).await {
                Ok(status) => status.leader,
                Err(_) => return Err(Unavailable::Stopped.into()),
            };
            let answer = match leader == node.member_id() {
                true => here().await,
                false => tokio::select! {
                    answer = ask(node, leader, method, encoded(request)) => answer,
                    // The old leader may never answer.
                    Ok(_) = status.wait_for(|now| now.leader != leader && now.leader != 0), if repeats => continue,
                },
            };
            match answer {
                Err(failure) if is_not_leader(&failure) || repeats && failure == Failure::ConnectionLost => {
                    let pause = node.raft().timeouts().retry_pause() / 2;
                    timeout(pause, status.wait_for(|now| now.leader != leader)).await.ok();
                }
                answer => return answer,
            }
        }
    };
    match timeout(node.settings().request_timeout(), asking).await {
        Ok(answer) => answer,
        Err(_elapsed) if node.status().leader == 0 => Err(Unavailable::NoLeader.into()),
        Err(_elapsed) => Err(Unavailable::TimedOut.into()),
    }
}

async fn ask<A: Message + Default>(
    node: &Node,
    leader: u64,
    method: Method,
    body: Bytes,
) -> Result<A, Failure> {
    match node.raft().call(leader, method, body).await {
        Ok(answer) => Ok(decoded(answer)?),
        Err(status) if status.message() == NOT_LEADER => Err(Unavailable::NotLeader { leader: 0 }.into()),
        // Every refusal of a member begins with this prefix. Other errors come from the connection.
        Err(status) if status.message().starts_with("etcdserver: ") => {
            Err(Failure::Relayed { code: status.code(), text: status.message().to_owned() })
        }
        Err(status) => {
            tracing::debug!(leader = format!("{leader:x}"), %status, "the call to the leader failed");
            Err(Failure::ConnectionLost)
        }
    }
}

/// Whether the request was not executed, because the member that got it does not lead.
fn is_not_leader(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::Unavailable(Unavailable::NoLeader | Unavailable::NotLeader { .. })
            | Failure::Invalid(Invalid::NotPrimary)
    )
}

fn encoded(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

fn decoded<M: Message + Default>(body: Bytes) -> Result<M, Invalid> {
    M::decode(body).map_err(|error| Invalid::Malformed(error.to_string()))
}
