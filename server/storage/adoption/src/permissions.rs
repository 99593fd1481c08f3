//! Finds the transactions in etcd's log whose result depends on the release of etcd, which its files do not name.
//!
//! This module follows the users and leases through the log. [`etcd_log::depends_on_release`] has the rules.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use prost::Message;
use proto::command::command::Op;
use proto::command::{AuthChange, Caller};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Operation;
use snapshot::bbolt::Database;
use snapshot::schema::{AUTH_REVISION, Bucket, KeyValue, Malformed};
use state::auth::Users;
use state::etcd_log;

use super::has_users_enabled;
use super::rows::{find, for_each};

/// The rights of the users, while the requests after the database are read in order.
pub(super) struct Permissions<'a> {
    image: &'a Database,
    pub users: Users,
    /// For each lease, the keys that are or were attached to it.
    leased: HashMap<i64, BTreeSet<Bytes>>,
    /// True if `leased` has the keys of the database. They are read only when they are needed.
    has_stored_keys: bool,
}

impl<'a> Permissions<'a> {
    pub(super) fn new(image: &'a Database) -> anyhow::Result<Self> {
        let revision = find(image, Bucket::Auth, AUTH_REVISION)?.and_then(|row| row[..].try_into().ok());
        let roles = decoded(image, Bucket::AuthRoles)?;
        let users = decoded(image, Bucket::AuthUsers)?;
        let users =
            Users::new(has_users_enabled(image)?, revision.map_or(1, u64::from_be_bytes), roles, users);
        Ok(Self { image, users, leased: HashMap::new(), has_stored_keys: false })
    }

    /// Records the possible effects of a request on later ones.
    pub(super) fn follow(&mut self, caller: &Caller, op: &Op) {
        match op {
            Op::Put(put) => self.attach(put.lease, &put.key),
            Op::Txn(txn) => self.attach_all(txn),
            Op::Auth(AuthChange { change: Some(change) }) => self.users.follow_etcd(caller, change.clone()),
            _ => {}
        }
    }

    /// True if only some releases of etcd allow this request.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub(super) fn depend_on_release(&mut self, caller: &Caller, op: &Op) -> anyhow::Result<bool> {
        if !matches!(op, Op::Txn(_)) || self.users.check_root(caller).is_ok() {
            return Ok(false);
        }
        if !std::mem::replace(&mut self.has_stored_keys, true) {
            for_each(self.image, Bucket::Key, |_, row| {
                let kv = KeyValue::parse(row)?;
                self.attach(kv.lease, &kv.key);
                Ok(())
            })?;
        }
        Ok(etcd_log::depends_on_release(&self.users, caller, op, &self.leased))
    }

    /// Records the keys that a transaction may attach to leases.
    fn attach_all(&mut self, txn: &pb::TxnRequest) {
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Operation::RequestPut(put)) => self.attach(put.lease, &put.key),
                Some(Operation::RequestTxn(inner)) => self.attach_all(inner),
                _ => {}
            }
        }
    }

    fn attach(&mut self, lease: i64, key: &[u8]) {
        if lease != 0 {
            // A copy, because the key is a part of its row.
            self.leased.entry(lease).or_default().insert(Bytes::copy_from_slice(key));
        }
    }
}

fn decoded<M: Message + Default>(image: &Database, bucket: Bucket) -> anyhow::Result<Vec<M>> {
    let mut rows = Vec::new();
    for_each(image, bucket, |_, row| {
        rows.push(
            M::decode(row)
                .map_err(|error| Malformed::Protobuf { message: "authpb", detail: error.to_string() })?,
        );
        Ok(())
    })?;
    Ok(rows)
}
