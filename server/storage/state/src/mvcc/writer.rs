//! The only writer: it stages the changes of a group of commands and commits them together.

pub(crate) mod import;
pub(crate) mod runs;
mod staged;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use arc_swap::ArcSwap;
use bytes::Bytes;
use mutants::Mutant;
use numbering::LeaseId;
use parking_lot::{Condvar, Mutex};
use prost::Message;
use proto::mvccpb::KeyValue;

use self::staged::Staged;
use super::cache::RowCache;
use super::compaction::Compactor;
use super::core::Core;
use super::entry::Entry;
use super::epoch::Epoch;
use super::index::{Change, Index};
use super::query::{Query, Selection};
use super::read_buffer::Room;
use super::record::Record;
use super::rows::{Hit, is_long};
use super::sort_filter::{Choice, choose};
use super::state_row::{StateRow, finished};
use super::usage::Usages;
use super::view::{Shared, Snapshot, View, Views, check_revision};
use crate::storage::{Batch, Column, Storage};
use crate::{Block, EntryHash, Event, Fault, KeyRange, LogId, Observer, Options, Refusal, Revision};

/// A group of commands reserves memory for as many keys as the last one had, but for no more than this.
const RESERVED_MAX: usize = 1024;

/// Write access to the key space.
pub struct Mvcc {
    /// Must be dropped before `compactor`: it holds the lock for which the compaction worker may wait.
    staged: Option<Staged>,
    compactor: Compactor,
    shared: Arc<Shared>,
    revision: i64,
    compacted: i64,
    applied: LogId,
    entry_hash: EntryHash,
    /// The changes of the current command.
    events: Vec<Event>,
    /// The number of keys in the last commit, up to [`RESERVED_MAX`].
    group_len: usize,
    pub(super) usages: Usages,
    /// See [`Mvcc::take_uncompacted`].
    uncompacted: Vec<View>,
    pub(crate) observer: Arc<dyn Observer>,
}

impl Mvcc {
    /// Opens the key space in a database.
    pub(crate) fn open(storage: &Storage, options: &Options) -> Result<(Self, Views), Fault> {
        let StateRow { mut revision, compacted, applied, in_use, entry_hash } = StateRow::read(storage)?;
        if mutants::on(Mutant::RevisionBack) && compacted > 0 {
            revision -= 1;
        }
        let finished = finished(storage)?;
        let (index, table) = Index::open(storage, options.memory_budget / 4, revision)?;
        let epoch = Arc::new(Epoch::default());
        let core = Core {
            table: table.clone(),
            revision,
            compacted,
            applied,
            entry_hash,
            in_use,
            next: storage.batch(),
            epoch: epoch.clone(),
            earlier: Vec::new(),
            uncompacted: None,
        };
        let shared = Arc::new(Shared {
            storage: storage.clone(),
            index,
            rows: RowCache::new(options.memory_budget / 4),
            room: Room::new(options.memory_budget / 8),
            current: ArcSwap::from_pointee(Snapshot {
                table,
                revision,
                compacted,
                applied,
                entry_hash,
                in_use,
                epoch,
            }),
            core: Arc::new(Mutex::new(core)),
            finished: AtomicI64::new(finished),
            abandoned: AtomicI64::new(-1),
            finished_changed: (Mutex::new(()), Condvar::new()),
            tails: Default::default(),
        });
        let compactor = Compactor::start(shared.clone(), options);
        let views = Views { shared: shared.clone() };
        let mvcc = Self {
            staged: None,
            compactor,
            shared,
            revision,
            compacted,
            applied,
            entry_hash,
            events: Default::default(),
            group_len: Default::default(),
            usages: Default::default(),
            uncompacted: Vec::new(),
            observer: options.observer.clone(),
        };
        Ok((mvcc, views))
    }

    /// The revision after the last completed command.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Like [`Mvcc::revision`], but includes the current command once it has changed a key.
    pub fn pending_revision(&self) -> i64 {
        self.revision + i64::from(!self.events.is_empty())
    }

    /// The revision of the last compaction, -1 if there was none.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// The last log entry that [`Mvcc::commit`] has written to the database. Later entries may be staged.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// The hash of the entries up to [`Mvcc::applied`].
    pub fn entry_hash(&self) -> EntryHash {
        self.entry_hash
    }

    /// The batch of the next commit, for rows of other tables.
    pub(crate) fn batch(&mut self) -> &mut Batch {
        &mut self.stage().batch
    }

