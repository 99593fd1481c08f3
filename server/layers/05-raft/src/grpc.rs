//! Quorate's own peer protocol (`proto/quorate/peer.proto`). [`Grpc`] sends its messages, and [`service`] answers them.

mod append;
mod detour;
mod drain;
pub(super) mod fetch;
pub(super) mod keepalive;
mod leader_check;
mod lend;
mod probes;
pub(super) mod service;
mod snapshot;
mod to_leader;
pub(super) mod tunnel;
pub(super) mod wire;

use std::sync::Arc;

use base::error::Unavailable;
use bytes::Bytes;
use futures::stream::BoxStream;
use histories::Standing;
pub(super) use leader_check::check_after_each_stream;
use numbering::LogIndex;
use openraft::raft::{
    SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
pub(super) use probes::probe_all;
use proto::peer as pb;
use to_leader::ToLeader;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::Status;

use crate::replication::heartbeats::Heartbeats;
use crate::status::Shared;
use crate::storage::send_snapshot::SendState;
use crate::transport::connections::ConnectionKind;
use crate::transport::link::Link;
use crate::transport::peers::Peers;
use crate::transport::probes::Answer;
use crate::transport::{Answers, Append, Heartbeat, Transport};
use crate::types::{Read, TypeConfig, Vote};

/// The sending side of the protocol.
pub(crate) struct Grpc {
    peers: Peers,
    heartbeats: Arc<Heartbeats>,
    snapshots: Arc<SendState>,
    proposals: Arc<ToLeader>,
    reads: Arc<ToLeader>,
}

impl Grpc {
    pub fn new(
        peers: Peers,
        status: &Arc<Shared>,
        heartbeats: Arc<Heartbeats>,
        snapshots: Arc<SendState>,
    ) -> Self {
        let to_leader = |kind| Arc::new(ToLeader::new(peers.clone(), Arc::clone(status), kind));
        let proposals = to_leader(ConnectionKind::Append);
        let reads = to_leader(ConnectionKind::Control);
        Self { peers, heartbeats, snapshots, proposals, reads }
    }
}

#[tonic::async_trait]
impl Transport for Grpc {
    fn is_mixed(&self) -> bool {
        false
    }

    async fn probe(&self, link: &Link) -> Result<Answer, Status> {
        probes::probe(&self.peers, link).await
    }

    async fn calls_both_ways(&self, peer: u64) -> bool {
        let request = pb::ProbeRequest { call_back: true };
        let limit = self.peers.timeouts().request();
        let answer =
            self.peers.control(peer, limit, request, |mut client, r| async move { client.probe(r).await });
        answer.await.is_ok_and(|answer| !answer.cannot_call_back)
    }

    async fn append(
        self: Arc<Self>,
        link: Arc<Link>,
        requests: BoxStream<'static, Append>,
    ) -> Result<Answers, Status> {
        self.send_entries(link, requests).await
    }

    async fn heartbeats(&self, link: &Link, heartbeats: mpsc::Receiver<Heartbeat>) -> Result<(), Status> {
        self.send_heartbeats(link, heartbeats).await
    }

    async fn send_snapshot(
        self: Arc<Self>,
        link: &Link,
        vote: Vote,
        at_least: Option<LogIndex>,
    ) -> Result<SnapshotResponse<TypeConfig>, Status> {
        // Only a peer that answers gets a checkpoint, because its files take disk space as long as it exists.
        if self.probe(link).await?.log_version < state::log_version::OLDEST_PEER {
            // It might misread the state, and ignore authentication, for example.
            return Err(Status::failed_precondition("the member runs a release that is too old: upgrade it"));
        }
        let send = |stored| snapshot::send_checkpoint(&self.snapshots, &self.peers, link, vote, stored);
        SendState::reported(link.id, self.snapshots.transfer(link.id, at_least, send)).await
    }

    async fn request_vote(
        &self,
        to: u64,
        request: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, Status> {
        let has_run = self.peers.ancestry().standing(to) == Standing::HasRun;
        let request = wire::vote_request(&request, has_run);
        let limit = self.peers.timeouts().request();
        let answer = self.peers.control(to, limit, request, |mut client, r| async move {
            if is_pre_vote { client.pre_vote(r).await } else { client.vote(r).await }
        });
        answer.await.and_then(wire::to_vote_response)
    }

    async fn transfer_leader(
        self: Arc<Self>,
        to: u64,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Status> {
        let request = wire::transfer_request(&request);
        let limit = self.peers.timeouts().request();
        let answer = self
            .peers
            .control(to, limit, request, |mut client, r| async move { client.transfer_leader(r).await });
        answer.await.and_then(wire::to_transfer_response)
    }

    fn forward(
        &self,
        leader: u64,
        proposals: pb::ProposeRequest,
        permits: Vec<OwnedSemaphorePermit>,
    ) -> Result<(), Status> {
        self.proposals.propose(leader, proposals, permits)
    }

    async fn read_index(&self, leader: u64) -> Read {
        match self.reads.read_index(leader).await {
            Ok(answer) if answer.refused() == pb::Refused::NotRefused => Ok(LogIndex::new(answer.index)),
            // The caller asks again later, but not forever: the leader may be gone, and a new one not elected yet.
            Ok(_) | Err(_) => Err(Unavailable::NoLeader),
        }
    }

    async fn call(&self, to: u64, method: pb::Method, body: Bytes) -> Result<Bytes, Status> {
        self.peers.call(to, method, body).await
    }
}
