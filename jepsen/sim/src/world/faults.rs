//! Injects faults and ends them.

use std::collections::{BTreeSet, VecDeque};

use anyhow::Context;
use datadir::Cause;
use rand::RngExt;
use rand::seq::IndexedRandom;
use server::base::simulation;

use super::World;
use crate::client::Ask;
use crate::damage;
use crate::host::{Death, Host};
use crate::mixed;
use crate::net::{Dial, Id};
use crate::oracle::FASTEST;
use crate::plan::Fault;
use crate::time::{MS, Nanos, SECOND, seconds};

/// The time of the first fault.
const FIRST_FAULT: Nanos = 2 * SECOND;
/// The most faults in quick succession, in a run with lasting faults.
const BURST_MAX: u32 = 6;
/// The longest pause between a repair and the next damage.
const DAMAGE_EVERY: Nanos = 200 * MS;
/// A single message is late by at most this many election timeouts.
const LATE_ELECTIONS: u64 = 4;

/// The next faults, and the ends of the current ones.
#[derive(Default)]
pub(super) struct Schedule {
    fault_at: Nanos,
    /// In a run with lasting faults: the number of faults that come before the next long pause …
    burst: u32,
    /// … and the time at which they all end.
    burst_ends: Nanos,
    /// The end of the network's faults. 0: it has none.
    heal_at: Nanos,
    /// Until this time, single messages may be lost, late or repeated.
    pub messages_fail_until: Nanos,
    events: Vec<(Nanos, Id, Event)>,
    /// Until this time, each repair is followed by the next damage.
    damages_states_until: Nanos,
    /// Until this time, clients send only this share of their writes.
    idle: (Nanos, f64),
    /// The last faults, for messages.
    pub recent: VecDeque<Fault>,
    /// The leader of a term after this one is killed, and stays down until this time.
    doomed_after: Option<(u64, Nanos)>,
    /// The time of the last fault, if it was a request to a cluster without faults.
    pub must_succeed: Option<Nanos>,
}

/// A later step of a fault of one host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    /// The disk is as fast as before.
    DiskRecovers,
    /// The clock has the correct speed again.
    ClockRecovers,
    /// The machine loses power now, unless its disk has already failed.
    PowerFails,
    /// The process is killed, and stays down until this time.
    Killed(Nanos),
    /// The process is killed, and stays down for longer than a healthy majority may stand still.
    Lost,
    /// Like [`Event::Killed`], or the process restarts and the next leader is killed. Writes may stop too.
    LeaderKilled(Nanos),
    /// The process is killed, and its log is damaged, as soon as it has recorded the log's end.
    Damaged,
    /// The links from the host are as wide as before.
    Widens,
    /// The links to the host, or those from it, get new delays.
    Lags { inwards: bool },
}

