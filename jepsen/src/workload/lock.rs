//! Clients hold locks. A client gets a lock by creating its key with a lease,
//! and holds it until the key is deleted.
//!
//! While a client holds the lock, it reads and writes an account. Each of these
//! transactions requires that the lock's key still has the creation revision of
//! this client's lock (a fencing token). So a client whose lease has expired
//! must notice that it has lost the lock.

use std::time::Duration;

use rand::RngExt;

use super::{Script, Step, Workload, World, answer, delete, equals, get, put};
use crate::history::{Action, Body, Operand, Operation, Put, Request, Txn};

const LOCKS: u32 = 3;
const TTL: i64 = 2;
/// How many times a client tries to get a lock before it revokes its lease.
const ATTEMPTS_MAX: u32 = 8;

/// The workload.
pub(super) struct Lock;

impl Workload for Lock {
    fn name(&self) -> &'static str {
        "lock"
    }

    fn about(&self) -> &'static str {
        "locks with a lease; the holder writes an account only under the creation revision of its lock"
    }

    fn script(&self, _client: u32) -> Box<dyn Script> {
        Box::new(Contender { at: Stage::Idle, id: 0, lock: 0, work: 0 })
    }
}

/// The state of a client.
#[derive(Clone, Copy)]
enum Stage {
    /// It has no lease.
    Idle,
    /// It has a lease, and has tried this many times to get a lock.
    Trying(u32),
    /// It holds the lock whose key was created at this revision.
    Holding(i64),
    /// It is about to release this lock.
    Leaving(i64),
}

struct Contender {
    at: Stage,
    id: i64,
    lock: u32,
    /// The number of remaining steps before it releases the lock.
    work: u32,
}

impl Script for Contender {
    fn next(&mut self, world: &mut World<'_>) -> Step {
        let key = format!("lock/{}", self.lock);
        let account = format!("account/{}", self.lock);
        Step::Ask(match self.at {
            Stage::Idle => {
                self.id = world.number();
                Action::LeaseGrant { id: self.id, ttl: TTL }
            }
            Stage::Trying(ATTEMPTS_MAX..) => {
                self.at = Stage::Idle;
                Action::LeaseRevoke { id: self.id }
            }
            Stage::Trying(times) => {
                self.at = Stage::Trying(times + 1);
                self.lock = world.rng.random_range(0..LOCKS);
                self.work = world.rng.random_range(1..8);
                let key = format!("lock/{}", self.lock);
                Action::Txn(Txn {
                    compares: vec![equals(&key, Operand::Created(0))],
                    then: vec![Request::Put(Put { lease: self.id, ..put(&key, world.value()) })],
                    otherwise: vec![get(&key)],
                })
            }
            Stage::Holding(created) => {
                self.work = self.work.saturating_sub(1);
                if self.work == 0 {
                    self.at = Stage::Leaving(created);
                }
                match world.rng.random_range(0..20) {
                    0..5 => Action::LeaseKeepAlive { id: self.id },
                    // This can be longer than the lease lives.
                    5 => return Step::Wait(Duration::from_millis(world.rng.random_range(1500..4000))),
                    _ => Action::Txn(Txn {
                        compares: vec![equals(&key, Operand::Created(created))],
                        then: vec![get(&account), Request::Put(put(&account, world.value()))],
                        otherwise: vec![get(&key)],
                    }),
                }
            }
            Stage::Leaving(created) => {
                self.at = Stage::Idle;
                match world.rng.random_bool(0.5) {
                    true => Action::LeaseRevoke { id: self.id },
                    false => Action::Txn(Txn {
                        compares: vec![equals(&key, Operand::Created(created))],
                        then: vec![delete(&key, true)],
                        otherwise: vec![get(&key)],
                    }),
                }
            }
        })
    }

    fn on_result(&mut self, operation: &Operation) {
        let answer = answer(operation);
        self.at = match (self.at, &operation.action, answer.map(|answer| &answer.body)) {
            (Stage::Idle, Action::LeaseGrant { .. }, Some(_)) => Stage::Trying(0),
            (Stage::Trying(_), Action::Txn(_), Some(Body::Txn { succeeded: true, .. })) => {
                Stage::Holding(answer.map_or(0, |answer| answer.revision))
            }
            // The client may hold the lock without knowing it. The lock then ends with the lease.
            (Stage::Trying(_), _, None) => Stage::Idle,
            (Stage::Holding(_) | Stage::Leaving(_), _, Some(Body::Txn { succeeded: false, .. })) => {
                Stage::Idle
            }
            (at, _, _) => at,
        };
    }
}
