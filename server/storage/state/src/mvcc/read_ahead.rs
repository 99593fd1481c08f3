//! Reads the rows of a long list ahead, many megabytes at a time.
//!
//! Rows lie in the order of their revisions, and a list wants them in the order of their keys. Piece by piece, it would read
//! and decompress a block for each row. The rows of a large [`Window`] share their blocks.
//!
//! Each window costs a pass over the records. So it also uses the memory that the row cache does not use at the moment.
//!
//! One list at a time has a window. The others read piece by piece, so none waits.
//!
//! A list that fits into the row cache is read into that instead, if it is repeated or the cache has room.

use bytes::{Bytes, BytesMut};

use super::cache::{self, RowCache};
use super::lookup::{Keep, Lookup, Visit};
use super::query::Query;
use super::read_buffer::{Window, are_near};
use super::rows::{Hit, key_of, put_field_head, revisions};
use crate::Fault;
use crate::cancel::is_wanted;

/// Larger rows rarely share a block.
const SMALL_ROW: usize = 3 << 10;
/// One in this many rows shows whether the cache has most of a piece.
const SAMPLED: usize = 16;
/// The tag and the length before a row.
const FIELD_HEAD_MAX: usize = 6;

/// Reads ahead for one list, which may consist of several ranges at the same revision.
pub struct ReadAhead {
    /// The list, after the rows that were taken.
    query: Query,
    /// The number of its rows that may still be read ahead.
    left: usize,
    window: Option<Window>,
    /// The first piece decides.
    keep: Option<Keep>,
}

impl ReadAhead {
    /// For the first `len` rows of a query that names its revision.
    pub fn new(query: Query, len: usize) -> Box<Self> {
        Box::new(Self { left: if query.is_sorted() { 0 } else { len }, query, window: None, keep: None })
    }

    /// Visits the next rows of a list of `len` rows: at least one. [`ReadAhead::pass`] must follow.
    pub(super) fn visit(
        &mut self,
        lookup: Lookup<'_>,
        hits: &[Hit],
        len: usize,
        visit: Visit<'_>,
    ) -> Result<(), Fault> {
        let mut keep = self.keep.unwrap_or_else(|| self.choose(&lookup.shared.rows, hits, len));
        let has_hits = |window: &Window| window.begins_with(hits);
        if !self.window.as_ref().is_some_and(has_hits) {
            keep = self.fill(lookup, hits, keep)?;
            self.window.take_if(|window| !has_hits(window));
        }
        self.keep = Some(keep);
        match &mut self.window {
            Some(window) => (0..hits.len()).for_each(|at| visit(at, window.take())),
            None => lookup.visit(&revisions(hits), keep, visit)?,
        }
        Ok(())
    }

