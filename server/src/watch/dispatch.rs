//! The thread `watch`: gives applied changes to the watchers that are up to date. It also serves the deferred requests of
//! streams, before all changes that were published after them.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use state::{Block, Fault};
use tokio::sync::Notify;

use super::request::Deferred;
use super::slice::{Change, Slice};
use super::{Shared, previous, queue};
use crate::base::shutdown::fatal;
use crate::base::threads;

/// How many bytes and revisions are offered to the watchers at once. Small enough to keep responses small and the mutex
/// free, large enough that a burst of changes wakes a stream once and not for every revision.
const SLICE_BYTES_MAX: usize = 64 << 10;
const SLICE_REVISIONS_MAX: i64 = 256;
/// The most slices whose previous records are read together.
const RUN_SLICES_MAX: usize = 32;
/// A previous record is read ahead if one of this many watchers of its key needs it. Asking all could take long.
const WATCHERS_ASKED_MAX: usize = 32;

/// Applied changes and deferred requests that wait for the dispatcher.
pub(super) struct Inbox {
    inner: Mutex<Inner>,
    filled: Notify,
    /// The number of deferred requests that are not served yet, even if the dispatcher has taken them.
    unserved: AtomicUsize,
}

struct Inner {
    blocks: Vec<Block>,
    bytes: usize,
    /// The bytes of the largest group of blocks that were put together.
    largest: usize,
    /// Each stream limits the number of its requests.
    requests: Vec<Deferred>,
    /// The last revision that was put into the inbox.
    head: i64,
    /// Blocks up to this revision were dropped. Watchers have to read them from the store.
    skipped: i64,
    /// The number of open streams. Without streams, no blocks are kept.
    streams: usize,
    /// The dispatcher waits for `filled`.
    idle: bool,
    ended: bool,
}

/// The content of the inbox, as the dispatcher takes it.
struct Taken {
    requests: Vec<Deferred>,
    skipped: i64,
    blocks: Vec<Block>,
}

impl Inbox {
    pub(super) fn new(head: i64) -> Self {
        let inner = Inner {
            blocks: Vec::new(),
            bytes: 0,
            largest: 0,
            requests: Vec::new(),
            head,
            skipped: head,
            streams: 0,
            idle: false,
            ended: false,
        };
        Self { inner: Mutex::new(inner), filled: Notify::new(), unserved: AtomicUsize::new(0) }
    }

    /// Adds blocks. Drops all blocks if they are too big together, or if no stream is open.
    ///
    /// The largest group of blocks does not count. It says nothing about the speed of the dispatcher, its memory is in use
    /// already, and dropping it would make all watchers catch up.
    pub(super) fn put(&self, mut blocks: Vec<Block>, bytes_max: usize) {
        let Some(last) = blocks.last() else { return };
        let mut inner = self.inner.lock();
        inner.head = last.revision;
        if inner.streams == 0 {
            inner.skip();
            return;
        }
        let bytes = blocks.iter().flat_map(|block| &block.events).map(|e| e.key.len() + e.kv.len()).sum();
        inner.largest = inner.largest.max(bytes);
        inner.bytes += bytes;
        if inner.bytes - inner.largest > bytes_max {
            inner.skip();
        } else {
            inner.blocks.append(&mut blocks);
        }
        self.notify(&mut inner);
    }

    /// Adds a request. False if the hub has ended: then nobody serves it.
    pub(super) fn defer(&self, request: Deferred) -> bool {
        let mut inner = self.inner.lock();
        if inner.ended {
            return false;
        }
        self.unserved.fetch_add(1, Ordering::Relaxed);
        inner.requests.push(request);
        self.notify(&mut inner);
        true
    }

    pub(super) fn has_unserved_requests(&self) -> bool {
        self.unserved.load(Ordering::Acquire) > 0
    }

    pub(super) fn take_requests(&self) -> Vec<Deferred> {
        std::mem::take(&mut self.inner.lock().requests)
    }

