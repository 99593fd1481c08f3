//! Gives a voter a turn without the election timeout, once it has evidence that its leader has ended.
//!
//! ```text
//!   evidence ─► first voter ─► its repetition ─► second voter ─► its repetition ─► …
//! ```
//!
//! The voters get their evidence at different moments, and refuse a pre-vote until then. So each voter repeats its pre-vote once.
//! The usual timer runs on, and handles all that fails here.

use std::time::{Duration, Instant};

use super::facts::Facts;
use crate::types::Vote;

/// The campaigns of one turn.
const CAMPAIGNS: u32 = 2;

/// The quick turn of this member.
#[derive(Debug, Default)]
pub(super) struct QuickTurn {
    /// True if the last step had the evidence.
    has_evidence: bool,
    /// The time of the next campaign, and the number of those that are left.
    next: Option<(Instant, u32)>,
    /// The time of the last campaign.
    last: Option<Instant>,
    /// The last pre-vote that this member has granted on its evidence, and when.
    granted: Option<(Vote, Instant)>,
}

impl QuickTurn {
    /// Returns true if a campaign is due. `rank` is the number of voters that come first, or `None` if this member takes no quick turn.
    pub fn step(&mut self, facts: &Facts, rank: Option<u32>) -> bool {
        let had_evidence = std::mem::replace(&mut self.has_evidence, facts.has_leader_ended());
        if !self.has_evidence {
            self.next = None;
        } else if !had_evidence {
            self.begin(facts, rank);
        }
        let Some((_, left)) = self.next.take_if(|(due, _)| *due <= facts.now) else { return false };
        self.next = (left > 1).then(|| (facts.now + campaign_time(facts), left - 1));
        self.last = Some(facts.now);
        true
    }

    /// Returns true if this member may still wait for the answers to its pre-vote.
    pub fn is_campaigning(&self, facts: &Facts) -> bool {
        self.has_evidence && self.last.is_some_and(|last| facts.now - last < campaign_time(facts))
    }

    /// Plans a turn after those of `rank` other voters.
    pub fn begin(&mut self, facts: &Facts, rank: Option<u32>) {
        self.next = rank.map(|rank| (facts.now + turn_time(facts) * rank, CAMPAIGNS));
    }

    /// This member has granted a pre-vote. That candidate gets a whole turn, so that the two do not split the votes.
    pub fn give_way(&mut self, facts: &Facts, candidate: Vote) {
        if facts.has_leader_ended() {
            self.granted = Some((candidate, facts.now));
        }
        if let Some((due, _)) = &mut self.next {
            *due = (*due).max(facts.now + turn_time(facts));
        }
    }

    /// Returns true if this candidate has just begun its term because of this member's pre-vote. That term deposes the leader anyway.
    /// So the candidate gets the vote even if the leader is back.
    pub fn has_promised(&self, facts: &Facts, candidate: Vote) -> bool {
        self.granted.is_some_and(|(to, at)| to == candidate && facts.now - at < facts.timeouts.election)
    }

    /// The time until the next campaign.
    pub fn pause(&self, facts: &Facts) -> Duration {
        self.next.map_or(Duration::MAX, |(due, _)| due - facts.now)
    }
}

/// The time until the others know of a campaign that succeeds.
fn campaign_time(facts: &Facts) -> Duration {
    facts.voting_time() + facts.timeouts.linger()
}

/// The time for the campaigns of one voter, and a margin for the moments of the evidence.
fn turn_time(facts: &Facts) -> Duration {
    campaign_time(facts) * CAMPAIGNS + facts.timeouts.linger()
}
