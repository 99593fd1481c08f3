//! Grants, revokes and lists leases. Keep-alives are in [`super::keep_alive`].

use bytes::Bytes;
use node::admission::SHORT_BYTES;
use node::peers::calls;
use node::quota::size::LEASE_COST;
use node::{Encoded, Failure, Needs, Node, read_failure};
use numbering::LeaseId;
use observe::spans;
use proto::command::command::Op;
use proto::etcdserverpb as pb;
use state::auth::Access;
use state::{KeyRange, Response};

use crate::api::call::timing;

/// A lease with fewer keys has a response of a known size.
const FEW_KEYS: usize = 16;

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
    request.ttl = request.ttl.max(node.settings().timeouts.lease_ttl_min());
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
    let _turn = match request.keys && has_many_keys(&node, request.id)? {
        true => Some(node.connection().unknown_size_turn().await),
        false => None,
    };
    // The header is created last. By then, this member has usually applied at least as much as the leader had when it
    // answered.
    let answer = calls::lease_time_to_live(&node, &request).await?;
    if !answer.keys.is_empty() {
        node.check_read_each(&answer.keys).await?;
    }
    Ok(pb::LeaseTimeToLiveResponse { header: Some(node.header_now()), ..answer })
}

/// True if the lease has many keys, or long ones. False if this member does not know the lease.
fn has_many_keys(node: &Node, id: i64) -> Result<bool, Failure> {
    let mut later = KeyRange::From(Bytes::new());
    let mut bytes = 0;
    for _ in 0..FEW_KEYS {
        let Some(key) = node.reader().seek_lease_key(LeaseId::new(id), &later).map_err(read_failure)? else {
            return Ok(bytes > SHORT_BYTES);
        };
        later = KeyRange::From([&key[..], &[0]].concat().into());
        bytes += key.len();
    }
    Ok(true)
}

/// Lists all leases, sorted by expiry.
pub async fn leases(
    node: Node,
    _request: pb::LeaseLeasesRequest,
) -> Result<pb::LeaseLeasesResponse, Failure> {
    if node.auth_enabled() && node.check(Needs::Root).await.is_err() {
        for lease in node.reader().leases() {
            node.check_lease(lease.id.get(), Access::Read).await?;
        }
    }
    let leases = node.lessor().ids().into_iter().map(|id| pb::LeaseStatus { id: id.get() }).collect();
    Ok(pb::LeaseLeasesResponse { header: Some(node.header_now()), leases })
}

#[cfg(test)]
mod tests {
    use node::test_member::TestMember;
    use state::Refusal;

    use super::*;

    /// As in etcd, a lease counts against the quota.
    #[tokio::test]
    async fn a_lease_is_refused_when_the_quota_is_exceeded() {
        let member = TestMember::leading(|settings| settings.quota_bytes = 1).await;
        let refused = grant(member.node.clone(), pb::LeaseGrantRequest { id: 5, ttl: 60 }).await;
        assert_eq!(refused, Err(Refusal::NoSpace.into()));
        member.end().await;
    }

    /// Regression: each of hundreds of calls made its long response before the first one was booked.
    #[tokio::test]
    async fn only_long_lists_of_keys_wait_for_a_turn() {
        let member = TestMember::leading(|_| {}).await;
        let node = &member.node;
        for (id, keys) in [(1, 3), (2, 100)] {
            grant(node.clone(), pb::LeaseGrantRequest { id, ttl: 600 }).await.expect("granted");
            for at in 0..keys {
                let put =
                    pb::PutRequest { key: format!("{id}/{at}").into(), lease: id, ..Default::default() };
                node.propose(Encoded::new(Op::Put(put))).await.expect("applied");
            }
        }
        let keys = async |id| time_to_live(node.clone(), pb::LeaseTimeToLiveRequest { id, keys: true }).await;
        let turns =
            (node.connection().unknown_size_turn().await, node.connection().unknown_size_turn().await);
        let mut long = Box::pin(keys(2));
        for _ in 0..10 {
            assert!(futures::poll!(&mut long).is_pending());
            assert_eq!(keys(1).await.expect("no fault").keys.len(), 3);
        }
        drop(turns);
        assert_eq!(long.await.expect("no fault").keys.len(), 100);
        member.end().await;
    }
}
