//! Brings a deleted namespace of Kubernetes back. `server/docs/undo.md` has the rules, and the harm that each prevents.

mod evidence;
mod manager;
mod manifests;
mod object;
mod order;
mod planner;

use bytes::Bytes;

use self::object::{Object, Place};
use self::planner::Planned;
use super::apply::{Outcome, Run};
use super::history::Events;
use super::rule::Rule;
use super::source::{SourceError, State};
use super::spool::Spool;
use super::{Context, listing};
use crate::failure::Failure;

/// A namespace, and the place of Kubernetes' keys.
#[derive(Debug)]
pub struct Namespace {
    name: String,
    /// The prefix of all keys, with its last slash.
    root: String,
}

impl Namespace {
    /// Checks the name.
    pub fn new(name: &str, etcd_prefix: Option<&str>) -> Result<Self, Failure> {
        k8s::namespace::check_name(name).map_err(Failure::args)?;
        Ok(Self { name: name.to_owned(), root: k8s::namespace::root(etcd_prefix) })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn root(&self) -> &str {
        &self.root
    }

    /// The key with this path below the root.
    fn key_of(&self, path: &str) -> Bytes {
        format!("{}{path}", self.root).into()
    }

    /// The key of the Namespace.
    fn key(&self) -> Bytes {
        k8s::namespace::key(&self.root, &self.name).into()
    }

    fn place<'a>(&self, key: &'a [u8]) -> Option<Place<'a>> {
        Place::parse(key.strip_prefix(self.root.as_bytes())?)
    }

    /// Returns true if the key has the form of an object in this namespace.
    fn contains(&self, key: &[u8]) -> bool {
        self.place(key).is_some_and(|place| place.namespace == Some(&self.name))
    }
}

/// Prints the plan for a namespace, or applies it.
pub async fn undo(context: &Context<'_>, namespace: &Namespace) -> Result<(), SourceError> {
    let root = namespace.root().as_bytes();
    let present = context.cluster.state(root, context.revision).await?;
    let Some(past) = find_past(context, namespace).await? else {
        return explain_missing_past(context, namespace, &present).await;
    };
    context.check_order(past.revision)?;
    check_namespaces(namespace, &past, &present).await?;
    let mut spool = context.spool()?;
    let mut planned = planner::plan(namespace, &past, &present, context.flags.force, &mut spool).await?;
    let manager = manager::Lease::read(namespace, &present).await?;
    drop(present);
    if context.flags.apply.is_none() {
        if planned.has_owners {
            planned.plan.notes.push(manager::restart_advice(manager.as_ref()));
        }
        return Ok(context.report.plan(&planned.plan, &context.commands)?);
    }
    if let Some(manager) = manager.filter(|_| planned.has_owners && Rule::NewManager.holds()) {
        manager.await_other_holder(&context.client).await?;
    }
    let mut run = Run::prepare(context, &planned.plan, root).await?;
    if Rule::CheckAgain.holds() {
        check_again(context, namespace, &past, &mut run).await?;
    }
    run.next_steps = planned.manifests.save(namespace, context.revision, &mut spool)?;
    run.next_steps.extend(removal_advice(context, &planned));
    Ok(run.write(&mut spool).await?)
}

/// Returns true if both values are versions of one object.
pub fn is_same_object(old: &[u8], new: &[u8]) -> bool {
    let uid = |value| Object::decode(value).uid().map(str::to_owned);
    uid(old).is_some_and(|old| uid(new) == Some(old))
}

/// The state to go back to. `None`: the source has no revision at which the Namespace is about to be deleted.
async fn find_past<'a>(
    context: &'a Context<'_>,
    namespace: &Namespace,
) -> Result<Option<State<'a>>, SourceError> {
    let source = context.past();
    let root = namespace.root().as_bytes();
    if let Some(revision) = context.flags.rev {
        return source.state(root, revision).await.map(Some);
    }
    if context.file.is_some() {
        let newest = source.state(root, 0).await?;
        if newest
            .value(&namespace.key())
            .await?
            .is_some_and(|value| !k8s::namespace::is_terminating(&value.bytes))
        {
            return Ok(Some(newest));
        }
    }
    let mut deletions = k8s::namespace::Deletions::default();
    let mut last_active = None;
    let note = |revision, value: Option<&[u8]>| {
        if deletions.begins_with(value) {
            last_active = Some(revision - 1);
        }
    };
    source.changes(&namespace.key(), context.revision, note).await?;
    let Some(revision) = last_active else { return Ok(None) };
    let past = source.state(root, revision).await?;
    // The history may begin in the middle of the deletion.
    let was_active = past
        .value(&namespace.key())
        .await?
        .is_some_and(|value| !k8s::namespace::is_terminating(&value.bytes));
    Ok(was_active.then_some(past))
}

