//! Waits during a start, and asks systemd for the time.

use std::time::Duration;

use anyhow::Context;
use observe::repeats::Repeats;
use tracing::info;

use crate::systemd;

/// The pause between two attempts.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);
/// The same reason for waiting is logged at most once in this time.
pub(crate) const REPEAT: Duration = Duration::from_secs(60);

/// Returns when `is_ready` is true. Until then, the log says `reason`.
pub(crate) async fn until(is_ready: impl Fn() -> bool, reason: &str) {
    let logged = Repeats::every(REPEAT);
    while !is_ready() {
        if logged.allow("") {
            info!("{reason}");
        }
        systemd::wait_for(tokio::time::sleep(PAUSE)).await;
    }
}

/// Does work on files in a thread of its own.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let done = systemd::wait_for(tokio::task::spawn_blocking(work)).await;
    done.context("the thread that takes over the directory")?
}
