//! Clients send every kind of call to every member all the time, for the checker of progress.
//!
//! Each member has one client for each kind of call, and a client never changes its member. So a call that hangs delays
//! no call of another kind.

use std::time::Duration;

use super::{Script, Step, Workload, World, answer, one, put, read};
use crate::cluster::Shape;
use crate::driver::Load;
use crate::history::{Action, Call, Operation};
use crate::nemesis::request_disks;
use crate::watcher::{Plan, with_prefix};

/// The calls of the clients of one member. The writer also starts the member's watcher.
const CLIENTS: [Call; 4] = [Call::Write, Call::Read, Call::KeepAlive, Call::TimeToLive];
/// In seconds. No lease expires during a run, because that would be a write.
const TTL: i64 = 86_400;
/// How many election timeouts a client waits for a response. With default flags, this is the server's own limit.
const PATIENCE: u32 = 7;

/// The workload.
pub(super) struct Probes {
    /// Whether clients write. Otherwise the log gets no entries after the grants of the leases at the start.
    pub writes: bool,
}

/// The load of these workloads: each client sends two calls in an election timeout.
pub fn probing_load(members: usize, election_timeout: Duration) -> Load {
    let clients = (members * CLIENTS.len()) as u32;
    let rate = 2.0 * f64::from(clients) / election_timeout.as_secs_f64();
    Load { clients, rate, patience: election_timeout * PATIENCE }
}

impl Workload for Probes {
    fn name(&self) -> &'static str {
        if self.writes { "progress" } else { "idle" }
    }

    fn about(&self) -> &'static str {
        match self.writes {
            true => "every kind of call at every member, during long faults: a connected majority must serve",
            false => "the same without writes",
        }
    }

    /// The syncs of a real disk take a time that the checker does not know.
    fn prepare(&self, shape: &mut Shape) {
        request_disks(shape);
    }

    fn probes(&self) -> &'static [Call] {
        match self.writes {
            true => &[Call::Write, Call::Read, Call::KeepAlive, Call::TimeToLive, Call::Watch],
            false => &[Call::Read, Call::KeepAlive, Call::TimeToLive],
        }
    }

    fn member_of(&self, client: u32) -> Option<usize> {
        Some(client as usize / CLIENTS.len())
    }

    fn script(&self, client: u32) -> Box<dyn Script> {
        let member = client as usize / CLIENTS.len();
        let kind = client as usize % CLIENTS.len();
        let call = if self.writes || CLIENTS[kind] != Call::Write { CLIENTS[kind] } else { Call::Read };
        Box::new(Prober { member, call, watches: false, lease: None })
    }
}

struct Prober {
    member: usize,
    call: Call,
    watches: bool,
    lease: Option<i64>,
}

impl Script for Prober {
    fn next(&mut self, world: &mut World<'_>) -> Step {
        Step::Ask(match (self.call, self.lease) {
            (Call::Write, _) if !self.watches => {
                self.watches = true;
                let keys = with_prefix("probe/");
                return Step::Watch(Plan { keys, start: 1, member: Some(self.member), ..Plan::default() });
            }
            (Call::Write, _) => Action::Put(put(&format!("probe/{}", self.member), world.value())),
            // The key of another member, so that a deposed leader has an old value.
            (Call::Read | Call::Watch, _) => read(one(&format!("probe/{}", usize::from(self.member == 0)))),
            (Call::KeepAlive | Call::TimeToLive, None) => Action::LeaseGrant { id: world.number(), ttl: TTL },
            (Call::KeepAlive, Some(id)) => Action::LeaseKeepAlive { id },
            (Call::TimeToLive, Some(id)) => Action::LeaseTimeToLive { id },
        })
    }

    fn on_result(&mut self, operation: &Operation) {
        if let (Action::LeaseGrant { id, .. }, Some(_)) = (&operation.action, answer(operation)) {
            self.lease = Some(*id);
        }
    }
}
