//! Brings proposals into the log: on the leader directly, and otherwise through a message to it.

use std::sync::Arc;

use adoption::entries;
use base::error::Unavailable;
use numbering::EtcdTerm;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use prost::Message as _;
use proto::command::{Archived, EtcdEntry};
use proto::raftpb::{Entry, EntryKind, Envelope, Message};
use state::Reply;
use state::etcd_log::{self, Corrections};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::etcd::{Etcd, NUMBER_BITS, Proposal, Release};
use crate::requests::reply;
use crate::status::Leader;
use crate::storage::log_store::last_log_id;
use crate::types::{Command, Indexed, Origin, ResultSender, Term, Written};

/// The memory for proposals of other members that are not committed. Further ones are dropped, as Raft allows.
pub(crate) const BYTES_MAX: usize = 512 << 20;
/// The memory of a proposal beside its data.
const OVERHEAD_BYTES: usize = 4096;

/// The result of an attempt to propose.
#[derive(PartialEq, Eq)]
enum Attempt {
    /// No log has the entry, so it may be proposed again.
    Refused,
    /// A log may have it.
    Final,
}

impl Etcd {
    /// Proposes an entry, and returns its reply once this member has applied it. With a `term`, this member must lead in it.
    /// etcd does not report a proposal that it drops.
    ///
    /// # Errors
    /// Only after [`Unavailable::NoLeader`] may the entry be proposed again.
    pub async fn propose(
        self: &Arc<Self>,
        proposal: Proposal,
        term: Option<EtcdTerm>,
    ) -> Result<Reply, Unavailable> {
        let (answer, written) = oneshot::channel();
        // No later term proves that the entry is lost.
        let entry = proposal.entry(self.status.forwarded.register(u64::MAX, answer));
        let from = self.peers.member_id();
        let term = term.map(EtcdTerm::to_consensus);
        match self.attempt(entry, from, term).await {
            Attempt::Final => reply(written).await,
            Attempt::Refused => Err(Unavailable::NoLeader),
        }
    }

    /// Takes the proposal of another member. During a change of the leader, it waits for the next one.
    pub(crate) fn take_proposal(self: &Arc<Self>, entry: Entry, from: u64) {
        let is_known = match EntryKind::try_from(entry.kind) {
            Ok(EntryKind::Normal) => etcd_log::with_decoded(entry.data.clone(), |decoded| decoded.is_ok()),
            kind => kind == Ok(EntryKind::MemberChange),
        };
        if !is_known {
            return warn!(from = format!("{from:x}"), "dropped a proposal that Quorate cannot apply");
        }
        let memory = Arc::clone(&self.proposal_bytes)
            .try_acquire_many_owned((entry.data.len() + OVERHEAD_BYTES) as u32);
        let Ok(memory) = memory else { return };
        let etcd = Arc::clone(self);
        let timeouts = self.peers.timeouts();
        let began = Instant::now();
        tokio::spawn(async move {
            while began.elapsed() < timeouts.silence()
                && etcd.attempt(entry.clone(), from, None).await == Attempt::Refused
            {
                sleep(timeouts.linger()).await;
            }
            drop(memory);
        });
    }

    /// The rules for an entry, and its origin if the member `waiter` has proposed it.
    pub(crate) fn label(
        &self,
        entry: &Entry,
        Release { minor, patch }: Release,
        waiter: u64,
    ) -> (EtcdEntry, Option<Origin>) {
        // The state machine reports invalid data, if the entry is ever committed.
        let envelope = Envelope::decode(&entry.data[..]).unwrap_or_default();
        let number = envelope.header.map_or(envelope.request_id, |header| header.request_id);
        let is_own = (number >> NUMBER_BITS) as u16 == waiter as u16;
        (
            EtcdEntry { minor, patch, is_own, ..self.settings.rules.clone() },
            is_own.then_some(Origin { member_id: waiter, number }),
        )
    }

    async fn attempt(self: &Arc<Self>, entry: Entry, from: u64, only_in: Option<u64>) -> Attempt {
        let me = self.peers.member_id();
        let Leader { id: leader, term } = self.status.leader();
        if leader != me {
            let message = Message { entries: vec![entry], ..Message::default() };
            let is_sent = only_in.is_none() && self.outbox.propose(leader, message).await;
            return if is_sent { Attempt::Final } else { Attempt::Refused };
        }
        let Some(release) = self.release() else { return Attempt::Refused };
        // In Quorate's protocol, which may begin at any time now, followers store the leader's form of the entry.
        let (rules, origin) = self.label(&entry, release, if self.is_sealed() { from } else { me });
        let is_change = entry.kind() == EntryKind::MemberChange;
        let term = only_in.unwrap_or(term);
        let command = Command::new(origin, entries::command(entry, &rules));
        if is_change {
            // A task of its own holds the turn even if the client leaves.
            return self
                .peers
                .runtime()
                .spawn(Arc::clone(self).append_change(command, term))
                .await
                .unwrap_or(Attempt::Final);
        }
        let turn = self.turn.read().await;
        let written = self.write(command, term).await;
        drop(turn);
        outcome(written).await
    }

    async fn append_change(self: Arc<Self>, command: Command, term: u64) -> Attempt {
        let turn = self.turn.write().await;
        let committed = self.core().metrics().borrow_watched().local_committed;
        match (committed.filter(|committed| committed.leader_id.term == term), self.changes.first()) {
            (Some(_), _) if mutants::simulated(mutants::Simulated::TwoChanges) => {}
            // etcd drops it too: the proposer has checked it against members that no longer count.
            (Some(committed), Some(earlier)) if earlier.log_index() > committed.log_index() => {
                return Attempt::Final;
            }
            (Some(_), None) if !self.is_finished() => {}
            _ => return Attempt::Refused,
        }
        let written = self.write(command, term).await;
        // If openraft has ended, `supervise` reports it.
        self.settle().await.ok();
        drop(turn);
        outcome(written).await
    }

    /// Appends the leader's users, roles and times of leases. The caller holds the turn alone. Returns false if this member
    /// does not lead in the term, or cannot apply its log in time.
    pub(crate) async fn append_alignment(
        &self,
        term: u64,
        corrections: &Corrections,
        archived: Option<Archived>,
    ) -> bool {
        let end = async || self.settle().await.ok().and(last_log_id(&self.log)).map(|last| last.log_index());
        let (Some(before), Some(release)) = (end().await, self.release()) else { return false };
        if timeout(2 * self.peers.timeouts().election, self.status.wait_applied(before)).await.is_err() {
            return false;
        }
        let entry = Proposal::of_alignment(etcd_log::alignment(&self.settings.reader, corrections, archived))
            .entry(0);
        let (rules, _) = self.label(&entry, release, self.peers.member_id());
        self.write(Command::new(None, entries::command(entry, &rules)), term).await;
        end().await > Some(before)
    }

    async fn write(&self, command: Command, term: u64) -> oneshot::Receiver<Written> {
        let (answer, written) = oneshot::channel();
        // An error drops the sender.
        self.core()
            .write(command)
            .with_leader(Term::new(term))
            .responder(ResultSender::Channel(answer))
            .await
            .ok();
        written
    }
}

/// Waits until openraft has committed or refused an entry.
async fn outcome(written: oneshot::Receiver<Written>) -> Attempt {
    match written.await {
        Ok(Err(ClientWriteError::ForwardToLeader(_))) => Attempt::Refused,
        _ => Attempt::Final,
    }
}
