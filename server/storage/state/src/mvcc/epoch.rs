//! Keeps old views readable while a compaction deletes rows.
//!
//! ```text
//!   compaction   are there older views? ─► waits a short time ─► keeps a snapshot for the rest ─► deletes
//!   view         reads the current database ─► is there a snapshot by now? no: the answer is valid
//!                                                                          yes: repeats the read on the snapshot
//! ```
//!
//! So a view never delays a compaction for long, and never misses a row. The rows that it can still read stay on disk
//! until it is dropped.

use std::sync::{Arc, OnceLock, Weak};

use super::view::Snapshot;
use crate::storage::{DbSnapshot, OwnedDbSnapshot};

/// The views that were created between two compactions.
#[derive(Default)]
pub(super) struct Epoch {
    /// A snapshot of the database from before the first row of these views was deleted.
    before: OnceLock<Arc<OwnedDbSnapshot>>,
    /// The first state of this epoch, as it would be without the compaction. It belongs to the epoch before.
    pub uncompacted: OnceLock<Weak<Snapshot>>,
}

impl Epoch {
    /// Runs `now` on the current database, or `before` on the snapshot if a compaction has stored one. If the snapshot
    /// appears while `now` runs, `now` may have missed deleted rows: its result is dropped, and `before` runs instead. So
    /// `now` may do many lookups, but must have no side effects.
    pub(super) fn read<'a, T>(
        &'a self,
        now: impl FnOnce() -> T,
        before: impl FnOnce(&'a DbSnapshot<'a>) -> T,
    ) -> T {
        self.read_into(&mut (), |()| now(), |(), snapshot| before(snapshot))
    }

    /// Like [`Epoch::read`], but both functions write what they find into `output`. `before` must replace everything
    /// that `now` has written.
    pub(super) fn read_into<'a, O, T>(
        &'a self,
        output: &mut O,
        now: impl FnOnce(&mut O) -> T,
        before: impl FnOnce(&mut O, &'a DbSnapshot<'a>) -> T,
    ) -> T {
        if self.before.get().is_none() {
            let found = now(output);
            // The snapshot is stored before the first row is deleted. So if `now` missed a deleted row, the snapshot is
            // visible here.
            if self.before.get().is_none() {
                return found;
            }
        }
        before(output, self.before.get().expect("it is never taken away").snapshot())
    }

    /// Makes the views of this epoch read `snapshot`, which contains all their rows. No new view may belong to this
    /// epoch any more.
    pub(super) fn keep(&self, snapshot: Arc<OwnedDbSnapshot>) {
        self.before.get_or_init(|| snapshot);
    }
}
