//! The queue of clients that wait for a lock or an election.
//!
//! Each client puts a key under `name/`, attached to its lease. The client with the
//! oldest key has the lock, or is elected, until its key is deleted. All others
//! wait. Each one watches only the next older key, so that a deleted key wakes one
//! client and not all.
//!
//! ```text
//!   name/694d9a1b30f2aa04   created at 12   has its turn
//!   name/694d9a1b30f2aa08   created at 15   waits until the key created at 12 is deleted
//!   name/694d9a1b30f2aa0c   created at 19   waits until the key created at 15 is deleted
//! ```
//!
//! In etcd, a member does this through its own client (etcd 3.7: package
//! `concurrency`), whose errors have no gRPC code. So most errors have none here
//! either ([`Failure::WithoutCode`]).

use std::future::poll_fn;

use base::error::Unavailable;
use bytes::{Bytes, BytesMut};
use node::admission::Connection;
use node::{Encoded, Failure, Invalid, Needs, Node, read_failure};
use proto::command::command::Op;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response as Done;
use proto::mvccpb::KeyValue;
use state::{KeyRange, Refusal, Response, txn, validate};
use tracing::debug;
use watch::{Create, Item, Stream};

use super::{lease, range};
use crate::api::call::timing;

/// The time to live of the lease that is created for a request without one, in seconds. Nobody renews it.
const LEASE_TTL: i64 = 60;

/// The last byte of the end of each range: the byte after `/`.
const AFTER_SLASH: u8 = b'/' + 1;

/// The keys under a name.
#[derive(Debug, Clone)]
pub struct Keys {
    /// The name and `/`.
    pub prefix: Bytes,
    end: Bytes,
}

impl Keys {
    /// The keys under this name.
    pub fn of(name: &[u8]) -> Self {
        let with = |last| Bytes::from([name, &[last][..]].concat());
        Self { prefix: with(b'/'), end: with(AFTER_SLASH) }
    }

    /// The key of a lease.
    pub fn of_lease(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        [&self.prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
    }

    /// The range that contains all these keys.
    pub fn range(&self) -> KeyRange {
        KeyRange::Span { start: self.prefix.clone(), end: self.end.clone() }
    }

    /// A request for the oldest key.
    pub fn oldest(&self) -> pb::RangeRequest {
        self.one(SortOrder::Ascend)
    }

    /// A request for the youngest key that was created at this revision or earlier.
    fn youngest(&self, created_max: i64) -> pb::RangeRequest {
        pb::RangeRequest { max_create_revision: created_max, ..self.one(SortOrder::Descend) }
    }

    fn one(&self, order: SortOrder) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end.clone(),
            limit: 1,
            sort_order: order.into(),
            sort_target: SortTarget::Create.into(),
            ..Default::default()
        }
    }
}

/// Returns the given lease. 0: creates a new one.
///
/// # Errors
/// When the new lease is refused.
pub async fn lease(node: &Node, given: i64) -> Result<i64, Failure> {
    match given {
        0 => {
            node.check(Needs::User).await?;
            let request = pb::LeaseGrantRequest { id: 0, ttl: LEASE_TTL };
            Ok(lease::grant(node.clone(), request).await?.id)
        }
        given => Ok(given),
    }
}

/// A condition: the key was created at this revision. 0: the key does not exist.
pub fn created(key: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key,
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

/// Puts a key and attaches it to a lease.
pub fn put(key: Bytes, value: Bytes, lease: i64) -> Request {
    Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
}

/// Reads one key.
pub fn get(key: Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key, ..Default::default() }
}

/// A transaction with one condition.
pub fn transaction(compare: pb::Compare, success: Vec<Request>, failure: Vec<Request>) -> pb::TxnRequest {
    let operations = |requests: Vec<Request>| {
        requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect()
    };
    pb::TxnRequest { compare: vec![compare], success: operations(success), failure: operations(failure) }
}

