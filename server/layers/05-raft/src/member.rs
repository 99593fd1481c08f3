//! The handle to a member's consensus. Only this module knows both protocols.

mod debug;
mod history;
mod peers;
mod repair;
mod start;
mod supervise;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::error::Unavailable;
use base::threads;
use bytes::Bytes;
use futures::future::{BoxFuture, Either, ready};
pub use history::LogSummary;
use numbering::{EtcdTerm, LogIndex};
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
pub use peers::Contact;
use state::Reply;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::consensus::Consensus;
use crate::etcd::{self, Etcd};
use crate::grpc::service::Service;
use crate::lineage::Ancestry;
use crate::requests::membership::Turn as MembershipTurn;
use crate::status::Status;
use crate::status::divergence::{self, Divergence};
use crate::status::fence::Fence;
use crate::storage::codec;
use crate::types::preference::Candidacy;
use crate::types::timeouts::Timeouts;

/// A handle to this member's consensus. Clones share it.
#[derive(Clone)]
pub struct Raft {
    parts: Arc<Parts>,
}

struct Parts {
    service: Service,
    adapter: Option<Arc<Etcd>>,
    /// Asks the raft thread to stop. The thread reports on the inner channel when it has stopped.
    stop: Mutex<Option<oneshot::Sender<oneshot::Sender<()>>>>,
}

impl Raft {
    pub(super) fn consensus(&self) -> &Consensus {
        &self.parts.service.consensus
    }

    /// Answers the Raft requests of other members.
    pub fn service(&self) -> &Service {
        &self.parts.service
    }

    /// This member's history.
    pub fn ancestry(&self) -> &Arc<Ancestry> {
        &self.consensus().ancestry
    }

    /// Returns true if this member speaks etcd's protocol. In such a cluster:
    ///
    /// - each command is converted to one of etcd's, and a token names the entry before its login;
    /// - the client's member checks a change of the members, and a new voter counts at once;
    /// - the log does not record the progress of the archive, and the alarm NOSPACE does not end by itself;
    /// - members do not compare their rows, lend their states, or tell each other their `--leadership`.
    pub fn is_mixed(&self) -> bool {
        self.consensus().transport().is_mixed()
    }

    /// openraft's view of this member: the term of its vote, and whether it leads in that term.
    #[cfg(feature = "simulation")]
    pub fn role(&self) -> (u64, bool) {
        let metrics = self.consensus().core().metrics();
        let metrics = metrics.borrow_watched();
        (metrics.current_term, metrics.state == openraft::ServerState::Leader)
    }

    /// Proposes an encoded command. Returns the reply once this member has applied the command. The command is queued
    /// at once, even if the future is never polled, unless too many bytes are waiting. Dropping the future does not
    /// withdraw a queued command. Until its history has begun, a member proposes nothing.
    pub fn propose(&self, command: Bytes) -> impl Future<Output = Result<Reply, Unavailable>> + Send + use<> {
        match self.ancestry().has_history() {
            true => Either::Left(self.service().requests.propose(command)),
            false => Either::Right(ready(Err(Unavailable::NoLeader))),
        }
    }

    /// Like [`Raft::propose`], but valid only while this member leads in `term`. The command
    /// is never forwarded to another leader.
    pub fn propose_in_term(
        &self,
        term: EtcdTerm,
        command: Bytes,
    ) -> impl Future<Output = Result<Reply, Unavailable>> + Send + use<> {
        match self.ancestry().has_history() {
            true => Either::Left(self.service().requests.propose_in(term.to_consensus(), command)),
            false => Either::Right(ready(Err(Unavailable::NoLeader))),
        }
    }

    /// Returns a read index. A read that waits until this entry is applied sees all writes acknowledged before this
    /// call.
    pub fn read_index(&self) -> impl Future<Output = Result<LogIndex, Unavailable>> + Send + use<> {
        self.service().requests.read_index()
    }

