//! Brings a deleted namespace of Kubernetes back. `server/docs/reference/undo-rules.md` has the rules, and the harm that each prevents.

mod evidence;
mod manager;
mod manifests;
mod object;
mod order;
mod planner;

use std::collections::HashMap;

use bytes::Bytes;
use etcdutl::mistakes;
use k8s::Place;
use k8s::namespace::{has_lasting, is_terminating};

use self::object::Object;
use self::planner::Planned;
use super::apply::{Outcome, Run};
use super::rule::Rule;
use super::source::{SourceError, State};
use super::spool::Spool;
use super::{Context, search};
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
    refuse_terminating(namespace, &present).await?;
    let (past, note) = find_past(context, namespace, &present).await?;
    context.check_order(past.revision)?;
    check_namespaces(namespace, &past, &present).await?;
    let mut spool = context.spool()?;
    let mut planned = planner::plan(namespace, &past, &present, context.flags.force, &mut spool).await?;
    let manager = manager::Lease::read(namespace, &present).await?;
    drop(present);
    if context.flags.apply.is_none() {
        planned.plan.notes.extend(note);
        if planned.has_owners {
            planned.plan.notes.push(manager::restart_advice(manager.as_ref()));
        }
        return Ok(context.show(planned.plan).await?);
    }
    if let Some(manager) = manager.filter(|_| planned.has_owners && Rule::NewManager.holds()) {
        manager.await_other_holder(&context.client).await?;
    }
    let mut run = Run::prepare(context, &planned.plan, root).await?;
    let fresh = check_again(context, namespace, &past, &mut run).await?;
    run.next_steps.extend(removal_advice(context, &planned));
    // After an earlier run, the operator may have created the objects of a file.
    for file in planned.manifests.files().filter(|file| fresh.manifests.files().any(|needed| needed == *file))
    {
        run.next_steps.push(planned.manifests.save(file, namespace, context.revision, &mut spool)?);
        run.lacks_services |= file == manifests::File::Services;
    }
    Ok(run.write(&mut spool).await?)
}

/// Returns true if both values are versions of one object.
pub fn is_same_object(old: &[u8], new: &[u8]) -> bool {
    let uid = |value| Object::decode(value).uid().map(str::to_owned);
    uid(old).is_some_and(|old| uid(new) == Some(old))
}

/// The state to go back to, and a note if the command has had to choose among deletions.
async fn find_past<'a>(
    context: &'a Context<'_>,
    namespace: &Namespace,
    present: &State<'_>,
) -> Result<(State<'a>, Option<String>), SourceError> {
    let Namespace { name, root } = namespace;
    let source = context.past();
    let refuse = |text: String| Err(Failure::general(text).into());
    if present.keys.is_empty() {
        return refuse(format!("no key begins with {root}: check the endpoints, and --etcd-prefix"));
    }
    if let Some(revision) = context.flags.rev {
        return Ok((source.state(root.as_bytes(), revision).await?, None));
    }
    if context.file.is_some() {
        let newest = source.state(root.as_bytes(), 0).await?;
        if newest.value(&namespace.key()).await?.is_some_and(|value| !is_terminating(&value.bytes)) {
            return Ok((newest, None));
        }
        return match source.last_active_in_file(&namespace.key())? {
            Some(revision) => Ok((source.state(root.as_bytes(), revision).await?, None)),
            None => refuse(format!(
                "the snapshot has no active namespace {name}: check the name, or use an older snapshot"
            )),
        };
    }
    let deletions =
        search::deletions(context, root.as_bytes(), present, |key| has_lasting(root, name, key)).await?;
    let exists = present.keys.contains_key(&namespace.key());
    let mistakes = mistakes::rank(deletions.all, Some(&namespace.key()));
    // If somebody has created all objects again, the plan still shows how they differ.
    let is_wanted = |mistake: &&mistakes::Mistake| mistake.is_of_namespace || exists && mistake.missing > 0;
    let Some(mistake) = mistakes.iter().find(is_wanted) else {
        let advice = context.commands.advice_without_history(&context.client, context.revision).await;
        return refuse(format!(
            "the history does not have the deletion of a namespace {name}, or of objects in it. {advice}"
        ));
    };
    let note = format!(
        "The plan undoes the deletions that begin at revision {}. The history begins at {}; an older mistake needs --from.",
        mistake.revision, deletions.oldest
    );
    Ok((source.state(root.as_bytes(), mistake.revision - 1).await?, exists.then_some(note)))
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
    if Rule::ActivePast.holds() && is_terminating(&old.bytes) {
        return refuse(format!(
            "at revision {revision}, the deletion of {name} had begun: choose an earlier one"
        ));
    }
    Ok(())
}

async fn refuse_terminating(namespace: &Namespace, present: &State<'_>) -> Result<(), SourceError> {
    let live = present.value(&namespace.key()).await?;
    if Rule::NotTerminating.holds() && live.is_some_and(|live| is_terminating(&live.bytes)) {
        let name = &namespace.name;
        return Err(Failure::general(format!(
            "the namespace {name} is Terminating, and Kubernetes would delete its objects again; wait until it is gone, and make a \
             new plan:\nkubectl wait --for=delete namespace/{name} --timeout=10m"
        ))
        .into());
    }
    Ok(())
}

/// Makes the plan again on the newest state, and excludes the objects that this one lacks. A guard covers only the object's own
/// key, but not its volume, its definition or its owner.
async fn check_again(
    context: &Context<'_>,
    namespace: &Namespace,
    past: &State<'_>,
    run: &mut Run<'_>,
) -> Result<Planned, SourceError> {
    let revision = if Rule::CheckAgain.holds() { run.revision_before } else { context.revision };
    let now = context.cluster.state(namespace.root().as_bytes(), revision).await?;
    refuse_terminating(namespace, &now).await?;
    let fresh = planner::plan(namespace, past, &now, context.flags.force, &mut Spool::discarding()).await?;
    let missing = fresh.plan.left_out.iter().filter(|left| !now.keys.contains_key(&left.key));
    let reasons: HashMap<&Bytes, &String> = missing.map(|left| (&left.key, &left.reason)).collect();
    for (write, outcome) in run.plan.writes.iter().zip(&mut run.outcomes) {
        if let Some(reason) = reasons.get(&write.key) {
            *outcome = Outcome::NotBack((*reason).clone());
        }
    }
    Ok(fresh)
}

/// A new encryption key under an old name cannot be detected, and one unreadable object fails each list of its resource.
fn removal_advice(context: &Context<'_>, planned: &Planned) -> Option<String> {
    let commands: Vec<String> =
        planned.unproven.iter().map(|key| format!("# {}", context.commands.delete(key))).collect();
    let advice = "Only if a list such as `kubectl get secrets --all-namespaces` now fails, delete these objects again:";
    (!commands.is_empty()).then(|| format!("{advice}\n{}", commands.join("\n")))
}
