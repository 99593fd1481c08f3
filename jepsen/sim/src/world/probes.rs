//! Sends every kind of call to every member, and gives the results to the check of [`crate::progress`].

use anyhow::bail;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{COMPARE_EVERY, World};
use crate::client::{self, Answer, Ask, Asked};
use crate::net::Id;
use crate::progress::{CALLS, Call};

impl World<'_> {
    /// Sends each kind of call to each member, a few times in an election timeout. A call that hangs delays no other
    /// one.
    pub(super) fn probe(&mut self) {
        if !self.is_time_for(self.plan.election / 4) {
            return;
        }
        for host in self.hosts.keys().copied().collect::<Vec<_>>() {
            for call in CALLS {
                if call == Call::Write && self.write_share() < 1.0 {
                    self.progress.served(host, call, self.now);
                } else if self.random.random_bool(if call == Call::Read { 1.0 } else { 0.5 }) {
                    let lease = self.leases.choose(&mut self.random).copied().unwrap_or(0);
                    let ask = client::request(call, &mut self.unique, lease);
                    self.send_own(host, ask);
                }
            }
        }
    }

    /// Records a successful call. A transfer or a change of the membership must succeed in a cluster without faults,
    /// unless a transfer for `--leadership` may cross it.
    pub(super) fn check_served(
        &mut self,
        asked: &Asked,
        answer: &Answer,
        members: &[Id],
    ) -> Result<(), String> {
        if !answer.is_failure() {
            if let Some(call) = asked.ask.call() {
                self.progress.served(asked.host, call, self.now);
            }
        } else if matches!(asked.ask, Ask::Transfer { .. } | Ask::Change(..) | Ask::FinishAdoption)
            && !members.iter().any(|member| self.plan.defers(*member, members))
            && self.schedule.must_succeed == Some(asked.at)
            && self.progress.healthy_since(members).is_some_and(|since| since <= asked.at)
        {
            return Err(format!(
                "no progress: {:?} has failed at m{}, in a healthy cluster",
                asked.ask, asked.host
            ));
        }
        Ok(())
    }

    /// Returns true if this host needs a snapshot of a leader that cannot connect to it. In etcd's protocol, a snapshot is a
    /// request of the leader.
    fn is_out_of_reach_for_snapshot(&self, host: Id) -> bool {
        let member = |id| self.hosts[&id].member_even_if_paused();
        self.leaders().filter(|leader| !self.common.net.can_dial(*leader, host)).any(|leader| {
            member(leader).zip(member(host)).is_some_and(|(leader, follower)| {
                let (_, log_end) = follower.node.raft().log_end();
                log_end < leader.node.raft().last_purged().index
            })
        })
    }

    /// Finds the healthy hosts and links, and checks the rules of progress.
    pub(super) fn check_progress(&mut self) -> anyhow::Result<()> {
        let now = self.now;
        let delay_max = self.plan.delay_max();
        let is_native = self.common.oracle.lock().is_native;
        for (a, host) in &self.hosts {
            let can_catch_up = is_native || !self.is_out_of_reach_for_snapshot(*a);
            self.progress.set_healthy(*a, *a, can_catch_up && host.is_healthy(now, delay_max), now);
            for b in self.hosts.keys().filter(|b| *b > a) {
                let healthy =
                    self.common.net.round_trip_max(*a, *b, is_native).is_some_and(|time| time <= delay_max);
                self.progress.set_healthy(*a, *b, healthy && now >= self.schedule.messages_fail_until, now);
            }
        }
        if !self.is_time_for(COMPARE_EVERY) {
            return Ok(());
        }
        let (mut members, leader) = {
            let oracle = self.common.oracle.lock();
            (oracle.voters(), oracle.last_leader())
        };
        if members.is_empty() {
            members.clone_from(&self.founders);
        }
        let before = std::mem::replace(&mut self.last_leader, leader);
        if let Some((term, old)) = before.filter(|_| before != leader)
            && !self.plan.defers(old, &members)
            && self.progress.must_stay(old, &members, self.plan.pre_vote, now)
        {
            bail!(
                "an election without a cause: m{old} led a healthy majority in term {term}; {}",
                self.state_summary()
            );
        }
        let leaders: Vec<Id> = self.leaders().collect();
        // As in etcd, a leader stays if its heartbeats arrive in time, also if its links are too narrow for the writes.
        if leaders.iter().any(|leader| self.common.net.is_narrow(*leader)) {
            for (host, call) in members.iter().flat_map(|host| CALLS.map(|call| (*host, call))) {
                self.progress.served(host, call, now);
            }
        }
        // In etcd's protocol, a member asks for leases only over connections of its own.
        if !is_native {
            let is_blocked =
                |host: &&Id| members.iter().any(|other| !self.common.net.can_dial(**host, *other));
            for (host, call) in members
                .iter()
                .filter(is_blocked)
                .flat_map(|host| [(*host, Call::KeepAlive), (*host, Call::TimeToLive)])
            {
                self.progress.served(host, call, now);
            }
        }
        match self.progress.check_calls(&members, &leaders, now) {
            Ok(()) => Ok(()),
            Err(violation) => bail!("{violation}; {}", self.state_summary()),
        }
    }
}
