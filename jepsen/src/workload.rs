//! The workloads: the requests that clients send during a run.
//!
//! A workload has a script for each client. The script chooses the next step
//! and then gets its result. All its random decisions come from the seed.
//! Values are whole decimal numbers, and each is used once in a run, so that
//! every event and every read identifies the write that it shows.

mod append;
mod kubernetes;
mod lease;
mod lock;
mod probes;
mod register;
mod set;
mod txn;
mod users;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;

use crate::cluster::Shape;
use crate::history::{
    Action, Answer, Body, Call, Compare, Delete, Keys, Operand, Operation, Outcome, Pair, Put, Range,
    Relation, Request, Txn,
};
use crate::watcher::{Plan, all_keys};

pub use probes::probing_load;
pub(crate) use users::administrator::first_changes;

/// All workloads.
pub const NAMES: [&str; 11] =
    ["register", "set", "append", "txn", "lease", "lock", "watch", "kubernetes", "users", "progress", "idle"];

/// Finds a workload by its name.
pub fn by_name(name: &str) -> Option<Box<dyn Workload>> {
    Some(match name {
        "register" => Box::new(register::Register),
        "set" => Box::new(set::Set::default()),
        "append" => Box::new(append::Append::default()),
        "txn" => Box::new(txn::Transactions),
        "lease" => Box::new(lease::Leases),
        "lock" => Box::new(lock::Lock),
        "watch" => Box::new(watch::Watches),
        "kubernetes" => Box::new(kubernetes::Kubernetes),
        "users" => Box::new(users::Users::default()),
        "progress" => Box::new(probes::Probes { writes: true }),
        "idle" => Box::new(probes::Probes { writes: false }),
        _ => return None,
    })
}

/// A kind of requests that clients send.
pub trait Workload: Send + Sync {
    /// One of [`NAMES`].
    fn name(&self) -> &'static str;

    /// A description in one line.
    fn about(&self) -> &'static str;

    /// Changes the settings of the cluster as the workload needs it.
    fn prepare(&self, _shape: &mut Shape) {}

    /// The kinds of calls that each member gets all the time. If there are any, the run checks its progress.
    fn probes(&self) -> &'static [Call] {
        &[]
    }

    /// The only member that a client uses; by default it changes to another member after a failure.
    fn member_of(&self, _client: u32) -> Option<usize> {
        None
    }

    /// The script of a client; clients are numbered from 0.
    fn script(&self, client: u32) -> Box<dyn Script>;

    /// The final requests, which are sent to every member once all are healthy again.
    fn finish(&self) -> Vec<Action> {
        vec![read(all_keys())]
    }
}

/// The behaviour of one client.
pub trait Script: Send {
    /// Chooses the next step.
    fn next(&mut self, world: &mut World<'_>) -> Step;

    /// Takes the result of the last request.
    fn on_result(&mut self, operation: &Operation);
}

/// One step of a client.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Send a request and wait for the response.
    Ask(Action),
    /// Start a watcher, which runs on its own.
    Watch(Plan),
    /// Do nothing for this time.
    Wait(Duration),
}

/// The information that a script gets for its decisions.
pub struct World<'a> {
    /// The source of random numbers.
    pub rng: &'a mut StdRng,
    /// The last revision that an observer has received.
    pub observed: i64,
    /// The time since the run began.
    pub elapsed: Duration,
    numbers: &'a Numbers,
}

impl World<'_> {
    /// Collects the information for one step.
    pub fn new<'a>(rng: &'a mut StdRng, observed: i64, elapsed: Duration, numbers: &'a Numbers) -> World<'a> {
        World { rng, observed, elapsed, numbers }
    }

    /// A number above 0 that is used only once in this run.
    pub fn number(&self) -> i64 {
        self.numbers.next()
    }

    /// A value that is written only once in this run.
    pub fn value(&self) -> String {
        self.number().to_string()
    }
}

/// A counter that all clients of a run share.
#[derive(Debug, Clone, Default)]
pub struct Numbers(Arc<AtomicI64>);

