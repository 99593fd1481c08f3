//! Writes the state to disk within two minutes of each change, if RocksDB has not. Until then the log is the only copy of the newest writes.
//! Also merges the small files that these flushes leave.

use std::time::Duration;

use base::shutdown::stopped;
use node::Node;
use node::reads::long_read::blocking;
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(60);

/// Runs until `stop` is true.
pub async fn run(node: Node, mut stop: watch::Receiver<bool>) {
    loop {
        let due = node.status().applied;
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = stopped(&mut stop) => return,
        }
        // A damaged state does not merge its files.
        if node.quota().is_disk_full() || node.raft().is_fenced(node.member_id()) {
            continue;
        }
        let reader = node.reader().clone();
        let flush = move || {
            if reader.persisted_applied()?.index < due {
                reader.flush()?;
            }
            reader.merge_small_files()
        };
        if let Err(fault) = blocking(flush).await {
            tracing::warn!(%fault, "cannot write the state to disk");
        }
    }
}
