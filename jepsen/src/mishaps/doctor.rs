//! Judges `etcdctl doctor` and the page `/ui` while the faults of a script last. Writes at each member show the truth.
//!
//! Two claims are never allowed: "healthy" while a listed member does not serve, and the advice to force a new cluster while
//! a majority serves. After a single fault, the findings must also name the member that does not serve.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use ::tests::Program;
use anyhow::{Context, Result, ensure};
use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use super::operator::Operator;
use super::script::Script;
use super::search::in_own_process;
use super::trial::{OUTCOME, do_steps};
use crate::say;

/// The time between the last step and the questions. Members notice a silent peer within it, and elect a leader.
const SETTLING: Duration = Duration::from_secs(5);
/// The share of the scripts with one fault in which the findings must name the right member.
const NAMED_PERCENT_MIN: usize = 95;
/// These words are in each advice to force a new cluster.
const FORCE_ADVICE: &str = "make a new cluster";

/// The findings that one question has got.
#[derive(Debug, Clone)]
pub struct Answer {
    /// The tool and the host, for people.
    pub asked: String,
    /// The most urgent one comes first.
    pub findings: Vec<Finding>,
}

/// A finding, as the doctor and the page give it.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Finding {
    /// `fault`, `warning` or `note`.
    pub severity: String,
    /// The name of its member's host. Empty: it is about the cluster.
    pub member: String,
    /// The problem.
    pub fact: String,
    /// The next steps.
    pub advice: String,
}

/// The result of one round of writes.
#[derive(Debug, Clone, Default)]
pub struct Truth {
    /// True if a member has accepted a write.
    pub has_quorum: bool,
    /// The members that have accepted a write, and the learners that have got one.
    pub serving: BTreeSet<String>,
    /// The members, as each one that has accepted a write lists them. After a fork, these lists differ.
    pub lists: Vec<BTreeSet<String>>,
}

/// The result of one script.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Judgement {
    /// The claims that are never allowed.
    pub false_claims: Vec<String>,
    /// The listed members that do not serve, in a cluster that does.
    pub failed_members: BTreeSet<String>,
    /// The answers whose first fault about a member names none of these.
    pub misses: Vec<String>,
}

/// Runs the steps of a script, asks, and writes the judgement into a directory.
///
/// # Errors
/// If the tool has failed.
pub async fn examine(script: &Script, program: Program, dir: &Path) -> Result<Judgement> {
    std::fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    let mut operator = Operator::found(script, program, true).await.context("the cluster does not start")?;
    let judged = async {
        do_steps(script, &mut operator).await?;
        tokio::time::sleep(SETTLING).await;
        let before = operator.find_truth().await;
        let answers = operator.ask_everywhere().await?;
        ensure!(!answers.is_empty() || !before.has_quorum, "the doctor has printed no report");
        // One write can fail by chance on a busy machine.
        Ok(judge(&answers, &[before, operator.find_truth().await, operator.find_truth().await]))
    };
    let judged: Result<Judgement> = judged.await;
    operator.keep_logs(&dir.join("logs"))?;
    let judgement = judged?;
    std::fs::write(dir.join(OUTCOME), serde_json::to_string_pretty(&judgement)?)?;
    Ok(judgement)
}

/// Compares the answers with the rounds of writes around them. A member counts as failed only if it fails in each round.
fn judge(answers: &[Answer], rounds: &[Truth]) -> Judgement {
    let serving: BTreeSet<String> = rounds.iter().flat_map(|round| round.serving.iter().cloned()).collect();
    let lists = || rounds.iter().flat_map(|round| &round.lists);
    let do_all_serve = lists().any(|list| list.is_subset(&serving));
    let has_quorum = rounds.iter().all(|round| round.has_quorum);
    let mut judgement = Judgement::default();
    if has_quorum && !do_all_serve {
        judgement.failed_members = lists().flat_map(|list| list.difference(&serving)).cloned().collect();
    }
    for Answer { asked, findings } in answers {
        if !do_all_serve && findings.iter().all(|finding| finding.severity == "note") {
            judgement.false_claims.push(format!("{asked} calls the cluster healthy"));
        }
        if has_quorum && findings.iter().any(|finding| finding.advice.contains(FORCE_ADVICE)) {
            judgement.false_claims.push(format!("{asked} advises a new cluster while a majority serves"));
        }
        if !judgement.failed_members.is_empty() && !names_one_of(&judgement.failed_members, asked, findings) {
            let first = findings.first().map_or("no finding", |finding| &finding.fact);
            judgement.misses.push(format!("{asked}: {first}"));
        }
    }
    judgement
}

