//! The list of events on the page: elections, changes of the members, their silence, alarms and repairs.
//!
//! The member compares its view of the cluster with that of a second ago. So the list begins at the member's start, and
//! lacks a change that was undone within the same second.

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use base::clock::unix_time;
use node::Node;
use numbering::EtcdTerm;
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use serde::Serialize;

/// The pause between two comparisons.
const PAUSE: Duration = Duration::from_secs(1);
/// The number of events in the list. A further event replaces the oldest one.
const EVENTS_MAX: usize = 50;

/// A change in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Event {
    unix_seconds: u64,
    kind: Kind,
    text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Election,
    Member,
    Alarm,
    Repair,
}

/// Adds the repairs that the members report to a list of events. They outlast restarts.
pub fn with_repairs(mut events: Vec<Event>, members: &[diagnosis::Member]) -> Vec<Event> {
    for member in members {
        events.extend(member.health.value().into_iter().flat_map(|health| &health.repairs).map(|repair| {
            Event {
                unix_seconds: repair.unix_seconds,
                kind: Kind::Repair,
                text: diagnosis::describe_repair(member, repair),
            }
        }));
    }
    events.sort_by_key(|event| std::cmp::Reverse(event.unix_seconds));
    events
}

/// The last events, the newest first.
#[derive(Default)]
pub struct Events(Mutex<VecDeque<Event>>);

