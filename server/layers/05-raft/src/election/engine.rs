//! The rules of leadership, as one state machine. It reads no clock, and does no I/O.
//!
//! ```text
//!   Facts, with the time ──► Engine::step ──► the leader for the rest of the server, heartbeats on or off,
//!                                             and campaign, hand over or step down
//!   Facts, Candidate ──► Engine::is_loyal, Engine::answer_pre_vote ──► refuse a vote
//! ```
//!
//! The rules affect only liveness. The safety of reads, lease renewals and commits does not depend on them, so they may use
//! timeouts. A preference only orders the candidates and starts transfers. It never forbids a campaign: a member with
//! `--leadership=never` may be the only survivor that has all entries.

mod check_quorum;
pub(super) mod facts;
mod quick_turn;
mod step_down;
#[cfg(test)]
mod tests;
pub(super) mod timer;

use std::time::{Duration, Instant};

use check_quorum::{Condition, Verdict, verdict};
use facts::Facts;
use mutants::{Rule, Simulated};
use quick_turn::QuickTurn;
use step_down::{Cause, Heartbeats, StepDown};
use timer::{First, Timer, own_rank};

use crate::types::preference::Preference;
use crate::types::{Candidate, is_quorum};

/// The decisions of one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Output {
    /// The leader that the rest of the server sees. `None` if openraft names no leader, or one that cannot serve this
    /// member's requests now.
    pub leader: Option<u64>,
    /// True: this leader sends no heartbeats, so that the others can elect a leader.
    pub is_quiet: bool,
    pub action: Option<Action>,
    /// The longest time until the next step.
    pub pause: Duration,
}

/// A change of the leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Start an election. With a term, first move on to that one.
    Campaign(Option<u64>),
    /// Transfer the leadership to this voter, the heir.
    HandOver(u64, Reason),
    /// Become a follower in `term`. If `campaigns` is true, this member then starts an election itself.
    StepDown { term: u64, campaigns: bool, cause: Cause },
}

impl Action {
    fn is_possible(self, facts: &Facts) -> bool {
        match self {
            Self::Campaign(_) => !facts.leads() && !facts.disk_hangs,
            Self::HandOver(heir, _) => {
                facts.leads() && heir != facts.me && facts.members.voter_ids().any(|id| id == heir)
            }
            Self::StepDown { term, .. } => facts.leads() && term > facts.term,
        }
    }
}

/// The reason why a leader hands over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Reason {
    #[error("the disk of the raft log hangs, and those of a quorum work")]
    DiskHangs,
    /// Until its import ends, a leader keeps no leases and sends no snapshots.
    #[error("this member still imports etcd's database")]
    Importing,
    #[error("this member is fenced")]
    Fenced,
    #[error("this member stops")]
    Stopping,
    /// No quorum can connect to this leader. Followers must be able to call the leader, to forward writes and reads.
    #[error("most members cannot connect to this member's peer URL")]
    Unreachable,
    #[error("--leadership prefers another member")]
    Preferred,
}

impl Reason {
    /// True if even an unfit heir is better than this leader.
    pub fn is_urgent(self) -> bool {
        matches!(self, Self::DiskHangs | Self::Importing)
    }
}

/// The memory of the rules between two steps.
pub(super) struct Engine {
    timer: Timer,
    quick_turn: QuickTurn,
    /// The last output's `leader` and `is_quiet`.
    leader: Option<u64>,
    is_quiet: bool,
    /// The term in which this member leads, and since when.
    led_since: Option<(u64, Instant)>,
    /// The last attempt to hand over to a better leader. It delays the next attempt, and is cleared when its heir leads or
    /// the transfer is cancelled.
    attempt: Option<Attempt>,
    step_down: StepDown,
    /// True if this member has begun a transfer, and has not been elected since.
    has_given_way: bool,
    stopping_since: Option<Instant>,
    /// The highest term in which a candidate has asked for this member's vote.
    term_asked: u64,
    /// [`Facts::longer_logs`] at this member's last turn.
    longer_logs: u64,
}

#[derive(Clone, Copy)]
struct Attempt {
    heir: u64,
    began: Instant,
    /// The shortest time from `began` until the next attempt. A fenced leader waits at most `Timeouts::steady`.
    pause: Duration,
}

impl Engine {
    /// `advances`: `--initial-election-tick-advance`.
    pub fn new(facts: &Facts, advances: bool) -> Self {
        Self {
            timer: Timer::new(facts, advances && !facts.is_fenced && facts.preference != Preference::NEVER),
            quick_turn: QuickTurn::default(),
            leader: None,
            is_quiet: false,
            led_since: None,
            attempt: None,
            step_down: StepDown::default(),
            has_given_way: false,
            stopping_since: None,
            term_asked: 0,
            longer_logs: 0,
        }
    }

