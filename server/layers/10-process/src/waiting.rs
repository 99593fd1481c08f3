//! Keeps a starting member from serving clients until a condition holds.

use std::time::Duration;

use observe::repeats::Repeats;
use tracing::info;

use crate::systemd;

const PAUSE: Duration = Duration::from_millis(500);
/// The reason is logged once in this time.
const REPEAT: Duration = Duration::from_secs(60);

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
