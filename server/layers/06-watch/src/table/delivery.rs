//! Gives changes to the watchers of a matcher. A live watcher gets its events here, any other one in `history`.

use std::collections::HashMap;

use state::Fault;

use super::Table;
use super::draft::Draft;
use super::sweep::Cursor;
use super::watcher::State;
use crate::changes::Changes;
use crate::changes::matcher::{Body, Matcher, WatcherKey};
use crate::changes::store::View;
use crate::queue::item::Item;
use crate::queue::postponed::{Positions, Postponed};

/// While the budget is overdrawn, a response is made at once only if it needs at most this many bytes for each watcher.
const EAGER_BYTES_MAX: usize = if cfg!(test) { 150 } else { 16 << 10 };

/// Changes on their way to the watchers of a matcher.
pub struct Delivery<'a> {
    pub changes: &'a mut Changes,
    pub watchers: &'a mut Matcher,
    pub view: &'a dyn View,
    /// All changes below this revision were delivered before.
    pub position: i64,
    /// Set if a sweep has read the changes.
    pub sweep: Option<SweepState<'a>>,
}

/// The part of a sweep that a delivery needs.
pub struct SweepState<'a> {
    pub drafts: &'a mut HashMap<WatcherKey, Draft>,
    /// True if the changes reach the store's revision.
    pub is_last_step: bool,
    /// True if the delivery stops at a full queue. Otherwise the watcher lags.
    pub pauses: bool,
}

/// The result of a delivery to one watcher.
pub(super) enum Outcome {
    /// The watcher has the changes.
    Served,
    /// The watcher's queue is full. The watcher has no draft.
    QueueFull,
    /// The watcher has another state now, and must leave the matcher.
    Left,
}

impl Delivery<'_> {
    fn is_last_step(&self) -> bool {
        self.sweep.as_ref().is_some_and(|sweep| sweep.is_last_step)
    }
}

impl Table {
    /// Delivers the changes to the watchers from the cursor on. False if the delivery pauses at a full queue.
    pub fn deliver(&mut self, delivery: &mut Delivery<'_>, cursor: &mut Cursor) -> Result<bool, Fault> {
        let pauses = delivery.sweep.as_ref().is_some_and(|sweep| sweep.pauses);
        while cursor.matched < delivery.watchers.matched() {
            let is_done = self.deliver_to_range(delivery, cursor, pauses)?;
            if pauses {
                // Otherwise a paused sweep would keep all bodies of the step until the client has taken the last one.
                delivery.watchers.forget_bodies(cursor.matched, delivery.changes);
            }
            if !is_done {
                return Ok(false);
            }
            *cursor = Cursor { matched: cursor.matched + 1, served: 0 };
        }
        delivery.watchers.reset();
        Ok(true)
    }

    fn deliver_to_range(
        &mut self,
        delivery: &mut Delivery<'_>,
        cursor: &mut Cursor,
        pauses: bool,
    ) -> Result<bool, Fault> {
        // From the last watcher to the first. So the watcher that moves to the seat of a leaving one is served already.
        while let Some(at) = delivery.watchers.watchers(cursor.matched).checked_sub(cursor.served + 1) {
            let (key, seat) = delivery.watchers.watcher(cursor.matched, at);
            match self.deliver_to(key, cursor.matched, delivery)? {
                Outcome::Served => {
                    cursor.served += 1;
                    continue;
                }
                Outcome::QueueFull if pauses => return Ok(false),
                Outcome::QueueFull => self.lag(key, delivery.position),
                Outcome::Left => {}
            }
            let moved = delivery.watchers.leave(seat);
            // Only a synced watcher knows its seat.
            if let (Some(moved), None) = (moved, &delivery.sweep) {
                self.watchers[moved].state = State::Synced(seat);
            }
        }
        Ok(true)
    }

    fn deliver_to(
        &mut self,
        key: WatcherKey,
        matched: usize,
        delivery: &mut Delivery<'_>,
    ) -> Result<Outcome, Fault> {
        let Some(watcher) = self.watchers.get(key) else {
            // It was cancelled while it belonged to a sweep.
            if let Some(sweep) = &mut delivery.sweep {
                sweep.drafts.remove(&key);
            }
            return Ok(Outcome::Left);
        };
        let stream = watcher.stream;
        let outcome = if !watcher.is_live() {
            self.deliver_history(key, matched, delivery)
        } else if self.lacks_memory(key, matched, delivery) {
            Ok(self.postpone(key, matched, delivery))
        } else {
            self.queue_events(key, matched, delivery)
        };
        match outcome {
            Err(fault) if fault.is_bad_block() => {
                self.streams[stream].queue.push(Item::Unreadable);
                self.wake_later(stream);
                Ok(Outcome::Served)
            }
            outcome => outcome,
        }
    }

