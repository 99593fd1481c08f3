//! The fence of a member that cannot trust its own data (`docs/internals/decisions/0030-damaged-files.md`).
//!
//! | cause | serves clients | votes and acknowledges | leads |
//! |---|---|---|---|
//! | a checksum of the state fails | only if no voter without a fence answers | yes | only to hand over, unless it serves |
//! | a log entry needs the damaged block, or the state does not open | no: it applies nothing more. A lone member serves serializable reads | yes, after a restart | only to hand over |
//! | a majority has other data | no | yes | only to hand over |
//! | its fingerprint differs from the leader's, and no majority has decided | no | yes | only to hand over |
//! | the members of another history outnumber it, or miss it (`lineage.rs`) | no | in its own history | only to hand over |
//! | the log is lost | no | no: the process ends | no |
//!
//! A fenced member must be able to lead: it may have the only log that the others accept. `member/repair.rs` ends the fence.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::shutdown::{if_damaged, refuse_to_go_on};
use datadir::{Cause, Format, IF_MAJORITY_LOST};
use diagnosis::GUIDES;
use numbering::LogIndex;
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::{error, info, warn};

/// The fence of this member. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Fence {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// `None`: the fence is only in memory.
    file: Option<Format>,
    finding: watch::Sender<Option<datadir::Fence>>,
    /// Held while the finding and the file change.
    changing: Mutex<()>,
    /// The reason why the member has not repaired itself.
    obstacle: Mutex<String>,
    is_alone: AtomicBool,
    /// True if the cause of `finding` is [`Cause::Stuck`]. Each request can read this copy without a lock.
    is_stuck: AtomicBool,
    /// See [`Fence::keep_closed`].
    is_kept_closed: AtomicBool,
    /// A copy of the value in `closed`, which each request can read without a lock.
    is_closed: AtomicBool,
    closed: watch::Sender<bool>,
    /// The value of `closed` after the last `check`, which has logged it.
    was_closed_at_check: AtomicBool,
}

/// A change of the fence, for the log.
#[derive(Debug, PartialEq)]
enum Change {
    Closed,
    /// The member is damaged, and serves because no other one can.
    OpenedAsLast,
    Opened,
}