    /// The store was replaced and is now at revision `head`. The missing changes are only in the new store, so the
    /// waiting blocks are dropped.
    pub(super) fn replaced(&self, head: i64) {
        let mut inner = self.inner.lock();
        inner.head = inner.head.max(head);
        inner.skip();
        self.notify(&mut inner);
    }

    /// Counts a new stream. The caller creates watchers only after this call. So all changes that their views do not
    /// show are kept.
    pub(super) fn open(&self) {
        let mut inner = self.inner.lock();
        inner.streams += 1;
        if inner.streams == 1 {
            // The dispatcher must learn which revisions were skipped without streams.
            self.notify(&mut inner);
        }
    }

    pub(super) fn close(&self) {
        let mut inner = self.inner.lock();
        inner.streams -= 1;
        if inner.streams == 0 {
            inner.skip();
        }
    }

    pub(super) fn end(&self) {
        let mut inner = self.inner.lock();
        inner.ended = true;
        self.notify(&mut inner);
    }

    fn notify(&self, inner: &mut Inner) {
        if std::mem::take(&mut inner.idle) {
            self.filled.notify_one();
        }
    }

    /// Takes the content without waiting.
    #[cfg(test)]
    fn take(&self) -> Taken {
        self.inner.lock().take()
    }

    /// Waits for requests, or for revisions above `dispatched`. None when the hub ends.
    async fn wait(&self, dispatched: i64) -> Option<Taken> {
        loop {
            {
                let mut inner = self.inner.lock();
                if inner.ended {
                    return None;
                }
                if inner.head > dispatched && inner.streams > 0 || !inner.requests.is_empty() {
                    return Some(inner.take());
                }
                inner.idle = true;
            }
            self.filled.notified().await;
        }
    }
}

impl Inner {
    fn skip(&mut self) {
        self.blocks = Vec::new();
        (self.bytes, self.largest) = (0, 0);
        self.skipped = self.head;
    }

    fn take(&mut self) -> Taken {
        (self.bytes, self.largest) = (0, 0);
        let requests = std::mem::take(&mut self.requests);
        Taken { requests, skipped: self.skipped, blocks: std::mem::take(&mut self.blocks) }
    }
}

/// Slices that follow each other without a gap, each with its revisions.
struct Run {
    slices: Vec<(Slice, RangeInclusive<i64>)>,
    changes: usize,
    last: i64,
}

impl Run {
    fn after(last: i64) -> Self {
        Self { slices: Vec::new(), changes: 0, last }
    }

    fn push(&mut self, block: Block) {
        let open = self.slices.pop_if(|(slice, revisions)| !is_full(slice, revisions));
        let (mut slice, first) =
            open.map_or((Slice::default(), block.revision), |(slice, revisions)| (slice, *revisions.start()));
        (self.changes, self.last) = (self.changes + block.events.len(), block.revision);
        slice.push_block(block);
        self.slices.push((slice, first..=self.last));
    }

    fn is_full(&self) -> bool {
        self.slices.last().is_some_and(|(slice, revisions)| is_full(slice, revisions))
            && (self.slices.len() >= RUN_SLICES_MAX || self.changes >= previous::CHANGES_MAX / 2)
    }
}

fn is_full(slice: &Slice, revisions: &RangeInclusive<i64>) -> bool {
    slice.bytes() >= SLICE_BYTES_MAX || revisions.end() - revisions.start() + 1 >= SLICE_REVISIONS_MAX
}

/// The worker behind the thread `watch`.
pub(super) struct Dispatcher {
    shared: Arc<Shared>,
    dispatched: i64,
}

