//! Keys and values.
//!
//! The checks have etcd's order: first those of all calls ([`Call`]), then the
//! quota, then the fields of the request, then the caller's permissions. Then
//! the request waits for the memory of its response, and is proposed.

use std::time::Duration;

use bytes::Bytes;
use node::{Encoded, Failure, Field, Invalid, Needs, Node, read_failure};
use observe::spans;
use proto::command::command::Op;
use proto::etcdserverpb as pb;
use state::{Response, response_limit, txn, validate};

use super::{range, range_stream, read_txn};
use crate::api::call::interceptor::{Answer, Call};
use crate::api::call::{timing, trace, txn_size};
use crate::api::responses::{cost, size_limit, write_response};
use crate::api::wire::body::reply_with;
use crate::api::wire::message::decode;
use crate::api::wire::message::framed;

/// If a decoded transaction would need more bytes than this, its number of operations and its user are checked before it
/// is decoded. That is not etcd's order: if such a request breaks several rules, etcd may report another error.
const DECODED_UNCHECKED_MAX: usize = 256 << 10;
/// The first pause between two polls, while a call waits until a compaction has deleted old revisions. Each pause is
/// twice as long as the one before …
const COMPACTION_POLL_MIN: Duration = Duration::from_millis(1);
/// … but not longer than this.
const COMPACTION_POLL_MAX: Duration = Duration::from_millis(50);

/// Writes one key.
pub async fn put(call: &Call<'_>, message: Bytes) -> Answer {
    let (mut command, op) = Encoded::wrap(Field::Put, &message)?;
    drop(message);
    let Op::Put(request) = &op else { return Err(wrong_command()) };
    let node = call.check()?.node;
    node.check_quota(txn::put_cost(request)).await?;
    validate::put(request).map_err(Invalid::Request)?;
    node.authorize(&mut command, &op).await?;
    let command = node.limited(command, &op);
    let mut memory = None;
    if request.prev_kv {
        let estimate = cost::of_key(&node.serializable_view(), &request.key).map_err(read_failure)?;
        memory = node.connection().take_for_response(estimate).await;
    }
    let _part = spans::part("put").text("key", &request.key);
    drop(op);
    let timed = timing::PUT.start();
    let applied = timed.end(node.propose(command).await)?;
    match applied.response {
        Response::Put(mut response) => {
            response.header = Some(node.header(applied.revision));
            Ok(reply_with(framed(&response), memory))
        }
        other => unexpected(&other),
    }
}

/// Deletes the keys of a range.
pub async fn delete_range(call: &Call<'_>, message: Bytes) -> Answer {
    let (mut command, op) = Encoded::wrap(Field::DeleteRange, &message)?;
    let Op::DeleteRange(request) = &op else { return Err(wrong_command()) };
    let node = call.check()?.node;
    validate::delete_range(request).map_err(Invalid::Request)?;
    node.authorize(&mut command, &op).await?;
    let mut memory = None;
    if request.prev_kv {
        let as_txn = response_limit::txn_of_delete(request);
        if !request.range_end.is_empty() {
            command = Box::pin(size_limit::guarded(node, command, &as_txn)).await?;
        }
        memory = node.connection().take_for_response(cost::of_txn(node, &as_txn).await?).await;
    }
    let part = spans::part("delete_range");
    let _part = part.text("range_begin", &request.key).text("range_end", &request.range_end);
    let timed = timing::DELETE_RANGE.start();
    let applied = timed.end(node.propose(command).await)?;
    match applied.response {
        Response::DeleteRange(mut response) => {
            response.header = Some(node.header(applied.revision));
            write_response::encode(node, response, memory)
        }
        other => unexpected(&other),
    }
}

