//! Decides for each old object of a namespace how it comes back, or why it does not.

use std::collections::HashSet;

use bytes::Bytes;
use diagnosis::text::printable;
use gocli::progress::Progress;
use k8s::Place;

use super::Namespace;
use super::evidence::Evidence;
use super::manifests::{self, File, Manifests};
use super::object::Object;
use super::order::{Node, Stage, order};
use crate::verb::undo::plan::{Kind, LeftOut, Plan, Write};
use crate::verb::undo::rule::Rule;
use crate::verb::undo::source::{SourceError, State, VALUES_AT_ONCE, Value};
use crate::verb::undo::spool::{Spool, Stored};

/// The resources for which a rule needs the content of an object.
const NEED_CONTENT: [&str; 8] = [
    "endpointslices",
    "jobs",
    "persistentvolumeclaims",
    "pods",
    "replicasets",
    "resourceclaims",
    "services/endpoints",
    "services/specs",
];
/// The resources whose objects own none, unless somebody has set such a reference.
const NO_OWNERS: [&str; 7] = [
    "configmaps",
    "namespaces",
    "persistentvolumeclaims",
    "rolebindings",
    "roles",
    "secrets",
    "serviceaccounts",
];
/// The most fields that the plan names for one object.
const DIFFERENCES_MAX: usize = 5;

/// The note of a plan that has an object of a resource.
const EFFECTS: [(&str, &str); 3] = [
    ("serviceaccounts", "The old tokens of service accounts become valid again."),
    ("rolebindings", "Role bindings give their permissions again."),
    ("cronjobs", "CronJobs may start at once."),
];
const RIVALS: &str = "The namespace exists, so controllers may create an object before undo does, such as a Secret with a new password.";

/// The plan for a namespace.
#[derive(Debug, Default)]
pub struct Planned {
    pub plan: Plan,
    pub manifests: Manifests,
    /// True if an object of the plan can own others.
    pub has_owners: bool,
    /// The written keys for which only a list through the API server proves that it can read them.
    pub unproven: Vec<Bytes>,
}

/// The way back of a deleted object.
enum Way {
    Direct {
        is_proven: bool,
    },
    Manifest(File),
    /// Nobody needs it back.
    Unneeded(&'static str),
    None(String),
}

/// A deleted object that comes back, if its owner does.
struct Candidate {
    key: Bytes,
    way: Way,
    /// The value, or the manifest.
    content: Stored,
}

struct Planner<'a> {
    namespace: &'a Namespace,
    past: &'a State<'a>,
    present: &'a State<'a>,
    is_forced: bool,
    evidence: Evidence<'a>,
    spool: &'a mut Spool,
    planned: Planned,
    candidates: Vec<Candidate>,
    /// One for each candidate.
    nodes: Vec<Node>,
    /// The UIDs that old objects name as their owners.
    owner_uids: HashSet<String>,
}

