//! The users and roles at one auth revision, and the checks of their rights.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use numbering::LogIndex;
use proto::authpb::{self, permission::Type};
use proto::command::Caller;

use super::ranges::Ranges;
use super::{AuthError, names};
use crate::KeyRange;

/// The role that may do everything. It need not exist as a role.
pub(super) const ROOT: &str = "root";

/// The smallest key.
const FIRST_KEY: Bytes = Bytes::from_static(&[0]);

/// The users and roles at one auth revision.
#[derive(Debug, Clone, Default)]
pub struct Users {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    /// The log index of the last change.
    pub(super) changed_at: LogIndex,
    pub(super) users: BTreeMap<Bytes, Arc<User>>,
    pub(super) roles: BTreeMap<Bytes, Arc<authpb::Role>>,
}

/// A user, with the merged ranges of all its roles.
///
/// The first check merges the ranges. Otherwise each grant would merge all permissions of the user again. A change of a role
/// replaces the `User`, so all [`Users`] that share it have the same permissions for it.
pub(super) struct User {
    pub(super) record: authpb::User,
    has_root: bool,
    read: OnceLock<Ranges>,
    write: OnceLock<Ranges>,
}

impl User {
    fn new(record: authpb::User) -> Self {
        let has_root = record.roles.iter().any(|role| role == ROOT);
        Self { record, has_root, read: OnceLock::new(), write: OnceLock::new() }
    }
}

/// Without the hash of the password.
impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("name", &self.record.name).field("roles", &self.record.roles).finish()
    }
}

/// The kind of access to keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Reads the keys.
    Read,
    /// Changes the keys.
    Write,
}

impl Users {
    /// The users and roles of a database of etcd.
    pub fn new(
        enabled: bool,
        revision: u64,
        roles: impl IntoIterator<Item = authpb::Role>,
        users: impl IntoIterator<Item = authpb::User>,
    ) -> Self {
        let roles = roles.into_iter().map(|role| (role.name.clone(), Arc::new(role))).collect();
        let mut all = Self { enabled, revision, roles, ..Self::default() };
        users.into_iter().for_each(|user| all.insert(user));
        all
    }

    /// Whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// The auth revision. Each change of users and roles increases it.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The log index of the last change. After this entry is applied, the tokens that it revoked are removed.
    pub fn changed_at(&self) -> LogIndex {
        self.changed_at
    }

    /// The names of all users, in order.
    pub fn names(&self) -> Vec<String> {
        self.users.keys().map(|name| names::text(name)).collect()
    }

    /// The names of all roles, in order.
    pub fn role_names(&self) -> Vec<String> {
        self.roles.keys().map(|name| names::text(name)).collect()
    }

    /// The roles of a user, in order.
    pub fn roles_of(&self, user: &str) -> Option<Vec<String>> {
        self.named(user).map(|user| user.record.roles.iter().map(|role| names::text(role)).collect())
    }

    /// The permissions of a role, ordered by key.
    pub fn permissions_of(&self, role: &str) -> Option<Vec<authpb::Permission>> {
        let found = self.roles.get(&*names::stored(role))?;
        // etcd 3.7 shows this permission, whatever the role contains.
        let all = authpb::Permission {
            perm_type: Type::Readwrite.into(),
            key: Bytes::new(),
            range_end: Bytes::from_static(&[0]),
        };
        Some(if role == ROOT { vec![all] } else { found.key_permission.clone() })
    }

    /// The bcrypt hash of a user's password.
    ///
    /// # Errors
    /// When there is no such user, or the user has no password.
    pub fn password_hash(&self, user: &str) -> Result<Bytes, AuthError> {
        let record = &self.named(user).ok_or(AuthError::LoginFailed)?.record;
        match record.options {
            Some(authpb::UserAddOptions { no_password: true }) => Err(AuthError::NoPassword),
            _ => Ok(record.password.clone()),
        }
    }

    /// Checks that the caller has the role `root`.
    ///
    /// # Errors
    /// When it has not.
    pub fn check_root(&self, caller: &Caller) -> Result<(), AuthError> {
        if !self.enabled || caller.member {
            return Ok(());
        }
        if caller.name.is_empty() {
            return Err(AuthError::NoUser);
        }
        match self.named(&caller.name) {
            None => Err(AuthError::UserNotFound),
            Some(user) if user.has_root => Ok(()),
            Some(_) => Err(AuthError::Denied),
        }
    }

    /// Checks that the caller is identified.
    ///
    /// # Errors
    /// When it is not.
    pub fn check_identified(&self, caller: &Caller) -> Result<(), AuthError> {
        let identified = !self.enabled || caller.member || !caller.name.is_empty();
        identified.then_some(()).ok_or(AuthError::NoUser)
    }