    /// Appends the next rows of the window as fields, if the list continues at the key `start`. That needs no index.
    /// Returns their number, at most `rows_max`, and the last key. `None`: the window has no such row.
    pub(super) fn put(
        &mut self,
        start: &Bytes,
        output: &mut BytesMut,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Option<(usize, Bytes)>, Fault> {
        let Some(window) = self.window.as_mut().filter(|_| self.query.range.start() == start) else {
            return Ok(None);
        };
        let (rows, bytes) = window.next_rows(rows_max, bytes_max);
        output.reserve(bytes + rows * FIELD_HEAD_MAX);
        let mut last_len = None;
        for _ in 0..rows {
            let row = window.take();
            put_field_head(output, row.len());
            output.extend_from_slice(row);
            last_len = Some(row.len());
        }
        let Some(last_len) = last_len else { return Ok(None) };
        let last = key_of(&output[output.len() - last_len..])?;
        self.pass(rows, &last);
        Ok(Some((rows, last)))
    }

    /// Records that the list has taken these rows, up to the key `last`.
    pub(super) fn pass(&mut self, rows: usize, last: &[u8]) {
        self.left = self.left.saturating_sub(rows);
        self.query.range.begin_after(last);
    }

    /// Decides whether a list of `len` rows that begins with these goes into the cache.
    fn choose(&self, cache: &RowCache, hits: &[Hit], len: usize) -> Keep {
        let bytes_max = match cache.is_repeated(self.query.range.start()) {
            true => cache.capacity(),
            // A window would take the same memory.
            false if are_scattered(hits) => cache.unused_bytes(),
            false => 0,
        };
        if len * (mean_row_len(hits) + cache::OVERHEAD) <= bytes_max { Keep::Rows } else { Keep::Nothing }
    }

    /// Reads ahead from these rows on, if they are scattered. Returns the choice for the rest of the list.
    fn fill(&mut self, lookup: Lookup<'_>, hits: &[Hit], keep: Keep) -> Result<Keep, Fault> {
        if self.left <= hits.len() || !are_scattered(hits) {
            return Ok(keep);
        }
        if keep == Keep::Rows && (are_cached(&lookup.shared.rows, hits) || self.fill_cache(lookup)?) {
            return Ok(Keep::Rows);
        }
        self.fill_window(lookup, hits.len())?;
        Ok(Keep::Nothing)
    }

    /// Reads the rest of the list into the cache, if that saves work. False: later rows are larger than the first ones, and do
    /// not fit.
    fn fill_cache(&mut self, lookup: Lookup<'_>) -> Result<bool, Fault> {
        let Some(mut window) = Window::new(&lookup.shared.room) else { return Ok(true) };
        if !window.select(lookup, &self.query, self.left, lookup.shared.rows.capacity())? {
            return Ok(false);
        }
        self.left = 0;
        if window.is_dense() && is_wanted() {
            window.read_into_cache(lookup)?;
        }
        Ok(true)
    }

    /// Reads a window that begins with the next piece, if that saves work.
    fn fill_window(&mut self, lookup: Lookup<'_>, piece_rows: usize) -> Result<(), Fault> {
        let shared = lookup.shared;
        let Some(mut window) = self.window.take().or_else(|| Window::new(&shared.room)) else {
            return Ok(());
        };
        window.select(lookup, &self.query, self.left, shared.room.bytes + shared.rows.unused_bytes())?;
        if window.rows() > piece_rows && window.is_dense() && is_wanted() && window.read(lookup)? {
            self.window = Some(window);
        } else {
            self.left = 0;
        }
        Ok(())
    }
}

fn mean_row_len(hits: &[Hit]) -> usize {
    hits.iter().map(|hit| hit.row_len).sum::<usize>() / hits.len()
}

/// True if these rows share their blocks with other rows, but not with each other.
fn are_scattered(hits: &[Hit]) -> bool {
    mean_row_len(hits) <= SMALL_ROW && !are_near(&Vec::from_iter(hits.iter().map(|hit| hit.revision.main)))
}

/// True if the cache seems to have most of these rows.
fn are_cached(cache: &RowCache, hits: &[Hit]) -> bool {
    let cached = hits.iter().step_by(SAMPLED).filter(|hit| cache.get(hit.revision).is_some());
    2 * SAMPLED * cached.count() > hits.len()
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use prost::Message;
    use proto::etcdserverpb::RangeResponse;

    use super::*;
    use crate::mvcc::{Mvcc, View};
    use crate::storage::{Memory, Storage};
    use crate::{KeyRange, Options, Revision};

    const KEYS: i64 = 9_000;

    /// Writes the keys out of order. Each value is its revision, with zeros before it up to the `width` for its key.
    fn shuffled(memory_budget: usize, width: fn(i64) -> usize) -> (tempfile::TempDir, View) {
        let dir = tempfile::tempdir().expect("a folder");
        let options = Options { memory_budget, ..Options::new(dir.path().join("db")) };
        let storage = Storage::open(&options.dir, true, &Memory::new(&options)).expect("open");
        let (mut mvcc, _) = Mvcc::open(&storage, &options).expect("open");
        for at in 0..KEYS + 2_000 {
            let key = at * 7_919 % KEYS;
            mvcc.put(format!("{key:05}").into(), format!("{:01$}", at + 2, width(key)).into(), 0)
                .expect("put");
            mvcc.end_command();
        }
        mvcc.commit(Default::default(), Default::default()).expect("written");
        // With empty caches.
        (dir, Mvcc::open(&storage, &options).expect("open").1.view())
    }

    /// Lists all keys. Returns the response, and the number of records that the cache has afterwards.
    fn list(view: &View) -> (BytesMut, i64) {
        let mut rows = view.range(&Query::all(KeyRange::From("0".into()))).unwrap().unwrap();
        let mut bytes = BytesMut::new();
        while rows.put_chunk(&mut bytes, 5_000).expect("read").is_some() {}
        let cached = |main| view.lookup().shared.rows.get(Revision { main, sub: 0 });
        (bytes, (1..=view.revision()).filter_map(cached).count() as i64)
    }

    /// Fills the cache with rows that no list reads.
    fn fill_cache(view: &View) {
        let cache = &view.lookup().shared.rows;
        for sub in 0..cache.capacity() / cache::OVERHEAD {
            cache.insert(Revision { main: 0, sub: sub as i64 }, Bytes::new());
        }
    }

    #[test]
    fn a_list_that_fits_is_cached_if_it_evicts_nothing_or_is_repeated() {
        for (budget, is_full, expected) in [
            (16 << 20, false, [true, true]),
            (16 << 20, true, [false, true]),
            (2 << 20, false, [false, false]),
        ] {
            let (_dir, view) = shuffled(budget, |_| 0);
            if is_full {
                fill_cache(&view);
            }
            let [first, second] = [(); 2].map(|()| list(&view));
            assert_eq!([first.1 > 0, second.1 > 0], expected, "{budget}, {is_full}");
            assert!(is_full || first.1 == KEYS * i64::from(expected[0]));
            assert_eq!(first.0, second.0);
        }
    }

    #[test]
    fn rows_are_cached_after_their_first_read() {
        let (_dir, view) = shuffled(1 << 20, |_| 0);
        let first = Query { limit: 2, ..Query::all(KeyRange::From("0".into())) };
        let rows = |query: &Query| view.range(query).unwrap().unwrap();
        assert!(rows(&Query { keys_only: true, ..first.clone() }).are_cached());
        let mut read = rows(&first);
        for _ in 0..2 {
            assert!(!rows(&first).are_cached());
            read.next_chunk(1).expect("read");
        }
        assert!(rows(&first).are_cached());
    }

    #[test]
    fn a_list_whose_later_rows_do_not_fit_is_not_cached() {
        let (_dir, view) = shuffled(16 << 20, |key| if key < KEYS / 2 { 0 } else { 1_000 });
        let (bytes, cached) = list(&view);
        assert_eq!((RangeResponse::decode(bytes).expect("a response").kvs.len() as i64, cached), (KEYS, 0));
    }

    #[test]
    fn a_window_borrows_only_the_unused_memory_of_the_row_cache() {
        let rows_in_window = |view: &View| {
            let mut rows = view.range(&Query::all(KeyRange::From("0".into()))).unwrap().unwrap();
            rows.put_chunk(&mut BytesMut::new(), 5_000).expect("read");
            rows.read_ahead.and_then(|ahead| ahead.window).expect("a window").rows()
        };
        let (_dir, view) = shuffled(1 << 20, |_| 0);
        let with_empty_cache = rows_in_window(&view);
        fill_cache(&view);
        assert!(with_empty_cache > 2 * rows_in_window(&view));
    }

    #[test]
    fn a_list_has_the_same_rows_with_and_without_a_window() {
        let all = Query::all(KeyRange::From("0".into()));
        // With the smaller budget, a list needs several windows. With the larger one, a helper reads a part of its window.
        for (budget, query) in [
            (1 << 20, Query { revision: KEYS, ..all.clone() }),
            (1 << 20, Query { min_mod: 4_000, limit: 5_000, ..all.clone() }),
            (1 << 20, all.clone()),
            (4 << 20, all),
        ] {
            let (_dir, view) = shuffled(budget, |_| 0);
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
