//! Runs in which the operator empties, restores and forces members, so that a cluster has several histories.
//!
//! Clients reach each member that has published its URLs. [`ledger`] checks their answers, for each history by itself. The operator
//! resets a member only after all members of its history have seen it run: before that, nothing can tell it from a late founder.

mod ledger;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use anyhow::{bail, ensure};
use histories::{HistoryId, Origin, Pedigree};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use server::node::Node;

use self::ledger::Ledger;
use crate::host::{self, Common, Death, Host};
use crate::interpose;
use crate::members::{self, Change, Listed};
use crate::mutant::Mutant;
use crate::net::{Id, Net};
use crate::plan::Plan;
use crate::time::{MS, Nanos, SECOND};
use crate::world::{PANIC, Report};

/// The time between two rounds of requests.
const ROUND: Nanos = 200 * MS;
/// The only reason for which a member may end by itself.
const EMPTIED: &str = "has already been bootstrapped";

struct World {
    common: Common,
    now: Nanos,
    random: StdRng,
    hosts: BTreeMap<Id, Host>,
    founders: Vec<Id>,
    ledger: Arc<Mutex<Ledger>>,
    /// The last history that each host was seen with, since its last reset.
    histories: BTreeMap<Id, HistoryId>,
    /// The histories whose members have all stored that they have all run.
    settled: BTreeSet<HistoryId>,
    /// The hosts that have started on empty disks since their last restore.
    emptied: BTreeSet<Id>,
    /// The hosts whose process has published its URLs, or is about to.
    publishing: BTreeSet<Id>,
    /// The forced hosts, and the histories that they have left.
    forced: BTreeMap<Id, HistoryId>,
}

/// Runs the mishaps of a seed, and lets the cluster recover.
///
/// # Errors
/// The first violation.
pub fn run(plan: Plan, dir: &Path) -> anyhow::Result<Report> {
    let mut world = World::new(plan, dir)?;
    // Crashes during the first election must not split a healthy cluster.
    world.pass(3 * world.common.plan.election, |world| world.crash_sometimes())?;
    world.until("the founders have no common history", |world| world.is_whole())?;
    if world.random.random_bool(0.3) {
        world.add_member(dir)?;
    }
    let end = world.now + world.common.plan.wanted.faulty;
    while world.now < end {
        world.mishap()?;
        let pause = world.random.random_range(0..4 * world.common.plan.election);
        world.pass(pause, |_| Ok(()))?;
    }
    world.common.net.heal();
    let healed = world.now;
    world.pass(10 * SECOND, |_| Ok(()))?;
    world.ledger.lock().forget_progress();
    world.until("a history with a majority accepts no writes", World::has_recovered)?;
    world.until("a forced member does not stop its former peers", World::has_stopped_former_peers)?;
    let answers = world.ledger.lock().answers;
    Ok(Report { simulated: world.now, answers, recovery: world.now - healed, ..Report::default() })
}

impl World {
    fn new(plan: Plan, dir: &Path) -> anyhow::Result<Self> {
        let seed = plan.wanted.seed;
        host::install_delays(seed ^ 1);
        mutants::set_simulated(plan.wanted.mutant.and_then(Mutant::in_server));
        // A cluster of one has no peers that could know better.
        let founders: Vec<Id> = (1..=plan.wanted.members.max(3)).collect();
        let mut world = Self {
            common: Common { net: Net::new(seed ^ 2, plan.link), oracle: Arc::default(), plan },
            now: 0,
            random: StdRng::seed_from_u64(seed ^ 3),
            hosts: BTreeMap::new(),
            founders: founders.clone(),
            ledger: Arc::default(),
            histories: BTreeMap::new(),
            settled: BTreeSet::new(),
            emptied: BTreeSet::new(),
            publishing: BTreeSet::new(),
            forced: BTreeMap::new(),
        };
        founders.into_iter().try_for_each(|id| world.add_host(id, host::url(id), dir))?;
        Ok(world)
    }

    fn add_host(&mut self, id: Id, url: String, dir: &Path) -> anyhow::Result<()> {
        let mut host = Host::new(id, dir, self.random.random(), self.now)?;
        self.common.net.set_url(&url, id);
        host.url = url;
        host.slowness = self.common.plan.slowness;
        host.boots_at = Some(self.now + self.random.random_range(0..500) * MS);
        self.hosts.insert(id, host);
        Ok(())
    }

