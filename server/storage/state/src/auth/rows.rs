//! The rows of users and roles, as in etcd's buckets.
//!
//! ```text
//!   auth column   'a' name   ─► a row of the bucket auth
//!                 'r' name   ─► a row of the bucket authRoles
//!                 'u' name   ─► a row of the bucket authUsers
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::authpb;
use snapshot::schema::{AUTH_ENABLED, AUTH_REVISION, Malformed};

use crate::Fault;
use crate::storage::{Batch, Column, Read};

/// The auth revision of a store without users and roles.
const FIRST_REVISION: u64 = 1;
const ENABLED: &[u8] = &[1];

/// The buckets, by the first byte of their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Table {
    /// The bucket `auth`: whether authentication is enabled, and the auth revision.
    Store = b'a',
    Roles = b'r',
    Users = b'u',
}

/// The rows of a bucket, in order: name and value.
pub(crate) fn rows(from: &impl Read, table: Table) -> impl Iterator<Item = Result<(Bytes, Bytes), Fault>> {
    let prefix = table as u8;
    let rows = from.scan(Column::Auth, &[prefix], Some(&[prefix + 1]));
    rows.map(|row| row.map(|(name, value)| (name.slice(1..), value)))
}

/// The rows of the bucket `auth`. etcd stores an auth revision there even without users.
pub(crate) fn store(from: &impl Read) -> Result<BTreeMap<Bytes, Bytes>, Fault> {
    let mut store = rows(from, Table::Store).collect::<Result<BTreeMap<_, _>, _>>()?;
    let revision = || Bytes::copy_from_slice(&FIRST_REVISION.to_be_bytes());
    store.entry(AUTH_REVISION.into()).or_insert_with(revision);
    Ok(store)
}

/// Whether authentication is enabled.
pub(crate) fn is_enabled(from: &impl Read) -> Result<bool, Fault> {
    let key = row_key(Table::Store, AUTH_ENABLED.as_bytes());
    Ok(from.get(Column::Auth, &key)?.is_some_and(|value| value == ENABLED))
}

/// The auth revision.
pub(super) fn revision(from: &impl Read) -> Result<u64, Fault> {
    let row = from.get(Column::Auth, &row_key(Table::Store, AUTH_REVISION.as_bytes()))?;
    let revision = row.and_then(|row| Some(u64::from_be_bytes(row[..].try_into().ok()?)));
    // etcd 3.7: a store without a revision begins with the first one.
    Ok(revision.unwrap_or_default().max(FIRST_REVISION))
}

/// Writes whether authentication is enabled, and the auth revision.
pub(super) fn put_store(batch: &mut Batch, enabled: bool, revision: u64) {
    put(batch, Table::Store, AUTH_ENABLED.as_bytes(), &[u8::from(enabled)]);
    put(batch, Table::Store, AUTH_REVISION.as_bytes(), &revision.to_be_bytes());
}

/// Writes the rows that etcd may omit. So members that take over its data at different entries have the same rows.
pub(crate) fn put_defaults(batch: &mut Batch) {
    put_store(batch, false, FIRST_REVISION);
}

/// Checks a row of a snapshot. A member does not start on a user or a role that it cannot read.
pub(crate) fn check(table: Table, value: &[u8]) -> Result<(), Malformed> {
    let (message, decoded) = match table {
        Table::Store => return Ok(()),
        Table::Roles => ("authpb.Role", authpb::Role::decode(value).map(drop)),
        Table::Users => ("authpb.User", authpb::User::decode(value).map(drop)),
    };
    decoded.map_err(|error| Malformed::Protobuf { message, detail: error.to_string() })
}

/// Writes a row as it is in a snapshot.
pub(crate) fn put(batch: &mut Batch, table: Table, name: &[u8], value: &[u8]) {
    batch.put(Column::Auth, &row_key(table, name), value);
}

/// Deletes the row of a user or a role.
pub(super) fn delete(batch: &mut Batch, table: Table, name: &[u8]) {
    batch.delete(Column::Auth, &row_key(table, name));
}

fn row_key(table: Table, name: &[u8]) -> Vec<u8> {
    [&[table as u8], name].concat()
}
