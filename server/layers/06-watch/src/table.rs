//! All watchers and streams of a member, under one mutex.
//!
//! A watcher has a position: it has all changes of its range below this revision, and none from there on. The state of
//! a watcher says which part of the program moves the position. [`crate::watch`] has a picture of the states.
//!
//! Invariants
//! 1. `dispatched` is the last revision that was delivered to the synced watchers. A synced watcher has all changes of
//!    its range up to this revision, or starts later.
//! 2. When a watcher becomes synced, its position is above `dispatched`. It skips the changes below its position that
//!    the dispatcher still delivers. So it misses nothing and gets nothing twice, even if the dispatcher is far behind
//!    the store.
//! 3. All responses about a watch are queued under the mutex. So they have the right order: created before events,
//!    events before the progress that covers them.

mod delivery;
mod draft;
mod history;
pub mod listeners;
mod open_stream;
mod progress;
mod stalled;
pub mod sweep;
mod sweeps;
pub mod watcher;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

use delivery::Delivery;
use listeners::{Listening, Origin, StreamKey};
use mutants::Mutant;
use observe::metrics::METRICS;
use open_stream::OpenStream;
use parking_lot::{Mutex, MutexGuard};
use slotmap::SlotMap;
use state::{Fault, KeyRange};
use sweep::Cursor;
use watcher::{AskedAt, Create, State, Watcher};

use super::changes::Changes;
use super::changes::budget::Budget;
use super::changes::matcher::{Form, Matcher, WatcherKey};
use super::changes::store::View;
use super::queue::item::Item;
use super::queue::{self, Queue};

/// The watch id in responses about all watches of a stream, and about refused watches.
pub const NO_WATCH: i64 = -1;

/// The watchers and streams.
pub struct Table {
    watchers: SlotMap<WatcherKey, Watcher>,
    streams: SlotMap<StreamKey, OpenStream>,
    synced: Matcher,
    /// The watchers that catch up and do not belong to a sweep yet, by position.
    waiting: BTreeMap<i64, Vec<WatcherKey>>,
    /// The streams whose own sweeps are due for a step, in turn.
    own_sweeps: VecDeque<StreamKey>,
    budget: Arc<Budget>,
    /// The number of events that were queued while the mutex was held.
    queued_events: u64,
    dispatched: i64,
    /// Streams whose progress requests wait for the dispatcher, by the revision that they need.
    progress_requests: BTreeMap<i64, Vec<StreamKey>>,
    /// Watchers whose connection has read a key. Each reports its progress when the revision of that read is dispatched.
    prompts: BTreeSet<(i64, WatcherKey)>,
    /// Streams whose readers must be woken, because their queues have new responses.
    to_wake: Vec<StreamKey>,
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
    pub fn new(dispatched: i64, budget: Arc<Budget>, published: Arc<Mutex<Counts>>) -> Self {
        Self {
            watchers: SlotMap::with_key(),
            streams: SlotMap::with_key(),
            synced: Matcher::new(),
            waiting: BTreeMap::new(),
            own_sweeps: VecDeque::new(),
            budget,
            queued_events: 0,
            dispatched,
            progress_requests: BTreeMap::new(),
            prompts: BTreeSet::new(),
            to_wake: Vec::new(),
            slow: 0,
            reported: Counts::default(),
            published,
        }
    }

    pub fn counts(&self) -> Counts {
        Counts { streams: self.streams.len(), watchers: self.watchers.len(), slow: self.slow }
    }

    /// Updates the metrics. They are the sum over all tables of the process, so only the difference is added.
    fn update_metrics(&mut self) {
        let reported = self.reported;
        let counts = self.counts();
        if reported == counts {
            return;
        }
        debug_assert!(counts.slow <= counts.watchers, "each slow watcher exists");
        let differ = |now: usize, before: usize| now as i64 - before as i64;
        let metrics = &METRICS.storage;
        metrics.watch_streams.add(differ(counts.streams, reported.streams));
        metrics.watchers.add(differ(counts.watchers, reported.watchers));
        metrics.slow_watchers.add(differ(counts.slow, reported.slow));
        self.reported = counts;
        *self.published.lock() = counts;
    }

    pub fn dispatched(&self) -> i64 {
        self.dispatched
    }

    /// The synced watchers whose ranges contain a key: all of them, or at least `max`.
    pub fn synced_watchers_of(&self, key: &[u8], max: usize) -> impl Iterator<Item = &Watcher> {
        self.synced.watchers_of(key, max).filter_map(|watcher| self.watchers.get(watcher))
    }