    /// The sum of the hashes of the rows that were staged since the last call. A command must not commit between its
    /// first write and this call: the sum is kept in the staged batch, and the commit would discard it.
    pub(crate) fn take_row_hashes(&mut self) -> u64 {
        self.staged.as_mut().map_or(0, |staged| staged.batch.take_row_hashes())
    }

    /// Returns true if a key was attached to this lease or detached from it since the last commit.
    pub(crate) fn has_staged_keys_of(&self, lease: LeaseId) -> bool {
        self.staged.as_ref().is_some_and(|staged| staged.leases.contains(&lease.get()))
    }

    /// The newest live record of a key.
    pub fn lookup(&mut self, key: &[u8]) -> Result<Option<Record>, Fault> {
        self.stage();
        let staged = self.staged.as_ref().expect("just staged");
        if let Some(staged) = staged.entry(key) {
            return Ok(staged.record());
        }
        let slot = staged.core.table.slot_of(key);
        Ok(self.shared.index.entry(slot, key)?.as_ref().and_then(Entry::record))
    }

    /// The live keys of a range, in order.
    pub fn live(&mut self, range: &KeyRange) -> Result<Vec<(Bytes, Record)>, Fault> {
        if let KeyRange::Single(key) = range {
            return Ok(self.lookup(key)?.map(|record| (key.clone(), record)).into_iter().collect());
        }
        let mut live = Vec::new();
        self.stage();
        self.walk(range, i64::MAX, &mut |hit| {
            let record = hit.record();
            live.push((hit.key, record));
            Ok(true)
        })?;
        Ok(live)
    }

    /// Whether `test` returns true for all live records of a range. `None`: there is no record.
    pub fn all(
        &mut self,
        range: &KeyRange,
        test: impl Fn(&Self, &Record) -> Result<bool, Fault>,
    ) -> Result<Option<bool>, Fault> {
        let mut all = None;
        self.stage();
        self.walk(range, i64::MAX, &mut |hit| {
            let passes = test(self, &hit.record())?;
            all = Some(passes);
            Ok(passes)
        })?;
        Ok(all)
    }

    /// The record written at a revision, as an encoded `mvccpb.KeyValue`.
    pub fn row(&self, revision: Revision) -> Result<Bytes, Fault> {
        if let Some(row) = self.staged.as_ref().and_then(|staged| staged.row(revision)) {
            return Ok(row);
        }
        // No epoch is needed: rows that the writer can read are not deleted before its next commit.
        Ok(self.shared.fetch(&self.shared.storage, &[revision])?.remove(0))
    }

    /// Like [`Mvcc::row`], for many records. RocksDB finds them faster together.
    pub(crate) fn rows(&self, records: &[Record]) -> Result<Vec<Bytes>, Fault> {
        let staged = |revision: Revision| self.staged.as_ref()?.row(revision);
        let revisions = records.iter().map(|record| record.modified);
        let stored = Vec::from_iter(revisions.clone().filter(|revision| staged(*revision).is_none()));
        let bytes = records.iter().map(|record| record.value_len as usize).sum();
        let shared = &self.shared;
        let stored = match is_long(records.len(), bytes) {
            true => shared.fetch_many(&shared.storage, &stored)?,
            false => shared.fetch(&shared.storage, &stored)?,
        };
        let mut stored = stored.into_iter();
        Ok(revisions.filter_map(|revision| staged(revision).or_else(|| stored.next())).collect())
    }

    /// Writes a record. Returns the previous record of the key.
    pub fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> Result<Option<Record>, Fault> {
        let (position, previous) = self.stage_key(&key)?;
        if let Some(previous) = previous {
            self.shared.rows.add_replaced_if_large(previous);
        }
        let modified = self.next_revision();
        let (created, version) = match previous {
            Some(record) => (record.created, record.version + 1),
            None => (modified.main, 1),
        };
        let entry =
            Entry { modified, created, version, lease, value_len: value.len() as u32, ..Entry::default() };
        self.usages.change(&key, previous.map(|record| record.value_len), Some(entry.value_len));
        let kv =
            KeyValue { key, create_revision: created, mod_revision: modified.main, version, value, lease };
        let row: Bytes = kv.encode_to_vec().into();
        self.write(kv.key, position, entry, row.clone(), row);
        Ok(previous)
    }

