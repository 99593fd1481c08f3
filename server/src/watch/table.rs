//! All watchers and streams of a member, under one mutex.
//!
//! A watcher has a position: it has all changes of its range below this revision, and none from there on. The state of
//! a watcher says which part of the program moves the position:
//!
//! ```text
//!             start ≤ now                 reached the head
//!   create ──────────────► catching up ─────────────────► synced ◄── create (start 0 or > now)
//!                            ▲      │ queue full             │ queue full
//!               queue has    │      ▼                        ▼
//!                 space      └─── lagging ◄──────────────────┘
//! ```
//!
//! A watcher that accepts fragments also waits while its client takes a [`Batch`](super::batch::Batch). Then it catches
//! up again. A watcher in its stream's own sweep does not lag when the queue is full: the sweep pauses.
//!
//! Invariants
//! 1. `dispatched` is the last revision that was offered to the synced watchers. A synced watcher has all changes of
//!    its range up to this revision, or starts later.
//! 2. When a watcher becomes synced, its position is above `dispatched`. It skips the changes below its position that
//!    the dispatcher still offers. So it misses nothing and gets nothing twice, even if the dispatcher is far behind
//!    the store.
//! 3. All responses about a watch are queued under the mutex. So they have the right order: created before events,
//!    events before the progress that covers them.

mod offer;
mod progress;
mod stalled;
mod sweeps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use mutants::Mutant;
use parking_lot::{Mutex, MutexGuard};
use state::{Fault, KeyRange};

use crate::observe::metrics::METRICS;

use super::batch::UnfinishedBatches;
use super::listeners::Listening;
use super::matcher::{Form, Matcher, Seat};
use super::queue::{self, Item, Queue};
use super::request::Origin;
use super::slab::{Key, Slab};
use super::slice::Slice;
use super::store::View;
use super::watcher::{Create, State, Stream, Watcher};
use offer::Offer;

/// The watch id in responses about all watches of a stream, and about refused watches.
pub(super) const NO_WATCH: i64 = -1;

/// The watchers and streams.
pub(super) struct Table {
    watchers: Slab<Watcher>,
    streams: Slab<Stream>,
    synced: Matcher,
    /// The watchers that catch up and do not belong to a sweep yet, by position.
    waiting: BTreeMap<i64, Vec<Key>>,
    /// The streams whose own sweeps are due for a step, in turn.
    own_sweeps: VecDeque<Key>,
    /// The unfinished batches of watchers that belong to a sweep.
    unfinished: UnfinishedBatches,
    dispatched: i64,
    /// Streams whose progress requests wait for the dispatcher, by the revision that they need.
    progress_requests: BTreeMap<i64, Vec<Key>>,
    /// Likewise, watchers that report their progress after a read.
    prompts: BTreeSet<(i64, Key)>,
    /// Streams whose readers must be woken, because their queues have new responses.
    to_wake: Vec<Key>,
    slow: usize,
    /// The counts that are included in the metrics.
    reported: Counts,
    /// A copy of them, for readers that must not wait for the table.
    published: Arc<Mutex<Counts>>,
}

/// The number of streams and watchers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Open streams.
    pub streams: usize,
    /// All watchers.
    pub watchers: usize,
    /// The watchers that are not synced.
    pub slow: usize,
}

impl Table {
    pub(super) fn new(dispatched: i64, published: Arc<Mutex<Counts>>) -> Self {
        Self {
            watchers: Slab::new(),
            streams: Slab::new(),
            synced: Matcher::new(),
            waiting: BTreeMap::new(),
            own_sweeps: VecDeque::new(),
            unfinished: UnfinishedBatches::default(),
            dispatched,
            progress_requests: BTreeMap::new(),
            prompts: BTreeSet::new(),
            to_wake: Vec::new(),
            slow: 0,
            reported: Counts::default(),
            published,
        }
    }

    pub(super) fn counts(&self) -> Counts {
        Counts { streams: self.streams.len(), watchers: self.watchers.len(), slow: self.slow }
    }

    /// Updates the metrics. They are the sum over all tables of the process, so only the difference is added.
    fn update_metrics(&mut self) {
        let (reported, counts) = (self.reported, self.counts());
        if reported == counts {
            return;
        }
        let differ = |now: usize, before: usize| now as i64 - before as i64;
        let metrics = &METRICS.storage;
        metrics.watch_streams.add(differ(counts.streams, reported.streams));
        metrics.watchers.add(differ(counts.watchers, reported.watchers));
        metrics.slow_watchers.add(differ(counts.slow, reported.slow));
        self.reported = counts;
        *self.published.lock() = counts;
    }

