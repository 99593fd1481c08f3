//! Users, roles and permissions.
//!
//! Commands of the log change them, so all members have the same ones. `Store` is the writer. Readers get [`Users`]:
//! all users and roles at one auth revision, with the merged ranges of each user. Each change makes a new revision.
//!
//! ```text
//!   command ─► Store::check: may the caller do this? ─► Store::change ─► rows, and new Users for readers
//! ```
//!
//! The rules are those of etcd 3.7 (package `auth`), except for the differences in `server/docs/reference/differences.md`.

mod alignment;
mod go_sort;
pub mod names;
mod ranges;
mod rows;
mod users;

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use mutants::Mutant;
use numbering::{LeaseId, LogIndex};
use prost::Message;
use proto::authpb;
use proto::command::auth_change::Change;
use proto::command::command::Op;
use proto::command::{Caller, Login};
use proto::etcdserverpb::{self as pb, request_op::Request};

pub(crate) use alignment::{add_row, comparable_hash};
pub(crate) use rows::{Table, check, is_enabled, put, put_defaults, rows, store};
pub use users::{Access, Users};

use self::names::stored;
use crate::error::Stop;
use crate::storage::{Batch, Storage};
use crate::{Fault, KeyRange};

/// The length of a SHA-256 hash in bytes.
const SHA256_LEN: usize = 32;

/// The reason why a request was refused because of its caller, or why users and roles were not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// Authentication cannot be enabled without a user `root`.
    #[error("the user root does not exist")]
    NoRootUser,
    /// Authentication cannot be enabled before the user `root` has the role `root`.
    #[error("the user root does not have the role root")]
    NoRootRole,
    /// A user with this name exists already.
    #[error("the user exists already")]
    UserExists,
    /// The caller is not identified, or the name of a new user is empty.
    #[error("no user name")]
    NoUser,
    /// There is no such user.
    #[error("user not found")]
    UserNotFound,
    /// A role with this name exists already.
    #[error("the role exists already")]
    RoleExists,
    /// There is no such role.
    #[error("role not found")]
    RoleNotFound,
    /// The name of a new role is empty.
    #[error("no role name")]
    NoRole,
    /// The request contains no permission.
    #[error("no permission given")]
    NoPermission,
    /// The user name or the password is wrong.
    #[error("wrong user name or password")]
    LoginFailed,
    /// A password was given for a user without one, or a hash that is not valid.
    #[error("a password was given for a user without one")]
    NoPassword,
    /// The caller does not have this right.
    #[error("permission denied")]
    Denied,
    /// The user does not have the role that should be revoked.
    #[error("the user does not have the role")]
    RoleNotGranted,
    /// The role does not have the permission that should be revoked.
    #[error("the role does not have the permission")]
    PermissionNotGranted,
    /// Authentication is disabled.
    #[error("authentication is disabled")]
    Disabled,
    /// The caller was identified before users or roles changed.
    #[error("users or roles have changed")]
    OldRevision,
    /// The change would lock out the user `root`, or a range is not valid.
    #[error("invalid change of users or roles")]
    InvalidChange,
}

/// The effect of an applied command on the tokens of users. The tokens themselves are not replicated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenChange {
    /// A user got a token.
    Issued {
        /// The user.
        user: String,
        /// The SHA-256 of the token's secret part.
        secret_sha256: [u8; SHA256_LEN],
        /// The log index of the login, which is the second part of the token.
        index: LogIndex,
    },
    /// All tokens of this user have ended.
    Ended {
        /// The user.
        user: String,
    },
    /// All tokens of all users have ended.
    AllEnded,
}

/// The rules for a new permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Regrant {
    /// It replaces the earlier ones for its range.
    Replaces,
    /// As in etcd, it replaces only the first permission with its key. Otherwise both count.
    ReplacesFirst {
        /// False: a permission may lack a key, or have an empty range.
        checks_range: bool,
    },
}

/// Writes the row of a user or a role, or deletes it.
type Rows<'a> = &'a mut dyn FnMut(Table, &[u8], Option<&[u8]>);