    /// True if the budget is overdrawn, and the watcher's response would need much more memory.
    pub(super) fn lacks_memory(&self, key: WatcherKey, matched: usize, delivery: &Delivery<'_>) -> bool {
        self.budget.is_overdrawn()
            && delivery.watchers.body_share(self.watchers[key].wanted(matched), delivery.changes)
                > EAGER_BYTES_MAX
    }

    /// The outcome for a watcher whose queue is full. It need not wait if its filters remove all events.
    pub(super) fn at_full_queue(&self, key: WatcherKey, matched: usize, delivery: &Delivery<'_>) -> Outcome {
        let mut positions = delivery.watchers.positions(self.watchers[key].wanted(matched), delivery.changes);
        if positions.any(|(_, bytes)| bytes.is_some()) { Outcome::QueueFull } else { Outcome::Served }
    }

    /// Queues the changes for a watcher, in small responses.
    pub(super) fn queue_events(
        &mut self,
        key: WatcherKey,
        matched: usize,
        delivery: &mut Delivery<'_>,
    ) -> Result<Outcome, Fault> {
        loop {
            let watcher = &mut self.watchers[key];
            let queue = &self.streams[watcher.stream].queue;
            let wanted = watcher.wanted(matched);
            // A body is made only if the queue has space for it.
            if !delivery.watchers.has_body(wanted, delivery.changes) && !queue.accepts_events() {
                return Ok(self.at_full_queue(key, matched, delivery));
            }
            let body = delivery.watchers.body(wanted, delivery.changes, delivery.view, None)?;
            let Some(Body { events, count, first, last, more, .. }) = body else {
                return Ok(Outcome::Served);
            };
            debug_assert!(first >= watcher.next, "a watcher gets no change below its position");
            let revision = if delivery.is_last_step() && !more { delivery.view.revision() } else { last };
            let id = watcher.id;
            let fragment = watcher.fragment;
            let separate = watcher.separates(count);
            if !queue.offer(|| Item::Events { id, revision, first, separate, fragment, count, events }) {
                return Ok(Outcome::QueueFull);
            }
            watcher.next = last + 1;
            watcher.mark_told(last);
            self.count_queued(key, count);
            if !more {
                return Ok(Outcome::Served);
            }
        }
    }

    /// Queues the positions of the changes for a live watcher. So they need memory only when the client takes them.
    fn postpone(&mut self, key: WatcherKey, matched: usize, delivery: &Delivery<'_>) -> Outcome {
        let watcher = &self.watchers[key];
        if !self.streams[watcher.stream].queue.accepts_events() {
            return Outcome::QueueFull;
        }
        let mut positions = Positions::default();
        let rest = positions.add(delivery.watchers.positions(watcher.wanted(matched), delivery.changes));
        debug_assert!(
            positions.first().is_none_or(|first| first >= watcher.next),
            "a watcher gets no change below its position"
        );
        let next = rest.unwrap_or(positions.last() + 1);
        self.queue_postponed(key, positions, next, next - 1);
        Outcome::Left
    }

    /// Queues a postponed response with `revision` in its header. The watcher must leave its matcher. It continues from
    /// `next` when the client has taken the response: a compaction may end the watch first.
    pub(super) fn queue_postponed(
        &mut self,
        key: WatcherKey,
        positions: Positions,
        next: i64,
        revision: i64,
    ) {
        let count = positions.events();
        let division = self.watchers[key].division(count);
        self.unsync(key, State::Sending);
        let watcher = &mut self.watchers[key];
        let response =
            Box::new(Postponed::new(key, watcher.range.clone(), watcher.form, division, positions));
        self.streams[watcher.stream].queue.push(Item::Postponed { id: watcher.id, revision, response });
        watcher.next = next;
        watcher.floor = watcher.floor.max(revision);
        watcher.lacked_memory = false;
        self.count_queued(key, count);
    }

    /// Records that a response with this many events was queued.
    pub(super) fn count_queued(&mut self, key: WatcherKey, events: u32) {
        let watcher = &mut self.watchers[key];
        watcher.quiet = false;
        self.queued_events += u64::from(events);
        let stream = watcher.stream;
        self.wake_later(stream);
    }

    /// Lets a watcher wait until the queue of its stream has space. All changes below `position` were delivered to it.
    pub(super) fn lag(&mut self, key: WatcherKey, position: i64) {
        self.unsync(key, State::Lagging);
        let watcher = &mut self.watchers[key];
        watcher.next = watcher.next.max(position);
        self.streams[watcher.stream].lagging.push(key);
    }
}
