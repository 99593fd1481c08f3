//! Prints listings, plans and results, as text or as JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gotext::quote;
use serde::Serialize;
use serde_json::json;

use super::apply::{Outcome, Run};
use super::commands::Commands;
use super::kubernetes::{Incidents, Summary};
use super::listing::{Group, Listing};
use super::plan::{Fate, Kind, LeftOut, Plan, Write, counted};
use crate::failure::{Failure, exit};
use crate::output::{Format, eprint_line, print_line};

/// The output of the command.
#[derive(Debug)]
pub enum Report {
    Text,
    Json,
}

/// A plan or its result in JSON.
#[derive(Serialize)]
struct Document<'a> {
    past_revision: i64,
    revision: i64,
    keys: Vec<Entry<'a>>,
    left_out: Vec<Entry<'a>>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    other_deletions: &'a [Summary],
    #[serde(flatten)]
    rest: serde_json::Value,
}

/// A key in JSON.
#[derive(Serialize)]
struct Entry<'a> {
    /// In base64, as in the output of `get`.
    key: String,
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    is_back: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_lost: bool,
}

impl Report {
    pub fn new(format: Format) -> Result<Self, Failure> {
        match format {
            Format::Simple => Ok(Self::Text),
            Format::Json => Ok(Self::Json),
            _ => Err(Failure::new(
                exit::BAD_FEATURE,
                format!("{} not supported as output format", format.name()),
            )),
        }
    }

    /// Prints the end of the history, and the next step.
    pub fn listing(&self, listing: &Listing) -> Result<(), Failure> {
        let Listing { oldest, revision, groups, omitted, advice, command } = listing;
        if matches!(self, Self::Json) {
            let groups: Vec<_> = groups.iter().map(group_json).collect();
            return print_line(json!({
                "oldest_revision": oldest, "revision": revision, "groups": groups, "omitted_groups": omitted, "advice": advice,
                "command": command,
            }));
        }
        if *omitted > 0 {
            print_line(format!("({} not shown)", counted(*omitted, "earlier line")))?;
        }
        groups.iter().try_for_each(|group| print_line(group_line(group)))?;
        print_line(format!("The history has the revisions {oldest} to {revision}. {advice}"))
    }

    /// Prints a line that cannot wait for the result. It must not break a document of JSON.
    pub fn urgent(&self, line: &str) -> Result<(), Failure> {
        match self {
            Self::Text => return print_line(line),
            Self::Json => eprint_line(line),
        }
        Ok(())
    }

    /// Prints the last incidents, and the next step.
    pub fn incidents(&self, listing: &Incidents) -> Result<(), Failure> {
        if matches!(self, Self::Json) {
            return print_line(serde_json::to_string(listing).map_err(Failure::general)?);
        }
        print_incidents(listing)?;
        print_line(&listing.advice)
    }

    /// Prints a plan. The last line is the command that applies it.
    pub fn plan(&self, plan: &Plan, commands: &Commands) -> Result<(), Failure> {
        let Plan { past_revision, revision, .. } = plan;
        let transactions = plan.transactions().len();
        let command = commands.apply(*past_revision, *revision);
        if matches!(self, Self::Json) {
            let keys = plan.writes.iter().map(|write| entry(write, None)).collect();
            return print_json(
                plan,
                keys,
                json!({"transactions": transactions, "notes": plan.notes, "command": command}),
            );
        }
        print_left_out(plan, false)?;
        for write in &plan.writes {
            let verb = match write.kind() {
                Kind::Deleted => "put back ",
                Kind::Changed => "overwrite",
                Kind::Created => "delete   ",
            };
            print_line(format!("{verb} {}", quote(&write.key)))?;
        }
        print_left_out(plan, true)?;
        print_others(plan, commands)?;
        let summary = match plan.writes.len() {
            0 if plan.left_out.iter().any(|left| left.fate != Fate::Stays) => {
                "The plan writes no object itself.".to_owned()
            }
            0 => format!(
                "The plan is empty: revision {past_revision} has nothing to put back. Check the name, and that this revision is from \
                 before the mistake."
            ),
            writes => format!(
                "The plan returns {} to the state of revision {past_revision}, in {}.",
                plan.count(writes),
                counted(transactions, "transaction")
            ),
        };
        print_line(format!("{summary} {}", left_out_sentence(plan)))?;
        plan.notes.iter().try_for_each(print_line)?;
        print_line(format!("Nothing has changed yet. This applies the plan:\n{command}"))
    }

