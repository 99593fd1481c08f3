//! Serves the requests to defragment. A run frees the space in the copy in etcd's format, and in the state's files.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{OnceLock, Weak, mpsc};

use observe::metrics::METRICS;
use tokio::sync::oneshot;

use crate::Failure;
use crate::reads::long_read::blocking;

/// Asks for a new copy in etcd's format. The receiver drops it when that copy has no noticeable waste, or cannot be written.
pub type CopyRequest = oneshot::Sender<()>;

/// Rewrites the state's files without deleted data, one run at a time.
#[derive(Default)]
pub(crate) struct Defragmentation {
    /// The number of runs that have begun.
    runs: AtomicU64,
    /// The failure of the last run. A run holds the lock.
    last_failure: tokio::sync::Mutex<Option<Failure>>,
    /// Leads to the thread that keeps the copy, while there is one.
    copy_requests: OnceLock<Weak<mpsc::Sender<CopyRequest>>>,
}

impl Defragmentation {
    /// Makes each later run send a request. A second call has no effect.
    pub(crate) fn send_copy_requests_to(&self, requests: Weak<mpsc::Sender<CopyRequest>>) {
        self.copy_requests.set(requests).ok();
    }

    /// Runs `defragment` on a thread that may wait for the disk, and returns at its end. One run serves all requests that
    /// arrive before it begins. The caller must not drop the future.
    pub(crate) async fn run(
        &self,
        defragment: impl FnOnce() -> Result<(), Failure> + Send + 'static,
    ) -> Result<(), Failure> {
        let runs_at_arrival = self.runs.load(Ordering::Relaxed);
        let mut last_failure = self.last_failure.lock().await;
        if self.runs.load(Ordering::Relaxed) == runs_at_arrival {
            self.runs.fetch_add(1, Ordering::Relaxed);
            let storage = &METRICS.storage;
            let _seconds = storage.backend_defrag_seconds.start_timer();
            storage.defrag_inflight.set(1);
            // On a slow disk, the syncs of one part after the other would exceed the usual timeout.
            let ((), ended) = tokio::join!(self.renew_copy(), blocking(defragment));
            *last_failure = ended.err();
            storage.defrag_inflight.set(0);
        }
        last_failure.clone().map_or(Ok(()), Err)
    }

    async fn renew_copy(&self) {
        let Some(requests) = self.copy_requests.get().and_then(Weak::upgrade) else { return };
        let (request, dropped) = oneshot::channel();
        // If the thread has just ended, this drops the request.
        requests.send(request).ok();
        // A stop ends the thread by dropping the last sender.
        drop(requests);
        dropped.await.ok();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn requests_during_a_defragmentation_wait_for_one_more_run() {
        let defragmentation = Defragmentation::default();
        let (end, ended) = std::sync::mpsc::channel();
        let failed = || Err(Failure::Defragmentation("the disk is full".into()));
        let mut first = Box::pin(defragmentation.run(move || ended.recv().expect("the test ends it")));
        assert!((&mut first).now_or_never().is_none());
        let mut later: Vec<_> = (0..3).map(|_| Box::pin(defragmentation.run(failed))).collect();
        for request in &mut later {
            assert!(request.now_or_never().is_none(), "its run has not begun");
        }
        end.send(Ok(())).expect("the run waits");
        assert_eq!(first.await, Ok(()));
        assert_eq!(futures::future::join_all(later).await, vec![failed(); 3]);
        assert_eq!(defragmentation.runs.load(Ordering::Relaxed), 2);
    }
}
