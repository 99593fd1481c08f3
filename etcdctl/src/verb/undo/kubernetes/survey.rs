//! The recent deletions, from the history of the cluster or of a snapshot.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use diagnosis::text::printable;
use etcdutl::incidents::{self, Change, Cut, Deletion, Incident, Record, Recorder};
use gotext::quote;
use k8s::{Layout, Place};
use serde::Serialize;

use super::{ObjectName, Subject, Target};
use crate::verb::undo::Context;
use crate::verb::undo::history::{self, Events};
use crate::verb::undo::plan::{Plan, counted};
use crate::verb::undo::source::{self, SourceError, State};

/// The most incidents in a list.
const SHOWN_MAX: usize = 20;
/// The most causes that a description names.
const NAMED_MAX: usize = 3;

/// The deletions in the namespace of `--k8s-namespace`, or in the whole cluster.
pub struct Survey<'a> {
    layout: &'a Layout,
    /// With `--apply`, it goes on after the revision of the plan.
    pub record: Record,
    /// The oldest revision of the history.
    pub oldest: i64,
    /// The last revision that the plan may know.
    planned_until: i64,
    cut: Cut,
}

/// An incident in plain words.
#[derive(Debug, Serialize)]
pub struct Summary {
    /// The value for `--rev`.
    pub past_revision: i64,
    /// The revision at which its last deletion began.
    pub last_revision: i64,
    /// About the time of its beginning, by the clock of the controller manager.
    pub time: Option<String>,
    pub description: String,
    /// The number of objects that are still missing.
    pub missing: usize,
}

/// The last incidents, and the next step.
#[derive(Debug, Default, Serialize)]
pub struct Incidents {
    /// The oldest first.
    pub incidents: Vec<Summary>,
    /// The number of further ones.
    pub omitted: usize,
    /// Its last line is a command, if there is one.
    pub advice: String,
}

impl<'a> Survey<'a> {
    /// Reads the history of `--from`, or else of the cluster.
    pub async fn read(
        context: &Context<'_>,
        subject: &'a Subject,
        present: &State<'_>,
    ) -> Result<Self, SourceError> {
        let layout = &subject.layout;
        let namespace = subject.target.namespace().filter(|_| matches!(subject.target, Target::Namespace(_)));
        let mut recorder = Recorder::new(layout, namespace);
        let oldest = match &context.file {
            Some(file) => file.scan_file(|change| recorder.add(change))?,
            None => scan_cluster(context, layout, &mut recorder).await?,
        };
        let mut record = recorder.finish();
        record.deletions.retain(|deletion| deletion.begin > oldest);
        let mut planned_until = context.revision;
        if context.file.is_some() {
            // The file may have another history, and does not know what has come back since.
            planned_until = i64::MAX;
            for deletion in &mut record.deletions {
                deletion.is_missing &= deletion.end.is_none() || !present.keys.contains_key(&deletion.key);
            }
        }
        let cut = Cut { after: context.flags.rev, until: context.flags.until };
        Ok(Self { layout, record, oldest, planned_until, cut })
    }

    /// The deletions that had begun at the revision of the plan.
    pub fn deletions(&self) -> impl DoubleEndedIterator<Item = &Deletion> {
        self.record.deletions.iter().filter(|deletion| deletion.begin <= self.planned_until)
    }

    /// The incidents at the revision of the plan, the oldest first.
    pub fn incidents(&self) -> Vec<Incident> {
        incidents::group(self.layout, self.deletions().cloned().collect(), self.cut)
    }

    /// The output of `--k8s` without `--rev`.
    pub async fn listing(&self, context: &Context<'_>) -> Incidents {
        let all = self.incidents();
        let mut listing = shorten(all.iter().map(|one| self.summarize(one, one.missing().count())).collect());
        let largest = listing.incidents.iter().max_by_key(|summary| summary.missing);
        let next_step = match largest.filter(|largest| largest.missing > 0) {
            Some(largest) => format!(
                "This shows the plan for the incident with the most missing objects:\n{}",
                context.commands.plan(Some(largest.past_revision))
            ),
            None if self.oldest > 1 => format!(
                "No object that was deleted since then is still missing. {}",
                context.commands.advice_without_history(&context.client, context.revision).await
            ),
            None => "No deleted object is still missing.".to_owned(),
        };
        listing.advice = format!("The history begins at revision {}. {next_step}", self.oldest);
        listing
    }

    /// The incidents that have missing objects besides these keys.
    pub fn others(&self, keys: &BTreeSet<Bytes>) -> Incidents {
        let summarize = |incident: &Incident| {
            let missing = incident.missing().filter(|deletion| !keys.contains(&deletion.key)).count();
            (missing > 0).then(|| self.summarize(incident, missing))
        };
        let all = incidents::group(self.layout, self.record.deletions.clone(), self.cut);
        shorten(all.iter().filter_map(summarize).collect())
    }

    /// The first deletion of the incident after this revision. A single object is no incident.
    fn first_of_incident(&self, subject: &Subject, past_revision: i64) -> Option<&Deletion> {
        if matches!(subject.target, Target::Object(_)) {
            return None;
        }
        self.deletions().find(|deletion| deletion.begin > past_revision)
    }

