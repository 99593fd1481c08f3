//! Responses whose events are read only when the client takes them. Until then, only their positions need memory.
//!
//! A watcher that catches up and accepts fragments gets such a batch. As in etcd, its response has up to 1,000 revisions,
//! however big they are. Any watcher gets a batch for a long response while the queues are overdrawn. Without fragments,
//! each read ends after a whole revision, and is a response of its own.

use std::collections::{HashMap, VecDeque};
use std::ops::ControlFlow;

use bytes::BytesMut;
use state::{Fault, Revision};

use super::slab::Key;
use super::slice::{Slice, key_of};
use super::store::{Record, Store, View};
use super::sweep::REVISIONS_PER_RESPONSE_MAX;
use super::watcher::Watcher;

/// Runs that the unfinished batches of all watchers may have together. At this limit, batches end early.
const UNFINISHED_RUNS_MAX: usize = if cfg!(test) { 30 } else { 1 << 20 };
/// The usual size of the events of one read, in bytes.
const READ_BYTES: usize = if cfg!(test) { 300 } else { 256 << 10 };

/// A response whose events are read when the client takes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    watcher: Key,
    prev_kv: bool,
    fragment: bool,
    separate: bool,
    /// The records that still have to be read.
    runs: VecDeque<Run>,
    /// The revision of the last record that was read.
    last_read: i64,
    revisions: usize,
    events: u32,
    event_bytes: usize,
}

/// Records of one revision that follow each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    first: Revision,
    last_sub: i64,
}

impl Run {
    fn contains(self, record: Revision) -> bool {
        record.main == self.first.main && (self.first.sub..=self.last_sub).contains(&record.sub)
    }
}

impl Batch {
    pub(super) fn new(key: Key, watcher: &Watcher, batch: UnfinishedBatch) -> Self {
        let UnfinishedBatch { runs, events, event_bytes, counted: revisions, .. } = batch;
        let (prev_kv, fragment) = (watcher.form.prev_kv, watcher.fragment);
        let separate = !fragment && watcher.separates(events);
        Self { watcher: key, prev_kv, fragment, separate, runs, last_read: 0, revisions, events, event_bytes }
    }

    pub(super) fn watcher(&self) -> Key {
        self.watcher
    }

    /// The number of events when the sweep read the history.
    pub fn events(&self) -> u32 {
        self.events
    }

    /// The memory that the batch needs, in bytes, including the events of one read.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.runs.capacity() * size_of::<Run>() + self.event_bytes.min(READ_BYTES)
    }

    /// True if the client accepts a response in fragments.
    pub fn allows_fragments(&self) -> bool {
        self.fragment
    }

    /// True if each revision must be a response of its own.
    pub fn is_separate(&self) -> bool {
        self.separate
    }

    /// The revision of the first event that is not read yet.
    pub fn unread(&self) -> Option<i64> {
        self.runs.front().map(|run| run.first.main)
    }

    /// The revision of the last event that was read.
    pub fn last_read(&self) -> i64 {
        self.last_read
    }

    /// True if the events have previous records, whose size is unknown until they are read.
    pub fn has_previous(&self) -> bool {
        self.prev_kv
    }

    /// An estimate of the memory for one [`Batch::read`] with this limit, in bytes.
    pub fn read_bytes(&self, limit: usize) -> usize {
        let bytes = self.event_bytes.min(limit).max(self.event_bytes / self.revisions.max(1));
        if self.prev_kv { limit.max(2 * bytes) } else { bytes }
    }

    /// True if all events have been read.
    pub fn is_read(&self) -> bool {
        self.runs.is_empty()
    }

    /// Appends events until `events` has this many bytes or the batch is read. Without fragments, it also completes the
    /// last revision. Returns the compact revision if some of the events may be compacted.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn read(
        &mut self,
        store: &dyn Store,
        events: &mut BytesMut,
        bytes: usize,
    ) -> Result<Option<i64>, Fault> {
        let Some(first) = self.unread() else { return Ok(None) };
        let view = store.view();
        while self.runs.front().is_some_and(|run| self.goes_on(events, bytes, run.first)) {
            self.scan(&*view, events, bytes)?;
        }
        // Checked after the read, because a compaction also deletes records that older views show.
        let compacted = store.view().compacted();
        Ok((compacted > first).then_some(compacted))
    }

    /// True if a read that has these events must also take the record at `next`.
    fn goes_on(&self, events: &[u8], bytes: usize, next: Revision) -> bool {
        events.len() < bytes || !self.fragment && next.main == self.last_read
    }

    /// Appends the events of the next run, and of further runs that follow it in the store without a gap. Stops when
    /// `events` has this many bytes.
    fn scan(&mut self, view: &dyn View, events: &mut BytesMut, bytes: usize) -> Result<(), Fault> {
        let Some(mut run) = self.runs.pop_front() else { return Ok(()) };
        let (from, mut slice, mut result) = (run.first, Slice::default(), Ok(()));
        let mut visit = |record: Record| {
            if !run.contains(record.revision) {
                let Some(next) = self.runs.front().filter(|next| next.contains(record.revision)) else {
                    return ControlFlow::Break(());
                };
                run = *next;
                self.runs.pop_front();
            }
            if !self.goes_on(events, bytes, record.revision) {
                self.runs.push_front(Run { first: record.revision, ..run });
                return ControlFlow::Break(());
            }
            self.last_read = record.revision.main;
            slice.clear();
            result = key_of(&record.kv).and_then(|key| {
                slice.push_record(key, record);
                slice.encoded(0, self.prev_kv, view).map(|event| events.extend_from_slice(event))
            });
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        view.scan(from, &mut visit)?;
        result
    }
}

