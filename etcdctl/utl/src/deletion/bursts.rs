//! Groups the deletions of keys into bursts, such as one `del --prefix`, or a loop over keys.
//!
//! The state just before a burst has the last value of each of its keys. Keys with a lease do not count.

use std::collections::{HashMap, HashSet};

use archive::changes::Change;
use bytes::Bytes;

/// A longer pause in milliseconds ends a burst. The archive knows times only to a second.
const PAUSE_MAX: u64 = 5_000;

/// Deletions that belong together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Burst {
    /// The revision of the first one.
    pub revision: i64,
    /// Its time, in milliseconds since 1970.
    pub time: u64,
    pub deleted: usize,
    /// The number of its keys that are absent at the end of the search.
    pub missing: usize,
    last_time: u64,
    /// True if its first revision has deleted several keys.
    has_ranges: bool,
}

#[derive(Debug, Clone, Copy)]
enum Key {
    Alive {
        modified: i64,
        has_lease: bool,
    },
    /// The position of its burst.
    Deleted(usize),
}

/// The bursts of one section of the archive.
#[derive(Debug, Default)]
pub(super) struct Bursts {
    keys: HashMap<Bytes, Key>,
    bursts: Vec<Burst>,
    /// The deletions of the newest revision, which is not in a burst yet.
    newest: Option<Revision>,
}

#[derive(Debug)]
struct Revision {
    number: i64,
    time: u64,
    keys: Vec<Bytes>,
    /// The last change of any of the keys.
    modified: i64,
}

impl Burst {
    pub(super) fn new(revision: i64, time: u64) -> Self {
        Self { revision, time, deleted: 0, missing: 0, last_time: time, has_ranges: false }
    }
}

impl Bursts {
    /// Takes the next change.
    pub(super) fn add(&mut self, change: &Change) {
        let Change { revision, time, is_delete, kv } = change;
        if self.newest.as_ref().is_some_and(|newest| newest.number != *revision) {
            self.end_revision();
        }
        // A slice would keep the value in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        if !is_delete {
            self.keys.insert(key, Key::Alive { modified: *revision, has_lease: kv.lease != 0 });
        } else if let (Some(Key::Alive { modified, has_lease: false }), Some(time)) =
            (self.keys.remove(&key), *time)
        {
            let newest =
                self.newest.get_or_insert(Revision { number: *revision, time, keys: Vec::new(), modified });
            newest.keys.push(key);
            newest.modified = newest.modified.max(modified);
        }
    }

    /// The keys that exist after the last change.
    pub(super) fn alive(&self) -> HashSet<Bytes> {
        let alive = self.keys.iter().filter(|(_, state)| matches!(state, Key::Alive { .. }));
        alive.map(|(key, _)| key.clone()).collect()
    }

    /// The bursts, the oldest first.
    pub(super) fn finish(mut self, alive_at_end: &HashSet<Bytes>) -> Vec<Burst> {
        self.end_revision();
        for (key, state) in &self.keys {
            if let Key::Deleted(at) = state {
                self.bursts[*at].missing += usize::from(!alive_at_end.contains(key));
            }
        }
        self.bursts
    }

    fn end_revision(&mut self) {
        let Some(Revision { number, time, keys, modified }) = self.newest.take() else { return };
        let is_range = keys.len() > 1;
        let continues = self.bursts.last().is_some_and(|last| {
            let has_last_values = modified < last.revision;
            has_last_values && time <= last.last_time + PAUSE_MAX && (last.has_ranges || !is_range)
        });
        if !continues {
            self.bursts.push(Burst { has_ranges: is_range, ..Burst::new(number, time) });
        }
        let at = self.bursts.len() - 1;
        self.bursts[at].deleted += keys.len();
        self.bursts[at].last_time = time;
        self.keys.extend(keys.into_iter().map(|key| (key, Key::Deleted(at))));
    }
}

#[cfg(test)]
mod tests {
    use snapshot::schema::KeyValue;

    use super::*;

    /// Each word is a revision: `+ab` puts the keys a and b, `~a` puts with a lease, `-ab` deletes, and `.` waits a minute.
    /// Returns the revision, the deleted and the missing keys of each burst.
    fn bursts(history: &str) -> Vec<(i64, usize, usize)> {
        let mut bursts = Bursts::default();
        let mut time = 0;
        for (revision, word) in (1..).zip(history.split(' ')) {
            time += if word == "." { 60_000 } else { 100 };
            for key in word.bytes().skip(1) {
                let kv = KeyValue {
                    key: vec![key].into(),
                    lease: word.starts_with('~').into(),
                    ..KeyValue::default()
                };
                bursts.add(&Change { revision, time: Some(time), is_delete: word.starts_with('-'), kv });
            }
        }
        let alive = bursts.alive();
        bursts.finish(&alive).iter().map(|burst| (burst.revision, burst.deleted, burst.missing)).collect()
    }

    #[test]
    fn a_loop_is_one_burst_also_beside_a_writer() {
        assert_eq!(bursts("+abcd -a +x -b +x -c +a"), [(2, 3, 2)]);
    }

    #[test]
    fn a_pause_a_range_and_a_newer_value_each_begin_a_burst() {
        assert_eq!(bursts("+abcd -a . -b"), [(2, 1, 1), (4, 1, 1)]);
        assert_eq!(bursts("+abcd -a -bc -d"), [(2, 1, 1), (3, 3, 3)]);
        assert_eq!(bursts("+abcd -a +b -b"), [(2, 1, 1), (4, 1, 1)]);
    }

    #[test]
    fn the_end_of_a_lease_is_no_mistake() {
        assert_eq!(bursts("~ab +c -ab . -c"), [(5, 1, 1)]);
    }
}
