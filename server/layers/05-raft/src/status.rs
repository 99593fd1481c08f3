//! The member's view of the cluster, for all threads.

mod core_wait;
pub(super) mod delays;
pub(super) mod divergence;
pub(super) mod fence;
pub(super) mod forwarded;
pub(super) mod leader_end;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base::error::Unavailable;
use numbering::{EtcdTerm, LogIndex};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use crate::status::core_wait::CoreWait;
use crate::status::delays::Delays;
use crate::status::divergence::Fingerprints;
use crate::status::fence::Fence;
use crate::status::forwarded::Forwarded;
use crate::status::leader_end::LeaderEnd;
use crate::types::Vote;
use crate::types::timeouts::Timeouts;

/// The value of [`Shared::read_index_alone`] while there are other members, or while it is unknown.
const NOT_ALONE: u64 = u64::MAX;

/// The Raft group, as this member sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Status {
    /// This member's id.
    pub member_id: u64,
    /// The leader's id. 0: unknown.
    pub leader: u64,
    /// The current term, counted as in etcd.
    pub term: EtcdTerm,
    /// Index of the last entry known to be committed.
    pub committed: LogIndex,
    /// Index of the last entry readers see.
    pub applied: LogIndex,
    /// True if this member is a learner. A new voter that still waits for its vote is not a learner.
    pub is_learner: bool,
    /// True while this member refuses clients, because it cannot trust its data. It then leads only to hand over.
    pub is_fenced: bool,
}

/// A member that leads, and its term as openraft counts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leader {
    /// 0: unknown.
    pub id: u64,
    pub term: u64,
}

pub(crate) struct Shared {
    member_id: u64,
    pub(crate) timeouts: Timeouts,
    leader: AtomicU64,
    term: AtomicU64,
    committed: AtomicU64,
    applied: AtomicU64,
    learner: AtomicBool,
    changes: watch::Sender<Status>,
    /// The read index while this member is the only one, or [`NOT_ALONE`].
    read_index_alone: AtomicU64,
    /// The length of `waiters`. It is checked after every batch, so that the batch needs the lock only if a caller
    /// waits.
    waiting: AtomicUsize,
    waiters: Mutex<Vec<(LogIndex, oneshot::Sender<()>)>>,
    /// When the current group commit of the log began.
    flushing: Mutex<Option<Instant>>,
    /// When the last group commit ended, and how long it took.
    flushed: Mutex<Option<(Instant, Duration)>>,
    /// When this member last heard from the leader.
    last_contact: Mutex<Option<Instant>>,
    pub leader_end: LeaderEnd,
    /// The term of the vote that this process has found on disk.
    pub start_term: AtomicU64,
    /// This member's newest vote. No peer learns of a vote before it is here.
    vote: Mutex<Vote>,
    /// True while that vote is being written.
    storing_vote: AtomicBool,
    /// How often a voter with a longer log has refused this member its vote.
    pub longer_logs: AtomicU64,
    /// Notified when the leader or the membership may have changed.
    pub check_again: Notify,
    /// Notified after each group commit of the log.
    pub log_synced: Notify,
    pub fingerprints: Fingerprints,
    pub fence: Fence,
    /// Long writes of the log.
    pub log_writes: Delays,
    /// Groups of entries that took long to apply.
    pub applies: Delays,
    pub core_wait: CoreWait,
    /// The [`LogIndex`] of the last archived entry.
    archived: AtomicU64,
    /// The proposals that this member forwarded to the leader.
    pub forwarded: Forwarded,
    /// Held while the membership is being changed.
    pub membership_turn: tokio::sync::Mutex<()>,
}

impl Shared {
    #[cfg(test)]
    pub fn new(member_id: u64, timeouts: Timeouts) -> Self {
        Self::with_fence(member_id, timeouts, Fence::default())
    }

    pub fn with_fence(member_id: u64, timeouts: Timeouts, fence: Fence) -> Self {
        Self {
            member_id,
            timeouts,
            leader: AtomicU64::new(0),
            term: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            learner: AtomicBool::new(false),
            changes: watch::Sender::new(Status { member_id, ..Status::default() }),
            read_index_alone: AtomicU64::new(NOT_ALONE),
            waiting: AtomicUsize::new(0),
            waiters: Mutex::new(Vec::new()),
            flushing: Mutex::new(None),
            last_contact: Mutex::new(None),
            leader_end: LeaderEnd::default(),
            start_term: AtomicU64::new(0),
            flushed: Mutex::new(None),
            vote: Mutex::new(Vote::new(0, 0)),
            storing_vote: AtomicBool::new(false),
            longer_logs: AtomicU64::new(0),
            check_again: Notify::new(),
            log_synced: Notify::new(),
            fingerprints: Fingerprints::default(),
            fence,
            log_writes: Delays::default(),
            applies: Delays::default(),
            core_wait: CoreWait::default(),
            archived: AtomicU64::new(u64::MAX),
            forwarded: Forwarded::default(),
            membership_turn: tokio::sync::Mutex::default(),
        }
    }

