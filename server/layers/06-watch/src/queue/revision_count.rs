//! Finds the revision at which etcd ends a response.

use crate::settings::RESPONSE_REVISIONS_MAX;

/// Counts the revisions of a response. As in etcd, a revision with changes in the watcher's range counts even if the filters of the
/// watcher remove all of them.
#[derive(Default)]
pub struct RevisionCount {
    counted: usize,
    last: i64,
    has_events: bool,
}

impl RevisionCount {
    /// Counts the revision of a change. False if the change belongs to the next response. A repeated change counts once.
    pub fn admits(&mut self, revision: i64, is_wanted: bool) -> bool {
        if revision > self.last {
            if self.counted >= RESPONSE_REVISIONS_MAX {
                if self.has_events {
                    return false;
                }
                // etcd sends no response without events.
                self.counted = 0;
            }
            self.counted += 1;
            self.last = revision;
        }
        self.has_events |= is_wanted;
        true
    }

    pub fn counted(&self) -> usize {
        self.counted
    }

    /// The last counted revision.
    pub fn last(&self) -> i64 {
        self.last
    }
}
