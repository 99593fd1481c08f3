//! Runs many scripts on both servers, and reports the verdicts.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join;
use futures::{StreamExt, stream};
use serde::de::DeserializeOwned;
use tests::Program;
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::outcome::{Cost, Outcome};
use super::script::Script;
use super::shrink::shrink;
use super::trial::OUTCOME;
use super::verdict::{Pair, RUNS, Verdict};
use crate::say;

/// The time limit of a trial. It only ends a trial that hangs.
const TRIAL_TIME_MAX: Duration = Duration::from_secs(600);

/// The settings of a search.
#[derive(Debug)]
pub struct Search {
    /// Quorate's server.
    pub ours: Program,
    /// etcd's server.
    pub etcd: Program,
    /// The directory for the evidence.
    pub out: PathBuf,
    /// The number of trials at a time.
    pub jobs: usize,
    /// If true, etcd runs a script only after Quorate has had a cost.
    pub is_lazy: bool,
    /// If true, the script of each fault is shortened.
    pub shrinks: bool,
}

/// A search that runs.
struct Running<'a> {
    search: &'a Search,
    /// A trial holds a permit.
    trials: Semaphore,
    /// Numbers the pairs of trials, which gives each its own directory.
    pairs: AtomicUsize,
    /// True if a script has done worse than it expects.
    has_surprise: AtomicBool,
}

impl Search {
    /// Runs the scripts, each of which has a name, and prints their verdicts. Returns false after a fault.
    ///
    /// # Errors
    /// If the tool has failed in a script, and no other script has shown a fault.
    pub async fn run(&self, scripts: impl Iterator<Item = (String, Script)>) -> Result<bool> {
        let running = Running {
            search: self,
            trials: Semaphore::new(self.jobs),
            pairs: AtomicUsize::new(0),
            has_surprise: AtomicBool::new(false),
        };
        let running = &running;
        let at_once = if self.is_lazy { self.jobs } else { self.jobs.div_ceil(2) };
        let judged = stream::iter(scripts).map(|(name, script)| async move {
            let judged = running.judge(&name, &script).await;
            if let (Ok((verdict, _)), Some(expected)) = (&judged, script.expected)
                && !verdict.meets(expected)
            {
                say(format!("{name}: FAULT: the script expects \"{expected}\""));
                running.has_surprise.store(true, Ordering::Relaxed);
            }
            judged.inspect_err(|error| say(format!("{name}: not run: {error:#}"))).ok()
        });
        let judged: Vec<Option<(Verdict, Pair)>> = judged.buffer_unordered(at_once).collect().await;
        let not_run = judged.iter().filter(|judged| judged.is_none()).count();
        let judged: Vec<(Verdict, Pair)> = judged.into_iter().flatten().collect();
        print_counts(&judged);
        let has_fault = judged.iter().any(|(verdict, _)| matches!(verdict, Verdict::Fault(_)));
        if has_fault || running.has_surprise.load(Ordering::Relaxed) {
            return Ok(false);
        }
        ensure!(not_run == 0, "{not_run} scripts did not run; see {}", self.out.display());
        Ok(true)
    }
}

