//! Old records of keys that changed very often. Without this column, their index rows would grow without limit.
//!
//! A row of the history column is a block of marks: `BE32(key length) key BE64(newest main)` → marks, newest first. The
//! first distance is relative to the newest main revision in the block's key.

use super::entry::{Entry, Mark, Marks, encode_marks};
use crate::storage::{Batch, Column, Cursor, Read};
use crate::{Fault, Revision};

/// The most older marks in an index row …
const INLINE_MAX: u32 = 64;
/// … and about how many of them stay there when the others move to blocks.
const INLINE_KEPT: usize = 32;
/// About how many marks a block contains.
const BLOCK: usize = 64;

/// Moves the oldest marks of an entry to blocks if there are too many.
pub(super) fn spill(batch: &mut Batch, key: &[u8], entry: &mut Entry) -> Result<(), Fault> {
    if entry.older_len <= INLINE_MAX {
        return Ok(());
    }
    let marks = entry.older().collect::<Result<Vec<_>, _>>()?;
    let (kept, mut spilled) = split(&marks, INLINE_KEPT);
    while let Some(newest) = spilled.first() {
        let newest = newest.revision.main;
        let (block, older) = split(spilled, BLOCK);
        batch.put(Column::History, &block_key(key, newest), &encode_marks(newest, block));
        spilled = older;
        entry.spilled = true;
    }
    entry.set_older(kept);
    Ok(())
}

/// Splits marks after the first `len`, or a little later: marks with the same main revision must stay together, because
/// a block is found by its newest main revision.
fn split(marks: &[Mark], len: usize) -> (&[Mark], &[Mark]) {
    let begins = |at: &usize| marks[*at].revision.main != marks[*at - 1].revision.main;
    marks.split_at((len..marks.len()).find(begins).unwrap_or(marks.len()))
}

/// Finds the newest mark with a main revision ≤ `main` in the blocks.
pub(super) fn find(from: &impl Read, key: &[u8], main: i64) -> Result<Option<Mark>, Fault> {
    // One cursor for both lookups, so that they see the same blocks.
    let mut blocks = from.cursor(Column::History, &block_key(key, 0), &block_key(key, i64::MAX));
    find_with(&mut blocks, key, main)
}

/// Like [`find`], with a cursor that may include the blocks of other keys.
pub(super) fn find_with(blocks: &mut Cursor<'_>, key: &[u8], main: i64) -> Result<Option<Mark>, Fault> {
    // The first block whose newest mark is later than `main` may contain it …
    let later = blocks.at_or_after(&block_key(key, main + 1))?;
    if let Some((block, marks)) = later.filter(|(block, _)| is_of(block, key)) {
        for mark in marks_of(block, marks)? {
            let mark = mark?;
            if mark.revision.main <= main {
                return Ok(Some(mark));
            }
        }
    }
    // … otherwise it is the newest mark of the block before.
    match blocks.at_or_before(&block_key(key, main))?.filter(|(block, _)| is_of(block, key)) {
        Some((block, marks)) => marks_of(block, marks)?.next().transpose(),
        None => Ok(None),
    }
}

/// Visits the marks with a main revision > `main` in the blocks, in no fixed order. Returns the bytes that it read.
pub(super) fn visit_after(
    blocks: &mut Cursor<'_>,
    key: &[u8],
    main: i64,
    visit: &mut impl FnMut(Mark),
) -> Result<usize, Fault> {
    let mut next = blocks.at_or_after(&block_key(key, main + 1))?;
    let mut bytes = 0;
    while let Some((block, marks)) = next.filter(|(block, _)| is_of(block, key)) {
        bytes += block.len() + marks.len();
        read_block(block, marks)?.into_iter().filter(|mark| mark.revision.main > main).for_each(&mut *visit);
        next = blocks.next()?;
    }
    Ok(bytes)
}

/// The marks that [`remove_before`] removed from the history of a key.
pub(super) struct Removed {
    /// The removed marks, ordered from new to old within each block.
    pub marks: Vec<Mark>,
    /// Whether there are more marks to remove.
    pub more: bool,
    /// Whether the history of the key is empty now.
    pub empty: bool,
}

/// Removes the marks before `end` from the blocks, oldest first, and about `max` marks at most.
pub(super) fn remove_before(
    from: &impl Read,
    batch: &mut Batch,
    key: &[u8],
    end: Revision,
    max: usize,
) -> Result<Removed, Fault> {
    let mut removed = Removed { marks: Vec::new(), more: false, empty: true };
    for block in from.scan(Column::History, &block_key(key, 0), Some(&block_key(key, i64::MAX))) {
        let (block, marks) = block?;
        let marks = read_block(&block, &marks)?;
        let (kept, gone) = marks.split_at(marks.partition_point(|mark| mark.revision >= end));
        removed.empty = kept.is_empty();
        removed.more = !gone.is_empty() && removed.marks.len() >= max;
        if gone.is_empty() || removed.more {
            break;
        }
        match kept.first() {
            // The block keeps its key, which contains the main revision of its newest mark.
            Some(newest) => batch.put(Column::History, &block, &encode_marks(newest.revision.main, kept)),
            None => batch.delete(Column::History, &block),
        }
        removed.marks.extend(gone);
    }
    Ok(removed)
}

fn block_key(key: &[u8], newest: i64) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 12);
    out.extend_from_slice(&(key.len() as u32).to_be_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(&newest.to_be_bytes());
    out
}

/// Returns true if `block`, a key of the history column, names a block of the client's `key`.
fn is_of(block: &[u8], key: &[u8]) -> bool {
    block.get(size_of::<u32>()..block.len().saturating_sub(size_of::<i64>())) == Some(key)
}

fn read_block(key: &[u8], marks: &[u8]) -> Result<Vec<Mark>, Fault> {
    marks_of(key, marks)?.collect()
}

fn marks_of<'a>(key: &[u8], marks: &'a [u8]) -> Result<Marks<'a>, Fault> {
    let newest = key.last_chunk().map(|bytes| i64::from_be_bytes(*bytes));
    let newest =
        newest.ok_or_else(|| Fault::Corrupt { what: "history row", detail: format!("{key:02x?}") })?;
    Ok(Marks::after(newest, marks))
}