    /// Says so if the incident after this revision may have begun before the history. The text is the end of a sentence.
    pub fn compacted_beginning(
        &self,
        context: &Context<'_>,
        subject: &Subject,
        past_revision: i64,
    ) -> Option<String> {
        let first = self.first_of_incident(subject, past_revision)?;
        let is_at_edge = past_revision == self.oldest || self.record.is_near_beginning(first);
        let is_compacted = context.file.is_none() && self.oldest > 1;
        (is_at_edge && is_compacted).then(|| {
            format!(
                "the deletions may have begun before the compaction at revision {}, and earlier ones need --from with a snapshot",
                self.oldest
            )
        })
    }

    /// Names the Pods and Jobs without an owner that went just before the incident. They begin none, but nothing makes them again.
    pub fn bare_objects_before(&self, subject: &Subject, plan: &Plan) -> Option<String> {
        let first = self.first_of_incident(subject, plan.past_revision)?;
        let namespace = self.layout.place(&first.key)?.namespace;
        let near = self
            .deletions()
            .filter(|deletion| deletion.begin < first.begin && !deletion.has_pause_until(first));
        let bare = near
            .filter(|deletion| deletion.is_missing)
            .filter_map(|deletion| deletion.bare_place(self.layout));
        let places = Vec::from_iter(bare.filter(|place| place.namespace == namespace));
        Some(format!(
            "the plan lacks the Pods and Jobs without a controller that were deleted just before: {}, such as --k8s-object={}",
            places.len(),
            ObjectName::of(*places.last()?)
        ))
    }

    /// Warns if an object was changed between the old state and its deletion.
    pub fn warning_of_newer_content(&self, plan: &Plan) -> Option<String> {
        let written: HashSet<&Bytes> = plan.writes.iter().map(|write| &write.key).collect();
        // A later claim of the same name is not the one with the data.
        let is_claim = |key| self.layout.place(key).is_some_and(|place| place.resource == Place::CLAIMS);
        let newer: Vec<&Deletion> = self
            .deletions()
            .filter(|deletion| deletion.is_missing && deletion.modified > plan.past_revision)
            .filter(|deletion| written.contains(&deletion.key) && !is_claim(&deletion.key))
            .collect();
        newer.first().map(|first| {
            format!(
                "Warning: the plan does not have the last content of {}. For example, {} was changed at revision {}.",
                counted(newer.len(), "object"),
                quote(&first.key),
                first.modified
            )
        })
    }

    pub fn summarize(&self, incident: &Incident, missing: usize) -> Summary {
        let seconds = incident.deletions[0].time.map(|time| (time / 1000).cast_signed());
        Summary {
            past_revision: incident.revision() - 1,
            last_revision: incident.objects().map(|deletion| deletion.begin).max().unwrap_or_default(),
            time: seconds.map(|seconds| k8s::rfc3339(seconds, None)),
            description: describe(self.layout, incident),
            missing,
        }
    }
}

/// Returns the oldest revision that the cluster has.
async fn scan_cluster(
    context: &Context<'_>,
    layout: &Layout,
    recorder: &mut Recorder<'_>,
) -> Result<i64, SourceError> {
    let root = layout.root().as_bytes();
    // The result of `--apply` must also name the deletions since the plan.
    let until = match context.flags.apply {
        Some(_) => source::newest_revision(&context.client, root).await?,
        None => context.revision,
    };
    let note = |change: history::Change<'_>| {
        let history::Change { revision, key, value, has_lease, previous, .. } = change;
        // The history may begin after the last put of an object.
        if let Some(previous) = previous.filter(|_| !recorder.is_alive(key)) {
            let has_lease = previous.lease != 0;
            let value = Some(&previous.value[..]);
            recorder.add(Change { revision: previous.mod_revision, time: None, key, value, has_lease });
        }
        recorder.add(Change { revision, time: None, key, value, has_lease });
    };
    history::scan_all(&context.client, &Events::of_prefix(root).with_previous(), until, note).await
}

/// Keeps the incidents with the most missing objects, and of equal ones the newest.
fn shorten(mut incidents: Vec<Summary>) -> Incidents {
    let omitted = incidents.len().saturating_sub(SHOWN_MAX);
    incidents.sort_by_key(|summary| Reverse((summary.missing, summary.past_revision)));
    incidents.truncate(SHOWN_MAX);
    incidents.sort_by_key(|summary| summary.past_revision);
    Incidents { incidents, omitted, advice: String::new() }
}

/// Such as `14 objects in 3 namespaces, with the definition widgets.example.com`.
fn describe(layout: &Layout, incident: &Incident) -> String {
    let places = || incident.objects().filter_map(|deletion| layout.place(&deletion.key));
    let namespaces: BTreeSet<&str> = places().filter_map(|place| place.namespace).collect();
    let location = match namespaces.first() {
        None => String::new(),
        Some(only) if namespaces.len() == 1 => format!(" in the namespace {}", printable(only)),
        Some(_) => format!(" in {} namespaces", namespaces.len()),
    };
    let mut causes: Vec<Place<'_>> =
        incident.causes.iter().filter_map(|at| layout.place(&incident.deletions[*at].key)).collect();
    causes.sort_by_key(|place| (place.resource != Place::DEFINITIONS, place.resource != Place::NAMESPACES));
    let name = |place: &Place<'_>| match place.resource {
        Place::DEFINITIONS => format!("the definition {}", printable(place.name)),
        Place::NAMESPACES => format!("the Namespace {}", printable(place.name)),
        _ => ObjectName::of(*place).to_string(),
    };
    let names: Vec<String> = causes.iter().take(NAMED_MAX).map(name).collect();
    let more = if causes.len() > NAMED_MAX { " and others" } else { "" };
    format!("{}{location}, with {}{more}", counted(places().count(), "object"), names.join(", "))
}
