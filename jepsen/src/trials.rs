//! Tests the checkers: runs servers with a deliberate bug (mutants), which the
//! checkers must notice.
//!
//! Each mutant names its workload and nemesis. They run with a new seed each
//! time until a checker that the mutant names finds an anomaly. Before that
//! comes the control: the same program without a mutant must be clean under
//! each of these workloads and nemeses. An anomaly there has nothing to do with
//! a mutant.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use mutants::{ALL, Mutant};

use crate::cell::run_cell;
use crate::report::page;
use crate::report::summary::Results;
use crate::run::Settings;
use crate::say;

/// The mutants to run, and how.
#[derive(Debug, Clone)]
pub struct Trials {
    mutants: Vec<Mutant>,
    /// The most runs of one mutant; 0 runs only the control.
    pub attempts: u32,
    /// Whether the program runs without a mutant first.
    pub control: bool,
}

impl Trials {
    /// Mutants by name; all if no name is given.
    ///
    /// # Errors
    /// If there is no mutant of a name.
    pub fn of(names: &[String], attempts: u32, control: bool) -> Result<Trials> {
        let named = names.iter().map(|name| named(name));
        let mutants = match names.is_empty() {
            true => ALL.to_vec(),
            false => named.collect::<Result<_>>()?,
        };
        Ok(Trials { mutants, attempts, control })
    }

    /// Runs them and prints the table. Gives true if every mutant was caught and the control was clean.
    ///
    /// # Errors
    /// If the settings of a run are wrong, or the table cannot be written.
    pub async fn run(
        &self,
        mut seed: u64,
        settings: impl Fn(&str, &str, u64) -> Result<Settings>,
        out: &Path,
    ) -> Result<bool> {
        let began = Instant::now();
        let mut all = Vec::new();
        let mut well = true;
        for (workload, nemesis) in self.places() {
            let settings = Settings { control: true, ..settings(workload, nemesis, seed)? };
            seed += 1;
            say(format!("control, seed {}: {}", settings.seed, settings.command()));
            let results = attempt(&settings, &out.join(format!("control/{workload}-{nemesis}"))).await?;
            well &= results.as_ref().is_some_and(|results| results.anomalies.is_empty());
            all.extend(results);
        }
        let mut missed = Vec::new();
        for mutant in &self.mutants {
            let mut caught = false;
            for at in 1..=self.attempts {
                let plain = settings(mutant.workload(), mutant.nemesis(), seed)?;
                let settings = Settings { mutant: Some(*mutant), ..plain };
                seed += 1;
                say(format!("{} {at}, seed {}: {}", mutant.name(), settings.seed, settings.command()));
                let results = attempt(&settings, &out.join(format!("{}/{at}", mutant.name()))).await?;
                caught = results.as_ref().is_some_and(|results| !results.caught_by().is_empty());
                all.extend(results);
                if caught {
                    break;
                }
            }
            if !caught && self.attempts > 0 {
                missed.push(mutant.name());
            }
        }
        let table = page::mutants(&all);
        say(format!("{table}{} runs in {} s", all.len(), began.elapsed().as_secs()));
        std::fs::write(out.join("mutants.md"), table)?;
        // The table lacks a mutant whose runs did not start.
        if !missed.is_empty() {
            say(format!("not caught: {}", missed.join(", ")));
        }
        Ok(well && missed.is_empty())
    }

    /// The workload and nemesis of each mutant, without repetition; none if there is no control.
    fn places(&self) -> BTreeSet<(&'static str, &'static str)> {
        let places = self.mutants.iter().map(|mutant| (mutant.workload(), mutant.nemesis()));
        places.filter(|_| self.control).collect()
    }
}

/// Finds a mutant by its name.
///
/// # Errors
/// If there is none.
pub fn named(name: &str) -> Result<Mutant> {
    Mutant::by_name(name).with_context(|| format!("no such mutant: {name}"))
}

/// Runs once and prints a line with the result. Gives `None` if the run could not start.
async fn attempt(settings: &Settings, dir: &Path) -> Result<Option<Results>> {
    settings.ensure_armed()?;
    match run_cell(settings, dir).await {
        Ok(results) => {
            say(format!("  {}", page::found(&results)));
            Ok(Some(results))
        }
        Err(error) => {
            say(format!("  not run: {error:#}"));
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{nemesis, workload};

    /// The names of all checkers: of histories, and of the run itself.
    fn checkers() -> BTreeSet<String> {
        let run = crate::history::Run { workload: "append".to_owned(), ..Default::default() };
        let history = crate::history::History { run, ..Default::default() };
        let checks = crate::check::all(&history).checks;
        checks.into_iter().map(|check| check.checker).chain([crate::run::CHECKER.to_owned()]).collect()
    }

    #[test]
    fn every_mutant_can_be_tried() {
        let checkers = checkers();
        for mutant in ALL {
            assert!(workload::by_name(mutant.workload()).is_some(), "{mutant:?}");
            assert!(nemesis::by_name(mutant.nemesis()).is_some(), "{mutant:?}");
            for checker in mutant.checkers().split(',') {
                assert!(checkers.contains(checker), "{mutant:?} is meant for {checker}");
            }
            assert_eq!(Mutant::by_name(mutant.name()), Some(*mutant));
        }
    }

    /// A checker without a mutant could be unable to find anything.
    #[test]
    fn every_checker_has_a_mutant() {
        let meant: BTreeSet<&str> = ALL.iter().flat_map(|mutant| mutant.checkers().split(',')).collect();
        for checker in checkers() {
            assert!(meant.contains(checker.as_str()), "{checker}");
        }
    }

    #[test]
    fn mutants_are_chosen_by_name() {
        let names = ["drop-event".to_owned(), "skip-past".to_owned()];
        let chosen = Trials::of(&names, 1, true).expect("they exist");
        assert_eq!(chosen.mutants, [Mutant::DropEvent, Mutant::SkipPast]);
        // Both have the same workload and nemesis.
        assert_eq!(chosen.places().len(), 1);
        assert!(Trials::of(&["nobody".to_owned()], 1, true).is_err());
        assert!(Trials::of(&[], 1, false).expect("all").places().is_empty());
    }
}
