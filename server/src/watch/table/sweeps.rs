//! Moves watchers into sweeps, and out of them.

use std::mem;

use super::Table;
use crate::watch::queue::Item;
use crate::watch::slab::Key;
use crate::watch::sweep::{Gap, OwnSweep, Sweep};
use crate::watch::watcher::{State, Sweeping};

/// A stream with more lagging watchers than this gets a sweep of its own. In shared sweeps, each of them may read the
/// history separately.
const SHARING_WATCHERS_MAX: usize = if cfg!(test) { 2 } else { 8 };
/// No further own sweep begins while this many are due for a step. Each one reads the history for one stream only. So for
/// many streams at once, shared sweeps are cheaper.
const OWN_SWEEPS_DUE_MAX: usize = if cfg!(test) { 2 } else { 4 };

impl Table {
    /// True if a sweep could begin or continue.
    pub(in crate::watch) fn needs_sweep(&self) -> bool {
        !self.waiting.is_empty() || !self.own_sweeps.is_empty()
    }

    /// The lowest and the highest position of the waiting watchers.
    pub(in crate::watch) fn waiting(&self) -> Option<(i64, i64)> {
        Some((*self.waiting.first_key_value()?.0, *self.waiting.last_key_value()?.0))
    }

    /// The lowest position of a waiting watcher from `position` on.
    pub(in crate::watch) fn waiting_from(&self, position: i64) -> Option<i64> {
        self.waiting.range(position..).next().map(|(position, _)| *position)
    }

    /// Moves the watchers that wait within the next `revisions` of a shared sweep to this sweep.
    pub(in crate::watch) fn add_waiting(&mut self, sweep: &mut Sweep, revisions: i64) {
        let reached = self.waiting.range(sweep.position..sweep.position + revisions);
        let positions: Vec<i64> = reached.map(|(position, _)| *position).collect();
        for key in positions.iter().flat_map(|position| self.waiting.remove(position)).flatten() {
            if let Some(watcher) = self.watchers.get(key) {
                sweep.add(key, watcher);
            }
        }
    }

    /// Lets the lagging watchers of a stream catch up. True if there is new work for a sweep.
    pub(in crate::watch) fn resume(&mut self, stream: Key) -> bool {
        let Some(open) = self.streams.get_mut(stream) else { return false };
        let may_begin = self.own_sweeps.len() < OWN_SWEEPS_DUE_MAX && open.queue.may_reserve();
        if !matches!(open.sweeping, Sweeping::No) || may_begin && open.lagging.len() > SHARING_WATCHERS_MAX {
            let (sweeping, is_new) = match mem::replace(&mut open.sweeping, Sweeping::No) {
                Sweeping::No => (Sweeping::Due(None), true),
                Sweeping::Paused(own) => (Sweeping::Due(Some(own)), true),
                running => (running, false),
            };
            open.sweeping = sweeping;
            self.own_sweeps.extend(is_new.then_some(stream));
            return is_new;
        }
        let lagging = mem::take(&mut open.lagging);
        lagging.into_iter().filter(|key| self.wait_for_sweep(*key)).count() > 0
    }

    /// Lets a watcher wait for a shared sweep. False if the watcher does not exist any more.
    pub(in crate::watch) fn wait_for_sweep(&mut self, key: Key) -> bool {
        let Some(watcher) = self.watchers.get_mut(key) else { return false };
        watcher.state = State::CatchingUp;
        self.waiting.entry(watcher.next).or_default().push(key);
        true
    }

