//! Raises the data directory to the newest format once all members run a release that knows it. Until then, an upgrade can go back.

use std::time::Duration;

use base::shutdown::stopped;
use base::threads::blocking;
use datadir::Format;
use node::Node;
use state::log_version::WITH_NEWEST_FORMAT;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

/// The pause after a failure.
const PAUSE: Duration = Duration::from_secs(60);

/// Ends when the directory has the format, or `stop` is true.
pub async fn run(node: Node, format: Format, mut stop: watch::Receiver<bool>) {
    let raising = async {
        node.raft().ancestry().until_stored().await;
        while !node.is_upgraded_to(WITH_NEWEST_FORMAT) {
            sleep(node.settings().timeouts.election).await;
        }
        while let Err(error) = raise(&format).await {
            warn!(error = format!("{error:#}"), "cannot raise the format of the data directory");
            sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = raising => {}
        () = stopped(&mut stop) => {}
    }
}

async fn raise(format: &Format) -> anyhow::Result<()> {
    let format = format.clone();
    blocking(move || format.raise_to_7()).await?
}
