//! Answers the Raft requests of other members.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use base::error::Unavailable;
use base::threads;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use numbering::LogIndex;
use observe::metrics::METRICS;
use openraft::errors::Fatal;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::storage::Snapshot;
use parking_lot::Mutex;
use prost::Message;
use proto::peer as pb;
use proto::peer::lead_request::Request;
use proto::peer::lead_response::Response;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::consensus::{Consensus, Openraft};
use crate::election::Elections;
use crate::grpc::drain::drained_when_dropped;
use crate::grpc::leader_check::ReportsEnd;
use crate::grpc::wire;
use crate::grpc::{probes, tunnel};
use crate::requests::Requests;
use crate::status::Shared;
use crate::storage::log_store::last_log_id;
use crate::storage::receive_snapshot::ReceiveState;
use crate::storage::send_snapshot::SendState;
use crate::storage::state_machine::{StateFiles, stored};
use crate::types::{Indexed, Origin, SnapshotMeta, TypeConfig};

/// Responses that may wait until the peer reads them.
const ANSWERS_MAX: usize = 4096;
/// Heartbeats that may wait for openraft while a disk is slow. Further ones are only answered.
const HEARTBEATS_WAITING_MAX: usize = 64;

/// The receiving side of the protocol. The caller has checked who sends each request.
#[derive(Clone)]
pub struct Service {
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) elections: Arc<Elections>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) receive: Arc<ReceiveState>,
    /// The checkpoints for members that repair their state.
    pub(crate) lent: Arc<SendState>,
    /// The member that is fetching one.
    pub(crate) borrower: Arc<Mutex<Weak<u64>>>,
}

impl Service {
    /// Another member asks for this member's vote.
    ///
    /// # Errors
    /// When the request is malformed, or consensus has ended.
    pub async fn on_vote(&self, request: pb::VoteRequest) -> Result<pb::VoteResponse, Status> {
        Ok(wire::vote_response(&self.elections.vote(wire::to_candidate(request)?).await.map_err(ended)?))
    }

    /// Another member asks whether it would get this member's vote. The answer changes no vote.
    ///
    /// # Errors
    /// When the request is malformed.
    pub fn on_pre_vote(&self, request: pb::VoteRequest) -> Result<pb::VoteResponse, Status> {
        Ok(wire::vote_response(&self.elections.pre_vote(&wire::to_candidate(request)?)))
    }

