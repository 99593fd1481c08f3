//! Compares two responses. `server/docs/reference/differences.md` lists every difference that this ignores.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::range_request::SortTarget;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, ResponseOp};
use proto::mvccpb::KeyValue;

use super::step::{Answer, Call, Outcome};

/// Go sorts up to this many rows by insertion sort, which keeps the order of equal rows.
const STABLE_MAX: i64 = 12;

/// Whether both responses are the same, apart from the differences that are ignored. The remaining TTLs of a lease may
/// differ by `clocks_apart`.
pub fn same(call: &Call, reference: &mut Outcome, ours: &mut Outcome, clocks_apart: Duration) -> bool {
    for answer in [&mut *reference, &mut *ours].into_iter().flatten() {
        normalize(call, answer);
    }
    if let (Ok(Answer::TimeToLive(a)), Ok(Answer::TimeToLive(b))) = (&mut *reference, &mut *ours)
        && a.ttl > 0
        && a.ttl.abs_diff(b.ttl) <= clocks_apart.as_secs()
    {
        b.ttl = a.ttl;
    }
    reference == ours
}

fn normalize(call: &Call, answer: &mut Answer) {
    match (call, answer) {
        (Call::RangeStream(request), Answer::Chunks(chunks, _)) => {
            chunks.iter_mut().for_each(|chunk| forget_leases(request, chunk));
            if request.limit < 0
                && let Some(mut all) = chunks.pop()
            {
                all.kvs = chunks.drain(..).flat_map(|chunk| chunk.kvs).chain(all.kvs).collect();
                chunks.push(all);
            }
        }
        (Call::Range(request), Answer::Range(answer)) => order_equals(request, answer),
        (Call::Txn(request), Answer::Txn(answer)) => {
            let ops = if answer.succeeded { &request.success } else { &request.failure };
            order_equals_nested(ops, &mut answer.responses);
        }
        (_, Answer::TimeToLive(answer)) => answer.keys.sort(),
        (_, Answer::Leases(answer)) => answer.leases.sort_by_key(|lease| lease.id),
        (_, Answer::Status(answer)) => {
            answer.version = answer.version.split('.').take(2).collect::<Vec<_>>().join(".");
            // Each member has its own sizes and positions in the log.
            answer.db_size = answer.db_size.signum();
            answer.db_size_in_use = answer.db_size_in_use.signum();
            answer.raft_index = answer.raft_index.min(1);
            answer.raft_applied_index = answer.raft_applied_index.min(1);
            for error in &mut answer.errors {
                *error = error.replace("  ", " ");
            }
        }
        _ => {}
    }
}

fn order_equals_nested(ops: &[RequestOp], answers: &mut [ResponseOp]) {
    for (op, answer) in ops.iter().zip(answers) {
        match (&op.request, &mut answer.response) {
            (Some(Request::RequestRange(request)), Some(Response::ResponseRange(answer))) => {
                order_equals(request, answer);
            }
            (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(answer))) => {
                let ops = if answer.succeeded { &request.success } else { &request.failure };
                order_equals_nested(ops, &mut answer.responses);
            }
            _ => {}
        }
    }
}

/// With `keys_only`, etcd 3.7 leaves the lease out, by mistake. The model of the crate `state` checks ours.
fn forget_leases(request: &RangeRequest, answer: &mut RangeResponse) {
    if request.keys_only && request.sort_target() != SortTarget::Value {
        answer.kvs.iter_mut().for_each(|kv| kv.lease = 0);
    }
}

/// Sorts equal rows by key, where Go's sort leaves their order open. If a limit cuts off some of the equal rows, keeps
/// only the attribute by which they were sorted, because either server may choose other ones.
fn order_equals(request: &RangeRequest, answer: &mut RangeResponse) {
    forget_leases(request, answer);
    let target = request.sort_target();
    let by_key = target == SortTarget::Key;
    if by_key || answer.count <= STABLE_MAX {
        return;
    }
    let rank = |kv: &KeyValue| match target {
        SortTarget::Version => (kv.version, Bytes::new()),
        SortTarget::Create => (kv.create_revision, Bytes::new()),
        SortTarget::Mod => (kv.mod_revision, Bytes::new()),
        // Without values, all rows are equal.
        SortTarget::Value if request.keys_only => (0, Bytes::new()),
        _ => (0, kv.value.clone()),
    };
    let cut = answer.more.then(|| answer.kvs.last().map(rank)).flatten();
    for kv in &mut answer.kvs {
        if cut.as_ref() == Some(&rank(kv)) {
            let value = if request.keys_only { Bytes::new() } else { kv.value.clone() };
            *kv = match target {
                SortTarget::Version => KeyValue { version: kv.version, ..KeyValue::default() },
                SortTarget::Create => KeyValue { create_revision: kv.create_revision, ..KeyValue::default() },
                SortTarget::Mod => KeyValue { mod_revision: kv.mod_revision, ..KeyValue::default() },
                _ => KeyValue { value, ..KeyValue::default() },
            };
        }
    }
    for equals in answer.kvs.chunk_by_mut(|a, b| rank(a) == rank(b)) {
        equals.sort_by(|a, b| a.key.cmp(&b.key));
    }
}
