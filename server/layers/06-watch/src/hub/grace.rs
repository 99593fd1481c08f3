//! Keeps compacted history for the watchers that were up to date, and lag after a burst.
//!
//! etcd buffers 128 responses of any size for each stream, so a compaction does not end such a watch. Here the memory of a queue
//! is limited, and the events stay on disk instead. Later writes cannot reuse that space. So the history goes when those writes
//! reach a limit, or after some time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use state::Block;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::shared::Shared;
use crate::changes::store::View;

/// A client that takes nothing for this time after a compaction holds no history.
pub const PAUSE_MAX: Duration = Duration::from_secs(10);
/// No client holds the history of a compaction for longer.
pub const HOLD_MAX: Duration = Duration::from_mins(10);
/// The bytes that may be written while a history is kept. etcd's buffer is smaller, even with the largest values by default.
pub const WRITTEN_BYTES_MAX: u64 = 256 << 20;
/// The number of compactions whose history may be kept at the same time. One may follow each response in etcd's buffer.
const VIEWS_MAX: usize = 256;
/// The compaction waits a short time for the view, and copies nothing if it is released by then. Later checks are rarer.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The limits that all kept views share.
pub struct Limits {
    /// Has a permit for each further view.
    views: Arc<Semaphore>,
    /// The bytes of all changes since the start.
    written_bytes: AtomicU64,
    /// [`WRITTEN_BYTES_MAX`], or less on a short disk.
    written_bytes_max: AtomicU64,
}

impl Limits {
    pub fn new() -> Self {
        Self {
            views: Arc::new(Semaphore::new(VIEWS_MAX)),
            written_bytes: AtomicU64::new(0),
            written_bytes_max: AtomicU64::new(WRITTEN_BYTES_MAX),
        }
    }

    pub fn count(&self, blocks: &[Block]) {
        let bytes: usize = blocks.iter().flat_map(|block| &block.events).map(|event| event.kv.len()).sum();
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn set_disk_bytes(&self, bytes: u64) {
        self.written_bytes_max.store(bytes.min(WRITTEN_BYTES_MAX), Ordering::Relaxed);
    }

    fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }
}

/// The moment of a compaction.
struct Compaction {
    revision: i64,
    at: Instant,
    written_bytes: u64,
}

/// Holds a view from before the last compaction, while a watcher needs it.
pub fn keep(shared: Arc<Shared>, view: Box<dyn View>) -> impl Future<Output = ()> + Send + 'static {
    let compaction = Compaction {
        revision: shared.store.view().compacted(),
        at: Instant::now(),
        written_bytes: shared.grace.written_bytes(),
    };
    let permit = Arc::clone(&shared.grace.views).try_acquire_owned();
    async move {
        while permit.is_ok() && !shared.ended() && compaction.keeps_history(&shared) {
            sleep((compaction.at.elapsed() / 8).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)).await;
        }
        drop(view);
    }
}

impl Compaction {
    fn keeps_history(&self, shared: &Shared) -> bool {
        let now = Instant::now();
        let written_since = shared.grace.written_bytes() - self.written_bytes;
        if now - self.at >= HOLD_MAX
            || written_since >= shared.grace.written_bytes_max.load(Ordering::Relaxed)
        {
            return false;
        }
        // Only the threads of the hub may wait for the table.
        let Some(table) = shared.table.try_lock() else { return true };
        table.has_live_watcher_before(self.revision, |queue| {
            now - queue.waits_since().max(self.at) < PAUSE_MAX
        })
    }
}