    pub(super) fn dispatched(&self) -> i64 {
        self.dispatched
    }

    /// The synced watchers whose ranges contain a key: all of them, or at least `max`.
    pub(super) fn synced_watchers_of(&self, key: &[u8], max: usize) -> impl Iterator<Item = &Watcher> {
        self.synced.watchers_of(key, max).filter_map(|watcher| self.watchers.get(watcher))
    }

    // Requests of a stream.

    pub(super) fn open(&mut self, queue: Arc<Queue>) -> Key {
        let key = self.streams.insert(Stream::new(queue));
        self.update_metrics();
        key
    }

    /// Removes up to `max` watchers of a stream, then the stream. True when the stream is removed.
    pub(super) fn close(&mut self, stream: Key, max: usize) -> bool {
        let Some(open) = self.streams.get(stream) else { return true };
        let ids: Vec<i64> = open.ids.keys().copied().take(max).collect();
        let last = ids.len() == open.ids.len();
        for id in ids {
            self.remove(stream, id);
        }
        if last {
            self.streams.remove(stream);
        }
        self.update_metrics();
        last
    }

    /// Creates a watch or refuses it. True if the watch has to catch up.
    ///
    /// The watch begins at the store's revision `asked_at`, unless later changes are dispatched already.
    pub(super) fn create(
        &mut self,
        stream: Key,
        origin: &Arc<Origin>,
        create: Create,
        asked_at: i64,
    ) -> bool {
        let now = asked_at.max(self.dispatched);
        let Some(open) = self.streams.get_mut(stream) else { return false };
        let empty = match &create.range {
            KeyRange::Span { start, end } => start >= end,
            _ => false,
        };
        let refusal = if empty {
            Some("mvcc: watcher range is empty")
        } else if create.watch_id != 0 && open.ids.contains_key(&create.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream")
        } else {
            None
        };
        if let Some(reason) = refusal {
            open.queue.push(Item::Refused { revision: now, reason: reason.to_owned() });
            return false;
        }
        let id = if create.watch_id != 0 { create.watch_id } else { open.free_id() };
        open.queue.push(Item::Created { id, revision: now });

        let start = match create.start_revision {
            start if mutants::on(Mutant::EagerWatch) => start.min(now + 1),
            start if start <= now && mutants::on(Mutant::SkipPast) => 0,
            start => start,
        };
        let synced = start == 0 || start > now;
        let watcher = Watcher {
            stream,
            id,
            range: create.range,
            form: Form { no_put: create.no_put, no_delete: create.no_delete, prev_kv: create.prev_kv },
            fragment: create.fragment,
            was_synced: false,
            quiet: true,
            listening: None,
            next: if start == 0 { now + 1 } else { start },
            floor: start.max(now),
            counted: false,
            state: State::CatchingUp,
        };
        let (next, floor) = (watcher.next, watcher.floor);
        let key = self.watchers.insert(watcher);
        let open = self.streams.get_mut(stream).expect("looked up above");
        open.ids.insert(id, key);
        open.unsynced += 1;
        self.slow += 1;
        if create.progress_notify {
            open.notified.push(key);
            let watcher = self.watchers.get_mut(key).expect("inserted above");
            watcher.listening = Some(Listening::new(origin, key, &watcher.range, next - 1));
        }
        if synced {
            self.sync(key, next, floor);
        } else {
            self.waiting.entry(next).or_default().push(key);
        }
        self.update_metrics();
        !synced
    }

    /// Ends a watch because its client cancels it. There is no response if the watch does not exist.
    pub(super) fn cancel(&mut self, stream: Key, id: i64, now: i64) {
        if self.remove(stream, id).is_some()
            && let Some(open) = self.streams.get(stream)
        {
            open.queue.push(Item::Canceled { id, revision: now });
        }
        self.update_metrics();
    }

    fn remove(&mut self, stream: Key, id: i64) -> Option<Watcher> {
        let open = self.streams.get_mut(stream)?;
        let key = open.ids.remove(&id)?;
        let mut watcher = self.watchers.remove(key).expect("each id of a stream has a watcher");
        open.remove_floor(&mut watcher);
        self.unfinished.take(key);
        if let State::Synced(seat) = watcher.state {
            self.leave(seat);
        } else {
            open.unsynced -= 1;
            self.slow -= 1;
        }
        let open = self.streams.get_mut(stream).expect("looked up above");
        // At most about half of the entries in these lists may belong to removed watchers.
        if open.notified.len() > 2 * open.ids.len() + 16 {
            open.notified.retain(|key| self.watchers.get(*key).is_some());
        }
        if open.lagging.len() > 2 * open.ids.len() + 16 {
            open.lagging.retain(|key| self.watchers.get(*key).is_some());
        }
        Some(watcher)
    }

