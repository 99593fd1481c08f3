//! Makes the users and roles of members equal that have applied etcd's log, or imported its rows.
//!
//! Sound members can differ in three ways. etcd 3.4 hashed each password with a salt of its own, and could count a change twice
//! after a restart. And the order of equal keys in a role depends on the sort of the program that applied the grant.

use std::sync::Arc;

use bytes::Bytes;
use numbering::LogIndex;
use prost::Message;
use proto::authpb::{Role, User};
use proto::raftpb::Alignment;
use snapshot::schema::{AUTH_ENABLED, AUTH_REVISION};

use super::{Store, Table, Users, rows};
use crate::fingerprint::row_hash;
use crate::storage::Batch;

impl Users {
    /// These users and roles, for the other members.
    pub(crate) fn alignment(&self) -> Alignment {
        Alignment {
            auth_enabled: self.enabled,
            auth_revision: self.revision,
            users: self.users.values().map(|user| user.record.clone()).collect(),
            roles: self.roles.values().map(|role| Role::clone(role)).collect(),
            ..Alignment::default()
        }
    }
}

impl Store {
    /// Replaces all users and roles. `index`: that of the log entry.
    pub(crate) fn align(&mut self, batch: &mut Batch, alignment: Alignment, index: LogIndex) {
        let Alignment { auth_enabled, auth_revision, users, roles, .. } = alignment;
        self.current.users.keys().for_each(|name| rows::delete(batch, Table::Users, name));
        self.current.roles.keys().for_each(|name| rows::delete(batch, Table::Roles, name));
        users.iter().for_each(|user| rows::put(batch, Table::Users, &user.name, &user.encode_to_vec()));
        roles.iter().for_each(|role| rows::put(batch, Table::Roles, &role.name, &role.encode_to_vec()));
        rows::put_store(batch, auth_enabled, auth_revision);
        self.current =
            Arc::new(Users { changed_at: index, ..Users::new(auth_enabled, auth_revision, roles, users) });
        self.published.store(Arc::clone(&self.current));
    }
}

/// Adds a stored row to an alignment.
pub(crate) fn add_row(alignment: &mut Alignment, key: &[u8], value: &[u8]) -> Result<(), prost::DecodeError> {
    let Some((&table, name)) = key.split_first() else { return Ok(()) };
    let name = Bytes::copy_from_slice(name);
    if table == Table::Users as u8 {
        alignment.users.push(User { name, ..User::decode(value)? });
    } else if table == Table::Roles as u8 {
        alignment.roles.push(Role { name, ..Role::decode(value)? });
    } else if name == AUTH_REVISION {
        alignment.auth_revision = value.try_into().map_or(0, u64::from_be_bytes);
    }
    Ok(())
}

/// The hash of a stored row, without the parts in which sound members can differ before an alignment.
pub(crate) fn comparable_hash(key: &[u8], value: &[u8]) -> u64 {
    let comparable = match key.split_first() {
        Some((&table, name)) if table == Table::Store as u8 && name != AUTH_ENABLED.as_bytes() => {
            Ok(Vec::new())
        }
        Some((&table, _)) if table == Table::Users as u8 => {
            User::decode(value).map(|user| User { password: Default::default(), ..user }.encode_to_vec())
        }
        Some((&table, _)) if table == Table::Roles as u8 => Role::decode(value).map(|mut role| {
            role.key_permission.sort_by_key(Message::encode_to_vec);
            role.encode_to_vec()
        }),
        _ => Ok(value.to_vec()),
    };
    row_hash(key, comparable.as_deref().unwrap_or(value))
}
