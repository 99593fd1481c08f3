//! The table of leases and their deadlines. The caller passes the current time.
//!
//! The queue has one entry for each lease. The entry of a revoked lease stays until
//! it comes up, or until such entries are the majority. A keep-alive sets a later deadline, but does not change the queue. So
//! an entry can come up too early. It is then queued again for the new deadline.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::time::Duration;

use numbering::{LeaseId, LogIndex};
use state::Lease;
use tokio::time::Instant;

use super::TimeToLive;

/// The number of revocations per second that a leader should handle.
const REVOKES_PER_SECOND: usize = 1_000;
/// The number of leases that a new leader lets expire per second. The rest is for other revocations.
const DEADLINES_PER_SECOND: usize = REVOKES_PER_SECOND * 3 / 4;
/// Fewer entries of revoked leases are not worth a pass over the queue.
const STALE_ENTRIES_MIN: usize = 1024;
/// The time between two checkpoints of a lease, as in etcd. Leases with less remaining time get no checkpoints.
pub(super) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The result of a keep-alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewed {
    /// The lease has its full time to live again. `checkpointed`: the log has a checkpoint with less time, which must
    /// be reset.
    Done { ttl: i64, checkpointed: bool },
    /// The deadline has passed, and the lease will be revoked.
    Expired,
    /// The lease does not exist.
    Unknown,
    /// This member is not the leader.
    NotPrimary,
}

/// The times of a lease.
#[derive(Debug)]
struct LeaseTimes {
    /// The log index of the grant.
    granted_at: LogIndex,
    ttl: i64,
    /// The remaining seconds according to the last checkpoint; 0 if there was none since the last keep-alive.
    remaining: i64,
    /// `None` while this member does not lead.
    deadline: Option<Instant>,
    /// The time of the next checkpoint.
    checkpoint_at: Option<Instant>,
    /// The time of the lease's entry in the queue. Entries with other times belong to an earlier lease with the same
    /// id.
    queued_at: Option<Instant>,
    /// True if the log of this term may contain its revocation. That entry can be committed at any time.
    revoking: bool,
}

impl LeaseTimes {
    /// The times from the log. There is no deadline yet.
    fn from_log(Lease { ttl, remaining, granted_at, .. }: Lease) -> Self {
        Self {
            granted_at,
            ttl,
            remaining,
            deadline: None,
            checkpoint_at: None,
            queued_at: None,
            revoking: false,
        }
    }

    fn left(&self) -> Duration {
        seconds(if self.remaining > 0 { self.remaining } else { self.ttl })
    }
}

/// All leases of the member.
#[derive(Debug)]
pub(super) struct Table {
    leases: HashMap<LeaseId, LeaseTimes>,
    /// The time of the next check of each lease.
    queue: BinaryHeap<Reverse<(Instant, LeaseId)>>,
    primary: bool,
}

impl Table {
    pub(super) fn new(leases: impl IntoIterator<Item = Lease>) -> Self {
        Self { leases: from_log(leases), queue: BinaryHeap::new(), primary: false }
    }

