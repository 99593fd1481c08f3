//! Moves watchers into sweeps, and out of them.

use std::mem;

use state::Fault;

use super::Table;
use super::delivery::{Delivery, SweepState};
use super::listeners::StreamKey;
use super::open_stream::Sweeping;
use super::sweep::{Cause, Gap, OwnSweep, Step, Sweep};
use super::watcher::State;
use crate::changes::matcher::WatcherKey;
use crate::changes::store::View;
use crate::queue::item::Item;

/// A stream with more lagging watchers than this gets a sweep of its own. In shared sweeps, each of them may read the
/// history separately.
const SHARING_WATCHERS_MAX: usize = if cfg!(test) { 2 } else { 8 };
/// No further own sweep begins while this many are due for a step. Each one reads the history for one stream only. So for
/// many streams at once, shared sweeps are cheaper.
const OWN_SWEEPS_DUE_MAX: usize = if cfg!(test) { 2 } else { 4 };

impl Table {
    /// True if a sweep could begin or continue.
    pub fn needs_sweep(&self) -> bool {
        !self.waiting.is_empty() || !self.own_sweeps.is_empty()
    }

    /// The lowest and the highest position of the waiting watchers.
    pub fn waiting(&self) -> Option<(i64, i64)> {
        Some((*self.waiting.first_key_value()?.0, *self.waiting.last_key_value()?.0))
    }

    /// The lowest position of a waiting watcher from `position` on.
    pub fn waiting_from(&self, position: i64) -> Option<i64> {
        self.waiting.range(position..).next().map(|(position, _)| *position)
    }

    /// Moves the watchers that wait within the next `revisions` of a shared sweep to this sweep.
    pub fn add_waiting(&mut self, sweep: &mut Sweep, revisions: i64) {
        let reached = self.waiting.range(sweep.position..sweep.position + revisions);
        let positions: Vec<i64> = reached.map(|(position, _)| *position).collect();
        for key in positions.iter().flat_map(|position| self.waiting.remove(position)).flatten() {
            if let Some(watcher) = self.watchers.get(key) {
                sweep.add(key, watcher);
            }
        }
    }

    /// Delivers the changes of a step to the watchers of its sweep. Returns the step if the sweep pauses at a full queue.
    pub fn deliver_step(
        &mut self,
        sweep: &mut Sweep,
        mut step: Step,
        view: &dyn View,
        pauses: bool,
    ) -> Result<Option<Step>, Fault> {
        sweep.head = view.revision();
        let state = SweepState { drafts: &mut sweep.drafts, is_last_step: step.end > sweep.head, pauses };
        let mut delivery = Delivery {
            changes: &mut step.changes,
            watchers: &mut sweep.watchers,
            view,
            position: sweep.position,
            sweep: Some(state),
        };
        if !self.deliver(&mut delivery, &mut step.cursor)? {
            return Ok(Some(step));
        }
        sweep.position = step.end;
        Ok(None)
    }

    /// Lets the lagging watchers of a stream catch up. True if there is new work for a sweep.
    pub fn resume(&mut self, stream: StreamKey) -> bool {
        let Some(open) = self.streams.get_mut(stream) else { return false };
        let may_begin = self.own_sweeps.len() < OWN_SWEEPS_DUE_MAX && self.budget.may_reserve();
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
    pub fn wait_for_sweep(&mut self, key: WatcherKey) -> bool {
        let Some(watcher) = self.watchers.get_mut(key) else { return false };
        watcher.state = State::CatchingUp;
        self.waiting.entry(watcher.next).or_default().push(key);
        true
    }

    /// The next own sweep of a stream that is due for a step. The caller must return it after the step.
    pub fn take_own_sweep(&mut self) -> Option<Box<OwnSweep>> {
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
            return Some(Box::new(OwnSweep { stream, sweep, paused: None, events: 0 }));
        }
    }

    /// Takes back a stream's own sweep after a step: it pauses, continues or ends.
    pub fn return_own_sweep(&mut self, mut own: Box<OwnSweep>) {
        let stream = own.stream;
        let Some(open) = self.streams.get_mut(stream) else { return };
        if let Some(step) = &mut own.paused {
            let bytes = || step.changes.memory() + own.sweep.watchers.memory_of_changes();
            step.memory.get_or_insert_with(|| self.budget.reserve(bytes()));
            open.sweeping = Sweeping::Paused(own);
            return;
        }
        // Watchers that began to lag meanwhile need a new sweep. A restart costs time for each watcher of this one. So it restarts
        // only after it has queued as many events as it has watchers. Then restarts never cost more than the events do.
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
    pub fn dissolve(&mut self, sweep: &mut Sweep) {
        sweep.watchers.reset();
        while let Some(watchers) = sweep.watchers.take_some() {
            for key in watchers {
                let Some(watcher) = self.watchers.get_mut(key) else { continue };
                sweep.release(key, watcher);
                let next = watcher.next;
                self.lag(key, next);
            }
        }
    }

    /// Ends a sweep. Its watchers end if they need revisions in the gap, and wait for another sweep otherwise.
    pub fn end_sweep(&mut self, sweep: &mut Sweep, gap: Gap) {
        sweep.watchers.reset();
        while let Some(watchers) = sweep.watchers.take_some() {
            for key in watchers {
                let Some(watcher) = self.watchers.get_mut(key) else { continue };
                sweep.release(key, watcher);
                if watcher.next >= gap.end {
                    self.wait_for_sweep(key);
                    continue;
                }
                let stream = watcher.stream;
                match gap.cause {
                    Cause::Compaction(revision) => self.end_compacted(key, revision),
                    Cause::Damage => {
                        watcher.state = State::Compacted;
                        self.streams[stream].queue.push(Item::Unreadable);
                    }
                }
                self.wake_later(stream);
            }
        }
    }

    /// If a sweep has read everything up to the store's revision, queues the drafts of about `max` watchers, and makes these
    /// watchers synced.
    pub fn join(&mut self, sweep: &mut Sweep, max: usize) {
        let Sweep { position, head, .. } = *sweep;
        // The dispatcher may have passed that revision since. Then the watchers need another sweep. Their drafts are queued anyway,
        // because under steady writes they would otherwise grow until they are full.
        let may_sync = position > self.dispatched;
        if position <= head || !may_sync && sweep.drafts.is_empty() {
            return;
        }
        let mut joined = 0;
        while joined < max || !may_sync {
            let Some(watchers) = sweep.watchers.take_some() else { return sweep.drafts.clear() };
            joined += watchers.len();
            for key in watchers {
                let draft = sweep.drafts.remove(&key);
                let Some(watcher) = self.watchers.get_mut(key) else { continue };
                watcher.next = watcher.next.max(position);
                watcher.floor = watcher.floor.max(head);
                if let Some(draft) = draft {
                    self.finish_draft(key, draft, head);
                }
                match self.watchers[key].state {
                    State::Sending => {}
                    _ if may_sync => self.sync(key),
                    _ => drop(self.wait_for_sweep(key)),
                }
            }
        }
    }
}