    /// True if a live watcher may need events below this revision, and `counts` returns true for its queue.
    pub fn has_live_watcher_before(&self, revision: i64, counts: impl Fn(&Queue) -> bool) -> bool {
        if !self.watchers.is_empty() && self.dispatched + 1 < revision {
            return true;
        }
        let streams = self.streams.values().filter(|open| open.unsynced > 0 && counts(&open.queue));
        let mut watchers = streams.flat_map(|open| open.ids.values()).map(|key| &self.watchers[*key]);
        watchers.any(|watcher| watcher.is_live() && watcher.is_behind(revision))
    }

    // Requests of a stream.

    pub fn open(&mut self, queue: Arc<Queue>) -> StreamKey {
        let key = self.streams.insert(OpenStream::new(queue));
        self.update_metrics();
        key
    }

    /// Removes up to `max` watchers of a stream, then the stream. True when the stream is removed.
    pub fn close(&mut self, stream: StreamKey, max: usize) -> bool {
        let Some(open) = self.streams.get(stream) else { return true };
        let ids: Vec<i64> = open.ids.keys().copied().take(max).collect();
        let last = ids.len() == open.ids.len();
        for id in ids {
            self.remove(stream, id);
        }
        if last {
            debug_assert_eq!(
                self.streams[stream].unsynced, 0,
                "a stream counts each watcher that is not synced"
            );
            self.streams.remove(stream);
        }
        self.update_metrics();
        last
    }

