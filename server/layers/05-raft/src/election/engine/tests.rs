//! The rules of leadership, one in each row.

use std::collections::BTreeSet;
use std::sync::Arc;

use numbering::LogPosition;

use super::facts::Peer;
use super::*;
use crate::status::leader_end::Evidence;
use crate::transport::probes::Answer;
use crate::types::timeouts::Timeouts;
use crate::types::{Membership, StoredMembership, Vote, new_log_id};

const TERM: u64 = 7;
const LONG: Duration = Duration::from_secs(3);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Member 1 of three, in a healthy cluster with the default timeouts.
struct World {
    engine: Engine,
    facts: Facts,
    /// The peers whose messages no longer arrive.
    silent: BTreeSet<u64>,
}

impl World {
    fn new(leader: u64) -> Self {
        let now = Instant::now();
        let answering = Some((now, Answer { peers_reached: 2, ..Answer::new(now, now, 0) }));
        let peer = Peer { answering, matched: Some(9), has_caught_up: true, ..Peer::default() };
        let members = Membership::new_with_defaults(vec![BTreeSet::from([1, 2, 3])], []);
        let facts = Facts {
            now,
            chance: 0.0,
            me: 1,
            timeouts: Timeouts::default(),
            preference: Preference::default(),
            pre_vote: true,
            probes_test_heartbeats: true,
            members: Arc::new(StoredMembership::new(None, members)),
            leader: Some(leader),
            term: TERM,
            vote: Vote::new_committed(TERM, leader),
            is_storing_vote: false,
            last_log_id: Some(new_log_id(TERM, LogPosition::new(9))),
            heard_at: None,
            leader_end: None,
            longer_logs: 0,
            log_write: Duration::ZERO,
            disk_hangs: false,
            is_fenced: false,
            is_importing: false,
            is_lagging: false,
            is_handing_over: false,
            peers: [(2, peer), (3, peer)].into(),
        };
        let mut world = Self { engine: Engine::new(&facts, false), facts, silent: BTreeSet::new() };
        assert_eq!(world.run(ms(500)), (Some(leader), None));
        world
    }

    fn peer(&mut self, id: u64) -> &mut Peer {
        self.facts.peers.get_mut(&id).expect("a peer")
    }

    fn answer(&mut self, id: u64) -> &mut Answer {
        &mut self.peer(id).answering.as_mut().expect("it answers").1
    }

    fn lose(&mut self, ids: &[u64]) {
        self.silent.extend(ids);
        ids.iter().for_each(|id| self.peer(*id).answering = None);
    }

    /// The leader's process ends, and this member has the evidence.
    fn crash(&mut self) {
        self.lose(&[self.facts.vote.leader_id.voted_for]);
        self.facts.leader_end = Some(Evidence { vote: self.facts.vote, at: self.facts.now });
    }

    /// The other follower asks for a pre-vote, with a log that ends at this position.
    fn ask_pre_vote(&mut self, last: u64) {
        let other = 5 - self.facts.vote.leader_id.voted_for;
        let last_log_id = Some(new_log_id(TERM, LogPosition::new(last)));
        let candidate = Candidate { vote: Vote::new(TERM + 1, other), last_log_id, is_heir: false };
        self.engine.answer_pre_vote(&self.facts, &candidate);
    }

    /// Lets time pass, with the messages of the peers that are not silent.
    fn step(&mut self, time: Duration) -> Output {
        let Self { facts, silent, engine } = self;
        facts.now += time;
        for (id, peer) in facts.peers.iter_mut().filter(|(id, _)| !silent.contains(id)) {
            peer.answering.iter_mut().for_each(|(_, answer)| answer.asked = facts.now);
            peer.accepted_at = Some(facts.now).filter(|_| facts.leader == Some(1));
            facts.heard_at = Some(facts.now).filter(|_| facts.leader == Some(*id)).or(facts.heard_at);
        }
        engine.step(facts)
    }

    /// Steps until the first action, or for this time. Returns the last leader, and the action with its time in ms.
    fn run(&mut self, time: Duration) -> (Option<u64>, Option<(u128, Action)>) {
        let began = self.facts.now;
        let mut pause = Duration::ZERO;
        loop {
            let output = self.step(pause);
            let elapsed = self.facts.now - began;
            if output.action.is_some() || elapsed >= time {
                return (output.leader, output.action.map(|action| (elapsed.as_millis(), action)));
            }
            pause = output.pause;
        }
    }
}

