//! Measures the prefixes of `--prefix-quotas`, and publishes their limits.

use std::time::{Duration, Instant};

use base::shutdown::stopped;
use node::Node;
use observe::repeats::Repeats;
use tokio::sync::watch;
use tracing::warn;

/// The shortest pause between two measurements …
const INTERVAL: Duration = Duration::from_secs(10);
/// … and how many times longer than the last measurement it is at least. A large database needs time for each one.
const PAUSE_FACTOR: u32 = 20;
/// The same failure is logged at most once in this time.
const REPEAT: Duration = Duration::from_secs(600);

/// Measures the sizes regularly, and keeps the published limits current.
pub async fn run(node: Node, mut stop: watch::Receiver<bool>) {
    let mut measured = None;
    let logged = Repeats::every(REPEAT);
    loop {
        let revision = node.revision();
        let began = Instant::now();
        if measured != Some(revision) && !node.prefixes().is_empty() {
            let prefixes = node.prefixes().clone();
            match node.read_whole(move |reader| prefixes.measure(reader)).await {
                Ok(()) => measured = Some(revision),
                Err(failure) => warn!(%failure, "cannot measure the sizes of the prefixes"),
            }
        }
        tokio::select! {
            () = tokio::time::sleep(INTERVAL.max(began.elapsed() * PAUSE_FACTOR)) => {}
            () = stopped(&mut stop) => return,
        }
        if let Err(failure) = node.publish_prefix_limits().await
            && logged.allow(&failure.to_string())
        {
            warn!(%failure, "the limits of --prefix-quotas are not in effect yet");
        }
    }
}