impl World<'_> {
    /// The share of their writes that clients send now.
    pub(super) fn write_share(&self) -> f64 {
        let (until, share) = self.schedule.idle;
        if self.now < until { share } else { self.plan.write_share }
    }

    /// Injects the next fault if it is due.
    pub(super) fn inject_due_faults(&mut self) -> anyhow::Result<()> {
        let now = self.now;
        let election = self.plan.election;
        if self.schedule.heal_at != 0 && now >= self.schedule.heal_at {
            self.heal_network();
        }
        if let Some((term, until)) = self.schedule.doomed_after
            && let Some((_, leader)) = self.last_leader.filter(|(last, _)| *last > term)
        {
            self.schedule.doomed_after = None;
            let at = now + self.random.random_range(0..2 * election);
            self.schedule.events.push((at, leader, Event::Killed(until)));
        }
        if now < self.schedule.damages_states_until && self.is_time_for(DAMAGE_EVERY) {
            let ids: Vec<Id> = self.hosts.keys().copied().collect();
            let id = *ids.choose(&mut self.random).expect("hosts");
            self.damage_state(id)?;
        }
        if now < self.schedule.fault_at.max(FIRST_FAULT) {
            return Ok(());
        }
        if !self.plan.lasting {
            self.schedule.fault_at = now + self.random.random_range(MS..=self.plan.calm_max);
            let until = now + self.random.random_range(100..8_000) * MS;
            return self.inject_random(until);
        }
        let schedule = &mut self.schedule;
        if schedule.burst == 0 {
            schedule.burst = self.random.random_range(1..=BURST_MAX);
            schedule.burst_ends =
                now + (2 * Nanos::from(schedule.burst) + 3) * election + self.plan.progress_max();
        }
        schedule.burst -= 1;
        let until = schedule.burst_ends;
        // Sometimes the next burst begins while these faults still last.
        schedule.fault_at = match schedule.burst {
            0 => until - election + self.random.random_range(0..4 * election),
            _ => now + self.random.random_range(0..2 * election),
        };
        self.inject_random(until)
    }

    fn inject_random(&mut self, until: Nanos) -> anyhow::Result<()> {
        let Ok((fault, _)) = self.plan.faults.choose_weighted(&mut self.random, |(_, weight)| *weight) else {
            return Ok(());
        };
        let fault = *fault;
        let ids: Vec<Id> = self.hosts.keys().copied().collect();
        // The leader has the most to lose.
        let leader = self.leaders().next().filter(|_| fault != Fault::Transfer);
        let leader = leader.filter(|_| self.random.random_bool(0.5));
        let id = leader.unwrap_or_else(|| *ids.choose(&mut self.random).expect("hosts"));
        let is_settled = self.progress.is_settled(&ids, self.now);
        if !self.inject(fault, &ids, id, until)? {
            return Ok(());
        }
        if self.schedule.recent.len() == BURST_MAX as usize {
            self.schedule.recent.pop_front();
        }
        self.schedule.recent.push_back(fault);
        self.schedule.must_succeed = is_settled.then_some(self.now);
        if matches!(
            fault,
            Fault::Reset | Fault::Dial | Fault::Transfer | Fault::Membership | Fault::FinishAdoption
        ) {
            self.progress.disturb(self.now);
        }
        tracing::info!(?fault, "m{id} or all, until {} s", seconds(until));
        self.common.oracle.lock().trace((fault, id));
        *self.report.faults.entry(fault).or_default() += 1;
        Ok(())
    }

    /// Injects this fault; gives false if that is not possible now.
    fn inject(&mut self, fault: Fault, ids: &[Id], id: Id, until: Nanos) -> anyhow::Result<bool> {
        let is_up = self.hosts[&id].is_up();
        match fault {
            Fault::Kill | Fault::PowerCut | Fault::Stop | Fault::Pause | Fault::SlowDisk if !is_up => {
                return Ok(false);
            }
            Fault::Messages | Fault::FinishAdoption if self.common.oracle.lock().is_native => {
                return Ok(false);
            }
            Fault::FinishAdoption => return Ok(self.send_own(id, Ask::FinishAdoption)),
            Fault::Kill => self.kill(id, until)?,
            Fault::Damage => self.schedule.events.push((self.now, id, Event::Damaged)),
            Fault::DamagedState => {
                self.schedule.damages_states_until = until;
                return self.damage_state(id);
            }
            Fault::KillLeader => {
                let Some((_, leader)) = self.last_leader else { return Ok(false) };
                let mut at = self.now;
                if self.random.random_bool(0.5) {
                    self.narrow(leader, ids);
                    at += self.random.random_range(0..2 * self.plan.election);
                }
                self.schedule.events.push((at, leader, Event::LeaderKilled(until)));
            }
            Fault::PowerCut => match self.random.random_bool(0.5) {
                true => self.crash(id, Death::PowerCut)?,
                false => {
                    let after = self.random.random_range(0..30);
                    self.host(id).arm(after);
                    self.schedule.events.push((self.now + SECOND, id, Event::PowerFails));
                }
            },
            Fault::Blackout => {
                for id in ids {
                    self.crash(*id, Death::PowerCut)?;
                }
            }
            Fault::Stop => self.host(id).stop(),
            Fault::Pause => self.host(id).paused_until = until,
            Fault::SlowDisk => {
                let longest = [50, 500, 3_000, 30_000][self.random.random_range(0..4)] * MS;
                let longest = longest.min(until - self.now);
                self.slow_disk(id, longest / 5, longest, until);
            }
            Fault::SlowSyncs => {
                let all = self.random.random_bool(0.6);
                let time = self.random_delay();
                for id in ids {
                    if all || self.random.random_bool(0.5) {
                        self.slow_disk(*id, time * 9 / 10, time, until);
                    }
                }
            }
            Fault::Drift => {
                self.host(id).rate = self.random.random_range(0.8..FASTEST);
                self.schedule.events.push((until + 10 * SECOND, id, Event::ClockRecovers));
            }
            Fault::Transfer => {
                let Some(leader) = self.leaders().find(|leader| *leader != id) else { return Ok(false) };
                let Some(member) = self.hosts[&leader].member(self.now) else { return Ok(false) };
                let (term, _) = member.node.raft().role();
                let votes = member.node.raft().voters().contains(&id);
                return Ok(votes && self.send_own(leader, Ask::Transfer { term, to: id }));
            }
            Fault::Membership => return Ok(self.change_membership(id, until)),
            Fault::Flush => {
                let Some(member) = self.hosts[&id].member(self.now) else { return Ok(false) };
                member.node.reader().flush()?;
            }
            Fault::Idle => self.schedule.idle = (until, self.random.random_range(-0.2..0.2_f64).max(0.0)),
            _ if ids.len() == 1 => return Ok(false),
            Fault::Narrow => self.narrow(id, ids),
            Fault::Reset => {
                self.common.net.reset_some(0.5);
            }
            Fault::Partition
            | Fault::OneWay
            | Fault::Dial
            | Fault::Ring
            | Fault::PartialPartition
            | Fault::FallBehind
            | Fault::SlowLinks
            | Fault::Distance
            | Fault::Messages
            | Fault::Lag => self.inject_into_links(fault, ids, id, until),
        }
        Ok(true)
    }

    fn inject_into_links(&mut self, fault: Fault, ids: &[Id], id: Id, until: Nanos) {
        let net = self.common.net.clone();
        self.schedule.heal_at = until;
        match fault {
            Fault::Partition => {
                let side: BTreeSet<Id> = match self.random.random_bool(0.5) {
                    true => [id].into(),
                    false => ids.iter().copied().filter(|_| self.random.random_bool(0.5)).collect(),
                };
                for (a, b) in pairs(ids).filter(|(a, b)| side.contains(a) != side.contains(b)) {
                    net.cut(a, b);
                }
            }
            Fault::OneWay => {
                for other in ids.iter().filter(|other| **other != id && self.random.random_bool(0.7)) {
                    net.cut(id, *other);
                }
            }
            Fault::Dial => {
                let is_only = self.plan.wanted.fault == Some(Fault::Dial) && ids.len() == 3;
                let bits: u64 = if is_only { self.plan.wanted.seed } else { self.random.random() };
                // The leader comes first, so that each seed is another combination around it.
                let mut ids = ids.to_vec();
                ids.sort_by_key(|id| self.last_leader.is_none_or(|(_, leader)| leader != *id));
                let blocked = if bits >> 6 & 1 == 0 { Dial::Refused } else { Dial::Hangs(self.now) };
                for (at, (a, b)) in (0..).zip(pairs(&ids)) {
                    net.set_dial(a, b, if bits.rotate_right(at) & 1 == 1 { blocked } else { Dial::Works });
                }
                if blocked != Dial::Refused {
                    self.schedule.heal_at += 15 * SECOND;
                    self.schedule.fault_at += 15 * SECOND * Nanos::from(self.schedule.burst == 0);
                }
            }
            Fault::Ring => {
                for (a, b) in pairs(ids) {
                    let at = ids.iter().position(|i| *i == a);
                    let to = ids.iter().position(|i| *i == b);
                    let apart = at.unwrap_or(0).abs_diff(to.unwrap_or(0));
                    if apart > 1 && apart < ids.len() - 1 || ids.len() == 3 && apart == 2 {
                        net.cut(a, b);
                    }
                }
            }
            Fault::PartialPartition => {
                // Sometimes a majority without this member keeps all its links, and most others are cut.
                let others: Vec<Id> = ids.iter().copied().filter(|other| *other != id).collect();
                let (spared, chance) =
                    if self.random.random_bool(0.6) { (ids.len() / 2 + 1, 0.65) } else { (0, 0.35) };
                let spared: Vec<Id> = others.sample(&mut self.random, spared).copied().collect();
                for (a, b) in pairs(ids).filter(|(a, b)| a < b && !(spared.contains(a) && spared.contains(b)))
                {
                    if self.random.random_bool(chance) {
                        net.cut(a, b);
                        net.cut(b, a);
                    }
                }
            }
            Fault::FallBehind => {
                for (a, b) in pairs(ids).filter(|(a, b)| *a == id || *b == id) {
                    net.cut(a, b);
                }
                self.schedule.heal_at += 8 * SECOND;
            }
            Fault::SlowLinks => {
                let mut link = self.plan.link;
                link.jitter = self.random.random_range(10..300) * MS;
                link.loss = self.random.random_range(0.0..0.2);
                net.set_link(link);
            }
            Fault::Distance => {
                let alike = self.random.random_bool(0.6);
                let common = self.random_delay();
                let usual = self.plan.link.latency + self.plan.link.jitter;
                for (a, b) in pairs(ids) {
                    let round_trip = if alike { common } else { self.random_delay() };
                    net.change(a, b, |route| route.delay = (round_trip / 2).saturating_sub(usual));
                }
            }
            Fault::Messages => {
                let faults = mixed::late_copies(self.random.random(), LATE_ELECTIONS * self.plan.election);
                simulation::set_late_copies(Some(faults));
                self.schedule.messages_fail_until = Nanos::MAX;
            }
            Fault::Lag => {
                let mut at = self.now;
                for step in 0..self.random.random_range(2..5) {
                    self.schedule.events.push((at, id, Event::Lags { inwards: step % 2 == 0 }));
                    at += self.random.random_range(0..self.plan.election);
                }
            }
            _ => unreachable!("{fault:?} is no fault of links"),
        }
    }

    /// Gives false if the other members might not have all data.
    fn damage_state(&mut self, id: Id) -> anyhow::Result<bool> {
        let has_others = {
            let oracle = self.common.oracle.lock();
            oracle.is_native && oracle.membership.len() >= 3 && oracle.membership.contains_key(&id)
        };
        let member = self.hosts[&id].member(self.now).filter(|member| !member.node.raft().is_mixed());
        let Some(member) = member.filter(|member| member.node.reader().members().len() >= 3) else {
            return Ok(false);
        };
        if !has_others || self.hosts.values().any(|host| host.has_damaged_state) {
            return Ok(false);
        }
        self.host(id).has_damaged_state = true;
        self.progress.disturb(self.now);
        if self.random.random_bool(0.4) {
            member.node.raft().fence().raise(Cause::Damage, &"a simulated bad block");
            return Ok(true);
        }
        member.node.reader().flush()?;
        drop(member);
        self.crash(id, Death::Kill)?;
        let down = self.random.random_range(10..500) * MS;
        self.host(id).boots_at = Some(self.now + down);
        damage::state(&self.hosts[&id].places(), &mut self.random).context("damage a state")?;
        Ok(true)
    }

    fn narrow(&mut self, id: Id, ids: &[Id]) {
        let byte_time = SECOND / self.random.random_range(300..6_000);
        for other in ids {
            self.common.net.change(id, *other, |route| route.byte_time = byte_time);
        }
        let until = self.now + self.random.random_range(2..10) * self.plan.election;
        self.schedule.events.push((until, id, Event::Widens));
    }

    fn kill_leader(&mut self, id: Id, until: Nanos) -> anyhow::Result<()> {
        if self.random.random_bool(0.5) {
            self.schedule.idle = (until, 0.0);
        }
        if self.random.random_bool(0.4) {
            return self.kill(id, until);
        }
        self.schedule.doomed_after = self.last_leader.map(|(term, _)| (term, until));
        self.crash(id, Death::Kill)?;
        let down = self.random.random_range(0..self.plan.election);
        self.host(id).boots_at = Some(self.now + down);
        Ok(())
    }

    /// A round trip or the time of a sync: mostly one that a cluster must bear, otherwise up to four election timeouts.
    fn random_delay(&mut self) -> Nanos {
        let delay_max = self.plan.delay_max();
        match self.random.random_range(0..10) {
            0..2 => delay_max,
            2..8 => self.random.random_range(0..=delay_max),
            _ => self.random.random_range(0..=4 * self.plan.election),
        }
    }

    fn slow_disk(&mut self, id: Id, shortest: Nanos, longest: Nanos, until: Nanos) {
        let slowness = &mut self.host(id).slowness;
        slowness.disk_min = shortest;
        slowness.disk_max = longest;
        self.schedule.events.push((until, id, Event::DiskRecovers));
    }

    /// Kills a process. In a run with lasting faults, it mostly stays down until they end.
    fn kill(&mut self, id: Id, until: Nanos) -> anyhow::Result<()> {
        self.crash(id, Death::Kill)?;
        if self.plan.lasting
            && self.random.random_bool(0.7)
            && let Some(host) = self.hosts.get_mut(&id)
        {
            host.boots_at = Some(until);
        }
        Ok(())
    }

    /// Kills a member at this time, and keeps it down for long.
    pub(super) fn lose_at(&mut self, id: Id, at: Nanos) {
        self.schedule.events.push((at, id, Event::Lost));
    }

    fn host(&mut self, id: Id) -> &mut Host {
        self.hosts.get_mut(&id).expect("it is there")
    }

    /// The members that call themselves the leader.
    pub(super) fn leaders(&self) -> impl Iterator<Item = Id> {
        let leads = |host: &&Host| host.member(self.now).is_some_and(|member| member.node.is_leader());
        self.hosts.values().filter(leads).map(|host| host.id)
    }

    /// Lets the faults of the network end at this time, unless they last longer already.
    pub(super) fn heal_network_at(&mut self, until: Nanos) {
        self.schedule.heal_at = self.schedule.heal_at.max(until);
    }

    fn heal_network(&mut self) {
        self.schedule.heal_at = 0;
        self.schedule.events.retain(|(_, _, event)| !matches!(event, Event::Lags { .. }));
        simulation::set_late_copies(None);
        let last_copy = self.now + LATE_ELECTIONS * self.plan.election;
        self.schedule.messages_fail_until = self.schedule.messages_fail_until.min(last_copy);
        self.common.net.heal();
        self.common.net.set_link(self.plan.link);
    }

    /// Takes the later steps of faults that are due.
    pub(super) fn continue_faults(&mut self) -> anyhow::Result<()> {
        let now = self.now;
        let due: Vec<_> = self.schedule.events.extract_if(.., |(at, _, _)| *at <= now).collect();
        for (_, id, event) in due {
            let Some(host) = self.hosts.get_mut(&id) else { continue };
            match event {
                Event::DiskRecovers => host.slowness = self.plan.slowness,
                Event::ClockRecovers => host.rate = 1.0,
                Event::PowerFails if host.armed => self.crash(id, Death::PowerCut)?,
                Event::PowerFails => {}
                Event::Killed(until) => self.kill(id, until)?,
                Event::Lost => {
                    self.crash(id, Death::Kill)?;
                    self.host(id).boots_at = Some(now + 2 * self.plan.election + self.plan.progress_max());
                }
                Event::LeaderKilled(until) => self.kill_leader(id, until)?,
                Event::Damaged if host.has_recorded_its_log() => {
                    self.crash(id, Death::Kill)?;
                    self.hosts.get_mut(&id).expect("it is there").damage_log(&mut self.random)?;
                }
                Event::Damaged if host.is_up() => self.schedule.events.push((now, id, event)),
                Event::Damaged => {}
                Event::Widens => {
                    for other in self.hosts.keys() {
                        self.common.net.change(id, *other, |route| route.byte_time = 0);
                    }
                }
                Event::Lags { inwards } => {
                    // Without further writes, the late answers are the last ones.
                    if !inwards && self.random.random_bool(0.5) {
                        self.schedule.idle = (now + 4 * self.plan.election, 0.0);
                    }
                    let common = self.random.random_range(0..3 * self.plan.election);
                    for other in self.hosts.keys() {
                        let (from, to) = if inwards { (*other, id) } else { (id, *other) };
                        let delay = common + self.random.random_range(0..self.plan.election);
                        self.common.net.change(from, to, |route| route.delay = delay);
                    }
                }
            }
        }
        Ok(())
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        tracing::info!("the faults are over");
        self.operator = Default::default();
        self.heal_network();
        self.common.net.hurry();
        self.schedule.events.retain_mut(|(at, _, event)| {
            *at = self.now;
            *event == Event::PowerFails
        });
        for host in self.hosts.values_mut() {
            host.slowness = self.plan.slowness;
            host.rate = 1.0;
            host.paused_until = host.paused_until.min(self.now);
            host.boots_at = host.boots_at.map(|at| at.min(self.now));
        }
    }
}

fn pairs(ids: &[Id]) -> impl Iterator<Item = (Id, Id)> {
    ids.iter().flat_map(move |a| ids.iter().map(move |b| (*a, *b))).filter(|(a, b)| a != b)
}