/// Runs a transaction: evaluates the compares, then runs one of the two lists of operations.
pub async fn txn(call: &Call<'_>, message: Bytes) -> Answer {
    let node = call.check()?.node;
    let size = match txn_size::measure_quickly(&message) {
        Some(size) => size,
        None => {
            let message = message.clone();
            Box::pin(node.connection().blocking(move || txn_size::measure(&message))).await
        }
    };
    if size.decoded_bytes > DECODED_UNCHECKED_MAX {
        if size.operations > node.settings().txn_ops_max {
            return Err(Invalid::Request(validate::Invalid::TooManyOperations).into());
        }
        Box::pin(node.check(Needs::User)).await?;
    }
    let decoded = node.connection().take_for_response(size.decoded_bytes).await;
    let (mut command, op) = Encoded::wrap(Field::Txn, &message)?;
    drop(message);
    let Op::Txn(request) = &op else { return Err(wrong_command()) };
    node.check_quota(txn::cost(request)).await?;
    validate::txn(request, node.settings().txn_ops_max).map_err(Invalid::Request)?;
    let is_read_only = txn::is_read_only(request);
    let _part = trace::txn(request, is_read_only);
    if is_read_only {
        // The read may wait for memory from the pool that `decoded` comes from. If requests held one part of the pool
        // while they waited for another, they could block each other for ever. So the permit is released first. A
        // read-only transaction has no nested transactions, so the limit of operations bounds its decoded lists.
        drop(decoded);
        let timed = timing::READONLY_TXN.start();
        return timed.end(read_txn::run(node, request.clone()).await);
    }
    node.authorize(&mut command, &op).await?;
    // A transaction that names no key passes the permission check without a login. If it became a log entry, anybody
    // could fill the log and the archive. So this member responds without a proposal.
    if let Some(mut response) = txn::response_without_keys(request) {
        let revision = node.linearizable_view().await?.revision();
        node.reader().check_alarms(&op)?;
        response.header = Some(node.header(revision));
        return write_response::encode(node, response, decoded);
    }
    command = node.limited(command, &op);
    if size_limit::is_possible(request) {
        command = Box::pin(size_limit::guarded(node, command, request)).await?;
    }
    // While much of the pool is free, reserve a rough upper bound for the response. That saves the index lookups of an
    // exact estimate.
    let plenty =
        cost::of_txn_at_most(node, request).and_then(|bytes| node.connection().take_of_plenty(bytes));
    // `decoded_bytes` counts again: the state machine decodes the command once more, and its reply has a response for
    // each operation that ran.
    let estimate =
        if plenty.is_some() { 0 } else { size.decoded_bytes + cost::of_txn(node, request).await? };
    let compared = request.compare.first().map(|compare| compare.key.clone());
    drop((op, decoded));
    let memory = node.connection().take_for_response(estimate).await.or(plenty);
    let timed = timing::TXN.start();
    let applied = timed.end(node.propose(command).await)?;
    match applied.response {
        Response::Txn(mut response) => {
            // After a conflict, kube-apiserver reads the object from its cache, at this revision.
            if let Some(key) = compared.filter(|_| !response.succeeded) {
                node.hub().prompt(&node.connection().listeners, &key, applied.revision);
            }
            response.header = Some(node.header(applied.revision));
            write_response::encode(node, response, memory)
        }
        other => unexpected(&other),
    }
}

/// Reads the keys of a range.
pub async fn range(call: &Call<'_>, message: Bytes) -> Answer {
    let request: pb::RangeRequest = decode(message)?;
    let node = call.check_read(request.serializable)?.node;
    let query = range::parse(&request)?;
    let _part = trace::range("range", &request);
    let timed = timing::RANGE.start();
    timed.end(range::read(node, query, request.serializable).await)
}

/// Reads the keys of a range and sends them in several messages of limited size.
pub async fn range_stream(call: &Call<'_>, message: Bytes) -> Answer {
    let request: pb::RangeRequest = decode(message)?;
    let checked = call.check_stream()?;
    range_stream::stream_chunks(request, checked).await
}

/// Compacts old revisions.
pub async fn compact(node: Node, request: pb::CompactionRequest) -> Result<pb::CompactionResponse, Failure> {
    let _part = spans::part("compact").flag("is_physical", request.physical).number("rev", request.revision);
    let timed = timing::COMPACTION.start();
    let applied = timed.end(node.propose(Encoded::new(Op::Compaction(request))).await)?;
    if request.physical {
        // Polls instead of blocking a thread: a compaction may take long, and there are only a few threads for reads.
        let mut pause = COMPACTION_POLL_MIN;
        while node.reader().compaction_finished() < request.revision {
            if node.reader().compaction_abandoned() >= request.revision {
                return Err(state::Refusal::Corrupt.into());
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(COMPACTION_POLL_MAX);
        }
    }
    Ok(pb::CompactionResponse { header: Some(node.header(applied.revision)) })
}

/// The error when a request was decoded as another command. [`Encoded::wrap`] writes the field's tag itself, so this
/// should not happen.
fn wrong_command() -> Failure {
    Invalid::Malformed("the request was decoded as another command".to_owned()).into()
}

fn unexpected<T>(response: &Response) -> T {
    unreachable!("the state machine answered another command: {response:?}")
}

#[cfg(test)]
mod tests {
    use node::test_member::TestMember;

    use super::*;

    #[tokio::test]
    async fn a_physical_compaction_is_answered_once_old_revisions_are_deleted() {
        let member = TestMember::leading(|_| {}).await;
        let node = &member.node;
        for _ in 0..3 {
            let put = pb::PutRequest { key: "k".into(), ..Default::default() };
            node.propose(Encoded::new(Op::Put(put))).await.expect("applied");
        }
        // The compaction waits a little for readers of the revisions that it deletes.
        let _reader = node.serializable_view();
        let request = pb::CompactionRequest { revision: 3, physical: true };
        compact(node.clone(), request).await.expect("compacted");
        assert_eq!(node.reader().compaction_finished(), 3);
        member.end().await;
    }
}