/// Compares the objects of the namespace in both states. `is_forced` is the flag `--force`.
pub async fn plan(
    namespace: &Namespace,
    past: &State<'_>,
    present: &State<'_>,
    is_forced: bool,
    spool: &mut Spool,
) -> Result<Planned, SourceError> {
    let mut planner = Planner {
        namespace,
        past,
        present,
        is_forced,
        evidence: Evidence::new(namespace, present),
        spool,
        planned: Planned::default(),
        candidates: Vec::new(),
        nodes: Vec::new(),
        owner_uids: HashSet::new(),
    };
    let own_key = namespace.key();
    let all: Vec<&Bytes> =
        past.keys.keys().filter(|key| **key == own_key || namespace.contains(key)).collect();
    let mut progress = Progress::counting("comparing", "objects");
    for (number, keys) in all.chunks(VALUES_AT_ONCE).enumerate() {
        progress.set((number * VALUES_AT_ONCE) as u64, all.len() as u64);
        let old_values = past.values(keys).await?;
        let new_values = present.values(keys).await?;
        for ((key, old), new) in keys.iter().zip(old_values).zip(new_values) {
            let (Some(old), Some(place)) = (old, namespace.place(key)) else { continue };
            match new.filter(|_| Rule::OnlyCreate.holds()) {
                Some(new) => planner.compare(key, place, &old, &new).await?,
                None => planner.consider(key, place, &old).await?,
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
        old: &Value,
        new: &Value,
    ) -> Result<(), SourceError> {
        let object = Object::decode(&old.bytes);
        if old == new || place.is_short_lived() || self.has_selector(place).await? {
            return Ok(());
        }
        let live = Object::decode(&new.bytes);
        let differences = object.differences(&live);
        let exists = if object.uid() == live.uid() { "it exists" } else { "it was created again" };
        let reason = if object.uid().is_none() || live.uid().is_none() {
            "an object with its name exists, and encrypted values cannot be compared".to_owned()
        } else if !differences.is_empty() {
            let manifest = self.spool.add(manifests::render(&object, File::Changed).as_bytes())?;
            self.planned.manifests.add(File::Changed, manifest);
            let more = if differences.len() > DIFFERENCES_MAX { ", and more" } else { "" };
            let fields = printable(&differences[..differences.len().min(DIFFERENCES_MAX)].join(", "));
            format!("{exists}, and differs in {fields}{more}; {}", self.in_file(File::Changed))
        } else if object.uid() != live.uid() {
            "it was created again, with the same content".to_owned()
        } else {
            return Ok(());
        };
        self.planned.plan.left_out.push(LeftOut {
            key: key.clone(),
            kind: Kind::Changed,
            reason,
            is_lost: false,
        });
        Ok(())
    }

    /// Makes a deleted object a candidate, or leaves it out.
    async fn consider(&mut self, key: &Bytes, place: Place<'_>, old: &Value) -> Result<(), SourceError> {
        let object = Object::decode(&old.bytes);
        let owners = object.owners();
        self.owner_uids.extend(owners.iter().map(|owner| owner.uid.clone()));
        let way = self.way(place, &object, old.has_lease).await?;
        let (stage, content) = match &way {
            Way::Unneeded(reason) => {
                self.leave_out(key.clone(), (*reason).to_owned(), false);
                return Ok(());
            }
            Way::None(reason) => {
                self.leave_out(key.clone(), reason.clone(), true);
                return Ok(());
            }
            Way::Manifest(file) => {
                (Stage::Manifest, self.spool.add(manifests::render(&object, *file).as_bytes())?)
            }
            Way::Direct { .. } => (stage(place, &object), self.spool.add(&old.bytes)?),
        };
        let mut has_live_owner = false;
        for owner in &owners {
            has_live_owner |= self.evidence.has_owner(owner).await?;
        }
        self.nodes.push(Node { uid: object.uid().map(str::to_owned), owners, has_live_owner, stage });
        self.candidates.push(Candidate { key: key.clone(), way, content });
        Ok(())
    }

    async fn way(&mut self, place: Place<'_>, object: &Object, has_lease: bool) -> Result<Way, SourceError> {
        if is_generated(place, object) || self.has_selector(place).await? {
            return Ok(Way::Unneeded("Kubernetes makes such objects when it needs them"));
        }
        if object.is_being_deleted() && place.namespace.is_some() {
            return Ok(Way::Unneeded("it was being deleted already"));
        }
        if let Some(reason) = own_obstacle(place, object, has_lease) {
            return Ok(Way::None(reason.to_owned()));
        }
        match place.resource {
            _ if !Rule::ThroughApiServer.holds() => {}
            "services/specs" | "services/endpoints" | "resourceclaims" => {
                return Ok(Way::Manifest(File::Services));
            }
            "pods" | "jobs" => return Ok(Way::Manifest(File::Jobs)),
            _ => {}
        }
        if place.resource == "persistentvolumeclaims"
            && Rule::NeedsVolume.holds()
            && let Some(reason) = self.evidence.volume_obstacle(object).await?
        {
            return Ok(Way::None(reason));
        }
        if !Rule::OnlyReadable.holds() {
            return Ok(Way::Direct { is_proven: false });
        }
        if let Some(reason) = self.evidence.definition_obstacle(place, object).await? {
            return Ok(Way::None(reason));
        }
        Ok(match self.evidence.doubt(place, object).await? {
            Some(doubt) if !self.is_forced => Way::None(format!("{doubt}; --force writes it")),
            doubt => Way::Direct { is_proven: doubt.is_none() && object.encryption.is_none() },
        })
    }

    /// Returns true for the Endpoints of a Service that selects its Pods.
    async fn has_selector(&self, place: Place<'_>) -> Result<bool, SourceError> {
        if place.resource != "services/endpoints" {
            return Ok(false);
        }
        let key = self.namespace.key_of(&format!("services/specs/{}/{}", self.namespace.name(), place.name));
        let service = self.past.value(&key).await?;
        Ok(service.is_some_and(|service| Object::decode(&service.bytes).json["spec"]["selector"].is_object()))
    }

    fn finish(mut self) -> Planned {
        let mut candidates: Vec<Option<Candidate>> = self.candidates.drain(..).map(Some).collect();
        for at in order(&self.nodes) {
            let Some(Candidate { key, way, content }) = candidates[at].take() else { continue };
            if let Way::Manifest(file) = way {
                self.planned.manifests.add(file, content);
                self.leave_out(
                    key,
                    format!("it must go through the API server; {}", self.in_file(file)),
                    false,
                );
                continue;
            }
            let is_named_owner = self.nodes[at].uid.as_ref().is_some_and(|uid| self.owner_uids.contains(uid));
            let may_own =
                self.namespace.place(&key).is_some_and(|place| !NO_OWNERS.contains(&place.resource));
            self.planned.has_owners |= is_named_owner || may_own;
            if matches!(way, Way::Direct { is_proven: false }) {
                self.planned.unproven.push(key.clone());
            }
            let guard = self.present.keys.get(&key).copied().unwrap_or_default();
            self.planned.plan.writes.push(Write { key, guard, value: Some(content) });
        }
        for Candidate { key, .. } in candidates.into_iter().flatten() {
            self.leave_out(key, "its owner does not come back with its old UID".to_owned(), true);
        }
        let plan = &mut self.planned.plan;
        plan.past_revision = self.past.revision;
        plan.revision = self.present.revision;
        plan.has_objects = true;
        // A watch that resumes at the revision of an object misses the other objects of that revision.
        plan.is_one_at_a_time = Rule::OneAtATime.holds();
        plan.left_out.sort_by_key(|left| left.is_lost);
        for (resource, effect) in EFFECTS {
            let prefix = self.namespace.key_of(&format!("{resource}/"));
            if plan.writes.iter().any(|write| write.key.starts_with(&prefix)) {
                plan.notes.push(effect.to_owned());
            }
        }
        if self.present.keys.contains_key(&self.namespace.key()) {
            plan.notes.push(RIVALS.to_owned());
        }
        self.planned
    }

    fn leave_out(&mut self, key: Bytes, reason: String, is_lost: bool) {
        self.planned.plan.left_out.push(LeftOut { key, kind: Kind::Deleted, reason, is_lost });
    }

    fn in_file(&self, file: File) -> String {
        format!("--apply writes its old manifest to {}", file.name(self.namespace, self.present.revision))
    }
}

/// The reason against an object that follows from its own key and value.
fn own_obstacle(place: Place<'_>, object: &Object, has_lease: bool) -> Option<&'static str> {
    if has_lease {
        return Some("it had a lease");
    }
    if object.encryption.is_some() {
        let needs_content = place.definition().is_some() || NEED_CONTENT.contains(&place.resource);
        return needs_content.then_some("it is encrypted, so undo cannot check it");
    }
    if object.uid().is_none() {
        return Some("undo cannot decode it");
    }
    let is_foreign = object.text("/metadata/namespace") != place.namespace && Rule::ConfirmNamespace.holds();
    is_foreign.then_some("its metadata names another namespace")
}

/// Returns true for an object that a controller makes again, if it is still needed.
fn is_generated(place: Place<'_>, object: &Object) -> bool {
    let is_generated = match place.resource {
        "events" | "leases" => true,
        "pods" | "replicasets" | "jobs" | "endpointslices" | "resourceclaims" => !object.owners().is_empty(),
        _ => false,
    };
    is_generated && Rule::SkipGenerated.holds()
}

fn stage(place: Place<'_>, object: &Object) -> Stage {
    match place.resource {
        "namespaces" => Stage::Namespace,
        _ if object.encryption.is_some() => Stage::Encrypted,
        "serviceaccounts" => Stage::Accounts,
        _ => Stage::Plain,
    }
}
