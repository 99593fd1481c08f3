//! The users and roles of the model. Each check looks at all permissions of all roles of the user.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use numbering::LogIndex;
use proto::authpb::{Permission, User as UserRecord};
use proto::command::auth_change::Change;
use proto::command::command::Op;
use proto::command::{Caller, Login};
use proto::etcdserverpb::{self as pb, request_op::Request};
use state::auth::{self, Access, AuthError, TokenChange};

use super::naive::within;

/// An access to the keys of a range: the first key, and the end as in a request.
pub type KeyAccess = (Access, Bytes, Bytes);

#[derive(Debug, Clone, PartialEq)]
pub struct Users {
    pub enabled: bool,
    pub revision: u64,
    users: BTreeMap<String, User>,
    /// The permissions of each role, ordered by key.
    roles: BTreeMap<String, Vec<Permission>>,
}

#[derive(Debug, Clone, PartialEq)]
struct User {
    /// `None`: the user cannot log in.
    password: Option<Bytes>,
    roles: BTreeSet<String>,
}

impl Default for Users {
    fn default() -> Self {
        Self { enabled: false, revision: 1, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

/// The users and roles that a reader of the state sees.
impl From<&auth::Users> for Users {
    fn from(seen: &auth::Users) -> Self {
        let user = |name: String| {
            let roles = seen.roles_of(&name).expect("a listed user").into_iter().collect();
            (name.clone(), User { password: seen.password_hash(&name).ok(), roles })
        };
        let role = |name: String| (name.clone(), seen.permissions_of(&name).expect("a listed role"));
        Self {
            enabled: seen.is_enabled(),
            revision: seen.revision(),
            users: seen.names().into_iter().map(user).collect(),
            roles: seen.role_names().into_iter().map(role).collect(),
        }
    }
}

impl Users {
    /// The users and roles as a reader must see them: the role `root` always has the permission for all keys.
    pub fn shown(&self) -> Self {
        let mut shown = self.clone();
        if let Some(permissions) = shown.roles.get_mut("root") {
            let range_end = Bytes::from_static(&[0]);
            *permissions = vec![Permission { perm_type: 2, key: Bytes::new(), range_end }];
        }
        shown
    }

    /// The permissions of a role.
    pub fn permissions(&self, role: &str) -> &[Permission] {
        self.roles.get(role).map_or(&[], Vec::as_slice)
    }

    /// The next change that is needed until authentication is enabled.
    pub fn change_before_enabled(&self) -> Change {
        let name = || "root".to_owned();
        let role = "root".to_owned();
        match self.users.get("root") {
            None => Change::UserAdd(UserRecord { name: name().into(), ..Default::default() }),
            Some(root) if !root.roles.contains("root") => {
                Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name(), role })
            }
            Some(_) => Change::Enable(pb::AuthEnableRequest {}),
        }
    }

    /// Gives a token to a user.
    pub fn login(&self, login: &Login, index: u64) -> Result<TokenChange, AuthError> {
        if !self.enabled {
            return Err(AuthError::Disabled);
        }
        let has_password = self.users.get(&login.name).is_some_and(|user| user.password.is_some());
        let secret_sha256 = <[u8; 32]>::try_from(&login.secret_sha256[..]).ok().filter(|_| has_password);
        let secret_sha256 = secret_sha256.ok_or(AuthError::LoginFailed)?;
        Ok(TokenChange::Issued { user: login.name.clone(), secret_sha256, index: LogIndex::new(index) })
    }

    /// Changes users or roles. Returns the effect on tokens.
    pub fn change(&mut self, change: Change) -> Result<Option<TokenChange>, AuthError> {
        let mut tokens = None;
        // While authentication is enabled, root stays an administrator.
        let is_fixed = |name: &str| self.enabled && name == "root";
        match change {
            Change::Enable(_) if self.enabled => return Ok(None),
            Change::Enable(_) => {
                let root = self.users.get("root").ok_or(AuthError::NoRootUser)?;
                self.enabled = root.roles.contains("root");
                return if self.enabled {
                    Ok(Some(TokenChange::AllEnded))
                } else {
                    Err(AuthError::NoRootRole)
                };
            }
            Change::Disable(_) if !self.enabled => return Ok(None),
            Change::Disable(_) => {
                self.enabled = false;
                tokens = Some(TokenChange::AllEnded);
            }
            Change::UserAdd(record) => {
                let name = text(&record.name);
                if name.is_empty() {
                    return Err(AuthError::NoUser);
                }
                if self.users.contains_key(&name) {
                    return Err(AuthError::UserExists);
                }
                let has_password = !record.options.is_some_and(|options| options.no_password);
                let password = has_password.then_some(record.password);
                self.users.insert(name, User { password, roles: BTreeSet::new() });
            }
            Change::UserDelete(pb::AuthUserDeleteRequest { name }) => {
                if is_fixed(&name) {
                    return Err(AuthError::InvalidChange);
                }
                self.users.remove(&name).ok_or(AuthError::UserNotFound)?;
                tokens = Some(TokenChange::Ended { user: name });
            }
            Change::UserChangePassword(record) => {
                let name = text(&record.name);
                let user = self.users.get_mut(&name).ok_or(AuthError::UserNotFound)?;
                user.password = user.password.is_some().then_some(record.password);
                tokens = Some(TokenChange::Ended { user: name });
            }
            Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }) => {
                let user = self.users.get_mut(&user).ok_or(AuthError::UserNotFound)?;
                if role != "root" && !self.roles.contains_key(&role) {
                    return Err(AuthError::RoleNotFound);
                }
                if !user.roles.insert(role) {
                    return Ok(None);
                }
            }
            Change::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role }) => {
                if is_fixed(&name) && role == "root" {
                    return Err(AuthError::InvalidChange);
                }
                let user = self.users.get_mut(&name).ok_or(AuthError::UserNotFound)?;
                if !user.roles.remove(&role) {
                    return Err(AuthError::RoleNotGranted);
                }
            }
            Change::RoleAdd(pb::AuthRoleAddRequest { name }) => {
                if name.is_empty() {
                    return Err(AuthError::NoRole);
                }
                if self.roles.contains_key(&name) {
                    return Err(AuthError::RoleExists);
                }
                self.roles.insert(name, vec![]);
            }
            Change::RoleDelete(pb::AuthRoleDeleteRequest { role }) => {
                if is_fixed(&role) {
                    return Err(AuthError::InvalidChange);
                }
                self.roles.remove(&role).ok_or(AuthError::RoleNotFound)?;
                for user in self.users.values_mut() {
                    user.roles.remove(&role);
                }
            }
            Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm }) => {
                let permission = perm.ok_or(AuthError::NoPermission)?;
                let Permission { key, range_end, .. } = &permission;
                let is_open_or_single = range_end.is_empty() || range_end[..] == [0];
                if key.is_empty() || !is_open_or_single && range_end <= key {
                    return Err(AuthError::InvalidChange);
                }
                let permissions = self.roles.get_mut(&name).ok_or(AuthError::RoleNotFound)?;
                permissions.retain(|other| (&other.key, &other.range_end) != (key, range_end));
                permissions.push(permission);
                permissions.sort_by(|a, b| a.key.cmp(&b.key));
            }
            Change::RoleRevokePermission(request) => {
                let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = request;
                let permissions = self.roles.get_mut(&role).ok_or(AuthError::RoleNotFound)?;
                let before = permissions.len();
                permissions.retain(|other| (&other.key, &other.range_end) != (&key, &range_end));
                if permissions.len() == before {
                    return Err(AuthError::PermissionNotGranted);
                }
            }
        }
        self.revision += 1;
        Ok(tokens)
    }

    /// Checks whether a caller may execute a command. `lease_keys` returns the keys of a lease.
    pub fn check_command(
        &self,
        caller: &Caller,
        op: &Op,
        lease_keys: &dyn Fn(i64) -> Vec<Bytes>,
    ) -> Result<(), AuthError> {
        match op {
            Op::Auth(_) | Op::Quota(_) => self.check_root(caller),
            // The keys do not matter for an administrator, and neither does the revision.
            Op::LeaseRevoke(_) if self.check_root(caller).is_ok() => Ok(()),
            _ => self.check_keys(caller, &needed(op, lease_keys)),
        }
    }

    /// Checks whether a caller is an administrator.
    pub fn check_root(&self, caller: &Caller) -> Result<(), AuthError> {
        if !self.enabled || caller.member {
            return Ok(());
        }
        if caller.name.is_empty() {
            return Err(AuthError::NoUser);
        }
        let user = self.users.get(&caller.name).ok_or(AuthError::UserNotFound)?;
        if user.roles.contains("root") { Ok(()) } else { Err(AuthError::Denied) }
    }

    /// Checks whether a caller has the right to all these accesses.
    pub fn check_keys(&self, caller: &Caller, accesses: &[KeyAccess]) -> Result<(), AuthError> {
        if !self.enabled || caller.member || accesses.is_empty() {
            return Ok(());
        }
        if caller.revision == 0 {
            return Err(AuthError::NoUser);
        }
        if caller.revision < self.revision {
            return Err(AuthError::OldRevision);
        }
        let allowed = accesses.iter().all(|access| self.allows(&caller.name, access));
        if allowed { Ok(()) } else { Err(AuthError::Denied) }
    }

    /// Whether a user has a permission for each key of a range.
    fn allows(&self, user: &str, (access, start, end): &KeyAccess) -> bool {
        let Some(user) = self.users.get(user) else { return false };
        if user.roles.contains("root") {
            return true;
        }
        let read_or_write = if *access == Access::Read { 0 } else { 1 };
        let permissions: Vec<_> = user
            .roles
            .iter()
            .flat_map(|role| self.permissions(role))
            .filter(|permission| [read_or_write, 2].contains(&permission.perm_type))
            .collect();
        let has = |key: &[u8]| permissions.iter().any(|one| within(key, &one.key, &one.range_end));
        // The first key without a permission is the start of the range, or comes directly after a permission.
        let mut after = permissions.iter().map(|one| match one.range_end.is_empty() {
            true => [&one.key[..], &[0]].concat(),
            false => one.range_end.to_vec(),
        });
        has(start) && after.all(|key| !within(&key, start, end) || has(&key))
    }
}

