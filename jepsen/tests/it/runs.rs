//! Runs each workload on one healthy Quorate member: the histories must be complete and have no anomalies.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jepsen::cell::{recheck, run_cell};
use jepsen::driver::Load;
use jepsen::history::{History, Notice, Outcome};
use jepsen::run::Settings;
use jepsen::workload;
use tests::Program;

fn settings(workload: &str) -> Settings {
    Settings {
        workload: workload.to_owned(),
        nemesis: "none".to_owned(),
        seed: 7,
        time: Duration::from_secs(4),
        members: 1,
        program: Program::ours(),
        load: Load { clients: 6, rate: 200.0, patience: Duration::from_secs(5) },
        flags: Vec::new(),
        loopback: true,
        mutant: None,
        control: false,
        learner: None,
        mixed: None,
    }
}

fn history(dir: &Path) -> Result<History> {
    Ok(serde_json::from_slice(&std::fs::read(dir.join("history.json"))?)?)
}

/// The revisions that the only observer received, in order.
fn observed(history: &History) -> Vec<i64> {
    let seen = history.watches.iter().filter(|watch| watch.observer).flat_map(|watch| &watch.seen);
    let mut revisions = Vec::new();
    for seen in seen {
        if let Notice::Events(events) = &seen.what {
            revisions.extend(events.iter().map(|event| event.pair.modified));
        }
    }
    revisions.dedup();
    revisions
}

#[tokio::test(flavor = "multi_thread")]
async fn healthy_runs_are_complete_and_have_no_anomalies() -> Result<()> {
    for name in workload::NAMES {
        let dir = tempfile::tempdir()?;
        let results = run_cell(&settings(name), dir.path()).await.context(name)?;
        ensure!(results.anomalies.is_empty(), "{name}: {:?}", results.anomalies);
        // The workloads that check progress set their own, low rate.
        let probes = workload::by_name(name).is_some_and(|workload| !workload.probes().is_empty());
        ensure!(results.operations.done > if probes { 15 } else { 100 }, "{name}: {:?}", results.operations);

        let history = history(dir.path())?;
        let ended = history.ends.first().context("the run got the member's hash")?.revision;
        ensure!(
            observed(&history) == (2..=ended).collect::<Vec<_>>(),
            "{name}: the observer missed something"
        );
        for operation in &history.operations {
            // There were no faults, so only the state machine may refuse requests.
            let fine = match &operation.outcome {
                Outcome::Done(_) => true,
                Outcome::Refused(why) => why.contains("etcdserver: "),
                Outcome::Unknown(_) => false,
            };
            ensure!(fine, "{name}: {operation:?}");
        }
        ensure!(!dir.path().join("logs").exists(), "{name}: logs are kept only after anomalies");

        let again = recheck(dir.path())?;
        ensure!(again.anomalies == results.anomalies && again.operations == results.operations);
    }
    Ok(())
}

/// These workloads must start several watchers that receive events.
#[tokio::test(flavor = "multi_thread")]
async fn workloads_start_watchers() -> Result<()> {
    for name in ["watch", "kubernetes"] {
        let dir = tempfile::tempdir()?;
        run_cell(&settings(name), dir.path()).await.context(name)?;
        let history = history(dir.path())?;
        let with_events = history.watches.iter().filter(|watch| {
            !watch.observer && watch.seen.iter().any(|seen| matches!(seen.what, Notice::Events(_)))
        });
        ensure!(with_events.count() >= 2, "{name}: {} watchers", history.watches.len());
    }
    Ok(())
}

/// If the server does not start, the run is an error and not an anomaly.
#[tokio::test]
async fn a_run_that_cannot_start_is_an_error() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let missing = Settings { program: Program::at("/nowhere/etcd".into(), true), ..settings("set") };
    ensure!(run_cell(&missing, dir.path()).await.is_err());
    Ok(())
}
