//! Implements openraft's network traits with the current transport.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt, TryStreamExt, stream};
use numbering::LogIndex;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::{
    AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::heartbeat_timing::HeartbeatTiming;
use super::heartbeats::Heartbeats;
use crate::status::Shared;
use crate::storage::retention::Retention;
use crate::storage::state_machine::StateFiles;
use crate::transport::connections::ConnectionKind;
use crate::transport::link::Link;
use crate::transport::peers::Peers;
use crate::transport::{Append, Transports};
use crate::types::{Indexed, Membership, OpenraftNode, Term, TypeConfig, Vote};

type Rpc<T> = Result<T, RPCError<TypeConfig>>;
type Answers = BoxStream<'static, Rpc<AppendResult<TypeConfig>>>;

/// If an append gets no answer for this time, the leader checks whether the peer is too far behind for the log. The
/// append goes on if it is not.
const SILENCE_MAX: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });
/// The pause after the first failed append. It doubles with each further failure, up to `Timeouts::retry_pause`.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// The parts that openraft's clients use.
#[derive(Clone)]
pub(crate) struct Parts {
    pub transports: Arc<Transports>,
    pub peers: Peers,
    pub retention: Arc<Retention>,
    pub status: Arc<Shared>,
    pub heartbeats: Arc<Heartbeats>,
}

/// Creates the clients of one openraft.
pub(crate) struct Network {
    parts: Parts,
    /// Dropped when openraft ends.
    alive: watch::Sender<()>,
}

impl Network {
    pub fn new(parts: Parts) -> Self {
        Self { parts, alive: watch::Sender::default() }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, id: u64, _node: &OpenraftNode) -> Client {
        Client { id, parts: self.parts.clone(), alive: self.alive.subscribe(), heartbeats: None }
    }

    async fn new_heartbeat_client(&mut self, id: u64, node: &OpenraftNode) -> Client {
        Client { heartbeats: Some(HeartbeatTiming::default()), ..self.new_client(id, node).await }
    }
}

/// openraft's client for one peer.
pub(crate) struct Client {
    id: u64,
    parts: Parts,
    alive: watch::Receiver<()>,
    /// `Some`: this client sends only heartbeats.
    heartbeats: Option<HeartbeatTiming>,
}

impl Client {
    fn failed(&self, kind: ConnectionKind, status: Status) -> RPCError<TypeConfig> {
        if let Ok(link) = self.parts.peers.link(self.id) {
            self.parts.peers.failed(&link, kind, &status);
        }
        error(status)
    }

    async fn append(&self, requests: BoxStream<'static, Append>) -> Result<Answers, Status> {
        let Parts { transports, peers, retention, .. } = &self.parts;
        let link = peers.link(self.id)?;
        let mut closed = Box::pin(self.closed());
        let answers = tokio::select! {
            opened = Arc::clone(transports.current()).append(Arc::clone(&link), requests) => opened?,
            () = &mut closed => return Err(was_closed()),
        };
        Ok(end_when_too_far_behind(answers, link, Arc::clone(retention))
            .map_err(error)
            .take_until(closed)
            .boxed())
    }

    /// Returns when the current term, protocol or openraft has ended. openraft itself reads each stream to its end, and a peer
    /// that hangs sends none.
    fn closed(&self) -> impl Future<Output = ()> + use<> {
        let mut alive = self.alive.clone();
        let mut changes = self.parts.status.watch();
        let term = self.parts.status.vote().leader_id.term;
        let mut switches = self.parts.transports.switches();
        async move {
            tokio::select! {
                _ = alive.changed() => {}
                _ = switches.changed() => {}
                _ = changes.wait_for(|status| status.term.to_consensus() > term) => {}
            }
        }
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        last: Option<LogIndex>,
    ) -> Result<SnapshotResponse<TypeConfig>, Status> {
        let Parts { transports, peers, status, .. } = &self.parts;
        if let Some(finding) = status.fence.finding() {
            sleep(peers.timeouts().retry_pause()).await;
            return Err(Status::failed_precondition(format!(
                "a fenced member sends no state: {}",
                finding.reason
            )));
        }
        let response =
            Arc::clone(transports.current()).send_snapshot(&*peers.link(self.id)?, vote, last).await?;
        if let (Ok(link), Some(last), true) = (peers.link(self.id), last, response.vote == vote) {
            link.record_matched(vote.leader_id.term, last);
        }
        Ok(response)
    }
}

/// Passes the answers to appends on, until the peer is too far behind. openraft never purges entries that it is
/// sending, so a slow peer could keep the whole log. After this error openraft sends the peer a whole state. Each error
/// ends the answers.
fn end_when_too_far_behind(
    answers: impl Stream<Item = Result<AppendResult<TypeConfig>, Status>> + Unpin,
    link: Arc<Link>,
    retention: Arc<Retention>,
) -> impl Stream<Item = Result<AppendResult<TypeConfig>, Status>> {
    let too_far = || Status::out_of_range("the member lags further behind than the log is kept");
    futures::stream::try_unfold((answers, false), move |(mut answers, behind)| {
        let link = Arc::clone(&link);
        let retention = Arc::clone(&retention);
        async move {
            // The error comes after the last answer, so that openraft gets the acknowledgement in it.
            if behind {
                return Err(too_far());
            }
            let answer = loop {
                match timeout(SILENCE_MAX, answers.next()).await {
                    Ok(Some(answer)) => break answer?,
                    Ok(None) => return Ok(None),
                    // Perhaps the peer has nothing to answer.
                    Err(_elapsed) if retention.still_serves(link.last_acknowledged()) => {}
                    Err(_elapsed) => return Err(too_far()),
                }
            };
            // A new leader starts with a low guess. `link` may know that the peer has more.
            let behind = matches!(answer, Ok(Some(matched)) if !retention.still_serves(link.last_acknowledged().max(matched.log_index())));
            Ok(Some((answer, (answers, behind))))
        }
    })
}

