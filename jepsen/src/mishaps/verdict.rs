//! Compares the outcomes of a script on Quorate and on etcd.
//!
//! Leaders and timing differ between the two sides. So a cost counts against Quorate only if it occurs in each of
//! [`RUNS`] runs, and in none of as many runs of etcd. One violation of safety counts at once.

use std::fmt;

use super::outcome::{Cost, Outcome};

/// How often each side must repeat a difference.
pub const RUNS: usize = 3;

/// The outcomes of one run of each side.
#[derive(Debug, Clone, Default)]
pub struct Pair {
    pub ours: Outcome,
    /// `None` if the verdict does not need etcd: Quorate has had no cost, or has violated safety.
    pub etcd: Option<Outcome>,
}

/// The result of a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    BothWell,
    /// Quorate does well, and etcd has not run.
    Well,
    OnlyQuorate,
    NeitherWell,
    /// Only etcd does well in the first run, but the difference does not repeat.
    Chance,
    /// Only etcd does well, by a risk on the list of exceptions. Our advice works.
    Exception,
    /// Only etcd does well, or Quorate violates safety.
    Fault(Cost),
}

impl Pair {
    /// Returns true if only Quorate has this cost, and no listed exception explains it.
    pub fn shows(&self, cost: Cost) -> bool {
        if cost == Cost::Violation {
            return self.ours.has(cost);
        }
        let is_ours_only = self.etcd.as_ref().is_some_and(|etcd| self.ours.is_worse_by(cost, etcd));
        let is_claimed = self.ours.exception.is_some();
        let is_excused = match cost {
            Cost::Standstill | Cost::StuckMember | Cost::Crash => is_claimed,
            Cost::StandstillDuringFaults | Cost::LostSession => is_claimed || self.ours.has_refused_for_space,
            _ => false,
        };
        is_ours_only && !is_excused
    }
}

impl Verdict {
    /// Judges the runs of a script. Returns `None` if the verdict needs another run.
    pub fn of(runs: &[Pair]) -> Option<Verdict> {
        if runs.iter().any(|pair| pair.ours.has(Cost::Violation)) {
            return Some(Verdict::Fault(Cost::Violation));
        }
        let first = runs.first()?;
        let Some(etcd) = &first.etcd else { return Some(Verdict::Well) };
        let differences = first.ours.worse_than(etcd);
        if differences.is_empty() {
            return Some(Verdict::without_difference(&first.ours, etcd));
        }
        if !differences.iter().any(|cost| first.shows(*cost)) {
            return Some(Verdict::Exception);
        }
        match differences.into_iter().find(|cost| runs.iter().all(|pair| pair.shows(*cost))) {
            Some(cost) => (runs.len() >= RUNS).then_some(Verdict::Fault(cost)),
            None => Some(Verdict::Chance),
        }
    }

