//! Collects the deletions in the sections of an archive, which are read from the newest to the oldest.

use std::collections::{HashMap, HashSet};

use archive::changes::Change;
use bytes::Bytes;
use k8s::namespace::{has_lasting, is_terminating};

use super::Subject;
use crate::mistakes::Deletion;

pub(super) struct Tracker<'a> {
    subject: &'a Subject,
    /// The keys that exist at this point of the section. An object that is being deleted does not count.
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

impl<'a> Tracker<'a> {
    pub(super) fn new(subject: &'a Subject) -> Self {
        Self {
            subject,
            alive: HashMap::new(),
            in_section: HashMap::new(),
            later: HashMap::new(),
            alive_at_end: None,
        }
    }

    /// Takes the next change of the section.
    pub(super) fn add(&mut self, change: &Change) {
        let Change { revision, time, is_delete, kv } = change;
        let is_marked = match self.subject {
            Subject::Prefix(_) => false,
            Subject::Namespace { root, name } if has_lasting(root, name, &kv.key) => {
                is_terminating(&kv.value)
            }
            Subject::Namespace { .. } => return,
        };
        // A slice would keep the value in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        if !is_delete && !is_marked {
            self.alive.insert(key, Version { modified: *revision, has_lease: kv.lease != 0 });
            return;
        }
        if let Some(Version { modified, has_lease: false }) =
            self.alive.remove(&key).filter(|_| time.is_some())
        {
            let deletion = Deletion {
                key: key.clone(),
                begin: *revision,
                end: i64::MAX,
                time: *time,
                modified,
                is_missing: true,
            };
            self.in_section.insert(key.clone(), deletion);
        }
        if let Some(deletion) = self.in_section.get_mut(&key).filter(|_| *is_delete) {
            deletion.end = deletion.end.min(*revision);
        }
    }

    pub(super) fn end_section(&mut self) {
        let alive = std::mem::take(&mut self.alive);
        let alive_at_end = self.alive_at_end.get_or_insert_with(|| alive.into_keys().collect());
        for (key, deletion) in self.in_section.drain() {
            let is_missing = !alive_at_end.contains(&key);
            self.later.entry(key).or_insert(Deletion { is_missing, ..deletion });
        }
    }

    pub(super) fn is_alive_at_end(&self, key: &[u8]) -> bool {
        self.alive_at_end.as_ref().is_some_and(|alive| alive.contains(key))
    }

    /// The last deletion of each key, in the sections that have ended.
    pub(super) fn deletions(&self) -> Vec<Deletion> {
        self.later.values().cloned().collect()
    }
}
