//! One run and its evidence: runs it, saves the results, and checks a saved run
//! again.
//!
//! The logs of the members are kept only if there were anomalies, or the nemesis failed.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::check::{self, Check};
use crate::history::History;
use crate::report::summary::Results;
use crate::run::{CHECKER, Finished, Settings};
use crate::{edn, report};

/// Runs the workload, checks the history, and writes the evidence to a directory.
///
/// # Errors
/// If the run failed and therefore says nothing about the server.
pub async fn run_cell(settings: &Settings, dir: &Path) -> Result<Results> {
    fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    let logs = dir.join("logs");
    let Finished { history, check, notes } = settings.run(&logs).await?;
    // Saved before the checkers run, so that it survives a checker that panics.
    edn::save(&history, dir)?;
    let mutant = settings.mutant_summary();
    let results = Results { notes, mutant, ..judge(&history, check) };
    report::leave(dir, &history, &results)?;
    if results.anomalies.is_empty() && results.notes.iter().all(|note| !note.starts_with("nemesis: ")) {
        fs::remove_dir_all(&logs).with_context(|| format!("cannot remove {}", logs.display()))?;
    }
    Ok(results)
}

/// Checks the saved history of a run again. Anomalies that the run itself had found are kept.
///
/// # Errors
/// If there is no history.
pub fn recheck(dir: &Path) -> Result<Results> {
    let history = edn::load(&dir.join("history.json"))?;
    // There are no results if a checker panicked.
    let before: Results = match fs::read(dir.join("results.json")) {
        Ok(results) => serde_json::from_slice(&results)?,
        Err(_) => Results::default(),
    };
    let mut check = Check::new(CHECKER);
    for anomaly in before.anomalies.into_iter().filter(|anomaly| anomaly.checker == CHECKER) {
        check.take(anomaly);
    }
    let results = Results { notes: before.notes, mutant: before.mutant, ..judge(&history, check) };
    report::leave(dir, &history, &results)?;
    Ok(results)
}

/// Runs all checkers, and adds the anomalies of the run itself.
fn judge(history: &History, run: Check) -> Results {
    let mut verdict = check::all(history);
    verdict.checks.insert(0, run);
    Results::judged(history, verdict)
}
