//! The thread `watch`: gives applied changes to the watchers that are up to date.

use std::sync::Arc;

use parking_lot::Mutex;
use state::{Block, Fault};
use tokio::sync::Notify;

use super::slice::Slice;
use super::{Shared, queue};
use crate::shutdown::fatal;
use crate::threads;

/// How many bytes and revisions are offered to the watchers at once. Small enough to keep responses small and the mutex
/// free, large enough that a burst of changes wakes a stream once and not for every revision.
const SLICE_BYTES_MAX: usize = 64 << 10;
const SLICE_REVISIONS_MAX: i64 = 256;

/// Applied changes that wait for the dispatcher.
pub(super) struct Inbox {
    inner: Mutex<Inner>,
    filled: Notify,
}

struct Inner {
    blocks: Vec<Block>,
    bytes: usize,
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
    skipped: i64,
    blocks: Vec<Block>,
}

impl Inbox {
    pub(super) fn new(head: i64) -> Self {
        let inner = Inner {
            blocks: Vec::new(),
            bytes: 0,
            head,
            skipped: head,
            streams: 0,
            idle: false,
            ended: false,
        };
        Self { inner: Mutex::new(inner), filled: Notify::new() }
    }

    /// Adds blocks. Drops all blocks if they are too big together, or if no stream is open.
    pub(super) fn put(&self, mut blocks: Vec<Block>, bytes_max: usize) {
        let Some(last) = blocks.last() else { return };
        let mut inner = self.inner.lock();
        inner.head = last.revision;
        if inner.streams == 0 {
            inner.skip();
            return;
        }
        inner.bytes +=
            blocks.iter().flat_map(|block| &block.events).map(|e| e.key.len() + e.kv.len()).sum::<usize>();
        if inner.bytes > bytes_max {
            inner.skip();
        } else {
            inner.blocks.append(&mut blocks);
        }
        self.notify(&mut inner);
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

    /// Waits for revisions above `dispatched`. None when the hub ends.
    async fn wait(&self, dispatched: i64) -> Option<Taken> {
        loop {
            {
                let mut inner = self.inner.lock();
                if inner.ended {
                    return None;
                }
                if inner.head > dispatched && inner.streams > 0 {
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
        self.bytes = 0;
        self.skipped = self.head;
    }

    fn take(&mut self) -> Taken {
        self.bytes = 0;
        Taken { skipped: self.skipped, blocks: std::mem::take(&mut self.blocks) }
    }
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
        // The apply thread may have dispatched revisions itself.
        self.dispatched = self.shared.table.lock().dispatched();
        if taken.skipped > self.dispatched {
            self.skip(taken.skipped);
        }
        let mut slice = Slice::default();
        let mut revisions = 0;
        for block in taken.blocks {
            if block.revision > self.dispatched + 1 + revisions {
                // Blocks are missing. Watchers have to read them from the store.
                self.flush(&mut slice, &mut revisions)?;
                self.skip(block.revision - 1);
            }
            if block.revision <= self.dispatched + revisions {
                continue;
            }
            slice.push_block(block);
            revisions += 1;
            if slice.bytes() >= SLICE_BYTES_MAX || revisions >= SLICE_REVISIONS_MAX {
                self.flush(&mut slice, &mut revisions)?;
            }
        }
        self.flush(&mut slice, &mut revisions)
    }

    fn flush(&mut self, slice: &mut Slice, revisions: &mut i64) -> Result<(), Fault> {
        if slice.is_empty() {
            return Ok(());
        }
        let last = self.dispatched + std::mem::take(revisions);
        let view = self.shared.store.view();
        let mut to_wake = Vec::new();
        let events = {
            let mut table = self.shared.table.lock();
            let events = table.dispatch(slice, last, &*view)?;
            table.take_queues_to_wake(&mut to_wake);
            events
        };
        self.dispatched = last;
        slice.clear();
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
