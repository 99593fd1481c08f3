//! Makes the plan: for each selected object a write, a manifest, or the reason why it stays as it is.

mod candidates;

use std::collections::HashSet;

use bytes::Bytes;
use gocli::progress::Progress;
use gotext::quote;
use k8s::{Layout, Object, Place};

use super::evidence::Evidence;
use super::existing::{self, Comparison};
use super::manifests::{self, File, Manifests};
use super::order::{Node, Stage};
use super::selection::Selection;
use super::way::{Judge, Way};
use super::{Subject, volumes};
use crate::verb::undo::Context;
use crate::verb::undo::plan::{Fate, Kind, LeftOut, Plan};
use crate::verb::undo::rule::Rule;
use crate::verb::undo::source::{SourceError, State, VALUES_AT_ONCE, Value};
use crate::verb::undo::spool::{Spool, Stored};

/// The plan for objects of Kubernetes.
#[derive(Debug)]
pub struct Planned {
    pub plan: Plan,
    pub manifests: Manifests,
    /// True if an object of the plan can own others.
    pub has_owners: bool,
    /// The written keys for which only a list through the API server proves that it can read them.
    pub unproven: Vec<Bytes>,
    /// Steps for single objects. Both the plan and its result print them.
    pub advice: Vec<String>,
}

/// A deleted object that comes back, if its owner, its namespace and its definition do.
struct Candidate {
    way: Way,
    value: Stored,
    manifest: Option<Stored>,
}

struct Planner<'a> {
    context: &'a Context<'a>,
    layout: &'a Layout,
    present: &'a State<'a>,
    judge: Judge<'a>,
    spool: &'a mut Spool,
    planned: Planned,
    candidates: Vec<Candidate>,
    /// One for each candidate.
    nodes: Vec<Node>,
    /// The UIDs that old objects name as their owners.
    owner_uids: HashSet<String>,
    /// The UIDs of the objects that nobody needs back.
    unneeded_uids: HashSet<String>,
    /// True if an old object is encrypted, so that any other may be its owner.
    has_unknown_owners: bool,
}

/// Compares the selected objects in both states.
pub async fn plan(
    context: &Context<'_>,
    subject: &Subject,
    selection: &Selection<'_>,
    present: &State<'_>,
    spool: &mut Spool,
) -> Result<Planned, SourceError> {
    let layout = &subject.layout;
    let past = &selection.past;
    let plan = Plan {
        past_revision: past.revision,
        revision: present.revision,
        has_objects: true,
        // A watch that resumes at the revision of an object misses the other objects of that revision.
        is_one_at_a_time: Rule::OneAtATime.holds(),
        ..Plan::default()
    };
    let manifests = Manifests::new(&subject.target, &plan);
    let mut planner = Planner {
        context,
        layout,
        present,
        judge: Judge {
            layout,
            past,
            evidence: Evidence::new(layout, present),
            is_forced: context.flags.force,
        },
        spool,
        planned: Planned { plan, manifests, has_owners: false, unproven: Vec::new(), advice: Vec::new() },
        candidates: Vec::new(),
        nodes: Vec::new(),
        owner_uids: HashSet::new(),
        unneeded_uids: HashSet::new(),
        has_unknown_owners: false,
    };
    let all: Vec<&Bytes> = selection.keys.iter().collect();
    let mut progress = Progress::counting("comparing", "objects");
    for (number, keys) in all.chunks(VALUES_AT_ONCE).enumerate() {
        progress.set((number * VALUES_AT_ONCE) as u64, all.len() as u64);
        let old_values = past.values(keys).await?;
        let new_values = present.values(keys).await?;
        for ((key, old), new) in keys.iter().zip(old_values).zip(new_values) {
            let (Some(old), Some(place)) = (old, layout.place(key)) else { continue };
            let object = Object::decode(&old.bytes);
            planner.owner_uids.extend(object.owners().into_iter().map(|owner| owner.uid));
            planner.has_unknown_owners |= object.encryption.is_some();
            match new.filter(|_| Rule::OnlyCreate.holds()) {
                Some(new) if new == old => {}
                Some(new) => planner.compare(key, place, object, &Object::decode(&new.bytes)).await?,
                None => planner.consider(key, place, &object, &old).await?,
            }
        }
    }
    Ok(planner.finish())
}

