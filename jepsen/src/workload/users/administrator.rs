//! Enables authentication, and then changes users and roles all the time.
//!
//! The administrator sends one change after the other, and remembers the result. If it does not know the outcome of a
//! change, the change may still be executed much later. So it deletes the user or role of that change, and never uses
//! the name again: a late change then has no effect. The checker can be exact only because of this.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::StdRng;

use super::super::{Script, Step, World};
use super::{Account, Accounts, KEYS, range};
use crate::history::{AccessChange, Action, Operation, Outcome, Permission};

/// The number of roles.
const ROLES: usize = 5;
/// The most roles of a user.
const GRANTED_MAX: usize = 3;
const ROOT: &str = "root";

/// The server refuses a repeated change with these errors if the first one was executed.
const REPEATED: [&str; 3] = ["name already exists", "user name not found", "role name not found"];

/// The script of the administrator.
pub(super) struct Administrator {
    accounts: Accounts,
    /// How many of the [`first_changes`] were made.
    begun: usize,
    /// The name of each client's user. A deleted user is added again with the same name.
    names: BTreeMap<u32, String>,
    /// The roles of each user.
    users: BTreeMap<String, BTreeSet<String>>,
    /// The permission of each role, if it has one.
    roles: BTreeMap<String, Option<Permission>>,
    /// The users and roles to delete because the outcome of a change is unknown.
    abandoned: Vec<AccessChange>,
}

/// The changes that enable authentication.
pub(crate) fn first_changes() -> [AccessChange; 3] {
    [
        AccessChange::AddUser { user: ROOT.to_owned(), password: ROOT.to_owned() },
        AccessChange::GrantRole { user: ROOT.to_owned(), role: ROOT.to_owned() },
        AccessChange::Enable,
    ]
}

impl Script for Administrator {
    fn next(&mut self, world: &mut World<'_>) -> Step {
        let first = first_changes().into_iter().nth(self.begun);
        let change = first.or_else(|| self.abandoned.first().cloned());
        Step::Ask(Action::Access(change.unwrap_or_else(|| self.change(world))))
    }

    fn on_result(&mut self, operation: &Operation) {
        let Action::Access(change) = &operation.action else { return };
        let executed = match &operation.outcome {
            Outcome::Done(_) => true,
            Outcome::Refused(why) => REPEATED.iter().any(|error| why.ends_with(error)),
            Outcome::Unknown(_) => false,
        };
        if self.begun < first_changes().len() {
            self.begun += usize::from(executed);
        } else if executed {
            self.note(change);
        } else if let Outcome::Unknown(_) = operation.outcome {
            self.abandon(change);
        }
    }
}

impl Administrator {
    pub fn new(accounts: Accounts) -> Administrator {
        Administrator {
            accounts,
            begun: 0,
            names: BTreeMap::new(),
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            abandoned: Vec::new(),
        }
    }

    /// Chooses a change that is possible with the current users and roles.
    fn change(&mut self, world: &mut World<'_>) -> AccessChange {
        self.missing(world).unwrap_or_else(|| self.any_change(world))
    }

    /// The next change until each client has a user with a role, and at least half of the roles have a permission.
    fn missing(&mut self, world: &mut World<'_>) -> Option<AccessChange> {
        let without_permission: Vec<&String> =
            self.roles.iter().filter(|(_, permission)| permission.is_none()).map(|(role, _)| role).collect();
        if self.roles.is_empty() {
            return Some(AccessChange::AddRole { role: format!("role{}", world.number()) });
        }
        if without_permission.len() * 2 > self.roles.len() {
            let role = without_permission[0].clone();
            return Some(AccessChange::GrantPermission { role, permission: any_permission(world.rng) });
        }
        if let Some((user, _)) = self.users.iter().find(|(_, granted)| granted.is_empty()) {
            let (role, _) = pick(&self.roles, world.rng);
            return Some(AccessChange::GrantRole { user: user.clone(), role });
        }
        let accounts = self.accounts.lock();
        let (client, _) = accounts.iter().find(|(_, account)| account.is_none())?;
        let name = self.names.entry(*client).or_insert_with(|| format!("user{}", world.number()));
        Some(AccessChange::AddUser { user: name.clone(), password: world.value() })
    }

