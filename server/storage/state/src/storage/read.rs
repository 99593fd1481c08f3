//! Reads rows, from the current database or from a snapshot of it.

use bytes::Bytes;
use rocksdb::{
    DB, DBIteratorWithThreadMode, DBRawIteratorWithThreadMode, Direction, ErrorKind, IteratorMode,
    ReadOptions, ReadTier, Snapshot,
};

use super::{Column, Storage};
use crate::Fault;

/// Read-ahead in bytes, for scans over a whole column.
const READ_AHEAD: usize = 2 << 20;
/// The same for scans over a part of it.
const SHORT_READ_AHEAD: usize = 64 << 10;

impl Storage {
    pub(crate) fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let found = self.db().get_pinned_cf(self.handle(column), key).map_err(|e| self.fault(e))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// A snapshot of all columns between two batches. It blocks neither writes nor flushes. Data that is deleted or
    /// replaced meanwhile stays on disk until the snapshot is dropped.
    pub(crate) fn snapshot(&self) -> DbSnapshot<'_> {
        DbSnapshot { snapshot: self.db().snapshot(), storage: self }
    }

    /// Like [`Storage::snapshot`], but it owns a handle to the database, which stays open as long as the snapshot
    /// exists.
    pub(crate) fn owned_snapshot(&self) -> OwnedDbSnapshot {
        OwnedDbSnapshot::new(self.clone(), Self::snapshot)
    }

    /// Like [`Storage::get`], but reads only data that would survive a crash now.
    pub(crate) fn get_persisted(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Persisted);
        let found =
            self.db().get_pinned_cf_opt(self.handle(column), key, &options).map_err(|e| self.fault(e))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Rows with `from` ≤ key < `to`, in ascending order. `None`: no upper bound.
    pub(crate) fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>) -> Scan<'_> {
        let mode = IteratorMode::From(from, Direction::Forward);
        Scan { rows: self.db().iterator_cf_opt(self.handle(column), options_up_to(to), mode), storage: self }
    }

    /// Looks for the first row with `from` ≤ key < `to`, and steps over at most `deleted_max` deleted rows.
    pub(crate) fn peek(
        &self,
        column: Column,
        from: &[u8],
        to: &[u8],
        deleted_max: u64,
    ) -> Result<Peeked, Fault> {
        let mut options = options_up_to(Some(to));
        options.set_max_skippable_internal_keys(deleted_max);
        let mut rows = self.db().raw_iterator_cf_opt(self.handle(column), options);
        rows.seek(from);
        match rows.status() {
            Ok(()) => Ok(rows.key().map_or(Peeked::End, |key| Peeked::Key(Bytes::copy_from_slice(key)))),
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(Peeked::TooFar),
            Err(error) => Err(self.fault(error)),
        }
    }

    /// A cursor over a whole column, which may live for some seconds. The rows are not added to the block cache.
    pub(crate) fn cursor_over(&self, column: Column) -> Cursor<'_> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        self.cursor_with(column, options)
    }
}

/// The result of [`Storage::peek`].
pub(crate) enum Peeked {
    /// The key of the first row.
    Key(Bytes),
    /// There is no row.
    End,
    /// The search has ended among deleted rows.
    TooFar,
}

/// Read access, either to the current database or to a snapshot.
pub(crate) trait Read {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Fault>;

    /// Reads many keys at once. They must be in ascending order. `visit` gets the position of each key and its value,
    /// if it has one.
    fn visit_sorted(
        &self,
        column: Column,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, Option<&[u8]>),
    ) -> Result<(), Fault>;

    /// Rows with `from` ≤ key < `to`, in ascending order. `None`: no upper bound.
    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>) -> Scan<'_>;

    /// A cursor with these options.
    fn cursor_with(&self, column: Column, options: ReadOptions) -> Cursor<'_>;

    /// A cursor over the rows with `from` ≤ key < `to`.
    fn cursor(&self, column: Column, from: &[u8], to: &[u8]) -> Cursor<'_> {
        self.cursor_with(column, options_between(from, to))
    }

    /// A cursor over the rows with key < `to`. `None`: no upper bound.
    fn cursor_up_to(&self, column: Column, to: Option<&[u8]>) -> Cursor<'_> {
        self.cursor_with(column, options_up_to(to))
    }

    /// Like [`Read::cursor`], but does not add the rows to the block cache.
    fn cursor_once(&self, column: Column, from: &[u8], to: &[u8]) -> Cursor<'_> {
        let mut options = options_between(from, to);
        options.fill_cache(false);
        options.set_readahead_size(SHORT_READ_AHEAD);
        self.cursor_with(column, options)
    }
}

impl Read for Storage {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        Self::get(self, column, key)
    }

    fn visit_sorted(
        &self,
        column: Column,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, Option<&[u8]>),
    ) -> Result<(), Fault> {
        if let [key] = keys {
            let found = self.db().get_pinned_cf(self.handle(column), key).map_err(|e| self.fault(e))?;
            visit(0, found.as_deref());
            return Ok(());
        }
        let found = self.db().batched_multi_get_cf(self.handle(column), keys.iter().copied(), true);
        for (at, value) in found.into_iter().enumerate() {
            visit(at, value.map_err(|e| self.fault(e))?.as_deref());
        }
        Ok(())
    }

    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>) -> Scan<'_> {
        Self::scan(self, column, from, to)
    }

    fn cursor_with(&self, column: Column, options: ReadOptions) -> Cursor<'_> {
        Cursor { rows: self.db().raw_iterator_cf_opt(self.handle(column), options), storage: self }
    }
}