/// Runs a transaction that writes.
///
/// # Errors
/// Those of a client's transaction.
pub async fn transact(node: &Node, request: pb::TxnRequest) -> Result<pb::TxnResponse, Failure> {
    node.check_quota(txn::cost(&request)).await?;
    validate::txn(&request, node.settings().txn_ops_max).map_err(Invalid::Request)?;
    let op = Op::Txn(request);
    let mut command = Encoded::new(op.clone());
    node.authorize(&mut command, &op).await?;
    let timed = timing::TXN.start();
    let applied = timed.end(node.propose(node.limited(command, &op)).await)?;
    match applied.response {
        Response::Txn(mut response) => {
            response.header = Some(node.header(applied.revision));
            Ok(response)
        }
        other => unreachable!("the state machine answered another command: {other:?}"),
    }
}

/// The first key in the response to operation number `at`, if that is a range.
pub fn first_key(answer: &pb::TxnResponse, at: usize) -> Option<&KeyValue> {
    match answer.responses.get(at)?.response.as_ref()? {
        Done::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

/// A linearizable read. Returns the header and the first key.
///
/// # Errors
/// When the leader cannot be asked.
pub async fn read_first(
    node: &Node,
    request: pb::RangeRequest,
) -> Result<(pb::ResponseHeader, Option<KeyValue>), Failure> {
    let timed = timing::RANGE.start();
    timed.end(range::first(node, range::parse(&request)?).await)
}

/// Waits until no key exists that was created before this revision.
///
/// # Errors
/// When a read or a watch fails, or the member stops.
pub async fn wait(node: &Node, keys: &Keys, created: i64) -> Result<(), Failure> {
    loop {
        let (header, before) = read_first(node, keys.youngest(created - 1)).await?;
        let Some(before) = before else { return Ok(()) };
        wait_deleted(node, before.key, header.revision).await?;
    }
}

/// Waits until a key is deleted at revision `from` or later.
async fn wait_deleted(node: &Node, key: Bytes, from: i64) -> Result<(), Failure> {
    let mut stream = watch(node, KeyRange::Single(key), from, true);
    let end_signal = node.end_signal(false);
    tokio::select! {
        event = next_events(node.connection(), &mut stream) => event.map(|_deleted| ()),
        why = end_signal.wait() => Err(why.into()),
    }
}

/// Watches a range, beginning with the revision `from`.
pub fn watch(node: &Node, range: KeyRange, from: i64, only_deletes: bool) -> Stream {
    let stream = node.hub().open();
    stream.create(&changes_of(range, from, only_deletes));
    stream
}

fn changes_of(range: KeyRange, from: i64, only_deletes: bool) -> Create {
    Create {
        range,
        start_revision: from,
        watch_id: 0,
        progress_notify: false,
        no_put: only_deletes,
        no_delete: false,
        prev_kv: false,
        fragment: false,
        small_responses: true,
    }
}

/// Returns the next events of a stream with one watch, as encoded elements of `WatchResponse.events`.
///
/// # Errors
/// When the watch has ended: it needs a compacted revision, or the member stops.
pub async fn next_events(connection: &Connection, stream: &mut Stream) -> Result<Bytes, Failure> {
    loop {
        match poll_fn(|context| stream.poll_next(context)).await {
            Some(Item::Events { events, .. }) => return Ok(events),
            Some(Item::History { parts, .. }) => return Ok(parts.concat().into()),
            Some(Item::Postponed { mut response, .. }) => {
                let _memory = connection.take_for_response(response.read_bytes(usize::MAX)).await;
                let store = stream.store();
                let mut events = BytesMut::new();
                let read = move || (response.read(&*store, &mut events, usize::MAX), response, events);
                let (compacted, response, events) = connection.blocking(read).await;
                if compacted.map_err(read_failure)?.is_some() {
                    return Err(Refusal::Compacted.into());
                }
                stream.sent(&response);
                return Ok(events.freeze());
            }
            Some(Item::Unreadable) => return Err(Refusal::Corrupt.into()),
            Some(Item::Compacted { .. }) => return Err(Refusal::Compacted.into()),
            Some(
                Item::Created { .. } | Item::Refused { .. } | Item::Canceled { .. } | Item::Progress { .. },
            ) => {}
            None => return Err(Unavailable::Stopped.into()),
        }
    }
}

/// A transaction that deletes a key if it was created at this revision.
pub fn deletion(key: Bytes, created_at: i64) -> pb::TxnRequest {
    let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
    transaction(created(key, created_at), vec![Request::RequestDeleteRange(delete)], Vec::new())
}

/// Deletes the key of a waiting client, unless [`DeleteOnDrop::keep`] is called. The client may disconnect or reach its
/// deadline at any time.
pub struct DeleteOnDrop {
    node: Node,
    command: Option<Op>,
}

impl DeleteOnDrop {
    /// `command` deletes the key.
    pub fn new(node: &Node, command: Op) -> Self {
        Self { node: node.clone(), command: Some(command) }
    }

    /// Keeps the key.
    pub fn keep(mut self) {
        self.command = None;
    }

    /// Deletes the key now, and waits for the result.
    pub async fn delete(mut self) {
        let Some(deletion) = self.start_delete() else { return };
        if let Err(broken) = deletion.await
            && broken.is_panic()
        {
            std::panic::resume_unwind(broken.into_panic());
        }
    }

    /// Starts a task that deletes the key. It runs to its end, even if nobody waits for it.
    fn start_delete(&mut self) -> Option<tokio::task::JoinHandle<()>> {
        let command = Encoded::new(self.command.take()?);
        let node = self.node.clone();
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        Some(runtime.spawn(async move {
            // The client was allowed to create the key. Its token may have ended since.
            if let Err(failure) = node.propose_as_member(command).await {
                // The key is deleted when its lease expires.
                debug!(%failure, "could not delete the key of a client that gave up; its lease will expire");
            }
        }))
    }
}

impl Drop for DeleteOnDrop {
    fn drop(&mut self) {
        // The task runs on, although its handle is dropped.
        drop(self.start_delete());
    }
}

#[cfg(test)]
mod tests {
    use node::test_member::TestMember;
    use watch::test_store::{Source, TestStore};
    use watch::{Hub, Options};

    use super::*;

    #[test]
    fn keys_contain_the_lease_in_the_same_format_as_in_go() {
        let keys = Keys::of(b"a");
        assert_eq!(keys.of_lease(0x694d_9a1b_30f2_aa04), "a/694d9a1b30f2aa04");
        assert_eq!(keys.of_lease(-31), "a/-1f");
        assert_eq!(keys.of_lease(i64::MIN), "a/-8000000000000000");
        let range = keys.range();
        assert!(range.contains(b"a/") && range.contains(b"a/\xff") && !range.contains(b"a0"));
        assert_eq!(Keys::of(b"").prefix, "/");
    }

    /// Regression: the next older key was deleted just before the watch of it began, and the waiting client never got
    /// the lock.
    #[tokio::test]
    async fn a_key_that_was_deleted_before_the_watch_is_not_waited_for() {
        let member = TestMember::leading(|_| {}).await;
        let put = Op::Put(pb::PutRequest { key: "k".into(), ..Default::default() });
        let delete = Op::DeleteRange(pb::DeleteRangeRequest { key: "k".into(), ..Default::default() });
        for op in [put, delete] {
            member.node.propose(Encoded::new(op)).await.expect("applied");
        }
        wait_deleted(&member.node, "k".into(), 2).await.expect("the watch reports the deletion");
        member.end().await;
    }

    /// An ignored postponed response would stop the watch, and the client would never get its turn.
    #[tokio::test]
    async fn events_arrive_while_the_queues_are_overdrawn() {
        let store = TestStore::new();
        let options = Options { queues_bytes_max: 0, ..Options::default() };
        let hub = Hub::start(std::sync::Arc::new(Source(store.clone())), options).expect("threads");
        let connection = Connection::alone();
        let mut stream = hub.open();
        stream.create(&changes_of(KeyRange::Single("k".into()), 2, false));
        for _ in 0..2 {
            hub.publish(store.apply(&[("k".into(), Some(vec![0; 1000].into()))]).into_iter().collect());
            assert!(next_events(&connection, &mut stream).await.expect("events").len() > 1000);
        }
    }
}
