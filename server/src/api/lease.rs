//! Leases. Granting and revoking a lease needs a log entry, keeping it alive does not.

use std::sync::Arc;

use futures::{Stream, StreamExt};
use mutants::Mutant;
use proto::command::command::Op;
use proto::etcdserverpb as pb;
use state::Response;
use state::auth::Access;
use tonic::Status;

use bytes::Bytes;

use super::body::{Pieces, RequestBody, stream};
use super::interceptor::{Answer, Call, failed_to_receive};
use super::message::{Messages, framed};
use super::{Method, decode, timing};
use crate::metrics::METRICS;
use crate::node::{Encoded, Failure, Needs, Node, calls};
use crate::quota::LEASE_COST;
use crate::spans;

/// The keep-alives of one stream that may wait at the same time.
const RENEWALS_MAX: usize = 128;

/// Creates a lease.
pub async fn grant(
    node: Node,
    mut request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, Failure> {
    node.check_quota(LEASE_COST).await?;
    while request.id == 0 {
        request.id = rand::random::<i64>() & i64::MAX;
    }
    // The minimum depends on the settings of this member. So it is applied before the request enters the log, and all
    // members get the same value.
    request.ttl = request.ttl.max(node.settings().lease_ttl_min());
    let _part = spans::part("lease_grant").number("id", request.id).number("ttl", request.ttl);
    let timed = timing::LEASE_GRANT.start();
    let applied = timed.end(node.propose(Encoded::new(Op::LeaseGrant(request))).await)?;
    match applied.response {
        Response::LeaseGrant(mut response) => {
            response.header = Some(node.header(applied.revision));
            Ok(response)
        }
        other => unreachable!("the state machine answered another command: {other:?}"),
    }
}

/// Revokes a lease and deletes the keys attached to it.
pub async fn revoke(node: Node, request: pb::LeaseRevokeRequest) -> Result<pb::LeaseRevokeResponse, Failure> {
    let _part = spans::part("lease_revoke").number("id", request.id);
    let timed = timing::LEASE_REVOKE.start();
    let applied = timed.end(node.propose(Encoded::new(Op::LeaseRevoke(request))).await)?;
    Ok(pb::LeaseRevokeResponse { header: Some(node.header(applied.revision)) })
}

/// Returns the remaining time to live of a lease.
pub async fn time_to_live(
    node: Node,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Failure> {
    // The header is created last. By then, this member has usually applied at least as much as the leader had when it
    // answered.
    let answer = calls::lease_time_to_live(&node, &request).await?;
    if !answer.keys.is_empty() {
        node.check_read_each(&answer.keys).await?;
    }
    Ok(pb::LeaseTimeToLiveResponse { header: Some(node.header_now()), ..answer })
}

/// Lists all leases, sorted by expiry.
pub async fn leases(
    node: Node,
    _request: pb::LeaseLeasesRequest,
) -> Result<pb::LeaseLeasesResponse, Failure> {
    if node.auth_enabled() && node.check(Needs::Root).await.is_err() {
        for lease in node.reader().leases() {
            node.check_lease(lease.id, Access::Read).await?;
        }
    }
    let leases = node.lessor().ids().into_iter().map(|id| pb::LeaseStatus { id }).collect();
    Ok(pb::LeaseLeasesResponse { header: Some(node.header_now()), leases })
}

/// Keeps a lease alive with each request of the stream.
pub fn keep_alive(call: &Call<'_>, messages: Messages<RequestBody>) -> Answer {
    let admitted = call.admit_stream()?;
    let answers = answers(admitted.node().clone(), messages, call.method());
    Ok(stream(admitted.over(Pieces::new(answers))))
}

/// The responses, in the order of the requests. Each keep-alive waits for a round trip to a quorum, so several wait at the
/// same time. The first error ends the stream.
fn answers(
    node: Node,
    messages: Messages<RequestBody>,
    method: Method,
) -> impl Stream<Item = Result<Bytes, Status>> {
    let requests = futures::stream::unfold(Some((Arc::new(node), messages)), move |state| async move {
        let (node, mut messages) = state?;
        let request = match messages.next_admitted(&node).await? {
            Ok((message, _memory)) => {
                if let Some(series) = method.series() {
                    series.received.inc();
                }
                decode(message)
            }
            Err(invalid) => {
                failed_to_receive("lease-keepalive", &invalid);
                Err(invalid)
            }
        };
        let rest = request.is_ok().then(|| (Arc::clone(&node), messages));
        Some((async move { Ok(framed(&renew(&node, request?).await?)) }, rest))
    });
    requests.buffered(RENEWALS_MAX).scan(false, |failed, answer: Result<Bytes, Failure>| {
        let ends = std::mem::replace(failed, answer.is_err());
        futures::future::ready((!ends).then(|| answer.map_err(Status::from)))
    })
}

async fn renew(
    node: &Node,
    request: pb::LeaseKeepAliveRequest,
) -> Result<pb::LeaseKeepAliveResponse, Failure> {
    let _part = spans::part("lease_renew").number("id", request.id);
    node.check_lease(request.id, Access::Write).await?;
    // The header is created before the lease is renewed. So the lease still existed at the revision that the client
    // gets.
    let header = Some(node.header_now());
    if mutants::on(Mutant::KeepAliveHere) && !node.is_leader() {
        let ttl = node.lessor().time_to_live(request.id).map_or(0, |lease| lease.granted);
        return Ok(pb::LeaseKeepAliveResponse { header, id: request.id, ttl });
    }
    let status = node.status();
    let leads = status.leader == node.member_id();
    let ttl = match leads.then(|| node.lessor().renew_now(request.id, status.term)).flatten() {
        Some(ttl) if node.confirm_leadership(status.term).await.is_ok() => ttl,
        // Boxed, so that the usual keep-alive needs little memory while it waits.
        _ => Box::pin(calls::lease_keep_alive(node, request)).await?.ttl,
    };
    if ttl > 0 {
        METRICS.storage.leases_renewed.inc();
    }
    Ok(pb::LeaseKeepAliveResponse { header, id: request.id, ttl })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use state::{LeaseChange, Refusal};

    use super::*;
    use crate::node::test_member::TestMember;

    /// Regression: a leader without a quorum kept a lease alive, and the next leader let it expire.
    #[tokio::test]
    async fn only_a_leader_keeps_a_lease_alive() {
        let member = TestMember::without_leader();
        let lessor = member.node.lessor();
        lessor.apply(&[LeaseChange::Granted { id: 5, ttl: 60, granted_at: 1 }]);
        // The lessor learns of a lost leadership a moment later than the member.
        lessor.promote(member.node.status().term, Duration::ZERO);
        let request = pb::LeaseKeepAliveRequest { id: 5 };
        assert_eq!(renew(&member.node, request).now_or_never(), None);
        member.end().await;
    }

    /// As in etcd, a lease counts against the quota.
    #[tokio::test]
    async fn a_lease_is_refused_when_the_quota_is_exceeded() {
        let member = TestMember::leading(|settings| settings.quota_bytes = 1).await;
        let refused = grant(member.node.clone(), pb::LeaseGrantRequest { id: 5, ttl: 60 }).await;
        assert_eq!(refused, Err(Refusal::NoSpace.into()));
        member.end().await;
    }
}