impl Fence {
    /// Creates the fence at the start. With a `finding`, the member refuses clients until the first `check` decides.
    /// Without a finding, this removes any fence that is stored in `file`.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn open(file: Format, finding: Option<datadir::Fence>) -> anyhow::Result<Self> {
        match &finding {
            Some(finding) => log(finding),
            None => file.lift_fence()?,
        }
        let is_closed = finding.is_some();
        let is_stuck = finding.as_ref().is_some_and(|finding| finding.cause == Cause::Stuck).into();
        let shared =
            Shared { file: Some(file), finding: watch::Sender::new(finding), is_stuck, ..Shared::default() };
        let fence = Self { shared: Arc::new(shared) };
        fence.set_closed(is_closed);
        Ok(fence)
    }

    /// The reason why this member's data is damaged or wrong.
    pub fn finding(&self) -> Option<datadir::Fence> {
        self.shared.finding.borrow().clone()
    }

    /// Waits until a finding exists (`is_raised` is true), or until none exists (`is_raised` is false).
    pub async fn until(&self, is_raised: bool) {
        // The wait fails only if the sender is dropped, and `self` owns the sender.
        self.shared.finding.subscribe().wait_for(|finding| finding.is_some() == is_raised).await.ok();
    }

    /// The reason why the member has not repaired itself. Empty: there is none.
    pub fn obstacle(&self) -> String {
        self.shared.obstacle.lock().clone()
    }

    pub(crate) fn set_obstacle(&self, obstacle: String) {
        *self.shared.obstacle.lock() = obstacle;
    }

    /// While this is true, the member refuses clients even without a finding: its start is not complete.
    pub fn keep_closed(&self, is_kept: bool) {
        self.shared.is_kept_closed.store(is_kept, Ordering::Relaxed);
        if is_kept {
            self.set_closed(true);
        }
    }

    /// True if the member applies no entries, because one needs a damaged block.
    pub fn is_stuck(&self) -> bool {
        self.shared.is_stuck.load(Ordering::Acquire)
    }

    /// Returns when the member is stuck, or when it is not.
    pub async fn until_stuck(&self, is_stuck: bool) {
        let has_cause =
            |finding: &Option<datadir::Fence>| finding.as_ref().is_some_and(|it| it.cause == Cause::Stuck);
        self.shared.finding.subscribe().wait_for(|finding| has_cause(finding) == is_stuck).await.ok();
    }

    /// True if the cluster has no other member.
    pub fn is_alone(&self) -> bool {
        self.shared.is_alone.load(Ordering::Relaxed)
    }

    /// True while the member refuses clients.
    pub fn is_closed(&self) -> bool {
        self.shared.is_closed.load(Ordering::Acquire)
    }

    /// Notifies of each change of [`Fence::is_closed`].
    pub fn closed(&self) -> watch::Receiver<bool> {
        self.shared.closed.subscribe()
    }

    /// Records a finding in memory and on disk, unless the current finding is at least as serious. This waits for the
    /// disk.
    pub fn raise(&self, cause: Cause, reason: &dyn Display) {
        let finding = datadir::Fence { cause, reason: reason.to_string() };
        let _changing = self.shared.changing.lock();
        let is_new = self.shared.finding.send_if_modified(|known| {
            let is_new = known.as_ref().is_none_or(|known| known.cause < cause);
            known.take_if(|_| is_new);
            known.get_or_insert_with(|| finding.clone());
            is_new
        });
        if !is_new {
            return;
        }
        self.shared.is_stuck.store(cause == Cause::Stuck, Ordering::Release);
        let is_alone = self.is_alone() && cause.is_damage();
        // Wrong or outdated data closes the fence at once. For plain damage, and for a stuck lone member, `check`
        // decides.
        if cause > Cause::Damage && !is_alone {
            self.set_closed(true);
        }
        debug_assert!(
            self.finding().is_some_and(|known| known.cause == cause),
            "only one finding changes at a time"
        );
        if let Some(Err(error)) = self.shared.file.as_ref().map(|file| file.set_fence(&finding)) {
            warn!(error = format!("{error:#}"), "cannot store the fence: a restart forgets it");
        }
        log(&finding);
    }

    /// Decides whether this member serves clients. `is_disputed`: its fingerprint differs from the leader's, or it
    /// gives way to another history.
    pub(crate) fn check(&self, is_alone: bool, is_disputed: bool, others_serve: bool) {
        match self.decide(is_alone, is_disputed, others_serve) {
            None => {}
            Some(Change::Closed) => warn!("this member is fenced: it refuses clients, but still votes"),
            Some(Change::OpenedAsLast) => {
                warn!("no other member can serve clients: this one serves the data that it can read")
            }
            Some(Change::Opened) => info!("this member serves clients again"),
        }
    }

    /// Closes or opens the fence. Returns the change since the last check, if there is one.
    fn decide(&self, is_alone: bool, is_disputed: bool, others_serve: bool) -> Option<Change> {
        self.shared.is_alone.store(is_alone, Ordering::Relaxed);
        let mut cause = None;
        let mut is_closed = false;
        // `raise` stores its finding, and then closes the fence under the lock of `closed`. So the finding is read under that
        // lock too. Otherwise this check could read no finding, and then open a fence that `raise` has just closed.
        let has_changed = self.update_closed(|| {
            cause = self.finding().map(|finding| finding.cause);
            // A stuck lone member is treated as merely damaged, so that it stays open for serializable reads. The layer
            // `node` refuses the requests that a stuck member cannot serve.
            cause = cause.map(|cause| if is_alone && cause.is_damage() { Cause::Damage } else { cause });
            is_closed = must_close(cause, is_disputed, others_serve)
                || self.shared.is_kept_closed.load(Ordering::Relaxed);
            is_closed
        });
        debug_assert!(
            is_closed || !is_disputed && cause <= Some(Cause::Damage),
            "a member with other data serves no client"
        );
        debug_assert!(
            is_closed || cause.is_none() || !others_serve,
            "a damaged member serves only if no other one does"
        );
        // `open`, `raise` and `keep_closed` also close the fence. The log tells of that at the next check.
        let was_closed = self.shared.was_closed_at_check.swap(is_closed, Ordering::Relaxed);
        let change = match (is_closed, cause) {
            (true, _) => Change::Closed,
            (false, Some(_)) => Change::OpenedAsLast,
            (false, None) => Change::Opened,
        };
        (has_changed || is_closed != was_closed).then_some(change)
    }

    /// Ends the process for good, because a leader knows of an acknowledged entry that the log lacks.
    pub(crate) fn lose_log(&self, index: LogIndex) -> ! {
        let reason = format!(
            "it lacks the entry {index}, which it had acknowledged: its data directory is lost or old"
        );
        self.raise(Cause::LostLog, &reason);
        refuse_to_go_on(&format_args!(
            "this member is fenced: {reason}; check --data-dir; if you have put a copy here, see \
             {GUIDES}/server/docs/runbooks.md#members-have-different-histories first; \
             the next start on this directory says how the member can rejoin; {IF_MAJORITY_LOST}"
        ))
    }

    /// Ends the process for good, because this member has started on an empty disk, and the peer `witness` has seen it run.
    pub(crate) fn lose_disk(&self, own: u64, witness: u64) -> ! {
        let reason = format!(
            "member {own:x} has already been bootstrapped, but it has started without the data that member {witness:x} has"
        );
        self.raise(Cause::LostLog, &reason);
        refuse_to_go_on(&format_args!(
            "{reason}: first check --data-dir, and that its disk is mounted; a member that lost its data directory must be removed \
             from the cluster and added as a new one: see {GUIDES}/server/docs/runbooks.md#replace-a-dead-member"
        ))
    }

    /// Forgets the finding, because the state was replaced. A finding of a lost log stays: a new state does not restore
    /// the log. This waits for the disk.
    pub(crate) fn lift(&self) {
        let _changing = self.shared.changing.lock();
        let lift =
            |known: &mut Option<datadir::Fence>| known.take_if(|it| it.cause < Cause::LostLog).is_some();
        if !self.shared.finding.send_if_modified(lift) {
            return;
        }
        self.shared.is_stuck.store(false, Ordering::Release);
        info!("the fence is lifted: this member has received the state of another one");
        if let Some(Err(error)) = self.shared.file.as_ref().map(Format::lift_fence) {
            warn!(
                error = format!("{error:#}"),
                "cannot remove the stored fence: it holds again after a restart"
            );
        }
    }

    fn set_closed(&self, is_closed: bool) {
        self.update_closed(|| is_closed);
    }

    /// Closes or opens the fence, as `decide` says under the lock of `closed`. Returns true if that is a change.
    fn update_closed(&self, decide: impl FnOnce() -> bool) -> bool {
        self.shared.closed.send_if_modified(|known| {
            let is_closed = decide();
            self.shared.is_closed.store(is_closed, Ordering::Release);
            std::mem::replace(known, is_closed) != is_closed
        })
    }
}