impl Dispatcher {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let dispatched = shared.table.lock().dispatched();
        Self { shared, dispatched }
    }

    /// Runs until the hub ends.
    pub(super) async fn run(mut self) {
        while let Some(taken) = self.shared.inbox.wait(self.dispatched).await {
            threads::simulated_delay().await;
            if let Err(fault) = self.dispatch(taken) {
                fatal(&fault);
            }
        }
    }

    /// Dispatches the content of the inbox, without waiting.
    #[cfg(test)]
    pub(super) fn step(&mut self) -> Result<(), Fault> {
        let taken = self.shared.inbox.take();
        self.dispatch(taken)
    }

    fn dispatch(&mut self, taken: Taken) -> Result<(), Fault> {
        serve(&self.shared, taken.requests);
        // The apply thread may have dispatched revisions itself.
        self.dispatched = self.shared.table.lock().dispatched();
        if taken.skipped > self.dispatched {
            self.skip(taken.skipped);
        }
        let mut run = Run::after(self.dispatched);
        for block in taken.blocks {
            if block.revision > run.last + 1 {
                // Blocks are missing. Watchers have to read them from the store.
                self.flush(&mut run)?;
                run.last = block.revision - 1;
                self.skip(run.last);
            }
            if block.revision > run.last {
                run.push(block);
            }
            if run.is_full() {
                self.flush(&mut run)?;
            }
        }
        self.flush(&mut run)
    }

    fn flush(&mut self, run: &mut Run) -> Result<(), Fault> {
        let mut slices = std::mem::replace(run, Run::after(run.last)).slices;
        self.read_previous(slices.iter_mut().flat_map(|(slice, _)| slice.lacking_previous()))?;
        for (mut slice, revisions) in slices {
            self.offer(&mut slice, *revisions.end())?;
            if is_full(&slice, &revisions) {
                serve(&self.shared, self.shared.inbox.take_requests());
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

    fn offer(&mut self, slice: &mut Slice, last: i64) -> Result<(), Fault> {
        let view = self.shared.store.view();
        let mut to_wake = Vec::new();
        let events = {
            let mut table = self.shared.table.lock();
            let events = table.dispatch(slice, last, &*view)?;
            table.take_queues_to_wake(&mut to_wake);
            events
        };
        self.dispatched = last;
        queue::wake(&mut to_wake);
        self.shared.sent(events);
        Ok(())
    }

    fn skip(&mut self, last: i64) {
        let mut to_wake = Vec::new();
        {
            let mut table = self.shared.table.lock();
            table.skip(last);
            table.take_queues_to_wake(&mut to_wake);
        }
        self.dispatched = last;
        self.shared.behind.notify_one();
        queue::wake(&mut to_wake);
    }
}

/// Serves deferred requests, and wakes their streams.
pub(super) fn serve(shared: &Shared, requests: Vec<Deferred>) {
    if requests.is_empty() {
        return;
    }
    let mut to_wake = Vec::with_capacity(requests.len());
    let mut table = shared.table.lock();
    for Deferred { origin, request } in requests {
        request.serve(&origin, shared, &mut table);
        origin.queue.deferred_served();
        to_wake.push(origin.queue.clone());
    }
    let served = to_wake.len();
    table.take_queues_to_wake(&mut to_wake);
    shared.inbox.unserved.fetch_sub(served, Ordering::Release);
    drop(table);
    queue::wake(&mut to_wake);
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    /// Without open streams, changes are skipped, and once the dispatcher did not learn of them. Then a progress
    /// request was answered only after the next change.
    #[tokio::test]
    async fn the_first_stream_wakes_the_dispatcher() {
        let inbox = Inbox::new(1);
        let mut waiting = Box::pin(inbox.wait(1));
        assert!(poll!(&mut waiting).is_pending());
        inbox.put(vec![Block { revision: 2, events: Vec::new() }], usize::MAX);
        assert!(poll!(&mut waiting).is_pending());
        inbox.open();
        let taken = waiting.await.expect("the inbox has not ended");
        assert_eq!((taken.skipped, taken.blocks.len()), (2, 0));
    }
}
