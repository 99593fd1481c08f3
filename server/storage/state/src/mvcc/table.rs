//! The page table: which page contains which keys, and how many of them are live.
//!
//! It has two levels of copy-on-write vectors. A clone only increments a
//! reference count, so each view can have the table of its own revision. A change
//! of a count copies the counts of one chunk, not its pages.

use std::sync::Arc;

use super::bounds::Bounds;
use super::index::Slot;

/// A chunk with more pages is split.
const PAGES_MAX: usize = 256;

/// A page, and the number of its keys that are live at the table's revision.
#[derive(Clone, Copy)]
pub(super) struct PageRef<'a> {
    pub slot: &'a Arc<Slot>,
    pub live: u32,
}

/// Neighbouring pages.
#[derive(Clone)]
struct Chunk {
    slots: Arc<Slots>,
    /// The number of live keys on each page.
    live: Vec<u32>,
    /// The sum of `live`.
    total: u64,
}

struct Slots {
    list: Vec<Arc<Slot>>,
    bounds: Bounds,
}

impl Chunk {
    fn new(pages: Vec<(Arc<Slot>, u32)>) -> Self {
        let (list, live): (Vec<_>, Vec<_>) = pages.into_iter().unzip();
        let total = live.iter().copied().map(u64::from).sum();
        let bounds = Bounds::new(list.iter().map(|slot: &Arc<Slot>| &slot.first[..]));
        Self { slots: Arc::new(Slots { list, bounds }), live, total }
    }

    fn first(&self) -> &[u8] {
        &self.slots.list[0].first
    }
}

/// The position of a page in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    chunk: usize,
    page: usize,
}

/// All pages in key order. There is always at least one, and the first one begins at the empty key.
#[derive(Clone)]
pub(super) struct Table {
    chunks: Arc<Vec<Arc<Chunk>>>,
    bounds: Arc<Bounds>,
}

impl Table {
    /// Creates a table from pages and the numbers of their live keys. `pages` must be in key order and not empty.
    pub(super) fn new(pages: Vec<(Arc<Slot>, u32)>) -> Self {
        let chunks = pages.chunks(PAGES_MAX / 2).map(|pages| Arc::new(Chunk::new(pages.to_vec())));
        let chunks: Vec<_> = chunks.collect();
        Self { bounds: Arc::new(bounds(&chunks)), chunks: Arc::new(chunks) }
    }

    /// The page to which a key belongs, whether or not the key exists.
    pub(super) fn locate(&self, key: &[u8]) -> Place {
        let chunk = self.bounds.last_up_to(key, |at| self.chunks[at].first());
        let Slots { list, bounds } = &*self.chunks[chunk].slots;
        Place { chunk, page: bounds.last_up_to(key, |at| &list[at].first) }
    }

    /// The page at a place.
    pub(super) fn page(&self, place: Place) -> PageRef<'_> {
        let chunk = &self.chunks[place.chunk];
        PageRef { slot: &chunk.slots.list[place.page], live: chunk.live[place.page] }
    }

    /// The page to which a key belongs, without its count.
    pub(super) fn slot_of(&self, key: &[u8]) -> &Arc<Slot> {
        self.page(self.locate(key)).slot
    }

    /// All pages, in key order.
    pub(super) fn slots(&self) -> impl Iterator<Item = &Arc<Slot>> {
        self.chunks.iter().flat_map(|chunk| &chunk.slots.list)
    }

    /// The last page.
    pub(super) fn last(&self) -> Place {
        let chunk = self.chunks.len() - 1;
        Place { chunk, page: self.chunks[chunk].live.len() - 1 }
    }

    /// The next page.
    pub(super) fn next(&self, place: Place) -> Option<Place> {
        let next = Place { page: place.page + 1, ..place };
        if next.page < self.chunks[place.chunk].live.len() {
            return Some(next);
        }
        (place.chunk + 1 < self.chunks.len()).then_some(Place { chunk: place.chunk + 1, page: 0 })
    }

    /// The previous page.
    pub(super) fn previous(&self, place: Place) -> Option<Place> {
        if place.page > 0 {
            return Some(Place { page: place.page - 1, ..place });
        }
        let chunk = place.chunk.checked_sub(1)?;
        Some(Place { chunk, page: self.chunks[chunk].live.len() - 1 })
    }

    /// The number of live keys on the pages from `from` up to, but not including, `to`.
    pub(super) fn live_between(&self, from: Place, to: Place) -> u64 {
        let pages = |chunk: usize, range: std::ops::Range<usize>| -> u64 {
            self.chunks[chunk].live[range].iter().copied().map(u64::from).sum()
        };
        if from.chunk == to.chunk {
            return pages(from.chunk, from.page..to.page);
        }
        pages(from.chunk, from.page..self.chunks[from.chunk].live.len())
            + self.chunks[from.chunk + 1..to.chunk].iter().map(|chunk| chunk.total).sum::<u64>()
            + pages(to.chunk, 0..to.page)
    }

    /// The number of live keys.
    pub(super) fn live(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.total).sum()
    }

    /// Changes the number of live keys on a page.
    pub(super) fn add_live(&mut self, place: Place, delta: i64) {
        let chunk = Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[place.chunk]);
        let live = &mut chunk.live[place.page];
        *live = live.checked_add_signed(delta as i32).expect("a page loses only keys it has");
        chunk.total = chunk.total.checked_add_signed(delta).expect("a chunk loses only keys it has");
    }

    /// Replaces a page by others, given with the numbers of their live keys. An empty list removes the page.
    pub(super) fn replace(&mut self, place: Place, pages: Vec<(Arc<Slot>, u32)>) {
        let chunks = Arc::make_mut(&mut self.chunks);
        let Chunk { slots, live, .. } = &*chunks[place.chunk];
        let mut all: Vec<_> = slots.list.iter().cloned().zip(live.iter().copied()).collect();
        all.splice(place.page..=place.page, pages);
        // No chunk may stay too large. Otherwise the removal of a page could split it, and move other pages.
        let parts = all.len().div_ceil(PAGES_MAX).max(1);
        let moved = all.first().is_none_or(|(first, _)| first.first[..] != *chunks[place.chunk].first());
        let changed = all.chunks(all.len().div_ceil(parts).max(1));
        let changed: Vec<_> = changed.map(|pages| Arc::new(Chunk::new(pages.to_vec()))).collect();
        let same_bounds = changed.len() == 1 && !moved;
        chunks.splice(place.chunk..=place.chunk, changed);
        if !same_bounds {
            self.bounds = Arc::new(bounds(chunks));
        }
    }
}

fn bounds(chunks: &[Arc<Chunk>]) -> Bounds {
    Bounds::new(chunks.iter().map(|chunk| chunk.first()))
}
