//! Checks that the cluster recovers after the last fault, and describes a cluster that does not.

use rand::seq::IndexedRandom;
use server::process::simulated::Member;

use super::{ANSWER_MAX, World};
use crate::client;
use crate::progress::Call;
use crate::time::Nanos;

impl World<'_> {
    /// Returns true if all members follow one leader and have all entries, and a new write succeeds.
    pub(super) fn has_recovered(&mut self, probe: &mut Option<(u64, Nanos)>) -> bool {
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
            status.leader == leader && leader != 0 && status.applied.get() == decided
        };
        written && members.iter().all(same) && self.watchers.iter().all(|watcher| watcher.has(&oracle))
    }

    /// The state of all members and watchers, for the message of a failure.
    pub(super) fn state_summary(&self) -> String {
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
}
