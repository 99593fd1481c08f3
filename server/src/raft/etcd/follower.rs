//! Gives the leader's messages to openraft, one after the other, and answers them.
//!
//! Only this task changes the log. So the log is still the same when openraft gets a [`plan`]'s step. Messages that
//! arrive during a sync share the next one.

use std::sync::Arc;

use openraft::EntryPayload;
use openraft::errors::Fatal;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::Snapshot;
use prost::Message as _;
use proto::command::{self, EtcdEntry, command::Op};
use proto::peer::MESSAGE_BYTES_MAX;
use proto::raftpb::{Entry, EntryKind, Envelope, Kind, Message};
use state::LogId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tracing::warn;

use super::plan::{self, Step, Unfit};
use super::snapshot::Received;
use super::{Etcd, NUMBER_BITS, Release, stop};
use crate::raft::Inner;
use crate::raft::apply::Applier;
use crate::raft::state_machine::StateFiles;
use crate::raft::status::{FOUNDING_TERM, consensus_term};
use crate::raft::types::{
    Command, OpenraftEntry, OpenraftLogId, Origin, SnapshotMeta, TypeConfig, Vote, log_index,
    openraft_log_id, state_index,
};

/// Messages that may wait. Then the streams are not read, and etcd holds further ones back.
const MESSAGES_MAX: usize = 4096;
/// openraft learns of no further commit while more entries wait for the apply thread. Otherwise its queue for that
/// thread would fill, it would stop appending, and etcd would purge the entries meanwhile.
const BACKLOG_MAX: u64 = 1000;

/// The queue of the follower.
pub(super) struct Inbox {
    inputs: mpsc::Sender<Input>,
    free_bytes: Arc<Semaphore>,
}

pub(super) struct Input {
    message: Message,
    /// The sender's release.
    release: Release,
    snapshot: Option<Received>,
    memory: Option<OwnedSemaphorePermit>,
}

impl Inbox {
    pub fn new() -> (Self, mpsc::Receiver<Input>) {
        let (inputs, receiver) = mpsc::channel(MESSAGES_MAX);
        (Self { inputs, free_bytes: Arc::new(Semaphore::new(MESSAGE_BYTES_MAX)) }, receiver)
    }

    pub async fn push(&self, message: Message, release: Release) {
        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        let memory = Arc::clone(&self.free_bytes).acquire_many_owned(bytes as u32).await.ok();
        // After an error, the member stops.
        self.inputs.send(Input { message, release, snapshot: None, memory }).await.ok();
    }

    pub async fn push_snapshot(&self, message: Message, release: Release, snapshot: Received) {
        self.inputs.send(Input { message, release, snapshot: Some(snapshot), memory: None }).await.ok();
    }
}

/// The vote that made the sender of a message the leader. `None`: no leader has its term, or its id.
pub(super) fn vote_of(message: &Message) -> Option<Vote> {
    let is_possible = message.term > FOUNDING_TERM && ![0, message.to].contains(&message.from);
    is_possible.then(|| Vote::new_committed(consensus_term(message.term), message.from))
}

/// The same entry in the terms of the state.
pub(super) fn in_state(id: LogId) -> LogId {
    LogId { term: consensus_term(id.term), ..id }
}

fn in_openraft(id: LogId) -> Option<OpenraftLogId> {
    openraft_log_id(in_state(id))
}

pub(super) struct Follower {
    etcd: Arc<Etcd>,
    core: Inner,
    applier: Applier,
    /// The index of the last snapshot. No entry may be applied before its import has ended.
    installed: u64,
}

impl Follower {
    pub fn new(etcd: Arc<Etcd>, core: Inner, applier: Applier) -> Self {
        Self { etcd, core, applier, installed: 0 }
    }

    pub async fn run(mut self, mut inbox: mpsc::Receiver<Input>) {
        let mut inputs = Vec::new();
        while inbox.recv_many(&mut inputs, MESSAGES_MAX).await > 0 {
            let began = tokio::time::Instant::now();
            let _memory: Vec<_> = inputs.iter_mut().filter_map(|input| input.memory.take()).collect();
            inputs.dedup_by(|next, before| plan::merge(&mut before.message, &mut next.message));
            for input in inputs.drain(..) {
                // If openraft has failed, `supervise` reports it.
                if self.take(input).await.is_err() {
                    return;
                }
            }
            if !self.etcd.settings.serves {
                tokio::time::sleep_until(began + self.etcd.peers.timeouts().linger()).await;
            }
        }
    }

