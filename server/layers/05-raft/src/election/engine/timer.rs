//! Decides when this member's turn to campaign has come.
//!
//! openraft's own timer gives a candidate less than half of the time that a follower waits for its leader. That is too
//! little for two syncs and a round trip. Here a follower waits for one election timeout, and a candidate for longer.
//!
//! The voters take turns, a measured time apart. So the first one usually wins, and the votes are rarely split.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mutants::Simulated;

use super::facts::Facts;
use crate::types::Vote;
use crate::types::preference::Preference;
use crate::types::timeouts::Timeouts;

/// The early first election waits until this many peers answer, or all peers if there are fewer. By then this member would
/// have heard from an existing leader.
const PEERS_ENOUGH: usize = 2;
/// The margin between two turns begins at one heartbeat interval. It doubles with each failed election, at most this many
/// times.
const DOUBLINGS_MAX: u32 = 4;

/// The facts that decide how long a voter waits before it starts an election.
#[derive(Debug, Clone, Copy)]
struct Turn {
    /// The number of voters that come before this one.
    rank: u32,
    /// The number of terms without a leader since the last one with a leader.
    failures: u32,
    /// The expected time until a quorum has stored a vote and answered.
    voting: Duration,
    /// A random number from 0 to 1.
    chance: f64,
}

impl Turn {
    /// The time without a leader after which this voter campaigns.
    fn patience(self, timeouts: Timeouts) -> Duration {
        timeouts.election + self.delay(timeouts)
    }

    /// One slot for each earlier voter.
    fn delay(self, timeouts: Timeouts) -> Duration {
        let Self { rank, failures, voting, chance } = self;
        // The margin grows, because the measured times may be too low.
        let slot = voting.min(timeouts.silence()) + timeouts.heartbeat * (1 << failures.min(DOUBLINGS_MAX));
        // With `failures` above 0, an election may still be under way. Each voter then waits one more slot, so that it can
        // finish.
        let slots = f64::from(rank + failures.min(1)) + chance / 4.0;
        slot.mul_f64(slots)
    }
}

/// The first election after the start: `--initial-election-tick-advance`, as in etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum First {
    /// With the flag: the member campaigns soon after its peers answer. By then it would have heard from a leader.
    AwaitsPeers,
    /// It campaigns at this time, unless it has heard a leader or this term has ended.
    Early(Instant, u64),
    /// Without the flag, or on a member that is fenced or has `--leadership=never`: the timer begins only at this time, a
    /// random part of an election timeout after the start. So a distant member does not lead before the intended ones.
    Late(Instant),
    /// Only the usual turns count.
    Over,
}

/// The election timer.
pub(super) struct Timer {
    pub first: First,
    /// The time until the next step is due.
    pub pause: Duration,
    stepped: Instant,
    /// The time counted since this member last heard from a leader, changed its vote, or had its turn.
    silence: Duration,
    /// True if the timer was stopped at the last step: this member led, was storing a vote, or waited for `First::Late`.
    rests: bool,
    failures: u32,
    chance: f64,
    vote: Vote,
    heard_at: Option<Instant>,
}

impl Timer {
    pub fn new(facts: &Facts, advances: bool) -> Self {
        let first = match advances {
            _ if facts.members.voter_ids().eq([facts.me]) => First::Over,
            true => First::AwaitsPeers,
            false => First::Late(facts.now + facts.timeouts.election.mul_f64(facts.chance)),
        };
        let Facts { now: stepped, chance, vote, heard_at, .. } = *facts;
        Self {
            first,
            pause: Default::default(),
            stepped,
            silence: Default::default(),
            rests: false,
            failures: Default::default(),
            chance,
            vote,
            heard_at,
        }
    }

    /// Counts the time since the last step. Returns true if the turn of a member with this preference has come.
    pub fn step(&mut self, facts: &Facts, preference: Preference) -> bool {
        let Facts { now, timeouts, vote, heard_at, .. } = *facts;
        // A step counts for no more than the pause that the last step planned. A process that was suspended would otherwise
        // find its timeout expired, and campaign before it has read the heartbeats that arrived meanwhile.
        let step = (now - std::mem::replace(&mut self.stepped, now)).min(self.pause);
        let has_voted = std::mem::replace(&mut self.vote, vote) != vote;
        let has_heard = std::mem::replace(&mut self.heard_at, heard_at) != heard_at;
        let impatient = mutants::simulated(Simulated::ImpatientCandidate) && !vote.is_committed();
        let is_early = self.step_first(facts, preference);
        let rests =
            facts.leads() || matches!(self.first, First::Late(_)) || facts.is_storing_vote && !impatient;
        let has_rested = std::mem::replace(&mut self.rests, rests);
        self.failures = if vote.is_committed() { 0 } else { self.failures + u32::from(has_voted) };
        self.silence = match heard_at {
            _ if rests || has_rested || has_voted => Duration::ZERO,
            Some(at) if has_heard => (now - at).min(step),
            _ => self.silence + step,
        };
        let patience = match impatient {
            true => timeouts.election.mul_f64(0.4 + self.chance / 10.0),
            false => self.patience(facts, preference),
        };
        let is_due = self.silence >= patience;
        if is_due {
            self.silence = Duration::ZERO;
            self.chance = facts.chance;
        }
        self.pause = (patience - self.silence).min(timeouts.check_pause()).min(match self.first {
            First::AwaitsPeers => timeouts.retry_pause() / 2,
            First::Early(at, _) | First::Late(at) => at - now,
            First::Over => Duration::MAX,
        });
        is_due || is_early
    }