    /// Tells the revision before the first write, also if the run is killed.
    pub fn beginning(&self, plan: &Plan, revision: i64) -> Result<(), Failure> {
        match self {
            // `undo` deletes no object of Kubernetes.
            Self::Text if plan.has_objects => {
                print_line(format!("The revision before the first write is {revision}."))
            }
            Self::Text => print_line(format!(
                "The revision before the first write is {revision}: with it, you can undo this run."
            )),
            Self::Json => Ok(()),
        }
    }

    /// Prints the outcome of a run, and the error that has ended it. Fails unless all keys of the plan are back, and no object
    /// is lost.
    pub fn result(&self, run: &Run<'_>, error: Option<Failure>) -> Result<(), Failure> {
        let plan = run.plan;
        let back = run.outcomes.iter().filter(|outcome| **outcome == Outcome::Back).count();
        let is_success = back == plan.writes.len() && plan.with_fate(Fate::Lost).next().is_none();
        let gaps = gaps(run);
        let is_complete = is_success && gaps.is_empty();
        let outcomes = || plan.writes.iter().zip(&run.outcomes);
        let error = error.and_then(|error| error.message);
        if let Some(error) = &error {
            eprint_line(format_args!("Error: {error}"));
        }
        if matches!(self, Self::Json) {
            let keys = outcomes().map(|(write, outcome)| entry(write, Some(outcome))).collect();
            let rest = json!({
                "revision_before": run.revision_before, "back": back, "is_complete": is_complete, "error": error,
                "next_steps": run.next_steps, "gaps": gaps,
            });
            print_json(plan, keys, rest)?;
        } else {
            for (write, outcome) in outcomes() {
                if let Outcome::NotBack(reason) = outcome {
                    print_line(format!("not back  {}: {reason}", quote(&write.key)))?;
                }
            }
            print_left_out(plan, true)?;
            print_others(plan, run.commands())?;
            if error.is_none() {
                run.next_steps.iter().try_for_each(print_line)?;
            }
            let all = plan.count(plan.writes.len());
            let verdict = match error {
                _ if is_complete && plan.writes.is_empty() => {
                    "Nothing has changed: the plan is empty.".to_owned()
                }
                _ if is_complete => format!("Complete: all of the plan is back, {all}."),
                _ if is_success && plan.writes.is_empty() && run.gaps.is_empty() => {
                    format!("Nothing has changed: the plan is empty, and {}.", gaps.join(", and "))
                }
                _ if is_success && plan.writes.is_empty() => {
                    format!("Nothing is back yet: {}.", gaps.join(", and "))
                }
                _ if is_success => format!("All of the plan is back, {all}, but {}.", gaps.join(", and ")),
                _ if back == plan.writes.len() => {
                    format!("Incomplete: {all} back, but not those marked LOST.")
                }
                Some(_) => {
                    format!(
                        "Interrupted: this run has confirmed {back} of {all}. Remove the cause, and run the same command again."
                    )
                }
                None => format!("Incomplete: {back} of {all} back, and {} not.", plan.writes.len() - back),
            };
            print_line(format!("{verdict} {}", left_out_sentence(plan)))?;
        }
        if is_success { Ok(()) } else { Err(Failure::silent(exit::ERROR)) }
    }
}

/// The reasons why the accident may not be undone, even if all keys of the plan are back.
fn gaps(run: &Run<'_>) -> Vec<String> {
    let mut gaps = run.gaps.clone();
    let differing = run.plan.with_fate(Fate::Differs).count();
    if differing > 0 {
        gaps.push(format!("the plan names {} with differences", counted(differing, "existing object")));
    }
    if !run.plan.others.incidents.is_empty() {
        gaps.push("the other deletions above are not undone".to_owned());
    }
    gaps
}