    /// Creates a watch or refuses it. True if the watch has to catch up.
    ///
    /// The watch begins at the store's revision in `asked_at`, unless later changes are dispatched already.
    pub fn create(
        &mut self,
        stream: StreamKey,
        origin: &Arc<Origin>,
        create: Create,
        asked_at: AskedAt,
    ) -> bool {
        let now = asked_at.revision.max(self.dispatched);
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
            live_from: create.small_responses.then_some(0),
            lacked_memory: false,
            has_large_responses: false,
            quiet: true,
            listening: None,
            next: if start == 0 { now + 1 } else { start },
            floor: start.max(now),
            counted: false,
            state: State::CatchingUp,
        };
        let next = watcher.next;
        let key = self.watchers.insert(watcher);
        let open = &mut self.streams[stream];
        open.ids.insert(id, key);
        open.unsynced += 1;
        self.slow += 1;
        if create.progress_notify {
            open.notified.push(key);
            let watcher = &mut self.watchers[key];
            watcher.listening = Some(Listening::new(origin, key, &watcher.range, next - 1));
        }
        if synced {
            self.sync(key);
        } else if next < asked_at.compacted {
            // A sweep might still find these events, which are kept for other watchers.
            self.end_compacted(key, asked_at.compacted);
        } else {
            self.waiting.entry(next).or_default().push(key);
        }
        self.update_metrics();
        self.watchers[key].state == State::CatchingUp
    }

    /// Ends a watch because its client cancels it. There is no response if the watch does not exist.
    pub fn cancel(&mut self, stream: StreamKey, id: i64, now: i64) {
        if self.remove(stream, id).is_some()
            && let Some(open) = self.streams.get(stream)
        {
            open.queue.push(Item::Canceled { id, revision: now });
        }
        self.update_metrics();
    }

    fn remove(&mut self, stream: StreamKey, id: i64) -> Option<Watcher> {
        let open = self.streams.get_mut(stream)?;
        let key = open.ids.remove(&id)?;
        let mut watcher = self.watchers.remove(key).expect("each id of a stream has a watcher");
        open.remove_floor(&mut watcher);
        if let State::Synced(seat) = watcher.state {
            if let Some(moved) = self.synced.leave(seat) {
                self.watchers[moved].state = State::Synced(seat);
            }
        } else {
            open.unsynced -= 1;
            self.slow -= 1;
        }
        let open = &mut self.streams[stream];
        // At most about half of the entries in these lists may belong to removed watchers.
        if open.notified.len() > 2 * open.ids.len() + 16 {
            open.notified.retain(|key| self.watchers.contains_key(*key));
        }
        if open.lagging.len() > 2 * open.ids.len() + 16 {
            open.lagging.retain(|key| self.watchers.contains_key(*key));
        }
        Some(watcher)
    }

    // The dispatcher.

    /// Delivers the changes up to `last` to the synced watchers.
    pub fn dispatch(&mut self, changes: &mut Changes, last: i64, view: &dyn View) -> Result<(), Fault> {
        if last <= self.dispatched {
            return Ok(());
        }
        let mut synced = mem::replace(&mut self.synced, Matcher::new());
        for at in 0..changes.len() {
            let change = changes.change(at);
            if change.revision > self.dispatched {
                synced.add_change(&change.key, at);
            }
        }
        let position = self.dispatched + 1;
        let mut delivery = Delivery { changes, watchers: &mut synced, view, position, sweep: None };
        let result = self.deliver(&mut delivery, &mut Cursor::default());
        self.synced = synced;
        result?;
        self.dispatched = last;
        self.answer_progress();
        Ok(())
    }

    /// The changes up to `last` will not be dispatched. The synced watchers read them from the store.
    ///
    /// If the store was replaced, the watchers would catch up in etcd too. So they get etcd's responses again.
    pub fn skip(&mut self, last: i64, is_replaced: bool) {
        if last <= self.dispatched {
            return;
        }
        // Watchers that start after `last` have nothing to read. But a watcher that waits already stays with the sweeps:
        // its client may have seen a later revision in a header than the dispatcher would send next.
        let mut later = Vec::new();
        while let Some(watchers) = self.synced.take_some() {
            for key in watchers {
                let watcher = &mut self.watchers[key];
                watcher.next = watcher.next.max(self.dispatched + 1);
                watcher.live_from.take_if(|from| is_replaced && *from > 0);
                let starts_later = watcher.next > last;
                self.unsync(key, State::CatchingUp);
                if starts_later {
                    later.push(key);
                } else {
                    self.wait_for_sweep(key);
                }
            }
        }
        self.dispatched = last;
        for key in later {
            self.sync(key);
        }
        self.answer_progress();
    }

    // Postponed responses.

    /// True if the watcher exists. False if its client has cancelled it.
    pub fn has(&self, key: WatcherKey) -> bool {
        self.watchers.contains_key(key)
    }

    /// The client of a watcher learned that the rest of its postponed response is compacted.
    pub fn compacted(&mut self, key: WatcherKey) {
        if let Some(watcher) = self.watchers.get_mut(key) {
            watcher.state = State::Compacted;
        }
    }

    /// Wakes the queues that got responses, after it has released the mutex.
    pub fn unlock_and_wake(mut table: MutexGuard<'_, Self>) {
        let mut to_wake = Vec::new();
        for stream in mem::take(&mut table.to_wake) {
            if let Some(open) = table.streams.get_mut(stream) {
                open.to_be_woken = false;
                to_wake.push(open.queue.clone());
            }
        }
        table.update_metrics();
        METRICS.storage.events.inc_by(mem::take(&mut table.queued_events));
        drop(table);
        queue::wake(&mut to_wake);
    }

    /// The number of events that were queued since the mutex was taken.
    pub fn queued_events(&self) -> u64 {
        self.queued_events
    }

    /// The queues of all streams.
    pub fn queues(&mut self) -> Vec<Arc<Queue>> {
        self.streams.values_mut().map(|open| open.queue.clone()).collect()
    }

    /// Ends a watcher that is not synced, because it needs compacted revisions.
    fn end_compacted(&mut self, key: WatcherKey, compact_revision: i64) {
        let watcher = &mut self.watchers[key];
        watcher.state = State::Compacted;
        self.streams[watcher.stream].queue.push(Item::Compacted { id: watcher.id, compact_revision });
    }

    /// Makes a watcher synced.
    fn sync(&mut self, key: WatcherKey) {
        let watcher = &mut self.watchers[key];
        debug_assert!(watcher.next > self.dispatched, "a synced watcher needs no history");
        debug_assert!(!watcher.counted, "only the floor of a synced watcher is counted");
        debug_assert!(!matches!(watcher.state, State::Synced(_)), "a watcher is in the matcher only once");
        let open = &mut self.streams[watcher.stream];
        watcher.live_from.get_or_insert(watcher.next);
        watcher.state = State::Synced(self.synced.join(&watcher.range, key));
        watcher.counted = watcher.floor > self.dispatched;
        if watcher.counted {
            *open.floors.entry(watcher.floor).or_default() += 1;
        }
        open.unsynced -= 1;
        self.slow -= 1;
    }

    /// Gives a watcher a state other than synced. The caller removes it from the matcher of the synced watchers.
    fn unsync(&mut self, key: WatcherKey, state: State) {
        let watcher = &mut self.watchers[key];
        let open = &mut self.streams[watcher.stream];
        open.remove_floor(watcher);
        if matches!(watcher.state, State::Synced(_)) {
            open.unsynced += 1;
            self.slow += 1;
        }
        watcher.state = state;
    }

    /// Lets [`Table::unlock_and_wake`] wake this stream.
    fn wake_later(&mut self, stream: StreamKey) {
        if let Some(open) = self.streams.get_mut(stream)
            && !open.to_be_woken
        {
            open.to_be_woken = true;
            self.to_wake.push(stream);
        }
    }
}