    /// Checks that the caller may access all keys of a range.
    ///
    /// # Errors
    /// When it may not, or when it was identified at an older auth revision.
    pub fn check_keys(&self, caller: &Caller, access: Access, keys: &KeyRange) -> Result<(), AuthError> {
        if !self.enabled || caller.member {
            return Ok(());
        }
        let user = self.current_user(caller)?;
        match user.has_root || self.ranges(user, access).contain(keys) {
            true => Ok(()),
            false => Err(AuthError::Denied),
        }
    }

    /// Checks that the caller may access all keys that are attached to a lease. A lease can have many keys, so this searches
    /// only the gaps between the ranges of the user. `seek` works like
    /// [`Reader::seek_lease_key`](crate::Reader::seek_lease_key).
    ///
    /// # Errors
    /// If `seek` fails. The inner `Result` is an error if the caller may not access a key.
    pub fn check_lease<E>(
        &self,
        caller: &Caller,
        access: Access,
        mut seek: impl FnMut(&KeyRange) -> Result<Option<Bytes>, E>,
    ) -> Result<Result<(), AuthError>, E> {
        if self.check_root(caller).is_ok() {
            return Ok(Ok(()));
        }
        let no_keys = Ranges::default();
        let allowed = self.current_user(caller).map_or(&no_keys, |user| self.ranges(user, access));
        let mut from = FIRST_KEY;
        while let Some(gap) = allowed.gap_from(from) {
            match seek(&gap)? {
                Some(key) if gap.contains(&key) => {
                    return Ok(self.check_keys(caller, access, &KeyRange::Single(key)));
                }
                Some(later) => from = later,
                None => break,
            }
        }
        Ok(Ok(()))
    }

    /// The user of a caller that was identified at the current auth revision.
    fn current_user(&self, caller: &Caller) -> Result<&Arc<User>, AuthError> {
        if caller.revision == 0 {
            return Err(AuthError::NoUser);
        }
        if caller.revision < self.revision {
            return Err(AuthError::OldRevision);
        }
        self.named(&caller.name).ok_or(AuthError::Denied)
    }

    /// Adds a user or replaces its record.
    pub(super) fn insert(&mut self, record: authpb::User) {
        let user = User::new(record);
        self.users.insert(user.record.name.clone(), Arc::new(user));
    }

    /// Forgets the merged ranges of all users with this role.
    pub(super) fn role_changed(&mut self, role: &[u8]) {
        let has = |user: &&Arc<User>| user.record.roles.iter().any(|name| name == role);
        let records: Vec<_> = self.users.values().filter(has).map(|user| user.record.clone()).collect();
        records.into_iter().for_each(|record| self.insert(record));
    }

    /// The permissions that give a user this access, in the order of its roles. `None`: it needs none.
    pub(crate) fn permissions_for(
        &self,
        user: &str,
        access: Access,
    ) -> Option<impl Iterator<Item = &authpb::Permission>> {
        self.named(user).filter(|user| !user.has_root).map(|user| self.granted(&user.record, access))
    }

    fn named(&self, user: &str) -> Option<&Arc<User>> {
        self.users.get(&*names::stored(user))
    }

    fn granted<'a>(
        &'a self,
        user: &'a authpb::User,
        access: Access,
    ) -> impl Iterator<Item = &'a authpb::Permission> {
        let types =
            [if access == Access::Read { Type::Read } else { Type::Write } as i32, Type::Readwrite as i32];
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        roles.flat_map(|role| &role.key_permission).filter(move |one| types.contains(&one.perm_type))
    }

    /// The keys that a user may access through its roles.
    fn ranges<'a>(&self, user: &'a User, access: Access) -> &'a Ranges {
        let merged = match access {
            Access::Read => &user.read,
            Access::Write => &user.write,
        };
        merged.get_or_init(|| Ranges::merge(self.granted(&user.record, access)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: each grant merged all permissions of the user again. So 100 roles cost 66 times as much as 10.
    #[test]
    fn only_a_check_merges_the_ranges_of_a_user() {
        let permission = authpb::Permission { key: "k".into(), ..Default::default() };
        let role = authpb::Role { name: "reader".into(), key_permission: vec![permission] };
        let user = authpb::User { name: "alice".into(), roles: vec!["reader".into()], ..Default::default() };
        let mut users = Users::new(true, 1, [role], [user]);
        let is_merged = |users: &Users| users.named("alice").expect("added").read.get().is_some();
        assert!(!is_merged(&users));
        let caller = Caller { name: "alice".into(), revision: 1, member: false };
        assert_eq!(users.check_keys(&caller, Access::Read, &KeyRange::Single("k".into())), Ok(()));
        assert!(is_merged(&users));
        users.role_changed(b"reader");
        assert!(!is_merged(&users));
    }
}
