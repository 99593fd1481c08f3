//! Raises the data directory to format 6 once all members run a release that knows it. Until then, an upgrade can go back.

use std::time::Duration;

use base::shutdown::stopped;
use base::threads::blocking;
use datadir::Format;
use node::Node;
use state::log_version::WITH_FORMAT_6;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

/// The pause after a failure.
const PAUSE: Duration = Duration::from_secs(60);

/// Ends when the directory has the format, or `stop` is true.
pub async fn run(node: Node, format: Format, mut stop: watch::Receiver<bool>) {
    let raising = async {
        while !node.is_upgraded_to(WITH_FORMAT_6) {
            sleep(node.settings().timeouts.election).await;
        }
        while let Err(error) = raise(&node, &format).await {
            warn!(error = format!("{error:#}"), "cannot raise the format of the data directory");
            sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = raising => {}
        () = stopped(&mut stop) => {}
    }
}

/// Raises the format now, if that is due. A member that has joined others calls this before it serves. Otherwise a job that
/// deletes `*.log` could hit its Raft log until the next check of [`run`], which also repeats and logs a failure.
pub async fn raise_if_due(node: &Node, format: &Format) {
    if node.is_upgraded_to(WITH_FORMAT_6) {
        raise(node, format).await.ok();
    }
}

async fn raise(node: &Node, format: &Format) -> anyhow::Result<()> {
    let format = format.clone();
    blocking(move || format.raise_to_newest()).await??;
    node.raft().rename_segments().await
}
