//! The `apply` thread: the only place where committed entries change the state.
//!
//! All entries in the queue are applied as one group, in a fixed order of
//! steps: readers see the group, watchers are notified, the applied index
//! moves, the proposers get their replies. If the disk of the state is slow,
//! only this thread waits.

mod alone;
mod covered;
mod replace;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;
use std::vec;

use base::shutdown::fatal;
use base::threads::{self, Running};
use bytes::Bytes;
pub(crate) use covered::Record;
use datadir::{Cause, Repairs};
use mutants::Mutant;
use numbering::LogIndex;
use observe::metrics::METRICS;
use openraft::storage::ApplyResponder;
use raftlog::Log;
use state::auth::TokenChange;
use state::mvcc::View;
use state::{Block, Fault, LeaseChange, LogId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::status::Shared;
use crate::storage::apply_timing::Timing;
use crate::storage::codec;
use crate::storage::machine::Machine;
use crate::transport::peers::Peers;
use crate::transport::roster::Fact;
use crate::types::{Indexed, TypeConfig, peer_urls};

/// A group of this many entries takes no more from the queue. This limits its memory.
const GROUP_ENTRIES_MAX: usize = 4096;
/// Jobs that may wait in the queue. When it is full, openraft waits too. This delays nothing: no job can run before the
/// current group is done.
const JOBS_MAX: usize = 256;
/// Bytes of commands that may be in the queue or in the current group. Then openraft waits too.
pub(crate) const BYTES_MAX: usize = 64 << 20;
/// Bytes of log read at once in a replay.
const REPLAY_BYTES: usize = 8 << 20;

/// Receives the changes that applied entries make, for the watchers and the lessor.
pub trait ApplySink: Send + 'static {
    /// Called on the apply thread, in the order of the log: after readers see the entries, and before their proposers
    /// get replies. Must not block. Also called for the entries that a start replays from the log.
    fn applied(&mut self, blocks: Vec<Block>, lease_changes: Vec<LeaseChange>, applied: LogId);

    /// Called before [`applied`](Self::applied) if the same entries have changed tokens.
    fn tokens_changed(&mut self, _changes: Vec<TokenChange>) {}

    /// Called before [`applied`](Self::applied) for each compaction of the same entries, with a view that lacks it.
    fn compacted(&mut self, _uncompacted: View) {}

    /// The state was replaced by a newer one from another member. All changes reported before are out of date.
    fn replaced(&mut self, applied: LogId);
}

impl ApplySink for Box<dyn ApplySink> {
    fn applied(&mut self, blocks: Vec<Block>, lease_changes: Vec<LeaseChange>, applied: LogId) {
        (**self).applied(blocks, lease_changes, applied);
    }

    fn tokens_changed(&mut self, changes: Vec<TokenChange>) {
        (**self).tokens_changed(changes);
    }

    fn compacted(&mut self, uncompacted: View) {
        (**self).compacted(uncompacted);
    }

    fn replaced(&mut self, applied: LogId) {
        (**self).replaced(applied);
    }
}

/// Entries, each with the receiver of its result, if any.
pub(crate) type Batch = Vec<(state::Entry, Option<Waiter>)>;

/// The receiver of an entry's result.
pub(crate) enum Waiter {
    /// A request that proposed the entry directly to openraft, on this member.
    Local(ApplyResponder<TypeConfig>),
    /// The leader's handler for another member's proposal. It ignores the reply.
    ForMember(ApplyResponder<TypeConfig>),
    /// A request on this member that was forwarded to the leader under this number.
    Forwarded(u64),
}

enum Job {
    /// Applies entries, which were queued at this time.
    Apply(Batch, OwnedSemaphorePermit, Instant),
    /// Returns the last applied entry and the membership.
    Position(oneshot::Sender<Position>),
    /// Makes sure that the state on disk lacks at most `behind_max` of the applied entries.
    Persist { behind_max: u64, done: oneshot::Sender<Position> },
    /// Replaces the state by these files of another member.
    Install { files: PathBuf, done: oneshot::Sender<Position> },
    /// Replaces a damaged state by these files, which may end before the last committed entry.
    Repair { files: PathBuf, done: oneshot::Sender<anyhow::Result<()>> },
    /// Returns the last committed entry that the thread has got.
    Given(oneshot::Sender<LogId>),
}

