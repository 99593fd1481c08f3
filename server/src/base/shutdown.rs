//! How a member stops: on request, or after a fault.

use std::fmt::Display;

use datadir::IF_DAMAGED;
use state::error::is_full_disk;
use tokio::sync::watch;

/// Returns once the member is told to stop.
pub async fn stopped(stop: &mut watch::Receiver<bool>) {
    if stop.wait_for(|stop| *stop).await.is_err() {
        tracing::debug!("the sender of the stop signal is gone");
    }
}

/// Logs a fault and ends the process: from now on the member could give wrong responses, or lose writes.
pub fn fatal(error: &dyn Display) -> ! {
    let advice = match is_full_disk(error) {
        true => "free disk space, then start the member again",
        false => IF_DAMAGED,
    };
    tracing::error!(%error, "the member stops after a fault; {advice}");
    #[cfg(feature = "simulation")]
    crate::base::simulation::end_member(error);
    #[cfg(not(feature = "simulation"))]
    std::process::abort()
}
