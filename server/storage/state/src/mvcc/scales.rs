//! Tells the size of any range of keys, and finds the key at any share of the whole size.
//!
//! ```text
//!   pages     │ a … f │ g … g7 │ g8 … p │ q … z │      the sum of each page is in memory
//!   before    0       40       900      950     1000
//!   range         c ─────────────────────── r          reads only the pages of c and r
//! ```
//!
//! Without concurrent writes, all sizes are exact. With them, a page may be newer than its sum. Even then the size before a key
//! never falls from one key to the next, so no part is larger than its whole.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;

use super::View;
use super::index::Slot;
use super::weight::Weight;
use crate::cancel::is_wanted;
use crate::storage::{Column, Read};
use crate::{Fault, KeyRange};

/// The sizes of the key space at about one moment.
pub struct Scales {
    view: View,
    slots: Vec<Arc<Slot>>,
    /// The weight of all pages before each page, and at the end that of the whole.
    before: Vec<Weight>,
    /// The pages that were read, by their position: each key, and the weight of all keys up to and including it.
    opened: BTreeMap<usize, Vec<(Bytes, Weight)>>,
}

impl View {
    /// The sizes of this view's pages. The first call after a start reads the whole index. It ends early, with `None`, if the
    /// result is no longer [wanted](crate::cancel). The next call continues that work.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn scales(&self) -> Result<Option<Scales>, Fault> {
        let shared = &self.shared;
        // The sums and the rows fit each other only between two commits.
        let core = shared.core.lock();
        let slots: Vec<Arc<Slot>> = core.table.slots().cloned().collect();
        let weights: Vec<_> = slots.iter().map(|slot| slot.weight()).collect();
        let rows = shared.storage.snapshot();
        drop(core);

        let mut before = Vec::with_capacity(slots.len() + 1);
        let mut sum = Weight::default();
        before.push(sum);
        for (slot, weight) in slots.iter().zip(weights) {
            sum += match weight.now() {
                Some(known) => known,
                None if !is_wanted() => return Ok(None),
                None => {
                    let mut read = Weight::default();
                    visit_keys(slot, &rows, |_, weight| read += weight)?;
                    slot.set_first_weight(read - weight.added);
                    read
                }
            };
            before.push(sum);
        }
        Ok(Some(Scales { view: self.clone(), slots, before, opened: BTreeMap::new() }))
    }
}

impl Scales {
    /// The size of all keys. Its bytes are those that count for the quota.
    pub fn whole(&self) -> Weight {
        self.before[self.slots.len()]
    }

    /// The size of the keys in a range.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn weigh(&mut self, range: &KeyRange) -> Result<Weight, Fault> {
        let until_end = match range {
            KeyRange::Single(key) => self.before_key(&[key, &[0][..]].concat())?,
            KeyRange::Span { end, .. } => self.before_key(end)?,
            KeyRange::From(_) => self.whole(),
        };
        Ok(until_end - self.before_key(range.start())?)
    }

    /// The first key with which the sum of `measure`, in the order of the keys, exceeds `position`.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn key_at(&mut self, measure: fn(Weight) -> i64, position: i64) -> Result<Option<Bytes>, Fault> {
        let page = self.before[1..].partition_point(|until_end| measure(*until_end) <= position);
        if page == self.slots.len() {
            return Ok(None);
        }
        let keys = self.open(page)?;
        Ok(keys.iter().find(|(_, sum)| measure(*sum) > position).map(|(key, _)| key.clone()))
    }

    /// The number of pages that were read so far.
    pub fn pages_read(&self) -> usize {
        self.opened.len()
    }

    fn before_key(&mut self, key: &[u8]) -> Result<Weight, Fault> {
        // The first page begins at the empty key.
        let page = self.slots.partition_point(|slot| *slot.first <= *key) - 1;
        let before_page = self.before[page];
        let keys = self.open(page)?;
        let earlier = keys.partition_point(|(other, _)| other[..] < *key);
        Ok(keys[..earlier].last().map_or(before_page, |(_, sum)| *sum))
    }

    fn open(&mut self, page: usize) -> Result<&[(Bytes, Weight)], Fault> {
        let vacant = match self.opened.entry(page) {
            Entry::Occupied(keys) => return Ok(keys.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };
        let before = self.before[page];
        let whole_page = self.before[page + 1] - before;
        let mut keys = Vec::new();
        let mut sum = Weight::default();
        visit_keys(&self.slots[page], &self.view.shared.storage, |key, weight| {
            sum += weight;
            keys.push((Bytes::copy_from_slice(key), before + sum.within(whole_page)));
        })?;
        Ok(vacant.insert(keys))
    }
}

/// Reads the keys of a page with their weights.
fn visit_keys(slot: &Slot, from: &impl Read, mut visit: impl FnMut(&[u8], Weight)) -> Result<(), Fault> {
    let mut blocks = from.cursor_up_to(Column::History, None);
    let mut rows = from.cursor_up_to(Column::Idx, slot.end.as_deref());
    let mut row = rows.at_or_after(&slot.first)?;
    while let Some((key, entry)) = row {
        visit(key, Weight::of_key(key, entry, &mut blocks)?);
        row = rows.next()?;
    }
    Ok(())
}
