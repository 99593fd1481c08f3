//! Runs long reads on threads that may wait for the disk.
//!
//! Each thread that serves clients has only a few of these threads ([`THREADS`]), and every long list needs one. So:
//!
//!  1. A read whose caller has gone ends early (`state::cancel`), or never begins.
//!  2. Reads of the whole state take turns, and do not occupy a thread while they wait. So do lists ([`Connection`]).
//!  3. These threads wait only for the disk.
//!
//! [`Connection`]: crate::admission::Connection

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use observe::metrics::METRICS;
use state::cancel::read_while;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

/// If a client reads nothing of a long response for this time, it does not get the rest. Until then the data in the
/// response keeps its disk space, even if it is deleted meanwhile.
pub const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The number of simultaneous reads of the whole state. One worker has more threads, so that lists continue.
const WHOLE_READS_MAX: usize = 2;
/// The number of lists that one worker reads at the same time. A single connection gets half of them.
pub(crate) const LISTS_MAX: usize = 8;
/// The number of short reads that one worker runs on threads for blocking work at the same time.
pub(crate) const SHORT_READS_MAX: usize = 8;
/// The threads of a worker for reads: for lists, for short reads, and for everything else.
pub const THREADS: usize = LISTS_MAX + SHORT_READS_MAX + WHOLE_READS_MAX;

/// Runs a read on a thread that may wait for the disk. When the caller drops the future, the read ends early.
pub async fn blocking<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> T {
    let wanted = Arc::new(AtomicBool::new(true));
    let task = tokio::task::spawn_blocking({
        let wanted = Arc::clone(&wanted);
        move || {
            let _open = OpenRead::new();
            read_while(wanted, read)
        }
    });
    let _caller = Caller { wanted, read: task.abort_handle() };
    match task.await {
        Ok(done) => done,
        Err(broken) => std::panic::resume_unwind(broken.into_panic()),
    }
}

/// Counts a read in the gauge `db_open_reads` while it runs.
struct OpenRead;

impl OpenRead {
    fn new() -> Self {
        METRICS.storage.db_open_reads.inc();
        Self
    }
}

impl Drop for OpenRead {
    fn drop(&mut self) {
        METRICS.storage.db_open_reads.dec();
    }
}

/// The caller of a read. It is dropped when the read is done, or when the caller gives up.
struct Caller {
    wanted: Arc<AtomicBool>,
    read: AbortHandle,
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.wanted.store(false, Ordering::Relaxed);
        // Removes a read that has no thread yet from the queue. A running read sees the flag.
        self.read.abort();
    }
}

/// Limits the simultaneous reads of the whole state.
pub(crate) struct WholeReads {
    turns: Arc<Semaphore>,
}

impl WholeReads {
    pub(crate) fn new() -> Self {
        Self { turns: Arc::new(Semaphore::new(WHOLE_READS_MAX)) }
    }

    /// Like [`blocking`], but waits for its turn first.
    pub(crate) async fn blocking<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = Arc::clone(&self.turns).acquire_owned().await.expect("the semaphore is never closed");
        blocking(move || {
            let _turn = turn;
            read()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use state::cancel::is_wanted;

    use super::*;

    /// Ten calls whose clients had gone kept all threads, and lists of more than 128 keys hung.
    #[test]
    fn abandoned_reads_free_their_threads() {
        base::threads::runtime("read", 2).expect("a runtime").block_on(async {
            let endless = || {
                while is_wanted() {
                    std::thread::sleep(Duration::from_millis(1));
                }
            };
            let mut reads: Vec<_> = (0..10).map(|_| Box::pin(blocking(endless))).collect();
            for read in &mut reads {
                assert!(read.now_or_never().is_none(), "it has begun, or waits for a thread");
            }
            drop(reads);
            assert_eq!(blocking(|| 7).await, 7);
        });
    }

    /// Reads of the whole state must leave threads for lists.
    #[tokio::test]
    async fn reads_of_the_whole_state_take_turns() {
        let reads = WholeReads::new();
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let ended = Arc::new(parking_lot::Mutex::new(ended));
        let mut running: Vec<_> = (0..WHOLE_READS_MAX)
            .map(|_| {
                let ended = Arc::clone(&ended);
                Box::pin(reads.blocking(move || ended.lock().recv().is_ok()))
            })
            .collect();
        for read in &mut running {
            assert!(read.now_or_never().is_none());
        }
        let mut next = Box::pin(reads.blocking(|| true));
        assert!((&mut next).now_or_never().is_none());
        assert_eq!(reads.turns.available_permits(), 0);
        for _ in &running {
            end.send(()).expect("they wait");
        }
        for read in running {
            assert!(read.await);
        }
        assert!(next.await);
    }
}
