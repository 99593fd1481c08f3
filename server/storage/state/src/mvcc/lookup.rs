//! Finds records. The index contains the positions of a key's newest records, the history column those of older ones,
//! and the `rev` column the records themselves.

use std::sync::Arc;

use bytes::Bytes;

use super::entry::{Entry, Mark, kv_len};
use super::epoch::Epoch;
use super::history;
use super::index::Slot;
use super::page::Page;
use super::record::Record;
use super::rows::Hit;
use super::table::{PageRef, Table};
use super::view::{Shared, decode_row};
use crate::cancel::is_wanted;
use crate::storage::{Column, Cursor, Read};
use crate::{Fault, KeyRange, Revision};

/// A scan for the rows of a long list may skip this many unneeded rows for each row that it needs. Beyond that, single
/// lookups are faster.
const PASSED_MAX: usize = 8;
/// The same limit for the bytes of the other rows. The scan copies them, and there may be large values between small
/// ones.
const PASSED_BYTES_MAX: usize = 8 << 10;
/// A scan begins with the allowance of skipped rows and bytes for this many needed rows. So one large gap near its start
/// does not end it.
const PASSED_CREDIT: usize = 8;
/// A new scan begins after this many rows, because one part of the history may be dense and the next one sparse.
pub(super) const SCANNED_AT_ONCE: usize = 1024;
/// The number of rows in one call of RocksDB. It divides longer lists into parts of this size anyway.
const LOOKUPS_AT_ONCE: usize = 32;
/// A walk over more pages is a long list: see [`Index::page_in_passing`](super::index::Index::page_in_passing).
const SHORT_WALK_PAGES: usize = 16;

/// A callback that receives each encoded row of a read, with its position in the list of requested revisions.
pub(super) type Visit<'a> = &'a mut dyn FnMut(usize, &[u8]);

/// A long list either adds its rows to the row cache, or adds nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keep {
    Nothing,
    Rows,
}

/// The fields of a [`Hit`] that a walk must fill in. The others may be empty or zero.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fields {
    All,
    /// Only `revision` and `row_len`, for a caller that reads the row later. The index has them for old records too.
    Position,
}

/// Reads records, either as a view shows them or as the writer sees them between two commits.
#[derive(Clone, Copy)]
pub(super) struct Lookup<'a> {
    pub shared: &'a Shared,
    /// The page table at `revision`.
    pub table: &'a Table,
    pub revision: i64,
    pub epoch: &'a Epoch,
}

impl<'a> Lookup<'a> {
    /// The record of a key that is live at a revision.
    pub(super) fn find(self, key: &[u8], revision: i64) -> Result<Option<Hit>, Fault> {
        let entry = self.epoch.read(
            || self.shared.index.entry(self.table.slot_of(key), key),
            |before| before.get(Column::Idx, key)?.as_deref().map(Entry::decode).transpose(),
        );
        let Some(entry) = entry? else { return Ok(None) };
        let key = Bytes::copy_from_slice(key);
        match self.at_revision(&entry, revision, || key.clone())? {
            Some(mark) => self.hit(key, &entry, mark).map(Some),
            None => Ok(None),
        }
    }

    /// The page of a slot. It may be newer than the table, but never older.
    pub(super) fn page(self, slot: &Arc<Slot>) -> Result<Arc<Page>, Fault> {
        self.epoch.read(|| self.shared.index.page(slot), |before| slot.load(before).map(Arc::new))
    }

    fn page_in_passing(self, slot: &Arc<Slot>) -> Result<Arc<Page>, Fault> {
        self.epoch.read(|| self.shared.index.page_in_passing(slot), |before| slot.load(before).map(Arc::new))
    }

    /// The record of an entry that is live at a revision.
    ///
    /// The entry and the history are read one after the other. A change in between does no harm: a put only moves marks
    /// from the entry to the history, and a compaction keeps the marks that readable revisions need.
    pub(super) fn at_revision(
        self,
        entry: &Entry,
        revision: i64,
        key: impl Fn() -> Bytes,
    ) -> Result<Option<Mark>, Fault> {
        live_mark(entry, revision, || {
            let key = key();
            let storage = &self.shared.storage;
            self.epoch.read(
                || history::find(storage, &key, revision),
                |before| history::find(before, &key, revision),
            )
        })
    }