/// The users and roles for readers.
pub(crate) type Published = Arc<ArcSwap<Users>>;

/// The writer of users and roles.
#[derive(Debug)]
pub(crate) struct Store {
    current: Arc<Users>,
    published: Published,
}

/// Finds the first key of a range that is attached to a lease, like [`lease::seek`](crate::lease::seek).
pub(crate) type FirstLeaseKey<'a> = &'a mut dyn FnMut(LeaseId, &KeyRange) -> Result<Option<Bytes>, Fault>;

impl Store {
    /// Reads users and roles. `applied`: the log index of the last applied entry.
    pub(crate) fn load(storage: &Storage, applied: LogIndex) -> Result<Self, Fault> {
        let corrupt = |e: prost::DecodeError| Fault::Corrupt { what: "user or role", detail: e.to_string() };
        let mut roles = Vec::new();
        let mut users = Vec::new();
        for row in rows(storage, Table::Roles) {
            let (name, role) = row?;
            roles.push(authpb::Role { name, ..authpb::Role::decode(role).map_err(corrupt)? });
        }
        for row in rows(storage, Table::Users) {
            let (name, user) = row?;
            users.push(authpb::User { name, ..authpb::User::decode(user).map_err(corrupt)? });
        }
        let users = Users::new(is_enabled(storage)?, rows::revision(storage)?, roles, users);
        let current = Arc::new(Users { changed_at: applied, ..users });
        Ok(Self { published: Arc::new(ArcSwap::new(current.clone())), current })
    }

    pub(crate) fn published(&self) -> Published {
        self.published.clone()
    }

    pub(crate) fn users(&self) -> &Users {
        &self.current
    }

    /// Gives a token to a user. The member that received the request has checked the password.
    pub(crate) fn login(&self, login: Login, index: LogIndex) -> Result<TokenChange, AuthError> {
        if !self.current.enabled {
            return Err(AuthError::Disabled);
        }
        self.current.password_hash(&login.name).map_err(|_| AuthError::LoginFailed)?;
        let secret_sha256 = login.secret_sha256[..].try_into().map_err(|_| AuthError::LoginFailed)?;
        Ok(TokenChange::Issued { user: login.name, secret_sha256, index })
    }

    /// Changes users or roles. `index`: that of the log entry. Returns the effect on tokens.
    pub(crate) fn change(
        &mut self,
        batch: &mut Batch,
        change: Change,
        index: LogIndex,
        regrant: Regrant,
    ) -> Result<Option<TokenChange>, AuthError> {
        let mut next = Users { changed_at: index, ..Users::clone(&self.current) };
        let mut write = |table, name: &[u8], value: Option<&[u8]>| match value {
            Some(value) => rows::put(batch, table, name, value),
            None => rows::delete(batch, table, name),
        };
        let Some(tokens) = next.change(&mut write, change, regrant)? else { return Ok(None) };
        rows::put_store(batch, next.enabled, next.revision);
        self.current = Arc::new(next);
        if !(mutants::on(Mutant::OldUsers) && self.current.revision.is_multiple_of(2)) {
            self.published.store(self.current.clone());
        }
        Ok(tokens.0)
    }
}

/// Something has changed. Contains the effect on tokens.
struct Changed(Option<TokenChange>);

impl Users {
    /// Checks whether the caller may execute a command. The keys that are attached to its leases are left out.
    ///
    /// # Errors
    /// When the caller may not.
    pub fn check_command(&self, caller: &Caller, op: &Op) -> Result<(), AuthError> {
        match self.check_with_leases(caller, op, &mut |_lease, _keys| Ok(None)) {
            Err(Stop::Refused(crate::Refusal::Auth(error))) => Err(error),
            _ => Ok(()),
        }
    }

    /// Applies a change as etcd does, only in memory.
    pub fn follow_etcd(&mut self, caller: &Caller, change: Change) {
        let regrant = Regrant::ReplacesFirst { checks_range: true };
        // A refusal changes nothing.
        self.check_root(caller).and_then(|()| self.change(&mut |_, _, _| {}, change, regrant)).ok();
    }