    /// The adapter for etcd's protocol, if this process has begun with it. Only `node::mixed` uses it. Other code asks
    /// [`Raft::is_mixed`].
    pub fn adapter(&self) -> Option<&Arc<Etcd>> {
        self.parts.adapter.as_ref()
    }

    /// The read index of a cluster's only member, which needs no call to openraft. `None`: there are other members, or this one does not lead.
    pub fn read_index_alone(&self) -> Option<LogIndex> {
        self.consensus().status.read_index_alone()
    }

    /// The peers that have refused this member as a removed one. Notifies of each such refusal.
    pub fn refusers(&self) -> watch::Receiver<BTreeSet<u64>> {
        self.consensus().peers.refusers()
    }

    /// `Some` while this member's data differs from its leader's, and no majority has said that it is right.
    pub fn divergence(&self) -> watch::Receiver<Option<Divergence>> {
        self.consensus().status.fingerprints.divergence()
    }

    /// Ends the [divergence](Raft::divergence), because a majority has decided.
    pub fn settle_divergence(&self) {
        self.consensus().status.fingerprints.settle();
        self.consensus().status.check_again.notify_one();
    }

    /// The fingerprints that this member still has.
    pub fn fingerprints(&self) -> proto::peer::Fingerprints {
        let own = self.consensus().status.fingerprints.own();
        proto::peer::Fingerprints { fingerprints: own.into_iter().map(divergence::encode).collect() }
    }

    /// Whether the log's disk hangs: one write has taken more than two seconds, and two election timeouts, so far.
    pub fn disk_hangs(&self) -> bool {
        self.consensus().status.disk_hangs()
    }

    /// The longest write of the log and the longest apply that ended after `since`. Zero: none was long.
    pub fn delays_since(&self, since: std::time::Instant) -> (Duration, Duration) {
        let status = &self.consensus().status;
        (status.log_writes.longest_since(since), status.applies.longest_since(since))
    }

    /// Whether this member has a vote. A new voter may have to catch up first.
    pub fn has_vote(&self) -> bool {
        self.voters().contains(&self.status().member_id)
    }

    /// The term of this member's newest vote, as the messages of peers count it.
    pub fn term_of_vote(&self) -> u64 {
        self.consensus().status.vote().leader_id.term
    }

    /// The ids of the members that have a vote, as far as this member knows.
    pub fn voters(&self) -> Vec<u64> {
        self.consensus().core().voter_ids().collect()
    }

    /// The members according to the log, whatever the state has applied.
    pub fn nodes(&self) -> Vec<state::Node> {
        codec::nodes(self.consensus().core().metrics().borrow_watched().membership_config.membership())
    }

    /// The time limits that follow from the flags.
    pub fn timeouts(&self) -> Timeouts {
        self.consensus().peers.timeouts()
    }

    /// The runtime of the raft thread. Tasks on it must never block.
    pub fn runtime(&self) -> tokio::runtime::Handle {
        self.consensus().peers.runtime()
    }

    /// The current status. It is cheap, because it only reads memory.
    pub fn status(&self) -> Status {
        self.consensus().status.status()
    }

    /// Notifies of each change of leader and term. The other fields may be out of date.
    pub fn status_watch(&self) -> watch::Receiver<Status> {
        self.consensus().status.watch()
    }

    /// Waits shortly for the new leader if the old one has just handed over.
    pub async fn wait_out_hand_over(&self) {
        self.consensus().status.wait_out_hand_over().await;
    }

    /// Resolves once readers see the entry at the index.
    pub fn wait_applied(
        &self,
        index: LogIndex,
    ) -> impl Future<Output = Result<(), Unavailable>> + Send + use<> {
        let status = self.consensus().status.clone();
        async move { status.wait_applied(index).await }
    }

