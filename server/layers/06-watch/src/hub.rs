//! The hub: starts the threads, takes the applied changes, and opens streams.

pub mod catch_up;
pub mod direct;
pub mod dispatch;
pub mod grace;
mod inbox;
mod request;
pub mod shared;
pub mod stream;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::threads;
use catch_up::CatchUp;
use dispatch::Dispatcher;
use shared::Shared;
use state::Block;
use stream::Stream;

use super::changes::store::{Store, View};
use super::settings::Options;
use super::table::Counts;
use super::table::listeners::Listeners;

/// Starts and ends watches. All clones have the same watchers.
#[derive(Clone)]
pub struct Hub {
    pub(super) shared: Arc<Shared>,
    /// Ends the threads when the last clone is dropped.
    _end: Arc<EndOnDrop>,
}

impl Hub {
    /// Starts the threads over a store.
    ///
    /// # Errors
    /// When the system gives no thread.
    pub fn start(store: Arc<dyn Store>, options: Options) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::new(store, options));
        let hub = Self::without_threads(shared.clone());
        threads::start("watch", Dispatcher::new(shared.clone()).run())?;
        threads::start("watch-catchup", CatchUp::new(shared).run())?;
        Ok(hub)
    }

    pub(super) fn without_threads(shared: Arc<Shared>) -> Self {
        Self { _end: Arc::new(EndOnDrop(shared.clone())), shared }
    }

    /// Takes applied changes in revision order, after views of the store show them. Never waits for a watcher.
    pub fn publish(&self, blocks: Vec<Block>) {
        debug_assert!(blocks.iter().all(|block| !block.events.is_empty()), "each revision has an event");
        debug_assert!(
            blocks.is_sorted_by(|one, next| one.revision < next.revision),
            "revisions come in order"
        );
        self.shared.grace.count(&blocks);
        direct::publish(&self.shared, blocks);
    }

    /// Takes a view from before the store's last compaction. The future holds it while lagging watchers need its events.
    pub fn keep(&self, uncompacted: Box<dyn View>) -> impl Future<Output = ()> + Send + 'static {
        grace::keep(self.shared.clone(), uncompacted)
    }

    /// Limits the disk space that such views may cost. With 0, none is held.
    pub fn limit_kept_history(&self, bytes: u64) {
        self.shared.grace.set_disk_bytes(bytes);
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
    /// asked for progress before.
    pub fn prompt(&self, listeners: &Listeners, key: &[u8], revision: i64) {
        for (watcher, origin) in listeners.of(key) {
            if origin.has_asked.load(Ordering::Relaxed) {
                self.shared.prompt(watcher, &origin, revision);
            }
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

struct EndOnDrop(Arc<Shared>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}
