//! Groups the deletions of Kubernetes' objects into incidents.
//!
//! ```text
//!   cause      a deletion that no other deletion explains, such as that of a Namespace
//!   cascade    a cause, and all that Kubernetes has deleted because of it, however late
//!   incident   the cascades of causes that follow each other without a pause
//! ```
//!
//! Invariants
//!  1. A routine deletion, such as that of a Pod, begins no incident and prolongs none.
//!  2. The state just before an incident has the last content of each of its objects, unless [`Cut::until`] joins incidents.

mod recorder;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use bytes::Bytes;
use k8s::{Layout, Place};

pub use self::recorder::{Change, Record, Recorder};
use crate::mistakes::PAUSE_MAX;

/// The deletion of an object.
#[derive(Debug, Clone)]
pub struct Deletion {
    /// The key.
    pub key: Bytes,
    /// `None`: the value is encrypted.
    pub uid: Option<String>,
    /// The UIDs of its owners, and for a volume that of its claim.
    pub owners: Vec<String>,
    /// The revision at which its content last changed.
    pub modified: i64,
    /// The revision at which the deletion began. Kubernetes marks some objects first, and deletes them later.
    pub begin: i64,
    /// The revision of the delete. `None`: it has not happened yet.
    pub end: Option<i64>,
    /// The revision at which the object came back with its UID. `i64::MAX`: it has not.
    pub returned: i64,
    /// The time of the beginning, in milliseconds since 1970.
    pub time: Option<u64>,
    /// True if the cluster deletes such objects in its normal work.
    pub is_routine: bool,
    /// True if the object has not come back.
    pub is_missing: bool,
}

/// Deletions that belong together.
#[derive(Debug)]
pub struct Incident {
    /// In the order of their beginnings. There is at least one.
    pub deletions: Vec<Deletion>,
    /// The positions of the causes among the deletions.
    pub causes: Vec<usize>,
}

/// The operator's own limits of an incident.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cut {
    /// No incident has causes on both sides of this revision.
    pub after: Option<i64>,
    /// All causes from there up to this revision are one incident.
    pub until: Option<i64>,
}

/// The incidents, the oldest first. `deletions` must be in the order of their beginnings.
pub fn group(layout: &Layout, mut deletions: Vec<Deletion>, cut: Cut) -> Vec<Incident> {
    let causes = find_causes(layout, &mut deletions);
    // For each cause: the last change of an object of its cascade, before the cascade began.
    let mut modified: Vec<i64> = deletions.iter().map(|deletion| deletion.modified).collect();
    for (deletion, cause) in deletions.iter().zip(&causes) {
        if !deletion.is_routine && deletion.modified < deletions[*cause].begin {
            modified[*cause] = modified[*cause].max(deletion.modified);
        }
    }
    let mut incidents: Vec<Incident> = Vec::new();
    let mut incident_of_cause = HashMap::new();
    for (at, deletion) in deletions.into_iter().enumerate() {
        if causes[at] == at {
            let continues = incidents.last().is_some_and(|last| last.takes(&deletion, modified[at], cut));
            if deletion.is_routine {
                if !(continues && incidents.last().is_some_and(|last| last.takes_bare(layout, &deletion))) {
                    continue;
                }
            } else {
                if !continues {
                    incidents.push(Incident { deletions: Vec::new(), causes: Vec::new() });
                }
                let last = incidents.last_mut().expect("the cause has an incident");
                last.causes.push(last.deletions.len());
            }
            incident_of_cause.insert(at, incidents.len() - 1);
        }
        if let Some(incident) = incident_of_cause.get(&causes[at]) {
            incidents[*incident].deletions.push(deletion);
        }
    }
    incidents
}

