//! Deletes records that a compaction made unreachable, in the background.
//!
//! The worker walks the index pages on which keys were overwritten or deleted since the last compaction. It
//! finds the keys with superseded records, and deletes these records. So it reads no
//! values, and needs little memory. After a crash the worker starts again and
//! finds the finished part done. It waits a short time for older views: see
//! `epoch`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mutants::Mutant;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::core::key_cost;
use super::entry::{Entry, Mark};
use super::epoch::Epoch;
use super::history;
use super::index::Change;
use super::state_row::put_finished;
use super::table::Place;
use super::view::{Shared, decode_row};
use super::weight::{Weight, row_cost};
use crate::options::Observer;
use crate::storage::{Batch, Column};
use crate::{Fault, Options, Revision};

/// The most keys that one step handles. Commands wait meanwhile, for about a millisecond …
const KEYS_A_STEP: usize = 128;
/// … and about how many records it deletes.
const RECORDS_A_STEP: usize = 1024;
/// The most pages that the worker reads before it checks whether it must end.
const PAGES_AT_ONCE: usize = 64;
/// The interval at which the worker checks whether the older views are gone.
const POLL: Duration = Duration::from_millis(5);

/// The keys of some index pages that have records to delete.
struct Found {
    /// The keys in order, with their entries.
    entries: Vec<(Bytes, Entry)>,
    /// The entries have all changes up to this main revision.
    read_at: i64,
    /// The lower bound of the next page. `None`: there is no further page.
    next: Option<Box<[u8]>>,
}

/// The background worker. It ends when the `Compactor` is dropped.
pub(super) struct Compactor {
    worker: Worker,
    /// `None` until the thread could be started.
    thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Default)]
struct Signal {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    wake: bool,
    stop: bool,
}

impl Compactor {
    /// Starts the worker. It continues a compaction that a crash interrupted.
    pub(super) fn start(shared: Arc<Shared>, options: &Options) -> Self {
        let worker = Worker {
            shared,
            signal: Arc::default(),
            batch_limit: options.compaction_batch_limit.max(1),
            pause: options.compaction_sleep,
            view_timeout: options.compaction_view_timeout,
            observer: options.observer.clone(),
        };
        let compactor = Self { worker, thread: Mutex::default() };
        compactor.wake();
        compactor
    }

    /// Tells the worker that a compaction was committed.
    pub(super) fn wake(&self) {
        self.worker.signal.state.lock().wake = true;
        self.worker.signal.changed.notify_one();
        let mut thread = self.thread.lock();
        if thread.is_none() {
            let worker = self.worker.clone();
            match std::thread::Builder::new().name("compaction".into()).spawn(move || worker.run()) {
                Ok(started) => *thread = Some(started),
                Err(error) => {
                    tracing::warn!(%error, "cannot start the compaction thread: the next compaction tries again")
                }
            }
        }
    }

    /// The worker writes no batch that it has not begun yet.
    pub(super) fn ask_to_stop(&self) {
        self.worker.signal.state.lock().stop = true;
        self.worker.signal.changed.notify_one();
    }

    /// Returns when the worker has ended.
    pub(super) fn stop(&mut self) {
        self.ask_to_stop();
        if let Some(thread) = self.thread.get_mut().take()
            && thread.join().is_err()
        {
            tracing::error!("the compaction worker panicked");
        }
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        self.stop();
    }
}

#[derive(Clone)]
struct Worker {
    shared: Arc<Shared>,
    signal: Arc<Signal>,
    /// The number of deleted records after which the worker pauses.
    batch_limit: usize,
    pause: Duration,
    view_timeout: Duration,
    observer: Arc<dyn Observer>,
}

impl Worker {
    fn run(self) {
        while self.wait() {
            match self.compact() {
                Ok(()) => {}
                // No step was written in part, and the storage has reported the damage. If the write of a step has failed, so do all
                // later ones, and the next entry shows that.
                Err(fault) if fault.is_bad_block() => {
                    tracing::error!(%fault, "a compaction has stopped at a damaged block: the old revisions stay on disk");
                    self.shared.abandoned.store(self.shared.core.lock().compacted, Ordering::Release);
                }
                Err(fault) => self.observer.compaction_failed(&fault),
            }
        }
    }

    /// Waits for the next compaction. False: the worker must end.
    fn wait(&self) -> bool {
        let mut state = self.signal.state.lock();
        while !state.wake && !state.stop {
            self.signal.changed.wait(&mut state);
        }
        state.wake = false;
        !state.stop
    }