fn log(datadir::Fence { cause, reason }: &datadir::Fence) {
    match cause {
        Cause::Damage | Cause::Stuck => error!(reason, "this member's data is damaged; {}", if_damaged()),
        Cause::Outvoted => error!(reason, "this member's data differs from the majority's; {}", if_damaged()),
        // The member stops with this reason.
        Cause::LostLog => {}
    }
}

/// Returns true if a member must refuse clients. `others_serve`: a voter without a fence may answer them.
fn must_close(cause: Option<Cause>, is_disputed: bool, others_serve: bool) -> bool {
    is_disputed || cause.is_some_and(|cause| cause > Cause::Damage || others_serve)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_without_wrong_values_serves_as_the_last_one() {
        let closes = |cause| [true, false].map(|others_serve| must_close(cause, false, others_serve));
        assert_eq!(closes(None), [false, false]);
        assert_eq!(closes(Some(Cause::Damage)), [true, false]);
        assert_eq!(closes(Some(Cause::Outvoted)), [true, true]);
        assert!(must_close(None, true, false));
    }

    /// Regression: a member that found damage during its start refused clients, and its log did not say so.
    #[test]
    fn a_check_reports_a_fence_that_the_start_has_closed() {
        let fence = Fence::default();
        fence.raise(Cause::Damage, &"a wrong checksum");
        fence.keep_closed(true);
        assert_eq!(fence.decide(false, false, true), Some(Change::Closed));
        fence.keep_closed(false);
        assert_eq!(fence.decide(false, false, true), None);
    }

    /// Regression: a check that began before `raise` opened the fence again, so a member with other data served clients.
    #[test]
    fn a_check_never_opens_a_raised_fence() {
        let fence = Fence::default();
        // The lock lets the check begin, and stops it before it opens the fence.
        let stopped = fence.shared.closed.borrow();
        std::thread::scope(|scope| {
            scope.spawn(|| fence.check(true, false, false));
            while !fence.is_alone() {
                std::thread::yield_now();
            }
            std::thread::sleep(std::time::Duration::from_millis(50));
            fence
                .shared
                .finding
                .send_replace(Some(datadir::Fence { cause: Cause::Outvoted, reason: String::new() }));
            drop(stopped);
        });
        assert!(fence.is_closed());
    }
}
