//! An operator who changes the members. Half of the requests are abandoned, and then repeated at any member.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IteratorRandom;

use super::World;
use crate::client::Ask;
use crate::members::{Change, Listed};
use crate::net::Id;
use crate::time::Nanos;

#[derive(Default)]
pub(super) struct Operator {
    /// The number of URLs that requests have named.
    urls: u64,
    /// The abandoned requests, and when each is repeated.
    repeats: Vec<(Nanos, Change)>,
    /// A member that is added now starts at this time.
    pub starts_at: Nanos,
}

impl World<'_> {
    /// Sends a request, which may concern the member `id`. Its effects on machines and links last until that time.
    pub(super) fn change_membership(&mut self, id: Id, until: Nanos) -> bool {
        let Some(leader) = self.leaders().next() else { return false };
        let Some(change) = self.choose_change(id, until) else { return false };
        if let Change::Remove(id) = change {
            self.progress.may_leave(id);
        }
        let patience_max = [self.plan.link.latency, self.plan.election][self.random.random_range(0..2)];
        let patience = self.random.random_bool(0.5).then(|| self.random.random_range(0..4 * patience_max));
        self.operator.repeats.extend(patience.map(|patience| (self.now + patience, change.clone())));
        self.send_own(leader, Ask::Change(change, patience.map(Duration::from_nanos)))
    }

    /// Sends the abandoned requests again that are due.
    pub(super) fn repeat_changes(&mut self) {
        let now = self.now;
        let due: Vec<_> = self.operator.repeats.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, change) in due {
            let host = *self.hosts.keys().choose(&mut self.random).expect("hosts");
            self.progress.disturb(now);
            self.send_own(host, Ask::Change(change, None));
        }
    }

    /// In every fourth replacement, a second voter is lost before the new one starts. The new one is then needed for a quorum.
    pub(super) fn disturb_replacement(&mut self, new: Id) {
        let voters = self.common.oracle.lock().voters();
        let is_replacement = voters.len() == self.founders.len() && voters.contains(&new);
        // etcd's protocol has no delayed vote. A damaged state may need each of the others.
        let is_possible = !self.hosts[&new].mixed && self.hosts.values().all(|host| !host.has_damaged_state);
        if !is_replacement || !is_possible || self.operator.urls % 4 != 1 {
            return;
        }
        let Some(&second) = voters.iter().filter(|id| **id != new).choose(&mut self.random) else { return };
        self.lose_at(second, self.now + self.plan.election);
        self.hosts.get_mut(&new).expect("it is there").boots_at = Some(self.now + 2 * self.plan.election);
    }

    /// The cluster keeps about its first size: it may have one member more, or one voter less.
    fn choose_change(&mut self, id: Id, until: Nanos) -> Option<Change> {
        let (members, voters, is_native) = {
            let oracle = self.common.oracle.lock();
            (oracle.membership.clone(), oracle.voters().len(), oracle.is_native)
        };
        let is_learner = members.get(&id)?.is_learner;
        // A damaged state may need each of the others.
        let may_go = (is_learner || voters >= self.founders.len().max(2))
            && self.hosts.values().all(|host| !host.has_damaged_state);
        self.operator.urls += 1;
        let url = format!("http://n{}:2380", self.operator.urls);
        Some(match self.random.random_range(0..6) {
            0..4 if is_learner => Change::Promote(id),
            0 if is_native => {
                self.common.net.set_url(&url, id);
                if self.random.random_bool(0.7) {
                    self.common.net.close_url(&url);
                    self.heal_network_at(until);
                }
                Change::Update(id, url)
            }
            0..3 if may_go => Change::Remove(id),
            _ if members.len() <= self.founders.len() => {
                self.operator.starts_at =
                    self.random.random_range(0..2) * self.random.random_range(self.now..=until.max(self.now));
                Change::Add(Listed { url, is_learner: is_native && self.random.random_bool(0.2) })
            }
            _ => may_go.then_some(Change::Remove(id))?,
        })
    }
}