/// The parts that the apply thread uses beside the state.
pub(crate) struct Surroundings {
    pub status: Arc<Shared>,
    pub peers: Peers,
    pub log: Log,
    pub timing: Timing,
    pub record: Record,
    /// `None`: the member has no files for repairs.
    pub repairs: Option<Repairs>,
}

/// An entry that the state covers, and the membership at that entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct Position {
    pub applied: LogId,
    pub membership: Option<(LogId, Bytes)>,
    /// See [`Machine::is_native`].
    pub is_native: bool,
}

/// Sends jobs to the apply thread.
#[derive(Clone)]
pub(crate) struct Applier {
    jobs: mpsc::Sender<Job>,
    /// The free part of [`BYTES_MAX`].
    free_bytes: Arc<Semaphore>,
    record: Record,
}

impl Applier {
    /// Applies the committed entries that the state lacks, then starts the thread.
    pub fn start(
        mut machine: impl Machine,
        mut sink: impl ApplySink,
        Surroundings { status, peers, log, timing, record, repairs }: Surroundings,
    ) -> anyhow::Result<(Self, Thread)> {
        let is_stuck = status.fence.is_stuck();
        let can_replay = !machine.awaits_import() && !is_stuck;
        if can_replay && let Err(error) = replay(&mut machine, &mut sink, &log) {
            let Some(fault) = error.downcast_ref() else { return Err(error) };
            // The only member of a cluster survives a damaged block: `goes_on` reloads its state. The replay then ends
            // here, and consensus later passes the remaining committed entries to the apply thread.
            if !alone::goes_on(&mut machine, &mut sink, fault) {
                record_if_stuck(&machine, &status, fault);
                return Err(error);
            }
        }
        status.set_committed(machine.applied().index);
        status.set_applied(machine.applied().index);
        let (jobs, inbox) = mpsc::channel(JOBS_MAX);
        let applier = Self { jobs, free_bytes: Arc::new(Semaphore::new(BYTES_MAX)), record: record.clone() };
        let skipped = is_stuck.then(|| machine.applied());
        let mut worker =
            Worker { machine, sink, status, peers, log, record, repairs, inbox, timing, skipped };
        worker.publish_membership();
        let running = threads::start("apply", async move {
            let _guard = AbortOnPanic;
            worker.run().await;
            worker.status.stop();
            match worker.machine.flush() {
                // The log has all entries that the state lacks.
                Err(fault) if fault.is_bad_block() => worker.machine.persisted(),
                flushed => flushed,
            }
        })?;
        Ok((applier, Thread { running }))
    }

    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Queues entries. `bytes` is the length of all their commands.
    pub async fn apply(&self, batch: Batch, bytes: usize) -> io::Result<()> {
        let permit = Arc::clone(&self.free_bytes).acquire_many_owned(bytes.min(BYTES_MAX) as u32).await;
        let permit = permit.map_err(|_closed| thread_ended())?;
        self.jobs.send(Job::Apply(batch, permit, Instant::now())).await.map_err(|_| thread_ended())
    }

    pub async fn position(&self) -> io::Result<Position> {
        self.ask(Job::Position).await
    }

    pub async fn persist(&self, behind_max: u64) -> io::Result<Position> {
        self.ask(|done| Job::Persist { behind_max, done }).await
    }

    pub async fn install(&self, files: PathBuf) -> io::Result<Position> {
        self.ask(|done| Job::Install { files, done }).await
    }

    /// The last committed entry that the thread has applied or skipped.
    pub async fn given(&self) -> io::Result<LogId> {
        self.ask(Job::Given).await
    }

    /// Replaces a damaged state by another member's, which must end at or before the [given](Applier::given) entry.
    pub async fn repair(&self, files: PathBuf) -> anyhow::Result<()> {
        self.ask(|done| Job::Repair { files, done }).await?
    }

    async fn ask<T>(&self, job: impl FnOnce(oneshot::Sender<T>) -> Job) -> io::Result<T> {
        let (sender, receiver) = oneshot::channel();
        self.jobs.send(job(sender)).await.map_err(|_| thread_ended())?;
        receiver.await.map_err(|_| thread_ended())
    }
}