    pub fn status(&self) -> Status {
        // `applied` is read first. In the other order it could be higher than `committed`.
        let applied = self.applied();
        Status {
            member_id: self.member_id,
            leader: self.leader.load(Ordering::Acquire),
            term: EtcdTerm::new(self.term.load(Ordering::Acquire)),
            committed: LogIndex::new(self.committed.load(Ordering::Acquire)).max(applied),
            applied,
            is_learner: self.learner.load(Ordering::Acquire),
            is_fenced: self.is_fenced(),
        }
    }

    fn applied(&self) -> LogIndex {
        LogIndex::new(self.applied.load(Ordering::SeqCst))
    }

    /// See [`Status::is_fenced`]. Also true as soon as the fingerprints show a divergence, although only the next regular
    /// check closes the fence for it.
    pub fn is_fenced(&self) -> bool {
        self.fence.is_closed() || self.fingerprints.diverged()
    }

    pub fn watch(&self) -> watch::Receiver<Status> {
        self.changes.subscribe()
    }

    pub fn leader(&self) -> Leader {
        let status = self.changes.borrow();
        Leader { id: status.leader, term: status.term.to_consensus() }
    }

    pub fn set_leader(&self, leader: Leader) {
        debug_assert!(leader.term >= self.leader().term, "the term never falls");
        self.leader.store(leader.id, Ordering::Release);
        self.term.store(EtcdTerm::from_consensus(leader.term).get(), Ordering::Release);
        let status = self.status();
        self.changes.send_if_modified(|last| {
            let differs = (last.leader, last.term) != (status.leader, status.term);
            *last = status;
            differs
        });
    }

    /// Records whether the applied membership has this member as a learner.
    pub fn set_learner(&self, learner: bool) {
        self.learner.store(learner, Ordering::Release);
    }

    /// Lets the regular checks run at once if no leader is known. Otherwise a new leader would stay unknown until the next
    /// check.
    pub fn check_again_without_leader(&self) {
        if self.leader.load(Ordering::Acquire) == 0 {
            self.check_again.notify_one();
        }
    }

    /// This member's newest vote. It may not be on disk yet.
    pub fn vote(&self) -> Vote {
        *self.vote.lock()
    }

    /// Records a vote, and whether it is being written.
    pub fn set_vote(&self, vote: Vote, storing: bool) {
        *self.vote.lock() = vote;
        self.storing_vote.store(storing, Ordering::Relaxed);
    }

    /// Whether a vote is being written.
    pub fn is_storing_vote(&self) -> bool {
        self.storing_vote.load(Ordering::Relaxed)
    }

    /// The read index, if this member leads and is the only one. The index covers the writes from before `set_alone`. Each
    /// later write is applied here before it is acknowledged, so the index need not advance, and a read needs no call to
    /// openraft.
    pub fn read_index_alone(&self) -> Option<LogIndex> {
        let index = self.read_index_alone.load(Ordering::SeqCst);
        (index != NOT_ALONE && self.leader.load(Ordering::Acquire) == self.member_id)
            .then_some(LogIndex::new(index))
    }

    /// Records that this member is the only one, with a read index of its current term. Call this only on openraft's
    /// task, where no membership can change meanwhile.
    pub fn set_alone(&self, read_index: LogIndex) {
        self.read_index_alone.store(read_index.get(), Ordering::SeqCst);
    }

    /// Records that the membership changes. From now on, another member may acknowledge writes or lead.
    pub fn set_not_alone(&self) {
        self.read_index_alone.store(NOT_ALONE, Ordering::SeqCst);
    }

    /// Records that a group commit of the log begins or ends.
    pub fn set_flushing(&self, flushing: bool) {
        let now = Instant::now();
        let began = std::mem::replace(&mut *self.flushing.lock(), flushing.then_some(now));
        if let Some(began) = began.filter(|_| !flushing) {
            *self.flushed.lock() = Some((now, now - began));
        }
    }

    /// The duration of the log's current write so far, or of the last finished write if that was longer. A write that
    /// ended more than `Timeouts::hang` ago is ignored, because the disk may have recovered.
    pub fn log_write_time(&self) -> Duration {
        let last = self.flushed.lock().filter(|(ended, _)| ended.elapsed() < self.timeouts.hang());
        let current = self.flushing.lock().map(|began| began.elapsed());
        current.max(last.map(|(_, took)| took)).unwrap_or_default()
    }

    /// Whether the log's disk hangs.
    pub fn disk_hangs(&self) -> bool {
        self.flushing.lock().is_some_and(|since| since.elapsed() > self.timeouts.hang())
    }