async fn explain_missing_past(
    context: &Context<'_>,
    namespace: &Namespace,
    present: &State<'_>,
) -> Result<(), SourceError> {
    let Namespace { name, root } = namespace;
    let failure = if context.file.is_some() {
        format!(
            "the snapshot has no active namespace {name} below {root}: check the name, or use an older snapshot"
        )
    } else if present.keys.is_empty() {
        format!("no key begins with {root}: check the endpoints, and --etcd-prefix")
    } else if present.keys.contains_key(&namespace.key()) && context.flags.apply.is_none() {
        refuse_terminating(namespace, present).await?;
        // Only objects in it may have been deleted.
        let is_lasting = |key: &[u8]| namespace.place(key).is_some_and(|place| !place.is_short_lived());
        let events = Events::of_prefix(root.as_bytes()).deletes();
        return listing::print(context, &events, |key| namespace.contains(key) && is_lasting(key)).await;
    } else {
        let advice = context.commands.advice_without_history(&context.client).await;
        format!("the history does not have the deletion of a namespace {name}. {advice}")
    };
    Err(Failure::general(failure).into())
}

/// Refuses a past that is of another cluster or lacks the active Namespace, and a Namespace that is being deleted.
async fn check_namespaces(
    namespace: &Namespace,
    past: &State<'_>,
    present: &State<'_>,
) -> Result<(), SourceError> {
    let name = &namespace.name;
    let revision = past.revision;
    let refuse = |text: String| Err(Failure::general(text).into());
    let system = k8s::namespace::key(&namespace.root, "kube-system");
    let cluster_of = async |state: &State<'_>| {
        let value = state.value(system.as_bytes()).await?;
        Ok::<_, SourceError>(value.and_then(|value| Object::decode(&value.bytes).uid().map(str::to_owned)))
    };
    if Rule::SameCluster.holds() && cluster_of(past).await? != cluster_of(present).await? {
        return refuse(
            "the old keys are of another Kubernetes cluster: its namespace kube-system has another UID"
                .to_owned(),
        );
    }
    refuse_terminating(namespace, present).await?;
    let Some(old) = past.value(&namespace.key()).await? else {
        return refuse(format!(
            "revision {revision} has no namespace {name}: choose one from before the deletion"
        ));
    };
    if Object::decode(&old.bytes).uid().is_none() {
        return refuse(format!(
            "the Namespace {name} is encrypted or damaged, so undo cannot tell whether it is active"
        ));
    }
    if Rule::ActivePast.holds() && k8s::namespace::is_terminating(&old.bytes) {
        return refuse(format!(
            "at revision {revision}, the deletion of {name} had begun: choose an earlier one"
        ));
    }
    Ok(())
}

async fn refuse_terminating(namespace: &Namespace, present: &State<'_>) -> Result<(), SourceError> {
    let live = present.value(&namespace.key()).await?;
    if Rule::NotTerminating.holds() && live.is_some_and(|live| k8s::namespace::is_terminating(&live.bytes)) {
        let name = &namespace.name;
        return Err(Failure::general(format!(
            "the namespace {name} is Terminating, and Kubernetes would delete its objects again; wait until it is gone, and make a \
             new plan:\nkubectl wait --for=delete namespace/{name} --timeout=10m"
        ))
        .into());
    }
    Ok(())
}

/// Excludes the objects that the plan would lack if it were made now. A guard covers only the object's own key, but not its
/// volume, its definition or its owner.
async fn check_again(
    context: &Context<'_>,
    namespace: &Namespace,
    past: &State<'_>,
    run: &mut Run<'_>,
) -> Result<(), SourceError> {
    let now = context.cluster.state(namespace.root().as_bytes(), run.revision_before).await?;
    refuse_terminating(namespace, &now).await?;
    let fresh = planner::plan(namespace, past, &now, context.flags.force, &mut Spool::discarding()).await?;
    let missing = fresh.plan.left_out.into_iter().filter(|left| !now.keys.contains_key(&left.key));
    let reasons: std::collections::HashMap<Bytes, String> =
        missing.map(|left| (left.key, left.reason)).collect();
    for (write, outcome) in run.plan.writes.iter().zip(&mut run.outcomes) {
        if let Some(reason) = reasons.get(&write.key) {
            *outcome = Outcome::NotBack(reason.clone());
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