/// The incidents of one namespace, with the most likely accident first.
pub fn rank_for_namespace(incidents: &mut [Incident], namespace_key: &[u8]) {
    incidents.sort_by_cached_key(|incident| {
        let lacks_namespace = incident.deletion_of(namespace_key).is_some_and(|deletion| deletion.is_missing);
        std::cmp::Reverse((lacks_namespace, incident.missing().count(), incident.revision()))
    });
}

/// The position of each deletion's cause. Also marks the dependents of routine objects as routine.
fn find_causes(layout: &Layout, deletions: &mut [Deletion]) -> Vec<usize> {
    let mut causes: Vec<usize> = Vec::new();
    let mut by_uid: HashMap<String, usize> = HashMap::new();
    let mut by_key: HashMap<Bytes, usize> = HashMap::new();
    for at in 0..deletions.len() {
        let Deletion { key, owners, begin, .. } = &deletions[at];
        let gone_owners = owners.iter().filter_map(|uid| by_uid.get(uid).copied());
        let owner = gone_owners.filter(|owner| *begin < deletions[*owner].returned).max();
        let containers = layout.place(key).into_iter().flat_map(|place| layout.container_keys(place));
        let container = containers
            .filter_map(|key| by_key.get(key.as_bytes()).copied())
            .find(|container| deletions[*container].end.is_none_or(|end| *begin < end));
        let is_of_routine = owners.len() == 1 && owner.is_some_and(|owner| deletions[owner].is_routine);
        causes.push(owner.or(container).map_or(at, |parent| causes[parent]));
        deletions[at].is_routine |= is_of_routine;
        by_uid.extend(deletions[at].uid.clone().map(|uid| (uid, at)));
        by_key.insert(deletions[at].key.clone(), at);
    }
    causes
}

impl Deletion {
    /// Returns true if the clock shows a pause between this deletion and a later one.
    pub fn has_pause_until(&self, later: &Self) -> bool {
        self.time.zip(later.time).is_some_and(|(time, later)| later > time + PAUSE_MAX)
    }

    /// The place of a Pod or a Job without an owner. Nothing makes such an object again.
    pub fn bare_place(&self, layout: &Layout) -> Option<Place<'_>> {
        let place = layout.place(&self.key)?;
        (matches!(place.resource, "pods" | "jobs") && self.owners.is_empty()).then_some(place)
    }
}

impl Incident {
    /// The revision at which the first deletion began.
    pub fn revision(&self) -> i64 {
        self.deletions[0].begin
    }

    /// The deletions that are not routine.
    pub fn objects(&self) -> impl DoubleEndedIterator<Item = &Deletion> {
        self.deletions.iter().filter(|deletion| !deletion.is_routine)
    }

    /// The deletions that are not routine, and whose objects have not come back.
    pub fn missing(&self) -> impl Iterator<Item = &Deletion> {
        self.objects().filter(|deletion| deletion.is_missing)
    }

    /// The deletion of a key.
    pub fn deletion_of(&self, key: &[u8]) -> Option<&Deletion> {
        self.deletions.iter().find(|deletion| deletion.key == key)
    }

    /// Returns true if the cascade of this cause continues the incident. `modified` is the last change of its objects.
    fn takes(&self, cause: &Deletion, modified: i64, cut: Cut) -> bool {
        if let Some(after) = cut.after.filter(|after| *after < cause.begin) {
            if self.revision() <= after {
                return false;
            }
            if let Some(until) = cut.until.filter(|until| self.revision() <= *until) {
                return cause.begin <= until;
            }
        }
        let has_paused = self.objects().next_back().is_some_and(|last| last.has_pause_until(cause));
        modified < self.revision() && !has_paused
    }

    /// Returns true for a [bare](Deletion::bare_place) object in a namespace of this incident.
    fn takes_bare(&self, layout: &Layout, deletion: &Deletion) -> bool {
        let Some(bare) = deletion.bare_place(layout) else { return false };
        self.objects()
            .filter_map(|other| layout.place(&other.key))
            .any(|place| place.namespace == bare.namespace)
    }
}
