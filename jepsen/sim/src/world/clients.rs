//! The load: clients that send one request after the other, and watchers that follow a member.

use proto::command::command::Op;
use rand::RngExt;
use rand::seq::IndexedRandom;
use server::process::simulated::Member;

use super::{ANSWER_MAX, World};
use crate::client::{self, Answer, Ask, Asked, NO_CLIENT};
use crate::net::Id;
use crate::time::{MS, Nanos};

/// A client with at most one open request.
pub(super) struct Client {
    pub number: u64,
    /// When its current request was sent; `None` if it has none and sends the next one at `at`.
    pub asked: Option<Nanos>,
    pub at: Nanos,
    pub host: Id,
}

impl World<'_> {
    /// Lets clients send their next requests.
    pub(super) fn ask(&mut self) {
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
            let number = client.number;
            let host = client.host;
            let now = self.now;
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
    pub(super) fn send_own(&mut self, host: Id, ask: Ask) -> bool {
        let Some(member) = self.hosts[&host].member(self.now) else { return false };
        let since = self.common.oracle.lock().highest_seen();
        let term = self.last_term();
        self.send(member, Asked { client: NO_CLIENT, number: 0, ask, host, since, term, at: self.now });
        true
    }

    fn last_term(&self) -> u64 {
        self.last_leader.map_or(0, |(term, _)| term)
    }

    /// Moves a watcher now and then, and attaches each watcher without a member to a running one.
    pub(super) fn attach(&mut self) {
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

    /// Remembers granted leases and refused writes.
    pub(super) fn note(&mut self, asked: &Asked, answer: &Answer) {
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
}