    async fn take(
        &mut self,
        Input { message, release, snapshot, .. }: Input,
    ) -> Result<(), Fatal<TypeConfig>> {
        let Some(vote) = vote_of(&message).filter(|vote| *vote >= self.etcd.status.vote()) else {
            return Ok(());
        };
        let (kind, leader, start) = (message.kind(), message.from, message.index);
        let mut response =
            Message { term: message.term, index: plan::end_of(&message).index, ..Message::default() };
        let mut request =
            AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        let mut install = None;
        match self.plan(message).await? {
            Ok(Step::Append { previous, entries, commit }) => {
                request.prev_log_id = in_openraft(previous);
                request.entries = entries.into_iter().map(|entry| self.entry(entry, release)).collect();
                // Each later heartbeat repeats the commit.
                request.leader_commit = commit.filter(|_| self.may_commit()).and_then(in_openraft);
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
            Ok(Step::Install(last)) => {
                install = Some((last, snapshot.expect("this kind of message has a file")))
            }
            Err(error @ Unfit::Malformed) => {
                warn!(%error, from = format!("{leader:x}"), "ignored a message of a peer");
                return Ok(());
            }
            Err(error) => stop(&error),
        }
        // This also stores the vote, before a snapshot replaces the log.
        if !self.core.append_entries(request).await.map_err(|_| Fatal::Stopped)?.is_success() {
            return Ok(());
        }
        if let Some((last, received)) = install {
            let meta = SnapshotMeta { last_log_id: in_openraft(last), ..SnapshotMeta::default() };
            let snapshot = StateFiles::OfEtcd(self.etcd.settings.dir.clone());
            self.core.install_full_snapshot(vote, Snapshot { meta, snapshot }).await?;
            self.installed = last.index;
            tokio::spawn(received.import(self.applier.clone()));
        }
        if kind != Kind::Heartbeat {
            self.etcd.outbox.send(Kind::AppendResponse, leader, response);
        }
        Ok(())
    }

    async fn plan(&self, message: Message) -> Result<Result<Step, Unfit>, Fatal<TypeConfig>> {
        let index = |id: Option<&OpenraftLogId>| id.map_or(0, |id| state_index(id.index));
        let planned = self.core.with_raft_state(move |state| {
            let term_at = &|index| Some(state.log_ids.get(log_index(index)?)?.leader_id.term + FOUNDING_TERM);
            let log = plan::Log {
                term_at,
                last: index(state.log_ids.last()),
                committed: index(state.local_committed()),
            };
            plan::step(message, &log)
        });
        planned.await
    }

    fn may_commit(&self) -> bool {
        let status = self.etcd.status.status();
        status.applied >= self.installed && status.committed - status.applied < BACKLOG_MAX
    }

    fn entry(
        &self,
        Entry { kind, term, index, data }: Entry,
        Release { minor, patch }: Release,
    ) -> OpenraftEntry {
        let log_id = in_openraft(LogId { term, index }).expect("the plan has checked the index");
        if kind == EntryKind::Normal as i32 && data.is_empty() {
            return OpenraftEntry { log_id, payload: EntryPayload::Blank };
        }
        // The state machine reports invalid data, if the entry is ever committed.
        let envelope = Envelope::decode(&data[..]).unwrap_or_default();
        let number = envelope.header.map_or(envelope.request_id, |header| header.request_id);
        let member_id = self.etcd.peers.member_id();
        let is_own = (number >> NUMBER_BITS) as u16 == member_id as u16;
        let (lease_ttl_min, learners_max) =
            (self.etcd.settings.lease_ttl_min, self.etcd.settings.learners_max);
        let entry = EtcdEntry { kind, data, minor, patch, lease_ttl_min, learners_max, is_own };
        let bytes = command::Command::from(Op::EtcdEntry(entry)).encode_to_vec().into();
        let origin = is_own.then_some(Origin { member_id, number });
        OpenraftEntry { log_id, payload: EntryPayload::Normal(Command { origin, bytes }) }
    }
}