    /// Decides from the newest facts.
    pub fn step(&mut self, facts: &Facts) -> Output {
        let has_turn = self.timer.step(facts, self.preference(facts));
        let has_quick_turn = self.quick_turn.step(facts, self.quick_rank(facts));
        let action = match facts.leads() {
            true => self.lead(facts),
            false => self.follow(facts, has_turn || has_quick_turn),
        };
        debug_assert!(
            !self.is_quiet || facts.leads() && self.leader.is_none(),
            "a quiet leader serves no client"
        );
        debug_assert!(self.leader.is_none() || self.leader == facts.leader, "only openraft elects a leader");
        debug_assert!(
            action.is_none_or(|action| action.is_possible(facts)),
            "{action:?} does not fit the facts"
        );
        let pause = self.timer.pause.min(self.quick_turn.pause(facts));
        Output { leader: self.leader, is_quiet: self.is_quiet, action, pause }
    }

    /// This member's place among the quick turns. A member that should not lead leaves them to the others.
    fn quick_rank(&self, facts: &Facts) -> Option<u32> {
        let preference = self.preference(facts);
        (facts.has_leader_ended() && preference != Preference::NEVER).then(|| own_rank(facts, preference))
    }

    fn follow(&mut self, facts: &Facts, has_turn: bool) -> Option<Action> {
        let silence = facts.timeouts.silence();
        self.led_since = None;
        self.is_quiet = false;
        self.attempt.take_if(|attempt| facts.leader == Some(attempt.heir));
        // If this member's disk hangs, it reports no leader, so that its clients turn to other members. That helps the
        // clients only if a quorum of the other members answers and has working disks.
        let hangs_alone = facts.disk_hangs
            && is_quorum(facts.members.membership(), |id| facts.condition(id, silence) == Condition::Good);
        let is_usable =
            |leader: &u64| facts.peers.get(leader).is_none_or(|peer| peer.has_stream || !peer.is_undialable);
        self.leader =
            facts.leader.filter(|_| facts.has_heard_within(silence) && !hangs_alone).filter(is_usable);
        // When openraft refuses a candidate with a shorter log, it does not adopt that candidate's term. This member could
        // then campaign in a term in which the candidate has already voted for itself, and would not get its vote. So, if
        // pre-votes are off, this member first moves on to the highest term in which it was asked.
        let term = Some(self.term_asked).filter(|term| *term > facts.vote.leader_id.term && !facts.pre_vote);
        (has_turn && self.should_campaign(facts)).then_some(Action::Campaign(term))
    }

    /// Returns true if this member should campaign now. It skips its turn if its disk hangs, if it reaches no quorum, or if a
    /// voter with a longer log has refused it since the last call.
    fn should_campaign(&mut self, facts: &Facts) -> bool {
        // Without pre-votes, a member with a short log would raise the term again and again.
        let was_refused = std::mem::replace(&mut self.longer_logs, facts.longer_logs) != facts.longer_logs;
        !was_refused && !facts.disk_hangs && facts.reaches_quorum()
    }

    fn lead(&mut self, facts: &Facts) -> Option<Action> {
        let Facts { now, me, term, timeouts, .. } = *facts;
        if self.led_since.is_none_or(|(led_in, _)| led_in != term) {
            self.has_given_way = false;
            self.led_since = None;
        }
        let (_, since) = *self.led_since.get_or_insert((term, now));
        // Hysteresis: a quiet leader needs more recent answers to resume than an active leader needs to continue.
        let age_max = if self.is_quiet { timeouts.reach() } else { timeouts.silence() };
        let verdict = verdict(me, facts.members.membership(), |id| facts.condition(id, age_max));
        // A new leader may have no answers from its peers yet, so it does not go quiet during its first `silence`.
        self.is_quiet = verdict == Verdict::BeQuiet && now - since >= timeouts.silence();
        let accepts = |id| {
            id == me
                || facts
                    .peers
                    .get(&id)
                    .and_then(|peer| peer.accepted_at)
                    .is_some_and(|at| now - at < timeouts.silence())
        };
        self.leader = Some(me).filter(|_| !self.is_quiet && is_quorum(facts.members.membership(), accepts));
        self.is_quiet &= !mutants::simulated(Simulated::LeadsWithoutQuorum);

        // This member has already voted in a later term. openraft still names it as the leader while that vote is being
        // written.
        if facts.vote.leader_id.term > term {
            return None;
        }
        let heartbeats = match self.leader {
            Some(_) => Heartbeats::Accepted,
            None if self.is_quiet => Heartbeats::Off,
            None => Heartbeats::Unanswered,
        };
        if let Some(cause) = self.step_down.due(facts, heartbeats) {
            return Some(Action::StepDown { term: term + 1, campaigns: self.should_campaign(facts), cause });
        }
        let reason = match verdict {
            _ if facts.is_handing_over => return None,
            Verdict::HandOver => Reason::DiskHangs,
            // The successor may be importing too. Each such leader first leads for an election timeout, so that the
            // leadership does not bounce between them without a pause.
            _ if facts.is_importing && now - since >= timeouts.election => Reason::Importing,
            _ => return self.leader.and_then(|_| self.attempt(facts, since)),
        };
        facts.successor().map(|(heir, _)| Action::HandOver(heir, reason))
    }

