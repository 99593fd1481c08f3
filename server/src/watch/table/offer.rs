//! Puts the changes of a slice into the queues of the streams.

use state::Fault;

use super::Table;
use crate::watch::batch::{Batch, UnfinishedBatch};
use crate::watch::matcher::{Body, Cursor, Matcher};
use crate::watch::queue::Item;
use crate::watch::slab::Key;
use crate::watch::slice::Slice;
use crate::watch::store::View;
use crate::watch::sweep::{Found, OwnSweep, Rest, Sweep};
use crate::watch::watcher::State;

/// While the queues are overdrawn, a response is made at once only if it needs at most this many bytes for each watcher.
const EAGER_BYTES_MAX: usize = if cfg!(test) { 150 } else { 16 << 10 };

/// Changes that are offered to the watchers of a matcher.
pub(super) struct Offer<'a> {
    pub(super) slice: &'a mut Slice,
    /// All changes below this revision were offered before.
    pub(super) position: i64,
    /// Set if a sweep read the changes from the history.
    pub(super) swept: Option<Swept>,
    pub(super) view: &'a dyn View,
    /// The number of events queued so far.
    pub(super) events: u64,
}

impl<'a> Offer<'a> {
    /// The view's revision becomes the head of the sweep.
    fn of_sweep(sweep: &mut Sweep, found: &'a mut Found, view: &'a dyn View) -> Self {
        sweep.head = view.revision();
        let swept = Some(Swept { head: sweep.head, all: found.position > sweep.head });
        Self { slice: &mut found.slice, position: sweep.position, swept, view, events: 0 }
    }
}

/// The progress of a sweep.
#[derive(Clone, Copy)]
pub(super) struct Swept {
    /// The store's revision.
    pub(super) head: i64,
    /// True if the sweep has read everything up to `head`.
    pub(super) all: bool,
}

impl Table {
    /// Offers the changes that a shared sweep has read to its watchers. Returns the number of queued events.
    pub(in crate::watch) fn offer_history(
        &mut self,
        sweep: &mut Sweep,
        mut found: Found,
        view: &dyn View,
    ) -> Result<u64, Fault> {
        let offer = Offer::of_sweep(sweep, &mut found, view);
        let events = self.offer(&mut sweep.watchers, offer)?;
        sweep.watchers.reset();
        sweep.position = found.position;
        Ok(events)
    }

    /// Offers the changes that a stream's own sweep has read to its watchers. If the queue is full, the sweep keeps the
    /// rest. Returns the number of queued events.
    pub(in crate::watch) fn offer_until_full(
        &mut self,
        own: &mut OwnSweep,
        mut rest: Rest,
        view: &dyn View,
    ) -> Result<u64, Fault> {
        let mut offer = Offer::of_sweep(&mut own.sweep, &mut rest.found, view);
        let (matcher, cursor) = (&mut own.sweep.watchers, &mut rest.cursor);
        let mut has_space = true;
        while has_space && cursor.matched < matcher.matched() {
            while has_space && cursor.watcher < matcher.watchers(cursor.matched) {
                let (key, _) = matcher.watcher(cursor.matched, cursor.watcher);
                has_space = !self.has(key) || self.queue_events(key, matcher, cursor.matched, &mut offer)?;
                cursor.watcher += usize::from(has_space);
            }
            // Otherwise the sweep would keep all responses of the slice until the client has taken the last one.
            matcher.forget_bodies(cursor.matched, offer.slice);
            if has_space {
                *cursor = Cursor { matched: cursor.matched + 1, watcher: 0 };
            }
        }
        let events = offer.events;
        own.events += events;
        if has_space {
            matcher.reset();
            own.sweep.position = rest.found.position;
        } else {
            own.rest = Some(rest);
        }
        Ok(events)
    }

