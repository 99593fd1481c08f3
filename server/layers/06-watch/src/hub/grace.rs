//! Keeps compacted history for the watchers that were up to date, and lag after a burst.
//!
//! etcd buffers 128 responses of any size for each stream, so a compaction does not end such a watch. Here the memory of a queue
//! is limited, and the events stay on disk instead. They take disk space meanwhile, so the time is limited too.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::shared::Shared;
use crate::changes::store::View;

/// A client that takes nothing for this time after a compaction holds no history.
pub const PAUSE_MAX: Duration = Duration::from_secs(10);
/// No client holds the history of a compaction for longer.
pub const HOLD_MAX: Duration = Duration::from_secs(60);
/// The number of compactions whose history may be kept at the same time.
pub const VIEWS_MAX: usize = 16;
/// The compaction waits a short time for the view, and copies nothing if it is released by then.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Holds a view from before the last compaction, while a watcher needs it.
pub fn keep(shared: Arc<Shared>, view: Box<dyn View>) -> impl Future<Output = ()> + Send + 'static {
    let compacted = shared.store.view().compacted();
    let began = Instant::now();
    let permit = Arc::clone(&shared.kept_views).try_acquire_owned();
    async move {
        while permit.is_ok() && !shared.ended() && is_needed(&shared, compacted, began) {
            sleep(CHECK_INTERVAL).await;
        }
        drop(view);
    }
}

fn is_needed(shared: &Shared, compacted: i64, began: Instant) -> bool {
    let now = Instant::now();
    if now - began >= HOLD_MAX {
        return false;
    }
    // Only the threads of the hub may wait for the table.
    let Some(table) = shared.table.try_lock() else { return true };
    table.has_live_watcher_before(compacted, |queue| now - queue.waits_since().max(began) < PAUSE_MAX)
}
