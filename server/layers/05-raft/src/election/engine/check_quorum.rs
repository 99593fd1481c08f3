//! Decides whether a leader should go on leading. This is a pure function of the leader's knowledge.
//!
//! A leader gives way only if the other members may do better without it. If all disks stall together, or if the leader
//! is one of two members, they cannot.

use crate::types::{Membership, is_quorum};

/// The condition of a voter, as the leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    /// It answers, and its disk works.
    Good,
    /// It answers, but a write of its log takes longer than an election timeout.
    Slow,
    /// It answers, but its disk hangs.
    Hanging,
    /// It does not answer in time. Other members may still reach it.
    Silent,
}

/// The next step of a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It goes on.
    Lead,
    /// Its disk hangs, and a quorum works without it. It hands over to one of these members.
    HandOver,
    /// It has no working quorum, but the others may have one. It stops its heartbeats, so that they elect a leader.
    BeQuiet,
}

/// The next step of the leader `me`.
pub(crate) fn verdict(me: u64, membership: &Membership, condition: impl Fn(u64) -> Condition) -> Verdict {
    use Condition::{Good, Hanging, Silent, Slow};
    if condition(me) == Hanging && is_quorum(membership, |id| condition(id) == Good) {
        return Verdict::HandOver;
    }
    let works = is_quorum(membership, |id| matches!(condition(id), Good | Slow));
    let others_may_work = is_quorum(membership, |id| id != me && matches!(condition(id), Good | Silent));
    if !works && others_may_work { Verdict::BeQuiet } else { Verdict::Lead }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The first member leads. `+`: good, `s`: slow, `h`: hanging, `-`: silent.
    fn decide(members: &str) -> Verdict {
        let voters: BTreeSet<u64> = (0..members.len() as u64).collect();
        let condition = |id| match members.as_bytes()[id as usize] {
            b'+' => Condition::Good,
            b's' => Condition::Slow,
            b'h' => Condition::Hanging,
            _ => Condition::Silent,
        };
        verdict(0, &Membership::new_with_defaults(vec![voters], []), condition)
    }

    #[test]
    fn a_leader_gives_way_only_if_the_others_may_do_better() {
        for members in ["+", "h", "+-", "h+", "++-", "+hh", "hhh", "hss", "hs+", "+h-", "++s--", "hh+hh"] {
            assert_eq!(decide(members), Verdict::Lead, "{members}");
        }
        for members in ["h++", "h+++-"] {
            assert_eq!(decide(members), Verdict::HandOver, "{members}");
        }
        for members in ["+--", "h+-", "++---", "++h--", "h++--"] {
            assert_eq!(decide(members), Verdict::BeQuiet, "{members}");
        }
    }
}
