//! Answers the calls of other members. Refuses calls for another cluster, member or history, and calls of removed members.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt};
use histories::{Call, Meeting, Need};
use net::dial::connection_errors::{OTHER_CLUSTER, OTHER_HISTORY, OTHER_MEMBER};
use observe::metrics::METRICS;
use observe::repeats::Repeats;
use parking_lot::Mutex;
use proto::peer::peer_server::{Peer, PeerServer};
use proto::peer::{self as pb, MESSAGE_BYTES_MAX};
use raft::transport::listen::Connection;
use raft::{HEARTBEATS_HEADER, OMITS_RESPONSES_HEADER, Pass, call_of, refusal_of_removed};
use tokio::runtime::Handle;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Response, Status, Streaming};
use tracing::{info, warn};

use crate::Node;
use crate::peers::calls;
use crate::peers::contradiction::LeaderCheck;

/// The maximum number of unknown callers with their own metrics. Any caller can invent ids.
const STRANGERS_MAX: usize = 32;

/// Peers retry at once. The same refusal is logged at most once in this time.
static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));

/// The gRPC service for other members.
pub struct PeerService {
    node: Node,
    leader_check: LeaderCheck,
    /// The start of the current transfer of a state.
    receiving: Mutex<Option<Instant>>,
    /// Callers that were unknown when they called. During its start, this member knows no other members.
    strangers: Mutex<BTreeSet<u64>>,
}

/// A member whose history may make its call.
struct Caller {
    from: u64,
    pass: Pass,
    /// True if this member has forced a cluster from the caller's history. It may not know the caller, which is removed anyway.
    is_replaced: bool,
}

