//! Reads the rows of a long list ahead, many megabytes at a time.
//!
//! Rows lie in the order of their revisions, and a list wants them in the order of their keys. Piece by piece, it would read
//! and decompress a block for each row. The rows of a large window share their blocks.
//!
//! Each window costs a pass over the records. So it also uses the memory that the row cache does not use at the moment.
//!
//! One list at a time has a window. The others read piece by piece, so none waits.
//!
//! A repeated list that fits into the row cache goes there, and then needs no window.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};

use super::cache::RowCache;
use super::lookup::{Lookup, Visit};
use super::query::Query;
use super::rows::{Form, Hit, key_of, put_field_head, revisions};
use crate::wanted::is_wanted;
use crate::{Fault, Revision};

/// The memory for a row of the window beside its bytes, while the window is filled.
const ROW_OVERHEAD: usize = 48;
/// Small rows whose revisions are at most this far apart may share a block.
const NEAR: u64 = 32;
/// Larger rows rarely share one.
const SMALL_ROW: usize = 3 << 10;
/// One in this many rows shows whether the cache has most of a piece.
const SAMPLED: usize = 16;
/// The tag and the length before a row.
const FIELD_HEAD_MAX: usize = 6;

/// The memory for the one window of a state.
pub(super) struct Room {
    bytes: usize,
    is_taken: AtomicBool,
}

/// Reads ahead for one list, which may consist of several ranges at the same revision.
pub struct ReadAhead {
    /// The list, after the rows that were taken.
    query: Query,
    /// The number of its rows that may still be read ahead.
    left: usize,
    window: Option<Window>,
    /// True: the rows go into the row cache. The first piece decides.
    caches: Option<bool>,
}

struct Window {
    room: Arc<Room>,
    /// The revisions of the rows, in the order of their keys.
    revisions: Vec<Revision>,
    /// The rows in the same order, one after the other. Later windows of the list use the same memory.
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

impl ReadAhead {
    /// For the first `len` rows of a query that names its revision.
    pub fn new(query: Query, len: usize) -> Box<Self> {
        Box::new(Self { left: if query.is_sorted() { 0 } else { len }, query, window: None, caches: None })
    }

    /// Visits the next rows of a list of `len` rows: at least one. [`ReadAhead::pass`] must follow.
    pub(super) fn visit(
        &mut self,
        lookup: Lookup<'_>,
        hits: &[Hit],
        len: usize,
        visit: Visit<'_>,
    ) -> Result<(), Fault> {
        let cache = &lookup.shared.rows;
        let admits = || cache.admits_list(self.query.range.start(), len, mean_row_len(hits));
        let caches = *self.caches.get_or_insert_with(admits);
        let is_cached = |hit: &&Hit| cache.get(hit.revision).is_some();
        let are_cached = || 2 * SAMPLED * hits.iter().step_by(SAMPLED).filter(is_cached).count() > hits.len();
        let has_hits = |window: &Window| window.begins_with(hits);
        if !self.window.as_ref().is_some_and(has_hits) {
            if !(caches && are_cached()) {
                self.fill(lookup, hits)?;
            }
            self.window.take_if(|window| !has_hits(window));
        }
        let Some(window) = &mut self.window else {
            if caches {
                lookup.fetch(&revisions(hits))?.iter().enumerate().for_each(|(at, row)| visit(at, row));
                return Ok(());
            }
            return lookup.visit_once(&revisions(hits), visit);
        };
        (0..hits.len()).for_each(|at| visit(at, window.take(caches.then_some(cache))));
        Ok(())
    }