self_cell::self_cell!(
    /// A snapshot of all columns, together with a handle to its database.
    pub(crate) struct OwnedDbSnapshot {
        owner: Storage,
        #[covariant]
        dependent: DbSnapshot,
    }
);

impl OwnedDbSnapshot {
    /// The snapshot.
    pub(crate) fn snapshot(&self) -> &DbSnapshot<'_> {
        self.borrow_dependent()
    }
}

/// A snapshot of all columns.
pub(crate) struct DbSnapshot<'a> {
    snapshot: Snapshot<'a>,
    storage: &'a Storage,
}

impl DbSnapshot<'_> {
    /// Calls `visit` for all rows of a column, in order, and stops at the first error. The rows are not added to the
    /// block cache.
    pub(crate) fn for_each_row<E: From<Fault>>(
        &self,
        column: Column,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rows = self.snapshot.raw_iterator_cf_opt(self.storage.handle(column), options_for_all_rows());
        rows.seek_to_first();
        while let Some((key, value)) = rows.item() {
            visit(key, value)?;
            rows.next();
        }
        rows.status().map_err(|e| self.storage.fault(e).into())
    }
}

impl Read for DbSnapshot<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let found = self.snapshot.get_pinned_cf(self.storage.handle(column), key);
        let found = found.map_err(|e| self.storage.fault(e))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn visit_sorted(
        &self,
        column: Column,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, Option<&[u8]>),
    ) -> Result<(), Fault> {
        let handle = self.storage.handle(column);
        let found = self.snapshot.multi_get_cf(keys.iter().map(|key| (handle, key)));
        for (at, value) in found.into_iter().enumerate() {
            visit(at, value.map_err(|e| self.storage.fault(e))?.as_deref());
        }
        Ok(())
    }

    fn scan(&self, column: Column, from: &[u8], to: Option<&[u8]>) -> Scan<'_> {
        let mode = IteratorMode::From(from, Direction::Forward);
        let rows = self.snapshot.iterator_cf_opt(self.storage.handle(column), options_up_to(to), mode);
        Scan { rows, storage: self.storage }
    }

    fn cursor_with(&self, column: Column, options: ReadOptions) -> Cursor<'_> {
        let rows = self.snapshot.raw_iterator_cf_opt(self.storage.handle(column), options);
        Cursor { rows, storage: self.storage }
    }
}

/// The options of a scan over a whole column. Its rows are not added to the block cache.
pub(super) fn options_for_all_rows() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_readahead_size(READ_AHEAD);
    options
}

fn options_up_to(end: Option<&[u8]>) -> ReadOptions {
    let mut options = ReadOptions::default();
    if let Some(end) = end {
        options.set_iterate_upper_bound(end);
    }
    options
}

fn options_between(from: &[u8], to: &[u8]) -> ReadOptions {
    let mut options = options_up_to(Some(to));
    options.set_iterate_lower_bound(from);
    options
}

/// Iterates over rows in order.
pub(crate) struct Scan<'a> {
    rows: DBIteratorWithThreadMode<'a, DB>,
    storage: &'a Storage,
}

impl Iterator for Scan<'_> {
    type Item = Result<(Bytes, Bytes), Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.rows.next()?;
        Some(row.map(|(key, value)| (key.into(), value.into())).map_err(|e| self.storage.fault(e)))
    }
}

/// A key and its value.
type Row<'a> = (&'a [u8], &'a [u8]);

/// Finds rows in a part of a column, as they were when the cursor was created.
pub(crate) struct Cursor<'a> {
    rows: DBRawIteratorWithThreadMode<'a, DB>,
    storage: &'a Storage,
}

impl Cursor<'_> {
    /// The first row whose key is ≥ `key`.
    pub(crate) fn at_or_after(&mut self, key: &[u8]) -> Result<Option<Row<'_>>, Fault> {
        self.rows.seek(key);
        self.found()
    }

    /// The last row whose key is ≤ `key`.
    pub(crate) fn at_or_before(&mut self, key: &[u8]) -> Result<Option<Row<'_>>, Fault> {
        self.rows.seek_for_prev(key);
        self.found()
    }

    /// The last row.
    pub(crate) fn last(&mut self) -> Result<Option<Row<'_>>, Fault> {
        self.rows.seek_to_last();
        self.found()
    }

    /// The row after the last one that was found.
    pub(crate) fn next(&mut self) -> Result<Option<Row<'_>>, Fault> {
        self.rows.next();
        self.found()
    }

    fn found(&self) -> Result<Option<Row<'_>>, Fault> {
        match self.rows.item() {
            // After an error, there is no row.
            None => self.rows.status().map(|()| None).map_err(|e| self.storage.fault(e)),
            row => Ok(row),
        }
    }
}
