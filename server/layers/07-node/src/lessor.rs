//! The deadlines of leases.
//!
//! The state machine knows which leases exist and their granted time to live, but
//! it has no clock. The leader's lessor has the deadlines. Only a keep-alive moves
//! a deadline. `expiry` revokes the leases whose deadline has passed.
//!
//! Invariants
//!  1. A lease never ends early. A new leader starts with the time that was granted
//!     or last checkpointed, and adds an election timeout.
//!  2. Without a leader, no lease expires.
//!  3. After its deadline, a lease cannot be kept alive, even if it is not revoked
//!     yet. Otherwise a client would learn that the lease lives, just before it ends.
//!  4. That also holds for a leader that loses its quorum and gets it back in the same term.

pub mod keep_alive;
mod table;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use numbering::{EtcdTerm, LeaseId, LogIndex};
use observe::metrics::METRICS;
use parking_lot::Mutex;
use state::{Lease, LeaseChange};
pub(crate) use table::Renewed;
use table::Table;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

/// The time to live of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeToLive {
    /// Whole seconds left.
    pub remaining: i64,
    /// Seconds granted.
    pub granted: i64,
}

/// Deadlines of leases. Clones share them.
#[derive(Clone)]
pub struct Lessor(Arc<Shared>);

struct Shared {
    table: Mutex<Table>,
    /// The term in which the deadlines were started. In a later term, the table may contain leases that have ended.
    term: AtomicU64,
    /// Notified when leases were revoked or replaced, or when this member became leader or ceased to be leader.
    changed: Notify,
}

impl Lessor {
    /// Starts with the leases in the state.
    pub fn new(leases: impl IntoIterator<Item = Lease>) -> Self {
        let table = Table::new(leases);
        Self(Arc::new(Shared { table: Mutex::new(table), term: AtomicU64::new(0), changed: Notify::new() }))
    }

    /// Applies changes from the log.
    pub fn apply(&self, changes: &[LeaseChange]) {
        if changes.is_empty() {
            return;
        }
        let now = Instant::now();
        let mut revoked = false;
        let mut table = self.0.table.lock();
        for change in changes {
            match *change {
                LeaseChange::Granted { id, ttl, granted_at } => {
                    table.grant(Lease { id, ttl, remaining: 0, granted_at }, now);
                    METRICS.storage.leases_granted.inc();
                    METRICS.storage.lease_ttl.observe(ttl as f64);
                }
                LeaseChange::Revoked { id } => {
                    table.revoke(id);
                    METRICS.storage.leases_revoked.inc();
                    revoked = true;
                }
                LeaseChange::Checkpointed { id, remaining } => table.checkpoint(id, remaining),
            }
        }
        drop(table);
        if revoked {
            self.0.changed.notify_waiters();
        }
    }

    /// Replaces all leases, because the state was replaced.
    pub fn replace(&self, leases: impl IntoIterator<Item = Lease>) {
        self.0.table.lock().replace(leases, Instant::now());
        self.0.changed.notify_waiters();
    }

    /// Starts the deadlines, because this member became the leader of `term`. Each lease gets its remaining time plus
    /// `extension`.
    pub fn promote(&self, term: EtcdTerm, extension: Duration) {
        let left = self.0.table.lock().left();
        // Sorts without the lock, because the apply thread needs it too.
        let delays = table::delays(left);
        let mut table = self.0.table.lock();
        if self.0.term.load(Ordering::Acquire) != term.get() {
            table.forget_revoking();
        }
        table.promote(Instant::now(), extension, &delays);
        drop(table);
        self.0.term.store(term.get(), Ordering::Release);
        self.0.changed.notify_waiters();
    }

    /// Stops the deadlines, because this member is no longer the leader.
    pub fn demote(&self) {
        self.0.table.lock().demote();
        self.0.changed.notify_waiters();
    }

    /// Whether a lease exists.
    pub fn has(&self, id: LeaseId) -> bool {
        self.0.table.lock().has(id)
    }

    /// Keeps a lease alive and returns the granted seconds. This works for most keep-alives. `None` means that the
    /// caller must use [`keep_alive::renew`], which may wait.
    pub fn renew_now(&self, id: LeaseId, term: EtcdTerm) -> Option<i64> {
        let mut table = self.0.table.lock();
        if self.0.term.load(Ordering::Acquire) != term.get() || table.is_checkpointed(id) {
            return None;
        }
        match table.renew(id, Instant::now()) {
            Renewed::Done { ttl, .. } => Some(ttl),
            Renewed::Expired | Renewed::Unknown | Renewed::NotPrimary => None,
        }
    }

