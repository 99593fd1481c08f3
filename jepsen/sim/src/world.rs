//! A run has two phases: with faults, no rule may be violated, and a healthy majority must make progress; after them, the cluster must recover.

mod clients;
mod faults;
mod machines;
mod operator;
mod probes;
mod recovery;
mod safety;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use state::KeyRange;

use self::clients::Client;
use crate::client::{self, Answers};
use crate::host::{self, Common, Death, Host};
use crate::interpose;
use crate::mutant::Mutant;
use crate::net::{Id, Net};
use crate::oracle::Oracle;
use crate::plan::{Fault, Plan};
use crate::progress::Progress;
use crate::time::{MS, Nanos, SECOND, seconds};
use crate::watcher::Watcher;

/// How often logs are compared.
const COMPARE_EVERY: Nanos = 100 * MS;
/// The timeout of a request, after which the client sends another one.
const ANSWER_MAX: Nanos = 12 * SECOND;

/// The first panic in a task of a member. The runtime would hide it.
pub static PANIC: Mutex<Option<String>> = Mutex::new(None);

/// From now on, a panic in any task ends the run.
pub fn record_panics() {
    std::panic::set_hook(Box::new(|info| {
        PANIC.lock().get_or_insert_with(|| info.to_string());
    }));
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// The simulated time.
    pub simulated: Nanos,
    /// The number of faults, by kind.
    pub faults: BTreeMap<Fault, u64>,
    /// The number of responses to clients.
    pub answers: u64,
    /// The number of events that watchers received.
    pub events: u64,
    /// The number of committed entries.
    pub entries: u64,
    /// The number of elections.
    pub elections: u64,
    /// The number of installed snapshots.
    pub installs: u64,
    /// The number of states that the remaining members have repaired.
    pub repairs: u64,
    /// The time from the last fault until the cluster had recovered.
    pub recovery: Nanos,
    /// A hash of all events in the run.
    pub hash: u64,
}

/// The whole simulation.
pub struct World<'a> {
    plan: Plan,
    dir: &'a Path,
    now: Nanos,
    random: StdRng,
    common: Common,
    hosts: BTreeMap<Id, Host>,
    founders: Vec<Id>,
    clients: Vec<Client>,
    answers: Answers,
    watchers: Vec<Watcher>,
    unique: u64,
    leases: Vec<i64>,
    /// Values of writes that were certainly not executed.
    refused: BTreeSet<Vec<u8>>,
    schedule: faults::Schedule,
    progress: Progress,
    /// The last leader that the check of progress has seen, with its term.
    last_leader: Option<(u64, Id)>,
    /// Added members that have got a machine.
    known: BTreeSet<Id>,
    operator: operator::Operator,
    /// Removed members, and when their removal was noticed.
    leaving: BTreeMap<Id, Nanos>,
    report: Report,
}

impl<'a> World<'a> {
    /// Creates a simulation at time 0.
    pub fn new(plan: Plan, dir: &'a Path) -> anyhow::Result<Self> {
        let seed = plan.wanted.seed;
        host::install_delays(seed ^ 1);
        mutants::set_simulated(plan.wanted.mutant.and_then(Mutant::in_server));
        let common = Common {
            net: Net::new(seed ^ 2, plan.link),
            oracle: Arc::new(Mutex::new(Oracle::default())),
            plan: plan.clone(),
        };
        let mut random = StdRng::seed_from_u64(seed ^ 3);
        let founders: Vec<Id> = (1..=plan.wanted.members).collect();
        let mut hosts = BTreeMap::new();
        for id in &founders {
            let mut host = Host::new(*id, dir, seed ^ (id << 32), 0)?;
            host.slowness = plan.slowness;
            host.mixed = plan.wanted.mixed;
            common.net.set_url(&host.url, *id);
            host.boots_at = Some(random.random_range(0..500) * MS);
            hosts.insert(*id, host);
        }
        let clients = (0..plan.clients)
            .map(|_| Client { number: 0, asked: None, at: random.random_range(0..2_000) * MS, host: 1 })
            .collect();
        let watchers = (0..plan.watchers)
            .map(|name| {
                let range = match name % 3 {
                    0 => client::all_keys(),
                    1 => KeyRange::parse("k3".into(), "k7".into()),
                    _ => KeyRange::Single("k1".into()),
                };
                let pause = Duration::from_millis([0, 0, 40, 300][random.random_range(0..4)]);
                Watcher::new(name, range, random.random_bool(0.5), pause)
            })
            .collect();
        Ok(Self {
            dir,
            now: 0,
            random,
            common,
            hosts,
            founders,
            clients,
            answers: Answers::default(),
            watchers,
            unique: 0,
            leases: Vec::new(),
            refused: BTreeSet::new(),
            schedule: faults::Schedule::default(),
            progress: Progress::new(&plan),
            last_leader: None,
            known: BTreeSet::new(),
            operator: operator::Operator::default(),
            leaving: BTreeMap::new(),
            report: Report::default(),
            plan,
        })
    }

    /// Runs both phases.
    ///
    /// # Errors
    /// The first violation.
    pub fn run(mut self) -> anyhow::Result<Report> {
        let end = self.plan.wanted.faulty;
        while self.now < end {
            self.inject_due_faults()?;
            self.step(true)?;
        }
        self.heal();
        let healed = self.now;
        let mut probe = None;
        loop {
            self.step(false)?;
            if self.has_recovered(&mut probe) {
                break;
            }
            if self.now - healed > Plan::LIVENESS_MAX {
                bail!(
                    "the cluster has not recovered {} s after the last fault: {}",
                    seconds(self.now - healed),
                    self.state_summary()
                );
            }
        }
        self.report.recovery = self.now - healed;
        self.finish()
    }

    /// One step of the simulation. Clients only send requests if `asking` is set.
    fn step(&mut self, asking: bool) -> anyhow::Result<()> {
        self.now += self.plan.tick;
        interpose::set_now(self.now);
        self.common.oracle.lock().now = self.now;
        self.common.net.tick(self.now);
        self.boot()?;
        if asking {
            self.ask();
            self.probe();
        }
        self.attach();
        for id in self.hosts.keys().copied().collect::<Vec<_>>() {
            let host = self.hosts.get_mut(&id).expect("it is there");
            let ended = host.step(self.now);
            if let Some(panic) = PANIC.lock().take() {
                bail!("m{id}: a task panicked: {}", panic.replace('\n', " "));
            }
            if let Some(why) = ended {
                if !host.undo_damage()? && !host.armed {
                    bail!("m{id} ended by itself: {why}");
                }
                self.crash(id, Death::PowerCut)?;
            } else if host.has_stopped() {
                self.crash(id, Death::Kill)?;
            }
        }
        interpose::set_now(self.now);
        self.check()?;
        if asking {
            self.check_progress()?;
        }
        self.follow_membership()?;
        self.continue_faults()?;
        self.repeat_changes();
        Ok(())
    }

    /// True in one step of each such interval.
    fn is_time_for(&self, interval: Nanos) -> bool {
        self.now / interval != (self.now - self.plan.tick) / interval
    }
}