    /// Returns true if the early election is due.
    fn step_first(&mut self, facts: &Facts, preference: Preference) -> bool {
        let Timeouts { heartbeat, election } = facts.timeouts;
        let term = facts.vote.leader_id.term;
        match self.first {
            First::AwaitsPeers if facts.answers().count() >= facts.peers.len().clamp(1, PEERS_ENOUGH) => {
                // The earlier voters may be absent or behind, and a start makes their measured times long. So the turn is only
                // the upper limit of a random wait.
                let turn = self.turn(facts, preference).delay(facts.timeouts);
                let delay = election.mul_f64(facts.chance / 2.0).min(turn);
                self.first = First::Early(facts.now + 2 * heartbeat + delay, term);
            }
            First::Early(at, first_term) if facts.now >= at => {
                self.first = First::Over;
                return term == first_term && !facts.leads() && !facts.has_heard_within(election);
            }
            First::Late(at) if facts.now >= at => self.first = First::Over,
            _ => {}
        }
        false
    }

    fn turn(&self, facts: &Facts, preference: Preference) -> Turn {
        let rank = own_rank(facts, preference);
        Turn { rank, failures: self.failures, voting: facts.voting_time(), chance: self.chance }
    }

    fn patience(&self, facts: &Facts, preference: Preference) -> Duration {
        // A member with `never` waits longer, so that the other voters have time for a second election before it campaigns.
        let second_attempt =
            if preference == Preference::NEVER { facts.timeouts.silence() } else { Duration::ZERO };
        self.turn(facts, preference).patience(facts.timeouts) + second_attempt
    }
}

/// The [`rank`] of this member, which has this preference.
pub(super) fn own_rank(facts: &Facts, preference: Preference) -> u32 {
    let of_peers = facts.answers().map(|(id, answer)| (id, answer.preference));
    let preferences = of_peers.chain([(facts.me, preference)]).collect();
    rank(facts.me, facts.members.voter_ids().collect(), &preferences, &facts.vote)
}

/// The number of voters whose turn comes before that of `me`. A higher preference comes first, and the leader that has
/// fallen silent comes last. Voters with equal preferences follow in the cyclic order of their ids, beginning after that
/// leader. If `vote` names no elected leader, the term chooses the beginning, so the order changes with each term.
fn rank(me: u64, mut voters: Vec<u64>, preferences: &BTreeMap<u64, Preference>, vote: &Vote) -> u32 {
    let leader = vote.leader_id();
    let count = voters.len().max(1) as u64;
    let lost = vote.is_committed().then_some(leader.voted_for);
    voters.sort_unstable();
    let first = lost.map_or(leader.term, |lost| voters.partition_point(|id| *id <= lost) as u64);
    voters.rotate_left((first % count) as usize);
    voters.sort_by_key(|id| (Some(*id) == lost, Reverse(preferences.get(id).copied().unwrap_or_default())));
    voters.iter().take_while(|id| **id != me).count() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn patience(rank: u32, failures: u32, voting: Duration, chance: f64) -> Duration {
        Turn { rank, failures, voting, chance }.patience(Timeouts::default())
    }

    #[test]
    fn the_first_voter_waits_for_one_election_timeout() {
        assert_eq!(patience(0, 0, ms(1), 0.0), ms(1_000));
        assert!(patience(0, 0, ms(1), 1.0) < ms(1_030));
    }

    /// With syncs of 300 ms, each candidate gave up before the votes arrived.
    #[test]
    fn each_voter_leaves_the_one_before_it_enough_time() {
        for voting in [ms(0), ms(300), ms(1_000)] {
            assert!(patience(0, 1, voting, 0.0) > ms(1_000) + voting);
            for failures in 0..8 {
                let gap = patience(1, failures, voting, 0.0) - patience(0, failures, voting, 1.0);
                assert!(gap > voting * 3 / 4, "{voting:?}, {failures} failures: {gap:?}");
            }
        }
    }

    #[test]
    fn voters_take_turns_by_their_preferences() {
        let ranks = |vote: Vote, preferences: [i32; 3]| {
            let preferences = (1..).zip(preferences.map(Preference)).collect();
            [1, 2, 3].map(|me| rank(me, vec![1, 2, 3], &preferences, &vote))
        };
        assert_eq!(ranks(Vote::new_committed(7, 2), [0, 0, 0]), [1, 2, 0]);
        assert_eq!(ranks(Vote::new_committed(7, 2), [0, 1, -1]), [0, 2, 1]);
        assert_eq!(ranks(Vote::new(7, 2), [0, 0, 0]), [2, 0, 1]);
        assert_eq!(ranks(Vote::new(7, 2), [1, -1, 0]), [0, 2, 1]);
    }

    #[test]
    fn the_wait_has_a_limit() {
        assert!(patience(4, u32::MAX, Duration::from_secs(3_600), 1.0) < ms(20_000));
    }
}
