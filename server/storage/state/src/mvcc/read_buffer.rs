//! The next rows of a long list in memory, in the order of their keys. See [`read_ahead`](super::read_ahead).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::lookup::{Keep, Lookup, SCANNED_AT_ONCE};
use super::query::Query;
use super::rows::Hit;
use crate::cancel::is_wanted;
use crate::helpers::together;
use crate::{Fault, Revision};

/// The memory for a row beside its bytes, while the window is read.
const ROW_OVERHEAD: usize = size_of::<Revision>() + size_of::<usize>() + size_of::<Place<'_>>();
/// Small rows whose revisions are at most this far apart may share a block.
const NEAR: u64 = 32;
/// A second thread helps to read a window with more rows.
const ALONE_MAX: usize = 8 * SCANNED_AT_ONCE;

/// A row that is not read yet, and its bytes in the window.
type Place<'a> = (Revision, &'a mut [u8]);

/// The memory for the one window of a state.
pub(super) struct Room {
    pub bytes: usize,
    is_taken: AtomicBool,
}

pub(super) struct Window {
    room: Arc<Room>,
    revisions: Vec<Revision>,
    /// The rows, one after the other. Later windows of the list use the same memory.
    bytes: Vec<u8>,
    /// The position of each row in `bytes`, and the end of the last one.
    starts: Vec<usize>,
    /// The number of rows that were taken.
    taken: usize,
}

impl Room {
    pub(super) fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self { bytes, is_taken: AtomicBool::new(false) })
    }
}

impl Window {
    /// `None`: another list has the window.
    pub(super) fn new(room: &Arc<Room>) -> Option<Self> {
        let is_free = !room.is_taken.swap(true, Ordering::Relaxed);
        is_free.then(|| Self {
            room: Arc::clone(room),
            revisions: Default::default(),
            bytes: Default::default(),
            starts: Default::default(),
            taken: 0,
        })
    }

    /// Selects the first rows of a query, up to `rows_max`. Returns false if it has stopped at `bytes_max`.
    pub(super) fn select(
        &mut self,
        lookup: Lookup<'_>,
        query: &Query,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<bool, Fault> {
        self.revisions.clear();
        self.starts.clear();
        self.starts.push(0);
        self.taken = 0;
        let mut end = 0;
        let mut fits = true;
        lookup.walk_for(query.fields(), &query.range, query.revision, &mut |hit| {
            if query.matches(&hit) {
                end += hit.row_len;
                self.revisions.push(hit.revision);
                self.starts.push(end);
            }
            let rows = self.revisions.len();
            fits = end + rows * ROW_OVERHEAD < bytes_max;
            Ok(fits && rows < rows_max && is_wanted())
        })?;
        Ok(fits)
    }

    /// The number of selected rows.
    pub(super) fn rows(&self) -> usize {
        self.revisions.len()
    }

    /// True if most of the selected rows share a block with another one.
    pub(super) fn is_dense(&self) -> bool {
        let mut mains = Vec::from_iter(self.revisions.iter().map(|revision| revision.main));
        mains.sort_unstable();
        are_near(&mains)
    }

    /// Reads the selected rows. False: one does not have the length that the index names. A read without a window reports that.
    pub(super) fn read(&mut self, lookup: Lookup<'_>) -> Result<bool, Fault> {
        let helpers = usize::from(self.revisions.len() > ALONE_MAX);
        let mut places = self.places();
        let parts = Mutex::new(places.chunks_mut(SCANNED_AT_ONCE));
        let fits = AtomicBool::new(true);
        together("read-ahead", helpers, || {
            for part in std::iter::from_fn(|| parts.lock().next()) {
                fits.fetch_and(copy_rows(lookup, part)?, Ordering::Relaxed);
            }
            Ok::<_, Fault>(())
        })?;
        Ok(fits.into_inner())
    }

    /// Reads the selected rows into the row cache instead of the window.
    pub(super) fn read_into_cache(self, lookup: Lookup<'_>) -> Result<(), Fault> {
        // Rows that are allocated in the order of their keys are neighbours in memory, so later lists copy them faster.
        let mut rows = Vec::from_iter(self.starts.windows(2).map(|row| Vec::with_capacity(row[1] - row[0])));
        lookup.visit(&self.revisions, Keep::Nothing, &mut |at, row| row.clone_into(&mut rows[at]))?;
        for (revision, row) in self.revisions.iter().zip(rows) {
            lookup.shared.rows.insert(*revision, row.into());
        }
        Ok(())
    }

    /// Makes room for the selected rows. Returns their places in the order of their revisions.
    fn places(&mut self) -> Vec<Place<'_>> {
        let len = self.starts[self.revisions.len()];
        // A much shorter window returns the memory that an earlier one has borrowed.
        if !(len..=2 * len).contains(&self.bytes.len()) {
            self.bytes = Vec::new();
            // The next window may be a little longer.
            self.bytes = vec![0; len + len / 64];
        }
        let mut rest = &mut self.bytes[..];
        let rows = self.starts.windows(2).map(|row| rest.split_off_mut(..row[1] - row[0]).expect("has room"));
        let mut places = Vec::from_iter(self.revisions.iter().copied().zip(rows));
        places.sort_unstable_by_key(|(revision, _)| *revision);
        places
    }

    pub(super) fn begins_with(&self, hits: &[Hit]) -> bool {
        self.revisions[self.taken..].iter().take(hits.len()).eq(hits.iter().map(|hit| &hit.revision))
    }

    /// Counts the next rows and their bytes: until they have `bytes_max` bytes or more, but at most `rows_max`.
    pub(super) fn next_rows(&self, rows_max: usize, bytes_max: usize) -> (usize, usize) {
        let starts = &self.starts[self.taken..];
        let ends = starts.partition_point(|end| end - starts[0] < bytes_max).max(1);
        let rows = ends.min(rows_max).min(starts.len() - 1);
        (rows, starts[rows] - starts[0])
    }

    /// Returns the next row.
    pub(super) fn take(&mut self) -> &[u8] {
        self.taken += 1;
        &self.bytes[self.starts[self.taken - 1]..self.starts[self.taken]]
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.room.is_taken.store(false, Ordering::Relaxed);
    }
}

/// Reads rows into their places. False: one has another length.
fn copy_rows(lookup: Lookup<'_>, places: &mut [Place<'_>]) -> Result<bool, Fault> {
    let revisions = Vec::from_iter(places.iter().map(|(revision, _)| *revision));
    let mut fits = true;
    lookup.visit(&revisions, Keep::Nothing, &mut |at, row| match &mut *places[at].1 {
        place if place.len() == row.len() => place.copy_from_slice(row),
        _ => fits = false,
    })?;
    Ok(fits)
}

/// True if at least half of these revisions are near the one before.
pub(super) fn are_near(mains: &[i64]) -> bool {
    2 * mains.windows(2).filter(|pair| pair[0].abs_diff(pair[1]) <= NEAR).count() + 1 >= mains.len()
}
