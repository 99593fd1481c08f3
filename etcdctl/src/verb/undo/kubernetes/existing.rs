//! Compares an old object with the one that has its key now. `undo` never overwrites that one.

use diagnosis::text::printable;
use k8s::{Object, Place};

use super::manifests::File;
use super::way;
use crate::verb::undo::rule::Rule;

/// The most fields that the plan names for one object.
const DIFFERENCES_MAX: usize = 5;
/// The fields that the API server does not let change, by resource. A path stands for all fields below it.
const IMMUTABLE: [(&str, &str); 15] = [
    ("clusterrolebindings", ".roleRef"),
    ("daemonsets", ".spec.selector"),
    ("deployments", ".spec.selector"),
    ("ingressclasses", ".spec.controller"),
    ("priorityclasses", "."),
    ("rolebindings", ".roleRef"),
    ("runtimeclasses", ".handler"),
    ("secrets", ".type"),
    ("statefulsets", ".spec.podManagementPolicy"),
    ("statefulsets", ".spec.selector"),
    ("statefulsets", ".spec.serviceName"),
    ("statefulsets", ".spec.volumeClaimTemplates"),
    ("storageclasses", "."),
    (Place::CLAIMS, "."),
    (Place::DEFINITIONS, "."),
];

/// The result of the comparison.
#[derive(Debug)]
pub enum Comparison<'a> {
    Same,
    /// It is a new object with the old content.
    CreatedAgain,
    /// Kubernetes has not finished its deletion.
    Terminating,
    /// It is a new claim, without the old one's volume, which has this name.
    OtherVolume(&'a str),
    /// The file is the place for the old manifest.
    Differs {
        reason: String,
        file: Option<File>,
    },
}

pub fn compare<'a>(place: Place<'_>, old: &'a Object, live: &Object) -> Comparison<'a> {
    if old.uid().is_none() || live.uid().is_none() {
        let reason = "an object with its name exists, and encrypted values cannot be compared".to_owned();
        return Comparison::Differs { reason, file: None };
    }
    if live.is_being_deleted() && !old.is_being_deleted() && Rule::StillDeleting.holds() {
        return Comparison::Terminating;
    }
    let is_new = old.uid() != live.uid();
    if place.resource == Place::CLAIMS
        && Rule::NewClaim.holds()
        && let Some(volume) = old.text("/spec/volumeName")
        && is_new
    {
        return Comparison::OtherVolume(volume);
    }
    let differences = old.differences(live);
    let lost_owners = if is_new { String::new() } else { lost_owners(old, live) };
    if differences.is_empty() {
        return match is_new {
            true => Comparison::CreatedAgain,
            false if lost_owners.is_empty() => Comparison::Same,
            false => Comparison::Differs { reason: format!("it exists{lost_owners}"), file: None },
        };
    }
    let exists = if is_new { "it was created again" } else { "it exists" };
    let more = if differences.len() > DIFFERENCES_MAX { ", and more" } else { "" };
    let fields = printable(&differences[..differences.len().min(DIFFERENCES_MAX)].join(", "));
    let file = if can_be_replaced(place, live, &differences) { File::Changed } else { File::Review };
    Comparison::Differs {
        reason: format!("{exists}{lost_owners}, and differs in {fields}{more}"),
        file: Some(file),
    }
}

/// The garbage collector removes the reference to a deleted owner from an object that it does not delete.
fn lost_owners(old: &Object, live: &Object) -> String {
    let kept: Vec<String> = live.owners().into_iter().map(|owner| owner.uid).collect();
    let lost = old.owners().into_iter().filter(|owner| !kept.contains(&owner.uid));
    lost.map(|owner| printable(&format!(", without its owner {} {}", owner.kind, owner.name))).collect()
}

/// Returns true if `kubectl replace` can put the old content back. The old spec of a definition could hide stored objects.
fn can_be_replaced(place: Place<'_>, live: &Object, differences: &[String]) -> bool {
    let is_fixed = |path: &String| {
        let is_listed =
            IMMUTABLE.iter().any(|(resource, field)| *resource == place.resource && path.starts_with(field));
        // The metadata of a claim records its binding.
        let is_free = path.starts_with(".metadata.") && place.resource != Place::CLAIMS;
        !is_free && (is_listed || live.json["immutable"] == true)
    };
    way::is_known(place) && !differences.iter().any(is_fixed)
}
