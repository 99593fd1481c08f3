//! The work that waits for the thread `watch`.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use state::Block;
use tokio::sync::Notify;

use super::request::Deferred;

/// Applied changes and deferred requests that wait for the dispatcher.
pub struct Inbox {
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
    is_replaced: bool,
    /// The number of open streams. Without streams, no blocks are kept.
    streams: usize,
    /// The dispatcher waits for `filled`.
    idle: bool,
    ended: bool,
}

/// The content of the inbox, as the dispatcher takes it.
pub struct Taken {
    pub requests: Vec<Deferred>,
    pub skipped: i64,
    /// True if the store was replaced since the last time.
    pub is_replaced: bool,
    pub blocks: Vec<Block>,
}

impl Inbox {
    pub fn new(head: i64) -> Self {
        let inner = Inner {
            blocks: Vec::new(),
            bytes: 0,
            largest: 0,
            requests: Vec::new(),
            head,
            skipped: head,
            is_replaced: false,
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
    pub fn put(&self, mut blocks: Vec<Block>, bytes_max: usize) {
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
    pub fn defer(&self, request: Deferred) -> bool {
        let mut inner = self.inner.lock();
        if inner.ended {
            return false;
        }
        self.unserved.fetch_add(1, Ordering::Relaxed);
        inner.requests.push(request);
        self.notify(&mut inner);
        true
    }

    pub fn has_unserved_requests(&self) -> bool {
        self.unserved.load(Ordering::Acquire) > 0
    }

    /// Counts requests as served. The caller still holds the table's mutex.
    pub fn served(&self, requests: usize) {
        self.unserved.fetch_sub(requests, Ordering::Release);
    }

    pub fn take_requests(&self) -> Vec<Deferred> {
        std::mem::take(&mut self.inner.lock().requests)
    }

    /// The store was replaced and is now at revision `head`. The missing changes are only in the new store, so the
    /// waiting blocks are dropped.
    pub fn replaced(&self, head: i64) {
        let mut inner = self.inner.lock();
        inner.head = inner.head.max(head);
        inner.is_replaced = true;
        inner.skip();
        self.notify(&mut inner);
    }

    /// Counts a new stream. The caller creates watchers only after this call. So all changes that their views do not
    /// show are kept.
    pub fn open(&self) {
        let mut inner = self.inner.lock();
        inner.streams += 1;
        if inner.streams == 1 {
            // The dispatcher must learn which revisions were skipped without streams.
            self.notify(&mut inner);
        }
    }

    pub fn close(&self) {
        let mut inner = self.inner.lock();
        inner.streams -= 1;
        if inner.streams == 0 {
            inner.skip();
        }
    }

    pub fn end(&self) {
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
    pub fn take(&self) -> Taken {
        self.inner.lock().take()
    }

    /// Waits for requests, or for revisions above `dispatched`. None when the hub ends.
    pub async fn wait(&self, dispatched: i64) -> Option<Taken> {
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
        self.bytes = 0;
        self.largest = 0;
        self.skipped = self.head;
    }

    fn take(&mut self) -> Taken {
        self.bytes = 0;
        self.largest = 0;
        let requests = std::mem::take(&mut self.requests);
        let is_replaced = std::mem::take(&mut self.is_replaced);
        Taken { requests, skipped: self.skipped, is_replaced, blocks: std::mem::take(&mut self.blocks) }
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    /// Regression: the dispatcher did not learn of the changes that were skipped without open streams. So a progress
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
