//! Each rule finds its violation, and accepts the same history if the conditions excuse it.

use std::ops::Range as Span;

use super::*;
use crate::history::{Answer, Conditions, Event, Pair, Put, Range, Role, Run, Seen, Watch};

/// The election timeout. All times in these tests are multiples of it.
const T: Nanos = 1_000_000_000;
const END: u64 = 60;
const REQUESTS: [Call; 4] = [Call::Write, Call::Read, Call::KeepAlive, Call::TimeToLive];

/// A run in which member 0 leads, and each member serves each kind of call once in an election timeout.
struct Story {
    history: History,
    circumstances: Circumstances,
}

impl Story {
    fn new(members: usize) -> Story {
        let mut history =
            History { run: Run { members, duration: END * T, ..Run::default() }, ..History::default() };
        for member in 0..members {
            history.operations.extend((0..END).flat_map(|at| REQUESTS.map(|call| served(member, call, at))));
            let seen = (0..END).map(|at| event(member, at)).collect();
            history.watches.push(Watch { member: Some(member), seen, ..Watch::default() });
        }
        let syncs = vec![Some(0); members];
        let delays = vec![vec![Some(0); members]; members];
        let circumstances = Circumstances {
            election_timeout: T,
            calls: REQUESTS.into_iter().chain([Call::Watch]).collect(),
            conditions: vec![Conditions { since: 0, quorum: members / 2 + 1, syncs, delays }],
            roles: vec![Role { at: 0, member: 0, term: 2, leads: true }],
            stalls: Vec::new(),
        };
        Story { history, circumstances }
    }

    fn fails(mut self, member: usize, calls: &[Call], during: Span<u64>) -> Story {
        for operation in &mut self.history.operations {
            let named = call_of(&operation.action).is_some_and(|call| calls.contains(&call));
            if operation.member == member && named && during.contains(&(operation.invoked / T)) {
                operation.outcome = Outcome::Unknown("timed out".to_owned());
            }
        }
        self
    }

    fn changes(mut self, at: u64, change: impl FnOnce(&mut Conditions)) -> Story {
        let mut conditions =
            Conditions { since: at * T, ..self.circumstances.conditions.last().unwrap().clone() };
        change(&mut conditions);
        self.circumstances.conditions.push(conditions);
        self
    }

    /// Cuts one direction of each of these links for the whole run.
    fn cuts(self, links: &[(usize, usize)]) -> Story {
        self.changes(0, |now| links.iter().for_each(|&(from, to)| now.delays[from][to] = None))
    }

    fn reports(mut self, at: u64, member: usize, term: u64, leads: bool) -> Story {
        self.circumstances.roles.push(Role { at: at * T, member, term, leads });
        self
    }

    fn stalls(mut self, at: u64, length: Nanos) -> Story {
        self.circumstances.stalls.push((at * T, at * T + length));
        self
    }

    fn count(&self, name: &str) -> u64 {
        check(&self.history, &self.circumstances).found.get(name).copied().unwrap_or(0)
    }
}

fn served(member: usize, call: Call, at: u64) -> Operation {
    let (action, body) = match call {
        Call::Write => (Action::Put(Put::default()), Body::Nothing),
        Call::Read | Call::Watch => (Action::Range(Range::default()), Body::Nothing),
        Call::KeepAlive => (Action::LeaseKeepAlive { id: 1 }, Body::Lease { id: 1, ttl: 9 }),
        Call::TimeToLive => (Action::LeaseTimeToLive { id: 1 }, Body::Lease { id: 1, ttl: 9 }),
    };
    let outcome = Outcome::Done(Answer { revision: at as i64, body });
    Operation { client: 0, member, invoked: at * T, returned: at * T + 1, action, outcome, token: None }
}

fn event(member: usize, at: u64) -> Seen {
    let event =
        Event { deleted: false, pair: Pair { modified: at as i64, ..Pair::default() }, previous: None };
    Seen { at: at * T + 2, member, revision: at as i64, what: Notice::Events(vec![event]) }
}

/// Member 1 of three serves no read in this time.
fn without_reads(during: Span<u64>) -> Story {
    Story::new(3).fails(1, &[Call::Read], during)
}

#[test]
fn a_cluster_that_serves_has_no_anomalies() {
    let Story { history, circumstances } = Story::new(3);
    let check = check(&history, &circumstances);
    assert_eq!(check.anomalies, []);
    assert_eq!(check.looked_at["seconds of members in healthy majorities"], 3 * END);
    assert_eq!(check.looked_at["calls under a settled leader"], 3 * 4 * 50);
}

#[test]
fn each_kind_of_call_must_succeed_within_the_bound() {
    for call in REQUESTS {
        for (during, found) in [(20..39, 0), (20..40, 1), (0..25, 1), (35..END, 1)] {
            let story = Story::new(3).fails(2, &[call], during.clone());
            assert_eq!(story.count("no-progress"), found, "{call} {during:?}");
        }
    }
}

#[test]
fn a_client_without_any_call_or_lease_has_no_progress() {
    let mut story = Story::new(1);
    story.history.operations.retain(|operation| call_of(&operation.action) != Some(Call::Read));
    assert_eq!(story.count("no-progress"), 1);
    for operation in &mut story.history.operations {
        if let Outcome::Done(Answer { body: Body::Lease { ttl, .. }, .. }) = &mut operation.outcome {
            *ttl = 0;
        }
    }
    assert_eq!(story.count("no-progress"), 3);
}

