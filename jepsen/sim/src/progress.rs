//! Checks that a cluster makes progress while faults last.
//!
//! A host is healthy if it runs, and its syncs take at most half an election timeout. A link is healthy if its round trip
//! takes at most that long. If a majority of healthy hosts has healthy links among them:
//!
//!  1. Every kind of call succeeds at each of these hosts within [`Plan::progress_max`]. There are two exceptions, as in
//!     etcd: a host without a healthy link to a leader that still serves, and a leader whose links are too narrow.
//!  2. A leader among them stays the leader.
//!
//! The members have no `--strict-reconfig-check`, so a removal may cost the quorum, as in etcd. Here it does so before it is
//! committed. So the first rule needs a majority that outlasts each removal that the operator has asked for.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;

use crate::net::Id;
use crate::plan::Plan;
use crate::time::{Nanos, seconds};

/// A kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// A put.
    Write,
    /// A linearizable read.
    Read,
    /// A keep-alive of a lease.
    KeepAlive,
    /// A request for the time to live of a lease.
    TimeToLive,
}

/// All kinds of calls.
pub const CALLS: [Call; 4] = [Call::Write, Call::Read, Call::KeepAlive, Call::TimeToLive];

/// The healthy hosts and links, and the last successful calls.
pub struct Progress {
    time_max: Nanos,
    /// Since when each link is healthy, with the lower id first. A link from a host to itself stands for the host.
    healthy_since: BTreeMap<(Id, Id), Nanos>,
    /// When a call last succeeded, or did not have to.
    served: BTreeMap<(Id, Call), Nanos>,
    /// The last event that may cause an election although hosts and links are healthy.
    disturbed: Nanos,
    /// The members whose removal the operator has asked for.
    leaving: BTreeSet<Id>,
}

impl Progress {
    /// Starts without any healthy host.
    pub fn new(plan: &Plan) -> Self {
        let time_max = plan.progress_max();
        Self {
            time_max,
            healthy_since: BTreeMap::new(),
            served: BTreeMap::new(),
            disturbed: 0,
            leaving: BTreeSet::new(),
        }
    }

    /// Records whether a link is healthy now. With `a == b`: whether the host is.
    pub fn set_healthy(&mut self, a: Id, b: Id, healthy: bool, now: Nanos) {
        if healthy {
            self.healthy_since.entry(link(a, b)).or_insert(now);
        } else {
            self.healthy_since.remove(&link(a, b));
        }
    }

    /// Records an event that may cause an election.
    pub fn disturb(&mut self, now: Nanos) {
        self.disturbed = now;
    }

    /// Records that the operator has asked to remove a member.
    pub fn may_leave(&mut self, id: Id) {
        self.leaving.insert(id);
    }

    /// Records that a call has succeeded at a host, or that no client wants to make it.
    pub fn served(&mut self, host: Id, call: Call, now: Nanos) {
        self.served.insert((host, call), now);
    }

    /// Checks the first rule. `leaders` are the hosts that call themselves the leader.
    pub fn check_calls(&mut self, members: &[Id], leaders: &[Id], now: Nanos) -> anyhow::Result<()> {
        for leader in leaders {
            for call in CALLS {
                let Some(&at) = self.served.get(&(*leader, call)) else { continue };
                for host in
                    members.iter().filter(|host| !self.healthy_since.contains_key(&link(**host, *leader)))
                {
                    let served = self.served.entry((*host, call)).or_default();
                    *served = at.max(*served);
                }
            }
        }
        let outlasts_removals = |majority: &Vec<Id>| {
            let has_spare_member = 2 * (majority.len() - 1) > members.len() - 1;
            has_spare_member || majority.iter().all(|id| !self.leaving.contains(id))
        };
        for majority in majorities(members).filter(outlasts_removals) {
            let Some(since) = self.healthy_since(&majority) else { continue };
            for (host, call) in majority.iter().flat_map(|host| CALLS.map(|call| (*host, call))) {
                let waited = now - since.max(self.served.get(&(host, call)).copied().unwrap_or(0));
                if waited > self.time_max {
                    bail!(
                        "no progress: no {call:?} has succeeded at m{host} for {:.1} s, in the healthy majority {majority:?}",
                        seconds(waited)
                    );
                }
            }
        }
        Ok(())
    }

    /// Whether nothing explains the end of this leader's term. Without pre-votes, any member can end it.
    pub fn must_stay(&self, leader: Id, members: &[Id], pre_vote: bool, now: Nanos) -> bool {
        let around = |majority: &Vec<Id>| majority.contains(&leader) && (pre_vote || majority == members);
        majorities(members).filter(around).any(|majority| self.is_settled(&majority, now))
    }

    /// Returns true if the hosts have been healthy and undisturbed for long enough to recover.
    pub fn is_settled(&self, hosts: &[Id], now: Nanos) -> bool {
        self.healthy_since(hosts).is_some_and(|since| now - since.max(self.disturbed) > self.time_max)
    }

    /// Since when these hosts and all links among them are healthy.
    pub fn healthy_since(&self, hosts: &[Id]) -> Option<Nanos> {
        let mut links = hosts.iter().flat_map(|a| hosts.iter().map(|b| link(*a, *b)));
        links.try_fold(0, |latest, link| Some(latest.max(*self.healthy_since.get(&link)?)))
    }
}

fn link(a: Id, b: Id) -> (Id, Id) {
    (a.min(b), a.max(b))
}

fn majorities(members: &[Id]) -> impl Iterator<Item = Vec<Id>> {
    let subset = |bits: u32| members.iter().zip(0..).filter(move |(_, at)| bits >> at & 1 == 1);
    let subsets = (0..1 << members.len()).filter(|bits: &u32| 2 * bits.count_ones() as usize > members.len());
    subsets.map(move |bits| subset(bits).map(|(id, _)| *id).collect())
}