    /// Appends the next rows of the window as fields, if the list continues at the key `start`. That needs no index.
    /// Returns their number, at most `rows_max`, and the last key. `None`: the window has no such row.
    pub(super) fn put(
        &mut self,
        lookup: Lookup<'_>,
        start: &Bytes,
        output: &mut BytesMut,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Option<(usize, Bytes)>, Fault> {
        let Some(window) = self.window.as_mut().filter(|_| self.query.range.start() == start) else {
            return Ok(None);
        };
        let starts = &window.starts[window.taken..];
        let ends = starts.partition_point(|end| end - starts[0] < bytes_max).max(1);
        let rows = ends.min(rows_max).min(starts.len() - 1);
        if rows == 0 {
            return Ok(None);
        }
        output.reserve(starts[rows] - starts[0] + rows * FIELD_HEAD_MAX);
        let cache = (self.caches == Some(true)).then_some(&lookup.shared.rows);
        for _ in 0..rows {
            let row = window.take(cache);
            put_field_head(output, row.len());
            output.extend_from_slice(row);
        }
        let last = key_of(window.row(window.taken - 1))?;
        self.pass(rows, &last);
        Ok(Some((rows, last)))
    }

    /// Records that the list has taken these rows, up to the key `last`.
    pub(super) fn pass(&mut self, rows: usize, last: &[u8]) {
        self.left = self.left.saturating_sub(rows);
        self.query.range.begin_after(last);
    }

    /// Reads a window that begins with these rows, if that saves work.
    fn fill(&mut self, lookup: Lookup<'_>, hits: &[Hit]) -> Result<(), Fault> {
        if self.left <= hits.len()
            || mean_row_len(hits) > SMALL_ROW
            || are_near(&Vec::from_iter(hits.iter().map(|hit| hit.revision.main)))
        {
            return Ok(());
        }
        let Some(mut window) = self.window.take().or_else(|| Window::new(&lookup.shared.room)) else {
            return Ok(());
        };
        let borrowed = if self.caches == Some(true) { 0 } else { lookup.shared.rows.unused_bytes() };
        window.select(lookup, &self.query, self.left, window.room.bytes + borrowed)?;
        if window.revisions.len() > hits.len() && window.is_dense() && is_wanted() && window.read(lookup)? {
            self.window = Some(window);
        } else {
            self.left = 0;
        }
        Ok(())
    }
}

impl Window {
    fn new(room: &Arc<Room>) -> Option<Self> {
        let is_free = !room.is_taken.swap(true, Ordering::Relaxed);
        is_free.then(|| {
            let (revisions, bytes, starts) = Default::default();
            Self { room: Arc::clone(room), revisions, bytes, starts, taken: 0 }
        })
    }

