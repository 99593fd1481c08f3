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
    /// `None` if etcd did not run, because Quorate had no cost.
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
    /// The worst cost that only Quorate has.
    pub fn difference(&self) -> Option<Cost> {
        self.ours.worse_than(self.etcd.as_ref()?)
    }

    /// Returns true if only Quorate has this cost.
    pub fn shows(&self, cost: Cost) -> bool {
        self.etcd.as_ref().is_some_and(|etcd| self.ours.is_worse_by(cost, etcd))
    }

    /// Returns true if Quorate has refused a listed risk, and its advice has mended this cost.
    pub fn is_excused(&self, cost: Cost) -> bool {
        let refusal_explains = !matches!(cost, Cost::Violation | Cost::LostWrites | Cost::WrongList);
        refusal_explains && self.ours.exception.is_some()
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
        let Some(cost) = first.difference() else {
            let is_better = etcd.worse_than(&first.ours).is_some();
            return Some(match first.ours.is_well() {
                true if etcd.is_well() && !is_better => Verdict::BothWell,
                true => Verdict::OnlyQuorate,
                false => Verdict::NeitherWell,
            });
        };
        if first.is_excused(cost) {
            return Some(Verdict::Exception);
        }
        if !runs.iter().all(|pair| pair.shows(cost) && !pair.is_excused(cost)) {
            return Some(Verdict::Chance);
        }
        (runs.len() >= RUNS).then_some(Verdict::Fault(cost))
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
        let claimed = |cost| {
            let mut pair = pair(&[cost], &[]);
            pair.ours.exception = Some("a risk".to_owned());
            Verdict::of(&[pair.clone(), pair.clone(), pair])
        };
        assert_eq!(claimed(Standstill), Some(Verdict::Exception));
        assert_eq!(claimed(LostWrites), Some(Verdict::Fault(LostWrites)));
        assert_eq!(claimed(Violation), Some(Verdict::Fault(Violation)));
    }
}
