//! Brings deleted objects of Kubernetes back. `server/docs/reference/undo-rules.md` has the rules, and the harm that each prevents.
//!
//! ```text
//!   volumes     prints the commands that save disks, before anything else
//!   survey      reads the recent deletions, and groups them into incidents
//!   selection   chooses the old state, and the keys of the target
//!   planner     decides for each of these keys, with `way`, `existing`, `evidence` and `order`
//! ```

mod evidence;
mod existing;
mod manager;
mod manifests;
mod notes;
mod object_name;
mod order;
mod planner;
mod selection;
mod survey;
mod volumes;
mod way;

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use gotext::quote;
use k8s::{Layout, Object, Place};

pub use self::object_name::ObjectName;
use self::planner::Planned;
use self::selection::Selection;
use self::survey::Survey;
pub use self::survey::{Incidents, Summary};
pub use self::volumes::print_rescue;
use super::Context;
use super::apply::{Outcome, Run};
use super::plan::{Fate, Plan, counted};
use super::rule::Rule;
use super::source::{self, SourceError, State};
use super::spool::Spool;
use crate::failure::Failure;

/// The objects that the operator wants back, and the place of Kubernetes' keys.
#[derive(Debug)]
pub struct Subject {
    pub layout: Layout,
    pub target: Target,
}

/// The flag that selects the objects.
#[derive(Debug)]
pub enum Target {
    /// `--k8s`.
    Incident,
    /// `--k8s-namespace`.
    Namespace(String),
    /// `--k8s-object`.
    Object(ObjectName),
}

impl Target {
    /// The only namespace that the command is about.
    fn namespace(&self) -> Option<&str> {
        match self {
            Self::Incident => None,
            Self::Namespace(name) => Some(name),
            Self::Object(name) => name.namespace(),
        }
    }
}

/// Lists the incidents, prints a plan, or applies it.
pub async fn undo(context: &Context<'_>, subject: &Subject) -> Result<(), SourceError> {
    let root = subject.layout.root();
    let present = context.cluster.state(root.as_bytes(), context.revision).await?;
    if present.keys.is_empty() {
        return refuse(format!("no key begins with {root}: check the endpoints, and --etcd-prefix"));
    }
    refuse_terminating(subject, &present).await?;
    let survey = Survey::read(context, subject, &present).await?;
    if matches!(subject.target, Target::Incident) && context.flags.rev.is_none() {
        return Ok(context.report.incidents(&survey.listing(context).await)?);
    }
    let selection = Selection::choose(context, subject, &survey, &present).await?;
    let mut spool = context.spool()?;
    let mut planned = planner::plan(context, subject, &selection, &present, &mut spool).await?;
    refuse_lost_namespace(context, subject, &planned.plan)?;
    planned.plan.others = survey.others(&selection.keys);
    let manager = manager::Lease::read(&subject.layout, &present).await?;
    drop(present);
    let mut doubts = Vec::from_iter(survey.compacted_beginning(context, subject, planned.plan.past_revision));
    doubts.extend(survey.bare_objects_before(subject, &planned.plan));
    if context.flags.apply.is_none() {
        planned.plan.notes.extend(survey.warning_of_newer_content(&planned.plan));
        planned.plan.notes.extend(selection.note);
        planned.plan.notes.extend(doubts.iter().map(|doubt| format!("Warning: {doubt}.")));
        if planned.has_owners {
            planned.plan.notes.push(manager::restart_advice(manager.as_ref()));
        }
        return Ok(context.show(planned.plan).await?);
    }
    if let Some(manager) = manager.filter(|_| planned.has_owners && Rule::NewManager.holds()) {
        manager.await_other_holder(&context.client).await?;
    }
    let mut run = Run::prepare(context, &planned.plan, root.as_bytes()).await?;
    let fresh = check_again(context, subject, &selection, &mut run).await?;
    run.next_steps.extend(removal_advice(context, &planned));
    run.next_steps.extend(planned.advice.iter().cloned());
    // After an earlier run, the operator may have created the objects of a file.
    for file in planned.manifests.files().filter(|file| fresh.manifests.has(*file)) {
        run.next_steps.push(planned.manifests.save(file, &mut spool)?);
        run.gaps.extend(file.gap());
    }
    if context.file.is_some() {
        run.gaps.push("undo cannot see the changes after the end of the snapshot".to_owned());
    }
    run.gaps.extend(doubts);
    let error = run.send_plan(&mut spool).await?;
    if error.is_none() && check_result(context, &subject.layout, &mut run).await.is_err() {
        run.gaps.push("undo could not read whether they are still there".to_owned());
    }
    Ok(run.finish(error)?)
}

/// Returns true if the new value can stand for the old one. Controllers change an object as soon as it is back.
pub fn is_same_object(old: &[u8], new: &[u8]) -> bool {
    let old = Object::decode(old);
    let new = Object::decode(new);
    let owner_uid = |object: &Object| object.owners().pop().map(|owner| owner.uid);
    // The name of such an object has the hash of its content. The controller may make it as soon as the owner is back.
    let is_remade = matches!(old.text("/kind"), Some("ReplicaSet" | "ControllerRevision"))
        && owner_uid(&old).is_some_and(|uid| owner_uid(&new) == Some(uid));
    is_remade || old.uid().is_some_and(|uid| new.uid() == Some(uid))
}