/// The running thread. It ends when all [`Applier`]s are dropped.
pub(crate) struct Thread {
    running: Running<Result<LogId, Fault>>,
}

impl Thread {
    /// Waits until everything queued is applied and on disk.
    pub fn join(self) -> Result<(), Fault> {
        match self.running.join() {
            Ok(result) => result.map(|_| ()),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }

    /// Like [`Thread::join`], for a caller on the same runtime.
    #[cfg(feature = "simulation")]
    pub async fn ended(self) -> anyhow::Result<()> {
        self.running.ended().await??;
        Ok(())
    }
}

fn thread_ended() -> io::Error {
    io::Error::other("the apply thread has ended")
}

/// Ends the process after a panic of the apply thread, because the state may be half changed.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            fatal(&"the apply thread panicked");
        }
    }
}

fn replay(machine: &mut impl Machine, sink: &mut impl ApplySink, log: &Log) -> anyhow::Result<()> {
    let mut replayed = machine.applied().index;
    let end = log.committed().log_index();
    if replayed < end {
        tracing::info!(from = (replayed + 1).get(), to = end.get(), "replaying the raft log");
    }
    while replayed < end {
        let batch = read_after(log, replayed, end)?;
        replayed += batch.len() as u64;
        let mut batch = batch.into_iter();
        while !batch.as_slice().is_empty() {
            let applied = machine.apply(&mut batch, &|_| false)?;
            sink.applied(applied.blocks, applied.lease_changes, machine.applied());
        }
    }
    if mutants::on(Mutant::ApplyTwice) {
        let again = log.read(end.saturating_sub(10).next_position()..end.next_position(), REPLAY_BYTES)?;
        let again = again.into_iter().map(|entry| Ok(codec::state_entry(codec::decode_entry(entry)?)));
        machine.apply(&mut again.collect::<io::Result<Vec<_>>>()?.into_iter(), &|_| false)?;
    }
    Ok(())
}

/// Some of the entries after the index `after`, up to the index `last`.
fn read_after(log: &Log, after: LogIndex, last: LogIndex) -> io::Result<Vec<state::Entry>> {
    let last = last.min(after + GROUP_ENTRIES_MAX as u64);
    let entries = log.read(after.next_position()..last.next_position(), REPLAY_BYTES);
    let entries = entries.map_err(raftlog::Error::into_io)?;
    if entries.first().is_none_or(|first| first.log_id.position != after.next_position()) {
        return Err(io::Error::other(format!("the raft log has no entry {}", after + 1)));
    }
    entries.into_iter().map(|entry| Ok(codec::state_entry(codec::decode_entry(entry)?))).collect()
}

/// Called after an entry could not be applied. If the cause is a damaged block and the cluster has other members, this
/// raises the fence as `Stuck`, and returns true. The member must then skip entries until a repair replaces the state, also after a restart.
fn record_if_stuck(machine: &impl Machine, status: &Shared, fault: &Fault) -> bool {
    let is_stuck = fault.is_bad_block() && count_members(machine).is_some_and(|members| members > 1);
    if is_stuck {
        status.fence.raise(Cause::Stuck, fault);
    }
    is_stuck
}

/// The number of members in the applied membership. `None`: there is none, it does not decode, or the members still come
/// from etcd's entries.
fn count_members(machine: &impl Machine) -> Option<usize> {
    let (_, opaque) = machine.membership().filter(|_| machine.is_native())?;
    Some(codec::decode_membership(&opaque).ok()?.nodes().count())
}

struct Worker<M, S> {
    machine: M,
    sink: S,
    status: Arc<Shared>,
    peers: Peers,
    log: Log,
    record: Record,
    repairs: Option<Repairs>,
    inbox: mpsc::Receiver<Job>,
    timing: Timing,
    /// `Some` while the member is stuck: the thread then skips all entries until another state replaces this one. The
    /// value is the last skipped entry, or the last applied entry if none was skipped yet.
    skipped: Option<LogId>,
}