    /// Judges a run in which Quorate is not worse than etcd.
    fn without_difference(ours: &Outcome, etcd: &Outcome) -> Verdict {
        // A cluster that stands still may have kept the writes that the other one has lost.
        let has_lost_alone = ours.has(Cost::LostWrites) && etcd.has(Cost::Standstill);
        if !ours.is_well() || has_lost_alone {
            Verdict::NeitherWell
        } else if etcd.is_well() && etcd.worse_than(ours).is_empty() {
            Verdict::BothWell
        } else {
            Verdict::OnlyQuorate
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Verdict::BothWell => "both do well",
            Verdict::Well => "Quorate does well",
            Verdict::OnlyQuorate => "only Quorate does well",
            Verdict::NeitherWell => "neither does well",
            Verdict::Chance => "only etcd does well, but not in each run",
            Verdict::Exception => "only etcd does well, by a listed risk",
            Verdict::Fault(Cost::Violation) => "FAULT: Quorate violates safety",
            Verdict::Fault(_) => "FAULT: only etcd does well",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mishaps::outcome::{AskedChange, Reply};
    use Cost::{LostSession, LostWrites, Standstill, StuckMember, Violation};

    fn outcome(costs: &[Cost]) -> Outcome {
        let stuck = usize::from(costs.contains(&StuckMember));
        Outcome {
            costs: costs.iter().map(|cost| (*cost, String::new())).collect(),
            stuck,
            ..Outcome::default()
        }
    }

    fn pair(ours: &[Cost], etcd: &[Cost]) -> Pair {
        Pair { ours: outcome(ours), etcd: Some(outcome(etcd)) }
    }

    #[test]
    fn one_run_decides_unless_only_quorate_has_a_cost() {
        for (pair, verdict) in [
            (pair(&[], &[]), Some(Verdict::BothWell)),
            (pair(&[StuckMember], &[StuckMember]), Some(Verdict::BothWell)),
            (pair(&[], &[LostSession]), Some(Verdict::OnlyQuorate)),
            (pair(&[StuckMember], &[Standstill]), Some(Verdict::OnlyQuorate)),
            (pair(&[Standstill], &[Standstill]), Some(Verdict::NeitherWell)),
            (pair(&[Standstill], &[Violation]), Some(Verdict::NeitherWell)),
            (pair(&[LostWrites], &[Standstill]), Some(Verdict::NeitherWell)),
            (pair(&[Violation], &[Violation]), Some(Verdict::Fault(Violation))),
            (pair(&[Standstill], &[StuckMember]), None),
            (pair(&[StuckMember], &[]), None),
        ] {
            assert_eq!(Verdict::of(std::slice::from_ref(&pair)), verdict, "{pair:?}");
        }
    }

    #[test]
    fn a_standstill_counts_in_three_of_three_runs() {
        let worse = || pair(&[Standstill], &[]);
        assert_eq!(Verdict::of(&[worse(), worse()]), None);
        assert_eq!(Verdict::of(&[worse(), worse(), worse()]), Some(Verdict::Fault(Standstill)));
        assert_eq!(Verdict::of(&[worse(), worse(), pair(&[], &[])]), Some(Verdict::Chance));
        assert_eq!(Verdict::of(&[worse(), pair(&[Standstill], &[Standstill])]), Some(Verdict::Chance));
        assert_eq!(Verdict::of(&[worse(), pair(&[Violation], &[])]), Some(Verdict::Fault(Violation)));
    }

    #[test]
    fn an_exception_excuses_no_lost_write() {
        let claimed = |costs: &[Cost]| {
            let mut pair = pair(costs, &[]);
            pair.ours.exception = Some("a risk".to_owned());
            Verdict::of(&[pair.clone(), pair.clone(), pair])
        };
        assert_eq!(claimed(&[Standstill]), Some(Verdict::Exception));
        assert_eq!(claimed(&[Standstill, LostWrites]), Some(Verdict::Fault(LostWrites)));
        assert_eq!(claimed(&[Violation]), Some(Verdict::Fault(Violation)));
    }

    #[test]
    fn a_full_disk_excuses_nothing_after_its_end() {
        let refused = |cost: Cost| {
            let mut pair = pair(&[cost], &[]);
            pair.ours.has_refused_for_space = true;
            Verdict::of(&[pair.clone(), pair.clone(), pair])
        };
        assert_eq!(refused(Cost::StandstillDuringFaults), Some(Verdict::Exception));
        for cost in [Standstill, StuckMember, Cost::Crash] {
            assert_eq!(refused(cost), Some(Verdict::Fault(cost)));
        }
    }

    #[test]
    fn a_cost_by_chance_does_not_hide_a_steady_one() {
        let steady = || pair(&[LostSession], &[]);
        let runs = [pair(&[StuckMember, LostSession], &[]), steady(), steady()];
        assert_eq!(Verdict::of(&runs), Some(Verdict::Fault(LostSession)));
    }

    #[test]
    fn a_refusal_counts_only_as_the_first_difference_and_if_the_change_is_harmless() {
        let changes = |done: [bool; 2]| {
            let change = |is_done: bool| AskedChange {
                words: "remove A".to_owned(),
                reply: if is_done { Reply::Done } else { Reply::Refused },
                has_cost_the_quorum: false,
            };
            Outcome { changes: done.map(change).to_vec(), ..outcome(&[Cost::RefusedChange]) }
        };
        assert!(changes([false, true]).is_worse_by(Cost::RefusedChange, &changes([true, false])));
        assert!(!changes([true, false]).is_worse_by(Cost::RefusedChange, &changes([false, true])));

        let mut without_quorum = changes([true, false]);
        without_quorum.changes[0].has_cost_the_quorum = true;
        assert!(!changes([false, true]).is_worse_by(Cost::RefusedChange, &without_quorum));
    }
}