    /// The next own sweep of a stream that is due for a step. The caller must return it after the step.
    pub(in crate::watch) fn take_own_sweep(&mut self) -> Option<Box<OwnSweep>> {
        loop {
            let stream = self.own_sweeps.pop_front()?;
            let Some(open) = self.streams.get_mut(stream) else { continue };
            if let Sweeping::Due(Some(own)) = mem::replace(&mut open.sweeping, Sweeping::Running) {
                return Some(own);
            }
            let lagging = mem::take(&mut open.lagging);
            let oldest = lagging.iter().filter_map(|key| Some(self.watchers.get(*key)?.next)).min();
            let Some(oldest) = oldest else {
                open.sweeping = Sweeping::No;
                continue;
            };
            let mut sweep = Sweep::new(oldest);
            for key in lagging {
                let Some(watcher) = self.watchers.get_mut(key) else { continue };
                watcher.state = State::CatchingUp;
                sweep.add(key, watcher);
            }
            return Some(Box::new(OwnSweep { stream, sweep, rest: None, events: 0 }));
        }
    }

    /// Takes back a stream's own sweep after a step: it pauses, continues or ends.
    pub(in crate::watch) fn return_own_sweep(&mut self, mut own: Box<OwnSweep>) {
        let stream = own.stream;
        let Some(open) = self.streams.get_mut(stream) else { return };
        if let Some(rest) = &mut own.rest {
            let bytes = || rest.found.slice.memory() + own.sweep.watchers.memory_of_changes();
            rest.memory.get_or_insert_with(|| open.queue.reserve(bytes()));
            open.sweeping = Sweeping::Paused(own);
            return;
        }
        // Watchers that began to lag meanwhile get their turn in a new sweep. It takes all watchers again. So this one
        // continues until it has queued an event for each of them, on average.
        let watchers = own.sweep.watchers.len();
        if watchers > 0 && (open.lagging.is_empty() || own.events < watchers as u64) {
            open.sweeping = Sweeping::Due(Some(own));
            self.own_sweeps.push_back(stream);
            return;
        }
        open.sweeping = Sweeping::No;
        self.dissolve(&mut own.sweep);
        self.resume(stream);
    }

    /// Lets all watchers of a sweep lag.
    pub(super) fn dissolve(&mut self, sweep: &mut Sweep) {
        sweep.watchers.reset();
        while let Some(watchers) = sweep.watchers.take_some() {
            for key in watchers {
                if self.has(key) {
                    self.lag(key, sweep.position);
                }
            }
        }
    }

    /// Ends a sweep. Its watchers end if they need revisions in the gap, and wait for another sweep otherwise.
    pub(in crate::watch) fn end_sweep(&mut self, sweep: &mut Sweep, gap: Gap) {
        sweep.watchers.reset();
        while let Some(watchers) = sweep.watchers.take_some() {
            for key in watchers {
                let Some(watcher) = self.watchers.get_mut(key) else { continue };
                let position = self.unfinished.take(key).map_or(sweep.position, |batch| batch.first());
                watcher.next = watcher.next.max(position);
                if watcher.next >= gap.end {
                    self.wait_for_sweep(key);
                    continue;
                }
                watcher.state = State::Compacted;
                let (stream, id) = (watcher.stream, watcher.id);
                let open = self.streams.get(stream).expect("a stream with watchers exists");
                let compacted = Item::Compacted { id, compact_revision: gap.end };
                open.queue.push(if gap.is_damage { Item::Unreadable } else { compacted });
                self.wake_later(stream);
            }
        }
    }

    /// Makes about `max` watchers of a sweep synced, if the sweep has read everything up to `dispatched`. Watchers with
    /// an unfinished batch get it first, when everything up to the sweep's head is read. Returns the number of queued
    /// events.
    pub(in crate::watch) fn join(&mut self, sweep: &mut Sweep, max: usize) -> u64 {
        let Sweep { position, head, .. } = *sweep;
        let (mut joined, mut events) = (0, 0);
        let reached = position > self.dispatched && (position > head || self.unfinished.is_empty());
        while joined < max && reached {
            let Some(watchers) = sweep.watchers.take_some() else { break };
            joined += watchers.len();
            for key in watchers {
                let Some(watcher) = self.watchers.get(key) else { continue };
                let (next, floor) = (watcher.next.max(position), watcher.floor.max(head));
                match self.unfinished.take(key) {
                    Some(batch) => events += self.queue_batch(key, batch, next, head),
                    None => self.sync(key, next, floor),
                }
            }
        }
        events
    }
}