    /// A cursor over the history column. It fits only entries that were read before this call.
    fn history(self) -> Cursor<'a> {
        self.epoch.read(
            || self.shared.storage.cursor_up_to(Column::History, None),
            |before| before.cursor_up_to(Column::History, None),
        )
    }

    /// The record's fields for a range answer: from the index if it is the newest record, else from the cache or its row.
    pub(super) fn hit(self, key: Bytes, entry: &Entry, mark: Mark) -> Result<Hit, Fault> {
        if mark.revision == entry.modified {
            return Ok(Hit::newest(entry, key.len(), key));
        }
        let cache = &self.shared.rows;
        if let Some(record) = cache.replaced(mark.revision) {
            return Ok(Hit::of_record(key, record));
        }
        let row = self.fetch(&[mark.revision])?.remove(0);
        let hit = Hit::from_row(key, mark.revision, row)?;
        cache.add_replaced(hit.record());
        Ok(hit)
    }

    /// The rows at these revisions, in the same order.
    pub(super) fn fetch(self, revisions: &[Revision]) -> Result<Vec<Bytes>, Fault> {
        let shared = self.shared;
        self.epoch.read(|| shared.fetch(&shared.storage, revisions), |before| shared.fetch(before, revisions))
    }

    /// Like [`Lookup::fetch`], for a part of a long list. Its rows are read only once, so they are not added to the
    /// caches.
    pub(super) fn fetch_once(self, revisions: &[Revision]) -> Result<Vec<Bytes>, Fault> {
        let mut rows = vec![Bytes::new(); revisions.len()];
        self.visit(revisions, Keep::Nothing, &mut |at, row| rows[at] = Bytes::copy_from_slice(row))?;
        Ok(rows)
    }

    /// Passes each row of a long list to `visit`, together with its position in `revisions`. The order of the calls is
    /// undefined, and a position may be visited twice.
    pub(super) fn visit(self, revisions: &[Revision], keep: Keep, mut visit: Visit<'_>) -> Result<(), Fault> {
        let shared = self.shared;
        self.epoch.read_into(
            &mut visit,
            |visit| shared.visit(&shared.storage, revisions, keep, visit),
            |visit, before| shared.visit(before, revisions, keep, visit),
        )
    }

    /// Counts the keys of a range that are live at a revision.
    pub(super) fn count(self, range: &KeyRange, revision: i64) -> Result<u64, Fault> {
        let table = self.table;
        let (start, end) = match range {
            KeyRange::Single(key) => return Ok(u64::from(self.find(key, revision)?.is_some())),
            KeyRange::Span { start, end } if start >= end => return Ok(0),
            KeyRange::Span { start, end } => (start, Some(end)),
            KeyRange::From(start) => (start, None),
        };
        let first = table.locate(start);
        let last = end.map_or_else(|| table.last(), |end| table.locate(end));
        let mut count = self.count_page(table.page(first), range, revision)?;
        if first == last {
            return Ok(count);
        }
        count += self.count_page(table.page(last), range, revision)?;
        let mut place = table.next(first).expect("the last page is behind the first");
        if revision >= self.revision {
            return Ok(count + table.live_between(place, last));
        }
        while place != last && is_wanted() {
            count += self.count_page(table.page(place), range, revision)?;
            place = table.next(place).expect("the last page is behind this one");
        }
        Ok(count)
    }

    /// Returns true if the page table's count of live keys on this page also holds at `revision`. The count holds at the
    /// table's own revision, and if no key on the page has changed after `revision`.
    fn is_current(self, slot: &Slot, revision: i64) -> bool {
        revision >= self.revision || slot.newest() <= revision
    }

    fn count_page(self, page: PageRef<'_>, range: &KeyRange, revision: i64) -> Result<u64, Fault> {
        let slot = page.slot;
        if self.is_current(slot, revision) && range.covers(&slot.first, slot.end.as_deref()) {
            return Ok(u64::from(page.live));
        }
        let page = self.page(slot)?;
        let mut count = 0;
        for at in positions(&page, range) {
            count += u64::from(self.is_live(&page, at, revision)?);
        }
        Ok(count)
    }

    /// True if the key at a position of a page is live at a revision.
    fn is_live(self, page: &Page, at: usize, revision: i64) -> Result<bool, Fault> {
        let newest = Entry::decode_for(page.entry(at), i64::MAX)?;
        // A key is live at all revisions since its creation. For a key that changes often, this saves a search in the
        // history column.
        if newest.spilled && !newest.tombstone && (1..=revision).contains(&newest.created) {
            return Ok(true);
        }
        let entry = if newest.modified.main <= revision { newest } else { Entry::decode(page.entry(at))? };
        Ok(self.at_revision(&entry, revision, || page.key(at))?.is_some())
    }

    /// Visits the live records of a range at a revision, in key order, until `visit` returns false.
    pub(super) fn walk(
        self,
        range: &KeyRange,
        revision: i64,
        visit: &mut dyn FnMut(Hit) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.walk_for(Fields::All, range, revision, visit).map(drop)
    }

    /// Like [`Lookup::walk`], but a hit may have only these fields. Returns the key at which `visit` has returned false, or
    /// `None` at the end of the range.
    pub(super) fn walk_for(
        self,
        fields: Fields,
        range: &KeyRange,
        revision: i64,
        visit: &mut dyn FnMut(Hit) -> Result<bool, Fault>,
    ) -> Result<Option<Bytes>, Fault> {
        if let KeyRange::Single(key) = range {
            let goes_on = self.find(key, revision)?.map_or(Ok(true), visit)?;
            return Ok((!goes_on).then(|| key.clone()));
        }
        let mut place = Some(self.table.locate(range.start()));
        let mut pages = 0;
        while let Some(at) = place {
            let page = self.table.page(at);
            let slot = page.slot;
            if range.is_before(&slot.first) {
                break;
            }
            // Deleted keys stay on their pages until the next compaction. Without this check, a million of them would
            // delay a list of ten keys.
            if page.live == 0 && self.is_current(slot, revision) {
                place = self.table.next(at);
                continue;
            }
            pages += 1;
            let page = if pages > SHORT_WALK_PAGES { self.page_in_passing(slot) } else { self.page(slot) }?;
            // A new cursor costs more than a search, so the keys of a page share one.
            let mut blocks = None;
            for at in positions(&page, range) {
                let entry = Entry::decode_for(page.entry(at), revision)?;
                let spilled = || {
                    let blocks = blocks.get_or_insert_with(|| self.history());
                    history::find_with(blocks, &page.key(at), revision)
                };
                let Some(mark) = live_mark(&entry, revision, spilled)? else { continue };
                let hit = match fields {
                    Fields::All => self.hit(page.key(at), &entry, mark)?,
                    Fields::Position if mark.revision == entry.modified => {
                        Hit::newest(&entry, page.key_len(at), Bytes::new())
                    }
                    Fields::Position => Hit::at_mark(mark),
                };
                if !visit(hit)? {
                    return Ok(Some(page.key(at)));
                }
            }
            place = self.table.next(at);
        }
        Ok(None)
    }
}

