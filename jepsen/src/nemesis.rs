//! Nemeses: they inject faults into the cluster while clients send requests.
//!
//! A nemesis injects one fault at a time: [`Nemesis::begin`] injects it and
//! describes it, and [`Nemesis::end`] removes it. [`run`] repeats this until
//! the time is over. All random choices come from one generator.

mod away;
mod clock;
mod compact;
mod corrupt;
mod delay;
mod disk;
mod few_descriptors;
mod filler;
mod full_restart;
mod kill;
mod member;
mod mix;
mod none;
mod partial;
mod partition;
mod pause;
mod registry;
mod replace;
mod slow;
mod slow_sync;
mod snapshot;
mod stopped_reader;
mod transfer;
mod unsynced;
mod whom;

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Result;
use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::StdRng;

pub use away::fill_until_removed;
pub use filler::fill;
pub use registry::{NAMES, by_name, names};
pub use snapshot::fill_until_snapshot;

use crate::check::progress::BOUND;
use crate::cluster::{Cluster, Shape};
use crate::disk::NameSync;
use crate::history::Fault;

/// Round trips and syncs at which a cluster must work, in election timeouts. The limit is a half, and the machine adds a
/// little to each time.
const WITHIN_LIMIT: [f64; 5] = [0.0, 0.06, 0.15, 0.3, 0.45];
/// Round trips and syncs beyond that limit, in election timeouts.
const BEYOND_LIMIT: [f64; 5] = [0.6, 1.0, 2.0, 3.0, 5.0];

/// The description of an injected fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Injected {
    /// As in [`Fault::kind`].
    pub kind: String,
    /// As in [`Fault::what`].
    pub what: String,
}

impl Injected {
    /// A fault of this kind; `what` names the members and the details.
    pub fn new(kind: impl Into<String>, what: impl Into<String>) -> Injected {
        Injected { kind: kind.into(), what: what.into() }
    }
}

/// A way to inject faults.
#[async_trait]
pub trait Nemesis: Send {
    /// Changes the settings of the cluster as the fault needs them.
    fn prepare(&self, _shape: &mut Shape) {}

    /// Why this fault cannot be injected: because of the program, the machine or the number of members.
    fn unfit(&self, cluster: &Cluster) -> Option<String>;

    /// Injects a fault.
    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected>;

    /// Whether [`Conditions`](crate::history::Conditions) describe all of the present fault. Only then is the progress of
    /// the cluster checked during the fault.
    fn has_known_conditions(&self) -> bool {
        false
    }

    /// Keeps the fault until this time.
    async fn hold(&mut self, _cluster: &mut Cluster, until: Instant) -> Result<()> {
        tokio::time::sleep_until(until.into()).await;
        Ok(())
    }

    /// Removes the fault, even if [`Nemesis::begin`] failed halfway.
    async fn end(&mut self, cluster: &mut Cluster) -> Result<()>;
}

/// Gives the members simulated disks. Quorate must survive everything that POSIX allows; etcd relies on a journal.
pub(crate) fn request_disks(shape: &mut Shape) {
    shape.disks = Some(if shape.program.is_ours() { NameSync::Posix } else { NameSync::Journal });
}

fn why_no_disks(cluster: &Cluster) -> Option<String> {
    (!cluster.has_disks()).then(|| cluster.why_no_disks().to_owned())
}

fn why_too_few(cluster: &Cluster, members_min: usize) -> Option<String> {
    (cluster.len() < members_min)
        .then(|| format!("needs at least {members_min} members, not {}", cluster.len()))
}

/// The duration of faults and of the pauses between them.
#[derive(Debug, Clone)]
pub struct Pace {
    /// The pause between two faults, in which the cluster can recover.
    pub quiet: Range<Duration>,
    /// The duration of a fault.
    pub held: Range<Duration>,
}

impl Pace {
    /// Faults that last longer than the bound of the checker of progress.
    pub fn lasting(election_timeout: Duration) -> Pace {
        Pace {
            quiet: election_timeout * 2..election_timeout * 4,
            held: election_timeout * (BOUND + 3)..election_timeout * (BOUND + 6),
        }
    }
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            quiet: Duration::from_millis(1500)..Duration::from_secs(4),
            held: Duration::from_secs(2)..Duration::from_secs(6),
        }
    }
}

/// What a nemesis did during a run.
#[derive(Debug, Default)]
pub struct Work {
    /// The injected faults.
    pub faults: Vec<Fault>,
    /// Faults that could not be injected or removed, with the reason.
    pub failures: Vec<String>,
}

/// Injects faults until `until`, and removes the last one before it returns.
///
/// The times of the faults are relative to `start`.
pub async fn run(
    nemesis: &mut dyn Nemesis,
    cluster: &mut Cluster,
    rng: &mut StdRng,
    pace: &Pace,
    start: Instant,
    until: Instant,
) -> Work {
    let mut work = Work::default();
    let since = |at: Instant| at.saturating_duration_since(start).as_nanos() as u64;
    loop {
        let quiet = rng.random_range(pace.quiet.clone());
        let held = rng.random_range(pace.held.clone());
        if Instant::now() + quiet >= until {
            tokio::time::sleep_until(until.into()).await;
            return work;
        }
        tokio::time::sleep(quiet).await;
        let began = Instant::now();
        cluster.note_unknown_conditions();
        let injected = nemesis.begin(cluster, rng).await;
        if injected.is_ok() {
            if nemesis.has_known_conditions() {
                cluster.note_conditions();
            }
            if let Err(error) = nemesis.hold(cluster, until.min(Instant::now() + held)).await {
                work.failures.push(format!("hold: {error:#}"));
            }
            cluster.note_unknown_conditions();
        }
        match nemesis.end(cluster).await {
            Ok(()) => cluster.note_conditions(),
            Err(error) => work.failures.push(format!("end: {error:#}")),
        }
        let ended = Instant::now();
        match injected {
            Ok(Injected { kind, what }) => {
                work.faults.push(Fault { kind, what, began: since(began), ended: since(ended) });
            }
            Err(error) => work.failures.push(format!("begin: {error:#}")),
        }
    }
}