    /// The committed entries after the index `after` and up to the index `last`: the first ones, with about `bytes_max`
    /// bytes. If the log was purged, they begin later. If there are none, the result is empty.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub async fn committed(
        &self,
        after: LogIndex,
        last: LogIndex,
        bytes_max: usize,
    ) -> io::Result<Vec<state::Entry>> {
        let log = self.consensus().log.clone();
        let range = after.next_position()..last.min(self.status().committed).next_position();
        let read = threads::blocking(move || log.read(range, bytes_max)).await.map_err(io::Error::other)?;
        let entries = read.map_err(raftlog::Error::into_io)?;
        let for_archive =
            |entry| if self.parts.adapter.is_some() { etcd::without_login(entry) } else { entry };
        entries
            .into_iter()
            .map(|entry| Ok(for_archive(codec::state_entry(codec::decode_entry(entry)?))))
            .collect()
    }

    /// Records that the archive has all entries up to this index. The log may purge them now.
    pub fn set_archived(&self, index: LogIndex) {
        self.consensus().status.set_archived(index);
    }

    /// Fits the log to the free space. This waits for the disk.
    pub fn set_room(&self, room: crate::Room) {
        self.consensus().retention.set_room(room);
    }

    /// Waits for the right to change the membership. The state then has all earlier changes. The caller limits the time.
    ///
    /// # Errors
    /// When this member does not lead.
    pub async fn membership_turn(&self) -> Result<MembershipTurn<'_>, Unavailable> {
        MembershipTurn::take(self.consensus()).await
    }

    /// Changes the membership without any check.
    #[cfg(any(test, feature = "testing"))]
    pub async fn change(&self, change: crate::types::Change) -> Result<(), Unavailable> {
        self.membership_turn().await?.commit(change).await
    }

    /// True if this member has `--archive`.
    pub fn has_archive(&self) -> bool {
        self.consensus().config.archived.is_some()
    }

    /// On the leader: asks another voter whether it can take the leadership.
    ///
    /// # Errors
    /// When this member does not lead, or the other one does not catch up and answer in time.
    pub fn candidacy(&self, of: u64) -> BoxFuture<'_, Result<Candidacy, Unavailable>> {
        Box::pin(self.service().elections.candidacy(of))
    }

    /// Hands leadership over to another voter. Returns when that member answers as the leader.
    ///
    /// # Errors
    /// When this member does not lead, or the other one does not become the leader in time.
    pub fn transfer_leader(&self, to: u64) -> BoxFuture<'_, Result<(), Unavailable>> {
        Box::pin(async move {
            self.service().elections.hand_over(to).await?;
            // The new leader reports itself only when a quorum has answered it.
            let answers = async {
                while self.status().leader == to && self.read_index().await.is_err() {
                    sleep(self.timeouts().linger()).await;
                }
            };
            timeout(self.service().elections.transfer_time(), answers).await.ok();
            Ok(())
        })
    }

    /// On the leader: the voter that should lead next.
    pub fn successor(&self) -> Option<u64> {
        self.service().elections.successor()
    }

    /// This member's fence.
    pub fn fence(&self) -> &Fence {
        &self.consensus().status.fence
    }

    /// This member's repairs.
    pub fn repairs(&self) -> Option<&datadir::Repairs> {
        self.consensus().config.repairs.as_ref()
    }

    /// Tells the other members that this one stops, so that they do not hand over to it.
    pub fn begin_stop(&self) {
        self.service().elections.begin_stop();
    }

    /// Refuses new requests, waits until all queued entries are applied, and writes state and log to disk.
    pub fn shutdown(self) -> impl Future<Output = ()> + Send {
        let stop = self.parts.stop.lock().take();
        async move {
            self.service().requests.close();
            let (done, stopped) = oneshot::channel();
            if let Some(stop) = stop
                && stop.send(done).is_ok()
            {
                // The thread always reports its end, unless it failed. Then it has logged the reason.
                stopped.await.ok();
            }
        }
    }
}
