//! The watches of one gRPC stream. No call waits for the table ([`request`](super::request)).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use super::request::Request;
use super::shared::Shared;
use crate::changes::store::Store;
use crate::queue::item::Item;
use crate::queue::postponed::Postponed;
use crate::queue::{Popped, Queue};
use crate::table::listeners::{Listeners, Origin};
use crate::table::watcher::{AskedAt, Create};

/// An open watch stream. Dropping it ends its watches.
pub struct Stream {
    shared: Arc<Shared>,
    origin: Arc<Origin>,
}

impl Stream {
    pub(crate) fn new(shared: Arc<Shared>, listeners: Arc<Listeners>) -> Self {
        let origin =
            Origin::new(Queue::new(shared.options.queue_bytes_max, shared.budget.clone()), listeners);
        let stream = Self { shared, origin };
        stream.send(Request::Open);
        stream
    }

    /// Creates a watch or refuses it. The response is queued.
    pub fn create(&self, create: &Create) {
        let view = self.shared.store.view();
        let asked_at = AskedAt { revision: view.revision(), compacted: view.compacted() };
        self.send(Request::Create { create: create.clone(), asked_at });
    }

    /// Queues the response that a watch was not created.
    pub fn refuse(&self, reason: String) {
        self.send(Request::Refuse(reason));
    }

    /// Ends a watch. Does nothing if the id is unknown.
    pub fn cancel(&self, id: i64) {
        self.send(Request::Cancel(id));
    }

    /// Asks for the revision up to which all watches of the stream have their events. There is no response while one of
    /// them is behind.
    pub fn ask_progress(&self) {
        self.origin.has_asked.store(true, Ordering::Relaxed);
        self.send(Request::Progress);
    }

    /// Queues a progress response for each watch with `progress_notify` that had no events since the last tick.
    pub fn tick(&self) {
        self.send(Request::Tick);
    }

    /// True if the API should read more requests. Their responses are always queued.
    pub fn has_space(&self) -> bool {
        self.origin.queue.accepts_requests()
    }

    /// The store from which the events of a postponed response are read.
    pub fn store(&self) -> Arc<dyn Store> {
        self.shared.store.clone()
    }

    /// False if the client has cancelled the watch of a postponed response, so that its events need not be read. While the table
    /// is locked, this returns true. That is harmless: the events are then sent before the response to the cancellation.
    pub fn wants(&self, response: &Postponed) -> bool {
        self.shared.table.try_lock().is_none_or(|table| table.has(response.watcher()))
    }

    /// The client has taken a part of a postponed response.
    pub fn part_sent(&self) {
        self.origin.queue.part_taken();
    }

    /// The client gets the last events of a postponed response. Its watch continues.
    pub fn sent(&self, response: &Postponed) {
        self.send(Request::Sent(response.watcher()));
    }

    /// The client learns that the rest of a postponed response is compacted. Its watch ends.
    pub fn compacted(&self, response: &Postponed) {
        self.send(Request::Compacted(response.watcher()));
    }

    /// The next response. None when the stream has ended.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Item>> {
        match self.origin.queue.poll_pop(context) {
            Poll::Ready(Popped::Item { item, resume }) => {
                if resume {
                    self.send(Request::Resume);
                }
                Poll::Ready(Some(item))
            }
            Poll::Ready(Popped::Resume) => {
                self.send(Request::Resume);
                self.poll_next(context)
            }
            Poll::Ready(Popped::Closed) => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }

    fn send(&self, request: Request) {
        self.shared.request(&self.origin, request);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.send(Request::Close);
    }
}