    /// Deletes a key. `None`: the key did not exist, and nothing was changed.
    pub fn delete(&mut self, key: Bytes) -> Result<Option<Record>, Fault> {
        let modified = self.next_revision();
        // The event begins with the row, which ends with the key. So all three share their memory.
        let mut kv = KeyValue { key, ..KeyValue::default() };
        let row_len = kv.encoded_len();
        kv.mod_revision = modified.main;
        let event = Bytes::from(kv.encode_to_vec());
        let row = event.slice(..row_len);
        let key = row.slice(row_len - kv.key.len()..);

        let (position, Some(previous)) = self.stage_key(&key)? else { return Ok(None) };
        self.shared.rows.add_replaced_if_large(previous);
        self.usages.change(&key, Some(previous.value_len), None);
        let entry = Entry { modified, tombstone: true, ..Entry::default() };
        self.write(key, position, entry, row, event);
        Ok(Some(previous))
    }

    /// Answers a range inside a transaction, including the changes that the transaction has made so far.
    pub fn range(&mut self, query: &Query) -> Result<Result<Selection, Refusal>, Fault> {
        let revision = match check_revision(query.revision, self.pending_revision(), self.compacted) {
            Ok(revision) => revision,
            Err(refusal) => return Ok(Err(refusal)),
        };
        self.stage();
        if query.count_only {
            let count = self.count(&query.range, revision)?;
            return Ok(Ok(Selection { count, ..Selection::default() }));
        }
        let Choice { count, more, hits } = self.choose(query, revision)?;
        let count = count.map_or_else(|| self.count(&query.range, revision), |count| Ok(count as i64))?;
        let kvs = match query.keys_only {
            true => hits.iter().map(Hit::without_value).collect(),
            false => self.rows(&Vec::from_iter(hits.iter().map(Hit::record)))?,
        };
        Ok(Ok(Selection { count, more, kvs }))
    }

    /// The bytes of records and keys that are still needed, including those of staged commands.
    pub fn bytes_in_use(&mut self) -> i64 {
        self.stage().core.in_use
    }

    /// Ends a command. If it changed a key, this increments the revision and returns the command's events.
    pub fn end_command(&mut self) -> Option<Block> {
        if self.events.is_empty() {
            return None;
        }
        self.revision += 1;
        Some(Block { revision: self.revision, events: std::mem::take(&mut self.events) })
    }

    /// Compacts: reads below `revision` are refused from now on. After the next commit, superseded rows are deleted in
    /// the background.
    pub fn compact(&mut self, revision: i64) -> Result<(), Refusal> {
        if revision <= self.compacted {
            return Err(Refusal::Compacted);
        }
        if revision > self.revision {
            return Err(Refusal::FutureRevision);
        }
        self.compacted = revision;
        Ok(())
    }

    /// Writes all staged changes and the last applied entry in one batch, and shows them to readers.
    pub fn commit(&mut self, applied: LogId, entry_hash: EntryHash) -> Result<(), Fault> {
        debug_assert!(self.events.is_empty(), "a batch never has a part of a command");
        let compacts = self.compacted > self.stage().core.compacted;
        if compacts {
            let core = &mut self.stage().core;
            // A compaction starts a new epoch. Views from before it keep the old epoch, by which the compaction worker
            // can tell that they may still read superseded rows.
            let before = std::mem::take(&mut core.epoch);
            core.earlier.push(before);
        }
        self.write_staged(applied, entry_hash)?;
        if compacts {
            self.compactor.wake();
        }
        Ok(())
    }

    /// For each commit with a compaction since the last call: a view of its state without that compaction.
    pub(crate) fn take_uncompacted(&mut self) -> Vec<View> {
        std::mem::take(&mut self.uncompacted)
    }

    /// Drops the staged changes, and ends the compaction worker. After a fault, the index in memory may be half changed,
    /// so the worker must write nothing more.
    pub(crate) fn stop(&mut self) {
        // Ask first: dropping `staged` releases the lock for which the worker may be waiting. Wait for its end last,
        // because it cannot end while it waits for the lock.
        self.compactor.ask_to_stop();
        self.staged = None;
        self.compactor.stop();
    }

