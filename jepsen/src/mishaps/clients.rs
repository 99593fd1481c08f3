//! The clients that work during a mishap: they write, read, hold locks and renew a lease. The driver adds the watchers.

use std::time::Duration;

use crate::driver::Load;
use crate::history::{Action, Answer, Body, History, Operation, Outcome};
use crate::workload::{self, Script, Step, Workload, World};

/// The load is light, so that many trials can run at the same time.
pub const LOAD: Load = Load { clients: 5, rate: 25.0, patience: Duration::from_secs(1) };
/// The ID of the lease that a client renews all the time. The other clients count their IDs from 1.
const SESSION: i64 = 1 << 40;
/// The time to live of that lease, in seconds.
const SESSION_TTL: i64 = 5;

/// The workloads `set` and `lock`, and a session.
pub struct Clients {
    set: Box<dyn Workload>,
    lock: Box<dyn Workload>,
}

impl Clients {
    pub fn new() -> Clients {
        let named = |name| workload::by_name(name).expect("the workload exists");
        Clients { set: named("set"), lock: named("lock") }
    }
}

impl Workload for Clients {
    fn name(&self) -> &'static str {
        "mishaps"
    }

    fn about(&self) -> &'static str {
        "adds and reads keys, holds locks, and renews a lease"
    }

    fn script(&self, client: u32) -> Box<dyn Script> {
        match client {
            0 => Box::new(Session { is_granted: false }),
            1 | 2 => self.lock.script(client),
            _ => self.set.script(client),
        }
    }
}

/// Gets one lease, and then renews it as often as it can.
struct Session {
    is_granted: bool,
}

impl Script for Session {
    fn next(&mut self, _world: &mut World<'_>) -> Step {
        Step::Ask(match self.is_granted {
            true => Action::LeaseKeepAlive { id: SESSION },
            false => Action::LeaseGrant { id: SESSION, ttl: SESSION_TTL },
        })
    }

    fn on_result(&mut self, operation: &Operation) {
        self.is_granted |= match &operation.outcome {
            Outcome::Done(_) => true,
            Outcome::Refused(why) => why.ends_with("lease already exists"),
            Outcome::Unknown(_) => false,
        };
    }
}

/// Returns true if the last answer to a renewal of the session says that its lease has ended.
pub fn session_has_ended(history: &History) -> bool {
    let ttl = |operation: &Operation| match (&operation.action, &operation.outcome) {
        (
            Action::LeaseKeepAlive { id: SESSION },
            Outcome::Done(Answer { body: Body::Lease { ttl, .. }, .. }),
        ) => Some(*ttl),
        _ => None,
    };
    history.operations.iter().rev().find_map(ttl).is_some_and(|ttl| ttl <= 0)
}
