//! The revision at each second, for restores to a time. Each member notes it, because it may be the next leader.

use std::collections::VecDeque;
use std::sync::Arc;

use archive::{Moment, time};
use parking_lot::Mutex;
use state::Reader;

/// Notes for more than a day. When there are more, the oldest ones are dropped: then one can still go back to each
/// revision, but not to each second.
const MOMENTS_MAX: usize = 100_000;

/// The notes that are not archived yet.
#[derive(Clone, Default)]
pub(super) struct RevisionTimes(Arc<Mutex<VecDeque<Moment>>>);

impl RevisionTimes {
    /// Notes the current revision, and returns it.
    pub(super) fn note(&self, reader: &Reader) -> Moment {
        let view = reader.view();
        // The time is read last: so all entries up to this index were applied before it.
        let now = Moment { index: view.applied().index.get(), revision: view.revision(), time: time::now() };
        let mut all = self.0.lock();
        if all.back().is_none_or(|last| last.index < now.index) {
            all.push_back(now);
        }
        if all.len() > MOMENTS_MAX {
            all.pop_front();
        }
        now
    }

    /// Forgets the moments before an entry that is archived.
    pub(super) fn forget(&self, archived: u64) {
        let mut all = self.0.lock();
        while all.front().is_some_and(|moment| moment.index <= archived) {
            all.pop_front();
        }
    }

    /// The moments after the entry `after` and up to the entry `last`.
    pub(super) fn between(&self, after: u64, last: u64) -> Vec<Moment> {
        let all = self.0.lock();
        all.iter().filter(|moment| moment.index > after && moment.index <= last).copied().collect()
    }
}