    fn stopped(&self) -> bool {
        self.signal.state.lock().stop
    }

    fn sleep(&self, time: Duration) {
        let mut state = self.signal.state.lock();
        if !state.stop {
            self.signal.changed.wait_for(&mut state, time);
        }
    }

    fn compact(&self) -> Result<(), Fault> {
        let from = self.shared.finished.load(Ordering::Acquire);
        let (to, earlier) = {
            // Under the lock, all views that can read the rows to be deleted belong to the earlier epochs, and no new
            // view joins these.
            let mut core = self.shared.core.lock();
            (core.compacted, std::mem::take(&mut core.earlier))
        };
        if to <= from || !self.wait_for_older_views(earlier) {
            return Ok(());
        }
        self.shared.tails.keep_before(to, &self.shared.storage);
        let started = Instant::now();
        let mut next = Some(Box::default());
        let mut deleted = 0;
        while let Some(first) = next {
            let found = self.find(&first, from, to)?;
            let mut keys = &found.entries[..];
            while !keys.is_empty() {
                if deleted >= self.batch_limit {
                    self.sleep(self.pause);
                    deleted = 0;
                }
                let (done, records) = self.compact_keys(keys, found.read_at, to)?;
                keys = &keys[done..];
                deleted += records;
                if self.stopped() {
                    return Ok(());
                }
            }
            if self.stopped() {
                return Ok(());
            }
            next = found.next;
        }
        // As in etcd, a pause also follows a last batch that was full.
        if deleted >= self.batch_limit {
            self.sleep(self.pause);
        }
        let mut core = self.shared.core.lock();
        if self.stopped() {
            return Ok(());
        }
        let mut batch = core.take_batch(&self.shared.storage);
        put_finished(&mut batch, to);
        core.commit(&self.shared, batch, &[])?;
        drop(core);
        let (lock, changed) = &self.shared.finished_changed;
        let guard = lock.lock();
        self.shared.finished.store(to, Ordering::Release);
        drop(guard);
        changed.notify_all();
        self.observer.compaction_finished(started.elapsed());
        tracing::info!(compact_revision = to, took = ?started.elapsed(), "finished scheduled compaction");
        Ok(())
    }

    /// Waits a short time for views that are older than the compaction, then keeps a snapshot of the database for the
    /// remaining ones. False: the worker must end.
    fn wait_for_older_views(&self, mut earlier: Vec<Arc<Epoch>>) -> bool {
        let started = Instant::now();
        loop {
            earlier.retain(|epoch| Arc::strong_count(epoch) > 1);
            if self.stopped() {
                return false;
            }
            if earlier.is_empty() {
                return true;
            }
            if started.elapsed() >= self.view_timeout {
                break;
            }
            std::thread::sleep(POLL);
        }
        let snapshot = Arc::new(self.shared.storage.owned_snapshot());
        earlier.iter().for_each(|epoch| epoch.keep(snapshot.clone()));
        true
    }

    /// Finds keys with records that a compaction at the main revision `to` can delete. Starts at the page of the key `first`,
    /// and skips pages on which no key was overwritten or deleted since the main revision `since`.
    fn find(&self, first: &[u8], since: i64, to: i64) -> Result<Found, Fault> {
        // Changes after this snapshot only add records that this compaction keeps.
        let snapshot = self.shared.current.load_full();
        let mut found = Found { entries: Vec::new(), read_at: snapshot.revision, next: None };
        let mut read = 0;
        let mut place = Some(snapshot.table.locate(first));
        while let Some(at) = place {
            let slot = snapshot.table.page(at).slot;
            // A delete at the compacted revision itself stays until the next compaction, so its page counts as changed.
            if slot.keys() > 0 && slot.replaced() >= since {
                found.entries.extend(self.shared.index.entries_to_compact(slot, to)?);
                read += 1;
            }
            if found.entries.len() >= KEYS_A_STEP || read == PAGES_AT_ONCE {
                found.next = slot.end.clone();
                break;
            }
            place = snapshot.table.next(at);
        }
        Ok(found)
    }

