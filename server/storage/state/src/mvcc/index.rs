//! The index pages in memory: loads, changes and evicts them.
//!
//! A [`Slot`] stands for one page as long as its bounds do not change. The page
//! itself may be evicted at any time and loaded again from the `idx` column.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::encoding::{decode_varint, encode_varint};

use super::bounds::between;
use super::entry::{Entry, has_history};
use super::page::{KEYS_MAX, Page};
use super::table::{PageRef, Place, Table};
use super::weight::{PageWeight, Weight};
use crate::Fault;
use crate::storage::{Batch, Column, Read, Storage};

/// While the memory for pages is full, a long list keeps a page that it loads only at one of this many misses.
const PASSES_MAX: usize = 8;

/// The keys from `first` up to, but not including, `end`.
pub(super) struct Slot {
    /// The lower bound of the page.
    pub first: Box<[u8]>,
    /// The lower bound of the next page. `None`: this is the last page.
    pub end: Option<Box<[u8]>>,
    /// No key on the page has changed after this main revision.
    newest: AtomicI64,
    /// No key on the page has been overwritten or deleted after this main revision.
    replaced: AtomicI64,
    /// The number of keys on the page, including deleted keys that still have history.
    keys: AtomicU32,
    touched: AtomicBool,
    content: Mutex<Content>,
    budget: Arc<Budget>,
}

/// The values of [`Slot::newest`] and [`Slot::replaced`] for a new slot.
#[derive(Clone, Copy)]
struct Ages {
    newest: i64,
    replaced: i64,
}

impl Ages {
    /// For a page that may have changed in any way up to this main revision.
    fn up_to(main: i64) -> Self {
        Self { newest: main, replaced: main }
    }
}

#[derive(Default)]
struct Content {
    page: Option<Arc<Page>>,
    /// Counts the changes. A load uses it to notice a change that happened while it read the rows.
    version: u64,
    /// Counts the lookups and long lists that found no page.
    misses: usize,
    weight: PageWeight,
}

impl Slot {
    pub(super) fn newest(&self) -> i64 {
        self.newest.load(Ordering::Acquire)
    }

    pub(super) fn replaced(&self) -> i64 {
        self.replaced.load(Ordering::Acquire)
    }

    fn ages(&self) -> Ages {
        Ages { newest: self.newest(), replaced: self.replaced() }
    }

    pub(super) fn keys(&self) -> u32 {
        self.keys.load(Ordering::Relaxed)
    }

    pub(super) fn weight(&self) -> PageWeight {
        self.content.lock().weight
    }

    /// The caller holds the write lock until the rows have changed too.
    pub(super) fn add_weight(&self, weight: Weight) {
        self.content.lock().weight.added += weight;
    }

    pub(super) fn set_first_weight(&self, first: Weight) {
        self.content.lock().weight.first = Some(first);
    }

    /// Makes the clock algorithm keep the page for another round.
    fn touch(&self) {
        // Readers share the memory, so it is only written if it changes.
        if !self.touched.load(Ordering::Relaxed) {
            self.touched.store(true, Ordering::Relaxed);
        }
    }

    /// Reads the page from the `idx` column, without storing it in the slot.
    pub(super) fn load(&self, from: &impl Read) -> Result<Page, Fault> {
        let mut page = Page::default();
        let mut rows = from.cursor_up_to(Column::Idx, self.end.as_deref());
        let mut row = rows.at_or_after(&self.first)?;
        while let Some((key, entry)) = row {
            page.push(key, entry);
            row = rows.next()?;
        }
        page.shrink();
        Ok(page)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(page) = self.content.get_mut().page.take() {
            self.budget.bytes.fetch_sub(page.bytes(), Ordering::Relaxed);
        }
    }
}

/// Limits the memory for loaded pages, and evicts pages with the clock algorithm.
struct Budget {
    bytes: AtomicUsize,
    bytes_max: usize,
    clock: Mutex<Clock>,
}