    /// Accepts entries and heartbeats from a leader. `from` is the leader's name in metrics. Responses come in the
    /// order of the requests, without those that the leader does not need. The stream ends at the first request that is
    /// refused.
    pub fn on_append(
        &self,
        from: &str,
        requests: impl Stream<Item = Result<pb::AppendRequest, Status>> + Send + 'static,
    ) -> impl Stream<Item = Result<pb::AppendResponse, Status>> + Send + 'static {
        let received = METRICS.network.peer_received_bytes.with_label_values(&[from]);
        let sent = METRICS.network.peer_sent_bytes.with_label_values(&[from]);
        // Of each request: the leader's fingerprints, which are used only if the request is accepted, and whether to omit
        // the response.
        let pending = Arc::new(Mutex::new(VecDeque::new()));
        let added = Arc::clone(&pending);
        let stream = ReportsEnd(Arc::clone(&self.consensus.status));
        let requests = requests.scan(stream, move |ReportsEnd(hearing), request| {
            let request = request.and_then(|mut request| {
                received.inc_by(request.encoded_len() as u64);
                added.lock().push_back((std::mem::take(&mut request.fingerprints), request.omit_response));
                wire::to_append_request(request)
            });
            if request.as_ref().is_ok_and(|request| request.vote >= hearing.vote()) {
                hearing.heard_from_leader();
            }
            let request = request.inspect_err(|status| tracing::debug!(%status, "an append stream ends"));
            futures::future::ready(request.ok())
        });
        let status = self.consensus.status.clone();
        let log = self.consensus.log.clone();
        let mut is_first = true;
        let mut respond = move |result: Result<AppendResult<TypeConfig>, Fatal<TypeConfig>>| {
            let result = result.map_err(|fatal| Status::unavailable(fatal.to_string()))?;
            let (fingerprints, omit_response) = pending.lock().pop_front().unwrap_or_default();
            if !matches!(result, Err(AppendError::HigherVote(_))) {
                compare_fingerprints(&status, fingerprints);
            }
            if omit_response && result.is_ok() {
                return Ok(None);
            }
            let mut response = wire::append_response(&result);
            response.log_end = (std::mem::take(&mut is_first) || result.is_err())
                .then(|| pb::Matched { log_id: last_log_id(&log).as_ref().map(wire::log_id) });
            sent.inc_by(response.encoded_len() as u64);
            Ok(Some(response))
        };
        let results = self.consensus.core().stream_append(requests).boxed();
        let results = drained_when_dropped(results, self.consensus.peers.timeouts().request());
        results.filter_map(move |result| futures::future::ready(respond(result).transpose()))
    }

    /// Answers a leader's heartbeats, in order. openraft answers nothing while it writes a vote or shortens the log. A
    /// read needs only that this member has not voted for a later leader. So a slow disk delays no read and no keep-alive.
    pub fn on_heartbeats(
        &self,
        from: &str,
        requests: impl Stream<Item = Result<pb::AppendRequest, Status>> + Send + 'static,
    ) -> impl Stream<Item = Result<pb::AppendResponse, Status>> + Send + 'static {
        let received = METRICS.network.peer_received_bytes.with_label_values(&[from]);
        let sent = METRICS.network.peer_sent_bytes.with_label_values(&[from]);
        let service = self.clone();
        let room = Arc::new(Semaphore::new(HEARTBEATS_WAITING_MAX));
        let stream = ReportsEnd(Arc::clone(&self.consensus.status));
        let answers = requests.and_then(move |request| {
            let _open = &stream;
            received.inc_by(request.encoded_len() as u64);
            service.clone().on_heartbeat(request, Arc::clone(&room))
        });
        answers.inspect_ok(move |response| sent.inc_by(response.encoded_len() as u64))
    }

    async fn on_heartbeat(
        self,
        mut request: pb::AppendRequest,
        room: Arc<Semaphore>,
    ) -> Result<pb::AppendResponse, Status> {
        let consensus @ Consensus { status, peers, .. } = &*self.consensus;
        let fingerprints = std::mem::take(&mut request.fingerprints);
        let request = wire::to_append_request(request)?;
        // Before the vote: only a later leader shortens the log, and its vote comes first.
        let last = last_log_id(&consensus.log);
        let was_silent = !status.heard_from_leader_within(peers.timeouts().loyalty());
        let own = status.vote();
        let result = if request.vote.partial_cmp(&own).is_none_or(Ordering::is_lt) {
            Err(AppendError::HigherVote(own))
        } else if let Some(matched) = request.prev_log_id.filter(|matched| Some(*matched) > last) {
            // The leader may only have guessed that entries of earlier terms are on disk. A received state covers entries too.
            let index = matched.log_index();
            let is_lost =
                matched.leader_id.term == request.vote.leader_id.term && index > status.status().applied;
            // That mutant names entries that are still on their way. It would end the member before a checker sees the bug.
            if is_lost && !mutants::on(mutants::Mutant::AnswerBeforeCommit) {
                status.fence.lose_log(index);
            }
            status.heard_from_leader();
            append_one(consensus.core(), request).await?
        } else {
            status.heard_from_leader();
            // openraft must learn of a new leader, of a leader that is back, and of new commits.
            let committed = request.leader_commit.log_index();
            let is_news = request.vote != own || was_silent || committed > status.status().committed;
            if is_news && let Ok(permit) = room.try_acquire_owned() {
                tokio::spawn(append_one(consensus.core(), request).map(move |_answer| drop(permit)));
            }
            Ok(None)
        };
        if result.is_ok() {
            compare_fingerprints(status, fingerprints);
        }
        Ok(wire::append_response(&result))
    }

    /// The member `from` checks whether this one runs. It calls from the address `remote`.
    pub async fn on_probe(
        &self,
        from: u64,
        remote: Option<SocketAddr>,
        request: pb::ProbeRequest,
    ) -> pb::ProbeResponse {
        let Consensus { status, peers, .. } = &*self.consensus;
        let link = peers.link(from).ok();
        if let (Some(link), Some(remote)) = (&link, remote) {
            peers.called_from(link, remote.ip());
        }
        let cannot_call_back = match &link {
            _ if !request.call_back => peers.cannot_call(from),
            Some(link) => probes::probe(peers, link).await.is_err(),
            None => true,
        };
        let (preference, is_unfit) = self.elections.standing();
        pb::ProbeResponse {
            log_version: state::LOG_VERSION,
            log_write_micros: u32::try_from(status.log_write_time().as_micros()).unwrap_or(u32::MAX),
            preference: preference.0,
            is_unfit,
            peers_reached: peers.answers().len() as u32,
            cannot_call_back,
            is_fenced: status.fence.finding().is_some(),
            committed: status.status().committed.get(),
            start_term: status.start_term.load(Relaxed),
        }
    }

    /// Returns when this member wants a tunnel from the member `from`, or has removed that member.
    ///
    /// # Errors
    /// When that member is unknown.
    pub async fn on_tunnel_wanted(&self, from: u64) -> Result<(), Status> {
        let peers = &self.consensus.peers;
        tunnel::until_wanted(peers, &*peers.link(from)?).await;
        Ok(())
    }

    /// The member `from` opens a connection for this one. Returns the bytes for it.
    ///
    /// # Errors
    /// When this member needs no further tunnel.
    pub async fn on_tunnel(
        &self,
        from: u64,
        chunks: Streaming<pb::Chunk>,
    ) -> Result<impl Stream<Item = pb::Chunk> + use<>, Status> {
        tunnel::accept(&self.consensus.peers, from, chunks).await
    }

    /// The leader hands over to this member or another one.
    ///
    /// # Errors
    /// When the request is malformed, or consensus has ended. When this member would become the leader, but is fenced.
    pub async fn on_transfer_leader(
        &self,
        request: pb::TransferRequest,
    ) -> Result<pb::TransferResponse, Status> {
        if self.consensus.status.status().is_fenced && request.to == self.consensus.status.status().member_id
        {
            return Err(Status::failed_precondition("a fenced member does not lead"));
        }
        let answer = self.consensus.core().handle_transfer_leader(wire::to_transfer_request(request)?).await;
        answer.map(|answer| wire::transfer_response(&answer)).map_err(ended)
    }

    /// Another member sends requests for the leader. It asks for read indexes, and forwards the proposals of its
    /// clients. Only refused proposals get a response. The requests only enter queues, so any runtime can be their `reader`.
    pub fn on_lead(
        &self,
        from: u64,
        requests: impl Stream<Item = Result<pb::LeadRequest, Status>> + Send + 'static,
        reader: Handle,
    ) -> impl Stream<Item = Result<pb::LeadResponse, Status>> + Send + 'static {
        let (answers, receiver) = mpsc::channel(ANSWERS_MAX);
        let service = self.clone();
        reader.spawn(async move {
            let mut requests = pin!(requests);
            // After an error the connection has ended.
            while let Some(Ok(pb::LeadRequest { request: Some(request) })) = requests.next().await {
                match request {
                    Request::ReadIndex(request) => service.on_read_index(request.number, answers.clone()),
                    Request::Propose(request) => service.on_propose(from, request, &answers),
                }
            }
        });
        ReceiverStream::new(receiver).map(Ok)
    }

    fn on_read_index(&self, number: u64, answers: mpsc::Sender<pb::LeadResponse>) {
        self.requests.read_index_for_member(move |read| {
            let answer = match read {
                Ok(index) => pb::ReadIndexResponse { number, index: index.get(), ..Default::default() },
                Err(error) => {
                    pb::ReadIndexResponse { number, refused: refused(error).into(), ..Default::default() }
                }
            };
            respond(&answers, Response::ReadIndex(answer));
        });
    }

    fn on_propose(&self, from: u64, request: pb::ProposeRequest, answers: &mpsc::Sender<pb::LeadResponse>) {
        for pb::Proposal { number, command } in request.proposals {
            let origin = Origin { member_id: from, number };
            let answers = answers.clone();
            self.requests.propose_for_member(command, origin, request.term, move |error| {
                respond(&answers, Response::Refusal(pb::Refusal { number, refused: refused(error).into() }));
            });
        }
    }

    /// A leader offers its state.
    ///
    /// # Errors
    /// When the disk has too little space for it, or a file name is invalid.
    pub async fn on_offer_state(&self, manifest: pb::StateManifest) -> Result<pb::StateProgress, Status> {
        let receive = self.receive.clone();
        blocking(move || Ok(pb::StateProgress { verifies: true, ..receive.offer(manifest)? })).await
    }

    /// Receives bytes of the state.
    ///
    /// # Errors
    /// When these are not the next bytes, or cannot be written.
    pub async fn on_state_chunk(&self, chunk: pb::StateChunk) -> Result<(), Status> {
        let receive = self.receive.clone();
        blocking(move || receive.chunk(&chunk)).await
    }

    /// How much of the state has been received.
    ///
    /// # Errors
    /// When the member ends.
    pub async fn state_progress(&self) -> Result<pb::StateProgress, Status> {
        // On another thread, because this waits for bytes that are being written.
        let receive = self.receive.clone();
        blocking(move || Ok(receive.progress())).await
    }

    /// Replaces this member's state by the received one.
    ///
    /// # Errors
    /// When a file is missing or damaged, the request is malformed, or consensus has ended.
    pub async fn on_install_state(&self, request: pb::InstallRequest) -> Result<pb::InstallResponse, Status> {
        let vote = wire::to_vote(request.vote)?;
        let id = |id: pb::LogId| state::LogId { term: id.term, index: LogIndex::new(id.index) };
        let membership = request.membership_at.map(|at| (id(at), request.membership));
        let malformed = |error: std::io::Error| Status::invalid_argument(error.to_string());
        let meta = SnapshotMeta {
            last_log_id: request.last.map(id).and_then(crate::types::openraft_log_id),
            last_membership: stored(membership).map_err(malformed)?,
        };
        let receive = self.receive.clone();
        let name = request.name;
        let core = self.consensus.core();
        // A separate task, so that the installation continues if the leader stops waiting.
        let installing = tokio::spawn(async move {
            let finishing = Arc::clone(&receive);
            let files =
                blocking(move || finishing.finish(&name).and_then(|files| finishing.verified(files))).await?;
            let snapshot = Snapshot { meta, snapshot: StateFiles::Received(files.clone()) };
            let answer = core.install_full_snapshot(vote, snapshot).await;
            let answer = answer.map_err(|fatal| Status::unavailable(fatal.to_string()))?;
            let installed = move || {
                receive.installed(&files);
                Ok(())
            };
            blocking(installed).await?;
            Ok(pb::InstallResponse { vote: Some(wire::vote(&answer.vote)) })
        });
        installing.await.map_err(ended)?
    }
}