impl Shared {
    /// The rows at these revisions, in the same order: from the cache, and the missing ones from `from`.
    pub(super) fn fetch(&self, from: &impl Read, revisions: &[Revision]) -> Result<Vec<Bytes>, Fault> {
        self.fetch_by(revisions, |missing, visit| read_by_lookups(from, missing, visit))
    }

    /// Like [`Shared::fetch`], for many rows. Blocks with neighbouring rows are not added to the block cache.
    pub(super) fn fetch_many(&self, from: &impl Read, revisions: &[Revision]) -> Result<Vec<Bytes>, Fault> {
        self.fetch_by(revisions, |missing, visit| read_many(from, missing, visit))
    }

    fn fetch_by(
        &self,
        revisions: &[Revision],
        read: impl FnOnce(&[(Revision, usize)], Visit<'_>) -> Result<(), Fault>,
    ) -> Result<Vec<Bytes>, Fault> {
        let mut rows = vec![Bytes::new(); revisions.len()];
        let missing = self.visit_cached(revisions, |at, row| rows[at] = row);
        read(&missing, &mut |at, row| rows[at] = Bytes::copy_from_slice(row))?;
        for (revision, at) in missing {
            self.rows.insert(revision, rows[at].clone());
        }
        Ok(rows)
    }

    /// Like [`Shared::fetch_many`], but does not collect the rows.
    fn visit(
        &self,
        from: &impl Read,
        revisions: &[Revision],
        keep: Keep,
        visit: Visit<'_>,
    ) -> Result<(), Fault> {
        let missing = self.visit_cached(revisions, |at, row| visit(at, &row));
        let visit = &mut |at: usize, row: &[u8]| {
            if keep == Keep::Rows {
                self.rows.insert(revisions[at], Bytes::copy_from_slice(row));
            }
            visit(at, row);
        };
        read_many(from, &missing, visit)
    }

    /// Visits the cached rows. Returns the revisions of the others in ascending order, with their positions.
    fn visit_cached(
        &self,
        revisions: &[Revision],
        mut visit: impl FnMut(usize, Bytes),
    ) -> Vec<(Revision, usize)> {
        let mut missing = Vec::new();
        for (at, revision) in revisions.iter().enumerate() {
            match self.rows.get(*revision) {
                Some(row) => visit(at, row),
                None => missing.push((*revision, at)),
            }
        }
        missing.sort_unstable();
        missing
    }
}

/// The record of an entry that is live at a revision. `spilled` searches the history column, if that is necessary.
fn live_mark(
    entry: &Entry,
    revision: i64,
    spilled: impl FnOnce() -> Result<Option<Mark>, Fault>,
) -> Result<Option<Mark>, Fault> {
    let live = |mark: Mark| (!mark.tombstone).then_some(mark);
    if entry.modified.main <= revision {
        return Ok(live(Mark { revision: entry.modified, tombstone: entry.tombstone, row_len: 0 }));
    }
    for mark in entry.older() {
        let mark = mark?;
        if mark.revision.main <= revision {
            return Ok(live(mark));
        }
    }
    if entry.spilled { Ok(spilled()?.and_then(live)) } else { Ok(None) }
}

/// Reads rows in the order of their revisions: by scans where they are close together, and elsewhere by lookups.
fn read_many(from: &impl Read, missing: &[(Revision, usize)], visit: Visit<'_>) -> Result<(), Fault> {
    missing.chunks(SCANNED_AT_ONCE).try_for_each(|part| {
        let read = match read_by_scan(from, part, visit) {
            // The block may contain only rows between the needed ones.
            Err(fault) if fault.is_bad_block() => 0,
            read => read?,
        };
        read_by_lookups(from, &part[read..], visit)
    })
}

/// Reads rows with one scan as long as their revisions are close together. A separate lookup for each row would
/// decompress the same block again. Returns the number of rows read.
fn read_by_scan(from: &impl Read, missing: &[(Revision, usize)], visit: Visit<'_>) -> Result<usize, Fault> {
    let ([(first, _), ..], [.., (last, _)]) = (missing, missing) else { return Ok(0) };
    let mut read = 0;
    let mut passed = 0;
    let mut passed_bytes = 0;
    if last.main - first.main > (PASSED_MAX * missing.len()) as i64 {
        return Ok(read);
    }
    let first = first.to_key(false);
    let end = Revision { sub: last.sub + 1, ..*last }.to_key(false);
    let mut cursor = from.cursor_once(Column::Rev, first.as_ref(), end.as_ref());
    let mut found = cursor.at_or_after(first.as_ref())?;
    while let Some((key, row)) = found {
        // Decodes the found key for the comparison. To encode the wanted revision instead, the CPU would write bytes and
        // read them back at once, and would stall until the copy of the previous row is stored.
        if Revision::from_key(key)? == (missing[read].0, false) {
            visit(missing[read].1, row);
            read += 1;
        } else {
            passed += 1;
            passed_bytes += row.len();
        }
        // A row that does not exist is not reported here: the lookups that follow do that.
        let far = passed > PASSED_MAX * (read + PASSED_CREDIT)
            || passed_bytes > PASSED_BYTES_MAX * (read + PASSED_CREDIT);
        if far || read == missing.len() {
            break;
        }
        found = cursor.next()?;
    }
    Ok(read)
}

/// Reads each row with a separate lookup.
fn read_by_lookups(from: &impl Read, missing: &[(Revision, usize)], visit: Visit<'_>) -> Result<(), Fault> {
    let mut without_row = None;
    for part in missing.chunks(LOOKUPS_AT_ONCE) {
        let keys: Vec<_> = part.iter().map(|(revision, _)| revision.to_key(false)).collect();
        from.visit_sorted(
            Column::Rev,
            &keys.iter().map(AsRef::as_ref).collect::<Vec<_>>(),
            &mut |key, row| {
                let (revision, at) = part[key];
                match row {
                    Some(row) => visit(at, row),
                    None => without_row = Some(revision),
                }
            },
        )?;
    }
    match without_row {
        None => Ok(()),
        Some(Revision { main, sub }) => Err(Fault::Corrupt {
            what: "index",
            detail: format!("it names revision {main}.{sub}, which has no row"),
        }),
    }
}

impl Hit {
    /// The newest record of an entry.
    fn newest(entry: &Entry, key_len: usize, key: Bytes) -> Self {
        let &Entry { modified: revision, created, version, lease, .. } = entry;
        let value_len = entry.value_len as usize;
        let row_len = entry.row_len(key_len);
        Self { key, revision, created, version, lease, value_len, row_len }
    }