    /// Hands over to a better leader, if an attempt is due. A transfer stops the writes until it ends or fails, so the pause
    /// grows with each failure.
    fn attempt(&mut self, facts: &Facts, since: Instant) -> Option<Action> {
        let steady = facts.timeouts.steady();
        // No lease expires while the leader is fenced, so a fenced leader retries without the growing pause.
        let pause_max = if facts.is_fenced { steady } else { Duration::MAX };
        let is_due = self.attempt.is_none_or(|last| facts.now - last.began >= last.pause.min(pause_max));
        let (heir, reason) = is_due.then(|| self.better_leader(facts, since))??;
        let pause = self.attempt.map_or(steady, |last| last.pause * 4).min(steady * 64);
        self.attempt = Some(Attempt { heir, began: facts.now, pause });
        Some(Action::HandOver(heir, reason))
    }

    /// The voter that should take over although this leader has a quorum, and the reason. This member has led since
    /// `since`.
    fn better_leader(&self, facts: &Facts, since: Instant) -> Option<(u64, Reason)> {
        let reason = match self.stopping_since {
            // The shutdown began while this member led, so the shutdown itself hands over. The next arm is for a member
            // that was elected after its shutdown began.
            Some(stopping) if stopping >= since => return None,
            Some(_) => Reason::Stopping,
            None if facts.is_fenced => Reason::Fenced,
            None if !facts.is_reached_by_quorum() => Reason::Unreachable,
            None => {
                let own = self.preference(facts);
                let wait = if own == Preference::NEVER { Duration::ZERO } else { facts.timeouts.steady() };
                let heir = facts.preferred_heir(own, wait).filter(|_| facts.now - since >= wait);
                return heir.map(|heir| (heir, Reason::Preferred));
            }
        };
        facts.successor().filter(|(_, answer)| !answer.is_unfit).map(|(heir, _)| (heir, reason))
    }

    /// Whether this member refuses a candidate, because its leader is alive and does not want this election. So a member that
    /// has lost only its own link cannot depose the leader.
    pub fn is_loyal(&self, facts: &Facts, candidate: &Candidate) -> bool {
        let own = facts.vote.leader_id;
        let asked = candidate.vote.leader_id;
        let is_heir = candidate.is_heir && own.term.checked_add(1) == Some(asked.term);
        if !facts.vote.is_committed() || is_heir || asked.voted_for == own.voted_for {
            return false;
        }
        match own.voted_for == facts.me {
            true => self.leader == Some(facts.me),
            false if facts.has_leader_ended() || self.quick_turn.has_promised(facts, candidate.vote) => false,
            false if mutants::breaks(Rule::OwnRefusal) => false,
            false => facts.has_heard_within(facts.timeouts.loyalty()),
        }
    }

    /// Returns true if the candidate would get this member's vote.
    pub fn answer_pre_vote(&mut self, facts: &Facts, candidate: &Candidate) -> bool {
        if candidate.last_log_id < facts.last_log_id {
            // The candidate cannot use its turn. This member may have spent its own before the candidate had evidence.
            let rank = self.quick_rank(facts).map(|rank| rank.saturating_sub(1));
            self.quick_turn.begin(facts, rank);
            return false;
        }
        // Two pre-votes may cross. If both were granted, the two candidates would split the votes.
        let comes_first = self.quick_turn.is_campaigning(facts)
            && candidate.last_log_id == facts.last_log_id
            && facts.me < candidate.vote.leader_id.voted_for;
        let is_current = candidate.vote >= facts.vote;
        let grants = is_current && !comes_first && !self.is_loyal(facts, candidate) && !facts.disk_hangs;
        if grants {
            self.quick_turn.give_way(facts, candidate.vote);
        }
        grants
    }

    /// The preference that this member reports, and by which it takes its turn.
    pub fn preference(&self, facts: &Facts) -> Preference {
        match facts.preference {
            _ if facts.is_fenced || self.stopping_since.is_some() => Preference::NEVER,
            // This member has begun a transfer, for example at an operator's request or because its disk hung. That reason
            // may last. So it reports at most the default preference until it is elected again. Otherwise the new leader
            // would hand the leadership back.
            configured if self.has_given_way => configured.min(Preference::default()),
            configured => configured,
        }
    }

    /// True if a working leader should not hand over to this member.
    pub fn is_unfit(&self, facts: &Facts) -> bool {
        facts.is_fenced || facts.is_lagging || self.stopping_since.is_some() || !facts.reaches_quorum()
    }

    pub fn first_election(&self) -> First {
        self.timer.first
    }

    /// Records the term of a vote request that is passed on to openraft.
    pub fn asked_in(&mut self, term: u64) {
        self.term_asked = self.term_asked.max(term);
    }

    /// Records that a transfer begins in `term`. If this member still leads in that term at `until`, it steps down.
    pub fn transfer_begins(&mut self, term: u64, until: Instant) {
        self.step_down.transfer_begins(term, until);
        self.has_given_way = true;
    }

    /// A transfer has not begun, because its heir has become unfit.
    pub fn transfer_is_cancelled(&mut self) {
        self.attempt = None;
    }

    /// The member begins its shutdown.
    pub fn stop_begins(&mut self, now: Instant) {
        self.stopping_since.get_or_insert(now);
    }
}
