//! Spaces long writes out while other connections send short ones (`--long-write-rate`).
//!
//! All writes share the log, its syncs and the apply thread. So a short write waits for all bytes before it. This limits
//! the rate of long writes, and not their number under way: so a slow link or disk does not lower it further.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// A write of more bytes is long.
const UNLIMITED_BYTES_MAX: usize = 256 << 10;
/// The rate is limited for this time after a short write was noticed.
const AFTER_SHORT: Duration = Duration::from_secs(1);

/// The order of the long writes.
#[derive(Default)]
pub(crate) struct WriteRate {
    /// The id of the connection with the last short write, plus one. 0: there was none since the last long write.
    short_writer: AtomicU64,
    /// Until when the rate is limited, and when the next long write may begin. The lock is the queue.
    limit: Mutex<Option<(Instant, Instant)>>,
}

impl WriteRate {
    /// Notes a write of a connection. Returns true if it is long, and must [`wait`](Self::wait).
    pub(crate) fn is_long(&self, connection: u64, bytes: usize) -> bool {
        if bytes <= UNLIMITED_BYTES_MAX {
            self.short_writer.store(connection + 1, Ordering::Relaxed);
        }
        bytes > UNLIMITED_BYTES_MAX
    }

    /// Waits until a long write may begin. The next one begins `gap` later.
    pub(crate) async fn wait(&self, connection: u64, gap: Duration) {
        let mut limit = self.limit.lock().await;
        let now = Instant::now();
        let (mut until, next) = limit.unwrap_or((now, now));
        if ![0, connection + 1].contains(&self.short_writer.swap(0, Ordering::Relaxed)) {
            until = now + AFTER_SHORT;
        }
        if now < until {
            *limit = Some((until, next));
            sleep_until(next).await;
            *limit = Some((until, next.max(now) + gap));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn long_writes_wait_only_beside_short_ones_of_others() {
        for (short_writer, seconds) in [(1, 0), (2, 2)] {
            let pace = WriteRate::default();
            let began = Instant::now();
            for _ in 0..=64 {
                assert!(!pace.is_long(short_writer, 100) && pace.is_long(1, 1 << 20));
                pace.wait(1, Duration::from_secs(1) / 32).await;
            }
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