    /// Replaces all leases. If this member leads, their deadlines start with the remaining time from the log.
    pub(super) fn replace(&mut self, leases: impl IntoIterator<Item = Lease>, now: Instant) {
        self.leases = from_log(leases);
        self.queue.clear();
        if self.primary {
            let delays = delays(self.left());
            self.promote(now, Duration::ZERO, &delays);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(super) fn has(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    pub(super) fn grant(&mut self, lease: Lease, now: Instant) {
        let mut times = LeaseTimes::from_log(lease);
        if self.primary {
            let deadline = set_deadline(&mut times, now, seconds(lease.ttl));
            enqueue(&mut self.queue, &mut times, lease.id, deadline);
        }
        self.leases.insert(lease.id, times);
    }

    pub(super) fn revoke(&mut self, id: LeaseId) {
        self.leases.remove(&id);
        // With a long time to live, the entries of revoked leases would come up only after years.
        if self.queue.len() > 2 * self.leases.len() + STALE_ENTRIES_MIN {
            let is_current = |at, id| self.leases.get(&id).is_some_and(|times| times.queued_at == Some(at));
            self.queue.retain(|&Reverse((at, id))| is_current(at, id));
        }
    }

    pub(super) fn checkpoint(&mut self, id: LeaseId, remaining: i64) {
        if let Some(times) = self.leases.get_mut(&id) {
            times.remaining = remaining;
        }
    }

    /// The remaining time of each lease according to the log, unsorted.
    pub(super) fn left(&self) -> Vec<(Duration, LeaseId)> {
        self.leases.iter().map(|(&id, times)| (times.left(), id)).collect()
    }

    /// Starts the deadlines. Each lease gets its remaining time plus `extension`, plus its delay if it has one.
    pub(super) fn promote(&mut self, now: Instant, extension: Duration, delays: &HashMap<LeaseId, Duration>) {
        self.primary = true;
        self.queue.clear();
        for (&id, times) in &mut self.leases {
            let delay = delays.get(&id).copied().unwrap_or_default();
            let deadline = set_deadline(
                times,
                now,
                if times.revoking { Duration::ZERO } else { times.left() + extension + delay },
            );
            debug_assert!(
                times.revoking || deadline >= now + times.left(),
                "a new leader ends no lease early"
            );
            enqueue(&mut self.queue, times, id, deadline);
        }
    }

    /// Records that the revocation of this grant is proposed. A later [`Table::promote`] does not extend the lease.
    pub(super) fn set_revoking(&mut self, id: LeaseId, granted_at: LogIndex) {
        if let Some(times) = self.leases.get_mut(&id).filter(|times| times.granted_at == granted_at) {
            times.revoking = true;
        }
    }

    /// A new term has begun. So each earlier revocation is applied or lost.
    pub(super) fn forget_revoking(&mut self) {
        self.leases.values_mut().for_each(|times| times.revoking = false);
    }

    pub(super) fn demote(&mut self) {
        self.primary = false;
        self.queue.clear();
        for times in self.leases.values_mut() {
            times.deadline = None;
            times.checkpoint_at = None;
        }
    }

    /// Whether the log has a checkpoint that the next keep-alive must reset.
    pub(super) fn is_checkpointed(&self, id: LeaseId) -> bool {
        self.leases.get(&id).is_some_and(|times| times.remaining > 0)
    }

    pub(super) fn renew(&mut self, id: LeaseId, now: Instant) -> Renewed {
        if !self.primary {
            return Renewed::NotPrimary;
        }
        let Some(times) = self.leases.get_mut(&id) else { return Renewed::Unknown };
        if times.deadline.is_some_and(|deadline| deadline <= now) {
            return Renewed::Expired;
        }
        debug_assert!(times.deadline.is_some(), "on the leader, each lease has a deadline");
        debug_assert!(!times.revoking, "a lease whose revocation is proposed is not kept alive");
        set_deadline(times, now, seconds(times.ttl));
        // `remaining` changes only when the log resets the checkpoint.
        Renewed::Done { ttl: times.ttl, checkpointed: times.remaining > 0 }
    }

    /// Up to `limit` expired leases, each with the log index of its grant. Each is checked again after `retry`, in case
    /// its revocation fails.
    pub(super) fn expired(
        &mut self,
        now: Instant,
        limit: usize,
        retry: Duration,
    ) -> Vec<(LeaseId, LogIndex)> {
        let mut expired = Vec::new();
        debug_assert!(
            self.primary || self.queue.is_empty(),
            "no lease expires on a member that does not lead"
        );
        while expired.len() < limit
            && let Some(&Reverse((at, id))) = self.queue.peek()
            && at <= now
        {
            self.queue.pop();
            let Some(times) = self.leases.get_mut(&id).filter(|times| times.queued_at == Some(at)) else {
                continue;
            };
            let Some(deadline) = times.deadline else { continue };
            if deadline <= now {
                expired.push((id, times.granted_at));
                enqueue(&mut self.queue, times, id, now + retry);
            } else {
                enqueue(&mut self.queue, times, id, deadline);
            }
        }
        expired
    }

    /// Up to `limit` leases that need a checkpoint now, each with its remaining seconds.
    pub(super) fn checkpoints(&mut self, now: Instant, limit: usize) -> Vec<(LeaseId, i64)> {
        let due = |times: &LeaseTimes| times.checkpoint_at.is_some_and(|at| at <= now);
        let mut checkpoints = Vec::new();
        for (&id, times) in self.leases.iter_mut().filter(|(_, times)| due(times)).take(limit) {
            let left = times.deadline.map_or(Duration::ZERO, |deadline| deadline.duration_since(now));
            times.checkpoint_at = (left > CHECKPOINT_INTERVAL).then(|| now + CHECKPOINT_INTERVAL);
            if !left.is_zero() {
                // Rounded up, so that a lease never ends early.
                checkpoints.push((id, left.as_millis().div_ceil(1000) as i64));
            }
        }
        checkpoints
    }

    pub(super) fn time_to_live(&self, id: LeaseId, now: Instant) -> Option<TimeToLive> {
        let times = self.leases.get(&id)?;
        let left = times.deadline.map_or(times.left(), |deadline| deadline.duration_since(now));
        let remaining = i64::try_from(left.as_secs()).unwrap_or(i64::MAX);
        Some(TimeToLive { remaining, granted: times.ttl })
    }

    /// The time at which each lease will end, unsorted.
    pub(super) fn ends(&self, now: Instant) -> Vec<(Instant, LeaseId)> {
        self.leases.iter().map(|(&id, times)| (times.deadline.unwrap_or(now + times.left()), id)).collect()
    }
}

/// The times of leases from the log, without deadlines.
fn from_log(leases: impl IntoIterator<Item = Lease>) -> HashMap<LeaseId, LeaseTimes> {
    leases.into_iter().map(|lease| (lease.id, LeaseTimes::from_log(lease))).collect()
}

/// Queues the next check of a lease.
fn enqueue(
    queue: &mut BinaryHeap<Reverse<(Instant, LeaseId)>>,
    times: &mut LeaseTimes,
    id: LeaseId,
    at: Instant,
) {
    times.queued_at = Some(at);
    queue.push(Reverse((at, id)));
}

/// Converts seconds from the log.
fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

/// Sets the deadline to `left` from now, and the time of the next checkpoint. Returns the deadline.
fn set_deadline(times: &mut LeaseTimes, now: Instant, left: Duration) -> Instant {
    let deadline = now + left;
    times.deadline = Some(deadline);
    times.checkpoint_at = (left > CHECKPOINT_INTERVAL).then(|| now + CHECKPOINT_INTERVAL);
    deadline
}

/// The delays of leases, so that they do not all expire at once. `left` is the remaining time of each lease.
pub(super) fn delays(mut left: Vec<(Duration, LeaseId)>) -> HashMap<LeaseId, Duration> {
    left.sort_unstable();
    let delays = spread(&left, DEADLINES_PER_SECOND);
    let delays = left.into_iter().zip(delays).map(|((_, id), delay)| (id, delay));
    delays.filter(|(_, delay)| !delay.is_zero()).collect()
}

/// The delay of each lease, so that not many more than `per_second` leases expire in any second.
/// `order` must be sorted by remaining time.
fn spread(order: &[(Duration, LeaseId)], per_second: usize) -> Vec<Duration> {
    let gap = Duration::from_secs(1) / u32::try_from(per_second).expect("a small constant");
    let mut delays = Vec::with_capacity(order.len());
    let mut window = Duration::ZERO;
    let mut in_window = 0;
    // The earliest time for the next delayed lease.
    let mut free_from = Duration::ZERO;
    for &(left, _) in order {
        if left >= window + Duration::from_secs(1) {
            window = left;
            in_window = 0;
        }
        in_window += 1;
        let at = if in_window > per_second { left.max(free_from) } else { left };
        free_from = at.max(free_from) + gap;
        delays.push(at.saturating_sub(left));
    }
    delays
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETRY: Duration = Duration::from_secs(7);

    /// A lease whose grant has the log index `id`.
    fn lease(id: LeaseId, ttl: i64, remaining: i64) -> Lease {
        Lease { id, ttl, remaining, granted_at: LogIndex::new(id.get().unsigned_abs()) }
    }

    fn leading(now: Instant) -> Table {
        let mut table = Table::new([]);
        table.promote(now, Duration::ZERO, &HashMap::new());
        table
    }

    #[test]
    fn a_lease_expires_after_its_ttl_and_again_after_the_retry() {
        let now = Instant::now();
        let mut table = leading(now);
        table.grant(lease(LeaseId::new(1), 10, 0), now);
        assert!(table.expired(now + seconds(9), 10, RETRY).is_empty());
        assert_eq!(table.expired(now + seconds(10), 10, RETRY), [(LeaseId::new(1), LogIndex::new(1))]);
        assert!(table.expired(now + seconds(11), 10, RETRY).is_empty());
        assert_eq!(table.expired(now + seconds(17), 10, RETRY), [(LeaseId::new(1), LogIndex::new(1))]);
        table.revoke(LeaseId::new(1));
        assert!(table.expired(now + seconds(60), 10, RETRY).is_empty());
    }

    /// Regression: the leader's memory grew with each revoked lease, until its time to live had passed.
    #[test]
    fn revoked_leases_leave_the_queue() {
        let now = Instant::now();
        let mut table = leading(now);
        table.grant(lease(LeaseId::new(-1), 10, 0), now);
        for id in 100..10_000 {
            table.grant(lease(LeaseId::new(id), 86_400, 0), now);
            table.revoke(LeaseId::new(id));
        }
        assert!(table.queue.len() < 2 * STALE_ENTRIES_MIN, "{}", table.queue.len());
        assert!(table.queue.iter().any(|Reverse((_, id))| *id == LeaseId::new(-1)));
    }

    #[test]
    fn a_keep_alive_moves_the_deadline() {
        let now = Instant::now();
        let mut table = leading(now);
        table.grant(lease(LeaseId::new(1), 10, 0), now);
        assert_eq!(
            table.renew(LeaseId::new(1), now + seconds(9)),
            Renewed::Done { ttl: 10, checkpointed: false }
        );
        assert!(table.expired(now + seconds(18), 10, RETRY).is_empty());
        assert_eq!(table.expired(now + seconds(19), 10, RETRY), [(LeaseId::new(1), LogIndex::new(1))]);
    }

    /// An expired lease that was not revoked yet was reported as alive, and then vanished.
    #[test]
    fn an_expired_lease_is_not_kept_alive() {
        let now = Instant::now();
        let mut table = leading(now);
        table.grant(lease(LeaseId::new(1), 10, 0), now);
        assert_eq!(table.renew(LeaseId::new(1), now + seconds(10)), Renewed::Expired);
    }

    #[test]
    fn leases_expire_only_on_the_leader() {
        let now = Instant::now();
        let mut table = Table::new([]);
        table.grant(lease(LeaseId::new(1), 10, 0), now);
        assert!(table.expired(now + seconds(100), 10, RETRY).is_empty());
        assert_eq!(table.renew(LeaseId::new(1), now), Renewed::NotPrimary);
        table.promote(now + seconds(100), seconds(1), &HashMap::new());
        assert!(table.expired(now + seconds(110), 10, RETRY).is_empty());
        assert_eq!(table.expired(now + seconds(111), 10, RETRY), [(LeaseId::new(1), LogIndex::new(1))]);
    }

    #[test]
    fn a_new_state_replaces_all_leases() {
        let now = Instant::now();
        let mut table = Table::new([lease(LeaseId::new(1), 10, 0), lease(LeaseId::new(2), 10, 0)]);
        table.replace([lease(LeaseId::new(2), 20, 0), lease(LeaseId::new(3), 1000, 300)], now);
        assert!(!table.has(LeaseId::new(1)));
        assert_eq!(table.renew(LeaseId::new(2), now), Renewed::NotPrimary);
        assert_eq!(
            table.time_to_live(LeaseId::new(3), now),
            Some(TimeToLive { remaining: 300, granted: 1000 })
        );
        table.promote(now, seconds(1), &HashMap::new());
        assert_eq!(table.expired(now + seconds(21), 10, RETRY), [(LeaseId::new(2), LogIndex::new(2))]);

        // If this member still leads, each new lease has a deadline and one entry in the queue.
        table.replace([lease(LeaseId::new(4), 30, 0)], now);
        assert!(table.expired(now + seconds(29), 10, RETRY).is_empty());
        assert_eq!(table.expired(now + seconds(30), 10, RETRY), [(LeaseId::new(4), LogIndex::new(4))]);
    }

    /// The new leader must count from `remaining`, not from `ttl`.
    #[test]
    fn a_new_leader_counts_from_the_checkpoint() {
        let now = Instant::now();
        let mut table = Table::new([]);
        table.grant(lease(LeaseId::new(1), 1000, 0), now);
        table.checkpoint(LeaseId::new(1), 300);
        table.promote(now, seconds(1), &HashMap::new());
        assert_eq!(
            table.time_to_live(LeaseId::new(1), now),
            Some(TimeToLive { remaining: 301, granted: 1000 })
        );
        assert_eq!(table.renew(LeaseId::new(1), now), Renewed::Done { ttl: 1000, checkpointed: true });
        assert_eq!(
            table.time_to_live(LeaseId::new(1), now),
            Some(TimeToLive { remaining: 1000, granted: 1000 })
        );
    }

    #[test]
    fn long_leases_are_checkpointed_every_five_minutes() {
        let now = Instant::now();
        let mut table = leading(now);
        table.grant(lease(LeaseId::new(1), 700, 0), now);
        table.grant(lease(LeaseId::new(2), 100, 0), now);
        assert!(table.checkpoints(now + seconds(299), 10).is_empty());
        assert_eq!(table.checkpoints(now + seconds(300), 10), [(LeaseId::new(1), 400)]);
        assert!(table.checkpoints(now + seconds(301), 10).is_empty());
        assert_eq!(table.checkpoints(now + seconds(600), 10), [(LeaseId::new(1), 100)]);
        assert!(table.checkpoints(now + seconds(699), 10).is_empty());
    }

    #[test]
    fn many_equal_deadlines_are_spread_and_never_early() {
        let order: Vec<_> = (0..3000).map(|id| (seconds(60), LeaseId::new(id))).collect();
        let delays = spread(&order, DEADLINES_PER_SECOND);
        let ends: Vec<_> = order.iter().zip(&delays).map(|((left, _), delay)| *left + *delay).collect();
        for from in 60..70 {
            let within = ends.iter().filter(|end| end.as_secs() == from).count();
            assert!(within <= 2 * DEADLINES_PER_SECOND, "{within} leases end in second {from}");
        }
        assert!(ends.iter().max().expect("some") >= &seconds(62));
    }

    #[test]
    fn few_leases_are_not_delayed() {
        assert!(delays((0..700).map(|id| (seconds(60), LeaseId::new(id))).collect()).is_empty());
    }

    /// A client revoked an expired lease and granted its id again. This member had not applied that yet, and its
    /// revocation ended the new lease.
    #[test]
    fn an_expired_lease_is_identified_by_its_grant() {
        let now = Instant::now();
        let mut table = leading(now);
        let granted = |granted_at| Lease { granted_at, ..lease(LeaseId::new(1), 10, 0) };
        table.grant(granted(LogIndex::new(5)), now);
        let later = now + seconds(10);
        assert_eq!(table.expired(later, 10, RETRY), [(LeaseId::new(1), LogIndex::new(5))]);
        table.revoke(LeaseId::new(1));
        table.grant(granted(LogIndex::new(9)), later);
        assert!(table.expired(later + seconds(9), 10, RETRY).is_empty());
        assert_eq!(table.expired(later + seconds(10), 10, RETRY), [(LeaseId::new(1), LogIndex::new(9))]);
    }

    /// Each grant left an entry in the queue, and each of these entries was queued again and again.
    #[test]
    fn a_repeatedly_granted_lease_is_queued_once() {
        let now = Instant::now();
        let mut table = leading(now);
        for _ in 0..100 {
            table.grant(lease(LeaseId::new(1), 10, 0), now);
            table.revoke(LeaseId::new(1));
        }
        table.grant(lease(LeaseId::new(1), 100, 0), now);
        assert!(table.expired(now + seconds(10), 10, RETRY).is_empty());
        assert_eq!(table.queue.len(), 1);
        assert_eq!(table.expired(now + seconds(100), 10, RETRY), [(LeaseId::new(1), LogIndex::new(1))]);
    }

    /// A keep-alive promised the full time, but the log still had a checkpoint with less time. The next leader used
    /// that.
    #[test]
    fn a_checkpoint_is_reported_until_the_log_resets_it() {
        let now = Instant::now();
        let mut table = leading(now);
        table.grant(lease(LeaseId::new(1), 1000, 0), now);
        table.checkpoint(LeaseId::new(1), 300);
        for _ in 0..2 {
            assert_eq!(table.renew(LeaseId::new(1), now), Renewed::Done { ttl: 1000, checkpointed: true });
        }
        assert_eq!(
            table.time_to_live(LeaseId::new(1), now),
            Some(TimeToLive { remaining: 1000, granted: 1000 })
        );
        table.checkpoint(LeaseId::new(1), 0);
        assert_eq!(table.renew(LeaseId::new(1), now), Renewed::Done { ttl: 1000, checkpointed: false });
    }

    /// The remaining time was rounded down, which ended the lease up to a second early.
    #[test]
    fn the_time_in_a_checkpoint_is_rounded_up() {
        let now = Instant::now();
        let mut table = leading(now);
        table.grant(lease(LeaseId::new(1), 700, 0), now);
        assert_eq!(table.checkpoints(now + Duration::from_millis(300_001), 10), [(LeaseId::new(1), 400)]);
    }
}