    /// Offers the slice to all watchers whose ranges match a change. If the queue of a watcher is full, the watcher
    /// lags and leaves the matcher. Returns the number of queued events.
    pub(super) fn offer(&mut self, matcher: &mut Matcher, mut offer: Offer<'_>) -> Result<u64, Fault> {
        let swept = offer.swept;
        for matched in 0..matcher.matched() {
            for at in (0..matcher.watchers(matched)).rev() {
                let (key, seat) = matcher.watcher(matched, at);
                if self.watchers.get(key).is_none() {
                    // Cancelled while it belonged to a sweep.
                    matcher.leave(seat);
                    continue;
                }
                let still_joined = match swept {
                    _ if self.lacks_memory(key, matcher, matched, &offer) => {
                        self.postpone(key, matcher, matched, &mut offer);
                        false
                    }
                    Some(swept) if self.needs_batch(key, matcher, matched, &mut offer)? => {
                        self.add_to_batch(key, matcher, matched, &mut offer, swept.head)
                    }
                    _ if self.queue_events(key, matcher, matched, &mut offer)? => true,
                    _ => {
                        self.lag(key, offer.position);
                        false
                    }
                };
                if !still_joined
                    && let Some(moved) = matcher.leave(seat)
                    && swept.is_none()
                {
                    self.update_seat(moved, seat);
                }
            }
        }
        Ok(offer.events)
    }

    /// True if the queues are overdrawn, and the watcher's response would need much more memory.
    fn lacks_memory(&self, key: Key, matcher: &Matcher, matched: usize, offer: &Offer<'_>) -> bool {
        let watcher = self.watchers.get(key).expect("the caller checked that the watcher exists");
        let open = self.streams.get(watcher.stream).expect("a stream with watchers exists");
        open.queue.is_overdrawn()
            && !self.unfinished.has(key)
            && matcher.body_share(matched, watcher.form, watcher.next, offer.slice) > EAGER_BYTES_MAX
    }

    /// Queues the changes for a watcher as a batch. So they need memory only when the client takes them. The watcher
    /// must leave the matcher.
    fn postpone(&mut self, key: Key, matcher: &Matcher, matched: usize, offer: &mut Offer<'_>) {
        let watcher = self.watchers.get(key).expect("the caller checked that the watcher exists");
        let changes = matcher.changes(matched, watcher.form, watcher.next, offer.slice);
        let next = self.unfinished.add(key, changes);
        let batch = self.unfinished.take(key).expect("changes that need memory have events");
        let (next, head) =
            (next.unwrap_or(batch.last() + 1), offer.swept.map_or(batch.last(), |swept| swept.head));
        offer.events += self.queue_batch(key, batch, next, head);
    }

    /// True if the watcher's next response has more changes than those in the slice.
    fn needs_batch(
        &self,
        key: Key,
        matcher: &mut Matcher,
        matched: usize,
        offer: &mut Offer<'_>,
    ) -> Result<bool, Fault> {
        let watcher = self.watchers.get(key).expect("the caller checked that the watcher exists");
        if !watcher.fragment || self.unfinished.has(key) || !offer.swept.is_some_and(|swept| swept.all) {
            return Ok(watcher.fragment);
        }
        let open = self.streams.get(watcher.stream).expect("a stream with watchers exists");
        if !open.queue.accepts_events() {
            return Ok(false);
        }
        match matcher.body(matched, watcher.form, watcher.next, offer.slice, offer.view) {
            Err(fault) if fault.is_bad_block() => Ok(false),
            body => Ok(body?.is_some_and(|body| body.more)),
        }
    }

    /// Adds the changes for a watcher to its unfinished batch. Queues the batch when it is full. False if the watcher
    /// has left the sweep.
    fn add_to_batch(
        &mut self,
        key: Key,
        matcher: &Matcher,
        matched: usize,
        offer: &mut Offer<'_>,
        head: i64,
    ) -> bool {
        let watcher = self.watchers.get(key).expect("the caller checked that the watcher exists");
        let open = self.streams.get(watcher.stream).expect("a stream with watchers exists");
        if !self.unfinished.has(key) && !open.queue.accepts_events() {
            self.lag(key, offer.position);
            return false;
        }
        let changes = matcher.changes(matched, watcher.form, watcher.next, offer.slice);
        let Some(next) = self.unfinished.add(key, changes) else { return true };
        let unfinished = self.unfinished.take(key).expect("a full response has events");
        offer.events += self.queue_batch(key, unfinished, next, head);
        false
    }

