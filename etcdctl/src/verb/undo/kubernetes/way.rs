//! Decides from a deleted object's kind and content how it can come back. Its owners and its namespace are not considered here.

use k8s::{Layout, Object, Place};

use super::evidence::Evidence;
use super::manifests::File;
use crate::verb::undo::rule::Rule;
use crate::verb::undo::source::{SourceError, State};

/// The resources for which a rule needs the content of an object.
const NEED_CONTENT: [&str; 10] = [
    "endpointslices",
    "jobs",
    "pods",
    "replicasets",
    "resourceclaims",
    "services/endpoints",
    "services/specs",
    Place::CLAIMS,
    Place::DEFINITIONS,
    Place::NAMESPACES,
];
/// The built-in resources of the whole cluster that may be written directly, if their UIDs matter.
const DIRECT_IF_NEEDED: [&str; 3] = ["clusterrolebindings", "clusterroles", Place::DEFINITIONS];
/// The resources that only the API server may create. It checks them against each other, as for a second default.
const CREATED: [&str; 4] = ["ingressclasses", "priorityclasses", "runtimeclasses", "storageclasses"];

const GENERATED: &str = "Kubernetes makes such objects when it needs them";

/// The way back of a deleted object.
#[derive(Debug)]
pub enum Way {
    /// `is_proven`: the API server can certainly read the value.
    Direct {
        is_proven: bool,
    },
    Manifest(File),
    /// Through [`File::Cluster`], unless another object may need its UID.
    ManifestOrDirect,
    /// Nobody needs it back.
    Unneeded(&'static str),
    /// Its kind is not known to be safe. The operator gets its manifest.
    Refused,
    /// It cannot come back, for this reason.
    None(String),
}

/// The facts that the decision needs besides the object.
pub struct Judge<'a> {
    pub layout: &'a Layout,
    pub past: &'a State<'a>,
    pub evidence: Evidence<'a>,
    /// The flag `--force`.
    pub is_forced: bool,
}

impl Judge<'_> {
    pub async fn way(
        &mut self,
        place: Place<'_>,
        object: &Object,
        has_lease: bool,
    ) -> Result<Way, SourceError> {
        if Rule::SkipGenerated.holds() && self.is_generated(place, object).await? {
            return Ok(Way::Unneeded(GENERATED));
        }
        if Rule::ActivePast.holds() && object.is_being_deleted() {
            return Ok(Way::Unneeded("it was being deleted already"));
        }
        if let Some(reason) = own_obstacle(place, object, has_lease) {
            return Ok(Way::None(reason.to_owned()));
        }
        if Rule::KnownKinds.holds() && !is_known(place) {
            return Ok(Way::Refused);
        }
        if let Some(file) = file_of(place).filter(|_| Rule::ThroughApiServer.holds()) {
            return Ok(Way::Manifest(file));
        }
        if place.resource == Place::CLAIMS
            && Rule::NeedsVolume.holds()
            && let Some(reason) = self.evidence.volume_obstacle(object).await?
        {
            return Ok(Way::None(reason));
        }
        let way = self.direct_way(place, object).await?;
        if !DIRECT_IF_NEEDED.contains(&place.resource) || object.encryption.is_some() {
            return Ok(way);
        }
        Ok(match way {
            Way::Direct { .. } if place.resource == Place::DEFINITIONS && needs_status(object) => way,
            Way::Direct { is_proven: true } => Way::ManifestOrDirect,
            _ => Way::Manifest(File::Cluster),
        })
    }

    /// Returns true for an object that a controller makes again, if it is still needed.
    pub async fn is_generated(&self, place: Place<'_>, object: &Object) -> Result<bool, SourceError> {
        let owners = object.owners();
        Ok(match place.resource {
            "pods" | "jobs" => owners.iter().any(|owner| owner.is_controller),
            "endpointslices" | "resourceclaims" => !owners.is_empty(),
            "services/endpoints" => {
                let service =
                    self.past.object(&self.layout.key(Place { resource: "services/specs", ..place })).await?;
                service.is_some_and(|service| service.json["spec"]["selector"].is_object())
            }
            "replicasets" if !Rule::ReplicaSetsReturn.holds() => !owners.is_empty(),
            // A Deployment makes only the ReplicaSet of its newest template, and none while it is paused. So ReplicaSets come
            // back, unless their owner has stayed and gone on to another template.
            "replicasets" => match self.evidence.live_owner(place.namespace, &owners).await? {
                Some((key, live)) => {
                    let old = self.past.object(key).await?;
                    old.is_none_or(|old| old.json["spec"]["template"] != live.json["spec"]["template"])
                }
                None => false,
            },
            _ => object.is_bookkeeping(place),
        })
    }

    async fn direct_way(&mut self, place: Place<'_>, object: &Object) -> Result<Way, SourceError> {
        if !Rule::OnlyReadable.holds() {
            return Ok(Way::Direct { is_proven: false });
        }
        if let Some(reason) = self.evidence.definition_obstacle(place, object, self.past).await? {
            return Ok(Way::None(reason));
        }
        Ok(match self.evidence.doubt(place, object).await? {
            Some(doubt) if !self.is_forced => Way::None(format!("{doubt}; --force writes it")),
            doubt => Way::Direct { is_proven: doubt.is_none() && object.encryption.is_none() },
        })
    }
}

/// Returns true if the return of such objects has been shown to be safe. A volume, a Node or a webhook never is.
pub fn is_known(place: Place<'_>) -> bool {
    place.namespace.is_some()
        || place.definition().is_some()
        || place.resource == Place::NAMESPACES
        || DIRECT_IF_NEEDED.contains(&place.resource)
        || CREATED.contains(&place.resource)
}

/// The file for a resource that is never written directly.
fn file_of(place: Place<'_>) -> Option<File> {
    match place.resource {
        "services/specs" | "services/endpoints" | "resourceclaims" => Some(File::Services),
        "pods" | "jobs" => Some(File::Jobs),
        resource => CREATED.contains(&resource).then_some(File::Cluster),
    }
}

/// The reason against an object that follows from its own key and value.
fn own_obstacle(place: Place<'_>, object: &Object, has_lease: bool) -> Option<&'static str> {
    if has_lease {
        return Some("it had a lease");
    }
    if object.encryption.is_some() {
        let needs_content = place.definition().is_some()
            || NEED_CONTENT.contains(&place.resource)
            || place.namespace.is_none() && !DIRECT_IF_NEEDED.contains(&place.resource);
        return needs_content.then_some("it is encrypted, so undo cannot check it");
    }
    if object.uid().is_none() {
        return Some("undo cannot decode it");
    }
    let is_foreign = object.text("/metadata/namespace") != place.namespace && Rule::ConfirmNamespace.holds();
    is_foreign.then_some("its metadata names another namespace")
}

/// Returns true if the API server cannot create the definition as it was. It would forget that objects are stored in older
/// versions, and it refuses `preserveUnknownFields`.
fn needs_status(definition: &Object) -> bool {
    let stored = definition.json["status"]["storedVersions"].as_array().map_or(0, Vec::len);
    Rule::StoredVersions.holds() && stored > 1 || definition.json["spec"]["preserveUnknownFields"] == true
}
