//! Finds the deletions of objects in the changes of Kubernetes' keys.
//!
//! A history has no times. But the controller manager renews its Lease every two seconds, so that Lease serves as a clock.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

use bytes::Bytes;
use k8s::{Layout, Object, Place};

use super::Deletion;
use crate::mistakes::PAUSE_MAX;

/// A put or a delete.
#[derive(Debug, Clone, Copy)]
pub struct Change<'a> {
    /// Its revision.
    pub revision: i64,
    /// The time in milliseconds since 1970, if the source knows it.
    pub time: Option<u64>,
    /// The key.
    pub key: &'a [u8],
    /// `None` for a delete.
    pub value: Option<&'a [u8]>,
    /// True for a put with a lease.
    pub has_lease: bool,
}

/// The result of a [`Recorder`].
#[derive(Debug, Default)]
pub struct Record {
    /// In the order of their beginnings.
    pub deletions: Vec<Deletion>,
    /// The keys of objects that have lost an owner, each with the UID of that owner.
    pub orphans: Vec<(Bytes, String)>,
    /// The first time in the history.
    first_time: Option<u64>,
}

impl Record {
    /// Returns true if the clock shows no pause between the beginning of the history and this deletion.
    pub fn is_near_beginning(&self, deletion: &Deletion) -> bool {
        deletion.time.zip(self.first_time).is_some_and(|(time, first)| time <= first + PAUSE_MAX)
    }
}

/// Takes changes in the order of their revisions. Its memory grows with the number of keys and deletions.
#[derive(Debug)]
pub struct Recorder<'a> {
    layout: &'a Layout,
    /// The only namespace whose deletions are wanted.
    namespace: Option<&'a str>,
    manager_key: String,
    first_time: Option<u64>,
    time: Option<u64>,
    hasher: RandomState,
    /// The objects that exist, and are not marked for deletion.
    alive: HashMap<Bytes, Version>,
    /// The position of each key's last deletion.
    last_by_key: HashMap<Bytes, usize>,
    /// The position of each UID's last deletion, until the object returns.
    gone_by_uid: HashMap<String, usize>,
    record: Record,
}

#[derive(Debug)]
struct Version {
    uid: Option<String>,
    owners: Vec<String>,
    is_routine: bool,
    digest: u64,
    /// The revision at which the digest last changed.
    modified: i64,
}

impl<'a> Recorder<'a> {
    /// Records the deletions in one namespace, or in the whole cluster.
    pub fn new(layout: &'a Layout, namespace: Option<&'a str>) -> Self {
        Self {
            layout,
            namespace,
            manager_key: layout.manager_key(),
            first_time: None,
            time: None,
            hasher: RandomState::new(),
            alive: HashMap::new(),
            last_by_key: HashMap::new(),
            gone_by_uid: HashMap::new(),
            record: Record::default(),
        }
    }

    /// Returns true if an object has this key, and is not marked for deletion.
    pub fn is_alive(&self, key: &[u8]) -> bool {
        self.alive.contains_key(key)
    }

    /// Takes the next change.
    pub fn add(&mut self, change: Change<'_>) {
        if change.key == self.manager_key.as_bytes() {
            self.time = change.value.and_then(|value| Object::decode(value).renewal_time()).or(self.time);
            self.first_time = self.first_time.or(self.time);
        }
        let is_wanted = |place: &Place<'_>| self.namespace.is_none_or(|name| place.is_of_namespace(name));
        let Some(place) = self.layout.place(change.key).filter(is_wanted) else { return };
        let Some(value) = change.value else { return self.end_deletion(change) };
        if change.has_lease {
            return;
        }
        let object = Object::decode(value);
        if object.is_being_deleted() || object.is_being_uninstalled() {
            return self.begin_deletion(change);
        }
        let mut owners: Vec<String> = object.owners().into_iter().map(|owner| owner.uid).collect();
        if place.resource == Place::VOLUMES {
            // Kubernetes deletes a volume because its claim is gone.
            owners.extend(object.text("/spec/claimRef/uid").map(str::to_owned));
        }
        let version = Version {
            uid: object.uid().map(str::to_owned),
            owners,
            is_routine: object.is_routine(place),
            digest: if object.json.is_null() { self.hasher.hash_one(value) } else { object.digest() },
            modified: change.revision,
        };
        self.keep(change, version);
    }

    /// The deletions of all changes so far.
    pub fn finish(&mut self) -> Record {
        let mut record = std::mem::take(&mut self.record);
        record.first_time = self.first_time;
        for (at, deletion) in record.deletions.iter_mut().enumerate() {
            deletion.time = deletion.time.or(self.first_time);
            let is_claim =
                self.layout.place(&deletion.key).is_some_and(|place| place.resource == Place::CLAIMS);
            deletion.is_missing = match self.alive.get(&deletion.key) {
                // A claim that was created again does not have its data back.
                Some(alive) => is_claim && alive.uid != deletion.uid,
                None => self.last_by_key[&deletion.key] == at,
            };
        }
        self.last_by_key.clear();
        self.gone_by_uid.clear();
        record
    }

    fn keep(&mut self, change: Change<'_>, mut version: Version) {
        if let Some(at) = version.uid.as_ref().and_then(|uid| self.gone_by_uid.remove(uid)) {
            self.record.deletions[at].returned = change.revision;
        }
        // A slice would keep the value in memory.
        let key = Bytes::copy_from_slice(change.key);
        if let Some(before) = self.alive.remove(&key) {
            if before.digest == version.digest {
                version.modified = before.modified;
            }
            let lost = before.owners.into_iter().filter(|owner| !version.owners.contains(owner));
            self.record.orphans.extend(lost.map(|owner| (key.clone(), owner)));
        }
        self.alive.insert(key, version);
    }

    fn begin_deletion(&mut self, change: Change<'_>) {
        let Some((key, version)) = self.alive.remove_entry(change.key) else { return };
        let at = self.record.deletions.len();
        self.last_by_key.insert(key.clone(), at);
        self.gone_by_uid.extend(version.uid.clone().map(|uid| (uid, at)));
        self.record.deletions.push(Deletion {
            key,
            uid: version.uid,
            owners: version.owners,
            modified: version.modified,
            begin: change.revision,
            end: None,
            returned: i64::MAX,
            time: change.time.or(self.time),
            is_routine: version.is_routine,
            is_missing: true,
        });
    }

    fn end_deletion(&mut self, change: Change<'_>) {
        self.begin_deletion(change);
        if let Some(at) = self.last_by_key.get(change.key) {
            self.record.deletions[*at].end.get_or_insert(change.revision);
        }
    }
}
