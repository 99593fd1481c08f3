//! The changes of the members that are in the log, but not in effect yet.
//!
//! etcd uses a change once it is applied. That is safe because the quorums before and after one change overlap, and:
//!  1. A leader appends a change only if all earlier ones are in effect, and an entry of its term is committed.
//!  2. A member campaigns only if at most one change in its log is not in effect.
//!
//! By the first rule, a second change proves that the first one is committed. So the second rule only delays a member.

use adoption::entries::is_change;
use raftlog::{Entry, Log, LogId};
use tokio::sync::watch;

/// Bytes of the log in one read.
const READ_BYTES: usize = 8 << 20;

/// The entries of those changes, in order. Their indexes begin at 0.
#[derive(Default)]
pub(crate) struct Changes(watch::Sender<Vec<LogId>>);

impl Changes {
    /// The changes after the first `applied` entries.
    pub fn in_log(log: &Log, mut applied: u64) -> Result<Self, raftlog::Error> {
        let changes = Self::default();
        while let entries @ [.., last] = &log.read(applied..u64::MAX, READ_BYTES)?[..] {
            changes.appended(entries);
            applied = last.log_id.index + 1;
        }
        Ok(changes)
    }

    pub fn appended(&self, entries: &[Entry]) {
        for entry in entries.iter().filter(|entry| is_change(entry)) {
            self.0.send_modify(|pending| pending.push(entry.log_id));
        }
    }

    /// The log keeps only its first `kept` entries.
    pub fn truncated(&self, kept: u64) {
        self.0.send_modify(|pending| pending.retain(|id| id.index < kept));
    }

    /// openraft uses the members after the first `applied` entries.
    pub fn took_effect(&self, applied: u64) {
        self.0.send_modify(|pending| pending.retain(|id| id.index >= applied));
    }

    pub fn first(&self) -> Option<LogId> {
        self.0.borrow().first().copied()
    }

    /// The last change that a later one proves to be committed.
    pub fn proven(&self) -> Option<LogId> {
        self.0.borrow().iter().nth_back(1).copied()
    }

    pub fn allow_campaign(&self) -> bool {
        self.proven().is_none()
    }

    /// Notifies of each new change, and of each one that ends.
    pub fn watch(&self) -> watch::Receiver<Vec<LogId>> {
        self.0.subscribe()
    }
}
