//! The results of one run, and of several runs together.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::words::count;
use crate::check::availability::{self, Availability};
use crate::check::{Anomaly, Check, Verdict};
use crate::history::{History, Nanos, Notice, Outcome, Run};

/// In nanoseconds.
const SECOND: f64 = 1e9;

/// The results of one run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Results {
    /// The settings of the run.
    pub run: Run,
    /// The number of operations by outcome.
    pub operations: Counts,
    /// The number of events that watchers received.
    pub events: usize,
    /// The number of faults by kind.
    pub faults: BTreeMap<String, usize>,
    /// The time without a successful write.
    pub unavailable: Unavailable,
    /// The anomalies of all checkers, at most [`TOLD_MAX`](crate::check::TOLD_MAX) of each name.
    pub anomalies: Vec<Anomaly>,
    /// The counts of each checker, without the anomalies themselves.
    #[serde(default)]
    pub checks: Vec<Check>,
    /// Further notes for people, for example about failures of the nemesis.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The mutant of the server, if it was built with mutants.
    #[serde(default)]
    pub mutant: Option<Mutant>,
}

/// The number of operations by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// With a successful response.
    pub done: usize,
    /// Certainly without effect.
    pub refused: usize,
    /// With an unknown outcome.
    pub unknown: usize,
}

/// Time without a successful write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Unavailable {
    /// The longest time between two successful writes, in seconds.
    pub longest: f64,
    /// The number of seconds of the run without a successful write.
    pub total: u64,
}

/// A rule that the server broke on purpose.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mutant {
    /// The name; empty if the server broke no rule.
    pub name: String,
    /// At least one of these checkers must find it.
    pub meant: Vec<String>,
}

impl Mutant {
    /// For a server that was built with mutants, but broke no rule.
    pub fn none() -> Mutant {
        Mutant::default()
    }
}

impl From<mutants::Mutant> for Mutant {
    fn from(mutant: mutants::Mutant) -> Mutant {
        let meant = mutant.checkers().split(',').map(str::to_owned).collect();
        Mutant { name: mutant.name().to_owned(), meant }
    }
}

impl Results {
    /// The results of a history with these anomalies.
    pub fn of(history: &History, anomalies: Vec<Anomaly>) -> Results {
        let mut operations = Counts::default();
        for operation in &history.operations {
            match operation.outcome {
                Outcome::Done(_) => operations.done += 1,
                Outcome::Refused(_) => operations.refused += 1,
                Outcome::Unknown(_) => operations.unknown += 1,
            }
        }
        let notices = history.watches.iter().flat_map(|watch| &watch.seen).map(|seen| &seen.what);
        let events =
            notices.map(|what| if let Notice::Events(events) = what { events.len() } else { 0 }).sum();
        let mut faults = BTreeMap::new();
        for fault in &history.faults {
            *faults.entry(fault.kind.clone()).or_default() += 1;
        }
        let run = history.run.clone();
        let unavailable = availability::measure(history).into();
        Results { run, operations, events, faults, unavailable, anomalies, ..Results::default() }
    }

    /// The results of a history with the verdict of the checkers.
    pub fn judged(history: &History, verdict: Verdict) -> Results {
        let anomalies = verdict.anomalies().cloned().collect();
        let bare = |check| Check { anomalies: Vec::new(), ..check };
        let checks = verdict.checks.into_iter().map(bare).collect();
        Results { checks, ..Results::of(history, anomalies) }
    }

    /// The number of anomalies of each name, including those that were only counted.
    pub fn found(&self) -> BTreeMap<&str, u64> {
        let mut told: BTreeMap<&str, u64> = BTreeMap::new();
        for anomaly in &self.anomalies {
            *told.entry(&anomaly.name).or_default() += 1;
        }
        let mut counted: BTreeMap<&str, u64> = BTreeMap::new();
        for (name, times) in self.checks.iter().flat_map(|check| &check.found) {
            *counted.entry(name).or_default() += times;
        }
        for (name, times) in counted {
            let all = told.entry(name).or_default();
            *all = times.max(*all);
        }
        told
    }

    /// Sets the notes.
    #[must_use]
    pub fn noting(self, notes: Vec<String>) -> Results {
        Results { notes, ..self }
    }

    /// Sets the mutant.
    #[must_use]
    pub fn of_mutant(self, mutant: Mutant) -> Results {
        Results { mutant: Some(mutant), ..self }
    }

    /// The checkers that found anomalies.
    pub fn noticed_by(&self) -> BTreeSet<&str> {
        self.anomalies.iter().map(|anomaly| anomaly.checker.as_str()).collect()
    }