fn was_closed() -> Status {
    Status::cancelled("the term or the protocol has changed")
}

/// Converts a status to openraft's errors. After `Unreachable`, openraft pauses before it sends the next request.
fn error(status: Status) -> RPCError<TypeConfig> {
    match status.code() {
        Code::DeadlineExceeded | Code::Cancelled => {
            NetworkError::<TypeConfig>::from_string(status.to_string()).into()
        }
        _ => Unreachable::<TypeConfig>::from_string(status.to_string()).into(),
    }
}

impl NetBackoff<TypeConfig> for Client {
    fn backoff(&self) -> Option<Backoff> {
        let longest = self.parts.peers.timeouts().retry_pause();
        Some(Backoff::new(std::iter::successors(Some(PAUSE_MIN), move |pause| Some(longest.min(*pause * 2)))))
    }
}

impl NetStreamAppend<TypeConfig> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let Some(timing) = &mut self.heartbeats else {
                return self
                    .append(input.boxed())
                    .await
                    .map_err(|status| self.failed(ConnectionKind::Append, status));
            };
            let Parts { transports, peers, heartbeats, .. } = &self.parts;
            let (Some(request), interval) = (input.next().await, peers.timeouts().heartbeat) else {
                return Ok(stream::empty().boxed());
            };
            timing.record(Instant::now(), interval, self.id);
            // The wait ends before the next heartbeat is due.
            let answer = heartbeats.beat(transports, self.id, request, interval / 2).await;
            Ok(stream::iter(answer.map(Ok)).boxed())
        })
    }
}

impl NetVote<TypeConfig> for Client {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let own = request.last_log_id;
        let answer =
            self.parts.transports.current().request_vote(self.id, request, false).await.map_err(error)?;
        self.parts.status.longer_logs.fetch_add((answer.last_log_id > own).into(), Ordering::Relaxed);
        Ok(answer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.parts.transports.current().request_vote(self.id, request, true).await.map_err(error)
    }
}

impl NetSnapshot<TypeConfig> for Client {
    type SnapshotData = StateFiles;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Term, Membership, StateFiles>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            () = self.closed() => Err(error(was_closed()).into()),
            sent = self.send_snapshot(vote, snapshot.meta.last_log_id.map(|last| last.log_index())) => {
                sent.map_err(|status| self.failed(ConnectionKind::State, status).into())
            }
        }
    }
}

impl NetTransferLeader<TypeConfig> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        Arc::clone(self.parts.transports.current()).transfer_leader(self.id, request).await.map_err(error)
    }
}

#[cfg(test)]
mod tests {
    use net::dial::Dialer;
    use numbering::{ClusterId, LogPosition};

    use super::*;
    use crate::storage::retention::tests::{ENTRIES, long};
    use crate::types::new_log_id;

    /// Whether the stream ends with an error after this many answers. `None`: no answer comes.
    async fn ends(
        after: usize,
        answers: impl Stream<Item = Result<AppendResult<TypeConfig>, Status>>,
    ) -> Option<bool> {
        let mut answers = Box::pin(answers.skip(after));
        let answer = timeout(10 * SILENCE_MAX, answers.next()).await;
        answer.ok().map(|answer| answer.is_some_and(|answer| answer.is_err()))
    }

    /// A member whose disk hung, or was slower than the leader's, kept the whole log on the leader.
    #[tokio::test(start_paused = true)]
    async fn a_member_that_lags_too_far_does_not_keep_the_log() {
        let dir = tempfile::tempdir().expect("a folder");
        let retention = Arc::new(long(dir.path()));
        let peers = Peers::new(ClusterId::new(9), 7, Dialer::default(), Default::default());
        let link = peers.add(8, "http://localhost:1");
        let silent =
            || end_when_too_far_behind(futures::stream::pending(), Arc::clone(&link), Arc::clone(&retention));
        let answering = |index| {
            let answers = futures::stream::iter([Ok(Ok(Some(new_log_id(1, index))))]);
            end_when_too_far_behind(answers, Arc::clone(&link), Arc::clone(&retention))
        };
        assert_eq!(ends(1, answering(LogPosition::new(ENTRIES - 1))).await, Some(false));
        assert_eq!(ends(0, answering(LogPosition::new(10))).await, Some(false), "the answer counts");
        assert_eq!(ends(1, answering(LogPosition::new(10))).await, Some(true));
        assert_eq!(ends(0, silent()).await, Some(true));
        assert_eq!(ends(1, silent()).await, Some(false), "openraft reads a closed stream to its end");
        link.record_matched(1, LogIndex::new(ENTRIES - 1));
        assert_eq!(ends(0, silent()).await, None, "it has everything, and nothing to say");
    }
}