    /// Checks whether the caller may execute a command. The checks that need no log entry come before the proposal.
    pub(crate) fn check_with_leases(
        &self,
        caller: &Caller,
        op: &Op,
        first_key: FirstLeaseKey<'_>,
    ) -> Result<(), Stop> {
        if !self.enabled || caller.member || mutants::on(Mutant::UncheckedWrite) {
            return Ok(());
        }
        let mut rights = Rights { users: self, caller, first_key, leases: BTreeSet::new() };
        match op {
            Op::Put(request) => rights.put(request),
            Op::DeleteRange(request) => rights.delete_range(request),
            Op::Txn(request) => rights.txn(request),
            Op::LeaseRevoke(request) => rights.lease(request.id),
            // The state machine checks the write inside of `Limited` and `EtcdEntry` instead.
            Op::Auth(_) | Op::Quota(_) | Op::PrefixQuotas(_) | Op::Limited(_) | Op::EtcdEntry(_) => {
                Ok(self.check_root(caller)?)
            }
            Op::Compaction(_)
            | Op::LeaseGrant(_)
            | Op::LeaseCheckpoint(_)
            | Op::Alarm(_)
            | Op::Begin(_)
            | Op::MemberAttributes(_)
            | Op::ClusterVersion(_)
            | Op::Downgrade(_)
            | Op::Login(_)
            | Op::Archived(_) => Ok(()),
        }
    }