    /// The checkers that caught the mutant. Only the checkers in [`Mutant::meant`] count.
    pub fn caught_by(&self) -> BTreeSet<&str> {
        let meant = self.mutant.iter().flat_map(|mutant| &mutant.meant);
        let names: BTreeSet<&str> = meant.map(String::as_str).collect();
        self.noticed_by().intersection(&names).copied().collect()
    }
}

impl Counts {
    /// The number of all operations.
    pub fn all(&self) -> usize {
        self.done + self.refused + self.unknown
    }
}

impl From<Availability> for Unavailable {
    fn from(measured: Availability) -> Unavailable {
        Unavailable { longest: measured.longest as f64 / SECOND, total: measured.unavailable }
    }
}

/// The time when the clients stopped.
pub(super) fn end(history: &History) -> Nanos {
    match history.run.duration {
        0 => history.operations.iter().map(|operation| operation.returned).max().unwrap_or(0),
        duration => duration,
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Results { run, operations, unavailable, .. } = self;
        writeln!(f, "{} under {}, {} with {} members", run.workload, run.nemesis, run.program, run.members)?;
        if let Some(mutant) = self.mutant.as_ref().filter(|mutant| !mutant.name.is_empty()) {
            writeln!(f, "mutant      {}", mutant.name)?;
        }
        writeln!(f, "seed        {}", run.seed)?;
        writeln!(f, "repeat      {}", run.command)?;
        writeln!(f, "clients     {:.1} s", end_of(run))?;
        writeln!(
            f,
            "operations  {}: {} done, {} refused, {} unknown",
            count(operations.all()),
            count(operations.done),
            count(operations.refused),
            count(operations.unknown)
        )?;
        writeln!(f, "events      {}", count(self.events))?;
        let faults: Vec<String> = self.faults.iter().map(|(kind, times)| format!("{times} {kind}")).collect();
        let faults = if faults.is_empty() { "none".to_owned() } else { faults.join(", ") };
        writeln!(f, "faults      {faults}")?;
        writeln!(f, "no write    at most {:.1} s, {} s in total", unavailable.longest, unavailable.total)?;
        for note in &self.notes {
            writeln!(f, "note        {note}")?;
        }
        for check in &self.checks {
            let looked: Vec<String> = check
                .looked_at
                .iter()
                .map(|(what, times)| format!("{} {what}", count(*times as usize)))
                .collect();
            let took = check.took.as_secs_f64();
            writeln!(f, "checked     {}: {} in {took:.1} s", check.checker, looked.join(", "))?;
        }
        let found: u64 = self.found().values().sum();
        writeln!(f, "anomalies   {}", count(found as usize))?;
        for anomaly in &self.anomalies {
            writeln!(f, "  {} ({}): {}", anomaly.name, anomaly.checker, anomaly.explanation)?;
        }
        Ok(())
    }
}

fn end_of(run: &Run) -> f64 {
    run.duration as f64 / SECOND
}

/// The sum of all runs of one workload under one nemesis.
#[derive(Debug, Default)]
pub(super) struct Cell {
    pub(super) runs: usize,
    pub(super) operations: Counts,
    pub(super) events: usize,
    pub(super) faults: usize,
    pub(super) anomalies: BTreeMap<String, u64>,
    pub(super) clients: f64,
    pub(super) unavailable: Unavailable,
    pub(super) seeds: Vec<u64>,
}

impl Cell {
    pub(super) fn add(&mut self, results: &Results) {
        self.runs += 1;
        self.operations.done += results.operations.done;
        self.operations.refused += results.operations.refused;
        self.operations.unknown += results.operations.unknown;
        self.events += results.events;
        self.faults += results.faults.values().sum::<usize>();
        for (name, times) in results.found() {
            *self.anomalies.entry(name.to_owned()).or_default() += times;
        }
        self.clients += end_of(&results.run);
        self.unavailable.longest = self.unavailable.longest.max(results.unavailable.longest);
        self.unavailable.total += results.unavailable.total;
        self.seeds.push(results.run.seed);
    }

    /// The number of anomalies, and their names.
    pub(super) fn anomalies(&self) -> String {
        let all: u64 = self.anomalies.values().sum();
        if all == 0 {
            return "0".to_owned();
        }
        let each: Vec<String> =
            self.anomalies.iter().map(|(name, times)| format!("{times} {name}")).collect();
        format!("**{all}** ({})", each.join(", "))
    }
}