    fn any_change(&self, world: &mut World<'_>) -> AccessChange {
        let (role, permission) = pick(&self.roles, world.rng);
        if self.roles.len() < ROLES || self.users.is_empty() {
            return AccessChange::AddRole { role: format!("role{}", world.number()) };
        }
        let (user, granted) = pick(&self.users, world.rng);
        match world.rng.random_range(0..100) {
            0..4 => AccessChange::DeleteUser { user },
            4..10 => AccessChange::ChangePassword { user, password: world.value() },
            10..14 => AccessChange::DeleteRole { role },
            14..50 if permission.is_none() => {
                AccessChange::GrantPermission { role, permission: any_permission(world.rng) }
            }
            14..30 => {
                let Permission { keys, .. } = permission.expect("the arm above is for roles without one");
                AccessChange::RevokePermission { role, keys }
            }
            _ => match granted.first() {
                Some(first) if granted.len() == GRANTED_MAX => {
                    AccessChange::RevokeRole { user, role: first.clone() }
                }
                _ if granted.contains(&role) => AccessChange::RevokeRole { user, role },
                _ => AccessChange::GrantRole { user, role },
            },
        }
    }

    /// Remembers a change that was made.
    fn note(&mut self, change: &AccessChange) {
        match change.clone() {
            AccessChange::Enable => {}
            AccessChange::AddUser { user, password } => {
                let client = self.names.iter().find(|(_, name)| **name == user).map(|(client, _)| *client);
                let client = client.expect("each user belongs to a client");
                self.accounts.lock().insert(client, Some(Account { user: user.clone(), password }));
                self.users.insert(user, BTreeSet::new());
            }
            AccessChange::DeleteUser { user } => {
                self.close_account(&user);
                self.users.remove(&user);
                self.abandoned.retain(|other| other != change);
            }
            AccessChange::ChangePassword { user, password } => {
                for account in
                    self.accounts.lock().values_mut().flatten().filter(|account| account.user == user)
                {
                    account.password.clone_from(&password);
                }
            }
            AccessChange::GrantRole { user, role } => {
                self.users.entry(user).or_default().insert(role);
            }
            AccessChange::RevokeRole { user, role } => {
                self.users.entry(user).or_default().remove(&role);
            }
            AccessChange::AddRole { role } => {
                self.roles.insert(role, None);
            }
            AccessChange::DeleteRole { role } => {
                self.forget_role(&role);
                self.abandoned.retain(|other| other != change);
            }
            AccessChange::GrantPermission { role, permission } => {
                self.roles.insert(role, Some(permission));
            }
            AccessChange::RevokePermission { role, .. } => {
                self.roles.insert(role, None);
            }
        }
    }

    /// Gives up the user or the role of a change with an unknown outcome.
    fn abandon(&mut self, change: &AccessChange) {
        let deletion = match change.clone() {
            AccessChange::Enable => return,
            AccessChange::AddUser { user, .. }
            | AccessChange::DeleteUser { user }
            | AccessChange::ChangePassword { user, .. } => {
                self.close_account(&user);
                self.users.remove(&user);
                self.names.retain(|_, name| *name != user);
                AccessChange::DeleteUser { user }
            }
            AccessChange::GrantRole { role, .. }
            | AccessChange::RevokeRole { role, .. }
            | AccessChange::AddRole { role }
            | AccessChange::DeleteRole { role }
            | AccessChange::GrantPermission { role, .. }
            | AccessChange::RevokePermission { role, .. } => {
                self.forget_role(&role);
                AccessChange::DeleteRole { role }
            }
        };
        if !self.abandoned.contains(&deletion) {
            self.abandoned.push(deletion);
        }
    }

    fn close_account(&self, user: &str) {
        for account in self.accounts.lock().values_mut() {
            account.take_if(|account| account.user == user);
        }
    }

    fn forget_role(&mut self, role: &str) {
        self.roles.remove(role);
        for granted in self.users.values_mut() {
            granted.remove(role);
        }
    }
}

/// A random entry.
fn pick<V: Clone>(from: &BTreeMap<String, V>, rng: &mut StdRng) -> (String, V) {
    let at = rng.random_range(0..from.len());
    let (name, value) = from.iter().nth(at).expect("it is below the length");
    (name.clone(), value.clone())
}

/// A permission for at least half of the keys.
fn any_permission(rng: &mut StdRng) -> Permission {
    let first = rng.random_range(0..=KEYS / 2);
    let keys = range(first, rng.random_range(first + KEYS / 2..=KEYS));
    let (read, write) = [(true, true), (true, true), (true, false), (false, true)][rng.random_range(0..4)];
    Permission { keys, read, write }
}