    fn add_member(&mut self, dir: &Path) -> anyhow::Result<()> {
        let url = "http://added:2380".to_owned();
        let node = self.node(1).expect("all founders run");
        let asking = node.clone();
        let change = Change::Add(Listed { url: url.clone(), is_learner: false });
        self.hosts[&1].spawn(async move { drop(members::ask(&asking, change, None).await) });
        self.pass(10 * self.common.plan.election, |_| Ok(()))?;
        let list = members::list(&node.raft().nodes());
        let Some(id) = list.keys().copied().find(|id| !self.hosts.contains_key(id)) else { return Ok(()) };
        self.common.oracle.lock().membership = list;
        self.settled.clear();
        self.add_host(id, url, dir)?;
        self.until("the added member does not run", |world| world.is_whole())
    }

    fn mishap(&mut self) -> anyhow::Result<()> {
        let id = *self.hosts.keys().choose(&mut self.random).expect("hosts");
        let is_settled = self.histories.get(&id).is_some_and(|history| self.settled.contains(history));
        let down = self.random.random_range(0..6 * self.common.plan.election);
        match self.random.random_range(0..20) {
            0..3 => self.crash(id, down)?,
            3 => {
                for id in Vec::from_iter(self.hosts.keys().copied()) {
                    let down = self.random.random_range(0..6 * self.common.plan.election);
                    self.crash(id, down)?;
                }
            }
            4..7 => {
                tracing::info!("m{id} is cut off");
                for other in self.hosts.keys().filter(|other| **other != id) {
                    self.common.net.cut(id, *other);
                    self.common.net.cut(*other, id);
                }
            }
            7..10 => self.common.net.heal(),
            10..13 if is_settled => {
                self.wipe(id, down)?;
                self.emptied.insert(id);
            }
            13..19 if is_settled && self.founders.contains(&id) => {
                // Most restores use one file.
                let checksum = u64::from(self.random.random_bool(0.2));
                tracing::info!("m{id} is restored from the file {checksum}");
                self.wipe(id, down)?;
                self.hosts[&id].restore(&self.founders, checksum)?;
            }
            19 if is_settled && !self.forced.contains_key(&id) => {
                tracing::info!("m{id} is forced");
                self.crash(id, down)?;
                self.forced.insert(id, self.histories[&id]);
                self.histories.remove(&id);
                self.hosts.get_mut(&id).expect("it is there").forces = true;
            }
            _ => {}
        }
        Ok(())
    }

    fn crash_sometimes(&mut self) -> anyhow::Result<()> {
        let plan = &self.common.plan;
        if !self.random.random_bool(2.0 * plan.tick as f64 / plan.election as f64) {
            return Ok(());
        }
        let down = self.random.random_range(0..plan.election / 2);
        let id = *self.hosts.keys().choose(&mut self.random).expect("hosts");
        self.crash(id, down)
    }

    /// Ends a process that has started. It starts again after this time.
    fn crash(&mut self, id: Id, down: Nanos) -> anyhow::Result<()> {
        let death = if self.random.random_bool(0.5) { Death::Kill } else { Death::PowerCut };
        tracing::info!(?death, "m{id} dies");
        let host = self.hosts.get_mut(&id).expect("it is there");
        host.crash(&self.common, death)?;
        host.boots_at = Some(self.now + down);
        self.publishing.remove(&id);
        Ok(())
    }

    fn wipe(&mut self, id: Id, down: Nanos) -> anyhow::Result<()> {
        self.crash(id, down)?;
        tracing::info!("m{id} loses its disk");
        self.histories.remove(&id);
        self.emptied.remove(&id);
        self.forced.remove(&id);
        Ok(self.hosts.get_mut(&id).expect("it is there").wipe(self.random.random())?)
    }

