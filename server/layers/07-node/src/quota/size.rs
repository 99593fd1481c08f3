//! The storage quota: compares the size of the database with the limit.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use base::shutdown::fatal;
use observe::metrics::METRICS;
use state::{Reader, Sizes};

/// The cost of a lease in bytes. The state machine computes the cost of puts and transactions.
pub const LEASE_COST: usize = 64;

/// From this percentage on, the quota is nearly reached.
pub const NEARLY_REACHED_PERCENT: i64 = 80;

/// The limit and the size that is compared with it.
pub struct Quota {
    /// The limit for this member. It counts if the cluster has none.
    configured: i64,
    /// The limit that counts now.
    limit: AtomicI64,
    reader: Reader,
    /// The bytes in use outside the key space, when they were last counted. They are few.
    metadata: AtomicI64,
    /// Whether the disk is full, even if the quota is not reached.
    disk_full: AtomicBool,
}

impl Quota {
    /// Creates a quota of `configured` bytes. A negative number means no limit.
    pub fn new(configured: i64, reader: Reader) -> Self {
        let limit = configured.into();
        let quota = Self { configured, limit, reader, metadata: 0.into(), disk_full: false.into() };
        quota.sizes();
        quota
    }

    /// The quota in bytes. Negative: no limit.
    pub fn bytes(&self) -> i64 {
        self.limit.load(Ordering::Relaxed)
    }

    fn limit(&self) -> Limit {
        Limit(Some(self.bytes()).filter(|bytes| *bytes > 0))
    }

    /// Sets whether this member refuses all requests that need space, whatever the quota allows.
    pub fn set_disk_full(&self, full: bool) {
        self.disk_full.store(full, Ordering::Relaxed);
    }

    /// Reads the current limit of the cluster.
    pub fn read_limit(&self) {
        let limit = self.reader.quota().unwrap_or_else(|fault| fatal(&fault)).unwrap_or(self.configured);
        self.limit.store(limit, Ordering::Relaxed);
        METRICS.server.quota_backend_bytes.set(limit);
    }

    /// Counts the current sizes, and reads the current limit.
    pub fn sizes(&self) -> Sizes {
        self.read_limit();
        let sizes = self.reader.sizes().unwrap_or_else(|fault| fatal(&fault));
        self.metadata.store(sizes.metadata, Ordering::Relaxed);
        sizes
    }

    /// Whether the disk is too full for any request that needs space.
    pub fn is_disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed)
    }

    /// Whether the database stays below the quota after a request of this cost.
    pub fn allows(&self, cost: usize) -> bool {
        self.limit().allows(self.in_use(), i64::try_from(cost).unwrap_or(i64::MAX))
    }

    /// Whether this number of bytes reaches the quota.
    pub fn is_exceeded_by(&self, in_use: i64) -> bool {
        self.limit().is_exceeded(in_use)
    }

    /// Returns true if at least [`NEARLY_REACHED_PERCENT`] of the quota are in use.
    pub fn is_nearly_reached(&self) -> bool {
        self.used_percent(self.in_use()).is_some_and(|used| used >= NEARLY_REACHED_PERCENT)
    }

    /// The percentage of the quota that this number of bytes needs. `None`: there is no limit.
    pub fn used_percent(&self, in_use: i64) -> Option<i64> {
        self.limit().0.map(|limit| in_use.saturating_mul(100) / limit)
    }

    /// The bytes in use. They decrease as soon as a compaction has freed space, although RocksDB's files shrink later.
    pub fn in_use(&self) -> i64 {
        self.reader.bytes_in_use() + self.metadata.load(Ordering::Relaxed)
    }
}

/// The maximum number of bytes in use; `None` for no limit.
#[derive(Clone, Copy)]
struct Limit(Option<i64>);

impl Limit {
    /// Whether the database stays below the limit after a request of this cost.
    fn allows(self, in_use: i64, cost: i64) -> bool {
        // A request without a cost is always allowed.
        cost == 0 || self.0.is_none_or(|limit| in_use.saturating_add(cost) < limit)
    }

    fn is_exceeded(self, in_use: i64) -> bool {
        self.0.is_some_and(|limit| in_use >= limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_must_leave_the_database_below_the_limit() {
        let limit = Limit(Some(100));
        assert!(limit.allows(80, 19) && !limit.allows(80, 20));
        assert!(Limit(None).allows(80, i64::MAX));
        assert!(limit.is_exceeded(100) && !limit.is_exceeded(99) && !Limit(None).is_exceeded(i64::MAX));
    }

    #[test]
    fn requests_without_a_cost_are_always_allowed() {
        assert!(Limit(Some(100)).allows(200, 0));
    }
}
