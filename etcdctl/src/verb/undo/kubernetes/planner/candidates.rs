//! The second half of planning: decides which candidates come back, now that all of them are known.

use std::collections::HashSet;

use bytes::Bytes;
use diagnosis::text::printable;
use gotext::quote;
use k8s::Place;

use super::{Candidate, Planned, Planner};
use crate::verb::undo::kubernetes::manifests::File;
use crate::verb::undo::kubernetes::notes;
use crate::verb::undo::kubernetes::order::{Node, Stage, order};
use crate::verb::undo::kubernetes::way::Way;
use crate::verb::undo::plan::{Fate, Write};
use crate::verb::undo::rule::Rule;

/// The resources whose objects own none, unless somebody has set such a reference.
const NO_OWNERS: [&str; 9] = [
    "clusterrolebindings",
    "clusterroles",
    "configmaps",
    "rolebindings",
    "roles",
    "secrets",
    "serviceaccounts",
    Place::CLAIMS,
    Place::NAMESPACES,
];

impl Planner<'_> {
    pub(super) fn finish(mut self) -> Planned {
        self.choose_manifests();
        let ordered = order(&self.nodes);
        for at in &ordered {
            self.admit(*at);
        }
        let admitted: HashSet<usize> = ordered.into_iter().collect();
        self.name_absent_owners(&admitted);
        self.reject(&admitted);
        let mut planned = self.planned;
        planned.advice.extend(notes::helm_advice(self.layout, &planned.unproven));
        planned.plan.left_out.sort_by_key(|left| left.fate);
        planned.plan.notes.extend(notes::effects(self.layout, &planned.plan, self.present));
        planned.plan.notes.extend(planned.advice.iter().cloned());
        planned
    }

    /// Prefers the API server, unless an object may need the old UID.
    fn choose_manifests(&mut self) {
        for (candidate, node) in self.candidates.iter_mut().zip(&mut self.nodes) {
            if matches!(candidate.way, Way::ManifestOrDirect) {
                let is_named = node.uid.as_ref().is_some_and(|uid| self.owner_uids.contains(uid));
                let is_direct = (is_named || self.has_unknown_owners) && Rule::OwnersKeepUid.holds();
                candidate.way =
                    if is_direct { Way::Direct { is_proven: true } } else { Way::Manifest(File::Cluster) };
            }
            if matches!(candidate.way, Way::Manifest(_)) {
                node.stage = Stage::Manifest;
            }
        }
    }

    /// Adds the write or the manifest of a candidate.
    fn admit(&mut self, at: usize) {
        let Node { key, uid, .. } = &self.nodes[at];
        let Candidate { way, value, manifest } = &self.candidates[at];
        if let (Way::Manifest(file), Some(manifest)) = (way, manifest) {
            let in_file = self.planned.manifests.add(*file, *manifest);
            return self.leave_out(
                key.clone(),
                Fate::Manifest,
                format!("it must go through the API server; {in_file}"),
            );
        }
        let is_named_owner = uid.as_ref().is_some_and(|uid| self.owner_uids.contains(uid));
        let may_own = self.layout.place(key).is_some_and(|place| !NO_OWNERS.contains(&place.resource));
        self.planned.has_owners |= is_named_owner || may_own;
        if matches!(way, Way::Direct { is_proven: false }) {
            self.planned.unproven.push(key.clone());
        }
        let guard = self.present.keys.get(key).copied().unwrap_or_default();
        self.planned.plan.writes.push(Write { key: key.clone(), guard, value: Some(*value) });
    }

    /// An object needs only one of its owners. The garbage collector removes its references to the others.
    fn name_absent_owners(&mut self, admitted: &HashSet<usize>) {
        let nodes =
            || self.nodes.iter().enumerate().filter(|(at, _)| admitted.contains(at)).map(|(_, node)| node);
        let written: HashSet<&String> = nodes()
            .filter(|node| node.stage != Stage::Manifest)
            .filter_map(|node| node.uid.as_ref())
            .collect();
        for node in nodes() {
            for owner in node.owners.iter().filter(|owner| !written.contains(&owner.uid)) {
                let owner = printable(&format!("{} {}", owner.kind, owner.name));
                self.planned
                    .advice
                    .push(format!("{} comes back without its owner {owner}.", quote(&node.key)));
            }
        }
    }

    /// Leaves out the candidates that lack their owner, their namespace or their definition.
    fn reject(&mut self, admitted: &HashSet<usize>) {
        let (back, mut lost): (Vec<_>, Vec<_>) = std::mem::take(&mut self.nodes)
            .into_iter()
            .enumerate()
            .partition(|(at, _)| admitted.contains(at));
        loop {
            let is_unneeded = |(_, node): &mut (usize, Node)| {
                let mut owners = node.owners.iter();
                node.needs_owner()
                    && owners.all(|owner| owner.is_pod_or_job || self.unneeded_uids.contains(&owner.uid))
            };
            let unneeded: Vec<_> = lost.extract_if(.., is_unneeded).collect();
            if unneeded.is_empty() {
                break;
            }
            for (_, node) in unneeded {
                self.unneeded_uids.extend(node.uid);
                self.leave_out(
                    node.key,
                    Fate::Stays,
                    "it has ended with a Pod, a Job or a similar owner".to_owned(),
                );
            }
        }
        let back: HashSet<Bytes> = back.into_iter().map(|(_, node)| node.key).collect();
        for (_, node) in lost {
            let reason = match node.containers.iter().find(|key| !back.contains(*key)) {
                Some(container) => {
                    format!("it needs {}, which is gone and does not come back", quote(container))
                }
                None => {
                    let owner = node.owners.first().cloned().unwrap_or_default();
                    printable(&format!(
                        "its owner {} {} does not come back with its old UID",
                        owner.kind, owner.name
                    ))
                }
            };
            self.leave_out(node.key, Fate::Lost, reason);
        }
    }
}
