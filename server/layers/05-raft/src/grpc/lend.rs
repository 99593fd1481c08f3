//! Lends the state to a member that repairs its own. Any member without a fence can.

use std::sync::Arc;

use futures::{Stream, StreamExt, future};
use mutants::Rule;
use numbering::LogIndex;
use proto::peer as pb;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::service::Service;
use crate::consensus::Consensus;
use crate::storage::send_snapshot::{STALL_MAX, chunks};

impl Service {
    /// The member `from` asks for a checkpoint.
    ///
    /// # Errors
    /// When `may_lend` refuses, when this member does not apply the entry `at_least` in time, or when the two logs
    /// differ. Also when the checkpoint cannot be made, or is damaged.
    pub async fn on_lend_state(&self, from: u64, request: pb::LendRequest) -> Result<pb::LentState, Status> {
        let Consensus { status, peers, .. } = &*self.consensus;
        self.may_lend(from)?;
        let applied =
            timeout(peers.timeouts().request(), status.wait_applied(LogIndex::new(request.at_least))).await;
        if !matches!(applied, Ok(Ok(()))) {
            return Err(Status::failed_precondition(format!(
                "it has not applied entry {}",
                request.at_least
            )));
        }
        self.consensus.check_history(request.history.unwrap_or_default()).await?;
        let stored = self.lent.checkpoint(from, Some(LogIndex::new(request.at_least))).await?;
        if request.verify && !mutants::breaks(Rule::VerifyRepair) {
            self.lent.verify(from, &stored).await?;
        }
        self.lent.progressed(from, STALL_MAX);
        Ok(pb::LentState {
            manifest: Some(stored.manifest.clone()),
            last: stored.checkpoint.applied.index.get(),
        })
    }

    /// The member `from` fetches the files of its checkpoint.
    ///
    /// # Errors
    /// When `may_lend` refuses, or the checkpoint is gone.
    pub async fn on_fetch_state(
        &self,
        from: u64,
        mut requests: Streaming<pb::FetchRequest>,
    ) -> Result<impl Stream<Item = pb::StateChunk> + use<>, Status> {
        let pb::FetchRequest { name, progress } = requests.message().await?.unwrap_or_default();
        self.may_lend(from)?;
        let stored = self.lent.stored(from).filter(|stored| stored.manifest.name == name);
        let stored = stored.ok_or_else(|| Status::aborted("its checkpoint is gone"))?;
        // The stream of chunks owns this `Arc`. So `may_lend` refuses other members until the stream is dropped.
        let borrower = Arc::new(from);
        *self.borrower.lock() = Arc::downgrade(&borrower);
        let lent = Arc::clone(&self.lent);
        let chunks = chunks(stored, progress.unwrap_or_default()).inspect(move |_| {
            lent.progressed(*borrower, STALL_MAX);
        });
        // All further requests are keepalives. The transfer stops when their stream ends.
        Ok(chunks.take_until(requests.for_each(|_| future::ready(()))))
    }

    /// Refuses if this member is fenced or damaged, does not know the member `to`, or is sending its state to another
    /// borrower.
    fn may_lend(&self, to: u64) -> Result<(), Status> {
        let Consensus { status, peers, .. } = &*self.consensus;
        let refusal = if status.is_fenced() || status.fence.finding().is_some() {
            "it is fenced too"
        } else if peers.link(to).is_err() {
            // A checkpoint takes disk space, and any caller can invent ids.
            "it does not know this member"
        } else if self.borrower.lock().upgrade().is_some_and(|borrower| *borrower != to) {
            "another member is repairing itself"
        } else {
            return Ok(());
        };
        Err(Status::failed_precondition(refusal))
    }
}
