//! A run has two phases: with faults, no rule may be violated, and a sound majority must make progress; after them, the cluster must recover.

mod faults;
mod probes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use parking_lot::Mutex;
use proto::command::command::Op;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use server::process::simulated::Member;
use state::KeyRange;

use crate::client::{self, Answer, Answers, Ask, Asked, NO_CLIENT};
use crate::host::{self, Common, Death, Host};
use crate::interpose;
use crate::mutant::Mutant;
use crate::net::{Id, Net};
use crate::oracle::Oracle;
use crate::plan::{Fault, Plan};
use crate::progress::{Call, Progress};
use crate::time::{MS, Nanos, SECOND, seconds};
use crate::watcher::Watcher;

/// How often logs are compared.
const COMPARE_EVERY: Nanos = 100 * MS;
/// The timeout of a request, after which the client sends another one.
const ANSWER_MAX: Nanos = 12 * SECOND;

/// How long the process of a removed member continues, so that the others can inform it.
const LEAVE_AFTER: Nanos = 5 * SECOND;

/// The first panic in a task of a member. The runtime would hide it.
static PANIC: Mutex<Option<String>> = Mutex::new(None);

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
    /// The time from the last fault until the cluster had recovered.
    pub recovery: Nanos,
    /// A hash of all events in the run.
    pub hash: u64,
}

struct Client {
    number: u64,
    /// When its current request was sent; `None` if it has none and sends the next one at `at`.
    asked: Option<Nanos>,
    at: Nanos,
    host: Id,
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
    /// Added members that have got a machine, and the highest number of a member so far.
    known: BTreeSet<Id>,
    newest: Id,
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
            newest: plan.wanted.members,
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
                if !host.armed {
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
        Ok(())
    }

    fn boot(&mut self) -> anyhow::Result<()> {
        let due: Vec<Id> = self
            .hosts
            .values()
            .filter(|h| h.boots_at.is_some_and(|at| at <= self.now))
            .map(|h| h.id)
            .collect();
        for id in due {
            tracing::info!("m{id} boots");
            let (founders, others) = match self.founders.contains(&id) {
                true => (self.founders.clone(), Vec::new()),
                false => (Vec::new(), self.hosts.keys().copied().filter(|other| *other != id).collect()),
            };
            let host = self.hosts.get_mut(&id).expect("it is there");
            host.boot(&self.common, &founders, &others)?;
        }
        Ok(())
    }

    fn crash(&mut self, id: Id, death: Death) -> anyhow::Result<()> {
        let down = self.random.random_range(10..6_000) * MS;
        let Some(host) = self.hosts.get_mut(&id).filter(|host| host.is_up()) else { return Ok(()) };
        tracing::info!(?death, "m{id} dies, for {} s", seconds(down));
        host.crash(&self.common, death)?;
        host.boots_at = Some(self.now + down);
        // The host may be up again before the next check.
        self.progress.set_sound(id, id, false, self.now);
        self.common.oracle.lock().trace((id, "dies"));
        for watcher in self.watchers.iter_mut().filter(|watcher| watcher.host == Some(id)) {
            watcher.detach();
        }
        Ok(())
    }

    /// Lets clients send their next requests.
    fn ask(&mut self) {
        let ids: Vec<Id> = self.hosts.keys().copied().collect();
        let write_share = self.write_share();
        for at in 0..self.clients.len() {
            let client = &mut self.clients[at];
            if client.asked.is_some_and(|asked| self.now - asked > ANSWER_MAX) {
                // The client does not wait any longer, whatever the outcome is.
                client.asked = None;
                client.number += 1;
                client.host = *ids.choose(&mut self.random).expect("hosts");
            }
            if client.asked.is_some() || client.at > self.now {
                continue;
            }
            if self.random.random_bool(0.02) {
                client.host = *ids.choose(&mut self.random).expect("hosts");
            }
            let Some(member) = self.hosts.get(&client.host).and_then(|host| host.member(self.now)) else {
                client.host = *ids.choose(&mut self.random).expect("hosts");
                client.at = self.now + 50 * MS;
                continue;
            };
            client.number += 1;
            client.asked = Some(self.now);
            let (number, host, now) = (client.number, client.host, self.now);
            let (ask, since) = {
                let mut oracle = self.common.oracle.lock();
                self.leases.retain(|id| oracle.model.has_lease(*id));
                let ask =
                    match client::choose_request(&mut self.random, &oracle, &mut self.unique, &self.leases) {
                        Ask::Write(..) if !self.random.random_bool(write_share) => Ask::Read,
                        ask => ask,
                    };
                if let Ask::Write(Op::LeaseRevoke(revoke), _) = &ask {
                    oracle.lease_revoked(revoke.id);
                }
                (ask, oracle.highest_seen())
            };
            self.send(
                member,
                Asked { client: at, number, ask, host, since, term: self.last_term(), at: now },
            );
        }
    }

