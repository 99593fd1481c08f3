//! Decides when a new voter gets its vote. This is a pure function of the leader's knowledge.
//!
//! A new voter is listed to clients at once, but may wait for its vote as a learner of openraft. Invariant: each majority
//! of the listed voters contains a majority of the members that really vote. This allows one waiting member while the
//! number of real voters is odd, which is when one more vote would raise the quorum. The invariant has two exceptions.
//! Further members wait too if, with one more vote, the voters that answer would not be a quorum. And while several members wait
//! and are half of the listed voters, as after a move in place, the votes go to those that have the data first.

use std::collections::BTreeSet;

use mutants::Rule;

use crate::types::Membership;

/// The members that clients see as voters.
#[derive(Debug)]
pub(super) struct Votes {
    pub voting: BTreeSet<u64>,
    /// The new voters without a vote.
    pub waiting: BTreeSet<u64>,
}

/// The leader's knowledge of a member. A later variant is a better voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Readiness {
    Silent,
    Answers,
    CaughtUp,
}

impl Votes {
    pub fn of(membership: &Membership) -> Self {
        let voting: BTreeSet<u64> = membership.voter_ids().collect();
        let waiting = membership.nodes().filter(|(id, node)| !node.learner && !voting.contains(id));
        Self { waiting: waiting.map(|(id, _)| *id).collect(), voting }
    }

    /// Whether one more vote leaves the quorum as it is.
    pub fn has_free_vote(&self) -> bool {
        self.voting.len().is_multiple_of(2) && !mutants::breaks(Rule::VoteAtOnce)
    }

    /// The waiting member that is most ready.
    pub fn first_waiting(&self, readiness: impl Fn(u64) -> Readiness) -> Option<u64> {
        self.waiting.iter().copied().max_by_key(|id| readiness(*id))
    }

    /// The waiting member that gets its vote now, if any. `coming` is the number of voters that are about to be added to
    /// the member list.
    pub fn next(&self, coming: usize, readiness: impl Fn(u64) -> Readiness) -> Option<u64> {
        let first = self.first_waiting(&readiness)?;
        if readiness(first) == Readiness::CaughtUp {
            return Some(first);
        }
        // A vote for a member that is slow, or dies during its copy, would keep the others from getting theirs.
        if self.waiting.len() > 1 && self.waiting.len() >= self.voting.len() {
            return None;
        }
        if self.has_free_vote() {
            return Some(first);
        }
        let with_first = || self.voting.iter().chain([&first]);
        let answering = with_first().filter(|id| readiness(**id) > Readiness::Silent).count();
        let keeps_quorum = 2 * answering > with_first().count();
        let is_too_many = self.waiting.len() + coming > 1 && !mutants::breaks(Rule::VoteAtOnce);
        (is_too_many && keeps_quorum).then_some(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each member. `V`: votes and answers, `v`: votes and is silent, `w`: waits and is silent, `W`: waits and
    /// answers, `C`: waits and has caught up. Gives all due votes, and returns the letters then.
    fn settled(members: &str, coming: usize) -> String {
        let letter = |id: u64| char::from(members.as_bytes()[id as usize]);
        let readiness = |id| match letter(id) {
            'C' => Readiness::CaughtUp,
            'V' | 'W' => Readiness::Answers,
            _ => Readiness::Silent,
        };
        let ids = 0..members.len() as u64;
        let (voting, waiting) = ids.clone().partition(|id| "Vv".contains(letter(*id)));
        let mut votes = Votes { voting, waiting };
        while let Some(id) = votes.next(coming, readiness) {
            assert!(votes.waiting.remove(&id) && votes.voting.insert(id));
        }
        let now = |id| match readiness(id) {
            _ if votes.waiting.contains(&id) => letter(id),
            Readiness::Silent => 'v',
            _ => 'V',
        };
        ids.map(now).collect()
    }

    #[test]
    fn a_vote_waits_only_where_it_would_raise_the_quorum() {
        for (members, coming, expected) in [
            ("Vw", 0, "Vw"),
            ("VW", 0, "VW"),
            ("VC", 0, "VV"),
            ("VVw", 0, "VVv"),
            ("VVVw", 0, "VVVw"),
            ("VVVvw", 0, "VVVvv"),
            ("VVVw", 1, "VVVv"),
            ("VVVww", 0, "VVVvv"),
            ("VVvwW", 0, "VVvvV"),
            ("VVvww", 0, "VVvww"),
            ("Vww", 0, "Vww"),
        ] {
            assert_eq!(settled(members, coming), expected, "{members}");
        }
    }

    /// Regression: after a move in place, the first member that answered got a vote. If it died, the cluster had no quorum.
    #[test]
    fn the_first_majority_consists_of_members_with_the_data() {
        for (members, expected) in [
            ("VWW", "VWW"),
            ("VWw", "VWw"),
            ("VWC", "VVV"),
            ("VCWW", "VVWW"),
            ("VCWWW", "VVWWW"),
            ("VCCWw", "VVVVv"),
        ] {
            assert_eq!(settled(members, 0), expected, "{members}");
        }
    }

    #[test]
    fn each_majority_of_the_list_is_a_quorum() {
        for (voting, waiting) in (3..8).flat_map(|voting| (0..3).map(move |waiting| (voting, waiting))) {
            let members = settled(&("V".repeat(voting) + &"w".repeat(waiting)), 0);
            let waiting = members.matches('w').count();
            let fewest_votes = members.len() / 2 + 1 - waiting;
            assert!(2 * fewest_votes > members.len() - waiting, "{members}");
        }
    }
}
