//! The changes of the members that are in the log, but not in effect yet.
//!
//! etcd uses a change once it is applied. That is safe because the quorums before and after one change overlap, and:
//!  1. A leader appends a change only if all earlier ones are in effect, and an entry of its term is committed.
//!  2. A member campaigns only if at most one change in its log is not in effect.
//!
//! By the first rule, a second change proves that the first one is committed. So the second rule only delays a member.
//!
//! A leader's openraft learns of an applied change through a membership entry, which the log stores as a blank one. If a later
//! leader removes that entry, openraft goes back to older members. Then this member does not campaign until openraft restarts.

use adoption::entries::is_change;
use numbering::{LogIndex, LogPosition};
use parking_lot::Mutex;
use raftlog::{Entry, Log, LogId};
use tokio::sync::watch;

use crate::types::Indexed;

/// Bytes of the log in one read.
const READ_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(crate) struct Changes {
    /// The entries of those changes, in order.
    pending: watch::Sender<Vec<LogId>>,
    concealed: Mutex<Concealed>,
}

/// The membership entries that only the running openraft knows.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Concealed {
    #[default]
    None,
    /// The next membership entry is one.
    Expected,
    /// The log has some.
    Appended,
    /// The log was shortened since, and may have lost one.
    MaybeLost,
}

impl Changes {
    /// The changes after the entry `applied`.
    pub fn in_log(log: &Log, mut applied: LogIndex) -> Result<Self, raftlog::Error> {
        let changes = Self::default();
        while let entries @ [.., last] = &log.read(applied.next_position()..LogPosition::MAX, READ_BYTES)?[..]
        {
            changes.appended(entries);
            applied = last.log_id.log_index();
        }
        Ok(changes)
    }

    pub fn appended(&self, entries: &[Entry]) {
        for entry in entries.iter().filter(|entry| is_change(entry)) {
            self.pending.send_modify(|pending| pending.push(entry.log_id));
        }
    }

    /// The log keeps only the entries up to `kept`.
    pub fn truncated(&self, kept: LogIndex) {
        self.advance(Concealed::Appended, Concealed::MaybeLost);
        self.pending.send_modify(|pending| pending.retain(|id| id.log_index() <= kept));
    }

    /// openraft uses the members after the entry `applied`.
    pub fn took_effect(&self, applied: LogIndex) {
        self.pending.send_modify(|pending| pending.retain(|id| id.log_index() > applied));
    }

    pub fn first(&self) -> Option<LogId> {
        self.pending.borrow().first().copied()
    }

    /// The last change that a later one proves to be committed.
    pub fn proven(&self) -> Option<LogId> {
        self.pending.borrow().iter().nth_back(1).copied()
    }

    pub fn allow_campaign(&self) -> bool {
        self.proven().is_none() && !self.are_members_outdated()
    }

    /// The next membership entry is only for openraft.
    pub fn expect_concealed(&self) {
        *self.concealed.lock() = Concealed::Expected;
    }

    /// openraft appends a membership entry. Returns whether it was expected, and then notifies.
    pub fn conceal(&self) -> bool {
        self.pending.send_if_modified(|_| self.advance(Concealed::Expected, Concealed::Appended))
    }

    /// Whether openraft may have gone back to older members.
    pub fn are_members_outdated(&self) -> bool {
        *self.concealed.lock() == Concealed::MaybeLost
    }

    /// A new openraft starts.
    pub fn forget_concealed(&self) {
        *self.concealed.lock() = Concealed::None;
    }

    fn advance(&self, from: Concealed, to: Concealed) -> bool {
        let mut concealed = self.concealed.lock();
        let is_next = *concealed == from;
        if is_next {
            *concealed = to;
        }
        is_next
    }

    /// Notifies of each new change, and of each one that ends.
    pub fn watch(&self) -> watch::Receiver<Vec<LogId>> {
        self.pending.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With members from before an applied change, a candidate's quorum may not overlap that of the others.
    #[test]
    fn a_member_that_may_have_lost_its_concealed_members_does_not_campaign() {
        let changes = Changes::default();
        changes.truncated(LogIndex::new(9));
        assert!(!changes.conceal() && changes.allow_campaign());
        changes.expect_concealed();
        assert_eq!([changes.conceal(), changes.conceal(), changes.allow_campaign()], [true, false, true]);
        changes.truncated(LogIndex::new(9));
        assert!(!changes.allow_campaign());
        changes.forget_concealed();
        assert!(changes.allow_campaign());
    }
}