/// All accesses that a command makes, also those of branches that are not taken.
pub fn needed(op: &Op, lease_keys: &dyn Fn(i64) -> Vec<Bytes>) -> Vec<KeyAccess> {
    let write = |key: Bytes| (Access::Write, key, Bytes::new());
    match op {
        Op::Put(pb::PutRequest { key, lease, prev_kv, .. }) => {
            let read = prev_kv.then(|| (Access::Read, key.clone(), Bytes::new()));
            let attached = if *lease == 0 { vec![] } else { lease_keys(*lease) };
            [key.clone()].into_iter().chain(attached).map(write).chain(read).collect()
        }
        Op::DeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv }) => {
            let accesses = if *prev_kv { vec![Access::Write, Access::Read] } else { vec![Access::Write] };
            accesses.into_iter().map(|access| (access, key.clone(), range_end.clone())).collect()
        }
        Op::Txn(txn) => {
            let compares =
                txn.compare.iter().map(|one| (Access::Read, one.key.clone(), one.range_end.clone()));
            let operations = txn.success.iter().chain(&txn.failure).flat_map(|operation| {
                match operation.request.clone().expect("validated") {
                    Request::RequestRange(range) => vec![(Access::Read, range.key, range.range_end)],
                    Request::RequestPut(put) => needed(&Op::Put(put), lease_keys),
                    Request::RequestDeleteRange(delete) => needed(&Op::DeleteRange(delete), lease_keys),
                    Request::RequestTxn(txn) => needed(&Op::Txn(txn), lease_keys),
                }
            });
            compares.chain(operations).collect()
        }
        Op::LeaseRevoke(request) => lease_keys(request.id).into_iter().map(write).collect(),
        _ => vec![],
    }
}

fn text(name: &Bytes) -> String {
    String::from_utf8(name.to_vec()).expect("a generated name")
}
