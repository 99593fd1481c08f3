//! One script on one server.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tests::Program;

use super::clients::{Clients, LOAD, session_has_ended};
use super::kinds::Needs;
use super::operator::{Operator, Recovery};
use super::outcome::{Cost, Outcome, Reply};
use super::script::Script;
use crate::check::{self, Anomaly};
use crate::driver::Driver;
use crate::edn;
use crate::history::{self, Fault, History, Nanos, Operation, Run};
use crate::workload::Workload;

/// The file with the outcome, in the directory of a trial.
pub const OUTCOME: &str = "outcome.json";
/// How long the clients work before the first step, and after the backups.
const WARM_UP: Duration = Duration::from_secs(1);
/// How long the operator waits for an accepted write before the next step. An election needs up to 2 s.
const STEP_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long the operator waits for an accepted write after the last step, before the faults end.
const LAST_WAIT_MAX: Duration = Duration::from_secs(12);

/// Runs a script, and prints its steps. Writes the outcome, the history and the members' logs into a directory.
///
/// # Errors
/// If the tool has failed. The trial then says nothing about the server.
pub async fn run(script: &Script, program: Program, dir: &Path) -> Result<Outcome> {
    std::fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    let is_ours = program.is_ours();
    let mut operator = Operator::found(script, program, false).await.context("the cluster does not start")?;
    let played = play(script, &mut operator, is_ours).await;
    operator.keep_logs(&dir.join("logs"))?;
    let (mut outcome, history) = played?;
    edn::save(&history, dir)?;
    judge(&history, &operator, &mut outcome);
    std::fs::write(dir.join(OUTCOME), serde_json::to_string_pretty(&outcome)?)?;
    Ok(outcome)
}

/// Does the steps while clients work, and lets the cluster recover. Returns the costs that the operator has seen.
async fn play(script: &Script, operator: &mut Operator, is_ours: bool) -> Result<(Outcome, History)> {
    let clients = Clients::new();
    let clock = operator.clock();
    let mut driver = Driver::start(&clients, LOAD, operator.endpoints(), clock, StdRng::seed_from_u64(0));
    tokio::time::sleep(WARM_UP).await;
    do_steps(script, operator).await?;
    let mut outcome = Outcome::default();
    // A fault may need a moment to take effect.
    tokio::time::sleep(WARM_UP).await;
    if !operator.wait_for_writes(LAST_WAIT_MAX).await {
        outcome.costs.insert(Cost::StandstillDuringFaults, "no writes while the faults last".to_owned());
    }
    operator.end_faults().await?;
    let mut recovery = operator.recover().await?;
    note_recovery(operator, &recovery, &mut outcome);
    let duration = clock.now();
    if is_ours {
        recovery = follow_advice(operator, recovery, &mut outcome).await?;
    }
    let crashed = operator.crashed();
    if !crashed.is_empty() {
        outcome.costs.insert(Cost::Crash, format!("crashed: {}", crashed.join(", ")));
    }

    // A watcher leaves a member only when the connection breaks.
    for at in operator.all().into_iter().filter(|at| !recovery.writable.contains(at)) {
        operator.kill(at).await?;
    }
    // The session now learns the state of its lease.
    tokio::time::sleep(WARM_UP).await;
    driver.stop().await;
    driver.finish(&clients.finish(), recovery.writable.clone()).await;
    let is_whole = !recovery.writable.is_empty() && !operator.has_given_up_writes();
    let last = if is_whole { operator.last_revision() } else { 0 };
    let (mut operations, watches, has_all_events) = driver.end(last).await;
    if !has_all_events {
        outcome
            .costs
            .insert(Cost::StarvedWatcher, format!("a watcher does not get the events up to revision {last}"));
    }
    operations.extend_from_slice(operator.probes());
    operations.sort_by_key(|operation| operation.invoked);
    let run = Run { members: operator.all().len(), duration, ..Run::default() };
    let faults =
        vec![Fault { kind: "mishap".to_owned(), what: script.to_string(), began: 0, ended: clock.now() }];
    Ok((outcome, History { run, operations, watches, faults, ..History::default() }))
}

/// Makes the backups that the steps need, and does the steps.
pub(super) async fn do_steps(script: &Script, operator: &mut Operator) -> Result<()> {
    if script.needs(Needs::Backups) {
        operator.back_up().await?;
        tokio::time::sleep(WARM_UP).await;
    }
    for step in &script.steps {
        operator.wait_for_writes(STEP_WAIT_MAX).await;
        operator.run(step).await.with_context(|| format!("in the step `{step}`"))?;
    }
    Ok(())
}