impl<M: Machine, S: ApplySink> Worker<M, S> {
    async fn run(&mut self) {
        let mut free_since = Instant::now();
        while let Some(job) = self.inbox.recv().await {
            threads::simulated_delay().await;
            let mut next = Some(job);
            while let Some(job) = next.take() {
                match job {
                    Job::Apply(batch, ..) if self.skipped.is_some() => self.skip(batch),
                    Job::Apply(batch, permit, queued) => {
                        // Measure how long this thread needed to get a core. While it was busy with an earlier job, it
                        // did not wait for one. So the sample begins when the job was queued or the thread became free,
                        // whichever is later.
                        self.status.core_wait.add(queued.max(free_since).elapsed());
                        next = self.apply_queued(batch, permit);
                    }
                    Job::Position(done) => send_result(done, self.position()),
                    Job::Persist { behind_max, done } => {
                        if let Err(fault) = self.persist(behind_max, done) {
                            fatal(&fault);
                        }
                    }
                    Job::Install { files, done } => send_result(done, self.install(&files)),
                    Job::Repair { files, done } => send_result(done, self.repair(&files)),
                    Job::Given(done) => send_result(done, self.given()),
                }
                free_since = Instant::now();
            }
        }
    }

    /// Applies the batch and the batches after it in the queue. Returns the first other job.
    fn apply_queued(&mut self, batch: Batch, mut permit: OwnedSemaphorePermit) -> Option<Job> {
        let (mut entries, mut waiters): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let mut other = None;
        while entries.len() < GROUP_ENTRIES_MAX {
            match self.inbox.try_recv() {
                Ok(Job::Apply(more, its_permit, _)) => {
                    permit.merge(its_permit);
                    for (entry, waiter) in more {
                        entries.push(entry);
                        waiters.push(waiter);
                    }
                }
                Ok(job) => {
                    other = Some(job);
                    break;
                }
                Err(_) => break,
            }
        }
        let mut entries = entries.into_iter();
        let mut waiters = waiters.into_iter();
        while !entries.as_slice().is_empty() {
            let ids: Vec<LogId> = entries.as_slice().iter().map(|entry| entry.log_id).collect();
            if let Err(fault) = self.apply(&ids, &mut entries, &mut waiters) {
                self.after_fault(&fault, ids, waiters);
                break;
            }
        }
        drop(permit);
        other
    }

    /// Applies entries from the front of `entries`, at least one, and sends their replies. `ids` and `waiters` have one
    /// item for each item of `entries`. After a fault, `waiters` is unchanged, so the caller can still respond to all of
    /// them.
    fn apply(
        &mut self,
        ids: &[LogId],
        entries: &mut vec::IntoIter<state::Entry>,
        waiters: &mut vec::IntoIter<Option<Waiter>>,
    ) -> Result<(), Fault> {
        let changes_members =
            |entry: &state::Entry| matches!(entry.body, state::EntryBody::Membership { .. });
        let membership = entries.as_slice().iter().any(changes_members);
        debug_assert!(self.skipped.is_none(), "a stuck member applies nothing");
        debug_assert!(ids.is_sorted(), "terms and indexes never fall within the log");
        let began = Instant::now();
        let awaited = |at: usize| match &waiters.as_slice()[at] {
            Some(Waiter::Forwarded(number)) => self.status.forwarded.waits_for(*number),
            Some(Waiter::Local(_)) => true,
            Some(Waiter::ForMember(_)) | None => false,
        };
        let applied = self.machine.apply(entries, &awaited)?;
        let took = began.elapsed();
        self.timing.record(&applied.replies, took);
        self.status.applies.add(took);
        let last = self.machine.applied();
        debug_assert_eq!(
            applied.replies.len() + entries.len(),
            ids.len(),
            "each applied entry has one reply"
        );
        self.status.fingerprints.applied(&applied.fingerprints);
        if !applied.token_changes.is_empty() {
            self.sink.tokens_changed(applied.token_changes);
        }
        for view in applied.uncompacted {
            self.sink.compacted(view);
        }
        self.sink.applied(applied.blocks, applied.lease_changes, last);
        if membership {
            self.publish_membership();
        }
        self.status.set_applied(last.index);
        let mut term = 0;
        // `waiters` must come last: so `zip` takes no waiter of an entry that has no reply yet.
        for ((&log_id, reply), waiter) in ids.iter().zip(applied.replies).zip(waiters) {
            debug_assert!(
                log_id.index <= self.status.status().applied,
                "readers see an entry before its reply is sent"
            );
            // This must happen in log order, between the replies. `term_begins` lets the forwarded proposals of earlier
            // terms be proposed again, so the applied ones must have their replies by then.
            if log_id.term != term {
                term = log_id.term;
                self.status.forwarded.term_begins(term);
            }
            match waiter {
                Some(Waiter::Local(responder) | Waiter::ForMember(responder)) => responder.send(reply),
                Some(Waiter::Forwarded(number)) => self.status.forwarded.applied(number, log_id, reply),
                None => {}
            }
        }
        Ok(())
    }