#[derive(Default)]
struct Clock {
    slots: VecDeque<Weak<Slot>>,
    sweep_at: usize,
}

impl Budget {
    /// Adds the bytes of a page that was just loaded, and evicts other pages if the limit is exceeded.
    fn add(&self, slot: &Arc<Slot>, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut clock = self.clock.lock();
        clock.slots.push_back(Arc::downgrade(slot));
        if clock.slots.len() > clock.sweep_at {
            clock.slots.retain(|slot| slot.strong_count() > 0);
            clock.sweep_at = (clock.slots.len() * 2).max(1024);
        }
        let mut tries = clock.slots.len() * 2;
        while self.bytes.load(Ordering::Relaxed) > self.bytes_max && tries > 0 {
            tries -= 1;
            let Some(oldest) = clock.slots.pop_front() else { return };
            let Some(oldest) = oldest.upgrade() else { continue };
            if oldest.touched.swap(false, Ordering::Relaxed) || Arc::ptr_eq(&oldest, slot) {
                clock.slots.push_back(Arc::downgrade(&oldest));
                continue;
            }
            if let Some(page) = oldest.content.lock().page.take() {
                self.bytes.fetch_sub(page.bytes(), Ordering::Relaxed);
            }
        }
    }

    /// True if less than 7/8 of the limit is used. An eviction stops just below the limit, so a full cache always has a
    /// few free bytes. They do not count as space: a page that is loaded into them would cause the next eviction.
    fn has_space(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) < self.bytes_max / 8 * 7
    }
}

/// Access to the pages; clones share the memory budget.
#[derive(Clone)]
pub(super) struct Index {
    storage: Storage,
    budget: Arc<Budget>,
}

/// The change that a commit makes to the entry of one key.
pub(super) struct Change<'a> {
    pub key: &'a [u8],
    /// The page of the key.
    pub place: Place,
    /// The new entry, encoded. `None` removes the key from the index.
    pub entry: Option<&'a [u8]>,
    /// The main revision of the change; 0 for changes by a compaction, which readers do not see.
    pub main: i64,
    /// Whether the key was not in the index before.
    pub new: bool,
    /// The change of the key's size. Its `keys` is 1 if the key was created, −1 if it was deleted, else 0.
    pub weight: Weight,
}

impl Index {
    /// Opens the index. This reads the page table, but no page.
    pub(super) fn open(storage: &Storage, bytes_max: usize, revision: i64) -> Result<(Self, Table), Fault> {
        let budget = Budget { bytes: AtomicUsize::new(0), bytes_max, clock: Mutex::default() };
        let index = Self { storage: storage.clone(), budget: Arc::new(budget) };
        let table = index.read_table(revision)?;
        Ok((index, table))
    }

    /// Reads the page table of a key space at this main revision.
    pub(super) fn read_table(&self, revision: i64) -> Result<Table, Fault> {
        let mut rows = Vec::new();
        for row in self.storage.scan(Column::Pages, b"", None) {
            let (first, counts) = row?;
            let mut bytes = &counts[..];
            let mut next = || {
                decode_varint(&mut bytes)
                    .map_err(|_| Fault::Corrupt { what: "page row", detail: format!("{counts:02x?}") })
            };
            rows.push((first, next()? as u32, next()? as u32));
        }
        if rows.first().is_none_or(|(first, ..)| !first.is_empty()) {
            rows.insert(0, (Bytes::new(), 0, 0));
        }
        let mut pages = Vec::with_capacity(rows.len());
        for (at, (first, live, keys)) in rows.iter().enumerate() {
            let end = rows.get(at + 1).map(|(end, ..)| end[..].into());
            let weight = (*keys == 0).then(Weight::default);
            let slot = self.slot(first[..].into(), end, *keys, Ages::up_to(revision), None, weight);
            pages.push((slot, *live));
        }
        Ok(Table::new(pages))
    }

