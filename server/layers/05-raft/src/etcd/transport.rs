//! etcd's peer protocol: streams of messages and single requests, over HTTP/1.1.

pub(super) mod calls;
pub(super) mod client;
pub(super) mod frames;
pub(super) mod links;
pub(super) mod outbox;
pub(super) mod port;
mod posts;
pub(super) mod receive;
pub(super) mod services;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use numbering::{EtcdTerm, LogIndex};
use openraft::raft::{
    SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use proto::peer::{Method, ProposeRequest};
use proto::raftpb::{Kind, Message};
use tokio::sync::{OwnedSemaphorePermit, RwLockWriteGuard, mpsc};
use tokio::time::timeout;
use tonic::Status;

use super::Etcd;
use crate::storage::send_snapshot::{STALL_MAX, SendState};
use crate::transport::link::Link;
use crate::transport::probes::Answer;
use crate::transport::{Answers, Append, Heartbeat, Sent, Transport};
use crate::types::{Read, TypeConfig, Vote};

#[tonic::async_trait]
impl Transport for Etcd {
    fn is_mixed(&self) -> bool {
        true
    }

    async fn probe(&self, link: &Link) -> Result<Answer, Status> {
        self.ping(link).await
    }

    fn has_stream_from(&self, peer: u64) -> bool {
        self.outbox.reaches(peer)
    }

    async fn append(
        self: Arc<Self>,
        link: Arc<Link>,
        requests: BoxStream<'static, Append>,
    ) -> Result<Answers, Status> {
        self.replicate(&link, requests).await
    }

    /// A response repeats the context of its heartbeat, which has the round and the time.
    async fn heartbeats(&self, link: &Link, mut heartbeats: mpsc::Receiver<Heartbeat>) -> Result<(), Status> {
        while let Some(Heartbeat { sent: Sent { term, round, at }, .. }) = heartbeats.recv().await {
            let context = [round, (at - self.epoch).as_nanos() as u64].map(u64::to_be_bytes).concat().into();
            // etcd believes this number without a look at its log.
            let commit = link.acknowledged(term).min(self.status.status().committed);
            let message = Message {
                term: EtcdTerm::from_consensus(term).get(),
                commit: commit.get(),
                context,
                ..Message::default()
            };
            self.outbox.send(Kind::Heartbeat, link.id, message);
        }
        Ok(())
    }

    /// Each attempt sends a new state.
    async fn send_snapshot(
        self: Arc<Self>,
        link: &Link,
        vote: Vote,
        _at_least: Option<LogIndex>,
    ) -> Result<SnapshotResponse<TypeConfig>, Status> {
        self.ping(link).await?;
        let to = link.id;
        let snapshots = Arc::clone(&self.snapshots);
        let sending = self.send_database(to, vote, move || snapshots.progressed(to, STALL_MAX));
        let transfer = async { Ok((self.snapshots.stream(to, sending).await?, SnapshotResponse { vote })) };
        SendState::reported(to, transfer).await
    }

    fn may_campaign(&self) -> bool {
        self.changes.allow_campaign()
    }

    async fn hold_log(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        Some(self.turn.write().await)
    }

    async fn request_vote(
        &self,
        to: u64,
        request: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, Status> {
        self.ask_for_vote(to, request, is_pre_vote).await
    }

    async fn transfer_leader(
        self: Arc<Self>,
        to: u64,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Status> {
        self.hand_over(to, &request).await.map(Ok)
    }

    fn is_importing(&self) -> bool {
        Etcd::is_importing(self)
    }

    fn forward(
        &self,
        _leader: u64,
        _proposals: ProposeRequest,
        _permits: Vec<OwnedSemaphorePermit>,
    ) -> Result<(), Status> {
        Err(Status::unimplemented("etcd's leader takes only converted entries"))
    }

    async fn read_index(&self, leader: u64) -> Read {
        self.ask_for_read_index(leader).await
    }

    /// Members that run Quorate answer more calls than etcd's peer port has.
    async fn call(&self, to: u64, method: Method, body: Bytes) -> Result<Bytes, Status> {
        if self.runs_etcd(to) == Some(false) {
            return self.peers.call(to, method, body).await;
        }
        let answer = timeout(self.peers.timeouts().request(), self.call_port(to, method, body)).await;
        answer.map_err(|_elapsed| Status::deadline_exceeded(format!("no answer from member {to:x}")))?
    }
}

impl Etcd {
    fn take_heartbeat_response(&self, response: &Message) {
        let ([round, nanos], []) = response.context.as_chunks() else { return };
        let at = self.epoch + Duration::from_nanos(u64::from_be_bytes(*nanos));
        let sent =
            Sent { term: EtcdTerm::new(response.term).to_consensus(), round: u64::from_be_bytes(*round), at };
        self.heartbeats.answered(response.from, sent, Ok(None));
    }
}