/// Gives one request to openraft. Returns when the log is on disk.
async fn append_one(
    core: Openraft,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<AppendResult<TypeConfig>, Status> {
    let result = pin!(core.stream_append(futures::stream::iter([request]))).next().await;
    result.ok_or_else(|| ended("consensus has ended"))?.map_err(ended)
}

fn compare_fingerprints(status: &Shared, of_leader: Vec<pb::Fingerprint>) {
    for (index, theirs) in of_leader.into_iter().map(crate::status::divergence::decode) {
        status.fingerprints.leader_applied(index, theirs);
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    threads::blocking(work).await.map_err(|error| Status::internal(error.to_string()))?
}

fn ended(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

/// Queues a response. If the peer does not read its responses, this one is lost. Then the peer asks again, or its
/// clients time out.
fn respond(answers: &mpsc::Sender<pb::LeadResponse>, response: Response) {
    answers.try_send(pb::LeadResponse { response: Some(response) }).ok();
}

fn refused(error: Unavailable) -> pb::Refused {
    match error {
        Unavailable::NoLeader => pb::Refused::NoLeader,
        Unavailable::NotLeader { .. } => pb::Refused::NotLeader,
        Unavailable::TimedOut => pb::Refused::TimedOut,
        Unavailable::LeaderChanged => pb::Refused::Discarded,
        Unavailable::TooManyRequests => pb::Refused::TooMany,
        Unavailable::Stopped => pb::Refused::Stopped,
    }
}

#[cfg(test)]
mod tests {
    use proto::peer::append_response::Outcome;

    use super::*;
    use crate::tests::{Memory, block_on, start, wait_for_leadership};

    #[test]
    fn only_responses_that_the_leader_does_not_need_are_omitted() {
        let dir = tempfile::tempdir().expect("a folder");
        block_on(async {
            let raft = start(dir.path(), &Memory::default());
            wait_for_leadership(&raft).await;
            let request = |term, omit_response| {
                let vote = Some(pb::Vote { term, candidate: 8, committed: true });
                Ok(pb::AppendRequest { vote, omit_response, ..Default::default() })
            };
            let requests = [request(100, false), request(100, true), request(100, false), request(1, true)];
            let responses: Vec<_> =
                raft.service().on_append("8", futures::stream::iter(requests)).collect().await;
            let matched = |response: &Result<pb::AppendResponse, Status>| {
                matches!(response, Ok(pb::AppendResponse { outcome: Some(Outcome::Matched(_)), .. }))
            };
            assert_eq!(
                responses.iter().map(matched).collect::<Vec<_>>(),
                [true, true, false],
                "{responses:?}"
            );
            raft.shutdown().await;
        });
    }
}