    /// Deletes the records of these keys that are no longer needed, and stops before commands wait too long. Returns
    /// the numbers of finished keys and of deleted records. A key with a long history may need several calls. The entries
    /// have all changes up to the main revision `read_at`.
    fn compact_keys(
        &self,
        keys: &[(Bytes, Entry)],
        read_at: i64,
        compacted: i64,
    ) -> Result<(usize, usize), Fault> {
        let shared = &self.shared;
        let mut core = shared.core.lock();
        if self.stopped() {
            return Ok((0, 0));
        }
        let started = Instant::now();
        // A step that meets a damaged block drops its batch. So that batch must have no rows of earlier commits.
        if !core.next.is_empty() {
            let page_rows = core.take_batch(&shared.storage);
            core.commit(shared, page_rows, &[])?;
        }
        let mut step = Step { shared, batch: shared.storage.batch(), compacted, freed: 0, records: 0 };
        let mut trimmed = Vec::with_capacity(KEYS_A_STEP);
        let mut rows = Vec::new();
        let mut last_place = None;
        let mut done = 0;
        while done < keys.len().min(KEYS_A_STEP) && step.records < RECORDS_A_STEP.min(self.batch_limit) {
            let (key, read) = &keys[done];
            // The keys ascend, so most are on the page of the one before.
            let is_on =
                |place: &Place| core.table.page(*place).slot.end.as_deref().is_none_or(|end| **key < *end);
            let place = last_place.filter(is_on).unwrap_or_else(|| core.table.locate(key));
            last_place = Some(place);
            let slot = core.table.page(place).slot;
            // The entry was read without the lock. A command that has changed it since then has also raised the newest
            // revision of its page. This worker changes the entry only when it finishes the key.
            let current =
                if slot.newest() <= read_at { Some(read.clone()) } else { shared.index.entry(slot, key)? };
            let freed_before = step.freed;
            let result = match current {
                Some(entry) => step.trim(key, entry)?,
                None => Trimmed::Unchanged,
            };
            if matches!(result, Trimmed::Removed) {
                step.freed += key_cost(key);
            }
            // A step may free a part of a key's history, and leave its index row as it is. So this is no part of a `Change`.
            slot.add_weight(Weight::of_history(freed_before - step.freed));
            let row = match result {
                Trimmed::Unfinished => break,
                Trimmed::Unchanged => None,
                Trimmed::Entry(entry) => {
                    let from = rows.len();
                    entry.encode(&mut rows);
                    step.batch.put(Column::Idx, key, &rows[from..]);
                    Some(Some(from..rows.len()))
                }
                Trimmed::Removed => {
                    step.batch.delete(Column::Idx, key);
                    Some(None)
                }
            };
            trimmed.extend(row.map(|row| (key, place, row)));
            done += 1;
        }
        let changes: Vec<_> = trimmed
            .iter()
            .map(|(key, place, row)| Change {
                key,
                place: *place,
                entry: row.clone().map(|row| &rows[row]),
                main: 0,
                new: false,
                weight: Weight::default(),
            })
            .collect();
        core.in_use -= step.freed;
        let records = step.records;
        core.commit(shared, step.batch, &changes)?;
        // Gives the lock to a waiting thread. Otherwise this thread would lock it again before the other one wakes up.
        MutexGuard::unlock_fair(core);
        self.observer.compaction_step(records, started.elapsed());
        Ok((done, records))
    }
}

/// The deletions in one batch.
struct Step<'a> {
    shared: &'a Shared,
    batch: Batch,
    compacted: i64,
    /// The freed bytes.
    freed: i64,
    /// The number of deleted records.
    records: usize,
}

/// The result of compacting one index entry.
enum Trimmed {
    /// The entry does not change.
    Unchanged,
    /// The entry without the deleted records.
    Entry(Entry),
    /// No record is left: the key is removed from the index.
    Removed,
    /// Not finished: more old records must be deleted first.
    Unfinished,
}