    /// Applies a change. `None`: nothing has changed.
    fn change(
        &mut self,
        write: Rows<'_>,
        change: Change,
        regrant: Regrant,
    ) -> Result<Option<Changed>, AuthError> {
        let mut tokens = None;
        match change {
            Change::Enable(_) if self.enabled => return Ok(None),
            Change::Enable(_) => {
                let root = self.roles_of(users::ROOT).ok_or(AuthError::NoRootUser)?;
                if !root.iter().any(|role| role == users::ROOT) {
                    return Err(AuthError::NoRootRole);
                }
                self.enabled = true;
                // Enabling is the only change that keeps the revision.
                return Ok(Some(Changed(Some(TokenChange::AllEnded))));
            }
            Change::Disable(_) if !self.enabled => return Ok(None),
            Change::Disable(_) => {
                self.enabled = false;
                tokens = Some(TokenChange::AllEnded);
            }
            Change::UserAdd(user) => self.add_user(write, user)?,
            Change::UserDelete(pb::AuthUserDeleteRequest { name }) => {
                self.check_not_root(&name)?;
                self.users.remove(&*stored(&name)).ok_or(AuthError::UserNotFound)?;
                write(Table::Users, &stored(&name), None);
                tokens = Some(TokenChange::Ended { user: name });
            }
            Change::UserChangePassword(authpb::User { name, password, .. }) => {
                let mut user = self.user(&name)?;
                let has_none = user.options.is_some_and(|options| options.no_password);
                user.password = if has_none { Bytes::new() } else { password };
                self.store_user(write, user);
                tokens = Some(TokenChange::Ended { user: names::text(&name) });
            }
            Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }) => {
                let mut user = self.user(&stored(&user))?;
                let role = Bytes::from(stored(&role).into_owned());
                if role != users::ROOT && !self.roles.contains_key(&role) {
                    return Err(AuthError::RoleNotFound);
                }
                let Err(at) = user.roles.binary_search(&role) else { return Ok(None) };
                user.roles.insert(at, role);
                self.store_user(write, user);
            }
            Change::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role }) => {
                if role == users::ROOT {
                    self.check_not_root(&name)?;
                }
                let user = self.user(&stored(&name))?;
                let user = without_role(user, &role).ok_or(AuthError::RoleNotGranted)?;
                self.store_user(write, user);
            }
            Change::RoleAdd(pb::AuthRoleAddRequest { name }) => {
                if name.is_empty() {
                    return Err(AuthError::NoRole);
                }
                let name = Bytes::from(stored(&name).into_owned());
                if self.roles.contains_key(&name) {
                    return Err(AuthError::RoleExists);
                }
                self.store_role(write, authpb::Role { name, key_permission: Vec::new() });
            }
            Change::RoleDelete(pb::AuthRoleDeleteRequest { role }) => {
                self.check_not_root(&role)?;
                self.roles.remove(&*stored(&role)).ok_or(AuthError::RoleNotFound)?;
                write(Table::Roles, &stored(&role), None);
                let users: Vec<_> = self.users.values().map(|user| user.record.clone()).collect();
                for user in users.into_iter().filter_map(|user| without_role(user, &role)) {
                    self.store_user(write, user);
                }
            }
            Change::RoleGrantPermission(request) => {
                let permission = request.perm.ok_or(AuthError::NoPermission)?;
                if !is_valid(&permission) && regrant != (Regrant::ReplacesFirst { checks_range: false }) {
                    return Err(AuthError::InvalidChange);
                }
                let mut role = self.role(&request.name)?;
                grant(&mut role.key_permission, permission, regrant);
                self.store_role(write, role);
            }
            Change::RoleRevokePermission(request) => {
                let mut role = self.role(&request.role)?;
                let before = role.key_permission.len();
                role.key_permission.retain(|one| !is_same_range(one, &request.key, &request.range_end));
                if role.key_permission.len() == before {
                    return Err(AuthError::PermissionNotGranted);
                }
                self.store_role(write, role);
            }
        }
        self.revision += 1;
        Ok(Some(Changed(tokens)))
    }

    fn add_user(&mut self, write: Rows<'_>, user: authpb::User) -> Result<(), AuthError> {
        if user.name.is_empty() {
            return Err(AuthError::NoUser);
        }
        if self.users.contains_key(&user.name) {
            return Err(AuthError::UserExists);
        }
        // etcd always writes the options.
        let options = Some(user.options.unwrap_or_default());
        self.store_user(write, authpb::User { options, roles: Vec::new(), ..user });
        Ok(())
    }

    /// While authentication is enabled, the user `root` must keep the role `root`.
    fn check_not_root(&self, name: &str) -> Result<(), AuthError> {
        if self.enabled && name == users::ROOT { Err(AuthError::InvalidChange) } else { Ok(()) }
    }

    fn user(&self, name: &[u8]) -> Result<authpb::User, AuthError> {
        self.users.get(name).map(|user| user.record.clone()).ok_or(AuthError::UserNotFound)
    }

    fn role(&self, name: &str) -> Result<authpb::Role, AuthError> {
        self.roles.get(&*stored(name)).map(|role| (**role).clone()).ok_or(AuthError::RoleNotFound)
    }

    fn store_user(&mut self, write: Rows<'_>, user: authpb::User) {
        write(Table::Users, &user.name, Some(&user.encode_to_vec()));
        self.insert(user);
    }

    fn store_role(&mut self, write: Rows<'_>, role: authpb::Role) {
        write(Table::Roles, &role.name, Some(&role.encode_to_vec()));
        let name = role.name.clone();
        self.roles.insert(role.name.clone(), Arc::new(role));
        self.role_changed(&name);
    }
}

/// Removes a role from a user. `None`: the user does not have it.
fn without_role(mut user: authpb::User, role: &str) -> Option<authpb::User> {
    let before = user.roles.len();
    user.roles.retain(|one| *one != *stored(role));
    (user.roles.len() < before).then_some(user)
}

/// Adds a permission to those of a role, which are sorted by key.
fn grant(permissions: &mut Vec<authpb::Permission>, new: authpb::Permission, regrant: Regrant) {
    let is_same = |one: &authpb::Permission| is_same_range(one, &new.key, &new.range_end);
    if regrant == Regrant::Replaces {
        permissions.retain(|one| !is_same(one));
    }
    match permissions.iter_mut().find(|one| one.key == new.key) {
        Some(first) if is_same(first) => *first = new,
        _ if regrant == Regrant::Replaces => {
            permissions.insert(permissions.partition_point(|one| one.key <= new.key), new)
        }
        _ => go_sort::append_and_sort(permissions, new),
    }
}

