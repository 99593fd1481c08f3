//! The last result of some slow work that several clients want.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The last result. The work runs in a task of its own, once at a time. So an impatient client neither ends nor repeats it.
pub struct Latest<T>(watch::Sender<Progress<T>>);

struct Progress<T> {
    is_running: bool,
    /// The last result, and the end of its work.
    last: Option<(Instant, Arc<T>)>,
}

impl<T> Default for Latest<T> {
    fn default() -> Self {
        Self(watch::Sender::new(Progress { is_running: false, last: None }))
    }
}

impl<T> Clone for Latest<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Send + Sync + 'static> Latest<T> {
    /// Returns the last result. If that is older than `age_max`, first runs `work`, and waits for it up to `patience`. So the
    /// result may be old, and must contain its time.
    pub async fn get(
        &self,
        age_max: Duration,
        patience: Duration,
        work: impl Future<Output = Option<T>> + Send + 'static,
    ) -> Option<Arc<T>> {
        let is_fresh = self.0.borrow().last.as_ref().is_some_and(|(at, _)| at.elapsed() < age_max);
        if !is_fresh {
            if self.0.send_if_modified(|progress| !std::mem::replace(&mut progress.is_running, true)) {
                tokio::spawn(self.clone().run(work));
            }
            let mut progress = self.0.subscribe();
            timeout(patience, progress.wait_for(|progress| !progress.is_running)).await.ok();
        }
        self.0.borrow().last.as_ref().map(|(_, result)| Arc::clone(result))
    }

    async fn run(self, work: impl Future<Output = Option<T>>) {
        let last = work.await.map(|result| (Instant::now(), Arc::new(result)));
        self.0.send_replace(Progress { is_running: false, last });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_work_goes_on_after_the_patience_has_ended() {
        let seconds = Duration::from_secs;
        let latest = Latest::default();
        let get = async |result: u8, takes: u64| {
            let work = async move {
                tokio::time::sleep(seconds(takes)).await;
                Some(result)
            };
            latest.get(seconds(10), seconds(2), work).await.map(|result| *result)
        };
        assert_eq!(get(1, 3).await, None);
        assert_eq!(get(2, 0).await, Some(1), "the first work still runs");
        assert_eq!(get(3, 0).await, Some(1), "its result is fresh");
        tokio::time::sleep(seconds(10)).await;
        assert_eq!(get(4, 0).await, Some(4));
    }
}