impl Events {
    /// Records the events of a member.
    pub async fn observe(&self, node: &Node) -> Infallible {
        let mut before = Seen { members: node.reader().members(), ..Seen::default() };
        self.add(Kind::Member, "This member started".to_owned());
        loop {
            let now = Seen::by(node);
            now.changes_since(&before).into_iter().for_each(|(kind, text)| self.add(kind, text));
            before = now;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// The events, the newest first.
    pub fn list(&self) -> Vec<Event> {
        self.0.lock().iter().cloned().collect()
    }

    fn add(&self, kind: Kind, text: String) {
        let mut events = self.0.lock();
        events.truncate(EVENTS_MAX - 1);
        events.push_front(Event { unix_seconds: unix_time().as_secs(), kind, text });
    }
}

/// The cluster as this member sees it at one moment.
#[derive(Debug, Clone, Default)]
struct Seen {
    /// 0: no leader is known.
    leader: u64,
    term: EtcdTerm,
    members: Vec<pb::Member>,
    alarms: Vec<pb::AlarmMember>,
    /// The members that do not answer this one.
    silent: BTreeSet<u64>,
}

impl Seen {
    fn by(node: &Node) -> Self {
        let status = node.status();
        let reader = node.reader();
        // One failed probe is no event.
        let shortest = 2 * node.settings().timeouts.election.max(PAUSE);
        let silent = node.raft().silent_peers().into_iter().filter(|(_, silence)| *silence >= shortest);
        Self {
            leader: status.leader,
            term: status.term,
            members: reader.members(),
            alarms: reader.alarms(),
            silent: silent.map(|(id, _)| id).collect(),
        }
    }

    fn changes_since(&self, before: &Self) -> Vec<(Kind, String)> {
        let mut changes = Vec::new();
        for member in &self.members {
            let change = match before.member(member.id) {
                None if !has_started(member) && member.is_learner => "was added as a learner",
                None if !has_started(member) => "was added",
                Some(old) if old.is_learner && !member.is_learner => "was promoted to a voter",
                Some(old) if old.peer_ur_ls != member.peer_ur_ls => "has new peer URLs",
                Some(old) if has_started(old) || !has_started(member) => continue,
                _ if member.is_learner => "joined as a learner",
                _ => "joined",
            };
            changes.push((Kind::Member, format!("{} {change}", self.name(member.id))));
        }
        for member in before.members.iter().filter(|member| self.member(member.id).is_none()) {
            changes.push((Kind::Member, format!("{} was removed", before.name(member.id))));
        }
        for (with, without, change) in [(self, before, "does not answer"), (before, self, "answers again")] {
            let has_run =
                |id: &&u64| before.member(**id).is_some_and(has_started) && self.member(**id).is_some();
            for id in with.silent.difference(&without.silent).filter(has_run) {
                changes.push((Kind::Member, format!("{} {change}", self.name(*id))));
            }
        }
        if self.leader != 0 && (self.leader, self.term) != (before.leader, before.term) {
            changes.push((Kind::Election, format!("{} leads in term {}", self.name(self.leader), self.term)));
        } else if self.leader == 0 && before.leader != 0 {
            changes.push((
                Kind::Election,
                format!("{} no longer leads: no leader is known", before.name(before.leader)),
            ));
        }
        for (with, without, change) in [(self, before, "raised"), (before, self, "disarmed")] {
            for alarm in with.alarms.iter().filter(|alarm| !without.alarms.contains(alarm)) {
                let kind = alarm.alarm().as_str_name();
                let member = with.name(alarm.member_id);
                changes.push((Kind::Alarm, format!("The alarm {kind} of {member} was {change}")));
            }
        }
        changes
    }

    fn member(&self, id: u64) -> Option<&pb::Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The member's name, or its id until it has started.
    fn name(&self, id: u64) -> String {
        let named = self.member(id).filter(|member| !member.name.is_empty());
        named.map_or_else(|| format!("{id:x}"), |member| diagnosis::text::printable(&member.name))
    }
}

/// A member publishes its client URLs at its first start.
fn has_started(member: &pb::Member) -> bool {
    !member.client_ur_ls.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_one_event() {
        let member = |id, name: &str, is_learner| pb::Member {
            id,
            name: name.into(),
            client_ur_ls: (!name.is_empty()).then(|| format!("http://{name}")).into_iter().collect(),
            is_learner,
            ..Default::default()
        };
        let mut seen = Seen { members: vec![member(1, "a", false)], ..Seen::default() };
        let mut step = |change: &dyn Fn(&mut Seen)| {
            let before = seen.clone();
            change(&mut seen);
            seen.changes_since(&before).into_iter().map(|(_, text)| text).collect::<Vec<_>>().join("; ")
        };
        let alarm = pb::AlarmMember { member_id: 1, alarm: pb::AlarmType::Nospace.into() };
        assert_eq!(step(&|seen| (seen.leader, seen.term) = (1, EtcdTerm::new(2))), "a leads in term 2");
        assert_eq!(step(&|_| {}), "");
        assert_eq!(step(&|seen| seen.members.push(member(0xb2, "", true))), "b2 was added as a learner");
        assert_eq!(step(&|_| {}), "");
        assert_eq!(step(&|seen| seen.members[1] = member(0xb2, "b", true)), "b joined as a learner");
        assert_eq!(step(&|seen| seen.members[1].is_learner = false), "b was promoted to a voter");
        assert_eq!(step(&|seen| seen.silent = [0xb2].into()), "b does not answer");
        assert_eq!(step(&|_| {}), "");
        assert_eq!(step(&|seen| seen.silent.clear()), "b answers again");
        assert_eq!(step(&|seen| seen.alarms.push(alarm)), "The alarm NOSPACE of a was raised");
        assert_eq!(step(&|seen| seen.alarms.clear()), "The alarm NOSPACE of a was disarmed");
        assert_eq!(step(&|seen| seen.term = EtcdTerm::new(3)), "a leads in term 3");
        assert_eq!(step(&|seen| seen.leader = 0), "a no longer leads: no leader is known");
        assert_eq!(step(&|seen| drop(seen.members.pop())), "b was removed");
    }

    #[test]
    fn only_the_newest_events_are_kept() {
        let events = Events::default();
        (0..=EVENTS_MAX).for_each(|number| events.add(Kind::Alarm, number.to_string()));
        let list = events.list();
        assert_eq!((list.len(), &list[0].text), (EVENTS_MAX, &EVENTS_MAX.to_string()));
    }
}
