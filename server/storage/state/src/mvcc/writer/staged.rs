//! The uncommitted changes of a group of commands, and the reads that see them on top of the last commit.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use bytes::Bytes;
use parking_lot::{ArcMutexGuard, RawMutex};

use crate::mvcc::core::{Core, key_cost};
use crate::mvcc::entry::{Entry, Mark};
use crate::mvcc::history;
use crate::mvcc::record::Record;
use crate::mvcc::rows::Hit;
use crate::mvcc::table::Place;
use crate::mvcc::view::Shared;
use crate::mvcc::weight::{Weight, row_cost};
use crate::revision::KEY_LEN;
use crate::storage::Batch;
use crate::{Fault, KeyRange, Revision};

/// The changes of the current group of commands. The group holds the write lock until its commit.
pub(super) struct Staged {
    pub core: ArcMutexGuard<RawMutex, Core>,
    pub batch: Batch,
    /// The position of each key in `entries`. A tree of the entries themselves would move them at each insert.
    pub positions: BTreeMap<Bytes, usize>,
    pub entries: Vec<StagedEntry>,
    /// The records that the group has written, without deletes, in the order of their revisions.
    pub rows: Vec<(Revision, Bytes)>,
    /// The leases to which the group has attached keys, or from which it has detached keys.
    pub leases: BTreeSet<i64>,
}

/// A key that the current group of commands changes, or has tried to change.
pub(super) struct StagedEntry {
    /// The page of the key. It does not change before the commit, because the group holds the lock.
    pub place: Place,
    /// The key's entry in the index. `None`: the key is not there.
    pub committed: Option<Entry>,
    /// The newest record that the group wrote, without older ones. `None`: the key is unchanged.
    pub newest: Option<Entry>,
    /// The other records that the group wrote, oldest first.
    pub superseded: Vec<Mark>,
}

impl StagedEntry {
    /// The difference that the group makes to the size of the key.
    pub(super) fn added_weight(&self, key: &[u8]) -> Weight {
        let Some(newest) = &self.newest else { return Weight::default() };
        let replaced = self.committed.as_ref().map(|committed| committed.mark(key.len()));
        let history = self.superseded.iter().chain(&replaced).map(|mark| row_cost(key, mark)).sum();
        let before = self.committed.as_ref().map(|committed| Weight::of_newest(key, committed));
        Weight::of_newest(key, newest) + Weight::of_history(history) - before.unwrap_or_default()
    }

    /// The newest record. `None`: the key is not live.
    pub(super) fn record(&self) -> Option<Record> {
        self.newest.as_ref().or(self.committed.as_ref()).and_then(Entry::record)
    }

    /// The newest record of the group with a main revision ≤ `revision`.
    fn at_revision(&self, revision: i64) -> Option<Mark> {
        if let Some(newest) = self.newest.as_ref().filter(|newest| newest.modified.main <= revision) {
            return Some(Mark { revision: newest.modified, tombstone: newest.tombstone, row_len: 0 });
        }
        let until = self.superseded.partition_point(|mark| mark.revision.main <= revision);
        self.superseded[..until].last().copied()
    }

    /// The new index entry with all older records. Records that do not fit into it are written to the history column.
    pub(super) fn merge(&mut self, batch: &mut Batch, key: &[u8]) -> Result<Entry, Fault> {
        let Self { place: _, committed, newest, superseded } = self;
        let mut entry = newest.take().expect("only changed keys are merged");
        match committed.take() {
            Some(mut committed) if superseded.is_empty() => {
                committed.push(key.len(), entry);
                entry = committed;
            }
            committed => {
                let mut older: Vec<_> = superseded.drain(..).rev().collect();
                if let Some(committed) = committed {
                    older.push(committed.mark(key.len()));
                    for mark in committed.older() {
                        older.push(mark?);
                    }
                    entry.spilled = committed.spilled;
                }
                entry.set_older(&older);
            }
        }
        history::spill(batch, key, &mut entry)?;
        Ok(entry)
    }
}

impl Staged {
    /// The entry of a key that is staged.
    pub(super) fn entry(&self, key: &[u8]) -> Option<&StagedEntry> {
        self.positions.get(key).map(|at| &self.entries[*at])
    }