    // The dispatcher.

    /// Offers the changes up to `last` to the synced watchers. Returns the number of queued events.
    pub(super) fn dispatch(&mut self, slice: &mut Slice, last: i64, view: &dyn View) -> Result<u64, Fault> {
        if last <= self.dispatched {
            return Ok(0);
        }
        let mut synced = std::mem::replace(&mut self.synced, Matcher::new());
        for at in 0..slice.len() {
            let change = slice.change(at);
            if change.revision > self.dispatched {
                synced.add_change(&change.key, at);
            }
        }
        let position = self.dispatched + 1;
        let result = self.offer(&mut synced, Offer { slice, position, swept: None, view, events: 0 });
        synced.reset();
        self.synced = synced;
        self.dispatched = last;
        self.answer_progress();
        result
    }

    /// The changes up to `last` will not be dispatched. The synced watchers read them from the store.
    pub(super) fn skip(&mut self, last: i64) {
        if last <= self.dispatched {
            return;
        }
        while let Some(watchers) = self.synced.take_some() {
            for key in watchers {
                let watcher =
                    self.watchers.get_mut(key).expect("a watcher leaves its seat before it is removed");
                watcher.next = watcher.next.max(self.dispatched + 1);
                watcher.state = State::CatchingUp;
                self.streams.get_mut(watcher.stream).expect("a stream with watchers exists").unsynced += 1;
                self.slow += 1;
                self.waiting.entry(watcher.next).or_default().push(key);
            }
        }
        self.dispatched = last;
        // Watchers that start after `last` have nothing to read.
        let later = self.waiting.split_off(&(last + 1));
        for key in later.into_values().flatten() {
            if let Some(watcher) = self.watchers.get(key) {
                let (next, floor) = (watcher.next, watcher.floor);
                self.sync(key, next, floor);
            }
        }
        self.answer_progress();
    }

    // Batches.

    /// True if the watcher exists. False if its client has cancelled it.
    pub(super) fn has(&self, key: Key) -> bool {
        self.watchers.get(key).is_some()
    }

    /// The client of a watcher learned that the rest of its batch is compacted.
    pub(super) fn compacted(&mut self, key: Key) {
        if let Some(watcher) = self.watchers.get_mut(key) {
            watcher.state = State::Compacted;
        }
    }

    /// Wakes the queues that got responses, after it has released the mutex.
    pub(super) fn unlock_and_wake(mut table: MutexGuard<'_, Self>) {
        let mut to_wake = Vec::new();
        table.take_queues_to_wake(&mut to_wake);
        drop(table);
        queue::wake(&mut to_wake);
    }

    /// Adds the queues that got responses since the last call to `queues`.
    pub(super) fn take_queues_to_wake(&mut self, queues: &mut Vec<Arc<Queue>>) {
        for stream in self.to_wake.drain(..) {
            if let Some(open) = self.streams.get_mut(stream) {
                open.to_be_woken = false;
                queues.push(open.queue.clone());
            }
        }
        self.update_metrics();
    }

    /// The queues of all streams.
    pub(super) fn queues(&mut self) -> Vec<Arc<Queue>> {
        self.streams.values_mut().map(|open| open.queue.clone()).collect()
    }

    /// Makes a watcher synced.
    fn sync(&mut self, key: Key, next: i64, floor: i64) {
        debug_assert!(next > self.dispatched, "a synced watcher needs no history");
        let watcher = self.watchers.get_mut(key).expect("the caller checked that the watcher exists");
        let open = self.streams.get_mut(watcher.stream).expect("a stream with watchers exists");
        open.remove_floor(watcher);
        watcher.next = next;
        watcher.floor = floor;
        watcher.was_synced = true;
        watcher.state = State::Synced(self.synced.join(&watcher.range, key));
        watcher.counted = floor > self.dispatched;
        if watcher.counted {
            *open.floors.entry(floor).or_default() += 1;
        }
        open.unsynced -= 1;
        self.slow -= 1;
    }

    fn leave(&mut self, seat: Seat) {
        if let Some(moved) = self.synced.leave(seat) {
            self.update_seat(moved, seat);
        }
    }

    fn update_seat(&mut self, moved: Key, seat: Seat) {
        self.watchers.get_mut(moved).expect("a watcher leaves its seat before it is removed").state =
            State::Synced(seat);
    }

    fn wake_later(&mut self, stream: Key) {
        if let Some(open) = self.streams.get_mut(stream)
            && !open.to_be_woken
        {
            open.to_be_woken = true;
            self.to_wake.push(stream);
        }
    }
}
