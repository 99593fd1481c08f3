//! The rights that a release of etcd demands for an entry. A member of a mixed cluster and the move in place both ask here.

mod tree;

use std::cell::OnceCell;
use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use numbering::LeaseId;
use proto::authpb::Permission;
use proto::command::Caller;
use proto::command::command::Op;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

use self::tree::{Permissions, is_backward};
use super::rules::{Rules, drop_nested};
use crate::KeyRange;
use crate::auth::{Access, AuthError, FirstLeaseKey, Users};
use crate::error::Stop;
use crate::txn::operations_mut;

/// Checks whether a release lets the caller execute a command.
pub(crate) fn check(
    rules: Rules,
    users: &Users,
    caller: &Caller,
    op: &Op,
    first_key: FirstLeaseKey<'_>,
) -> Result<(), Stop> {
    match op {
        Op::Txn(txn) if users.is_enabled() => {
            let mut checked = txn.clone();
            if !rules.checks_nested_rights() {
                drop_nested(&mut checked);
            }
            if !rules.checks_whole_puts() {
                shorten_puts(&mut checked);
            }
            return check_with_tree(rules, users, caller, &Op::Txn(checked), first_key);
        }
        Op::LeaseRevoke(lease) if !rules.trusts_old_root() => {
            if let Some(key) = first_key(LeaseId::new(lease.id), &KeyRange::From(Bytes::new()))? {
                users.check_keys(caller, Access::Write, &KeyRange::Single(key))?;
            }
        }
        _ => {}
    }
    check_with_tree(rules, users, caller, op, first_key)
}

/// True if some releases allow a transaction, and others refuse it. `leased` has the keys of each lease.
pub fn depends_on_release(
    users: &Users,
    caller: &Caller,
    txn: &Op,
    leased: &HashMap<i64, BTreeSet<Bytes>>,
) -> bool {
    let mut first_key = |lease: LeaseId, range: &KeyRange| {
        Ok(leased.get(&lease.get()).and_then(|keys| keys.range(range.start().clone()..).next().cloned()))
    };
    let [oldest, newest] =
        [Rules::OLDEST, Rules::NEWEST].map(|rules| check(rules, users, caller, txn, &mut first_key).is_ok());
    oldest != newest
}

/// Leaves only the keys of all puts.
fn shorten_puts(txn: &mut TxnRequest) {
    for operation in operations_mut(txn) {
        match operation {
            Request::RequestTxn(nested) => shorten_puts(nested),
            Request::RequestPut(put) => {
                put.lease = 0;
                put.prev_kv = false;
            }
            Request::RequestRange(_) | Request::RequestDeleteRange(_) => {}
        }
    }
}

/// Checks the sets of keys, and then whether etcd's search finds the permissions.
fn check_with_tree(
    rules: Rules,
    users: &Users,
    caller: &Caller,
    op: &Op,
    first_key: FirstLeaseKey<'_>,
) -> Result<(), Stop> {
    users.check_with_leases(caller, op, first_key)?;
    let granted = |access| users.permissions_for(&caller.name, access).filter(|_| users.is_enabled());
    let (Some(read), Some(write)) = (granted(Access::Read), granted(Access::Write)) else { return Ok(()) };
    let mut search = Search { read: Granted::new(rules, read), write: Granted::new(rules, write), first_key };
    match op {
        Op::Put(put) => search.put(put),
        Op::DeleteRange(delete) => search.delete(delete),
        Op::Txn(txn) => search.txn(txn),
        Op::LeaseRevoke(lease) => search.lease(lease.id),
        _ => Ok(()),
    }
}

/// The permissions of a user for one kind of access.
struct Granted<'a> {
    rules: Rules,
    permissions: Vec<&'a Permission>,
    has_backward: bool,
    /// Few checks need the tree.
    tree: OnceCell<Permissions>,
}

impl<'a> Granted<'a> {
    fn new(rules: Rules, permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let permissions: Vec<_> = permissions.collect();
        let has_backward = permissions.iter().any(|one| is_backward(&one.key, &one.range_end));
        Self { rules, permissions, has_backward, tree: OnceCell::new() }
    }

    /// Checks keys that the user may access.
    fn find(&self, key: &[u8], range_end: &[u8]) -> Result<(), Stop> {
        let tree =
            || self.tree.get_or_init(|| Permissions::new(self.rules, self.permissions.iter().copied()));
        let is_missed = (self.has_backward || is_backward(key, range_end)) && !tree().allow(key, range_end);
        if is_missed { Err(AuthError::Denied.into()) } else { Ok(()) }
    }
}

/// Looks for the permissions of a request as etcd does.
struct Search<'a, 'k> {
    read: Granted<'a>,
    write: Granted<'a>,
    first_key: FirstLeaseKey<'k>,
}

impl Search<'_, '_> {
    fn put(&mut self, put: &PutRequest) -> Result<(), Stop> {
        self.write.find(&put.key, &[])?;
        self.lease(put.lease)?;
        if put.prev_kv { self.read.find(&put.key, &[]) } else { Ok(()) }
    }

    fn delete(&self, delete: &DeleteRangeRequest) -> Result<(), Stop> {
        self.write.find(&delete.key, &delete.range_end)?;
        if delete.prev_kv { self.read.find(&delete.key, &delete.range_end) } else { Ok(()) }
    }

    fn txn(&mut self, txn: &TxnRequest) -> Result<(), Stop> {
        txn.compare.iter().try_for_each(|compare| self.read.find(&compare.key, &compare.range_end))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|operation| match &operation.request {
            Some(Request::RequestRange(range)) => self.read.find(&range.key, &range.range_end),
            Some(Request::RequestPut(put)) => self.put(put),
            Some(Request::RequestDeleteRange(delete)) => self.delete(delete),
            Some(Request::RequestTxn(nested)) => self.txn(nested),
            None => Ok(()),
        })
    }

    fn lease(&mut self, id: i64) -> Result<(), Stop> {
        let mut rest = KeyRange::From(Bytes::new());
        while id != 0
            && self.write.has_backward
            && let Some(key) = (self.first_key)(LeaseId::new(id), &rest)?
        {
            self.write.find(&key, &[])?;
            rest.begin_after(&key);
        }
        Ok(())
    }
}