    /// Selects the first rows of a query: as many as fit into `bytes_max`, up to `rows_max`.
    fn select(
        &mut self,
        lookup: Lookup<'_>,
        query: &Query,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(), Fault> {
        self.revisions.clear();
        self.starts.clear();
        self.starts.push(0);
        self.taken = 0;
        let mut end = 0;
        lookup.walk_for(Form::Full, &query.range, query.revision, &mut |hit| {
            if query.matches(&hit) {
                end += hit.row_len;
                self.revisions.push(hit.revision);
                self.starts.push(end);
            }
            let rows = self.revisions.len();
            Ok(end + rows * ROW_OVERHEAD < bytes_max && rows < rows_max && is_wanted())
        })?;
        Ok(())
    }

    /// True if most of the selected rows share a block with another one.
    fn is_dense(&self) -> bool {
        let mut mains = Vec::from_iter(self.revisions.iter().map(|revision| revision.main));
        mains.sort_unstable();
        are_near(&mains)
    }

    /// Reads the selected rows. False: one does not have the length that the index names. A read without a window reports that.
    fn read(&mut self, lookup: Lookup<'_>) -> Result<bool, Fault> {
        let len = self.starts[self.revisions.len()];
        // A much shorter window returns the memory that an earlier one has borrowed.
        if !(len..=2 * len).contains(&self.bytes.len()) {
            self.bytes = Vec::new();
            // The next window may be a little longer.
            self.bytes = vec![0; len + len / 64];
        }
        let mut fits = true;
        lookup.visit_once(&self.revisions, &mut |at, row| match &mut self.bytes
            [self.starts[at]..self.starts[at + 1]]
        {
            place if place.len() == row.len() => place.copy_from_slice(row),
            _ => fits = false,
        })?;
        Ok(fits)
    }

    fn begins_with(&self, hits: &[Hit]) -> bool {
        self.revisions[self.taken..].iter().take(hits.len()).eq(hits.iter().map(|hit| &hit.revision))
    }

    /// Returns the next row, and copies it into `cache`.
    fn take(&mut self, cache: Option<&RowCache>) -> &[u8] {
        let at = self.taken;
        self.taken += 1;
        if let Some(cache) = cache {
            cache.insert(self.revisions[at], Bytes::copy_from_slice(self.row(at)));
        }
        self.row(at)
    }

    fn row(&self, at: usize) -> &[u8] {
        &self.bytes[self.starts[at]..self.starts[at + 1]]
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.room.is_taken.store(false, Ordering::Relaxed);
    }
}

fn mean_row_len(hits: &[Hit]) -> usize {
    hits.iter().map(|hit| hit.row_len).sum::<usize>() / hits.len()
}

/// True if at least half of these revisions are near the one before.
fn are_near(mains: &[i64]) -> bool {
    2 * mains.windows(2).filter(|pair| pair[0].abs_diff(pair[1]) <= NEAR).count() + 1 >= mains.len()
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use prost::Message;
    use proto::etcdserverpb::RangeResponse;

    use super::*;
    use crate::mvcc::{Mvcc, View};
    use crate::storage::{Memory, Storage};
    use crate::{KeyRange, Options};

    const KEYS: i64 = 9_000;

    /// Writes the keys out of order. Each value is its revision.
    fn shuffled(memory_budget: usize) -> (tempfile::TempDir, View) {
        let dir = tempfile::tempdir().expect("a folder");
        let options = Options { memory_budget, ..Options::new(dir.path().join("db")) };
        let storage = Storage::open(&options.dir, true, &Memory::new(&options)).expect("open");
        let (mut mvcc, _) = Mvcc::open(&storage, &options).expect("open");
        for at in 0..KEYS + 2_000 {
            mvcc.put(format!("{:05}", at * 7_919 % KEYS).into(), (at + 2).to_string().into(), 0)
                .expect("put");
            mvcc.end_command();
        }
        mvcc.commit(Default::default(), Default::default()).expect("written");
        // With empty caches.
        (dir, Mvcc::open(&storage, &options).expect("open").1.view())
    }

    #[test]
    fn a_list_is_cached_if_it_is_repeated_and_fits() {
        for (budget, expected) in [(64 << 20, [0, KEYS, KEYS]), (2 << 20, [0; 3])] {
            let (_dir, view) = shuffled(budget);
            let lists = expected.map(|expected| {
                let mut rows = view.range(&Query::all(KeyRange::From("0".into()))).unwrap().unwrap();
                let mut bytes = BytesMut::new();
                while rows.put_chunk(&mut bytes, 5_000).expect("read").is_some() {}
                let cached = |main| view.lookup().shared.rows.get(Revision { main, sub: 0 });
                assert_eq!((0..=view.revision()).filter_map(cached).count() as i64, expected);
                bytes
            });
            assert!(lists.iter().all(|list| *list == lists[0]));
        }
    }

    #[test]
    fn a_window_borrows_only_the_unused_memory_of_the_row_cache() {
        let rows_in_window = |view: &View| {
            let mut rows = view.range(&Query::all(KeyRange::From("0".into()))).unwrap().unwrap();
            rows.put_chunk(&mut BytesMut::new(), 5_000).expect("read");
            rows.read_ahead.and_then(|ahead| ahead.window).expect("a window").revisions.len()
        };
        let (_dir, view) = shuffled(1 << 20);
        let with_empty_cache = rows_in_window(&view);
        (1..KEYS).for_each(|sub| view.lookup().shared.rows.insert(Revision { main: 0, sub }, Bytes::new()));
        assert!(with_empty_cache > 2 * rows_in_window(&view));
    }

    #[test]
    fn a_list_has_the_same_rows_with_and_without_a_window() {
        // A list needs several windows.
        let ((_dir, view), all) = (shuffled(1 << 20), Query::all(KeyRange::From("0".into())));
        for query in [
            Query { revision: KEYS, ..all.clone() },
            Query { min_mod: 4_000, limit: 5_000, ..all.clone() },
            all,
        ] {
            let mut lists = [(); 2].map(|()| (view.range(&query).unwrap().unwrap(), BytesMut::new()));
            // The first list keeps the window.
            for (at, (rows, bytes)) in lists.iter_mut().enumerate() {
                rows.put_chunk(bytes, 5_000).expect("read");
                assert_eq!(rows.read_ahead.as_ref().expect("a long list").window.is_some(), at == 0);
            }
            for (rows, bytes) in lists.iter_mut().rev() {
                while rows.put_chunk(bytes, 5_000).expect("read").is_some() {}
                let kvs = RangeResponse::decode(&bytes[..]).expect("a response").kvs;
                assert_eq!(kvs.len(), rows.len());
                assert!(kvs.iter().all(|kv| kv.value == kv.mod_revision.to_string()));
            }
            assert_eq!(lists[0].1, lists[1].1);
        }
    }
}
