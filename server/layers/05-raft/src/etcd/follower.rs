//! Gives the messages of leaders and candidates to openraft, one after the other, and answers them.
//!
//! Only this task changes a follower's log. So the log is still the same when openraft gets a [`plan`]'s step. Messages that
//! arrive during a sync share the next one.

pub(super) mod plan;
pub(super) mod reads;

use std::io;
use std::sync::Arc;

use adoption::entries;
use numbering::{EtcdTerm, LogIndex};
use openraft::EntryPayload;
use openraft::errors::Fatal;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::Snapshot;
use parking_lot::Mutex;
use proto::peer::MESSAGE_BYTES_MAX;
use proto::raftpb::{Entry, Kind, Message};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tracing::warn;

use self::plan::{EtcdLogId, Step, Unfit};
use super::snapshot::{self, Checked};
use super::{Etcd, Release, stop};
use crate::consensus::Consensus;
use crate::election::Elections;
use crate::storage::codec;
use crate::storage::state_machine::StateFiles;
use crate::types::{Command, Indexed, OpenraftEntry, OpenraftLogId, TypeConfig, Vote, openraft_log_id};

/// Messages that may wait. Then the streams are not read, and etcd holds further ones back.
const MESSAGES_MAX: usize = 4096;

/// The queue of the follower.
pub(super) struct Inbox {
    inputs: mpsc::Sender<Input>,
    /// Until the follower starts.
    receiver: Mutex<Option<mpsc::Receiver<Input>>>,
    free_bytes: Arc<Semaphore>,
}

pub(super) struct Input {
    message: Message,
    /// The sender's release.
    release: Release,
    snapshot: Option<Checked>,
    memory: Option<OwnedSemaphorePermit>,
}

impl Inbox {
    pub fn new() -> Self {
        let (inputs, receiver) = mpsc::channel(MESSAGES_MAX);
        Self {
            inputs,
            receiver: Mutex::new(Some(receiver)),
            free_bytes: Arc::new(Semaphore::new(MESSAGE_BYTES_MAX)),
        }
    }

    pub async fn push(&self, message: Message, release: Release) {
        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        let memory = Arc::clone(&self.free_bytes).acquire_many_owned(bytes as u32).await.ok();
        // After an error, the member stops or speaks its own protocol.
        self.inputs.send(Input { message, release, snapshot: None, memory }).await.ok();
    }

    pub async fn push_snapshot(&self, message: Message, release: Release, snapshot: Checked) {
        self.inputs.send(Input { message, release, snapshot: Some(snapshot), memory: None }).await.ok();
    }
}

/// The vote that made the sender of a message the leader. `None`: no leader has its term, or its id.
pub(super) fn vote_of(message: &Message) -> Option<Vote> {
    let term = EtcdTerm::new(message.term);
    let is_possible = term > EtcdTerm::FOUNDING && ![0, message.to].contains(&message.from);
    is_possible.then(|| Vote::new_committed(term.to_consensus(), message.from))
}

/// The same entry in the numbers of the state.
pub(super) fn in_state(id: EtcdLogId) -> state::LogId {
    state::LogId { term: EtcdTerm::new(id.term).to_consensus(), index: LogIndex::new(id.index) }
}

pub(super) fn in_openraft(id: EtcdLogId) -> Option<OpenraftLogId> {
    openraft_log_id(in_state(id))
}

/// The opposite of [`in_openraft`].
pub(super) fn in_etcd(id: Option<OpenraftLogId>) -> EtcdLogId {
    let Some(id) = id else { return EtcdLogId::default() };
    EtcdLogId { term: EtcdTerm::from_consensus(id.leader_id.term).get(), index: id.log_index().get() }
}

/// The term of a vote, as etcd counts it.
pub(super) fn term_of(vote: &Vote) -> EtcdTerm {
    EtcdTerm::from_consensus(vote.leader_id.term)
}

pub(super) struct Follower<'a> {
    etcd: Arc<Etcd>,
    consensus: &'a Consensus,
    elections: &'a Elections,
    inbox: mpsc::Receiver<Input>,
    /// True: a snapshot has brought other members.
    has_installed: bool,
}

impl<'a> Follower<'a> {
    pub fn new(etcd: Arc<Etcd>, consensus: &'a Consensus, elections: &'a Elections) -> Self {
        let inbox = etcd.inbox.receiver.lock().take().expect("a member has one follower");
        Self { etcd, consensus, elections, inbox, has_installed: false }
    }