impl Planner<'_> {
    /// Reports an object that exists, and differs from its past.
    async fn compare(
        &mut self,
        key: &Bytes,
        place: Place<'_>,
        mut old: Object,
        live: &Object,
    ) -> Result<(), SourceError> {
        if place.is_short_lived() || self.judge.is_generated(place, &old).await? {
            return Ok(());
        }
        let (fate, reason) = match existing::compare(place, &old, live) {
            Comparison::Same => return Ok(()),
            Comparison::CreatedAgain => {
                (Fate::Stays, "it was created again, with the same content".to_owned())
            }
            Comparison::Terminating => (
                Fate::Lost,
                "Kubernetes is still deleting it: wait until it is gone, and make a new plan".to_owned(),
            ),
            Comparison::OtherVolume(volume) => match self.judge.evidence.volume_obstacle(&old).await? {
                Some(_) if live.text("/spec/volumeName") == Some(volume) => {
                    (Fate::Stays, "it was created again, with its old volume".to_owned())
                }
                Some(obstacle) => (Fate::Lost, format!("it was created again without its data: {obstacle}")),
                None => {
                    let new_plan = self.context.commands.plan(Some(self.planned.plan.past_revision));
                    self.planned.advice.push(volumes::replacement_steps(place, live, volume, &new_plan));
                    let volume = quote(volume.as_bytes());
                    (Fate::Lost, format!("it was created again, but its data is in the old volume {volume}"))
                }
            },
            Comparison::Differs { reason, file: None } => (Fate::Differs, reason),
            Comparison::Differs { reason, file: Some(file) } => {
                manifests::keep_owners(&mut old, live);
                let manifest = self.spool.add(manifests::render(&old, file).as_bytes())?;
                (Fate::Differs, format!("{reason}; {}", self.planned.manifests.add(file, manifest)))
            }
        };
        self.planned.plan.left_out.push(LeftOut { key: key.clone(), kind: Kind::Changed, reason, fate });
        Ok(())
    }

    /// Makes a deleted object a candidate, or leaves it out.
    async fn consider(
        &mut self,
        key: &Bytes,
        place: Place<'_>,
        object: &Object,
        old: &Value,
    ) -> Result<(), SourceError> {
        let mut way = self.judge.way(place, object, old.has_lease).await?;
        if let Some(namespace) = place.namespace.filter(|_| Rule::NotTerminating.holds())
            && !matches!(way, Way::Unneeded(_))
            && self.judge.evidence.is_terminating(namespace).await?
        {
            way = Way::None(
                "its namespace is Terminating: wait until that is gone, and make a new plan".to_owned(),
            );
        }
        let file = match way {
            Way::Unneeded(reason) => {
                self.unneeded_uids.extend(object.uid().map(str::to_owned));
                self.leave_out(key.clone(), Fate::Stays, reason.to_owned());
                return Ok(());
            }
            Way::None(reason) => {
                self.leave_out(key.clone(), Fate::Lost, reason);
                return Ok(());
            }
            Way::Refused => {
                let manifest = self.spool.add(manifests::render(object, File::Review).as_bytes())?;
                let in_file = self.planned.manifests.add(File::Review, manifest);
                self.leave_out(
                    key.clone(),
                    Fate::Lost,
                    format!("undo does not put this kind back; {in_file}"),
                );
                return Ok(());
            }
            Way::Manifest(file) => Some(file),
            Way::ManifestOrDirect => Some(File::Cluster),
            Way::Direct { .. } => None,
        };
        let manifest =
            file.map(|file| self.spool.add(manifests::render(object, file).as_bytes())).transpose()?;
        self.candidates.push(Candidate { way, value: self.spool.add(&old.bytes)?, manifest });
        let mut absent_owners = Vec::new();
        for owner in object.owners() {
            if self.judge.evidence.live_owner(place.namespace, std::slice::from_ref(&owner)).await?.is_none()
            {
                absent_owners.push(owner);
            }
        }
        let containers = self.layout.container_keys(place).map(Bytes::from);
        self.nodes.push(Node {
            key: key.clone(),
            uid: object.uid().map(str::to_owned),
            has_live_owner: absent_owners.len() < object.owners().len(),
            owners: absent_owners,
            containers: containers.filter(|key| !self.present.keys.contains_key(key)).collect(),
            stage: stage(place, object),
        });
        Ok(())
    }

    fn leave_out(&mut self, key: Bytes, fate: Fate, reason: String) {
        self.planned.plan.left_out.push(LeftOut { key, kind: Kind::Deleted, reason, fate });
    }
}

fn stage(place: Place<'_>, object: &Object) -> Stage {
    match place.resource {
        Place::NAMESPACES | Place::DEFINITIONS => Stage::Container,
        _ if object.encryption.is_some() => Stage::Encrypted,
        "serviceaccounts" => Stage::Accounts,
        _ => Stage::Plain,
    }
}
