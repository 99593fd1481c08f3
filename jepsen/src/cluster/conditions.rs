//! Slows down links and disks, and records the state of the cluster for the checker of progress.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::Cluster;
use crate::history::Conditions;
use crate::net::{CLIENTS, Link};
use crate::stopwatch::nanos;

impl Cluster {
    /// `--election-timeout` of the members.
    pub fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    /// All pairs of members, each once.
    pub fn pairs(&self) -> Vec<(usize, usize)> {
        let all = self.all();
        all.iter().flat_map(|&a| all.iter().filter(move |&&b| a < b).map(move |&b| (a, b))).collect()
    }

    /// Gives all links between members this round trip, and all disks this time for a sync.
    pub fn slow_down(&self, round_trip: Duration, sync_time: Duration) -> Result<()> {
        for (a, b) in self.pairs() {
            self.set_link(a, b, Link::delayed(round_trip / 2))?;
            self.set_link(b, a, Link::delayed(round_trip / 2))?;
        }
        self.all().into_iter().try_for_each(|at| self.with_disk(at, |disk| disk.set_sync_time(sync_time)))
    }

    /// Records the present state of members, disks and links.
    pub fn note_conditions(&mut self) {
        let awake = self.awake();
        let numbers = 0..self.inner.len();
        let links = self.links().clone();
        let link = |from, to| links.get(&(from, to)).copied().unwrap_or_default();
        let sync = |at: usize| {
            let reachable = [link(CLIENTS, at), link(at, CLIENTS)] == [Link::default(); 2];
            let time = self.with_disk(at, |disk| disk.sync_time()).unwrap_or(Some(Duration::ZERO));
            time.filter(|_| reachable && awake.contains(&at)).map(nanos)
        };
        let delays = |from| numbers.clone().map(|to| link(from, to).delay_max().map(nanos)).collect();
        let conditions = Conditions {
            since: 0,
            quorum: self.len() / 2 + 1,
            syncs: numbers.clone().map(sync).collect(),
            delays: numbers.clone().map(delays).collect(),
        };
        self.conditions.push((Instant::now(), conditions));
    }

    /// Records that [`Conditions`] cannot describe the cluster from now on. No member must serve then.
    pub fn note_unknown_conditions(&mut self) {
        self.conditions.push((Instant::now(), Conditions::default()));
    }

    /// All recorded conditions, with times that count from `start`.
    pub fn conditions(&self, start: Instant) -> Vec<Conditions> {
        let timed = |(at, conditions): &(Instant, Conditions)| Conditions {
            since: nanos(at.saturating_duration_since(start)),
            ..conditions.clone()
        };
        self.conditions.iter().map(timed).collect()
    }
}
