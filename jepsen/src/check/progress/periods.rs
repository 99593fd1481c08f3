//! Divides a run into periods with the same healthy members and links, and into the reigns of its leaders.

use crate::history::{Circumstances, Conditions, Nanos, Role};

/// A time in which the same members and links are within the limits.
#[derive(Debug)]
pub struct Period {
    pub from: Nanos,
    pub to: Nanos,
    healthy: Healthy,
}

/// The members and links that are within the limits.
#[derive(Debug, PartialEq)]
struct Healthy {
    quorum: usize,
    members: Vec<bool>,
    links: Vec<Vec<bool>>,
}

/// The time from the first report of a leader until the first report of a later term.
#[derive(Debug)]
pub struct Reign {
    pub leader: usize,
    pub term: u64,
    pub from: Nanos,
    pub to: Nanos,
}

/// The periods of a run until `end`. A delay that changes on one side of the limit begins no new period.
pub fn of(circumstances: &Circumstances, end: Nanos) -> Vec<Period> {
    let mut periods: Vec<Period> = Vec::new();
    for conditions in circumstances.conditions.iter().filter(|conditions| conditions.since < end) {
        let healthy = Healthy::of(conditions, circumstances.election_timeout / 2);
        match periods.last_mut() {
            Some(last) if last.healthy == healthy => continue,
            Some(last) => last.to = conditions.since,
            None => {}
        }
        periods.push(Period { from: conditions.since, to: end, healthy });
    }
    periods
}

/// The reigns of all leaders.
pub fn reigns(roles: &[Role]) -> Vec<Reign> {
    let mut reigns: Vec<Reign> = Vec::new();
    for role in roles.iter().filter(|role| role.leads) {
        if reigns.iter().all(|reign| reign.term != role.term) {
            let to = roles.iter().find(|later| later.term > role.term).map_or(Nanos::MAX, |later| later.at);
            reigns.push(Reign { leader: role.member, term: role.term, from: role.at, to });
        }
    }
    reigns
}

impl Period {
    /// Whether the round trip between two members is within the limit.
    pub fn is_linked(&self, a: usize, b: usize) -> bool {
        self.healthy.links[a][b]
    }

    /// Returns true if all of these members belong to the same healthy majority.
    pub fn has_majority_with(&self, these: &[usize]) -> bool {
        let count = self.healthy.members.len();
        (0..1_u32 << count).any(|set| {
            let members = || (0..count).filter(move |at| set >> at & 1 == 1);
            members().count() >= self.healthy.quorum
                && these.iter().all(|at| set >> at & 1 == 1)
                && members().all(|a| self.healthy.members[a] && members().all(|b| self.is_linked(a, b)))
        })
    }
}

impl Healthy {
    fn of(Conditions { quorum, syncs, delays, .. }: &Conditions, limit: Nanos) -> Healthy {
        let link =
            |a: usize, b: usize| delays[a][b].zip(delays[b][a]).is_some_and(|(to, fro)| to + fro <= limit);
        Healthy {
            quorum: *quorum,
            members: syncs.iter().map(|sync| sync.is_some_and(|sync| sync <= limit)).collect(),
            links: (0..syncs.len()).map(|a| (0..syncs.len()).map(|b| link(a, b)).collect()).collect(),
        }
    }
}
