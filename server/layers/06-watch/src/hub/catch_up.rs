//! The thread `watch-catchup`: reads the history for the watchers that are behind.
//!
//! A shared sweep reads the store in order, from a start revision to the newest, for all watchers whose positions it
//! reaches. One starts at the oldest position, another at the newest. A watcher that is much nearer to the end than the
//! sweep behind it gets a shortcut. So a watcher that is slightly behind does not wait for those that are far behind.
//! The steps of the shared sweeps alternate with those of the streams' own sweeps.
//!
//! The store is read, and keys are matched, without the mutex. The mutex is held only while the changes are put into
//! queues.

use std::cmp::Reverse;
use std::sync::Arc;

use base::shutdown::fatal;
use base::threads;
use state::Fault;

use super::shared::Shared;
use crate::changes::store::View;
use crate::changes::uncompacted;
use crate::table::Table;
use crate::table::sweep::{Cause, Gap, REVISIONS_PER_STEP, Step, Sweep};

/// About how many watchers become synced in one step, because the mutex is held meanwhile.
const JOINS_PER_STEP: usize = if cfg!(test) { 2 } else { 4096 };
/// The shared sweeps that are no shortcuts.
const FULL_SWEEPS_MAX: usize = 2;
const SHORTCUTS_MAX: usize = 6;
/// A shortcut is this many times shorter than the rest of the sweep behind it. So shortcuts add few reads.
const SHORTCUT_FACTOR: i64 = 4;
/// A sweep with fewer revisions left needs no shortcut.
const SHORTCUT_FROM: i64 = 16;

/// The worker behind the thread `watch-catchup`.
pub struct CatchUp {
    shared: Arc<Shared>,
    sweeps: Vec<SharedSweep>,
    turn: usize,
}

struct SharedSweep {
    sweep: Sweep,
    start: Start,
}

/// The watcher at whose position a shared sweep has started.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    /// This sweep reaches all waiting watchers.
    Oldest,
    Newest,
    Shortcut,
}

impl CatchUp {
    pub fn new(shared: Arc<Shared>) -> Self {
        Self { shared, sweeps: Vec::new(), turn: 0 }
    }

    /// Runs until the hub ends.
    pub async fn run(mut self) {
        while self.wait().await {
            threads::simulated_delay().await;
            if let Err(fault) = self.step() {
                fatal(&fault);
            }
        }
    }

    /// Waits until a watcher has to catch up. False when the hub ends.
    async fn wait(&self) -> bool {
        while !self.shared.ended() && self.sweeps.is_empty() && !self.shared.table.lock().needs_sweep() {
            self.shared.behind.notified().await;
        }
        !self.shared.ended()
    }

    /// Does one step of a shared sweep, and one of a stream's own sweep. False if no watcher can catch up.
    pub fn step(&mut self) -> Result<bool, Fault> {
        Ok(self.step_shared()? | self.step_own()?)
    }

    fn step_shared(&mut self) -> Result<bool, Fault> {
        self.add_waiting();
        if self.sweeps.is_empty() {
            return Ok(false);
        }
        self.turn = (self.turn + 1) % self.sweeps.len();
        let sweep = &mut self.sweeps[self.turn].sweep;
        // Created after `add_waiting`, so that it shows all revisions that the watchers' clients have seen in headers.
        let view = uncompacted::view(&*self.shared.store);
        let read = sweep.read(&*view, &self.shared.options);
        let mut table = self.shared.table.lock();
        advance(&self.shared, &mut table, sweep, read, &*view, false)?;
        self.shared.finish_delivery(table);
        self.sweeps.retain(|shared| shared.sweep.watchers.len() > 0);
        Ok(true)
    }

    fn step_own(&self) -> Result<bool, Fault> {
        let Some(mut own) = self.shared.table.lock().take_own_sweep() else { return Ok(false) };
        let view = uncompacted::view(&*self.shared.store);
        let read = match own.paused.take() {
            None => own.sweep.read(&*view, &self.shared.options),
            paused => Ok(paused),
        };
        let mut table = self.shared.table.lock();
        own.paused = advance(&self.shared, &mut table, &mut own.sweep, read, &*view, true)?;
        own.events += table.queued_events();
        table.return_own_sweep(own);
        self.shared.finish_delivery(table);
        Ok(true)
    }

    /// Moves waiting watchers to the nearest sweeps that are about to reach them. Starts sweeps for the remaining ones.
    fn add_waiting(&mut self) {
        let head = self.shared.store.view().revision();
        let sweeps = &mut self.sweeps;
        let mut table = self.shared.table.lock();
        sweeps.sort_by_key(|shared| Reverse(shared.sweep.position));
        sweeps.iter_mut().for_each(|shared| shared.add_waiting(&mut table, head));
        let count = |start| sweeps.iter().filter(|shared| shared.start == start).count();
        let [oldest, newest, shortcuts] = [Start::Oldest, Start::Newest, Start::Shortcut].map(count);
        let full = table.waiting().filter(|_| oldest + newest < FULL_SWEEPS_MAX);
        let full = full
            .map(|(first, last)| if oldest == 0 { (first, Start::Oldest) } else { (last, Start::Newest) });
        let near =
            sweeps.last().filter(|_| shortcuts < SHORTCUTS_MAX).and_then(|far| far.shortcut_from(head));
        let shortcut =
            near.and_then(|near| table.waiting_from(near)).map(|position| (position, Start::Shortcut));
        if let Some((position, start)) = shortcut.or(full) {
            let mut shared = SharedSweep { sweep: Sweep::new(position), start };
            shared.add_waiting(&mut table, head);
            sweeps.push(shared);
        }
    }
}

/// Delivers the step that a sweep has read, or ends the sweep. Returns the step if the sweep pauses at a full queue.
fn advance(
    shared: &Shared,
    table: &mut Table,
    sweep: &mut Sweep,
    read: Result<Option<Step>, Fault>,
    view: &dyn View,
    pauses: bool,
) -> Result<Option<Step>, Fault> {
    let (step, gap) = match read {
        Err(fault) if fault.is_bad_block() => (None, Gap { end: view.revision() + 1, cause: Cause::Damage }),
        // A compaction since the read also ends the sweep: the previous records of its changes may be gone.
        read => {
            let newest = uncompacted::view(&*shared.store);
            (read?, Gap { end: newest.readable_from(), cause: Cause::Compaction(newest.compacted()) })
        }
    };
    if gap.end > sweep.position {
        table.end_sweep(sweep, gap);
        return Ok(None);
    }
    let paused = match step {
        Some(step) => table.deliver_step(sweep, step, view, pauses)?,
        None => None,
    };
    if paused.is_none() {
        table.join(sweep, JOINS_PER_STEP);
    }
    Ok(paused)
}

impl SharedSweep {
    /// The revision from which a watcher should not wait for this sweep.
    fn shortcut_from(&self, head: i64) -> Option<i64> {
        let left = head - self.sweep.position;
        (left >= SHORTCUT_FROM).then(|| head - left / SHORTCUT_FACTOR)
    }

    fn add_waiting(&mut self, table: &mut Table, head: i64) {
        let near = self.shortcut_from(head).unwrap_or(i64::MAX);
        let revisions = REVISIONS_PER_STEP.min(near - self.sweep.position);
        table.add_waiting(&mut self.sweep, revisions);
    }
}
