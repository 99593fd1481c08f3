//! Sends the leader's entries as etcd's messages.
//!
//! These messages can be lost, late or repeated, and a response does not name its request. So only one number counts: the
//! highest index that a follower has acknowledged in this term. A rejection only makes openraft begin again from there.

use std::collections::VecDeque;
use std::sync::Arc;

use adoption::entries::{to_etcd, with_release};
use futures::stream::{self, BoxStream, Stream, StreamExt};
use numbering::{EtcdTerm, LogIndex};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest};
use proto::raftpb::{Kind, Message};
use tokio::sync::broadcast;
use tokio::time::timeout;
use tonic::Status;

use super::Etcd;
use super::follower::plan::EtcdLogId;
use super::follower::{in_etcd, term_of};
use crate::replication::inflights::{Inflights, limit_in_flight};
use crate::storage::codec;
use crate::storage::log_store::last_log_id;
use crate::transport::link::Link;
use crate::types::{Indexed, OpenraftEntry, OpenraftLogId, TypeConfig};

type Request = AppendEntriesRequest<TypeConfig>;
type Answer = Result<AppendResult<TypeConfig>, Status>;

/// The responses of one kind that a peer sends from now on.
pub(super) struct Responses {
    from: u64,
    kind: Kind,
    all: broadcast::Receiver<Message>,
}

/// The connection of the leader of one term to one follower.
pub(super) struct Replica {
    etcd: Arc<Etcd>,
    link: Arc<Link>,
    term: EtcdTerm,
    responses: Responses,
}

/// One of openraft's streams of requests.
struct Flight {
    replica: Replica,
    requests: stream::Fuse<BoxStream<'static, Request>>,
    inflights: Arc<Inflights>,
    /// The last entry of each request without an answer.
    open: VecDeque<Option<OpenraftLogId>>,
}

impl Etcd {
    /// Answers openraft's requests for one follower, in order.
    pub(crate) async fn replicate(
        self: &Arc<Self>,
        link: &Arc<Link>,
        mut requests: impl Stream<Item = Request> + Send + Unpin + 'static,
    ) -> Result<BoxStream<'static, Answer>, Status> {
        let Some(first) = requests.next().await else { return Ok(stream::empty().boxed()) };
        let mut replica = self.replica(Arc::clone(link), term_of(&first.vote));
        if self.located.lock().get(&link.id) != Some(&replica.term) {
            replica.locate().await?;
            self.located.lock().insert(link.id, replica.term);
        }
        let inflights = Arc::new(Inflights::new(Arc::clone(link), self.peers.timeouts().linger()));
        let requests =
            limit_in_flight(stream::iter([first]).chain(requests), Arc::clone(&inflights)).boxed().fuse();
        let flight = Flight { replica, requests, inflights, open: VecDeque::new() };
        Ok(stream::unfold(flight, |mut flight| async { Some((flight.next().await?, flight)) }).boxed())
    }

    /// Tells the successor to campaign, once it has all entries. The other members need no message.
    pub(crate) async fn hand_over(
        self: &Arc<Self>,
        to: u64,
        request: &TransferLeaderRequest<TypeConfig>,
    ) -> Result<(), Status> {
        if *request.to_node_id() == to {
            let term = term_of(request.from_leader());
            self.replica(self.peers.link(to)?, term)
                .until_it_has(in_etcd(request.last_log_id().copied()))
                .await?;
            self.outbox.send(Kind::TimeoutNow, to, Message { term: term.get(), ..Message::default() });
        }
        Ok(())
    }

    /// Takes the response of a follower or a voter.
    pub(super) fn take_response(&self, response: Message) {
        let index = LogIndex::new(response.index);
        if response.kind() == Kind::AppendResponse
            && !response.reject
            && let Ok(link) = self.peers.link(response.from)
            && index != LogIndex::NONE
            && index <= last_log_id(&self.log).log_index()
        {
            link.record_matched(EtcdTerm::new(response.term).to_consensus(), index);
        }
        // Perhaps nobody waits.
        self.responses.send(response).ok();
    }

    pub(super) fn responses_of(&self, from: u64, kind: Kind) -> Responses {
        Responses { from, kind, all: self.responses.subscribe() }
    }

    pub(super) fn replica(self: &Arc<Self>, link: Arc<Link>, term: EtcdTerm) -> Replica {
        Replica {
            etcd: Arc::clone(self),
            responses: self.responses_of(link.id, Kind::AppendResponse),
            link,
            term,
        }
    }
}

impl Responses {
    pub async fn find(&mut self, is_wanted: impl Fn(&Message) -> bool) -> Message {
        loop {
            // The only error is a loss of messages: the caller's adapter has the sender.
            if let Ok(response) = self.all.recv().await
                && (response.from, response.kind()) == (self.from, self.kind)
                && is_wanted(&response)
            {
                return response;
            }
        }
    }
}

impl Replica {
    /// Waits until the follower has acknowledged an entry that is on its way.
    pub async fn until_it_has(&mut self, entry: EtcdLogId) -> Result<(), Status> {
        let limit = self.etcd.peers.timeouts().request();
        let waiting = async {
            while self.acknowledged() < LogIndex::new(entry.index) {
                self.response_or_probe(entry).await?;
            }
            Ok(())
        };
        timeout(limit, waiting).await.map_err(|_elapsed| silent())?
    }