#[test]
fn a_run_without_writes_needs_only_the_other_calls() {
    let mut story = without_reads(10..50);
    story.history.operations.retain(|operation| call_of(&operation.action) != Some(Call::Write));
    story.circumstances.calls = vec![Call::Read, Call::KeepAlive, Call::TimeToLive];
    assert_eq!(story.count("no-progress"), 1);
}

#[test]
fn a_watcher_must_get_each_event_within_the_bound() {
    let with = |change: &dyn Fn(&mut Vec<Seen>)| {
        let mut story = Story::new(3);
        change(&mut story.history.watches[1].seen);
        story.count("no-progress")
    };
    assert_eq!(with(&|seen| seen.truncate(30)), 1);
    // The watcher gets events all the time, but falls further and further behind.
    assert_eq!(with(&|seen| seen.iter_mut().for_each(|seen| seen.at *= 2)), 1);
    assert_eq!(with(&|seen| seen.iter_mut().for_each(|seen| seen.at += 15 * T)), 0);
    let cancelled = |seen: &mut Vec<Seen>| {
        seen.truncate(30);
        seen[29].what = Notice::Cancelled { reason: String::new(), compacted: 35 };
    };
    assert_eq!(with(&cancelled), 0);
}

#[test]
fn the_limits_are_half_an_election_timeout() {
    for (time, found) in [(Some(T / 2), 1), (Some(T / 2 + 2), 0), (None, 0)] {
        let disk = without_reads(0..END).changes(0, |now| now.syncs[1] = time);
        assert_eq!(disk.count("no-progress"), found, "a sync of {time:?}");
        let links = without_reads(0..END).changes(0, |now| {
            for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1)] {
                now.delays[from][to] = time.map(|time| time / 2);
            }
        });
        assert_eq!(links.count("no-progress"), found, "round trips of {time:?}");
    }
}

#[test]
fn a_majority_must_be_connected_pairwise() {
    let chain = [(0, 2), (0, 3), (0, 4), (1, 3), (1, 4), (2, 4)];
    assert_eq!(Story::new(5).cuts(&chain).fails(1, &REQUESTS, 0..END).count("no-progress"), 0);
    assert_eq!(Story::new(5).cuts(&chain[1..]).fails(1, &REQUESTS, 0..END).count("no-progress"), 4);
}

#[test]
fn only_a_change_across_the_limit_starts_the_bound_again() {
    let delayed = |delay| without_reads(15..45).changes(30, |now| now.delays[0][2] = Some(delay));
    assert_eq!(delayed(T / 4).count("no-progress"), 1);
    assert_eq!(delayed(T).count("no-progress"), 0);
    let unknown = without_reads(15..END)
        .changes(20, |now| *now = Conditions { since: 20 * T, ..Conditions::default() });
    assert_eq!(unknown.count("no-progress"), 0);
}

#[test]
fn a_leader_out_of_reach_excuses_a_member_only_while_it_serves() {
    let cut_off = || without_reads(0..END).cuts(&[(0, 1)]);
    assert_eq!(cut_off().count("no-progress"), 0);
    assert_eq!(cut_off().fails(0, &[Call::Read], 30..END).count("no-progress"), 2);
    // Member 0 serves as a follower of a leader that member 1 reaches.
    assert_eq!(cut_off().reports(5, 0, 3, false).reports(5, 2, 3, true).count("no-progress"), 1);
    // A leader with a slow disk is not out of reach.
    assert_eq!(without_reads(0..END).changes(0, |now| now.syncs[0] = None).count("no-progress"), 1);
}

#[test]
fn no_call_fails_under_a_settled_leader() {
    assert_eq!(without_reads(30..31).count("failed-call"), 1);
    assert_eq!(without_reads(5..6).count("failed-call"), 0);
    assert_eq!(without_reads(30..31).reports(25, 2, 3, true).count("failed-call"), 0);
    assert_eq!(without_reads(30..31).changes(25, |now| now.syncs[2] = None).count("failed-call"), 0);
    assert_eq!(without_reads(30..31).cuts(&[(1, 0)]).count("failed-call"), 0);
}

#[test]
fn terms_rise_only_with_a_cause() {
    let elects = |story: Story| story.reports(30, 1, 3, false).count("needless-election");
    assert_eq!(elects(Story::new(3)), 1);
    assert_eq!(elects(Story::new(3).cuts(&[(0, 1)])), 1);
    assert_eq!(elects(Story::new(3).cuts(&[(0, 1), (0, 2)])), 0);
    assert_eq!(elects(Story::new(3).changes(0, |now| now.syncs[0] = Some(T))), 0);
    assert_eq!(elects(Story::new(3).changes(25, |now| now.syncs[2] = None)), 0);
    // After the loss of a leader, several terms may pass, and the first winner may lose against a late candidate.
    let dead = Story::new(3).changes(5, |now| now.syncs[0] = None);
    let contested = dead.reports(7, 1, 3, false).reports(17, 1, 4, true).reports(18, 2, 5, true);
    assert_eq!(contested.count("needless-election"), 0);
}

#[test]
fn a_stall_of_the_machine_is_a_cause() {
    let short = without_reads(30..31).reports(32, 1, 3, true).stalls(28, T / 3);
    assert_eq!((short.count("failed-call"), short.count("needless-election")), (0, 0));
    assert_eq!(without_reads(15..45).stalls(30, T / 3).count("no-progress"), 1);
    assert_eq!(without_reads(15..45).stalls(30, T).count("no-progress"), 0);
    assert_eq!(without_reads(15..45).stalls(15, 30 * T).count("no-progress"), 0);
}
