//! Generates callers, logins, and changes of users and roles.

use proto::authpb::{Permission, User, UserAddOptions};
use proto::command::auth_change::Change;
use proto::command::{Caller, Login};
use proto::etcdserverpb as pb;
use rand::RngExt;

use super::generate::Generator;
use super::users::Users;

const USERS: [&str; 4] = ["root", "alice", "bob", "carol"];
const ROLES: [&str; 4] = ["root", "a", "b", "c"];

impl Generator {
    fn one_of(&mut self, names: [&str; 4]) -> String {
        if self.chance(2) { String::new() } else { names[self.rng.random_range(0..4)].to_owned() }
    }

    /// The client of a command. Often an administrator, so that most commands are executed.
    pub fn caller(&mut self, users: &Users) -> Caller {
        let revision = match self.rng.random_range(0..30) {
            0 => 0,
            1 => users.revision - 1,
            // Earlier commands of the same group may still increase the revision.
            _ => users.revision + self.rng.random_range(0..4),
        };
        let name = if self.chance(50) { "root".to_owned() } else { self.one_of(USERS) };
        Caller { name, revision, member: self.chance(3) }
    }

    pub fn login(&mut self) -> Login {
        let len = if self.chance(5) { 31 } else { 32 };
        Login { name: self.one_of(USERS), secret_sha256: vec![self.rng.random(); len].into() }
    }

    /// A change of users or roles, or a switch of authentication.
    pub fn auth_change(&mut self, users: &Users) -> Change {
        match self.rng.random_range(0..100) {
            0..15 => users.change_before_enabled(),
            15..18 => Change::Disable(pb::AuthDisableRequest {}),
            18..28 => {
                let options = self.chance(50).then(|| UserAddOptions { no_password: self.chance(30) });
                let no_password = options.is_some_and(|options| options.no_password);
                // The API layer removes a password that comes with this option.
                let password = if no_password { String::new() } else { self.password() };
                let name = self.one_of(USERS).into();
                let password = password.into();
                Change::UserAdd(User { name, password, options, ..Default::default() })
            }
            28..31 => Change::UserDelete(pb::AuthUserDeleteRequest { name: self.one_of(USERS) }),
            31..36 => {
                let name = self.one_of(USERS).into();
                let password = self.password().into();
                Change::UserChangePassword(User { name, password, ..Default::default() })
            }
            36..50 => {
                let user = self.one_of(USERS);
                let role = self.one_of(ROLES);
                Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role })
            }
            50..56 => {
                let name = self.one_of(USERS);
                let role = self.one_of(ROLES);
                Change::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role })
            }
            56..64 => Change::RoleAdd(pb::AuthRoleAddRequest { name: self.one_of(ROLES) }),
            64..66 => Change::RoleDelete(pb::AuthRoleDeleteRequest { role: self.one_of(ROLES) }),
            66..88 => {
                let perm = self.chance(98).then(|| self.permission());
                Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                    name: self.one_of(ROLES),
                    perm,
                })
            }
            _ => {
                let role = self.one_of(ROLES);
                let granted = users.permissions(&role);
                let Permission { key, range_end, .. } = match granted.is_empty() || self.chance(10) {
                    true => self.permission(),
                    false => granted[self.rng.random_range(0..granted.len())].clone(),
                };
                Change::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest { role, key, range_end })
            }
        }
    }

    fn password(&mut self) -> String {
        format!("hash {}", self.rng.random_range(0..100))
    }

    fn permission(&mut self) -> Permission {
        let (key, range_end) = self.small_span();
        let perm_type = if self.chance(2) { 7 } else { self.rng.random_range(0..3) };
        Permission { perm_type, key, range_end }
    }
}