    /// Sets a new deadline for a lease, unless the old one has passed.
    pub(crate) fn renew(&self, id: LeaseId, term: EtcdTerm) -> Renewed {
        if self.0.term.load(Ordering::Acquire) != term.get() {
            return Renewed::NotPrimary;
        }
        self.0.table.lock().renew(id, Instant::now())
    }

    /// Up to `max` expired leases, as id and the log index of their grant. The same lease is returned again only after
    /// `retry`.
    pub fn expired(&self, max: usize, retry: Duration) -> Vec<(LeaseId, LogIndex)> {
        self.0.table.lock().expired(Instant::now(), max, retry)
    }

    /// Records that the revocations of these leases from [`Lessor::expired`] are proposed.
    pub fn set_revoking(&self, leases: &[(LeaseId, LogIndex)]) {
        let mut table = self.0.table.lock();
        for (id, granted_at) in leases {
            table.set_revoking(*id, *granted_at);
        }
    }

    /// Up to `max` leases whose remaining time must be recorded, as id and remaining seconds.
    pub fn checkpoints(&self, max: usize) -> Vec<(LeaseId, i64)> {
        self.0.table.lock().checkpoints(Instant::now(), max)
    }

    /// Resolves when leases were revoked, or when this member became leader or ceased to be leader.
    pub fn changed(&self) -> Notified<'_> {
        self.0.changed.notified()
    }

    /// Seconds left and granted; `None` for an unknown lease.
    pub fn time_to_live(&self, id: LeaseId) -> Option<TimeToLive> {
        self.0.table.lock().time_to_live(id, Instant::now())
    }

    /// The number of leases.
    pub fn count(&self) -> usize {
        self.0.table.lock().len()
    }

    /// The ids of all leases. The lease that ends first comes first.
    pub fn ids(&self) -> Vec<LeaseId> {
        // Sorts without the lock, because the apply thread needs it too.
        let mut ends = self.0.table.lock().ends(Instant::now());
        ends.sort_unstable();
        ends.into_iter().map(|(_, id)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader proposed a revocation, lost its quorum, got it back, and renewed the lease. Then the revocation was
    /// committed.
    #[test]
    fn a_lease_stays_expired_while_its_revocation_may_be_committed() {
        let lessor =
            Lessor::new([Lease { id: LeaseId::new(1), ttl: 30, remaining: 0, granted_at: LogIndex::new(4) }]);
        lessor.promote(EtcdTerm::new(2), Duration::ZERO);
        lessor.set_revoking(&[(LeaseId::new(1), LogIndex::new(4))]);
        lessor.demote();
        lessor.promote(EtcdTerm::new(2), Duration::from_secs(1));
        assert_eq!(lessor.renew(LeaseId::new(1), EtcdTerm::new(2)), Renewed::Expired);
        assert_eq!(lessor.expired(10, Duration::from_secs(7)), [(LeaseId::new(1), LogIndex::new(4))]);
        lessor.promote(EtcdTerm::new(3), Duration::from_secs(1));
        assert_eq!(lessor.renew_now(LeaseId::new(1), EtcdTerm::new(3)), Some(30));
    }

    #[test]
    fn leases_are_sorted_by_remaining_time() {
        let lease = |id, ttl| Lease { id, ttl, remaining: 0, granted_at: LogIndex::NONE };
        let lessor =
            Lessor::new([lease(LeaseId::new(1), 30), lease(LeaseId::new(2), 10), lease(LeaseId::new(3), 20)]);
        assert_eq!(lessor.ids(), [2, 3, 1].map(LeaseId::new));
        lessor.promote(EtcdTerm::new(2), Duration::ZERO);
        assert_eq!(
            (
                lessor.renew_now(LeaseId::new(2), EtcdTerm::new(2)),
                lessor.renew_now(LeaseId::new(2), EtcdTerm::new(3))
            ),
            (Some(10), None)
        );
        assert_eq!(lessor.ids(), [2, 3, 1].map(LeaseId::new));
    }
}
