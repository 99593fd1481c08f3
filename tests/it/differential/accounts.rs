//! Generates the caller of each step, and changes of users, roles and rights.
//!
//! The numbers come from a generator of its own. So the other steps of a history do not depend on it.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use prost::Message;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::generate::{STREAMS, key};
use super::step::{AuthRequest, Call, Step};

/// The administrator. Its password never changes.
pub const ROOT: &str = "root";
const USERS: [&str; 3] = [ROOT, "alice", "bob"];
const ROLES: [&str; 3] = ["a", "b", "c"];
const PASSWORD: &str = "pw";

/// The users and roles of a history.
pub struct Accounts {
    random: StdRng,
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The end of the range that a role may have for a key. With several ranges for one key, etcd keeps permissions
    /// that were replaced (`server/docs/reference/differences.md`).
    ends: BTreeMap<(&'static str, Bytes), Bytes>,
}

impl Accounts {
    pub fn new(seed: u64) -> Accounts {
        Accounts { random: StdRng::seed_from_u64(seed), enabled: false, ends: BTreeMap::new() }
    }

    /// The user that takes the next step. Often the administrator, so that most requests are executed.
    pub fn caller(&mut self) -> &'static str {
        match self.random.random_range(0..100) {
            0..4 => "nobody",
            4..54 => ROOT,
            54..80 => "alice",
            _ => "bob",
        }
    }