    /// An older record, with only the fields of [`Fields::Position`].
    fn at_mark(mark: Mark) -> Self {
        Self { revision: mark.revision, row_len: mark.row_len as usize, ..Self::default() }
    }

    /// A record as a range needs it, read from its row.
    pub(super) fn from_row(key: Bytes, revision: Revision, row: Bytes) -> Result<Self, Fault> {
        let kv = decode_row(row)?;
        let record = Record {
            modified: revision,
            created: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
            value_len: kv.value.len() as u32,
        };
        Ok(Self::of_record(key, record))
    }

    fn of_record(key: Bytes, record: Record) -> Self {
        let Record { modified: revision, created, version, lease, value_len } = record;
        let value_len = value_len as usize;
        let row_len = kv_len(key.len(), created, revision.main, version, value_len, lease);
        Self { key, revision, created, version, lease, value_len, row_len }
    }
}

/// The positions on a page whose keys are in the range.
fn positions(page: &Page, range: &KeyRange) -> std::ops::Range<usize> {
    let position = |key: &[u8]| page.search(key).unwrap_or_else(|at| at);
    let from = position(range.start());
    let to = match range {
        KeyRange::Single(key) => from + usize::from(page.search(key).is_ok()),
        KeyRange::Span { end, .. } => position(end),
        KeyRange::From(_) => page.len(),
    };
    from..to.max(from)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::mvcc::sample::Sample;
    use crate::storage::{Memory, Storage};
    use crate::{Options, Query, manifest};

    fn list_at(revision: i64) -> Query {
        Query { revision, ..Query::all(KeyRange::From("a".into())) }
    }

    fn rows(sample: &Sample, query: &Query) -> Vec<Bytes> {
        let mut rows = sample.view().range(query).expect("read").expect("a known revision");
        rows.next_chunk(usize::MAX).expect("read").unwrap_or_default()
    }

    /// Regression: a list of names at an old revision read all values.
    #[test]
    fn the_names_of_large_replaced_records_need_no_row() {
        for is_reopened in [false, true] {
            let mut sample = Sample::new();
            sample.put(&["a"], 1);
            let names = Query { keys_only: true, ..list_at(sample.put(&["a", "b"], 5_000)) };
            let expected = rows(&sample, &names);
            sample.mvcc.delete("b".into()).expect("deleted");
            // This value pushes all written rows out of the cache.
            sample.put(&["a"], 3 << 20);
            if is_reopened {
                sample.reopen();
                assert_eq!(rows(&sample, &names), expected);
                for sub in 0..2 {
                    let row = Revision { main: names.revision, sub };
                    sample.view().shared.rows.follow(row, row);
                }
            }
            sample.erase(Column::Rev);
            assert_eq!(rows(&sample, &names), expected);
        }
    }

    /// Regression: a list at an old revision read each row singly, only to learn its length.
    #[test]
    fn the_length_of_an_old_list_needs_no_row() {
        let mut sample = Sample::new();
        let old = list_at(sample.put(&["a", "b"], 200));
        let expected = sample.view().range(&old).unwrap().unwrap().encoded_len();
        sample.put(&["a", "b"], 1);
        sample.reopen();
        sample.erase(Column::Rev);
        assert_eq!(sample.view().range(&old).unwrap().unwrap().encoded_len(), expected);
    }

    /// Regression: each page of a list at an old revision searched the history column for all later keys, to count them.
    #[test]
    fn a_count_searches_no_history_of_a_key_that_is_live_since_then() {
        let mut sample = Sample::new();
        let first = sample.put(&["a", "b"], 1);
        sample.mvcc.delete("b".into()).expect("deleted");
        sample.commit();
        for _ in 0..100 {
            sample.put(&["a", "b", "c"], 1);
        }
        let count = |main| sample.view().lookup().count(&KeyRange::From("a".into()), main).expect("read");
        assert_eq!([first - 1, first, first + 1, first + 2].map(count), [0, 2, 1, 3]);
        sample.erase(Column::History);
        assert_eq!(count(first + 2), 3);
    }

    /// Regression: each part of a list of small values copied all the large values that were written between them.
    #[test]
    fn a_scan_stops_when_it_passes_large_rows() {
        let dir = tempfile::tempdir().expect("a folder");
        let options = Options::new(dir.path().join("db"));
        let storage = Storage::open(&options.dir, true, &Memory::new(&options)).expect("open");
        let missing: Vec<_> = (0..20).map(|at| (Revision { main: 2 + 2 * at as i64, sub: 0 }, at)).collect();
        for (between, expected) in [(100, 20), (100 << 10, 1)] {
            let mut batch = storage.batch();
            for (revision, _) in &missing {
                batch.put(Column::Rev, revision.to_key(false).as_ref(), b"small");
                let next = Revision { main: revision.main + 1, sub: 0 };
                batch.put(Column::Rev, next.to_key(false).as_ref(), &vec![b'v'; between]);
            }
            storage.write(batch).expect("written");
            let mut visited = Vec::new();
            let read = read_by_scan(&storage, &missing, &mut |at, row| visited.push((at, row == b"small")));
            assert_eq!(read.expect("read"), expected);
            assert_eq!(visited, (0..expected).map(|at| (at, true)).collect::<Vec<_>>());
        }
    }

    /// Regression: a long list failed at a damaged block that had none of its rows.
    #[test]
    fn a_long_list_needs_no_block_between_its_rows() {
        let dir = tempfile::tempdir().expect("a folder");
        let options = Options::new(dir.path().join("db"));
        let storage = Storage::open(&options.dir, true, &Memory::new(&options)).expect("open");
        let revision = |main| Revision { main, sub: 0 };
        let mut random = StdRng::seed_from_u64(1);
        let mut batch = storage.batch();
        for main in 2..=6 {
            // Each row fills a block.
            let mut row = vec![0; 20_000];
            random.fill(&mut row[..]);
            batch.put(Column::Rev, revision(main).to_key(false).as_ref(), &row);
        }
        storage.write(batch).expect("written");
        storage.flush().expect("flushed");
        let table = manifest::tables(&options.dir).expect("listed").remove(0);
        let mut bytes = std::fs::read(&table).expect("read");
        // In the row of revision 4.
        bytes[50_000] ^= 1;
        std::fs::write(&table, bytes).expect("written");

        let mut visited = BTreeSet::new();
        let around = [(revision(2), 0), (revision(6), 1)];
        assert!(read_by_scan(&storage, &around, &mut |_, _| {}).is_err());
        read_many(&storage, &around, &mut |at, _| _ = visited.insert(at)).expect("read");
        assert_eq!(visited, BTreeSet::from([0, 1]));
        let with_damaged = [(revision(2), 0), (revision(4), 1)];
        assert!(read_many(&storage, &with_damaged, &mut |_, _| {}).is_err_and(|fault| fault.is_bad_block()));
    }
}
