//! Sends a checkpoint of the state: offers its files, sends those that the member lacks, and asks it to install them.

use std::sync::Arc;

use futures::StreamExt;
use openraft::raft::SnapshotResponse;
use proto::peer as pb;
use tonic::{Code, Status};

use super::keepalive::with_pulses;
use super::wire;
use crate::storage::send_snapshot::{INSTALL_MAX, STALL_MAX, SendState, StoredCheckpoint, chunks};
use crate::transport::connections::ConnectionKind;
use crate::transport::link::Link;
use crate::transport::peers::Peers;
use crate::types::{TypeConfig, Vote};

/// Returns when the member has installed the checkpoint.
pub(super) async fn send_checkpoint(
    snapshots: &Arc<SendState>,
    peers: &Peers,
    link: &Link,
    vote: Vote,
    stored: Arc<StoredCheckpoint>,
) -> Result<SnapshotResponse<TypeConfig>, Status> {
    let to = link.id;
    let stored = &stored;
    let mut client = peers.client(link, ConnectionKind::State)?;
    let offered = client.offer_state(link.request(stored.manifest.clone())).await;
    let progress = offered.inspect_err(|_| snapshots.offer_refused(to))?.into_inner();
    if !progress.verifies {
        snapshots.verify(to, stored).await?;
    }
    snapshots.progressed(to, STALL_MAX);
    tracing::info!(
        peer = format!("{to:x}"),
        files = stored.manifest.files.len(),
        files_there = progress.files,
        bytes = stored.bytes(),
        applied_index = stored.checkpoint.applied.index.get(),
        "sending database snapshot"
    );
    let this = Arc::clone(snapshots);
    let chunks = chunks(Arc::clone(stored), progress).inspect(move |_| this.progressed(to, STALL_MAX));
    with_pulses(link, client.clone(), client.send_state(link.request(chunks))).await.0?;
    snapshots.progressed(to, INSTALL_MAX);
    let membership = stored.checkpoint.membership.clone();
    let id = |id: state::LogId| pb::LogId { term: id.term, index: id.index.get() };
    let install = pb::InstallRequest {
        vote: Some(wire::vote(&vote)),
        name: stored.manifest.name.clone(),
        last: Some(id(stored.checkpoint.applied)),
        membership_at: membership.as_ref().map(|(at, _)| id(*at)),
        membership: membership.map(|(_, opaque)| opaque).unwrap_or_default(),
    };
    let response = client.install_state(link.request(install)).await;
    if response.as_ref().is_err_and(|status| status.code() == Code::DataLoss) {
        snapshots.verify(to, stored).await?;
    }
    Ok(SnapshotResponse { vote: wire::to_vote(response?.into_inner().vote)? })
}