/// The rule, the change of a healthy cluster, the leader afterwards, and the first action within 12 s.
type Row = (&'static str, fn(&mut World), Option<u64>, Option<(u128, Action)>);

fn check(leader: u64, rows: &[Row]) {
    for (rule, change, reported, action) in rows {
        let mut world = World::new(leader);
        change(&mut world);
        assert_eq!(world.run(ms(12_000)), (*reported, *action), "{rule}");
    }
}

const fn campaign(at_ms: u128) -> Option<(u128, Action)> {
    Some((at_ms, Action::Campaign(None)))
}

const fn hand_over(at_ms: u128, heir: u64, reason: Reason) -> Option<(u128, Action)> {
    Some((at_ms, Action::HandOver(heir, reason)))
}

const fn step_down(at_ms: u128, cause: Cause) -> Option<(u128, Action)> {
    Some((at_ms, Action::StepDown { term: TERM + 1, campaigns: true, cause }))
}

#[test]
#[rustfmt::skip]
fn a_follower_campaigns_in_its_turn_and_reports_a_leader_that_it_can_use() {
    check(3, &[
        ("it stays with a leader that it hears", |_| {}, Some(3), None),
        ("the voter after the lost leader comes first", |w| w.lose(&[3]), Some(3), campaign(1_000)),
        ("a preferred voter comes before it", |w| { w.lose(&[3]); w.answer(2).preference = Preference(1) }, Some(3), campaign(1_100)),
        ("a slow link lengthens that voter's turn", |w| { w.lose(&[3]); w.answer(2).preference = Preference(1); w.answer(2).round_trip = ms(400) }, Some(3), campaign(1_500)),
        ("with `never`, the others get a second attempt", |w| { w.lose(&[3]); w.facts.preference = Preference::NEVER }, None, campaign(3_100)),
        ("so they do beside a fenced member", |w| { w.lose(&[3]); w.facts.is_fenced = true }, None, campaign(3_100)),
        ("and beside one that stops", |w| { w.lose(&[3]); w.engine.stop_begins(w.facts.now) }, None, campaign(3_100)),
        ("it does not campaign without a quorum", |w| w.lose(&[2, 3]), None, None),
        ("nor with one that is too far", |w| { w.lose(&[3]); w.answer(2).round_trip = ms(1_500) }, None, None),
        ("a peer's own connection counts", |w| { w.lose(&[2, 3]); w.peer(2).has_stream = true }, Some(3), campaign(1_000)),
        ("it does not campaign while its disk hangs", |w| { w.lose(&[3]); w.facts.disk_hangs = true }, None, None),
        ("nor while it stores a vote", |w| { w.lose(&[3]); w.facts.is_storing_vote = true }, None, None),
        ("after a refusal for a short log, it skips a turn", |w| { w.lose(&[3]); w.facts.longer_logs = 1 }, None, campaign(2_000)),
        ("a candidate that has its vote gets more time", |w| { w.lose(&[3]); (w.facts.leader, w.facts.vote) = (None, Vote::new(9, 2)) }, None, campaign(1_200)),
        ("without pre-votes, it passes the term of a refused candidate", |w| { w.lose(&[3]); w.facts.pre_vote = false; w.engine.asked_in(9) }, Some(3), Some((1_000, Action::Campaign(Some(9))))),
        ("a suspension counts as one step", |w| { w.lose(&[3]); w.step(ms(60_000)); }, None, campaign(750)),
        ("it reports no leader if only its own disk hangs", |w| w.facts.disk_hangs = true, None, None),
        ("but does if another one hangs too", |w| { w.facts.disk_hangs = true; w.answer(2).log_write = LONG }, Some(3), None),
        ("it reports no leader that it cannot call", |w| w.peer(3).is_undialable = true, None, None),
        ("unless the leader's connection carries its calls", |w| { w.peer(3).is_undialable = true; w.peer(3).has_stream = true }, Some(3), None),
    ]);
}

#[test]
#[rustfmt::skip]
fn a_follower_with_evidence_of_a_crash_takes_one_quick_turn() {
    fn use_turn(w: &mut World) {
        w.crash();
        w.step(ms(0));
        w.step(ms(10));
    }
    check(3, &[
        ("the first voter campaigns at once, and still reports the leader", World::crash, Some(3), campaign(0)),
        ("it repeats that", |w| { w.crash(); w.step(ms(0)); }, Some(3), campaign(10)),
        ("but only once", use_turn, Some(3), campaign(990)),
        ("also if it checks the leader again", |w| { use_turn(w); w.crash() }, Some(3), campaign(990)),
        ("it takes another turn after it has refused a shorter log", |w| { use_turn(w); w.ask_pre_vote(8) }, Some(3), campaign(0)),
        ("but not without evidence", |w| w.ask_pre_vote(8), Some(3), None),
        ("a message of the leader voids the evidence", |w| { w.crash(); w.silent.clear(); w.facts.now += ms(1) }, Some(3), None),
        ("so does a new term of that leader", |w| { w.crash(); w.facts.vote = Vote::new_committed(TERM + 2, 3) }, Some(3), campaign(1_000)),
        ("a member with `never` takes no quick turn", |w| { w.crash(); w.facts.preference = Preference::NEVER }, None, campaign(3_100)),
        ("nor does one without a quorum", |w| { w.crash(); w.lose(&[2]) }, None, None),
    ]);
    check(2, &[
        ("the second voter leaves the first one its turn", World::crash, Some(2), campaign(30)),
        ("a slow link lengthens that turn", |w| { w.crash(); w.answer(3).round_trip = ms(100) }, Some(2), campaign(230)),
        ("it does not wait for a voter with a shorter log", |w| { w.crash(); w.step(ms(0)); w.ask_pre_vote(8) }, Some(2), campaign(0)),
        ("it gives way to a late candidate", |w| { w.crash(); w.step(ms(0)); w.step(ms(29)); w.ask_pre_vote(9) }, Some(2), campaign(30)),
    ]);
}

#[test]
#[rustfmt::skip]
fn a_leader_gives_way_only_to_a_better_one() {
    use Reason::{DiskHangs, Fenced, Importing, Preferred, Stopping, Unreachable};
    fn close_port(w: &mut World, ids: &[u64]) {
        ids.iter().for_each(|id| w.answer(*id).cannot_call_back = true);
    }
    fn elect_again(w: &mut World) {
        w.facts.term = TERM + 2;
        w.facts.vote = Vote::new_committed(TERM + 2, 1);
        w.facts.now += ms(1);
    }
    check(1, &[
        ("it leads a healthy cluster", |_| {}, Some(1), None),
        ("and a bare quorum", |w| w.lose(&[3]), Some(1), None),
        ("without a quorum, it reports no leader", |w| w.lose(&[2, 3]), None, None),
        ("it hands over if only its disk hangs", |w| w.facts.disk_hangs = true, Some(1), hand_over(0, 3, DiskHangs)),
        ("to the voter with the most entries", |w| { w.facts.disk_hangs = true; w.peer(2).matched = Some(10) }, Some(1), hand_over(0, 2, DiskHangs)),
        ("but not if another disk is slow too", |w| { w.facts.disk_hangs = true; w.answer(2).log_write = LONG / 2 }, Some(1), None),
        ("one transfer runs at a time", |w| { w.facts.disk_hangs = true; w.facts.is_handing_over = true }, Some(1), None),
        ("it hands over if its import lasts", |w| w.facts.is_importing = true, Some(1), hand_over(500, 3, Importing)),
        ("and if it is fenced", |w| w.facts.is_fenced = true, Some(1), hand_over(0, 3, Fenced)),
        ("but not to an unfit voter", |w| { w.facts.is_fenced = true; w.answer(2).is_unfit = true; w.answer(3).is_unfit = true }, Some(1), None),
        ("it hands over if no quorum can call it", |w| close_port(w, &[2, 3]), Some(1), hand_over(1_500, 3, Unreachable)),
        ("but not for one follower", |w| close_port(w, &[2]), Some(1), None),
        ("a preferred voter takes over after a steady time", |w| w.answer(2).preference = Preference(1), Some(1), hand_over(9_500, 2, Preferred)),
        ("unless it lags", |w| { w.answer(2).preference = Preference(1); w.peer(2).has_caught_up = false }, Some(1), None),
        ("or reaches fewer members", |w| { w.answer(2).preference = Preference(1); w.answer(2).peers_reached = 1 }, Some(1), None),
        ("or is slow", |w| { w.answer(2).preference = Preference(1); w.answer(2).log_write = ms(500) }, Some(1), None),
        ("with `never`, it hands over at once", |w| w.facts.preference = Preference::NEVER, Some(1), hand_over(0, 3, Preferred)),
        ("but not to a member that stops", |w| { w.facts.preference = Preference::NEVER; w.answer(2).preference = Preference::NEVER; w.answer(3).is_unfit = true }, Some(1), None),
        ("a failed attempt is repeated later", |w| { w.facts.preference = Preference::NEVER; w.step(ms(0)); }, Some(1), hand_over(10_000, 3, Preferred)),
        ("a cancelled one at once", |w| { w.facts.preference = Preference::NEVER; w.step(ms(0)); w.engine.transfer_is_cancelled() }, Some(1), hand_over(0, 3, Preferred)),
        ("its shutdown has a transfer of its own", |w| w.engine.stop_begins(w.facts.now), Some(1), None),
        ("it hands over if it is elected during its shutdown", |w| { w.engine.stop_begins(w.facts.now); elect_again(w) }, Some(1), hand_over(0, 3, Stopping)),
        ("it ends a transfer that fails", |w| w.engine.transfer_begins(TERM, w.facts.now + LONG), Some(1), step_down(3_000, Cause::FailedTransfer)),
        ("and again if that is lost", |w| { w.engine.transfer_begins(TERM, w.facts.now); w.step(ms(0)); }, Some(1), step_down(1_000, Cause::FailedTransfer)),
        ("but not after it has voted in a later term", |w| { w.engine.transfer_begins(TERM, w.facts.now); w.facts.vote = Vote::new(TERM + 1, 3) }, Some(1), None),
        ("nor does it hand over while that vote waits for its disk", |w| { w.facts.disk_hangs = true; w.facts.vote = Vote::new(TERM + 1, 3) }, Some(1), None),
        ("it ends no transfer of an earlier term", |w| { w.engine.transfer_begins(TERM, w.facts.now + LONG); elect_again(w) }, Some(1), None),
    ]);
}

#[test]
fn a_leader_without_a_quorum_is_quiet_until_one_is_near_again() {
    let mut world = World::new(1);
    let healthy = *world.peer(2);
    world.lose(&[2, 3]);
    assert!(!world.step(ms(1_900)).is_quiet);
    assert!(world.step(ms(100)).is_quiet);
    *world.peer(2) = healthy;
    world.answer(2).asked = world.facts.now - ms(1_600);
    assert!(world.step(ms(0)).is_quiet, "a link near the limit does not switch the leader on and off");
    world.silent.remove(&2);
    assert!(!world.step(ms(100)).is_quiet);
}

/// Regression: in etcd's protocol, one follower heard the leader but could not answer, and the other one answered only probes.
#[test]
fn a_leader_that_gets_answers_only_to_probes_steps_down() {
    let mut world = World::new(1);
    world.facts.probes_test_heartbeats = false;
    world.lose(&[2]);
    world.silent.insert(3);
    let only_probes = |world: &mut World| {
        world.answer(3).asked = world.facts.now;
        world.step(ms(1_000)).action
    };
    assert_eq!([(); 3].map(|()| only_probes(&mut world)), [None; 3]);
    world.peer(3).accepted_at = Some(world.facts.now);
    assert_eq!([(); 3].map(|()| only_probes(&mut world)), [None; 3], "an answer ends the wait");
    let cause = Cause::UnansweredHeartbeats;
    assert_eq!(only_probes(&mut world), Some(Action::StepDown { term: TERM + 1, campaigns: true, cause }));
}

#[test]
#[rustfmt::skip]
fn a_member_refuses_its_vote_while_its_leader_is_alive() {
    // The rule, the leader, the change, and the answers: whether it is loyal, and whether it grants a pre-vote.
    type Row = (&'static str, u64, fn(&mut World, &mut Candidate), bool, bool);
    fn lose_leader(w: &mut World) {
        w.lose(&[3]);
        w.step(ms(900));
    }
    let rows: [Row; 16] = [
        ("a follower hears its leader", 3, |_, _| {}, true, false),
        ("the leader is silent", 3, |w, _| lose_leader(w), false, true),
        ("its process has ended", 3, |w, _| w.crash(), false, true),
        ("but its own pre-vote is under way, and it has the lower id", 3, |w, _| { w.crash(); w.step(ms(0)); }, false, false),
        ("unless the candidate's log is longer", 3, |w, c| { w.crash(); w.step(ms(0)); c.last_log_id = Some(new_log_id(TERM, LogPosition::new(10))) }, false, true),
        ("the leader only seemed to have ended", 3, |w, _| { w.crash(); w.silent.clear(); w.step(ms(1)); }, true, false),
        ("but the candidate has got a pre-vote before that was clear", 3, |w, _| { w.crash(); w.ask_pre_vote(9); w.silent.clear(); w.step(ms(1)); }, false, true),
        ("the candidate is the heir", 3, |_, c| c.is_heir = true, false, true),
        ("of another term", 3, |_, c| (c.is_heir, c.vote) = (true, Vote::new(TERM + 2, 2)), true, false),
        ("the leader itself campaigns", 3, |_, c| c.vote = Vote::new(TERM + 1, 3), false, true),
        ("no leader has won the term", 3, |w, _| w.facts.vote = Vote::new(TERM, 3), false, true),
        ("a leader has a quorum", 1, |_, _| {}, true, false),
        ("a leader has none", 1, |w, _| { w.lose(&[2, 3]); w.step(LONG); }, false, true),
        ("the candidate's log is short", 3, |w, c| { lose_leader(w); c.last_log_id = None }, false, false),
        ("its term is old", 3, |w, c| { lose_leader(w); c.vote = Vote::new(TERM, 2) }, false, false),
        ("the disk could not store the vote", 3, |w, _| { lose_leader(w); w.facts.disk_hangs = true }, false, false),
    ];
    for (rule, leader, change, is_loyal, would_vote) in rows {
        let mut world = World::new(leader);
        let mut candidate = Candidate { vote: Vote::new(TERM + 1, 2), last_log_id: world.facts.last_log_id, is_heir: false };
        change(&mut world, &mut candidate);
        let World { engine, facts, .. } = &mut world;
        assert_eq!((engine.is_loyal(facts, &candidate), engine.answer_pre_vote(facts, &candidate)), (is_loyal, would_vote), "{rule}");
    }
}

#[test]
#[rustfmt::skip]
fn a_member_tells_the_others_whether_it_should_lead() {
    type Row = (&'static str, fn(&mut World), i32, bool);
    let rows: [Row; 6] = [
        ("it is healthy", |_| {}, 1, false),
        ("it has handed over", |w| w.engine.transfer_begins(TERM, w.facts.now), 0, false),
        ("it is fenced", |w| w.facts.is_fenced = true, -1, true),
        ("it stops", |w| w.engine.stop_begins(w.facts.now), -1, true),
        ("its state lags", |w| w.facts.is_lagging = true, 1, true),
        ("it reaches no quorum", |w| w.lose(&[2, 3]), 1, true),
    ];
    for (rule, change, preference, is_unfit) in rows {
        let mut world = World::new(3);
        world.facts.preference = Preference(1);
        change(&mut world);
        let World { engine, facts, .. } = &world;
        assert_eq!((engine.preference(facts), engine.is_unfit(facts)), (Preference(preference), is_unfit), "{rule}");
    }
}

#[test]
#[rustfmt::skip]
fn the_first_election_follows_the_flag() {
    fn restart(w: &mut World, advances: bool) {
        w.facts.leader = None;
        w.facts.heard_at = None;
        w.facts.chance = 0.5;
        w.engine = Engine::new(&w.facts, advances);
    }
    check(3, &[
        ("with the flag, it comes soon after the peers answer", |w| restart(w, true), None, campaign(212)),
        ("but only in its turn while a peer is missing", |w| { restart(w, true); w.lose(&[3]) }, None, campaign(1_012)),
        ("and not beside a leader", |w| { restart(w, true); w.facts.leader = Some(3) }, Some(3), None),
        ("without the flag, it comes late", |w| restart(w, false), None, campaign(1_512)),
    ]);
}