fn is_same_range(permission: &authpb::Permission, key: &[u8], range_end: &[u8]) -> bool {
    permission.key == key && permission.range_end == range_end
}

/// Whether a permission has a key, and its range is not empty.
fn is_valid(permission: &authpb::Permission) -> bool {
    let authpb::Permission { key, range_end: end, .. } = permission;
    !key.is_empty() && (end.is_empty() || key < end || end[..] == [0])
}

/// Checks the operations of one command.
struct Rights<'a> {
    users: &'a Users,
    caller: &'a Caller,
    first_key: FirstLeaseKey<'a>,
    /// The leases that were checked. A transaction may name one lease in many puts.
    leases: BTreeSet<i64>,
}

impl Rights<'_> {
    fn keys(&self, access: Access, keys: &KeyRange) -> Result<(), Stop> {
        Ok(self.users.check_keys(self.caller, access, keys)?)
    }

    fn put(&mut self, request: &pb::PutRequest) -> Result<(), Stop> {
        let key = KeyRange::Single(request.key.clone());
        self.keys(Access::Write, &key)?;
        self.lease(request.lease)?;
        if request.prev_kv {
            self.keys(Access::Read, &key)?;
        }
        Ok(())
    }

    fn delete_range(&self, request: &pb::DeleteRangeRequest) -> Result<(), Stop> {
        let keys = KeyRange::parse(request.key.clone(), request.range_end.clone());
        self.keys(Access::Write, &keys)?;
        if request.prev_kv {
            self.keys(Access::Read, &keys)?;
        }
        Ok(())
    }

    /// Checks both branches, also the one that is not taken. Otherwise the result would show whether a compare holds.
    fn txn(&mut self, request: &pb::TxnRequest) -> Result<(), Stop> {
        for compare in &request.compare {
            self.keys(Access::Read, &KeyRange::parse(compare.key.clone(), compare.range_end.clone()))?;
        }
        for operation in request.success.iter().chain(&request.failure) {
            match &operation.request {
                Some(Request::RequestRange(request)) => {
                    self.keys(
                        Access::Read,
                        &KeyRange::parse(request.key.clone(), request.range_end.clone()),
                    )?;
                }
                Some(Request::RequestPut(request)) => self.put(request)?,
                Some(Request::RequestDeleteRange(request)) => self.delete_range(request)?,
                Some(Request::RequestTxn(request)) => self.txn(request)?,
                None => {}
            }
        }
        Ok(())
    }

    /// The end of a lease deletes all its keys. So its users must be allowed to write them.
    fn lease(&mut self, id: i64) -> Result<(), Stop> {
        if id == 0 || !self.leases.insert(id) {
            return Ok(());
        }
        let first_key = &mut self.first_key;
        Ok(self.users.check_lease(self.caller, Access::Write, |keys| first_key(LeaseId::new(id), keys))??)
    }
}

/// Checks the rights for the reads of a transaction, in both branches.
///
/// # Errors
/// When the caller may not read all keys that the transaction compares or returns.
pub fn check_reads(users: &Users, caller: &Caller, request: &pb::TxnRequest) -> Result<(), AuthError> {
    let read = |key: &Bytes, end: &Bytes| {
        users.check_keys(caller, Access::Read, &KeyRange::parse(key.clone(), end.clone()))
    };
    request.compare.iter().try_for_each(|compare| read(&compare.key, &compare.range_end))?;
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(range)) => read(&range.key, &range.range_end)?,
            Some(Request::RequestPut(put)) if put.prev_kv => read(&put.key, &Bytes::new())?,
            Some(Request::RequestDeleteRange(delete)) if delete.prev_kv => {
                read(&delete.key, &delete.range_end)?
            }
            Some(Request::RequestTxn(nested)) => check_reads(users, caller, nested)?,
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
