//! The bytes that keys add to the size in use, and their sum for each page of the index.
//!
//! Each change adds its difference to the sum of its page. So the size of a range needs only the pages at its two ends. The sums
//! are not stored: after a start, [`super::scales`] reads each page once.

use std::iter::Sum;
use std::ops::{Add, AddAssign, Sub};

use super::core::key_cost;
use super::entry::{Entry, Mark, kv_len};
use super::history;
use super::page::Page;
use crate::Fault;
use crate::revision::KEY_LEN;
use crate::storage::Cursor;

/// The size of some keys, or a difference of such sizes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Weight {
    /// The number of keys that exist.
    pub keys: i64,
    /// The bytes of their newest records.
    pub current: i64,
    /// The bytes of older records, and of deleted keys.
    pub history: i64,
}

impl Weight {
    /// All bytes.
    pub fn bytes(self) -> i64 {
        self.current + self.history
    }

    /// Bytes of history alone.
    pub(super) fn of_history(history: i64) -> Self {
        Self { history, ..Self::default() }
    }

    /// The weight of a key's index row and of its newest record.
    pub(super) fn of_newest(key: &[u8], entry: &Entry) -> Self {
        let bytes = key_cost(key) + row_cost(key, &entry.mark(key.len()));
        match entry.tombstone {
            true => Self::of_history(bytes),
            false => Self { keys: 1, current: bytes, history: 0 },
        }
    }

    /// The weight of a key, without the records in the history column.
    fn of_row(key: &[u8], entry: &Entry) -> Result<Self, Fault> {
        let mut weight = Self::of_newest(key, entry);
        for mark in entry.older() {
            weight.history += row_cost(key, &mark?);
        }
        Ok(weight)
    }

    /// The whole weight of a key. `blocks` is a cursor over the history column.
    pub(super) fn of_key(key: &[u8], entry: &[u8], blocks: &mut Cursor<'_>) -> Result<Self, Fault> {
        let entry = Entry::decode(entry)?;
        let mut weight = Self::of_row(key, &entry)?;
        if entry.spilled {
            history::visit_after(blocks, key, -1, &mut |mark| weight.history += row_cost(key, &mark))?;
        }
        Ok(weight)
    }

    /// The weight of a page. `None`: that needs the history column.
    pub(super) fn of_page(page: &Page) -> Result<Option<Self>, Fault> {
        let mut weight = Self::default();
        for at in 0..page.len() {
            let entry = Entry::decode(page.entry(at))?;
            if entry.spilled {
                return Ok(None);
            }
            weight += Self::of_row(&page.key(at), &entry)?;
        }
        Ok(Some(weight))
    }

    /// Each part of this weight, between 0 and that part of `max`.
    pub(super) fn within(self, max: Self) -> Self {
        Self {
            keys: self.keys.min(max.keys).max(0),
            current: self.current.min(max.current).max(0),
            history: self.history.min(max.history).max(0),
        }
    }
}

impl Add for Weight {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            current: self.current + other.current,
            history: self.history + other.history,
        }
    }
}

impl AddAssign for Weight {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl Sub for Weight {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            keys: self.keys - other.keys,
            current: self.current - other.current,
            history: self.history - other.history,
        }
    }
}

impl Sum for Weight {
    fn sum<I: Iterator<Item = Self>>(weights: I) -> Self {
        weights.fold(Self::default(), Add::add)
    }
}

/// The weight of a page, as far as it is known.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PageWeight {
    /// The weight when the page got its slot. `None`: nobody has read it yet.
    pub first: Option<Weight>,
    /// The sum of all changes since then.
    pub added: Weight,
}

impl PageWeight {
    /// The weight of a page that has just got its slot.
    pub(super) fn new(first: Option<Weight>) -> Self {
        Self { first, added: Weight::default() }
    }

    /// The weight now.
    pub(super) fn now(self) -> Option<Weight> {
        Some(self.first? + self.added)
    }
}

/// The length of a record's row. The row of a delete contains only the key.
pub(super) fn row_len(key: &[u8], mark: &Mark) -> usize {
    match mark.tombstone {
        true => kv_len(key.len(), 0, 0, 0, 0, 0),
        false => mark.row_len as usize,
    }
}

/// The bytes of a record: its revision key and its row.
pub(super) fn row_cost(key: &[u8], mark: &Mark) -> i64 {
    (KEY_LEN + usize::from(mark.tombstone) + row_len(key, mark)) as i64
}
