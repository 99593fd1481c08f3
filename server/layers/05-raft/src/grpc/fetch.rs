//! Fetches the state of another member, for a repair.

use std::path::PathBuf;
use std::sync::Arc;

use futures::{StreamExt, stream};
use proto::peer as pb;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tracing::info;

use super::keepalive::pulses;
use super::service::blocking;
use crate::storage::receive_snapshot::ReceiveState;
use crate::storage::send_snapshot::{INSTALL_MAX, STALL_MAX};
use crate::transport::connections::ConnectionKind;
use crate::transport::link::Link;
use crate::transport::peers::Peers;

/// A transfer from one member.
pub(crate) struct Fetch<'a> {
    pub peers: &'a Peers,
    pub link: &'a Link,
    pub receive: &'a Arc<ReceiveState>,
    pub request: pb::LendRequest,
}

impl Fetch<'_> {
    /// Returns the directory with all files, which are not verified yet, and the state's last entry. Continues an interrupted
    /// transfer, if the other member still has its checkpoint. Each chunk sets `progressed_at`.
    pub async fn run(&self, progressed_at: &mut Option<Instant>) -> Result<(PathBuf, u64), Status> {
        let Self { peers, link, receive, request } = self;
        let failed = |status: &Status| peers.failed(link, ConnectionKind::State, status);
        let mut client = peers.client(link, ConnectionKind::State)?;
        let lent = timeout(INSTALL_MAX, client.lend_state(link.request(request.clone()))).await;
        let pb::LentState { manifest, last } = lent.map_err(stalled)?.inspect_err(failed)?.into_inner();
        let manifest = manifest.unwrap_or_default();
        let name = manifest.name.clone();
        let offered = Arc::clone(receive);
        let progress = blocking(move || offered.offer(manifest)).await?;
        if progress.files > 0 || progress.bytes > 0 {
            info!(peer = link.name(), "continuing the transfer of a state, for a repair");
        }
        // The first request tells the lender where to continue. The empty requests after it are keepalives.
        let first = pb::FetchRequest { name: name.clone(), progress: Some(progress) };
        let requests = stream::iter([first]).chain(pulses().map(|_| pb::FetchRequest::default()));
        let chunks = timeout(STALL_MAX, client.fetch_state(link.request(requests))).await;
        let mut chunks = chunks.map_err(stalled)?.inspect_err(failed)?.into_inner();
        while let Some(chunk) =
            timeout(STALL_MAX, chunks.message()).await.map_err(stalled)?.inspect_err(failed)?
        {
            let receive = Arc::clone(receive);
            timeout(STALL_MAX, blocking(move || receive.chunk(&chunk))).await.map_err(stalled)??;
            *progressed_at = Some(Instant::now());
        }
        let receive = Arc::clone(receive);
        Ok((blocking(move || receive.finish(&name)).await?, last))
    }
}

fn stalled(_: tokio::time::error::Elapsed) -> Status {
    Status::deadline_exceeded("the transfer makes no progress")
}
