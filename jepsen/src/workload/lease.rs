//! Clients grant leases, attach keys, keep the leases alive, revoke them or let them expire.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{Script, Step, Workload, World, answer, one, put, read};
use crate::history::{Action, Body, Operation, Put, Range};
use crate::watcher::with_prefix;

const KEYS: u32 = 20;
/// The most leases that a client uses at the same time.
const LEASES_MAX: usize = 4;

/// The workload.
pub(super) struct Leases;

impl Workload for Leases {
    fn name(&self) -> &'static str {
        "lease"
    }

    fn about(&self) -> &'static str {
        "leases of a few seconds: keys are attached, moved and detached; leases are kept alive, revoked or expire"
    }

    fn script(&self, _client: u32) -> Box<dyn Script> {
        Box::new(Holder { leases: Vec::new() })
    }
}

/// A lease, and when it was granted, in time since the run began.
struct Lease {
    id: i64,
    granted: Duration,
    /// The time until which the client keeps it alive. After that it expires.
    kept: Duration,
}

struct Holder {
    leases: Vec<Lease>,
}

impl Script for Holder {
    fn next(&mut self, world: &mut World<'_>) -> Step {
        // Forgets leases that have certainly expired.
        let now = world.elapsed;
        self.leases.retain(|lease| now < lease.kept.max(lease.granted) + Duration::from_secs(10));
        let key = format!("lease/{}", world.rng.random_range(0..KEYS));
        let Some(lease) = self.leases.choose(world.rng) else { return self.grant(world) };
        let id = lease.id;
        let kept = now < lease.kept;
        Step::Ask(match world.rng.random_range(0..100) {
            0..10 if self.leases.len() < LEASES_MAX => return self.grant(world),
            0..40 => {
                let previous = world.rng.random_bool(0.3);
                Action::Put(Put { lease: id, previous, ..put(&key, world.value()) })
            }
            // A put without a lease detaches the key.
            40..45 => Action::Put(put(&key, world.value())),
            45..65 if kept => Action::LeaseKeepAlive { id },
            45..72 => Action::LeaseTimeToLive { id },
            72..76 => {
                self.leases.retain(|lease| lease.id != id);
                Action::LeaseRevoke { id }
            }
            76..88 => read(one(&key)),
            88..94 => read(with_prefix("lease/")),
            _ => Action::Range(Range { keys: with_prefix("lease/"), serializable: true, ..Range::default() }),
        })
    }

    fn on_result(&mut self, operation: &Operation) {
        // Forgets a lease if a keep-alive did not find it.
        if let (Action::LeaseKeepAlive { id }, Some(answer)) = (&operation.action, answer(operation))
            && matches!(answer.body, Body::Lease { ttl, .. } if ttl <= 0)
        {
            self.leases.retain(|lease| lease.id != *id);
        }
    }
}

impl Holder {
    fn grant(&mut self, world: &mut World<'_>) -> Step {
        let id = world.number();
        let kept = world.elapsed + Duration::from_secs(world.rng.random_range(0..12));
        self.leases.push(Lease { id, granted: world.elapsed, kept });
        Step::Ask(Action::LeaseGrant { id, ttl: world.rng.random_range(2..6) })
    }
}
