//! Watches: sends changes to the clients that watch the keys.
//!
//! The apply thread publishes each change and does not wait. The thread `watch` gives the change to the watchers that
//! are up to date. The thread `watch-catchup` reads the history for the others. Both only put responses into the queues
//! of the streams. When the queue of a stream is full, its watchers lag and catch up later. So nothing waits for a slow
//! client, and a slow client costs no more memory than its queue. If there is little to do, the apply thread does the
//! work of the thread `watch` itself (`direct`). The threads that serve clients never wait for the table (`request`).
//!
//! ```text
//!   apply ─ publish ─► inbox ─► watch ──────────┐      ┌─► queue ─► a gRPC stream
//!                                               ├─► table ─► queue ─► a gRPC stream
//!   history ─────────────────► watch-catchup ───┘      └─► queue ─► a gRPC stream
//! ```

mod asking;
mod batch;
mod catch_up;
mod direct;
mod dispatch;
mod index;
mod lane;
mod listeners;
mod matcher;
mod previous;
mod queue;
mod request;
mod slab;
mod slice;
pub mod store;
mod stream;
mod sweep;
mod table;
#[cfg(test)]
pub(crate) mod test_store;
#[cfg(test)]
mod tests;
mod watcher;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use state::Block;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::base::shutdown::fatal;
use crate::base::threads;
use crate::observe::metrics::METRICS;
use asking::Asking;
pub use batch::Batch;
use catch_up::CatchUp;
use dispatch::{Dispatcher, Inbox};
pub use listeners::Listeners;
pub use queue::Item;
use queue::Total;
use request::{Origin, Request};
use slab::Key;
pub use slice::{first_event, first_revision};
use store::Store;
pub use stream::Stream;
pub use table::Counts;
use table::Table;
pub use watcher::Create;

/// The shortest time between two checks for clients that read nothing.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Intervals and memory limits of the hub.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// How often a watch with `progress_notify` reports its revision while it has no events.
    pub progress_interval: Duration,
    /// The queue of one stream accepts events while it has fewer bytes. So the last response may exceed the limit.
    /// The limit falls while the other queues fill.
    pub queue_bytes_max: usize,
    /// When the queues of all streams together have this many bytes, each one may only use a small share.
    pub queues_bytes_max: usize,
    /// Bytes of changes that may wait for the dispatcher, beside the largest group. Above it, they are dropped and the
    /// watchers read the store.
    pub inbox_bytes_max: usize,
}

impl Options {
    /// The most bytes of previous records that are read ahead. They fit into a queue that has just made space.
    fn previous_bytes_max(&self) -> usize {
        self.queue_bytes_max / 2
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            progress_interval: Duration::from_mins(10),
            queue_bytes_max: 8 << 20,
            queues_bytes_max: 64 << 20,
            inbox_bytes_max: 64 << 20,
        }
    }
}

/// Starts and ends watches. All clones have the same watchers.
#[derive(Clone)]
pub struct Hub {
    shared: Arc<Shared>,
    /// Ends the threads when the last clone is dropped.
    _end: Arc<EndOnDrop>,
}

/// The state that the threads and the streams share.
struct Shared {
    store: Arc<dyn Store>,
    options: Options,
    inbox: Inbox,
    queued: Arc<Total>,
    /// Only the threads of the hub wait for this mutex.
    table: Mutex<Table>,
    counts: Arc<Mutex<Counts>>,
    /// When clients that read nothing were last searched.
    stuck_checked: Mutex<Instant>,
    /// Wakes the thread `watch-catchup` when a watcher has to catch up.
    behind: Notify,
    ended: AtomicBool,
}