impl PeerService {
    /// Creates the service for the peer port.
    pub fn new(node: Node) -> PeerServer<Self> {
        let leader_check = LeaderCheck::new(node.clone());
        PeerServer::new(Self { node, leader_check, receiving: Mutex::default(), strangers: Mutex::default() })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// The caller's member id and the request, if the call is for this cluster, this member and this history.
    async fn accept<T>(&self, request: Request<T>, need: Need) -> Result<(u64, T), Status> {
        let (Caller { from, .. }, request) = self.accept_caller(request, need).await?;
        Ok((from, request))
    }

    /// The same for a stream. It ends if this member gets a history that the caller's claim does not fit.
    async fn accept_stream<T>(
        &self,
        request: Request<Streaming<T>>,
        need: Need,
    ) -> Result<(u64, impl Stream<Item = Result<T, Status>> + use<T>), Status> {
        let (Caller { from, mut pass, .. }, messages) = self.accept_caller(request, need).await?;
        Ok((from, messages.take_while(move |_| std::future::ready(pass.holds()))))
    }

    async fn accept_caller<T>(&self, request: Request<T>, need: Need) -> Result<(Caller, T), Status> {
        let caller = self.check_caller(request.metadata(), need)?;
        self.refuse_removed(caller.from, caller.is_replaced)?;
        if !self.node.takes_own_protocol().await {
            return Err(Status::failed_precondition("this member speaks etcd's peer protocol"));
        }
        Ok((caller, request.into_inner()))
    }

    fn check_caller(&self, metadata: &MetadataMap, need: Need) -> Result<Caller, Status> {
        let call = call_of(metadata)?;
        let raft = self.node.raft();
        raft.ancestry().note_call(&call, || raft.voters() == [self.node.member_id()]);
        self.check_receiver(&call)?;
        // A member without an id names the history that it would join. It is no peer yet.
        if call.from == 0 && need == Need::Contact {
            if call.claim.pedigree.id().is_some_and(|id| Some(id) != raft.ancestry().pedigree().id()) {
                return Err(Status::failed_precondition(OTHER_HISTORY));
            }
            return Ok(Caller { from: 0, pass: Pass::FINAL, is_replaced: false });
        }
        let (meeting, pass) = raft.ancestry().admit(call.from, &call.claim, need)?;
        Ok(Caller { from: call.from, pass, is_replaced: meeting == Meeting::HasReplaced })
    }

    fn check_receiver(&self, &Call { cluster_id: cluster, from, to, .. }: &Call) -> Result<(), Status> {
        let logs = |reason: &str| LOGGED.allow(&format!("{reason} {cluster:x} {from:x} {to:x}"));
        if cluster != self.node.cluster_id() {
            if logs("cluster") {
                warn!(
                    local_member_id = format!("{:x}", self.node.member_id()),
                    local_cluster_id = format!("{:x}", self.node.cluster_id()),
                    remote_peer_id = format!("{from:x}"),
                    remote_cluster_id = format!("{cluster:x}"),
                    "request cluster ID mismatch"
                );
            }
            return Err(Status::failed_precondition(OTHER_CLUSTER));
        }
        if to != self.node.member_id() {
            if logs("member") {
                warn!(
                    local_member_id = format!("{:x}", self.node.member_id()),
                    to = format!("{to:x}"),
                    remote_peer_id = format!("{from:x}"),
                    // Start scripts wait for this text of etcd.
                    error = "ignored streaming request; ID mismatch",
                    "ignored a message for another member"
                );
            }
            return Err(Status::failed_precondition(format!("{OTHER_MEMBER} {:x}", self.node.member_id())));
        }
        Ok(())
    }

    fn refuse_removed(&self, from: u64, is_replaced: bool) -> Result<(), Status> {
        if !is_replaced && !self.node.reader().removed(from) {
            return Ok(());
        }
        if LOGGED.allow(&format!("removed {from:x}")) {
            warn!(
                local_member_id = format!("{:x}", self.node.member_id()),
                removed_member_id = format!("{from:x}"),
                "rejected message from removed member"
            );
        }
        Err(refusal_of_removed(from))
    }

    /// The caller's label in metrics.
    fn label(&self, from: u64) -> String {
        if !self.node.reader().members().iter().any(|member| member.id == from)
            && !is_among_first(&mut self.strangers.lock(), from)
        {
            return "other".to_owned();
        }
        format!("{from:x}")
    }

    /// Records the end of a state transfer in metrics and in the log.
    fn record_transfer(&self, from: u64, failure: Option<&Status>) {
        let from = self.label(from);
        let network = &METRICS.network;
        let labels = [from.as_str()];
        network.snapshot_receive_inflight.with_label_values(&labels).set(0);
        let took = self.receiving.lock().take().map(|began| began.elapsed()).unwrap_or_default();
        if let Some(failure) = failure {
            network.snapshot_receive_failures.with_label_values(&labels).inc();
            return warn!(
                remote_peer_id = from,
                error = failure.message(),
                "failed to receive a database snapshot"
            );
        }
        network.snapshot_receive_success.with_label_values(&labels).inc();
        network.snapshot_receive_seconds.with_label_values(&labels).observe(took.as_secs_f64());
        METRICS.storage.snap_db_save_seconds.observe(took.as_secs_f64());
        info!(
            remote_peer_id = from,
            took_ms = took.as_millis() as u64,
            "received and applied a database snapshot"
        );
    }
}

/// Whether the id is one of the first [`STRANGERS_MAX`] ids.
fn is_among_first(first: &mut BTreeSet<u64>, id: u64) -> bool {
    if first.len() < STRANGERS_MAX {
        first.insert(id);
    }
    first.contains(&id)
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Peer for PeerService {
    type AppendStream = Pin<Box<dyn Stream<Item = Result<pb::AppendResponse, Status>> + Send>>;
    type LeadStream = Pin<Box<dyn Stream<Item = Result<pb::LeadResponse, Status>> + Send>>;
    type TunnelStream = Pin<Box<dyn Stream<Item = Result<pb::Chunk, Status>> + Send>>;
    type FetchStateStream = Pin<Box<dyn Stream<Item = Result<pb::StateChunk, Status>> + Send>>;
    type PulsesStream = Pin<Box<dyn Stream<Item = Result<pb::Pulse, Status>> + Send>>;

    async fn append(&self, request: Request<Streaming<pb::AppendRequest>>) -> Answer<Self::AppendStream> {
        let only_heartbeats = request.metadata().contains_key(HEARTBEATS_HEADER);
        let (from, requests) = self.accept_stream(request, Need::CallerLeads).await?;
        let from = self.label(from);
        let failures = METRICS.network.peer_received_failures.with_label_values(&[&from]);
        let requests = requests.inspect(move |request| failures.inc_by(u64::from(request.is_err())));
        if only_heartbeats {
            return Ok(Response::new(Box::pin(self.node.raft().service().on_heartbeats(&from, requests))));
        }
        let check = self.leader_check.clone();
        let requests = requests
            .map(move |request| request.and_then(|request| check.check_append(&request).map(|()| request)));
        let mut response: Response<Self::AppendStream> =
            Response::new(Box::pin(self.node.raft().service().on_append(&from, requests)));
        response.metadata_mut().insert(OMITS_RESPONSES_HEADER, MetadataValue::from_static("true"));
        Ok(response)
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Answer<pb::VoteResponse> {
        let (_, request) = self.accept(request, Need::CallerLeads).await?;
        self.node.raft().service().on_vote(request).await.map(Response::new)
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> Answer<pb::VoteResponse> {
        let (_, request) = self.accept(request, Need::CallerLeads).await?;
        self.node.raft().service().on_pre_vote(request).map(Response::new)
    }

    async fn transfer_leader(&self, request: Request<pb::TransferRequest>) -> Answer<pb::TransferResponse> {
        let (_, request) = self.accept(request, Need::CallerLeads).await?;
        self.node.raft().service().on_transfer_leader(request).await.map(Response::new)
    }

    async fn lead(&self, request: Request<Streaming<pb::LeadRequest>>) -> Answer<Self::LeadStream> {
        let reader = request.extensions().get().map(|connection: &Connection| connection.runtime.clone());
        let (from, requests) = self.accept_stream(request, Need::ReceiverLeads).await?;
        let answers =
            self.node.raft().service().on_lead(from, requests, reader.unwrap_or_else(Handle::current));
        Ok(Response::new(Box::pin(answers)))
    }

    async fn call(&self, request: Request<pb::CallRequest>) -> Answer<pb::CallResponse> {
        // Members also make these calls while their Raft speaks etcd's protocol.
        let Caller { from, is_replaced, .. } = self.check_caller(request.metadata(), Need::Contact)?;
        let request = request.into_inner();
        if request.method() != pb::Method::Removal {
            self.refuse_removed(from, is_replaced)?;
        }
        let method = request.method();
        let body = request.body;
        let answer = match from {
            0 => calls::answer_newcomer(&self.node, method, body).await,
            _ => calls::serve_forwarded(&self.node, method, body).await,
        };
        let answer = match answer {
            Ok(body) => pb::CallResponse { body, ..Default::default() },
            Err(status) => pb::CallResponse {
                code: status.code().into(),
                message: status.message().to_owned(),
                ..Default::default()
            },
        };
        Ok(Response::new(answer))
    }

    async fn probe(&self, request: Request<pb::ProbeRequest>) -> Answer<pb::ProbeResponse> {
        let remote = request.extensions().get().and_then(|connection: &Connection| connection.remote);
        let (from, request) = self.accept(request, Need::Contact).await?;
        Ok(Response::new(self.node.raft().service().on_probe(from, remote, request).await))
    }

    async fn tunnel_wanted(
        &self,
        request: Request<pb::TunnelWantedRequest>,
    ) -> Answer<pb::TunnelWantedResponse> {
        let (from, _) = self.accept(request, Need::Contact).await?;
        self.node.raft().service().on_tunnel_wanted(from).await?;
        // So a removed member learns of its removal at once, and not at its next probe.
        self.refuse_removed(from, false)?;
        Ok(Response::new(pb::TunnelWantedResponse {}))
    }

    async fn tunnel(&self, request: Request<Streaming<pb::Chunk>>) -> Answer<Self::TunnelStream> {
        let (from, chunks) = self.accept(request, Need::Contact).await?;
        Ok(Response::new(Box::pin(self.node.raft().service().on_tunnel(from, chunks).await?.map(Ok))))
    }

    async fn pulses(&self, request: Request<pb::PulseRequest>) -> Answer<Self::PulsesStream> {
        self.accept(request, Need::Contact).await?;
        Ok(Response::new(Box::pin(raft::pulses())))
    }

    async fn offer_state(&self, request: Request<pb::StateManifest>) -> Answer<pb::StateProgress> {
        let (from, manifest) = self.accept(request, Need::CallerLeads).await?;
        METRICS.network.snapshot_receive_inflight.with_label_values(&[&self.label(from)]).set(1);
        self.receiving.lock().get_or_insert_with(Instant::now);
        let progress = self.node.raft().service().on_offer_state(manifest).await;
        progress.map(Response::new).inspect_err(|failure| self.record_transfer(from, Some(failure)))
    }

    async fn send_state(&self, request: Request<Streaming<pb::StateChunk>>) -> Answer<pb::StateProgress> {
        let (from, mut chunks) = self.accept(request, Need::CallerLeads).await?;
        while let Some(chunk) = chunks.next().await {
            let taken = async { self.node.raft().service().on_state_chunk(chunk?).await };
            taken.await.inspect_err(|failure| self.record_transfer(from, Some(failure)))?;
        }
        self.node.raft().service().state_progress().await.map(Response::new)
    }

    async fn install_state(&self, request: Request<pb::InstallRequest>) -> Answer<pb::InstallResponse> {
        let (from, request) = self.accept(request, Need::CallerLeads).await?;
        self.leader_check
            .check_install(&request)
            .inspect_err(|failure| self.record_transfer(from, Some(failure)))?;
        let answer = self.node.raft().service().on_install_state(request).await;
        self.record_transfer(from, answer.as_ref().err());
        answer.map(Response::new)
    }

    async fn lend_state(&self, request: Request<pb::LendRequest>) -> Answer<pb::LentState> {
        let (from, request) = self.accept(request, Need::ReceiverLeads).await?;
        self.node.raft().service().on_lend_state(from, request).await.map(Response::new)
    }

    async fn fetch_state(
        &self,
        request: Request<Streaming<pb::FetchRequest>>,
    ) -> Answer<Self::FetchStateStream> {
        let (from, requests) = self.accept(request, Need::ReceiverLeads).await?;
        Ok(Response::new(Box::pin(self.node.raft().service().on_fetch_state(from, requests).await?.map(Ok))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each invented id created new metrics, without a limit.
    #[test]
    fn metrics_for_invented_ids_are_limited() {
        let mut first = BTreeSet::new();
        assert_eq!((0..10_000).filter(|id| is_among_first(&mut first, *id)).count(), STRANGERS_MAX);
        assert!(is_among_first(&mut first, 0), "an early caller keeps its metrics");
    }
}