    /// Records that this member has just heard from the leader.
    pub fn heard_from_leader(&self) {
        *self.last_contact.lock() = Some(Instant::now());
        self.check_again_without_leader();
    }

    /// When this member last heard from a leader.
    pub fn last_contact(&self) -> Option<Instant> {
        *self.last_contact.lock()
    }

    /// Whether this member heard from the leader within this time.
    pub fn heard_from_leader_within(&self, time: Duration) -> bool {
        self.last_contact.lock().is_some_and(|at| at.elapsed() < time)
    }

    /// Waits for the new leader if the old one has just handed over. A member that has lost its leader in another way has
    /// not heard from it for an election timeout, and does not wait.
    pub async fn wait_out_hand_over(&self) {
        if self.leader.load(Ordering::Acquire) == 0 && self.heard_from_leader_within(self.timeouts.election) {
            // A hand-over takes three round trips, and the heartbeat interval is at least one.
            let mut changes = self.watch();
            tokio::time::timeout(3 * self.timeouts.heartbeat, changes.wait_for(|status| status.leader != 0))
                .await
                .ok();
        }
    }

    /// Records that the archive has all entries up to this one.
    pub fn set_archived(&self, index: LogIndex) {
        self.archived.store(index.get(), Ordering::Release);
    }

    /// The last archived entry. [`LogIndex::MAX`]: there is no archive.
    pub fn archived(&self) -> LogIndex {
        LogIndex::new(self.archived.load(Ordering::Acquire))
    }

    pub fn set_committed(&self, index: LogIndex) {
        self.committed.fetch_max(index.get(), Ordering::AcqRel);
    }

    /// Called when readers see the entry. Wakes the callers that wait for it.
    pub fn set_applied(&self, index: LogIndex) {
        debug_assert!(index >= self.applied(), "readers never see an older state");
        self.applied.store(index.get(), Ordering::SeqCst);
        if self.waiting.load(Ordering::SeqCst) == 0 {
            return;
        }
        let mut waiters = self.waiters.lock();
        for (_, waiter) in waiters.extract_if(.., |(wanted, _)| *wanted <= index) {
            // The caller may have given up.
            waiter.send(()).ok();
        }
        self.waiting.store(waiters.len(), Ordering::SeqCst);
    }

    pub async fn wait_applied(&self, index: LogIndex) -> Result<(), Unavailable> {
        if self.applied() >= index {
            return Ok(());
        }
        let receiver = {
            let mut waiters = self.waiters.lock();
            // `set_applied` stores the index and then reads `waiting`, without the lock. If it ran between the check above
            // and this line, it saw no waiter, and would not wake this one. So the count is raised first, and the index is
            // checked again: either this check sees the entry, or `set_applied` sees the count.
            self.waiting.fetch_add(1, Ordering::SeqCst);
            if self.applied() >= index {
                self.waiting.store(waiters.len(), Ordering::SeqCst);
                return Ok(());
            }
            let (sender, receiver) = oneshot::channel();
            // Removes the waiters that have given up, before the vector grows. Otherwise it would grow without limit while
            // the apply thread hangs.
            if waiters.len() == waiters.capacity() {
                waiters.retain(|(_, waiter)| !waiter.is_closed());
            }
            waiters.push((index, sender));
            receiver
        };
        receiver.await.map_err(|_| Unavailable::Stopped)
    }

    /// The apply thread has ended: waiting callers get an error.
    pub fn stop(&self) {
        self.forwarded.stop();
        self.waiters.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures::poll;

    use super::*;

    /// Regression: etcd's `TestMoveLeaderService` saw the leader 0.
    #[tokio::test(start_paused = true)]
    async fn only_a_hand_over_is_waited_out() {
        let hour = Duration::from_secs(3600);
        let status = Shared::new(7, Timeouts { heartbeat: hour, election: hour });
        assert!(poll!(Box::pin(status.wait_out_hand_over())).is_ready(), "there was no leader");
        status.heard_from_leader();
        let mut waiting = Box::pin(status.wait_out_hand_over());
        assert!(poll!(&mut waiting).is_pending());
        status.set_leader(Leader { id: 8, term: 2 });
        assert!(poll!(&mut waiting).is_ready());
    }

    /// A read that continues one entry too early misses the last write.
    #[tokio::test]
    async fn a_read_waits_until_its_entry_is_applied() {
        let status = Shared::new(7, Default::default());
        let mut waiting = Box::pin(status.wait_applied(LogIndex::new(5)));
        for index in 0..5 {
            status.set_applied(LogIndex::new(index));
            assert!(poll!(&mut waiting).is_pending(), "at entry {index}");
        }
        status.set_applied(LogIndex::new(5));
        assert_eq!(poll!(&mut waiting), Poll::Ready(Ok(())));
    }
}