impl Numbers {
    fn next(&self) -> i64 {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// A linearizable read.
fn read(keys: Keys) -> Action {
    Action::Range(Range { keys, ..Range::default() })
}

/// A single key.
fn one(key: &str) -> Keys {
    Keys { key: key.to_owned(), end: String::new() }
}

/// A put without a lease.
fn put(key: &str, value: String) -> Put {
    Put { key: key.to_owned(), value, ..Put::default() }
}

/// A read of one key, as part of a transaction.
fn get(key: &str) -> Request {
    Request::Range(Range { keys: one(key), ..Range::default() })
}

/// A deletion of one key, as part of a transaction.
fn delete(key: &str, previous: bool) -> Request {
    Request::Delete(Delete { keys: one(key), previous })
}

/// The condition that a field of the key equals the operand.
fn equals(key: &str, operand: Operand) -> Compare {
    Compare { key: key.to_owned(), relation: Relation::Equal, operand }
}

/// A transaction that executes `request` if the key was last changed at `revision`, and otherwise reads the
/// key. Revision 0 means that the key does not exist.
fn if_unchanged(key: &str, revision: i64, request: Request) -> Action {
    Action::Txn(Txn {
        compares: vec![equals(key, Operand::Modified(revision))],
        then: vec![request],
        otherwise: vec![get(key)],
    })
}

/// The response, if there was one.
fn answer(operation: &Operation) -> Option<&Answer> {
    match &operation.outcome {
        Outcome::Done(answer) => Some(answer),
        Outcome::Refused(_) | Outcome::Unknown(_) => None,
    }
}

/// All pairs in a response, except previous ones.
fn pairs_in(body: &Body) -> Vec<&Pair> {
    match body {
        Body::Range { pairs, .. } => pairs.iter().collect(),
        Body::Txn { answers, .. } => answers.iter().flat_map(pairs_in).collect(),
        Body::Put { .. } | Body::Delete { .. } | Body::Lease { .. } | Body::Nothing | Body::Token(_) => {
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn every_name_has_its_workload() {
        for name in NAMES {
            assert_eq!(by_name(name).map(|workload| workload.name()), Some(name));
        }
        assert!(by_name("nothing").is_none());
    }

    /// The values that an action puts.
    fn values(action: &Action) -> Vec<&str> {
        let of = |request: &'_ Request| matches!(request, Request::Put(_));
        match action {
            Action::Put(put) => vec![&put.value],
            Action::Txn(txn) => txn
                .then
                .iter()
                .chain(&txn.otherwise)
                .filter(|request| of(request))
                .map(|request| match request {
                    Request::Put(put) => put.value.as_str(),
                    _ => unreachable!("only puts are left"),
                })
                .collect(),
            _ => Vec::new(),
        }
    }

    /// Even clients without any responses write no value twice.
    #[test]
    fn no_value_is_put_twice() {
        for name in NAMES {
            let workload = by_name(name).expect("a name of the list");
            let numbers = Numbers::default();
            let mut put = HashSet::new();
            for client in 0..4 {
                let mut rng = StdRng::seed_from_u64(u64::from(client));
                let mut script = workload.script(client);
                for at in 0..500 {
                    let elapsed = Duration::from_millis(at * 40);
                    let mut world = World::new(&mut rng, 100, elapsed, &numbers);
                    if let Step::Ask(action) = script.next(&mut world) {
                        for value in values(&action) {
                            assert!(put.insert(value.to_owned()), "{name} puts {value} twice: {action:?}");
                        }
                        let outcome = Outcome::Unknown("no answer".to_owned());
                        let invoked = at;
                        let returned = at + 1;
                        let operation =
                            Operation { client, member: 0, invoked, returned, action, outcome, token: None };
                        script.on_result(&operation);
                    }
                }
            }
        }
    }

    /// The same seed leads to the same requests if the responses are the same.
    #[test]
    fn the_seed_decides_all_steps() {
        for name in NAMES {
            let steps = || {
                let workload = by_name(name).expect("a name of the list");
                let mut rng = StdRng::seed_from_u64(7);
                let numbers = Numbers::default();
                let mut script = workload.script(1);
                let step =
                    |at| script.next(&mut World::new(&mut rng, 100, Duration::from_millis(at), &numbers));
                (0..200).map(step).collect::<Vec<Step>>()
            };
            assert_eq!(steps(), steps(), "{name}");
        }
    }
}