impl Hub {
    /// Starts the threads over a store.
    ///
    /// # Errors
    /// When the system gives no thread.
    pub fn start(store: Arc<dyn Store>, options: Options) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::new(store, options));
        let end = Arc::new(EndOnDrop(shared.clone()));
        let dispatcher = Dispatcher::new(shared.clone());
        let catch_up = CatchUp::new(shared.clone());
        threads::start("watch", dispatcher.run())?;
        threads::start("watch-catchup", catch_up.run())?;
        Ok(Self { shared, _end: end })
    }

    /// Takes applied changes in revision order, after views of the store show them. Never waits for a watcher.
    pub fn publish(&self, blocks: Vec<Block>) {
        self.shared.publish(blocks);
    }

    /// The store was replaced by a newer one with the same history, and views show it. Watchers read the events that
    /// they still miss from the new store, or end if those events are compacted.
    pub fn replaced(&self) {
        self.shared.replaced();
    }

    /// Opens a stream. Call this on the runtime that reads the stream: streams of the same runtime are woken together.
    pub fn open(&self) -> Stream {
        self.open_among(Arc::default())
    }

    /// Like [`Hub::open`], for a connection that also reads.
    pub fn open_among(&self, listeners: Arc<Listeners>) -> Stream {
        self.shared.inbox.open();
        Stream::new(self.shared.clone(), listeners)
    }

    /// A connection has read a key at this revision. Its listeners of that key report their progress, if their stream has
    /// asked for progress before, and does not ask now.
    pub fn prompt(&self, listeners: &Listeners, key: &[u8], revision: i64) {
        for (watcher, origin) in listeners.of(key) {
            let (read, asking) = (Instant::now(), *origin.asking.lock());
            if asking == Asking::Never {
                continue;
            }
            if !asking.is_expected(read) {
                self.shared.prompt(watcher, &origin, revision);
                continue;
            }
            let shared = Arc::clone(&self.shared);
            tokio::spawn(async move {
                tokio::time::sleep(asking::PATIENCE).await;
                if origin.asking.lock().missed(read) {
                    shared.prompt(watcher, &origin, revision);
                }
            });
        }
    }

    /// Ends the threads. Streams end after they have sent the queued responses.
    pub fn end(&self) {
        self.shared.end();
    }

    /// The current number of streams and watchers.
    pub fn counts(&self) -> Counts {
        *self.shared.counts.lock()
    }

    /// How often watches with `progress_notify` report their revision while they have no events.
    pub fn progress_interval(&self) -> Duration {
        self.shared.options.progress_interval
    }
}

impl Shared {
    fn new(store: Arc<dyn Store>, options: Options) -> Self {
        let revision = store.view().revision();
        let counts = Arc::<Mutex<Counts>>::default();
        Self {
            store,
            options,
            inbox: Inbox::new(revision),
            queued: Total::new(options.queues_bytes_max),
            table: Mutex::new(Table::new(revision, counts.clone())),
            counts,
            stuck_checked: Mutex::new(Instant::now()),
            behind: Notify::new(),
            ended: AtomicBool::new(false),
        }
    }

    fn publish(&self, mut blocks: Vec<Block>) {
        if let Err(fault) = direct::try_dispatch(self, &mut blocks) {
            fatal(&fault);
        }
        self.inbox.put(blocks, self.options.inbox_bytes_max);
    }

    fn prompt(&self, watcher: Key, origin: &Arc<Origin>, revision: i64) {
        if origin.queue.accepts_requests() {
            Request::Prompt(watcher, revision).send(origin, self);
            queue::wake(&mut vec![Arc::clone(&origin.queue)]);
        }
    }

    fn replaced(&self) {
        self.inbox.replaced(self.store.view().revision());
    }

    fn ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    fn end(&self) {
        self.ended.store(true, Ordering::Release);
        self.inbox.end();
        self.behind.notify_one();
        dispatch::serve(self, self.inbox.take_requests());
        let mut queues = self.table.lock().queues();
        queues.iter().for_each(|queue| queue.close());
        queue::wake(&mut queues);
    }

    /// Counts events that were put into queues. If the queues are full, frees those whose clients read nothing.
    fn sent(&self, events: u64) {
        METRICS.storage.events.inc_by(events);
        if self.queued.is_full() {
            self.free_stalled_queues();
        }
    }

    fn free_stalled_queues(&self) {
        let now = Instant::now();
        {
            let mut stuck_checked = self.stuck_checked.lock();
            if now.saturating_duration_since(*stuck_checked) < STUCK_CHECK_INTERVAL {
                return;
            }
            *stuck_checked = now;
        }
        let mut table = self.table.lock();
        let streams = table.take_back(queue::SHARE_BYTES, now);
        Table::unlock_and_wake(table);
        if streams > 0 {
            tracing::warn!(
                streams,
                "watch clients read nothing; they will get their events from the history"
            );
        }
    }
}

struct EndOnDrop(Arc<Shared>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}