    /// The position of a key's entry, which comes from the index if the key has none.
    pub(super) fn position(&mut self, shared: &Shared, key: &Bytes) -> Result<usize, Fault> {
        let position = match self.positions.entry(key.clone()) {
            btree_map::Entry::Occupied(position) => return Ok(*position.get()),
            btree_map::Entry::Vacant(position) => position,
        };
        let place = self.core.table.locate(key);
        let committed = shared.index.entry(self.core.table.page(place).slot, key)?;
        self.entries.push(StagedEntry { place, committed, newest: None, superseded: Vec::new() });
        Ok(*position.insert(self.entries.len() - 1))
    }

    /// Stages the index entry for the newest record of a key. The caller writes its row.
    pub(super) fn add(&mut self, key: &[u8], position: usize, newest: Entry, row_len: usize) {
        let known = &mut self.entries[position];
        self.core.in_use += (KEY_LEN + usize::from(newest.tombstone) + row_len) as i64;
        match known.newest.replace(newest) {
            Some(before) => known.superseded.push(before.mark(key.len())),
            None if known.committed.is_none() => self.core.in_use += key_cost(key),
            None => {}
        }
    }

    /// A record that the group has written. `None`: another record, or a delete.
    pub(super) fn row(&self, revision: Revision) -> Option<Bytes> {
        let at = self.rows.binary_search_by_key(&revision, |(revision, _)| *revision).ok()?;
        Some(self.rows[at].1.clone())
    }

    /// The staged keys of a range. Some may be unchanged, such as a missing key that the group tried to delete.
    fn changed(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, &StagedEntry)> {
        let changed =
            self.positions.range(range.start().clone()..).take_while(|(key, _)| range.contains(key));
        changed.map(|(key, at)| (key, &self.entries[*at]))
    }

    /// The record of a changed key that is live at a revision.
    fn hit(
        &self,
        shared: &Shared,
        key: &Bytes,
        staged: &StagedEntry,
        revision: i64,
    ) -> Result<Option<Hit>, Fault> {
        if let Some(mark) = staged.at_revision(revision) {
            // The group's own rows are not on disk yet.
            let staged = || self.row(mark.revision).expect("a group stages the rows of its puts");
            let row = (!mark.tombstone).then(staged);
            return row.map(|row| Hit::from_row(key.clone(), mark.revision, row)).transpose();
        }
        let Some(entry) = &staged.committed else { return Ok(None) };
        let lookup = self.core.lookup(shared);
        let mark = lookup.at_revision(entry, revision, || key.clone())?;
        mark.map(|mark| lookup.hit(key.clone(), entry, mark)).transpose()
    }

    /// Visits the records of a range that are live at a revision, in key order and including staged changes, until
    /// `visit` returns false.
    pub(super) fn walk(
        &self,
        shared: &Shared,
        range: &KeyRange,
        revision: i64,
        visit: &mut dyn FnMut(Hit) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let mut changed = self.changed(range).peekable();
        let mut goes_on = true;
        self.core.lookup(shared).walk(range, revision, &mut |hit| {
            while let Some((key, staged)) = changed.next_if(|(key, _)| **key <= hit.key) {
                if let Some(hit) = self.hit(shared, key, staged, revision)? {
                    goes_on = visit(hit)?;
                }
                if !goes_on || *key == hit.key {
                    return Ok(goes_on);
                }
            }
            goes_on = visit(hit)?;
            Ok(goes_on)
        })?;
        while goes_on && let Some((key, staged)) = changed.next() {
            if let Some(hit) = self.hit(shared, key, staged, revision)? {
                goes_on = visit(hit)?;
            }
        }
        Ok(())
    }

    /// Counts the keys of a range that are live at a revision, including staged changes.
    pub(super) fn count(&self, shared: &Shared, range: &KeyRange, revision: i64) -> Result<i64, Fault> {
        let lookup = self.core.lookup(shared);
        let mut count = lookup.count(range, revision)? as i64;
        for (key, staged) in self.changed(range) {
            let Some(mark) = staged.at_revision(revision) else { continue };
            let was_live = match &staged.committed {
                Some(entry) => lookup.at_revision(entry, revision, || key.clone())?.is_some(),
                None => false,
            };
            count += i64::from(!mark.tombstone) - i64::from(was_live);
        }
        Ok(count)
    }
}
