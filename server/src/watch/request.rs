//! The requests of a stream to the table.
//!
//! A thread that serves clients never waits for the table: its other clients would wait, too. If the table is free, the
//! thread serves a request itself. Otherwise the request is deferred, and the thread `watch` serves it. The requests of
//! one stream are served in their order: while one is deferred, all later ones are deferred, too.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::Shared;
use super::asking::Asking;
use super::listeners::Listeners;
use super::queue::{Item, Queue};
use super::slab::Key;
use super::table::Table;
use super::watcher::Create;

/// How many watchers a closing stream removes at once, because the mutex is held meanwhile.
const CLOSES_PER_STEP: usize = if cfg!(test) { 4 } else { 1024 };

/// The stream that makes a request.
pub(super) struct Origin {
    pub(super) queue: Arc<Queue>,
    /// The listeners of the stream's connection.
    pub(super) listeners: Arc<Listeners>,
    pub(super) asking: Mutex<Asking>,
    /// Set when the first request is served.
    key: OnceLock<Key>,
}

/// A call of a [`Stream`](super::Stream) that needs the table.
pub(super) enum Request {
    Open,
    /// `asked_at` is the store's revision at the time of the call.
    Create {
        create: Create,
        asked_at: i64,
    },
    Refuse(String),
    Cancel(i64),
    Progress,
    Tick,
    /// The client has read a key of this watcher at this revision.
    Prompt(Key, i64),
    /// The queue has space again.
    Resume,
    /// The client has taken the batch of this watcher.
    Sent(Key),
    /// The client has learned that the batch of this watcher is compacted.
    Compacted(Key),
    Close,
}

/// A request that waits for the thread `watch`.
pub(super) struct Deferred {
    pub(super) origin: Arc<Origin>,
    pub(super) request: Request,
}

impl Origin {
    pub(super) fn new(queue: Queue, listeners: Arc<Listeners>) -> Arc<Self> {
        let asking = Mutex::new(Asking::Never);
        Arc::new(Self { queue: Arc::new(queue), listeners, asking, key: OnceLock::new() })
    }
}

impl Request {
    /// Serves the request at once, or defers it.
    pub(super) fn send(self, origin: &Arc<Origin>, shared: &Shared) {
        if !origin.queue.has_deferred()
            && let Some(mut table) = shared.table.try_lock()
        {
            self.serve(origin, shared, &mut table);
        } else {
            self.defer(origin, shared);
        }
    }

    pub(super) fn serve(self, origin: &Arc<Origin>, shared: &Shared, table: &mut Table) {
        let stream = *origin.key.get_or_init(|| table.open(origin.queue.clone()));
        let now = || shared.store.view().revision();
        let mut behind = false;
        match self {
            // `Shared::end` closes only the queues that the table has.
            Self::Open if shared.ended() => origin.queue.close(),
            Self::Open => {}
            Self::Create { create, asked_at } => behind = table.create(stream, origin, create, asked_at),
            Self::Refuse(reason) => origin.queue.push(Item::Refused { revision: now(), reason }),
            Self::Cancel(id) => table.cancel(stream, id, now()),
            Self::Progress => table.ask_progress(stream, now()),
            Self::Tick => table.tick(stream),
            Self::Prompt(watcher, revision) => table.prompt(watcher, revision),
            Self::Resume => behind = table.resume(stream),
            Self::Sent(watcher) => behind = table.wait_for_sweep(watcher),
            Self::Compacted(watcher) => table.compacted(watcher),
            Self::Close if table.close(stream, CLOSES_PER_STEP) => shared.inbox.close(),
            Self::Close => self.defer(origin, shared),
        }
        if behind {
            shared.behind.notify_one();
        }
    }

    fn defer(self, origin: &Arc<Origin>, shared: &Shared) {
        origin.queue.request_deferred();
        if !shared.inbox.defer(Deferred { origin: origin.clone(), request: self }) {
            origin.queue.deferred_served();
            origin.queue.close();
        }
    }
}