    fn acknowledged(&self) -> LogIndex {
        self.link.acknowledged(self.term.to_consensus())
    }

    /// Looks for an entry that the follower has, from the end of the log. Without one, it needs all entries or a snapshot.
    async fn locate(&mut self) -> Result<(), Status> {
        let mut index = last_log_id(&self.etcd.log).log_index();
        let mut step = 1;
        while let Some(at) = index.position().filter(|_| self.acknowledged() == LogIndex::NONE) {
            let found = self.etcd.core().with_raft_state(move |state| state.log_ids.get(at.get())).await;
            let entry = found.ok().flatten().ok_or_else(|| Status::cancelled("the log has changed"))?;
            let limit = self.etcd.peers.timeouts().request();
            let answer =
                timeout(limit, self.ask_for(in_etcd(Some(entry)))).await.map_err(|_elapsed| silent())??;
            let purged = self.etcd.log.state().purged.log_index();
            let Some(hint) = answer.filter(|_| index > purged) else { break };
            index = hint.min(index.saturating_sub(step)).max(purged);
            step *= 4;
        }
        Ok(())
    }

    /// If the follower lacks the entry, returns the highest index at which its log may match.
    async fn ask_for(&mut self, entry: EtcdLogId) -> Result<Option<LogIndex>, Status> {
        self.append(entry, Message::default());
        while self.acknowledged() == LogIndex::NONE {
            let response = self.response_or_probe(entry).await?;
            if let Some(rejection) =
                response.filter(|response| response.reject && response.index == entry.index)
            {
                return Ok(Some(LogIndex::new(rejection.reject_hint)));
            }
        }
        Ok(None)
    }

    /// The next response. After a silence, this asks whether the follower has the entry, which reveals a lost message.
    async fn response_or_probe(&mut self, entry: EtcdLogId) -> Result<Option<Message>, Status> {
        let term = self.term;
        let pause = self.etcd.peers.timeouts().heartbeat;
        let response = timeout(pause, self.responses.find(|response| response.term == term.get())).await.ok();
        let is_same_link =
            self.etcd.peers.link(self.link.id).is_ok_and(|link| Arc::ptr_eq(&link, &self.link));
        if term_of(&self.etcd.status.vote()) != term || !is_same_link {
            return Err(Status::cancelled("the term or the members have changed"));
        }
        // The follower would count the question as a heartbeat, and never elect another leader.
        if response.is_none() && !self.etcd.heartbeats.is_quiet() {
            self.append(entry, Message::default());
        }
        Ok(response)
    }

    fn append(&self, previous: EtcdLogId, message: Message) {
        let message =
            Message { term: self.term.get(), log_term: previous.term, index: previous.index, ..message };
        self.etcd.outbox.send(Kind::Append, self.link.id, message);
    }
}

impl Flight {
    async fn next(&mut self) -> Option<Answer> {
        loop {
            let acknowledged = self.replica.acknowledged();
            if let Some(last) = self.open.pop_front_if(|last| last.log_index() <= acknowledged) {
                self.inflights.answered();
                return Some(Ok(Ok(last)));
            }
            let request = match self.open.back().copied() {
                None => self.requests.next().await?,
                Some(sent) => tokio::select! {
                    Some(request) = self.requests.next() => request,
                    response = self.replica.response_or_probe(in_etcd(sent)) => match response {
                        Ok(Some(response)) if response.reject && response.index > self.replica.acknowledged().get() => {
                            return Some(Err(Status::cancelled("a message with entries was lost")));
                        }
                        Ok(_) => continue,
                        Err(status) => return Some(Err(status)),
                    },
                },
            };
            let unknown =
                request.prev_log_id.filter(|previous| previous.log_index() > self.replica.acknowledged());
            if let Some(previous) = unknown.filter(|_| self.open.is_empty()) {
                return Some(Ok(Err(AppendError::Conflict { log_id: previous, hint: None })));
            }
            if let Err(status) = self.send(request) {
                return Some(Err(status));
            }
        }
    }

    /// Sends the entries that the follower lacks. etcd ignores a message that begins before its last committed entry.
    fn send(
        &mut self,
        Request { mut prev_log_id, mut entries, leader_commit, .. }: Request,
    ) -> Result<(), Status> {
        self.open.push_back(entries.last().map(|entry| entry.log_id).or(prev_log_id));
        let acknowledged = self.replica.acknowledged();
        let known = entries.partition_point(|entry| entry.log_id.log_index() <= acknowledged);
        prev_log_id = entries.drain(..known).next_back().map(|entry| entry.log_id).or(prev_log_id);
        let runs_quorate = self.replica.etcd.runs_etcd(self.replica.link.id) == Some(false);
        let convert = |entry: OpenraftEntry| {
            (if runs_quorate { with_release } else { to_etcd })(&codec::encode_entry(entry))
                .ok_or_else(|| Status::internal("etcd lacks a command in the log"))
        };
        let entries = entries.into_iter().map(convert).collect::<Result<_, _>>()?;
        self.replica.append(
            in_etcd(prev_log_id),
            Message { entries, commit: in_etcd(leader_commit).index, ..Message::default() },
        );
        Ok(())
    }
}

fn silent() -> Status {
    Status::deadline_exceeded("the member does not answer")
}
