//! Watches who leads: logs each change, and ends streams when there is no leader for too long.

use base::shutdown::stopped;
use node::Node;
use observe::metrics::METRICS;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::info;

/// Ends the streams that require a leader when there is none for too long. Ends all streams when the member stops.
pub async fn end_streams(node: Node, mut stop: watch::Receiver<bool>) {
    // etcd ends them at its third check without a leader, and checks once in each election timeout.
    let patience = node.settings().timeouts.election * 5 / 2;
    let mut changes = node.raft().status_watch();
    let watching = async {
        while changes.wait_for(|status| status.leader == 0).await.is_ok() {
            if timeout(patience, changes.wait_for(|status| status.leader != 0)).await.is_err() {
                node.leadership().report_loss();
                changes.wait_for(|status| status.leader != 0).await.ok();
            }
        }
    };
    tokio::select! {
        () = watching => {}
        () = stopped(&mut stop) => {}
    }
    node.leadership().report_stop();
}

/// Counts and logs the changes of the leader.
pub async fn log_changes(node: Node, mut stop: watch::Receiver<bool>) {
    let mut changes = node.raft().status_watch();
    let mut leader = 0;
    loop {
        let now = changes.borrow_and_update().leader;
        if now != leader {
            if now != 0 {
                METRICS.server.leader_changes.inc();
                info!(leader = format!("{now:x}"), "the cluster has a leader");
            } else {
                info!(lost = format!("{leader:x}"), "the leader is lost");
            }
            leader = now;
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = stopped(&mut stop) => return,
        }
    }
}
