//! Stops a member in order, after a signal, after its removal from the cluster, or to start again as the survivor.

use std::time::{Duration, Instant};

use datadir::DataDir;
use net::dial::Dialer;
use node::Node;
use node::peers::port::PeerPort;
use start::Survival;
use tracing::{info, warn};

use crate::auto_membership::survivor;
use crate::end::{End, GRACE};
use crate::peer_view::PeerView;
use crate::tasks::Tasks;
use crate::{removal, systemd};

/// A follower takes entries for this time after a signal. They have already arrived, so no link delays them. Raft takes 64
/// requests for each sync, so with a slow disk it may not reach the later ones.
const LAST_ENTRIES: Duration = Duration::from_millis(100);

/// The parts of a running member that stop in order.
pub(super) struct Running {
    pub(super) node: Node,
    pub(super) dir: DataDir,
    pub(super) peers: PeerPort,
    pub(super) tasks: Tasks,
    /// `None`: the member keeps no copy of its state in etcd's format.
    pub(super) database_file: Option<jobs::database_file::Running>,
    pub(super) dialer: Dialer,
}

impl Running {
    /// Stops the member: uploads to the archive, hands over leadership, finishes open requests, then flushes the log and
    /// the state.
    pub(super) async fn end(mut self, end: End) -> anyhow::Result<End> {
        let started = Instant::now();
        if end != End::Survives {
            systemd::notify("STOPPING=1");
        }
        match end {
            End::Survives => self.tasks.stop().await?,
            End::Signal(signal) => {
                info!(signal, "received signal; shutting down");
                self.tasks.finish_archive().await;
                self.node.raft().begin_stop();
                let has_led = self.node.is_leader();
                hand_over(&self.node).await;
                self.tasks.stop().await?;
                if !has_led {
                    // A follower that was frozen until the signal has entries in its socket. They may be the last copy.
                    tokio::time::sleep(LAST_ENTRIES.saturating_sub(started.elapsed())).await;
                }
            }
            End::Removed => {
                warn!(error = "the member has been permanently removed from the cluster", "server error");
                let stopping = async {
                    // The member can still apply the last entries, and answer the requests that wait for them.
                    tokio::time::sleep(self.node.settings().timeouts.election.min(GRACE)).await;
                    self.tasks.stop().await
                };
                let (settled, stopped) =
                    tokio::join!(removal::settle(&self.node, &self.dir, &self.dialer), stopping);
                settled.and(stopped)?;
            }
        }
        self.node.hub().end();
        self.node.raft().clone().shutdown().await;
        self.peers.close().await;
        if let Some(database_file) = self.database_file {
            self.node.reader().end_background_work();
            database_file.finish().await;
        }
        info!(took_ms = started.elapsed().as_millis() as u64, "log and state are flushed");
        Ok(end)
    }
}

/// Transfers leadership to another voter if this member leads. Otherwise the cluster would have no leader until its
/// election timeout has passed.
async fn hand_over(node: &Node) {
    if !node.is_leader() {
        return info!("skipped leadership transfer; local server is not leader");
    }
    let members = node.reader().members();
    let voters: Vec<u64> =
        members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
    if voters.len() < 2 {
        return info!("skipped leadership transfer for single voting member cluster");
    }
    let Some(successor) = node.raft().successor() else {
        return warn!(error = "unhealthy cluster", "leadership transfer failed");
    };
    let transferee = format!("{successor:x}");
    info!("transferee-member-id" = transferee, "leadership transfer starting");
    let started = Instant::now();
    match node.raft().transfer_leader(successor).await {
        Ok(()) => {
            let took_ms = started.elapsed().as_millis() as u64;
            info!("transferee-member-id" = transferee, took_ms, "leadership transfer finished");
        }
        Err(error) => warn!("transferee-member-id" = transferee, %error, "leadership transfer failed"),
    }
}

/// Returns once this member has to stop without a signal. `survival`: the progress of `--survivor`, if it names this member.
pub(super) async fn without_signal(cluster: PeerView, dialer: &Dialer, survival: Option<Survival>) -> End {
    let needed = survivor::until_needed(&cluster, dialer, survival.unwrap_or(Survival::Done));
    tokio::select! {
        () = removal::until_reported(&cluster.node, dialer) => End::Removed,
        () = needed, if survival.is_some() => End::Survives,
    }
}