    fn send(&mut self, member: Member, asked: Asked) {
        tracing::debug!("client {} asks m{}: {:?}", asked.client, asked.host, asked.ask);
        let answers = self.answers.clone();
        let mutant = self.plan.wanted.mutant;
        let host = &self.hosts[&asked.host];
        host.spawn(client::ask(member.node, asked, answers, mutant));
    }

    /// Sends a request of the simulation itself. Returns false if the member does not run.
    fn send_own(&mut self, host: Id, ask: Ask) -> bool {
        let Some(member) = self.hosts[&host].member(self.now) else { return false };
        let since = self.common.oracle.lock().highest_seen();
        let term = self.last_term();
        self.send(member, Asked { client: NO_CLIENT, number: 0, ask, host, since, term, at: self.now });
        true
    }

    fn last_term(&self) -> u64 {
        self.last_leader.map_or(0, |(term, _)| term)
    }

    /// True in one step of each such interval.
    fn is_time_for(&self, interval: Nanos) -> bool {
        self.now / interval != (self.now - self.plan.tick) / interval
    }

    fn attach(&mut self) {
        let up: Vec<Id> =
            self.hosts.values().filter(|host| host.member(self.now).is_some()).map(|host| host.id).collect();
        for watcher in &mut self.watchers {
            if watcher.host.is_some() && self.random.random_bool(0.000_2) {
                watcher.detach();
            }
            if watcher.host.is_none()
                && let Some(id) = up.choose(&mut self.random)
            {
                let member = self.hosts[id].member(self.now).expect("it is up");
                let following = watcher.attach(*id, member.node);
                self.hosts[id].spawn(following);
            }
        }
    }

    /// Checks everything that happened in this step.
    fn check(&mut self) -> anyhow::Result<()> {
        let oracle = Arc::clone(&self.common.oracle);
        let mut oracle = oracle.lock();
        let compare = self.is_time_for(COMPARE_EVERY);
        for host in self.hosts.values() {
            let Some(member) = host.member_even_if_paused() else { continue };
            let (term, leads) = member.node.raft().role();
            if leads {
                oracle.leads(host.id, term, &member.log);
            }
            if compare {
                let status = member.node.status();
                oracle.status(host.id, status.term, status.committed);
                oracle.compare_log(host.id, &member.log);
                if status.diverged {
                    oracle.violated(format!("m{} reports that its data differs from the others", host.id));
                }
            }
        }
        let answers = std::mem::take(&mut *self.answers.lock());
        for (asked, answer) in answers {
            tracing::debug!("client {} gets: {answer:?}", asked.client);
            self.report.answers += 1;
            client::check(&mut oracle, &asked, &answer);
            if let Some(member) = self.hosts.get(&asked.host).and_then(Host::member_even_if_paused) {
                client::check_leader(&mut oracle, &asked, &answer, member.node.raft().role());
            }
            self.note(&asked, &answer);
            if let Err(violation) = self.check_served(&asked, &answer, &oracle.membership) {
                oracle.violated(violation);
            }
            if let Some(client) = self.clients.get_mut(asked.client)
                && client.number == asked.number
            {
                client.asked = None;
                client.at = self.now + self.random.random_range(0..=self.plan.think_max);
                if answer.is_failure() {
                    client.at += 20 * MS;
                    client.host =
                        *self.hosts.keys().collect::<Vec<_>>().choose(&mut self.random).map_or(&1, |id| id);
                }
            }
        }
        for watcher in &mut self.watchers {
            watcher.check(&mut oracle);
        }
        if let Some(violation) = oracle.violation() {
            bail!("{violation}");
        }
        Ok(())
    }

    fn note(&mut self, asked: &Asked, answer: &Answer) {
        match (&asked.ask, answer) {
            (Ask::Write(Op::LeaseGrant(grant), _), Answer::Written { .. }) => {
                self.leases.push(grant.id);
            }
            (Ask::Write(_, Some(value)), Answer::NotExecuted) => {
                self.refused.insert(value.to_vec());
            }
            _ => {}
        }
    }

