//! Clients read and write with the tokens of their own users, while an administrator changes users and roles.
//!
//! Client 0 is the administrator. All others log in with the account that the administrator has made for them, and log
//! in again when their token has ended, as etcd's own client does. They do not know their rights, so some of their
//! requests are refused.

pub(super) mod administrator;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::RngExt;

use super::{Script, Step, Workload, World, delete, equals, get, one, pairs_in, put, read};
use crate::cluster::Shape;
use crate::history::{Action, Delete, Keys, Operand, Operation, Outcome, Put, Request, Txn};
use crate::watcher::all_keys;
use administrator::Administrator;

/// The number of keys.
const KEYS: u32 = 8;
/// The pause before a client tries again to log in.
const LOGIN_PAUSE: Duration = Duration::from_millis(20);
/// After these errors, clients log in again.
const TOKEN_ENDED: [&str; 2] =
    ["etcdserver: invalid auth token", "etcdserver: revision of auth store is old"];

/// The workload.
#[derive(Default)]
pub(super) struct Users {
    accounts: Accounts,
}

/// A user's name and password.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Account {
    user: String,
    password: String,
}

/// The accounts that the administrator has made, by client number; `None` while a client has none.
#[derive(Debug, Clone, Default)]
struct Accounts(Arc<Mutex<BTreeMap<u32, Option<Account>>>>);

impl Accounts {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Option<Account>>> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl Workload for Users {
    fn name(&self) -> &'static str {
        "users"
    }

    fn about(&self) -> &'static str {
        "reads and writes by users whose rights, passwords and accounts an administrator changes all the time"
    }

    fn prepare(&self, shape: &mut Shape) {
        shape.certificates = true;
        // Clients log in often, and the default cost of a password's hash takes a tenth of a second.
        shape.args.push("--bcrypt-cost=4".to_owned());
    }

    fn script(&self, client: u32) -> Box<dyn Script> {
        if client == 0 {
            return Box::new(Administrator::new(self.accounts.clone()));
        }
        self.accounts.lock().insert(client, None);
        Box::new(User {
            client,
            accounts: self.accounts.clone(),
            state: State::LoggedOut,
            known: BTreeMap::new(),
        })
    }

    /// Each member must know all passwords.
    fn finish(&self) -> Vec<Action> {
        let login = |account: &Account| Action::Login {
            user: account.user.clone(),
            password: account.password.clone(),
        };
        let accounts = self.accounts.lock();
        std::iter::once(read(all_keys())).chain(accounts.values().flatten().map(login)).collect()
    }
}

/// A client with an account.
struct User {
    client: u32,
    accounts: Accounts,
    state: State,
    /// The revisions of the keys as last read, which may be outdated.
    known: BTreeMap<String, i64>,
}

enum State {
    LoggedOut,
    /// The last login failed.
    Pausing,
    LoggedIn,
}

impl Script for User {
    fn next(&mut self, world: &mut World<'_>) -> Step {
        match self.state {
            State::LoggedIn => Step::Ask(self.request(world)),
            State::Pausing => {
                self.state = State::LoggedOut;
                Step::Wait(LOGIN_PAUSE)
            }
            State::LoggedOut => match self.accounts.lock()[&self.client].clone() {
                Some(Account { user, password }) => Step::Ask(Action::Login { user, password }),
                None => Step::Wait(LOGIN_PAUSE),
            },
        }
    }

    fn on_result(&mut self, operation: &Operation) {
        match &operation.outcome {
            Outcome::Done(answer) => {
                self.state = State::LoggedIn;
                for pair in pairs_in(&answer.body) {
                    self.known.insert(pair.key.clone(), pair.modified);
                }
            }
            Outcome::Refused(_) if matches!(operation.action, Action::Login { .. }) => {
                self.state = State::Pausing;
            }
            Outcome::Refused(why) if TOKEN_ENDED.iter().any(|error| why.ends_with(error)) => {
                self.state = State::LoggedOut;
            }
            Outcome::Refused(_) | Outcome::Unknown(_) => {}
        }
    }
}

impl User {
    fn request(&self, world: &mut World<'_>) -> Action {
        let first = world.rng.random_range(0..KEYS);
        let key = key(first);
        match world.rng.random_range(0..100) {
            0..35 => read(one(&key)),
            35..45 => read(range(first, world.rng.random_range(first + 1..=KEYS))),
            45..75 => {
                let previous = world.rng.random_bool(0.3);
                Action::Put(Put { previous, ..put(&key, world.value()) })
            }
            75..80 => Action::Delete(Delete { keys: one(&key), previous: false }),
            80..83 => Action::Txn(Txn {
                compares: Vec::new(),
                then: vec![delete(&key, true), get(&self::key((first + 1) % KEYS))],
                otherwise: Vec::new(),
            }),
            _ => {
                let last = self.known.get(&key).copied().unwrap_or(0);
                Action::Txn(Txn {
                    compares: vec![equals(&key, Operand::Modified(last))],
                    then: vec![Request::Put(put(&key, world.value()))],
                    otherwise: vec![get(&key)],
                })
            }
        }
    }
}

fn key(number: u32) -> String {
    format!("users/{number}")
}

/// The keys from one number up to another, which is excluded.
fn range(first: u32, end: u32) -> Keys {
    Keys { key: key(first), end: key(end) }
}
