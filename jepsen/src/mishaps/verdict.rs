//! Compares the outcomes of a script on Quorate and on etcd.
//!
//! Leaders and timing differ between the two sides. So a cost counts against Quorate if it has occurred once, and in none of
//! [`RUNS`] runs of etcd. Only a standstill must occur in as many runs of Quorate. One violation of safety counts at once.

use std::fmt;
use std::str::FromStr;

use anyhow::Context;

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
    /// Only etcd does well in one run. But another run of etcd has that cost too, or the standstill does not repeat.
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
        self.etcd.as_ref().is_some_and(|etcd| self.ours.is_worse_by(cost, etcd))
            && !is_excused(&self.ours, cost)
    }
}

fn is_excused(ours: &Outcome, cost: Cost) -> bool {
    let is_claimed = ours.exception.is_some();
    match cost {
        Cost::Standstill | Cost::StuckMember => is_claimed,
        Cost::StandstillDuringFaults | Cost::LostSession => is_claimed || ours.has_refused_for_space,
        _ => false,
    }
}

/// Returns true if the runs so far speak for a fault with this cost, which `ours` has.
fn holds(cost: Cost, ours: &Outcome, runs: &[Pair]) -> bool {
    let mut of_etcd = runs.iter().filter_map(|pair| pair.etcd.as_ref());
    match cost.is_standstill() {
        true => runs.iter().all(|pair| pair.shows(cost)),
        false => !is_excused(ours, cost) && of_etcd.all(|etcd| ours.is_worse_by(cost, etcd)),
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
        // A repetition may show a cost that the first run lacks.
        let costs = runs.iter().flat_map(|pair| pair.ours.costs.keys().map(|cost| (*cost, &pair.ours)));
        match costs.filter(|(cost, ours)| holds(*cost, ours, runs)).map(|(cost, _)| cost).min() {
            Some(cost) => (runs.len() >= RUNS).then_some(Verdict::Fault(cost)),
            None => Some(Verdict::Chance),
        }
    }

    /// Returns true if this verdict is as good as the expected one. Timing decides whether etcd does well too,
    /// and whether a difference repeats.
    pub fn meets(self, expected: Verdict) -> bool {
        self == Verdict::Chance || self <= expected.max(Verdict::OnlyQuorate)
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

impl FromStr for Verdict {
    type Err = anyhow::Error;

    /// Reads a verdict that a script may expect.
    fn from_str(text: &str) -> anyhow::Result<Verdict> {
        let known = [Verdict::Well, Verdict::NeitherWell, Verdict::Exception];
        let found = known.into_iter().find(|verdict| verdict.to_string() == text);
        found
            .with_context(|| format!("`{text}` is none of `{}`", known.map(|it| it.to_string()).join("`, `")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mishaps::outcome::{AskedChange, Reply};
    use Cost::{Crash, LostSession, LostWrites, Standstill, StuckMember, Violation, WrongList};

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
            (pair(&[StuckMember], &[LostWrites]), Some(Verdict::OnlyQuorate)),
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
    fn any_other_cost_counts_once_if_etcd_never_has_it() {
        for cost in [Crash, WrongList, LostWrites, LostSession] {
            let well = || pair(&[], &[]);
            assert_eq!(Verdict::of(&[pair(&[cost], &[]), well()]), None);
            assert_eq!(Verdict::of(&[pair(&[cost], &[]), well(), well()]), Some(Verdict::Fault(cost)));
            assert_eq!(Verdict::of(&[pair(&[cost], &[]), pair(&[], &[cost])]), Some(Verdict::Chance));
            let in_a_repetition = [pair(&[Standstill], &[]), pair(&[cost], &[]), well()];
            assert_eq!(Verdict::of(&in_a_repetition), Some(Verdict::Fault(cost)));
        }
        assert!(pair(&[Crash], &[Standstill]).shows(Crash));
    }

    #[test]
    fn to_lose_all_is_worse_than_to_lose_one() {
        let losing = |lost| Outcome { lost, ..outcome(&[LostWrites]) };
        assert!(losing(40).is_worse_by(LostWrites, &losing(1)));
        assert!(!losing(40).is_worse_by(LostWrites, &losing(30)));
    }

    #[test]
    fn a_script_must_do_as_well_as_it_expects() {
        let expected: Verdict = "Quorate does well".parse().unwrap();
        assert!(Verdict::OnlyQuorate.meets(expected) && Verdict::BothWell.meets(expected));
        assert!(!Verdict::Exception.meets(expected) && !Verdict::NeitherWell.meets(expected));
        assert!("FAULT: only etcd does well".parse::<Verdict>().is_err());
    }

    #[test]
    fn an_exception_excuses_no_lost_write_and_no_crash() {
        let claimed = |costs: &[Cost]| {
            let mut pair = pair(costs, &[]);
            pair.ours.exception = Some("a risk".to_owned());
            Verdict::of(&[pair.clone(), pair.clone(), pair])
        };
        assert_eq!(claimed(&[Standstill]), Some(Verdict::Exception));
        assert_eq!(claimed(&[Standstill, LostWrites]), Some(Verdict::Fault(LostWrites)));
        assert_eq!(claimed(&[StuckMember, Crash]), Some(Verdict::Fault(Crash)));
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
        for cost in [Standstill, StuckMember, Crash] {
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