    /// Creates machines for new members, and removes those of removed members after a while.
    fn follow_membership(&mut self) -> anyhow::Result<()> {
        let members = self.common.oracle.lock().membership.clone();
        for id in members.iter().filter(|id| !self.founders.contains(id)) {
            if self.known.insert(*id) {
                let mut host = Host::new(*id, self.dir, self.plan.wanted.seed ^ (id << 32), self.now)?;
                host.slowness = self.plan.slowness;
                self.hosts.insert(*id, host);
            }
        }
        let now = self.now;
        let leaving = self.hosts.keys().filter(|id| !members.is_empty() && !members.contains(id));
        for id in leaving.copied().collect::<Vec<_>>() {
            let since = *self.leaving.entry(id).or_insert(now);
            if now - since > LEAVE_AFTER {
                self.crash(id, Death::Kill)?;
                self.hosts.remove(&id);
            }
        }
        Ok(())
    }

    /// Whether all members have the same leader and all entries, and a new write succeeds.
    fn has_recovered(&mut self, probe: &mut Option<(u64, Nanos)>) -> bool {
        let members: Vec<Option<Member>> = self.hosts.values().map(|host| host.member(self.now)).collect();
        let Some(members) = members.into_iter().collect::<Option<Vec<Member>>>() else { return false };
        // The write is repeated if it fails, for example during an election.
        let Some((number, _)) = probe.filter(|(_, at)| self.now - at < ANSWER_MAX) else {
            let Some(member) = members.choose(&mut self.random).filter(|m| m.node.status().leader != 0)
            else {
                return false;
            };
            let ask = client::request(Call::Write, &mut self.unique, 0);
            *probe = Some((self.unique, self.now));
            self.send_own(member.node.member_id(), ask);
            return false;
        };
        let oracle = self.common.oracle.lock();
        let written = oracle.has_value(format!("v{number}").as_bytes());
        let leader = members[0].node.status().leader;
        let decided = oracle.decided();
        let same = |member: &Member| {
            let status = member.node.status();
            status.leader == leader && leader != 0 && status.applied == decided
        };
        written && members.iter().all(same) && self.watchers.iter().all(|watcher| watcher.has(&oracle))
    }

    fn state_summary(&self) -> String {
        let oracle = self.common.oracle.lock();
        let mut all = vec![format!("{} entries are committed", oracle.decided())];
        for host in self.hosts.values() {
            all.push(match host.member_even_if_paused() {
                Some(member) => {
                    let status = member.node.status();
                    format!(
                        "m{}: leader {}, term {}, applied {} of {}, role {:?}",
                        host.id,
                        status.leader,
                        status.term,
                        status.applied,
                        status.committed,
                        member.node.raft().role()
                    )
                }
                None => format!("m{} is not up", host.id),
            });
        }
        let behind = self.watchers.iter().filter(|watcher| !watcher.has(&oracle)).count();
        all.push(format!("{behind} watchers are behind"));
        all.push(format!("the last faults were {:?}", self.schedule.recent));
        all.join("; ")
    }

    /// Checks the final data: it must be the same on all members, and the same as in the model.
    fn finish(mut self) -> anyhow::Result<Report> {
        let mut oracle = self.common.oracle.lock();
        let mut hashes = BTreeMap::new();
        for host in self.hosts.values() {
            let Some(member) = host.member(self.now) else { continue };
            let reader = member.node.reader();
            if let Ok(hash) = reader.hash_kv(0)? {
                hashes.insert(host.id, hash.hash);
            }
            let revision = reader.view().revision();
            if revision != oracle.model.revision() {
                bail!("m{} ends at revision {revision}, not {}", host.id, oracle.model.revision());
            }
            if let Answer::Rows { revision, rows } = client::rows(&reader.view()) {
                oracle.read(&format!("m{} at the end", host.id), &client::all_keys(), revision, &rows);
            }
        }
        if hashes.values().collect::<BTreeSet<_>>().len() > 1 {
            bail!("members differ at the end: {hashes:x?}");
        }
        let both = self.refused.iter().find(|value| oracle.has_value(value));
        if let Some(value) = both {
            bail!("a refused write was executed: {}", String::from_utf8_lossy(value));
        }
        if let Some(violation) = oracle.violation() {
            bail!("{violation}");
        }
        let report = &mut self.report;
        report.simulated = self.now;
        report.entries = oracle.decided();
        report.elections = oracle.elections;
        report.installs = oracle.installs;
        report.events = self.watchers.iter().map(|watcher| watcher.events).sum();
        report.hash = oracle.trace_hash();
        drop(oracle);
        Ok(std::mem::take(&mut self.report))
    }
}