    /// Updates whether authentication is enabled, from a request that succeeded. Returns the steps that must follow.
    pub fn learn(&mut self, request: &AuthRequest) -> Vec<Step> {
        match request.rpc {
            "AuthEnable" => {
                self.enabled = true;
                self.log_in_again()
            }
            "AuthDisable" => {
                self.enabled = false;
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// The steps after the end of all tokens. The open watch streams have old tokens, too.
    pub fn log_in_again(&self) -> Vec<Step> {
        let logins = USERS.map(|name| Step::Call(Call::LogIn { name, password: PASSWORD }));
        let streams = (0..STREAMS).map(|stream| Step::Reopen { stream });
        if self.enabled { logins.into_iter().chain(streams).collect() } else { Vec::new() }
    }

    /// Steps that change or list users and roles. Usually none, so that other steps come in between.
    pub fn steps(&mut self) -> Vec<Step> {
        match (self.enabled, self.random.random_range(0..1000)) {
            (false, 0..10) => self.enable(),
            (true, 0..6) => vec![auth("AuthDisable", pb::AuthDisableRequest {})],
            (_, 10..130) => self.request(),
            (_, 130..140) => vec![Step::Call(Call::LogIn { name: self.user(), password: self.password() })],
            _ => Vec::new(),
        }
    }

    /// Gives each user a role with a few permissions, and enables authentication.
    fn enable(&mut self) -> Vec<Step> {
        let mut steps = Vec::new();
        for (user, role) in [(ROOT, ROOT), ("alice", "a"), ("bob", "b")] {
            let name = user.to_owned();
            let password = PASSWORD.to_owned();
            steps.push(auth("UserAdd", pb::AuthUserAddRequest { name, password, ..Default::default() }));
            steps.push(auth("RoleAdd", pb::AuthRoleAddRequest { name: role.to_owned() }));
            let user = user.to_owned();
            let name = role.to_owned();
            steps.push(auth("UserGrantRole", pb::AuthUserGrantRoleRequest { user, role: name }));
            steps.extend((0..3).map(|_| self.grant(role)));
        }
        steps.push(auth("AuthEnable", pb::AuthEnableRequest {}));
        steps
    }

    fn grant(&mut self, role: &'static str) -> Step {
        let (key, range_end) = self.range_of(role);
        let perm_type = self.random.random_range(0..3);
        let perm = self.chance(0.98).then_some(Permission { perm_type, key, range_end });
        auth("RoleGrantPermission", pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm })
    }

    fn request(&mut self) -> Vec<Step> {
        let user = self.user();
        let role = self.role();
        let name = user.to_owned();
        let role_name = role.to_owned();
        vec![match self.random.random_range(0..100) {
            0..10 if user != ROOT => {
                let options = self.chance(0.2).then(|| UserAddOptions { no_password: self.chance(0.5) });
                let password = self.password().to_owned();
                auth("UserAdd", pb::AuthUserAddRequest { name, password, options, ..Default::default() })
            }
            0..12 => auth("UserDelete", pb::AuthUserDeleteRequest { name }),
            12..18 => {
                let password = if user == ROOT { PASSWORD } else { self.password() };
                let request = pb::AuthUserChangePasswordRequest {
                    name,
                    password: password.to_owned(),
                    ..Default::default()
                };
                let login = Step::Call(Call::LogIn { name: user, password });
                return vec![auth("UserChangePassword", request), login];
            }
            18..34 => auth("UserGrantRole", pb::AuthUserGrantRoleRequest { user: name, role: role_name }),
            34..40 => auth("UserRevokeRole", pb::AuthUserRevokeRoleRequest { name, role: role_name }),
            40..45 => auth("RoleAdd", pb::AuthRoleAddRequest { name: role_name }),
            45..47 => auth("RoleDelete", pb::AuthRoleDeleteRequest { role: role_name }),
            47..73 => self.grant(role),
            73..88 => {
                let (key, range_end) = self.granted_range_of(role);
                let request = pb::AuthRoleRevokePermissionRequest { role: role_name, key, range_end };
                auth("RoleRevokePermission", request)
            }
            88..92 => auth("RoleGet", pb::AuthRoleGetRequest { role: role_name }),
            92..95 => auth("UserGet", pb::AuthUserGetRequest { name }),
            95..97 => auth("UserList", pb::AuthUserListRequest {}),
            97 => auth("RoleList", pb::AuthRoleListRequest {}),
            _ => auth("AuthStatus", pb::AuthStatusRequest {}),
        }]
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    fn user(&mut self) -> &'static str {
        if self.chance(0.03) { "" } else { USERS[self.random.random_range(0..USERS.len())] }
    }

    fn role(&mut self) -> &'static str {
        match self.random.random_range(0..100) {
            0..3 => "",
            3..8 => ROOT,
            _ => ROLES[self.random.random_range(0..ROLES.len())],
        }
    }

    fn password(&mut self) -> &'static str {
        if self.chance(0.8) { PASSWORD } else { "another" }
    }

    /// A range for a permission of this role: a single key, the keys between two keys, or all keys after a key.
    fn range_of(&mut self, role: &'static str) -> (Bytes, Bytes) {
        let first = key(&mut self.random);
        let end = match self.random.random_range(0..100) {
            0..35 => Bytes::new(),
            35..40 => Bytes::from_static(b"\0"),
            _ => key(&mut self.random),
        };
        // Most of the ranges must be valid, so the smaller key comes first.
        let (first, end) = match end.is_empty() || end == b"\0"[..] || self.chance(0.05) {
            true => (first, end),
            false => (first.clone().min(end.clone()), first.max(end)),
        };
        let end = self.ends.entry((role, first.clone())).or_insert(end);
        (first, end.clone())
    }

    /// A range that this role may have.
    fn granted_range_of(&mut self, role: &'static str) -> (Bytes, Bytes) {
        let ranges: Vec<_> = self.ends.iter().filter(|((name, _), _)| *name == role).collect();
        match ranges.is_empty() {
            true => self.range_of(role),
            false => {
                let ((_, key), end) = ranges[self.random.random_range(0..ranges.len())];
                (key.clone(), end.clone())
            }
        }
    }
}

fn auth(rpc: &'static str, request: impl Message + fmt::Debug) -> Step {
    Step::Call(Call::Auth(AuthRequest::new(rpc, &request)))
}