    /// The page of a slot, loaded if necessary. It may be newer than the caller's table, but never older.
    pub(super) fn page(&self, slot: &Arc<Slot>) -> Result<Arc<Page>, Fault> {
        self.page_by(slot, || slot.load(&self.storage))
    }

    /// Like [`Index::page`], for a long list. If the memory is full, a loaded page is usually not kept: see `PASSES_MAX`.
    /// Otherwise a list that is larger than the memory would evict the pages of all other reads. It would gain nothing,
    /// because it would also evict its own pages before it needs them again.
    pub(super) fn page_in_passing(&self, slot: &Arc<Slot>) -> Result<Arc<Page>, Fault> {
        let is_missed = {
            let mut content = slot.content.lock();
            content.misses += usize::from(content.page.is_none());
            content.page.is_none() && !content.misses.is_multiple_of(PASSES_MAX)
        };
        if is_missed && !self.budget.has_space() {
            slot.load(&self.storage).map(Arc::new)
        } else {
            self.page(slot)
        }
    }

    fn page_by(&self, slot: &Arc<Slot>, load: impl Fn() -> Result<Page, Fault>) -> Result<Arc<Page>, Fault> {
        slot.touch();
        loop {
            let version = {
                let content = slot.content.lock();
                if let Some(page) = &content.page {
                    return Ok(page.clone());
                }
                content.version
            };
            let page = Arc::new(load()?);
            let mut content = slot.content.lock();
            // A commit has changed the page during the load, which ran without the lock. The loaded rows may lack that
            // change, and later views would miss it. So the page is loaded again.
            if content.version != version {
                continue;
            }
            if let Some(page) = &content.page {
                return Ok(page.clone());
            }
            content.page = Some(page.clone());
            drop(content);
            self.budget.add(slot, page.bytes());
            return Ok(page);
        }
    }

    /// [`Page::entries_to_compact`] for a slot. If the page is not loaded, it is read but not kept: a compaction reads many
    /// pages, once each.
    pub(super) fn entries_to_compact(&self, slot: &Slot, to: i64) -> Result<Vec<(Bytes, Entry)>, Fault> {
        let page = slot.content.lock().page.clone();
        match page {
            Some(page) => page.entries_to_compact(to),
            None => slot.load(&self.storage)?.entries_to_compact(to),
        }
    }

    /// The entry of a key whose page is `slot`. If the page is not loaded and the memory is full, only this entry is
    /// read, until such reads have cost more than the page.
    pub(super) fn entry(&self, slot: &Arc<Slot>, key: &[u8]) -> Result<Option<Entry>, Fault> {
        if slot.keys() == 0 {
            return Ok(None);
        }
        let misses = {
            let mut content = slot.content.lock();
            if let Some(page) = &content.page {
                slot.touch();
                return page.get(key).map(Entry::decode).transpose();
            }
            content.misses += 1;
            content.misses
        };
        if self.budget.has_space() || misses.is_multiple_of(KEYS_MAX) {
            return self.page(slot)?.get(key).map(Entry::decode).transpose();
        }
        self.storage.get(Column::Idx, key)?.as_deref().map(Entry::decode).transpose()
    }