/// Prints the keys that stay as they are: the lost ones, or the others.
fn print_left_out(plan: &Plan, are_lost: bool) -> Result<(), Failure> {
    for left in plan.left_out.iter().filter(|left| (left.fate == Fate::Lost) == are_lost) {
        let label = match left.fate {
            Fate::Stays | Fate::Differs => "leave out",
            Fate::Manifest => "manifest ",
            Fate::Lost => "LOST     ",
        };
        print_line(format!("{label} {}: {}", quote(&left.key), left.reason))?;
    }
    Ok(())
}

fn print_others(plan: &Plan, commands: &Commands) -> Result<(), Failure> {
    if plan.others.incidents.is_empty() {
        return Ok(());
    }
    print_line(format!(
        "The plan does not undo these other deletions. For the plan of one, add its --rev to `{}`.",
        commands.for_others()
    ))?;
    print_incidents(&plan.others)
}

fn print_incidents(list: &Incidents) -> Result<(), Failure> {
    if list.omitted > 0 {
        print_line(format!("({} not shown)", counted(list.omitted, "smaller incident")))?;
    }
    for Summary { past_revision, last_revision, time, description, missing } in &list.incidents {
        let revisions = revisions(past_revision + 1, *last_revision);
        let time = time.as_ref().map(|time| format!(", about {time}")).unwrap_or_default();
        print_line(format!(
            "{revisions}{time}: {description}; {missing} still missing; before: --rev={past_revision}"
        ))?;
    }
    Ok(())
}

fn revisions(first: i64, last: i64) -> String {
    if first == last { format!("revision {first}") } else { format!("revisions {first} to {last}") }
}

fn left_out_sentence(plan: &Plan) -> String {
    let all = plan.count(plan.left_out.len());
    match plan.with_fate(Fate::Lost).count() {
        0 => format!("The plan leaves out {all}."),
        lost => format!("The plan leaves out {all}, {lost} of them marked LOST."),
    }
}

fn group_line(group: &Group) -> String {
    let Group { kind, first_revision, last_revision, count, first_key, last_key } = group;
    let revisions = revisions(*first_revision, *last_revision);
    let keys = match first_key == last_key {
        true => quote(first_key),
        false => format!("from {} to {}", quote(first_key), quote(last_key)),
    };
    let changes = match kind {
        Kind::Changed => counted(*count, "change"),
        _ => format!("{} {}", counted(*count, "key"), kind.name()),
    };
    format!("{revisions}: {changes}, {keys}; before: --rev={}", first_revision - 1)
}

fn group_json(group: &Group) -> serde_json::Value {
    json!({
        "kind": group.kind.name(), "count": group.count,
        "first_revision": group.first_revision, "last_revision": group.last_revision,
        "first_key": STANDARD.encode(&group.first_key), "last_key": STANDARD.encode(&group.last_key),
    })
}

fn entry<'a>(write: &Write, outcome: Option<&'a Outcome>) -> Entry<'a> {
    let reason = match outcome {
        Some(Outcome::NotBack(reason)) => Some(reason.as_str()),
        _ => None,
    };
    let is_back = outcome.map(|outcome| *outcome == Outcome::Back);
    Entry { key: STANDARD.encode(&write.key), kind: write.kind().name(), is_back, reason, is_lost: false }
}

fn print_json<'a>(plan: &'a Plan, keys: Vec<Entry<'a>>, rest: serde_json::Value) -> Result<(), Failure> {
    let left_out = |left: &'a LeftOut| Entry {
        key: STANDARD.encode(&left.key),
        kind: left.kind.name(),
        is_back: None,
        reason: Some(&left.reason),
        is_lost: left.fate == Fate::Lost,
    };
    let left_out = plan.left_out.iter().map(left_out).collect();
    let document = Document {
        past_revision: plan.past_revision,
        revision: plan.revision,
        keys,
        left_out,
        other_deletions: &plan.others.incidents,
        rest,
    };
    print_line(serde_json::to_string(&document).map_err(Failure::general)?)
}
