//! Locks for clients: the service `v3lockpb.Lock`.
//!
//! The client with the oldest key under the name of a lock holds the lock
//! ([`wait_queue`]). If a client calls again with the same lease, its existing key is
//! used: it still holds the lock, or waits in the same place. If a client gives up
//! while it waits, its key is deleted.

use node::{Encoded, Failure, Invalid, LockOrElectionError, Node};
use proto::command::command::Op;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use state::validate;

use super::wait_queue::{self, DeleteOnDrop, Keys};
use crate::api::call::timing;

/// Acquires the lock with this name. Waits until it is free.
pub async fn lock(node: Node, request: LockRequest) -> Result<LockResponse, Failure> {
    let lease = wait_queue::lease(&node, request.lease).await?;
    let keys = Keys::of(&request.name);
    let key = keys.of_lease(lease);
    let owner = || Request::RequestRange(keys.oldest());
    let answer = wait_queue::transact(
        &node,
        wait_queue::transaction(
            wait_queue::created(key.clone(), 0),
            vec![wait_queue::put(key.clone(), Default::default(), lease), owner()],
            vec![Request::RequestRange(wait_queue::get(key.clone())), owner()],
        ),
    )
    .await?;
    let created = match wait_queue::first_key(&answer, 0) {
        Some(key) => key.create_revision,
        None => answer.header.unwrap_or_default().revision,
    };
    if wait_queue::first_key(&answer, 1).is_none_or(|owner| owner.create_revision == created) {
        return Ok(LockResponse { header: answer.header, key });
    }
    let key_guard = DeleteOnDrop::new(&node, Op::Txn(wait_queue::deletion(key.clone(), created)));
    let waited = async {
        wait_queue::wait(&node, &keys, created).await?;
        wait_queue::read_first(&node, wait_queue::get(key.clone())).await
    };
    match waited.await {
        Ok((header, found)) => {
            key_guard.keep();
            found.ok_or(LockOrElectionError::Expired)?;
            Ok(LockResponse { header: Some(header), key })
        }
        Err(failure) => {
            key_guard.delete().await;
            Err(failure)
        }
    }
}

/// Releases a lock by deleting its key. A missing key is not an error.
pub async fn unlock(node: Node, request: UnlockRequest) -> Result<UnlockResponse, Failure> {
    let request = pb::DeleteRangeRequest { key: request.key, ..Default::default() };
    validate::delete_range(&request).map_err(Invalid::Request)?;
    let timed = timing::DELETE_RANGE.start();
    let applied = timed.end(node.propose(Encoded::new(Op::DeleteRange(request))).await)?;
    Ok(UnlockResponse { header: Some(node.header(applied.revision)) })
}

#[cfg(test)]
mod tests {
    use node::test_member::TestMember;

    use super::*;

    /// Regression: the key stayed if the client's token had ended, and nobody got the lock until the lease expired.
    #[tokio::test]
    async fn the_key_of_a_client_that_gave_up_is_deleted_without_its_token() {
        let member = TestMember::leading(|_| {}).await;
        let root = member.enable_auth().await;
        let put = Op::Put(pb::PutRequest { key: "k".into(), ..Default::default() });
        let created = root.propose(Encoded::new(put)).await.expect("written").revision;
        for (created, left) in [(created + 1, 1), (created, 0)] {
            let deletion = Op::Txn(wait_queue::deletion("k".into(), created));
            DeleteOnDrop::new(&member.node, deletion).delete().await;
            assert_eq!(member.node.serializable_view().keys(), left);
        }
        member.end().await;
    }

    /// Regression: the key of a waiting client was deleted, but the client was told that it holds the lock.
    #[tokio::test]
    async fn a_client_whose_key_is_gone_does_not_get_the_lock() {
        let member = TestMember::leading(|_| {}).await;
        let node = &member.node;
        for id in [1, 2] {
            let grant = Op::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 60 });
            node.propose(Encoded::new(grant)).await.expect("granted");
        }
        let take = |lease| lock(node.clone(), LockRequest { name: "n".into(), lease });
        let held = take(1).await.expect("the lock is free").key;
        let waiting = tokio::spawn(take(2));
        while node.revision() < 3 {
            tokio::task::yield_now().await;
        }
        for key in [Keys::of(b"n").of_lease(2), held] {
            unlock(node.clone(), UnlockRequest { key }).await.expect("deleted");
        }
        assert_eq!(waiting.await.expect("no panic"), Err(LockOrElectionError::Expired.into()));
        member.end().await;
    }
}
