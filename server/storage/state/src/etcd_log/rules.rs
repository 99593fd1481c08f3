//! The rules in which etcd's releases differ from each other, or from this state machine.

use bytes::Bytes;
use proto::authpb::Permission;
use proto::command::command::Op;
use proto::command::{Caller, EtcdEntry};
use proto::etcdserverpb::TxnRequest;
use proto::etcdserverpb::request_op::Request;

use crate::KeyRange;
use crate::auth::Users;
use crate::txn::operations_mut;

/// Go's sort keeps equal elements in their order only in lists up to this length.
const STABLE_SORT_MAX: usize = 12;

/// Whether all members but the proposer drop the ranges of a transaction before they check it. Nested ranges stay.
pub(crate) fn drops_ranges(entry: &EtcdEntry) -> bool {
    entry.minor < 7
}

/// True if this release checks permissions in nested transactions, and for the lease and `prev_kv` of a transaction's put.
pub(crate) fn checks_all_rights(entry: &EtcdEntry) -> bool {
    matches!((entry.minor, entry.patch), (5, 30..) | (6, 11..) | (7.., _))
}

/// Whether the alarm NOSPACE stops the puts of nested transactions.
pub(crate) fn limits_nested_puts(entry: &EtcdEntry) -> bool {
    matches!((entry.minor, entry.patch), (5, 33..) | (6, 14..) | (7, 1..) | (8.., _))
}

/// Removes the ranges of a transaction, but not those of nested ones.
pub(crate) fn drop_ranges(txn: &mut TxnRequest) {
    for branch in [&mut txn.success, &mut txn.failure] {
        branch.retain(|operation| !matches!(operation.request, Some(Request::RequestRange(_))));
    }
}

/// The parts of a transaction that every release checks.
pub(crate) fn checked_by_all(txn: &TxnRequest) -> Op {
    let mut txn = txn.clone();
    for operation in operations_mut(&mut txn) {
        match operation {
            Request::RequestTxn(nested) => *nested = TxnRequest::default(),
            Request::RequestPut(put) => (put.lease, put.prev_kv) = (0, false),
            Request::RequestRange(_) | Request::RequestDeleteRange(_) => {}
        }
    }
    Op::Txn(txn)
}

/// Removes the work for the response. So no command fails for the length of its response, as in etcd.
pub(crate) fn drop_response(op: &mut Op) {
    match op {
        Op::Put(put) => put.prev_kv = false,
        Op::DeleteRange(delete) => delete.prev_kv = false,
        Op::Txn(txn) => crate::answer::drop_records(txn),
        _ => {}
    }
}

/// Whether a range ends before its start, with a permission of the caller in between. etcd's search of its tree may end
/// at that permission.
pub(crate) fn has_backward_range(txn: &TxnRequest, users: &Users, caller: &Caller) -> bool {
    let is_backward = |key: &Bytes, end: &Bytes| match KeyRange::parse(key.clone(), end.clone()) {
        KeyRange::Span { start, end } if end < start && users.check_root(caller).is_err() => {
            let roles = users.roles_of(&caller.name).unwrap_or_default();
            let mut permissions = roles.iter().filter_map(|role| users.permissions_of(role)).flatten();
            permissions.any(|one| one.key >= end && KeyRange::parse(one.key, one.range_end).is_before(&start))
        }
        _ => false,
    };
    txn.compare.iter().any(|compare| is_backward(&compare.key, &compare.range_end))
        || txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
            Some(Request::RequestRange(range)) => is_backward(&range.key, &range.range_end),
            Some(Request::RequestDeleteRange(delete)) => is_backward(&delete.key, &delete.range_end),
            Some(Request::RequestTxn(nested)) => has_backward_range(nested, users, caller),
            Some(Request::RequestPut(_)) | None => false,
        })
}

/// Whether the rights after a grant depend on the order in which etcd has sorted permissions with the same key.
pub fn depends_on_sort(permissions: &[Permission], new: &Permission) -> bool {
    let same_key = || permissions.iter().filter(|one| one.key == new.key);
    permissions.len() > STABLE_SORT_MAX
        && same_key().count() > 1
        && same_key().any(|one| one.range_end == new.range_end && one.perm_type != new.perm_type)
}