impl Running<'_> {
    /// Runs a script and prints its verdict. Keeps the evidence unless Quorate has done well.
    async fn judge(&self, name: &str, script: &Script) -> Result<(Verdict, Pair)> {
        let dir = self.search.out.join(name);
        let (verdict, pair) = self.decide(script, &dir).await?;
        let etcd = pair.etcd.as_ref().map_or(String::new(), |etcd| format!("; etcd: {etcd}"));
        say(format!("{name}: {verdict} (Quorate: {}{etcd})", pair.ours));
        match verdict {
            Verdict::Fault(cost) => self.explain(name, script, cost, &dir).await?,
            Verdict::Chance | Verdict::Exception | Verdict::NeitherWell => {}
            _ => fs::remove_dir_all(&dir)?,
        }
        Ok((verdict, pair))
    }

    /// Repeats a script until its verdict is clear. Returns the run that shows the verdict.
    async fn decide(&self, script: &Script, dir: &Path) -> Result<(Verdict, Pair)> {
        let mut runs = Vec::new();
        loop {
            // A repetition is mainly about etcd's side.
            runs.push(self.pair(script, dir, self.search.is_lazy && runs.is_empty()).await?);
            match Verdict::of(&runs) {
                Some(verdict @ Verdict::Fault(cost)) => {
                    let showing = runs.into_iter().find(|pair| pair.shows(cost));
                    return Ok((verdict, showing.expect("a fault has a run that shows it")));
                }
                Some(verdict) => return Ok((verdict, runs.swap_remove(0))),
                None => assert!(runs.len() < RUNS, "the verdict is clear after {RUNS} runs"),
            }
        }
    }

    /// Prints the shortest script that shows a fault, and the command that repeats it.
    async fn explain(&self, name: &str, script: &Script, cost: Cost, dir: &Path) -> Result<()> {
        let mut shortest = script.clone();
        if self.search.shrinks {
            let attempts = dir.join("shorter");
            let shows = async |script: &Script| {
                let pair = self.pair(script, &attempts, self.search.is_lazy).await;
                pair.is_ok_and(|pair| pair.shows(cost))
            };
            let shorter = shrink(script.clone(), shows).await;
            // One run of a shorter script may have shown the cost by chance.
            let confirms = |(verdict, _)| verdict == Verdict::Fault(cost);
            if shorter != *script && self.decide(&shorter, &attempts).await.is_ok_and(confirms) {
                shortest = shorter;
            }
        }
        let file = dir.join("script.txt");
        fs::write(&file, format!("{shortest}\n"))?;
        let Search { ours, etcd, .. } = self.search;
        let command =
            format!("jepsen mishaps --program {:?} --real-etcd {:?} {file:?}", ours.path(), etcd.path());
        let steps = shortest.to_string().replace('\n', "\n    ");
        say(format!("\n{name}: this script shows the fault:\n    {steps}\nRepeat it with: {command}\n"));
        Ok(())
    }

    /// Runs a script once on each side. `is_lazy`: on etcd only if it has cost Quorate something.
    async fn pair(&self, script: &Script, dir: &Path, is_lazy: bool) -> Result<Pair> {
        let dir = dir.join(format!("run-{}", self.pairs.fetch_add(1, Ordering::Relaxed)));
        fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let file = dir.join("script.txt");
        fs::write(&file, format!("{script}\n"))?;
        let ours = self.trial(&file, &self.search.ours);
        let etcd = self.trial(&file, &self.search.etcd);
        let (ours, etcd) = if is_lazy {
            let ours = ours.await?;
            if ours.costs.is_empty() {
                return Ok(Pair { ours, etcd: None });
            }
            (ours, etcd.await)
        } else {
            let (ours, etcd) = join(ours, etcd).await;
            (ours?, etcd)
        };
        // A violation of safety needs no comparison.
        let etcd = if ours.has(Cost::Violation) { etcd.ok() } else { Some(etcd?) };
        Ok(Pair { ours, etcd })
    }

    /// Runs a script when a job is free.
    async fn trial(&self, script: &Path, program: &Program) -> Result<Outcome> {
        let _permit = self.trials.acquire().await?;
        in_own_process(script, program, &[]).await
    }
}

/// Runs a script in a process of its own, with the evidence beside the script's file. Returns the result that it has written.
pub(super) async fn in_own_process<T: DeserializeOwned>(
    script: &Path,
    program: &Program,
    flags: &[&str],
) -> Result<T> {
    let (side, flag) = if program.is_ours() { ("quorate", "--program") } else { ("etcd", "--real-etcd") };
    let dir = script.with_file_name(side);
    fs::create_dir_all(&dir)?;
    let steps = dir.join("steps.txt");
    let output = File::create(&steps)?;
    // The kernel kills the trial when this process ends.
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(std::env::current_exe()?);
    command.arg("mishap").arg(script).arg(flag).arg(program.path()).arg("--out").arg(&dir).args(flags);
    command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).kill_on_drop(true);
    let status = timeout(TRIAL_TIME_MAX, command.status()).await;
    let status = status.with_context(|| format!("the trial hangs; see {}", steps.display()))??;
    ensure!(matches!(status.code(), Some(0 | 1)), "the trial ended with {status}; see {}", steps.display());
    Ok(serde_json::from_slice(&fs::read(dir.join(OUTCOME))?)?)
}

fn print_counts(judged: &[(Verdict, Pair)]) {
    let mut counts = BTreeMap::<String, usize>::new();
    for (verdict, _) in judged {
        *counts.entry(verdict.to_string()).or_default() += 1;
    }
    say(format!("\n{:5}  scripts", judged.len()));
    for (verdict, count) in counts {
        say(format!("{count:5}  {verdict}"));
    }
    let both_well =
        || judged.iter().filter(|(verdict, _)| *verdict == Verdict::BothWell).map(|(_, pair)| pair);
    let ours = median(both_well().map(|pair| &pair.ours));
    let etcd = median(both_well().filter_map(|pair| pair.etcd.as_ref()));
    if let Some((ours, etcd)) = ours.zip(etcd) {
        say(format!("median time without writes where both do well: Quorate {ours:.1?}, etcd {etcd:.1?}"));
    }
}

fn median<'a>(outcomes: impl Iterator<Item = &'a Outcome>) -> Option<Duration> {
    let mut times: Vec<Duration> = outcomes.map(|outcome| outcome.without_writes).collect();
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}