fn refuse<T>(text: String) -> Result<T, SourceError> {
    Err(Failure::general(text).into())
}

async fn refuse_terminating(subject: &Subject, present: &State<'_>) -> Result<(), SourceError> {
    let Target::Namespace(name) = &subject.target else { return Ok(()) };
    let live = present.object(&subject.layout.namespace_key(name)).await?;
    if Rule::NotTerminating.holds() && live.is_some_and(|live| live.is_being_deleted()) {
        return refuse(format!(
            "the namespace {name} is Terminating, and Kubernetes would delete its objects again. First retain its volumes, if the \
             lines above name any. Then wait until it is gone, and make a new plan:\n\
             kubectl wait --for=delete namespace/{name} --timeout=10m"
        ));
    }
    Ok(())
}

fn refuse_lost_namespace(context: &Context<'_>, subject: &Subject, plan: &Plan) -> Result<(), SourceError> {
    let Target::Namespace(name) = &subject.target else { return Ok(()) };
    let key = subject.layout.namespace_key(name);
    match plan.with_fate(Fate::Lost).find(|lost| lost.key == key) {
        Some(lost) if Rule::NeedsContainer.holds() => refuse(format!(
            "the Namespace {name} cannot come back, so undo writes nothing into it: {}. This lists the incidents, which include \
             deleted owners:\n{}",
            lost.reason,
            context.commands.incidents()
        )),
        _ => Ok(()),
    }
}

/// Makes the plan again on the newest state, and excludes the objects that this one has lost. A guard covers only the object's own
/// key, but not its volume, its namespace, its definition or its owner.
async fn check_again(
    context: &Context<'_>,
    subject: &Subject,
    selection: &Selection<'_>,
    run: &mut Run<'_>,
) -> Result<Planned, SourceError> {
    let revision = if Rule::CheckAgain.holds() { run.revision_before } else { context.revision };
    let now = context.cluster.state(subject.layout.root().as_bytes(), revision).await?;
    refuse_terminating(subject, &now).await?;
    let fresh = planner::plan(context, subject, selection, &now, &mut Spool::discarding()).await?;
    let was_lost: HashSet<&Bytes> = run.plan.with_fate(Fate::Lost).map(|lost| &lost.key).collect();
    // Without its claim, a StatefulSet would get a new and empty volume.
    if let Some(write) = fresh.plan.writes.iter().find(|write| was_lost.contains(&write.key)) {
        return refuse(format!(
            "this run has changed nothing, because {} is LOST in this plan, but can come back now; make a new plan:\n{}",
            quote(&write.key),
            context.commands.plan(Some(run.plan.past_revision))
        ));
    }
    let reasons: HashMap<&Bytes, &String> =
        fresh.plan.with_fate(Fate::Lost).map(|lost| (&lost.key, &lost.reason)).collect();
    for (write, outcome) in run.plan.writes.iter().zip(&mut run.outcomes) {
        let resource = subject.layout.place(&write.key).map(|place| place.resource);
        // The new plan takes such a Namespace for one that comes back, and would fill it.
        if let (Outcome::NotBack(reason), Some(Place::NAMESPACES | Place::DEFINITIONS)) = (&outcome, resource)
        {
            return refuse(format!(
                "this run has changed nothing, because {} cannot come back: {reason}; make a new plan:\n{}",
                quote(&write.key),
                context.commands.plan(Some(run.plan.past_revision))
            ));
        }
        if let Some(reason) = reasons.get(&write.key) {
            *outcome = Outcome::NotBack((*reason).clone());
        }
    }
    let newly_lost = reasons.len().saturating_sub(run.plan.with_fate(Fate::Lost).count());
    if newly_lost > 0 {
        run.gaps.push(format!("a new plan marks {} more as LOST", counted(newly_lost, "object")));
    }
    Ok(fresh)
}

/// Finds the objects that were deleted again during the run, as by the tool that has caused the accident.
async fn check_result(context: &Context<'_>, layout: &Layout, run: &mut Run<'_>) -> Result<(), SourceError> {
    let root = layout.root().as_bytes();
    let revision = source::newest_revision(&context.client, root).await?;
    let now = context.cluster.state(root, revision).await?;
    for (write, outcome) in run.plan.writes.iter().zip(&mut run.outcomes) {
        if *outcome != Outcome::Back {
            continue;
        }
        let namespace = layout.place(&write.key).and_then(|place| place.namespace);
        let is_gone = |name: &str| !now.keys.contains_key(layout.namespace_key(name).as_bytes());
        if !now.keys.contains_key(&write.key) {
            *outcome = Outcome::NotBack("somebody has deleted it again".to_owned());
        } else if Rule::NeedsContainer.holds() && namespace.is_some_and(is_gone) {
            *outcome = Outcome::NotBack("it is written, but somebody has deleted its Namespace".to_owned());
        }
    }
    Ok(())
}

/// A new encryption key under an old name cannot be detected, and one unreadable object fails each list of its resource.
fn removal_advice(context: &Context<'_>, planned: &Planned) -> Option<String> {
    let commands: Vec<String> =
        planned.unproven.iter().map(|key| format!("# {}", context.commands.delete(key))).collect();
    let advice = "Only if a list such as `kubectl get secrets --all-namespaces` now fails, delete these objects again:";
    (!commands.is_empty()).then(|| format!("{advice}\n{}", commands.join("\n")))
}