    /// Updates the list of peers and this member's role. Call it before `set_applied`, which wakes the waiting reads:
    /// `/readyz` makes such a read and then asks whether this member is a learner, and must not see the old role.
    fn publish_membership(&self) {
        self.record.store(self.position());
        if let Some((_, opaque)) = self.machine.membership() {
            self.set_members(self.machine.applied().index, &opaque);
        }
    }

    /// Publishes the members after the entry at `index`.
    fn set_members(&self, index: LogIndex, membership: &[u8]) {
        match codec::decode_membership(membership) {
            Ok(membership) => {
                self.peers.learn(Fact::Applied(index, peer_urls(&membership)));
                let own = membership.get_node(&self.status.status().member_id);
                self.status.set_learner(own.is_some_and(|node| node.learner));
                self.status.check_again.notify_one();
            }
            Err(error) => fatal(&error),
        }
    }

    fn position(&self) -> Position {
        Position {
            applied: self.machine.applied(),
            membership: self.machine.membership(),
            is_native: self.machine.is_native(),
        }
    }

    /// Sends `done` a position that survives a crash, for a Raft snapshot. RocksDB flushes by itself when its memtables
    /// are full, so the position on disk is usually good enough. This function flushes only if the disk has no entry yet,
    /// lacks more than `behind_max` entries, or lacks the current membership. The flush runs on a separate thread, so
    /// that commands do not wait.
    fn persist(&mut self, behind_max: u64, done: oneshot::Sender<Position>) -> Result<(), Fault> {
        let persisted = self.machine.persisted()?;
        let position = self.position();
        if self.skipped.is_some() {
            // A stuck member purges nothing, so the log keeps the entries that the disk lacks.
            send_result(done, position);
            return Ok(());
        }
        debug_assert!(persisted.index <= position.applied.index, "the disk has only applied entries");
        let far =
            persisted.index == LogIndex::NONE || position.applied.index.since(persisted.index) > behind_max;
        // A position must name the membership at its entry, and only the newest membership is known. If that membership
        // is newer than the state on disk, the position on disk cannot be reported, and a flush is needed.
        let changed = position.membership.as_ref().is_some_and(|(at, _)| at.index > persisted.index);
        if !far && !changed {
            send_result(done, Position { applied: persisted, ..position });
            return Ok(());
        }
        let fence = self.status.fence.clone();
        let flush = self.machine.flusher();
        let flush = move || {
            let _seconds = METRICS.storage.snap_save_seconds.start_timer();
            flush()
        };
        threads::spawn_or_run("state-flush", move || match flush() {
            // The flush may include entries that were applied after `position` was taken, and one of them may have
            // changed the membership. So report no later entry than that of `position`, whose membership is known.
            Ok(persisted) => {
                let applied = persisted.min(position.applied);
                if position.membership.as_ref().is_some_and(|(at, _)| *at > applied) {
                    fatal(&"a flush of the state did not reach the membership");
                }
                send_result(done, Position { applied, ..position });
            }
            // The next entry fails too, so the member gets stuck, or ends. Neither purges the log.
            Err(fault) if fault.is_bad_block() => {
                fence.raise(Cause::Stuck, &fault);
                send_result(done, position);
            }
            Err(fault) => fatal(&fault),
        });
        Ok(())
    }
}

/// Sends a result to a caller that may have stopped waiting.
fn send_result<T>(done: oneshot::Sender<T>, value: T) {
    done.send(value).ok();
}
