//! The thread `watch`: gives applied changes to the watchers that are up to date. It also serves the deferred requests of
//! streams, before all changes that were published after them.

use std::mem;
use std::ops::RangeInclusive;
use std::sync::Arc;

use base::shutdown::fatal;
use base::threads;
use state::{Block, Fault};

use super::inbox::Taken;
use super::shared::Shared;
use crate::changes::{Change, Changes, previous};
use crate::table::Table;

/// How many bytes and revisions are delivered at once. Small enough to keep responses small and the mutex free, large
/// enough that a burst of changes wakes a stream once and not for every revision.
const DELIVERY_BYTES_MAX: usize = 64 << 10;
const DELIVERY_REVISIONS_MAX: i64 = 256;
/// The most deliveries whose previous records are read together.
const PREPARED_MAX: usize = 32;
/// A previous record is read ahead if one of this many watchers of its key needs it. Asking all could take long.
const WATCHERS_ASKED_MAX: usize = 32;

/// The worker behind the thread `watch`.
pub struct Dispatcher {
    shared: Arc<Shared>,
    /// The last revision that is delivered or prepared.
    last: i64,
    /// The changes of the next deliveries, each with their revisions.
    prepared: Vec<(Changes, RangeInclusive<i64>)>,
}

impl Dispatcher {
    pub fn new(shared: Arc<Shared>) -> Self {
        let last = shared.table.lock().dispatched();
        Self { shared, last, prepared: Vec::new() }
    }

    /// Runs until the hub ends.
    pub async fn run(mut self) {
        while let Some(taken) = self.shared.inbox.wait(self.last).await {
            threads::simulated_delay().await;
            if let Err(fault) = self.dispatch(taken) {
                fatal(&fault);
            }
        }
    }

    /// Dispatches the content of the inbox, without waiting.
    #[cfg(test)]
    pub fn step(&mut self) -> Result<(), Fault> {
        let taken = self.shared.inbox.take();
        self.dispatch(taken)
    }

    fn dispatch(&mut self, taken: Taken) -> Result<(), Fault> {
        self.shared.serve_deferred(taken.requests);
        // The apply thread may have dispatched revisions itself.
        self.last = self.shared.table.lock().dispatched();
        if taken.skipped > self.last {
            self.skip(taken.skipped, taken.is_replaced);
        }
        for block in taken.blocks {
            if block.revision > self.last + 1 {
                // Blocks are missing. Watchers have to read them from the store.
                self.deliver()?;
                self.skip(block.revision - 1, false);
            }
            if block.revision > self.last {
                self.prepare(block);
            }
            if self.has_prepared_enough() {
                self.deliver()?;
            }
        }
        self.deliver()
    }

    fn prepare(&mut self, block: Block) {
        self.last = block.revision;
        let (mut changes, first) =
            match self.prepared.pop_if(|(changes, revisions)| !is_full(changes, revisions)) {
                Some((changes, revisions)) => (changes, *revisions.start()),
                None => (Changes::default(), block.revision),
            };
        changes.push_block(block);
        self.prepared.push((changes, first..=self.last));
    }

    fn has_prepared_enough(&self) -> bool {
        let count = || self.prepared.iter().map(|(changes, _)| changes.len()).sum::<usize>();
        self.prepared.last().is_some_and(|(changes, revisions)| is_full(changes, revisions))
            && (self.prepared.len() >= PREPARED_MAX || count() >= previous::CHANGES_MAX / 2)
    }

    fn deliver(&mut self) -> Result<(), Fault> {
        let mut prepared = mem::take(&mut self.prepared);
        self.read_previous(prepared.iter_mut().flat_map(|(changes, _)| changes.lacking_previous()))?;
        for (mut changes, revisions) in prepared {
            let view = self.shared.store.view();
            let mut table = self.shared.table.lock();
            table.dispatch(&mut changes, *revisions.end(), &*view)?;
            self.shared.finish_delivery(table);
            if is_full(&changes, &revisions) {
                self.shared.serve_deferred(self.shared.inbox.take_requests());
            }
        }
        Ok(())
    }

    /// Reads the previous records that synced watchers will need.
    fn read_previous<'a>(&self, changes: impl Iterator<Item = &'a mut Change>) -> Result<(), Fault> {
        let mut changes = Vec::from_iter(changes.take(previous::CHANGES_MAX));
        if changes.is_empty() {
            return Ok(());
        }
        let table = self.shared.table.lock();
        changes.retain(|change| {
            let watchers = table.synced_watchers_of(&change.key, WATCHERS_ASKED_MAX);
            watchers.take(WATCHERS_ASKED_MAX).any(|watcher| watcher.form.prev_kv)
        });
        drop(table);
        previous::read(changes, &*self.shared.store.view(), self.shared.options.previous_bytes_max())
    }

    fn skip(&mut self, last: i64, is_replaced: bool) {
        let mut table = self.shared.table.lock();
        table.skip(last, is_replaced);
        Table::unlock_and_wake(table);
        self.last = last;
        self.shared.behind.notify_one();
    }
}

fn is_full(changes: &Changes, revisions: &RangeInclusive<i64>) -> bool {
    changes.bytes() >= DELIVERY_BYTES_MAX || revisions.end() - revisions.start() + 1 >= DELIVERY_REVISIONS_MAX
}