    /// Queues a batch for a watcher that leaves its matcher. The watcher continues from `next` when the client has
    /// taken the batch. Returns the number of queued events.
    pub(super) fn queue_batch(&mut self, key: Key, unfinished: UnfinishedBatch, next: i64, head: i64) -> u64 {
        let watcher = self.watchers.get_mut(key).expect("the caller checked that the watcher exists");
        let (stream, id, first) = (watcher.stream, watcher.id, unfinished.first());
        let open = self.streams.get_mut(stream).expect("a stream with watchers exists");
        if !open.queue.accepts_events() {
            self.lag(key, first);
            return 0;
        }
        if matches!(watcher.state, State::Synced(_)) {
            open.unsynced += 1;
            self.slow += 1;
        }
        open.remove_floor(watcher);
        let batch = Box::new(Batch::new(key, watcher, unfinished));
        let events = u64::from(batch.events());
        open.queue.push(Item::Batch { id, revision: head.min(next - 1), batch });
        watcher.quiet = false;
        watcher.next = next;
        watcher.floor = watcher.floor.max(head);
        watcher.state = State::Sending;
        self.wake_later(stream);
        events
    }

    /// Queues the changes for a watcher. False if the queue is full before the watcher has all of them.
    fn queue_events(
        &mut self,
        key: Key,
        matcher: &mut Matcher,
        matched: usize,
        offer: &mut Offer<'_>,
    ) -> Result<bool, Fault> {
        let watcher = self.watchers.get_mut(key).expect("the caller checked that the watcher exists");
        let (stream, id, fragment) = (watcher.stream, watcher.id, watcher.fragment);
        let open = self.streams.get(stream).expect("a stream with watchers exists");
        let given_before = offer.events;
        let has_space = loop {
            // A response is made only if the queue has space for it.
            if !matcher.has_body(matched, watcher.form, watcher.next, offer.slice)
                && !open.queue.accepts_events()
            {
                let mut changes = matcher.changes(matched, watcher.form, watcher.next, offer.slice);
                break changes.all(|(_, wanted)| wanted.is_none());
            }
            let body = match matcher.body(matched, watcher.form, watcher.next, offer.slice, offer.view) {
                Err(fault) if fault.is_bad_block() => {
                    open.queue.push(Item::Unreadable);
                    self.wake_later(stream);
                    return Ok(true);
                }
                body => body?,
            };
            let Some(Body { events, count, first, revision: last, more }) = body else { break true };
            let revision = offer.swept.filter(|swept| swept.all && !more).map_or(last, |swept| swept.head);
            let separate = watcher.separates(count);
            if !open.queue.offer(|| Item::Events { id, revision, first, separate, fragment, count, events }) {
                break false;
            }
            watcher.quiet = false;
            watcher.next = last + 1;
            watcher.mark_told(last);
            offer.events += u64::from(count);
            if !more {
                break true;
            }
        };
        if offer.events > given_before {
            self.wake_later(stream);
        }
        Ok(has_space)
    }

    /// Lets a watcher wait until the queue of its stream has space. All changes below `position` were offered to it.
    pub(super) fn lag(&mut self, key: Key, position: i64) {
        let watcher = self.watchers.get_mut(key).expect("the caller checked that the watcher exists");
        let open = self.streams.get_mut(watcher.stream).expect("a stream with watchers exists");
        watcher.next = watcher.next.max(position);
        if matches!(watcher.state, State::Synced(_)) {
            open.unsynced += 1;
            self.slow += 1;
        }
        watcher.state = State::Lagging;
        open.lagging.push(key);
    }
}