/// Adds the costs that the operator has seen until the end of the recovery.
fn note_recovery(operator: &mut Operator, recovery: &Recovery, outcome: &mut Outcome) {
    outcome.stuck = recovery.stuck.len();
    if recovery.writable.is_empty() {
        outcome.costs.insert(Cost::Standstill, "no member accepts writes again".to_owned());
    } else if !recovery.stuck.is_empty() {
        outcome.costs.insert(Cost::StuckMember, format!("stuck: {}", operator.names(&recovery.stuck)));
    }
    note_list(operator, recovery, outcome);
    outcome.changes = operator.changes().to_vec();
    if let Some(change) = outcome.changes.iter().find(|change| change.reply == Reply::Refused) {
        outcome.costs.insert(Cost::RefusedChange, format!("refused: {}", change.words));
    }
}

fn note_list(operator: &Operator, recovery: &Recovery, outcome: &mut Outcome) {
    let wrong = operator.wrong_entries(recovery);
    if !wrong.is_empty() {
        outcome.costs.insert(Cost::WrongList, wrong.join(", "));
    }
}

/// Follows the advice of each stuck member that claims a listed exception. The claim counts if all members serve
/// afterwards.
async fn follow_advice(
    operator: &mut Operator,
    mut recovery: Recovery,
    outcome: &mut Outcome,
) -> Result<Recovery> {
    let mut claimed = None;
    outcome.has_refused_for_space = operator.has_refused_for_space();
    // The answer to one advice may be another one.
    for _ in 0..2 * outcome.stuck {
        let Some((at, exception)) = operator.find_exception(&recovery).await else { break };
        operator.follow(at, exception.advice, &recovery).await?;
        recovery = operator.recover().await?;
        claimed.get_or_insert(exception.name);
    }
    let Some(claimed) = claimed else { return Ok(recovery) };
    if recovery.stuck.is_empty() && !recovery.writable.is_empty() {
        outcome.exception = Some(claimed.to_owned());
        note_list(operator, &recovery, outcome);
    } else if outcome.stuck == 1 && !operator.lacks_member() {
        // If further members are stuck or gone, the advice may lack the healthy majority that it needs.
        outcome.costs.insert(Cost::FailedAdvice, format!("the advice for \"{claimed}\" does not work"));
    }
    Ok(recovery)
}

/// Adds the costs that the history shows.
fn judge(history: &History, operator: &Operator, outcome: &mut Outcome) {
    outcome.without_writes = Duration::from_nanos(check::availability::measure(history).longest);
    if !operator.has_given_up_writes() {
        if session_has_ended(history) {
            outcome.costs.insert(Cost::LostSession, "a renewed lease has ended".to_owned());
        }
        return note_violations(history, outcome);
    }
    outcome.lost = check::set::check(history).found.get("lost-element").copied().unwrap_or(0);
    if outcome.lost > 0 {
        outcome.costs.insert(Cost::LostWrites, format!("{} acknowledged writes are gone", outcome.lost));
    }
    // The other checkers assume a single history.
    if let Some(since) = operator.whole_since() {
        note_violations(&from_beginning(history, since), outcome);
    }
}

/// The history that begins at this time. It may or may not have each earlier write. The watchers have followed the old one.
fn from_beginning(history: &History, since: Nanos) -> History {
    let doubted = |operation: &Operation| match operation.outcome {
        history::Outcome::Done(_) if operation.invoked < since => Operation {
            outcome: history::Outcome::Unknown("another history".to_owned()),
            ..operation.clone()
        },
        _ => operation.clone(),
    };
    History {
        operations: history.operations.iter().map(doubted).collect(),
        watches: Vec::new(),
        ..history.clone()
    }
}

fn note_violations(history: &History, outcome: &mut Outcome) {
    let verdict = check::all(history);
    // A serializable read may go back in time at a host that has a new member or an old copy.
    let counts = |anomaly: &&Anomaly| anomaly.checker != "serializable";
    if let Some(first) = verdict.anomalies().find(counts) {
        let mut names: Vec<&str> =
            verdict.anomalies().filter(counts).map(|anomaly| anomaly.name.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        let description = format!("{} ({})", names.join(", "), first.explanation.trim_end_matches('.'));
        outcome.costs.insert(Cost::Violation, description);
    }
}