/// The unfinished batch of one watcher: the records that a sweep has found so far.
#[derive(Default)]
pub(super) struct UnfinishedBatch {
    /// The number of revisions with changes in the watcher's range. As in etcd, revisions count even if the filters of
    /// the watcher remove all their changes.
    counted: usize,
    /// The last counted revision.
    last: i64,
    /// The changes that the watcher wants.
    runs: VecDeque<Run>,
    events: u32,
    event_bytes: usize,
}

impl UnfinishedBatch {
    /// The first revision with changes that the watcher wants.
    pub(super) fn first(&self) -> i64 {
        self.runs.front().expect("a batch without changes is dropped").first.main
    }

    /// The last revision with changes in the watcher's range.
    pub(super) fn last(&self) -> i64 {
        self.last
    }
}

/// The unfinished batches of all watchers.
#[derive(Default)]
pub(super) struct UnfinishedBatches {
    batches: HashMap<Key, UnfinishedBatch>,
    runs: usize,
}

impl UnfinishedBatches {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(super) fn has(&self, watcher: Key) -> bool {
        self.batches.contains_key(&watcher)
    }

    /// Adds changes to a watcher's batch: the revision of each change, and its bytes if the watcher wants it. When the
    /// batch is full, returns the first revision of the next one.
    pub(super) fn add(
        &mut self,
        watcher: Key,
        changes: impl Iterator<Item = (Revision, Option<usize>)>,
    ) -> Option<i64> {
        let batch = self.batches.entry(watcher).or_default();
        for (revision, wanted) in changes {
            if revision.main > batch.last {
                if batch.counted >= REVISIONS_PER_RESPONSE_MAX || self.runs >= UNFINISHED_RUNS_MAX {
                    if !batch.runs.is_empty() {
                        return Some(revision.main);
                    }
                    batch.counted = 0;
                }
                batch.counted += 1;
                batch.last = revision.main;
            }
            let Some(bytes) = wanted else { continue };
            batch.events += 1;
            batch.event_bytes += bytes;
            match batch.runs.back_mut() {
                Some(run) if run.contains(Revision { sub: revision.sub - 1, ..revision }) => {
                    run.last_sub += 1
                }
                _ => {
                    batch.runs.push_back(Run { first: revision, last_sub: revision.sub });
                    self.runs += 1;
                }
            }
        }
        None
    }

    /// Removes a watcher's batch and returns it; none if it has no changes.
    pub(super) fn take(&mut self, watcher: Key) -> Option<UnfinishedBatch> {
        let batch = self.batches.remove(&watcher)?;
        self.runs -= batch.runs.len();
        Some(batch).filter(|batch| !batch.runs.is_empty())
    }
}