    fn pass(
        &mut self,
        time: Nanos,
        each_step: impl Fn(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let end = self.now + time;
        while self.now < end {
            each_step(self)?;
            self.step()?;
        }
        Ok(())
    }

    fn until(&mut self, failure: &str, is_done: impl Fn(&Self) -> bool) -> anyhow::Result<()> {
        let end = self.now + Plan::LIVENESS_MAX;
        while !is_done(self) {
            ensure!(self.now < end, "{failure}: {:x?}", self.pedigrees());
            self.pass(ROUND, |_| Ok(()))?;
        }
        Ok(())
    }

    fn step(&mut self) -> anyhow::Result<()> {
        let tick = self.common.plan.tick;
        self.now += tick;
        interpose::set_now(self.now);
        self.common.net.tick(self.now);
        for id in Vec::from_iter(self.hosts.keys().copied()) {
            let host = self.hosts.get_mut(&id).expect("it is there");
            if host.boots_at.is_some_and(|at| at <= self.now) {
                host.boot(&self.common, &self.founders)?;
            }
            let ended = host.step(self.now);
            if let Some(panic) = PANIC.lock().take() {
                bail!("m{id}: a task panicked: {}", panic.replace('\n', " "));
            }
            if let Some(why) = ended {
                ensure!(self.emptied.contains(&id) && why.contains(EMPTIED), "m{id} ended by itself: {why}");
                self.crash(id, 5 * SECOND)?;
            }
        }
        interpose::set_now(self.now);
        if self.now / ROUND != (self.now - tick) / ROUND {
            self.look()?;
            self.ask();
        }
        self.ledger.lock().check()
    }

    /// Records the histories of the members, and those that are settled.
    fn look(&mut self) -> anyhow::Result<()> {
        for (id, pedigree) in self.pedigrees() {
            let Some(history) = pedigree.id() else { continue };
            if let Some(former) = self.forced.get(&id).filter(|former| **former != history) {
                self.ledger.lock().fork(*former, history);
            }
            let before = self.histories.insert(id, history);
            let may_change = self.forced.contains_key(&id);
            ensure!(may_change || before.is_none_or(|it| it == history), "m{id} has changed its history");
            self.ledger.lock().begin(id, history, pedigree.origin);
        }
        for history in BTreeSet::from_iter(self.histories.values().copied()) {
            if !self.settled.contains(&history) && self.have_all_run(history) {
                self.members_of(history).try_for_each(|node| node.reader().flush().map(drop))?;
                self.settled.insert(history);
            }
        }
        Ok(())
    }

    fn ask(&mut self) {
        for (id, host) in &self.hosts {
            let Some(node) = self.node(*id) else { continue };
            if self.publishing.insert(*id) {
                host.spawn(requests::publish(node.clone(), host.url.clone()));
            }
            let serves = node.reader().has_published(*id) && !node.status().is_fenced;
            if let Some(history) = node.raft().ancestry().pedigree().id().filter(|_| serves) {
                host.spawn(requests::write_and_read(node, history, Arc::clone(&self.ledger)));
            }
        }
    }

    fn node(&self, id: Id) -> Option<Node> {
        self.hosts[&id].member(self.now).map(|member| member.node)
    }

    fn pedigrees(&self) -> BTreeMap<Id, Pedigree> {
        self.hosts.keys().filter_map(|id| Some((*id, self.node(*id)?.raft().ancestry().pedigree()))).collect()
    }

    /// The running members of a history.
    fn members_of(&self, history: HistoryId) -> impl Iterator<Item = Node> {
        let nodes = self.hosts.keys().filter_map(|id| self.node(*id));
        nodes.filter(move |node| node.raft().ancestry().pedigree().id() == Some(history))
    }

    /// Returns true if all members of the history run, vote, and know that of each other.
    fn have_all_run(&self, history: HistoryId) -> bool {
        let ids = Vec::from_iter(self.members_of(history).map(|node| node.member_id()));
        let knows_all = |node: Node| {
            let is_listed = node.reader().members().len() == ids.len() && node.raft().voters() == ids;
            is_listed && ids.iter().all(|id| node.reader().has_published(*id))
        };
        !ids.is_empty() && self.members_of(history).all(knows_all)
    }

    fn is_whole(&self) -> bool {
        self.settled.iter().any(|history| self.members_of(*history).count() == self.hosts.len())
    }

    /// Returns true if each history that has a majority serves, and no majority of restored members waits for a history.
    fn has_recovered(&self) -> bool {
        let pedigrees = self.pedigrees();
        pedigrees.iter().all(|(id, own)| {
            let voters = self.node(*id).map(|node| node.raft().voters()).unwrap_or_default();
            let is_alike = |other: &Pedigree| other.id() == own.id() && other.origin == own.origin;
            let alike = voters.iter().filter(|voter| pedigrees.get(voter).is_some_and(is_alike)).count();
            match own.id() {
                _ if 2 * alike <= voters.len() => true,
                Some(history) => self.ledger.lock().has_progress(history),
                None => own.origin == Origin::Empty,
            }
        })
    }

    fn has_stopped_former_peers(&self) -> bool {
        self.forced.iter().all(|(id, former)| {
            let mut peers = self.members_of(*former).filter(|node| node.member_id() != *id);
            peers.all(|node| node.raft().refusers().borrow().contains(id))
        })
    }
}