    /// Adds the changed page rows (counts of keys) to the batch that also contains `changes`. `changes` must be in key
    /// order.
    pub(super) fn put_page_rows(&self, batch: &mut Batch, table: &Table, changes: &[Change<'_>]) {
        let mut pending: Option<(Place, i64, i64)> = None;
        for change in changes.iter().filter(|change| change.keys() != 0 || change.weight.keys != 0) {
            match &mut pending {
                Some((at, keys, live)) if *at == change.place => {
                    *keys += change.keys();
                    *live += change.weight.keys;
                }
                _ => {
                    if let Some(page) = pending.replace((change.place, change.keys(), change.weight.keys)) {
                        put_counts(batch, table, page);
                    }
                }
            }
        }
        if let Some(page) = pending {
            put_counts(batch, table, page);
        }
    }

    /// Applies changes to the pages in memory. Their rows must be on disk already. Rows of pages that are split or
    /// removed go into `next`, the batch of the next commit.
    pub(super) fn apply_in_memory(
        &self,
        next: &mut Batch,
        table: &mut Table,
        changes: &[Change<'_>],
    ) -> Result<(), Fault> {
        let mut reshape = Vec::new();
        for change in changes {
            let slot = table.page(change.place).slot;
            debug_assert!(
                *slot.first <= *change.key && slot.end.as_deref().is_none_or(|end| change.key < end),
                "a key lies within the bounds of its page"
            );
            slot.newest.fetch_max(change.main, Ordering::AcqRel);
            if change.main > slot.replaced() && change.entry.is_some_and(has_history) {
                slot.replaced.store(change.main, Ordering::Release);
            }
            slot.keys.store(slot.keys().saturating_add_signed(change.keys() as i32), Ordering::Relaxed);
            let mut full = slot.keys() as usize > KEYS_MAX;
            {
                let mut content = slot.content.lock();
                content.version += 1;
                content.weight.added += change.weight;
                if let Some(page) = &mut content.page {
                    let page = Arc::make_mut(page);
                    let before = page.bytes();
                    match change.entry {
                        Some(entry) => page.set(change.key, entry),
                        None => page.remove(change.key),
                    };
                    debug_assert_eq!(
                        page.get(change.key),
                        change.entry,
                        "a page in memory has the row on disk"
                    );
                    self.budget.bytes.fetch_add(page.bytes(), Ordering::Relaxed);
                    self.budget.bytes.fetch_sub(before, Ordering::Relaxed);
                    full |= page.is_full();
                }
            }
            if full && change.new || change.entry.is_none() && slot.keys() == 0 {
                reshape.push(change.key);
            }
            if change.weight.keys != 0 {
                table.add_live(change.place, change.weight.keys);
            }
        }
        // Pages are split and removed only after all changes. A split writes the counts of keys into the page rows, so the
        // counts must be final. It also moves the places that `changes` refers to.
        for key in reshape {
            let place = table.locate(key);
            if table.page(place).slot.keys() == 0 {
                self.remove(next, table, place);
            } else {
                self.split(next, table, place, key)?;
            }
        }
        Ok(())
    }

    /// Splits a page that is too large. If the new key is the last one, all parts but the last stay full, because keys
    /// are often written in ascending order.
    fn split(&self, next: &mut Batch, table: &mut Table, place: Place, key: &[u8]) -> Result<(), Fault> {
        let slot = table.page(place).slot.clone();
        let page = self.page(&slot)?;
        if !page.is_full() {
            return Ok(());
        }
        let ascending = page.search(key) == Ok(page.len() - 1);
        let parts = page.parts();
        let step = if ascending { KEYS_MAX.min(page.len() - 1) } else { page.len().div_ceil(parts) };
        let mut pages = Vec::with_capacity(parts);
        for from in (0..page.len()).step_by(step) {
            let to = (from + step).min(page.len());
            let first = if from == 0 { slot.first.clone() } else { bound(&page, from) };
            let end = if to == page.len() { slot.end.clone() } else { Some(bound(&page, to)) };
            let part = page.slice(from, to);
            let live = part.live();
            let keys = part.len() as u32;
            write_counts(next, &first, i64::from(live), i64::from(keys));
            let weight = Weight::of_page(&part)?;
            let slot = self.slot(first, end, keys, slot.ages(), Some(Arc::new(part)), weight);
            pages.push((slot, live));
        }
        table.replace(place, pages);
        Ok(())
    }

    /// Removes an empty page. The page before it takes over its bounds.
    fn remove(&self, next: &mut Batch, table: &mut Table, place: Place) {
        let Some(before) = table.previous(place) else { return };
        let gone = table.page(place).slot.clone();
        let PageRef { slot: kept, live } = table.page(before);
        let page = kept.content.lock().page.clone();
        let ages = Ages { newest: kept.newest().max(gone.newest()), replaced: kept.replaced() };
        let weight = kept.weight().now();
        let slot = self.slot(kept.first.clone(), gone.end.clone(), kept.keys(), ages, page, weight);
        table.replace(place, Vec::new());
        table.replace(before, vec![(slot, live)]);
        next.delete(Column::Pages, &gone.first);
    }

    fn slot(
        &self,
        first: Box<[u8]>,
        end: Option<Box<[u8]>>,
        keys: u32,
        ages: Ages,
        page: Option<Arc<Page>>,
        weight: Option<Weight>,
    ) -> Arc<Slot> {
        let bytes = page.as_ref().map(|page| page.bytes());
        let slot = Arc::new(Slot {
            first,
            end,
            newest: AtomicI64::new(ages.newest),
            replaced: AtomicI64::new(ages.replaced),
            keys: AtomicU32::new(keys),
            touched: AtomicBool::new(true),
            content: Mutex::new(Content { page, weight: PageWeight::new(weight), ..Content::default() }),
            budget: self.budget.clone(),
        });
        if let Some(bytes) = bytes {
            self.budget.add(&slot, bytes);
        }
        slot
    }
}

impl Change<'_> {
    fn keys(&self) -> i64 {
        i64::from(self.new) - i64::from(self.entry.is_none())
    }
}

/// The lower bound for the keys of a page from a position on, which is not the first.
fn bound(page: &Page, at: usize) -> Box<[u8]> {
    between(&page.key(at - 1), &page.key(at)).into()
}

fn put_counts(batch: &mut Batch, table: &Table, (place, keys, live): (Place, i64, i64)) {
    let page = table.page(place);
    write_counts(batch, &page.slot.first, i64::from(page.live) + live, i64::from(page.slot.keys()) + keys);
}

/// Writes the row of the page with the lower bound `first`.
pub(super) fn write_counts(batch: &mut Batch, first: &[u8], live: i64, keys: i64) {
    let mut counts = [0; 20];
    let mut rest = &mut counts[..];
    encode_varint(live as u64, &mut rest);
    encode_varint(keys as u64, &mut rest);
    let unused = rest.len();
    batch.put(Column::Pages, first, &counts[..counts.len() - unused]);
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;
    use crate::Options;
    use crate::storage::Memory;

    /// Regression: a reader kept a page that it had loaded before the writer changed it. From then on this member's
    /// index lacked a put, and its answers had other versions and previous values than those of the other members.
    #[test]
    fn a_page_that_changes_while_it_is_loaded_is_loaded_again() {
        let dir = tempfile::tempdir().expect("a folder");
        let options = Options::new(dir.path().join("db"));
        let storage = Storage::open(&options.dir, true, &Memory::new(&options)).expect("open");
        let (index, table) = Index::open(&storage, 1 << 20, 1).expect("open");
        let slot = table.slot_of(b"a").clone();
        let place = table.locate(b"a");
        let table = RefCell::new(table);
        let changed = Cell::new(false);
        let put = |entry: &[u8]| {
            let mut batch = storage.batch();
            batch.put(Column::Idx, b"a", entry);
            storage.write(batch)?;
            let change = Change {
                key: b"a",
                place,
                entry: Some(entry),
                main: 2,
                new: true,
                weight: Weight { keys: 1, ..Weight::default() },
            };
            index.apply_in_memory(&mut storage.batch(), &mut table.borrow_mut(), &[change])
        };
        let load = || {
            let page = slot.load(&storage);
            if !changed.replace(true) {
                put(b"entry")?;
            }
            page
        };
        let page = index.page_by(&slot, load).expect("loaded");
        assert_eq!(page.get(b"a"), Some(&b"entry"[..]));
        assert_eq!(index.page(&slot).expect("kept").get(b"a"), Some(&b"entry"[..]));
    }

    /// Regression: if the index exceeded its memory, each lookup that missed loaded a whole page, and evicted another one.
    #[test]
    fn a_full_index_loads_only_a_page_that_is_often_missed() {
        let dir = tempfile::tempdir().expect("a folder");
        let options = Options::new(dir.path().join("db"));
        let storage = Storage::open(&options.dir, true, &Memory::new(&options)).expect("open");
        let (index, _) = Index::open(&storage, 20 * Page::default().bytes() + 1, 1).expect("open");
        let slots = [(); 30].map(|()| index.slot(Box::default(), None, 1, Ages::up_to(1), None, None));
        let (cold, others) = slots.split_first().expect("slots");
        others.iter().for_each(|slot| drop(index.page(slot)));
        for miss in 1..=KEYS_MAX {
            index.entry(cold, b"k").expect("read");
            assert_eq!(cold.content.lock().page.is_some(), miss == KEYS_MAX);
        }
    }

    /// Regression: a list whose index did not fit evicted all pages, and loaded each of its own for each of its walks.
    #[test]
    fn a_long_list_leaves_the_pages_of_a_full_index() {
        let dir = tempfile::tempdir().expect("a folder");
        let options = Options::new(dir.path().join("db"));
        let storage = Storage::open(&options.dir, true, &Memory::new(&options)).expect("open");
        let (index, _) = Index::open(&storage, 20 * Page::default().bytes(), 1).expect("open");
        let slots = [(); 30].map(|()| index.slot(Box::default(), None, 1, Ages::up_to(1), None, None));
        for pass in 1..=PASSES_MAX {
            slots.iter().for_each(|slot| drop(index.page_in_passing(slot).expect("read")));
            let loaded = slots.each_ref().map(|slot| slot.content.lock().page.is_some());
            assert_eq!(
                (loaded[..16] == [true; 16], loaded[29]),
                (pass < PASSES_MAX, pass == PASSES_MAX),
                "{pass}"
            );
        }
    }

    /// Regression: each bound was a whole key, so a delete of long keys wrote each one a third time.
    #[test]
    fn the_bounds_of_long_keys_are_short() {
        let mut sample = crate::mvcc::sample::Sample::new();
        for number in 0..5 {
            sample.mvcc.put(format!("{number}{}", "x".repeat(40_000)).into(), Bytes::new(), 0).expect("put");
            sample.commit();
        }
        sample.commit();
        let bounds = sample.storage.scan(Column::Pages, b"", None).map(|row| row.expect("read").0);
        assert_eq!(Vec::from_iter(bounds), ["", "1", "2", "3", "4"]);
    }

    /// Regression: after a commit with very many new keys, the removal of an empty page moved the page before it, and the
    /// member ended.
    #[test]
    fn a_page_can_be_removed_after_a_very_large_split() {
        let dir = tempfile::tempdir().expect("a folder");
        let options = Options::new(dir.path().join("db"));
        let storage = Storage::open(&options.dir, true, &Memory::new(&options)).expect("open");
        let (index, mut table) = Index::open(&storage, 1 << 20, 1).expect("open");
        let first = |at: usize| if at == 0 { Box::default() } else { format!("{at:03}").into_bytes().into() };
        let pages =
            (0..683).map(|at| (index.slot(first(at), Some(first(at + 1)), 1, Ages::up_to(1), None, None), 1));
        table.replace(table.locate(b""), pages.collect());
        for removed in (1..683).rev() {
            let place = table.locate(&first(removed));
            assert_eq!(table.page(place).slot.first, first(removed));
            index.remove(&mut storage.batch(), &mut table, place);
            assert_eq!(table.slot_of(&first(removed)).first, first(removed - 1));
        }
    }
}