impl Step<'_> {
    /// Deletes the records of an entry that the compaction made unreachable.
    ///
    /// As etcd 3.7, it keeps the newest record at or before the compacted revision, unless that is a delete before the
    /// compacted revision.
    fn trim(&mut self, key: &[u8], mut entry: Entry) -> Result<Trimmed, Fault> {
        let storage = &self.shared.storage;
        let mut marks = Vec::with_capacity(1 + entry.older_len as usize);
        marks.push(entry.mark(key.len()));
        for mark in entry.older() {
            marks.push(mark?);
        }
        let last = match marks.iter().find(|mark| mark.revision.main <= self.compacted) {
            None if entry.spilled => history::find(storage, key, self.compacted)?,
            last => last.copied(),
        };
        let Some(last) = last else { return Ok(Trimmed::Unchanged) };
        let keeps = !last.tombstone || last.revision.main == self.compacted;
        // All records before `end` are deleted.
        let end = Revision { sub: last.revision.sub + i64::from(!keeps), ..last.revision };
        let kept = marks.partition_point(|mark| mark.revision >= end);
        if mutants::on(Mutant::CompactionLosesDelete)
            && kept == 0
            && let [delete, put, ..] = marks[..]
            && !put.tombstone
            && let Some(row) = storage.get(Column::Rev, put.revision.to_key(false).as_ref())?
        {
            let pair = decode_row(row)?;
            self.batch.delete(Column::Rev, delete.revision.to_key(true).as_ref());
            let created = pair.create_revision;
            let version = pair.version;
            let lease = pair.lease;
            let value_len = pair.value.len() as u32;
            let back =
                Entry { modified: put.revision, created, version, lease, value_len, ..Entry::default() };
            return Ok(Trimmed::Entry(back));
        }
        let mut spilled = entry.spilled;
        if spilled {
            // The oldest records go first. After a crash, the worker then still finds the newer record that supersedes
            // the rest.
            let max = RECORDS_A_STEP - self.records;
            let removed = history::remove_before(storage, &mut self.batch, key, end, max)?;
            self.delete(key, &removed.marks);
            if removed.more {
                return Ok(Trimmed::Unfinished);
            }
            spilled = !removed.empty;
        }
        if kept == marks.len() && spilled == entry.spilled {
            return Ok(Trimmed::Unchanged);
        }
        self.delete(key, &marks[kept..]);
        entry.spilled = spilled;
        let Some((_, older)) = marks[..kept].split_first() else { return Ok(Trimmed::Removed) };
        entry.set_older(older);
        Ok(Trimmed::Entry(entry))
    }

    fn delete(&mut self, key: &[u8], marks: &[Mark]) {
        for mark in marks {
            self.batch.delete(Column::Rev, mark.revision.to_key(mark.tombstone).as_ref());
            self.freed += row_cost(key, mark);
        }
        self.records += marks.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::sample::Sample;

    /// A worker without a thread.
    fn worker(sample: &Sample) -> Worker {
        Worker {
            shared: sample.view().shared,
            signal: Arc::default(),
            batch_limit: usize::MAX,
            pause: Duration::ZERO,
            view_timeout: Duration::ZERO,
            observer: Options::new("").observer,
        }
    }

    /// Regression: if the index did not fit its memory, each key was read from the database a second time, under the lock.
    #[test]
    fn a_step_does_not_read_an_unchanged_page_again() {
        let mut sample = Sample::new();
        sample.put(&["a", "b"], 1);
        let to = sample.put(&["a", "b"], 1);
        sample.reopen();
        let worker = worker(&sample);
        let found = worker.find(b"", -1, to).expect("read");
        sample.erase(Column::Idx);
        assert_eq!(worker.compact_keys(&found.entries, found.read_at, to).expect("written"), (2, 2));
    }

    #[test]
    fn a_step_keeps_a_put_that_follows_the_read_of_its_page() {
        let mut sample = Sample::new();
        sample.put(&["a"], 1);
        let to = sample.put(&["a"], 2);
        let worker = worker(&sample);
        let found = worker.find(b"", -1, to).expect("read");
        sample.put(&["a"], 3);
        assert_eq!(worker.compact_keys(&found.entries, found.read_at, to).expect("written"), (1, 1));
        assert_eq!(sample.view().value_len(b"a").expect("read"), Some(3));
    }

    /// Regression: a compaction read each page that had got a new key.
    #[test]
    fn only_a_replaced_record_makes_the_next_compaction_read_its_page() {
        let mut sample = Sample::new();
        sample.put(&["a"], 1);
        let overwritten = sample.put(&["a"], 1);
        let created = sample.put(&["b"], 1);
        let worker = worker(&sample);
        // The first record of `a` is still there, so the result shows whether the page was read.
        let found = |since| worker.find(b"", since, created).expect("read").entries.len();
        assert_eq!([overwritten, created].map(found), [1, 0]);
        sample.mvcc.delete("b".into()).expect("deleted");
        assert_eq!(found(sample.commit()), 1);
    }
}