/// From its own host, a member that is cut off looks like all others. There it is enough to say that this host may be cut off.
fn names_one_of(failed: &BTreeSet<String>, asked: &str, findings: &[Finding]) -> bool {
    let is_own_host = failed.iter().any(|name| asked.ends_with(&format!(" {name}")));
    if is_own_host && findings.first().is_some_and(|finding| finding.advice.contains("may be cut off")) {
        return true;
    }
    findings
        .iter()
        .find(|finding| !finding.member.is_empty())
        .is_some_and(|finding| failed.contains(&finding.member))
}

/// Runs the scripts, each of which has a name, and prints their judgements. Returns false after a false claim, or if too few
/// scripts with one step name the right member.
///
/// # Errors
/// If the tool has failed in a script.
pub async fn search(
    program: &Program,
    scripts: impl Iterator<Item = (String, Script)>,
    jobs: usize,
    out: &Path,
) -> Result<bool> {
    let judged = stream::iter(scripts).map(|(name, script)| async move {
        let judged = run(program, &name, &script, &out.join(&name)).await;
        judged
            .inspect_err(|error| say(format!("{name}: not run: {error:#}")))
            .ok()
            .map(|judgement| (script, judgement))
    });
    let judged: Vec<Option<(Script, Judgement)>> = judged.buffer_unordered(jobs).collect().await;
    let not_run = judged.iter().filter(|judged| judged.is_none()).count();
    let judged: Vec<(Script, Judgement)> = judged.into_iter().flatten().collect();
    let with_false_claims = judged.iter().filter(|(_, judgement)| !judgement.false_claims.is_empty()).count();
    let with_one_fault =
        || judged.iter().filter(|(script, it)| script.steps.len() == 1 && !it.failed_members.is_empty());
    let all = with_one_fault().count();
    let named = with_one_fault().filter(|(_, judgement)| judgement.misses.is_empty()).count();
    say(format!("\n{:5}  scripts\n{with_false_claims:5}  with a false claim", judged.len()));
    say(format!(
        "{all:5}  with one fault that stops a member\n{named:5}  of these name that member in each answer"
    ));
    let passes = with_false_claims == 0 && 100 * named >= NAMED_PERCENT_MIN * all;
    ensure!(!passes || not_run == 0, "{not_run} scripts did not run; see {}", out.display());
    Ok(passes)
}

/// Runs one script in a process of its own. Keeps the evidence unless all answers are right.
async fn run(program: &Program, name: &str, script: &Script, dir: &Path) -> Result<Judgement> {
    std::fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    let file = dir.join("script.txt");
    std::fs::write(&file, format!("{script}\n"))?;
    let judgement: Judgement = in_own_process(&file, program, &["--doctor"]).await?;
    let misses = judgement.misses.iter().filter(|_| script.steps.len() == 1);
    let wrong: Vec<&str> = judgement.false_claims.iter().chain(misses).map(String::as_str).collect();
    if wrong.is_empty() {
        say(format!("{name}: right"));
        std::fs::remove_dir_all(dir)?;
    } else {
        say(format!("{name}: WRONG: {}", wrong.join("; ")));
    }
    Ok(judgement)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(serving: &[&str], findings: &[(&str, &str, &str)]) -> Judgement {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let has_quorum = serving.len() > 1;
        let lists = has_quorum.then(|| names(&["A", "B", "C"])).into_iter().collect();
        let finding = |(severity, member, advice): &(&str, &str, &str)| Finding {
            severity: (*severity).to_owned(),
            member: (*member).to_owned(),
            advice: (*advice).to_owned(),
            ..Finding::default()
        };
        let answer =
            Answer { asked: "the doctor at A".to_owned(), findings: findings.iter().map(finding).collect() };
        judge(&[answer], &[Truth { has_quorum, serving: names(serving), lists }])
    }

    #[test]
    fn each_wrong_answer_is_caught() {
        assert_eq!(judged(&["A", "B", "C"], &[("note", "", "")]), Judgement::default());
        assert_eq!(judged(&["A", "B"], &[("note", "", "")]).false_claims.len(), 1);
        assert_eq!(judged(&[], &[]).false_claims.len(), 1);
        assert_eq!(judged(&["A", "B"], &[("fault", "C", FORCE_ADVICE)]).false_claims.len(), 1);
        assert_eq!(judged(&[], &[("fault", "", FORCE_ADVICE)]), Judgement::default());
        assert_eq!(judged(&["A", "B"], &[("fault", "C", "")]).misses.len(), 0);
        assert_eq!(judged(&["A", "B"], &[("fault", "B", ""), ("fault", "C", "")]).misses.len(), 1);
        assert_eq!(judged(&["A", "B"], &[("fault", "", "This host may be cut off")]).misses.len(), 1);
        assert_eq!(judged(&["B", "C"], &[("fault", "", "This host may be cut off")]).misses.len(), 0);
    }
}
