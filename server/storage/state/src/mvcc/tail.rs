//! Keeps the newest records for a reader that must get each of them, also if a compaction deletes it first.
//!
//! A copy that missed a tombstone would bring its key back. So a compaction that passes such a reader first leaves it a snapshot.
//! The compaction does not wait.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::storage::{OwnedDbSnapshot, Storage};

/// A reader that falls behind by more compactions loses its place. Each snapshot keeps deleted data on disk.
const SNAPSHOTS_MAX: usize = 256;

/// The readers of one state.
#[derive(Default)]
pub(crate) struct Tails(Mutex<Vec<Weak<Mutex<Place>>>>);

/// One reader's claim to all records after a revision.
pub(crate) struct Tail(Arc<Mutex<Place>>);

struct Place {
    /// The reader has all records up to this revision.
    revision: i64,
    /// The state before each compaction that has passed that revision, the oldest first. `None`: there were too many.
    kept: Option<Vec<OwnedDbSnapshot>>,
}

impl Tails {
    /// Adds a reader that has all records up to `revision`. The caller must then check that no earlier compaction has passed it.
    pub(crate) fn add(&self, revision: i64) -> Tail {
        let place = Arc::new(Mutex::new(Place { revision, kept: Some(Vec::new()) }));
        let mut all = self.0.lock();
        all.retain(|place| place.strong_count() > 0);
        all.push(Arc::downgrade(&place));
        Tail(place)
    }

    /// Returns true if this is a reader of this state, and not of one that it has replaced.
    pub(crate) fn has(&self, tail: &Tail) -> bool {
        self.0.lock().iter().any(|place| place.as_ptr() == Arc::as_ptr(&tail.0))
    }

    /// Must be called before a compaction to this revision deletes its first record.
    pub(super) fn keep_before(&self, compacted: i64, storage: &Storage) {
        for place in self.0.lock().iter().filter_map(Weak::upgrade) {
            let mut place = place.lock();
            if place.revision < compacted {
                place.kept.take_if(|kept| kept.len() == SNAPSHOTS_MAX);
                place.kept.iter_mut().for_each(|kept| kept.push(storage.owned_snapshot()));
            }
        }
    }
}

impl Tail {
    /// Moves the reader to the snapshot that `take` takes. Also returns the older snapshots, which the
    /// reader must read first. `None`: it has lost its place.
    pub(crate) fn advance<T, E>(
        &self,
        take: impl FnOnce() -> Result<T, E>,
        revision_of: impl FnOnce(&T) -> i64,
    ) -> Result<Option<(T, Vec<OwnedDbSnapshot>)>, E> {
        // Under this lock, no compaction begins to delete.
        let mut place = self.0.lock();
        let newest = take()?;
        place.revision = revision_of(&newest);
        Ok(place.kept.as_mut().map(|kept| (newest, std::mem::take(kept))))
    }
}
