//! Collects the deletions in the sections of an archive, which are read from the newest to the oldest.

use std::collections::{HashMap, HashSet};

use archive::changes::Change;
use bytes::Bytes;
use k8s::Layout;

use crate::incidents::{self, Cut, Incident, Recorder};
use crate::mistakes::{self, Deletion, Mistake};

/// The search covers at least this many milliseconds. Otherwise a routine deletion after the newest base backup
/// would hide the mistake before it.
const SPAN_MIN: u64 = 3_600_000;

/// Finds the mistakes of one subject.
pub(super) trait Tracker {
    /// Takes the next change of the section.
    fn add(&mut self, change: &Change);

    /// Returns the mistakes in all sections so far, with the most likely one first.
    fn end_section(&mut self) -> Vec<Mistake>;

    /// Returns true if older sections need not be read. `span` is the searched time in milliseconds.
    fn is_enough(&self, mistakes: &[Mistake], span: u64) -> bool {
        covers_a_mistake(mistakes, span)
    }
}

/// For the keys with a prefix.
#[derive(Default)]
pub(super) struct Keys {
    /// The keys that exist at this point of the section.
    alive: HashMap<Bytes, Version>,
    /// The last deletion of each key in this section.
    in_section: HashMap<Bytes, Deletion>,
    /// The last deletion of each key in the later sections.
    later: HashMap<Bytes, Deletion>,
    /// The keys that exist after the newest section.
    alive_at_end: Option<HashSet<Bytes>>,
}

struct Version {
    modified: i64,
    has_lease: bool,
}

/// For a namespace of Kubernetes.
pub(super) struct Objects<'a> {
    layout: &'a Layout,
    name: &'a str,
    section: Recorder<'a>,
    /// The recorder of the newest section, which knows the objects that exist at the end.
    newest: Option<Recorder<'a>>,
    /// The deletions in the sections that have ended, the oldest first.
    later: Vec<incidents::Deletion>,
}

impl Tracker for Keys {
    fn add(&mut self, change: &Change) {
        let Change { revision, time, is_delete, kv } = change;
        // A slice would keep the value in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        if !is_delete {
            self.alive.insert(key, Version { modified: *revision, has_lease: kv.lease != 0 });
        } else if let Some(Version { modified, has_lease: false }) =
            self.alive.remove(&key).filter(|_| time.is_some())
        {
            self.in_section
                .insert(key, Deletion { revision: *revision, time: *time, modified, is_missing: true });
        }
    }

    fn end_section(&mut self) -> Vec<Mistake> {
        let alive = std::mem::take(&mut self.alive);
        let alive_at_end = self.alive_at_end.get_or_insert_with(|| alive.into_keys().collect());
        for (key, deletion) in self.in_section.drain() {
            let is_missing = !alive_at_end.contains(&key);
            self.later.entry(key).or_insert(Deletion { is_missing, ..deletion });
        }
        mistakes::rank(self.later.values().cloned().collect())
    }
}

impl<'a> Objects<'a> {
    pub(super) fn new(layout: &'a Layout, name: &'a str) -> Self {
        Self { layout, name, section: Recorder::new(layout, Some(name)), newest: None, later: Vec::new() }
    }

    fn mistake(&self, incident: &Incident) -> Mistake {
        let of_namespace = incident.deletion_of(self.layout.namespace_key(self.name).as_bytes());
        Mistake {
            revision: incident.revision(),
            time: incident.deletions[0].time,
            deleted: incident.objects().count(),
            missing: incident.missing().count(),
            is_of_namespace: of_namespace.is_some(),
        }
    }
}

impl Tracker for Objects<'_> {
    fn add(&mut self, change: &Change) {
        let Change { revision, time, is_delete, kv } = change;
        // Pods and the like are the most changes of a day, and begin no incident. The archive has its own clock.
        if self.layout.place(&kv.key).is_some_and(|place| place.is_short_lived()) {
            return;
        }
        let value = (!is_delete).then_some(&kv.value[..]);
        let has_lease = kv.lease != 0;
        self.section.add(incidents::Change {
            revision: *revision,
            time: *time,
            key: &kv.key,
            value,
            has_lease,
        });
    }

    fn end_section(&mut self) -> Vec<Mistake> {
        let mut section = std::mem::replace(&mut self.section, Recorder::new(self.layout, Some(self.name)));
        let mut deletions = section.finish().deletions;
        // Deletions without a time are in the history of the base backup. An older section has them.
        deletions.retain(|deletion| deletion.time.is_some());
        if let Some(newest) = &self.newest {
            let deleted_again: HashSet<&Bytes> = self.later.iter().map(|deletion| &deletion.key).collect();
            for deletion in &mut deletions {
                deletion.is_missing &=
                    !newest.is_alive(&deletion.key) && !deleted_again.contains(&deletion.key);
            }
        }
        self.newest.get_or_insert(section);
        self.later.splice(..0, deletions);
        let mut all = incidents::group(self.layout, self.later.clone(), Cut::default());
        incidents::rank_for_namespace(&mut all, self.layout.namespace_key(self.name).as_bytes());
        all.iter().map(|incident| self.mistake(incident)).collect()
    }

    fn is_enough(&self, mistakes: &[Mistake], span: u64) -> bool {
        let key = self.layout.namespace_key(self.name);
        let exists = self.newest.as_ref().is_some_and(|newest| newest.is_alive(key.as_bytes()));
        // Also after the deletion of the Namespace, the search goes on: its objects may have been deleted before it.
        let is_explained = exists || mistakes.first().is_some_and(|mistake| mistake.is_of_namespace);
        is_explained && covers_a_mistake(mistakes, span)
    }
}

fn covers_a_mistake(mistakes: &[Mistake], span: u64) -> bool {
    !mistakes.is_empty() && span >= SPAN_MIN
}