    /// Returns between two messages, when openraft needs other members.
    pub async fn run(&mut self) -> anyhow::Result<()> {
        let etcd = Arc::clone(&self.etcd);
        let mut inputs = Vec::new();
        while !std::mem::take(&mut self.has_installed) {
            tokio::select! {
                biased;
                () = etcd.change_is_due() => break,
                _ = self.inbox.recv_many(&mut inputs, MESSAGES_MAX) => {}
            }
            let began = tokio::time::Instant::now();
            let _memory: Vec<_> = inputs.iter_mut().filter_map(|input| input.memory.take()).collect();
            inputs.dedup_by(|next, before| plan::merge(&mut before.message, &mut next.message));
            for input in inputs.drain(..) {
                let _turn = etcd.turn.read().await;
                match input.message.kind() {
                    Kind::Vote | Kind::PreVote => {
                        etcd.answer_candidate(self.elections, &input.message).await?
                    }
                    Kind::TimeoutNow => etcd.take_over(&input.message).await?,
                    Kind::AppendResponse | Kind::HeartbeatResponse => {
                        self.consensus.step_down(EtcdTerm::new(input.message.term).to_consensus()).await;
                    }
                    _ => self.take(input).await?,
                }
            }
            if !etcd.settings.serves && etcd.status.status().is_learner {
                tokio::time::sleep_until(began + etcd.peers.timeouts().linger()).await;
            }
        }
        Ok(())
    }

    async fn take(&mut self, Input { message, release, snapshot, .. }: Input) -> anyhow::Result<()> {
        let Some(vote) = vote_of(&message).filter(|vote| *vote >= self.etcd.status.vote()) else {
            return Ok(());
        };
        let kind = message.kind();
        let leader = message.from;
        let start = message.index;
        let mut response =
            Message { term: message.term, index: plan::end_of(&message).index, ..Message::default() };
        let mut request =
            AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        let mut install = None;
        match self.plan(message).await? {
            Ok(Step::Append { previous, entries, commit }) => {
                request.prev_log_id = in_openraft(previous);
                request.entries =
                    entries.into_iter().map(|entry| self.entry(entry, release)).collect::<io::Result<_>>()?;
                request.leader_commit = commit.and_then(in_openraft);
            }
            Ok(Step::Reject(hint)) => {
                response = Message {
                    reject: true,
                    index: start,
                    reject_hint: hint.index,
                    log_term: hint.term,
                    ..response
                };
            }
            Ok(Step::Install(_)) => install = Some(snapshot.expect("this kind of message has a file")),
            Err(error @ Unfit::Malformed) => {
                warn!(%error, from = format!("{leader:x}"), "ignored a message of a peer");
                return Ok(());
            }
            Err(Unfit::Lost(index)) => self.etcd.status.fence.lose_log(LogIndex::new(index)),
            Err(error) => stop(&error),
        }
        // This also stores the vote, before a snapshot replaces the log.
        let is_news = !response.reject || vote != self.etcd.status.vote();
        if is_news && self.etcd.core().append_entries(request).await?.is_err() {
            return Ok(());
        }
        if let Some(Checked { database, file: _file }) = install {
            let snapshot =
                Snapshot { meta: snapshot::meta(&database)?, snapshot: StateFiles::Database(database) };
            if self.etcd.core().install_full_snapshot(vote, snapshot).await?.vote != vote {
                return Ok(());
            }
            self.has_installed = true;
        }
        if kind != Kind::Heartbeat {
            self.etcd.outbox.send(Kind::AppendResponse, leader, response);
        }
        Ok(())
    }

    async fn plan(&self, message: Message) -> Result<Result<Step, Unfit>, Fatal<TypeConfig>> {
        let core = self.etcd.core();
        let planned = core.with_raft_state(move |state| {
            let term_at = &|index| {
                let position = LogIndex::new(index).position()?;
                Some(in_etcd(Some(state.log_ids.get(position.get())?)).term)
            };
            let log = plan::Log {
                term_at,
                last: state.log_ids.last().log_index().get(),
                committed: state.local_committed().log_index().get(),
            };
            plan::step(message, &log)
        });
        planned.await
    }

    fn entry(&self, entry: Entry, release: Release) -> io::Result<OpenraftEntry> {
        let release = entry.release.map_or(release, |sent| Release { minor: sent.minor, patch: sent.patch });
        let (rules, origin) = self.etcd.label(&entry, release, self.etcd.peers.member_id());
        let mut entry = codec::decode_entry(entries::to_log(entry, &rules))?;
        if let EntryPayload::Normal(command) = &mut entry.payload {
            *command = Command::new(origin, command.clone().into_bytes());
        }
        Ok(entry)
    }
}