    fn write_staged(&mut self, applied: LogId, entry_hash: EntryHash) -> Result<(), Fault> {
        self.applied = applied;
        self.entry_hash = entry_hash;
        self.stage();
        let Staged { mut core, mut batch, positions, mut entries, rows, .. } =
            self.staged.take().expect("just staged");
        let mut encoded = Vec::with_capacity(entries.len() * 24);
        let mut written = Vec::with_capacity(entries.len());
        self.group_len = entries.len().min(RESERVED_MAX);
        for (key, position) in positions {
            let staged = &mut entries[position];
            if staged.newest.is_none() {
                continue;
            }
            let place = staged.place;
            let new = staged.committed.is_none();
            let weight = staged.added_weight(&key);
            let entry = staged.merge(&mut batch, &key)?;
            let from = encoded.len();
            entry.encode(&mut encoded);
            batch.put(Column::Idx, &key, &encoded[from..]);
            written.push((key, place, from..encoded.len(), entry.modified.main, new, weight));
        }
        let changes: Vec<_> = written
            .iter()
            .map(|(key, place, entry, main, new, weight)| Change {
                key,
                place: *place,
                entry: Some(&encoded[entry.clone()]),
                main: *main,
                new: *new,
                weight: *weight,
            })
            .collect();
        debug_assert!(self.revision >= core.revision, "the revision never falls");
        debug_assert!(self.compacted >= core.compacted, "a compaction is never taken back");
        core.revision = self.revision;
        core.compacted = self.compacted;
        core.applied = applied;
        core.entry_hash = entry_hash;
        let data_bytes = usize::try_from(core.in_use).unwrap_or(0);
        self.shared.rows.add_commit(rows, data_bytes);
        self.shared.storage.fit_write_buffers(data_bytes);
        core.commit(&self.shared, batch, &changes)?;
        self.uncompacted.extend(core.uncompacted.take().map(|snapshot| View::of(snapshot, &self.shared)));
        Ok(())
    }

    fn next_revision(&self) -> Revision {
        Revision { main: self.revision + 1, sub: self.events.len() as i64 }
    }

    /// The staged changes. The first call after a commit takes the write lock, which stays held until the next commit.
    fn stage(&mut self) -> &mut Staged {
        let shared = &self.shared;
        let group_len = self.group_len;
        self.staged.get_or_insert_with(|| {
            let mut core = shared.core.lock_arc();
            let batch = core.take_batch(&shared.storage);
            let entries = Vec::with_capacity(group_len);
            let rows = Vec::with_capacity(group_len);
            Staged { core, batch, positions: BTreeMap::new(), entries, rows, leases: BTreeSet::new() }
        })
    }

    /// Stages a key that may be changed. Returns its position among the staged entries, and its live record.
    fn stage_key(&mut self, key: &Bytes) -> Result<(usize, Option<Record>), Fault> {
        self.stage();
        let staged = self.staged.as_mut().expect("just staged");
        let position = staged.position(&self.shared, key)?;
        Ok((position, staged.entries[position].record()))
    }

    /// Writes a record of the key that [`Mvcc::stage_key`] has staged at this position.
    fn write(&mut self, key: Bytes, position: usize, newest: Entry, row: Bytes, event: Bytes) {
        let staged = self.stage();
        let known = &staged.entries[position];
        let revision = newest.modified;
        let delete = newest.tombstone;
        let previous = known.record().map(|record| record.modified);
        let before = known.newest.as_ref().or(known.committed.as_ref());
        debug_assert!(
            before.is_none_or(|entry| entry.modified < revision),
            "a record is newer than the one that it replaces"
        );
        let previous_len = before.map_or(0, |entry| entry.mark(key.len()).row_len);
        let lease_before = known.record().map_or(0, |record| record.lease);
        if lease_before != newest.lease {
            staged.leases.extend([lease_before, newest.lease]);
        }
        staged.batch.put(Column::Rev, revision.to_key(delete).as_ref(), &row);
        staged.add(&key, position, newest, row.len());
        if !delete {
            staged.rows.push((revision, row));
        }
        self.events.push(Event { key, kv: event, delete, previous, previous_len });
    }

    /// Calls [`Staged::walk`]. The caller must have called [`Mvcc::stage`].
    pub(super) fn walk(
        &self,
        range: &KeyRange,
        revision: i64,
        visit: &mut dyn FnMut(Hit) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.staged.as_ref().expect("the caller has staged").walk(&self.shared, range, revision, visit)
    }

    fn choose(&self, query: &Query, revision: i64) -> Result<Choice, Fault> {
        let walk =
            |visit: &mut dyn FnMut(Hit) -> Result<bool, Fault>| self.walk(&query.range, revision, visit);
        choose(query, walk, |revisions| revisions.iter().map(|revision| self.row(*revision)).collect())
    }

    /// Calls [`Staged::count`]. The caller must have called [`Mvcc::stage`].
    fn count(&self, range: &KeyRange, revision: i64) -> Result<i64, Fault> {
        self.staged.as_ref().expect("the caller has staged").count(&self.shared, range, revision)
    }
}