/// The cells by program, then by nemesis and workload. Runs of mutants are left out.
pub(super) fn cells(results: &[Results]) -> BTreeMap<String, BTreeMap<(String, String), Cell>> {
    let mut programs: BTreeMap<String, BTreeMap<(String, String), Cell>> = BTreeMap::new();
    for results in results.iter().filter(|results| results.mutant.is_none()) {
        let Run { program, nemesis, workload, members, .. } = &results.run;
        let cells = programs.entry(format!("{program}, {members} members")).or_default();
        cells.entry((nemesis.clone(), workload.clone())).or_default().add(results);
    }
    programs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Answer, Body, Fault, Operation, Put, Range};

    const SECOND: Nanos = 1_000_000_000;

    fn operation(returned: Nanos, action: Action, done: bool) -> Operation {
        let body = Body::Put { previous: None };
        let outcome = match done {
            true => Outcome::Done(Answer { revision: 2, body }),
            false => Outcome::Unknown("timed out".to_owned()),
        };
        Operation { client: 0, member: 0, invoked: returned - 1, returned, action, outcome, token: None }
    }

    fn history() -> History {
        let put = || Action::Put(Put::default());
        let operations = vec![
            operation(SECOND / 2, put(), true),
            operation(SECOND * 2, put(), false),
            operation(SECOND * 3, Action::Range(Range::default()), true),
            operation(SECOND * 4 + 1, put(), true),
            operation(SECOND * 5 + 1, put(), true),
        ];
        let run = Run { duration: SECOND * 8, workload: "register".to_owned(), ..Run::default() };
        let kill = Fault { kind: "kill".to_owned(), what: String::new(), began: 1, ended: 2 };
        History { run, operations, faults: vec![kill.clone(), kill], ..History::default() }
    }

    #[test]
    fn seconds_without_a_write_are_counted_to_the_end() {
        let results = Results::of(&history(), Vec::new());
        assert_eq!(results.operations, Counts { done: 4, refused: 0, unknown: 1 });
        // There is no write in [1, 4) and [6, 8).
        assert_eq!(results.unavailable.total, 5);
        assert!((results.unavailable.longest - 3.5).abs() < 0.001, "{:?}", results.unavailable);
        assert_eq!(results.faults["kill"], 2);
    }

    #[test]
    fn a_run_without_any_write_is_unavailable_throughout() {
        let history = History { operations: Vec::new(), ..history() };
        assert_eq!(Results::of(&history, Vec::new()).unavailable, Unavailable { longest: 8.0, total: 8 });
    }

    #[test]
    fn results_are_read_back() {
        let anomaly = Anomaly { name: "watch-gap".to_owned(), watch: Some(1), ..Anomaly::default() };
        let results = Results::of(&history(), vec![anomaly]).noting(vec!["network: loopback".to_owned()]);
        let text = serde_json::to_string(&results).unwrap();
        assert_eq!(serde_json::from_str::<Results>(&text).unwrap(), results);
        assert!(results.to_string().contains("at most 3.5 s, 5 s in total"), "{results}");
        assert!(results.to_string().contains("2 kill"), "{results}");
        assert!(results.to_string().contains("network: loopback"), "{results}");
    }

    #[test]
    fn counted_anomalies_are_in_the_total() {
        let mut check = Check::new("watch");
        check.count("events", 12_000);
        for _ in 0..70 {
            check.add("watch-gap", Vec::new(), || "one is missing".to_owned());
        }
        let results = Results::judged(&history(), Verdict { checks: vec![check], ..Verdict::default() });
        assert_eq!((results.anomalies.len(), results.found()["watch-gap"]), (50, 70));
        assert!(results.to_string().contains("watch: 12,000 events in"), "{results}");
        assert!(results.to_string().contains("anomalies   70\n"), "{results}");
        assert!(results.checks[0].anomalies.is_empty());
    }

    #[test]
    fn only_the_checkers_of_a_mutant_can_catch_it() {
        let anomaly = Anomaly::new("watch", "watch-gap", Vec::new(), String::new());
        let results = |meant: &str| {
            let mutant = Mutant { name: "drop-event".to_owned(), meant: vec![meant.to_owned()] };
            Results::of(&history(), vec![anomaly.clone()]).of_mutant(mutant)
        };
        assert_eq!(results("watch").caught_by(), BTreeSet::from(["watch"]));
        assert_eq!(results("hash").caught_by(), BTreeSet::new());
        assert_eq!(results("hash").noticed_by(), BTreeSet::from(["watch"]));
    }
}
