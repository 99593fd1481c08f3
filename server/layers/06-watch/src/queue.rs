//! The queue of responses for one stream, limited in bytes.
//!
//! A queue accepts events only while it is below its limit. So it has at most its limit and one response, beside the
//! drafts that were begun while it had space. When the budget is used up, each queue may only use a small share, until the
//! events for clients that read nothing are taken back. At twice the budget, it is overdrawn, and large responses are postponed.
//!
//! Responses to the client's own requests are small and always accepted. The API reads no further requests while the
//! queue is full, or while many of its requests are deferred.

pub mod item;
mod lane;
pub mod postponed;
pub mod revision_count;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use http2::STALL_MAX;
use item::{Item, mutate};
use lane::Lane;
use observe::metrics::METRICS;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::changes::budget::Budget;

/// Bytes that each queue may always have, even when all queues together are full.
pub const SHARE_BYTES: usize = 16 << 10;
/// Bytes that each queue may have while the budget is not used up.
const USUAL_BYTES: usize = 1 << 20;
/// In a burst, a queue may take this part of the free memory. A watcher that lags must read its events from the disk.
const BURST_PART: usize = 8;

/// The API reads no further requests of a stream while this many wait for the table.
pub const DEFERRED_MAX: usize = 256;

/// The queue of one stream.
pub struct Queue {
    inner: Mutex<Inner>,
    bytes_max: usize,
    budget: Arc<Budget>,
    lane: Option<Arc<Lane>>,
}

struct Inner {
    items: VecDeque<Item>,
    bytes: usize,
    /// When the client last took an item or a part of it, or when the empty queue got an item.
    waits_since: Instant,
    /// Watchers wait until the queue has space again.
    watchers_wait: bool,
    /// The number of the stream's requests that wait for the table.
    deferred: usize,
    /// The stream may read requests again. Its task must run, even if there is no item.
    may_read: bool,
    closed: bool,
    waker: Option<Waker>,
}

/// The result of [`Queue::poll_pop`].
pub enum Popped {
    /// The next item. `resume` is true if the lagging watchers should continue.
    Item { item: Item, resume: bool },
    /// The client reads again after its events were taken back. The lagging watchers should continue.
    Resume,
    /// The queue has ended.
    Closed,
}

impl Queue {
    pub fn new(bytes_max: usize, budget: Arc<Budget>) -> Self {
        let inner = Inner {
            items: VecDeque::new(),
            bytes: 0,
            waits_since: Instant::now(),
            watchers_wait: false,
            deferred: 0,
            may_read: false,
            closed: false,
            waker: None,
        };
        Self { inner: Mutex::new(inner), bytes_max, budget, lane: Lane::current() }
    }

    /// Adds a response, even if the queue is full.
    pub fn push(&self, item: Item) {
        self.push_to(&mut self.inner.lock(), item);
    }

    /// Adds events if the queue has space. Otherwise `poll_pop` returns `resume` when it has space again.
    pub fn offer(&self, item: impl FnOnce() -> Item) -> bool {
        let mut inner = self.inner.lock();
        let accepts = self.accepts(&mut inner);
        if accepts {
            self.push_to(&mut inner, item());
        }
        accepts
    }

    /// True if [`Queue::offer`] would add events now. Otherwise `poll_pop` returns `resume` when the queue has space
    /// again.
    pub fn accepts_events(&self) -> bool {
        self.accepts(&mut self.inner.lock())
    }

    pub fn has_space(&self) -> bool {
        self.inner.lock().bytes < self.limit()
    }

    /// True if the queue has space for the responses to further requests, and few requests are deferred.
    pub fn accepts_requests(&self) -> bool {
        let inner = self.inner.lock();
        inner.bytes < self.limit() && inner.deferred < DEFERRED_MAX
    }

    pub fn has_deferred(&self) -> bool {
        self.inner.lock().deferred > 0
    }

    pub fn request_deferred(&self) {
        self.inner.lock().deferred += 1;
    }

    /// A deferred request was served. The caller must wake the reader.
    pub fn deferred_served(&self) {
        let mut inner = self.inner.lock();
        inner.may_read |= inner.deferred == DEFERRED_MAX;
        inner.deferred -= 1;
    }

    pub fn poll_pop(&self, context: &mut Context<'_>) -> Poll<Popped> {
        let mut inner = self.inner.lock();
        if let Some(item) = inner.items.pop_front() {
            self.release(&mut inner, &item);
            inner.waits_since = Instant::now();
            if inner.items.is_empty() && inner.items.capacity() > 64 {
                inner.items = VecDeque::new();
            }
            let resume = inner.watchers_wait && inner.bytes <= self.limit() / 2;
            inner.watchers_wait &= !resume;
            return Poll::Ready(Popped::Item { item, resume });
        }
        if inner.closed && inner.deferred == 0 {
            return Poll::Ready(Popped::Closed);
        }
        if std::mem::take(&mut inner.watchers_wait) {
            return Poll::Ready(Popped::Resume);
        }
        if std::mem::take(&mut inner.may_read) {
            context.waker().wake_by_ref();
        }
        match &mut inner.waker {
            Some(waker) => waker.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
        Poll::Pending
    }

    /// The client has taken a part of the last item.
    pub fn part_taken(&self) {
        self.inner.lock().waits_since = Instant::now();
    }

    /// Ends the queue after its last item, and after the responses to its deferred requests.
    pub fn close(&self) {
        self.inner.lock().closed = true;
    }

    /// When the client last took something, or when its empty queue got an item.
    pub fn waits_since(&self) -> Instant {
        self.inner.lock().waits_since
    }

    /// True if the queue has more than this many bytes, and the client took nothing for [`STALL_MAX`].
    pub fn is_stalled(&self, bytes: usize, now: Instant) -> bool {
        let inner = self.inner.lock();
        inner.bytes > bytes && now.saturating_duration_since(inner.waits_since) >= STALL_MAX
    }

    /// Drops all events and progress reports. Returns the revision from which each watch must send its events again.
    pub fn take_back(&self, now: Instant) -> BTreeMap<i64, i64> {
        let mut inner = self.inner.lock();
        let mut positions = BTreeMap::new();
        for item in std::mem::take(&mut inner.items) {
            let dropped = match &item {
                Item::Events { .. } | Item::History { .. } | Item::Postponed { .. } => item.first_event(),
                Item::Progress { .. } => None,
                Item::Canceled { id, .. } | Item::Compacted { id, .. } => {
                    positions.remove(id);
                    inner.items.push_back(item);
                    continue;
                }
                Item::Created { .. } | Item::Refused { .. } | Item::Unreadable => {
                    inner.items.push_back(item);
                    continue;
                }
            };
            if let Some((id, first)) = dropped {
                positions.entry(id).or_insert(first);
            }
            self.release(&mut inner, &item);
        }
        inner.watchers_wait = true;
        inner.waits_since = now;
        positions
    }

    /// Stops counting an item that has left the queue.
    fn release(&self, inner: &mut Inner, item: &Item) {
        inner.bytes -= item.bytes();
        self.budget.remove(item.own_bytes());
        METRICS.storage.pending_events.sub(item.events());
    }

    fn accepts(&self, inner: &mut Inner) -> bool {
        if inner.bytes >= self.limit() {
            inner.watchers_wait = true;
            return false;
        }
        true
    }

    fn limit(&self) -> usize {
        let free = self.budget.free();
        self.bytes_max.min(if free == 0 { SHARE_BYTES } else { (free / BURST_PART).max(USUAL_BYTES) })
    }

    fn push_to(&self, inner: &mut Inner, item: Item) {
        if inner.items.is_empty() {
            inner.waits_since = Instant::now();
        }
        inner.bytes += item.bytes();
        self.budget.add(item.own_bytes());
        METRICS.storage.pending_events.add(item.events());
        inner.items.push_back(item);
        let more = mutate(&mut inner.items);
        debug_assert!(ends_in_order(&inner.items), "a watch gets each revision once, whole and in order");
        inner.bytes += more;
        self.budget.add(more);
    }

    fn take_waker(&self) -> Option<Waker> {
        self.inner.lock().waker.take()
    }
}

/// False if the last two items have events of one watch, and the later one does not begin at a later revision.
fn ends_in_order(items: &VecDeque<Item>) -> bool {
    let mut newest_first = items.iter().rev().map(Item::first_event);
    match (newest_first.next().flatten(), newest_first.next().flatten()) {
        (Some((id, later)), Some((other_id, earlier))) => id != other_id || earlier < later,
        _ => true,
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        let inner = self.inner.get_mut();
        METRICS.storage.pending_events.sub(inner.items.iter().map(Item::events).sum());
        self.budget.remove(inner.items.iter().map(Item::own_bytes).sum());
    }
}

/// Wakes the readers of these queues. Wakes each runtime only once.
pub fn wake(queues: &mut Vec<Arc<Queue>>) {
    let lane = |queue: &Queue| queue.lane.as_ref().map_or(std::ptr::null(), Arc::as_ptr);
    queues.sort_unstable_by_key(|queue| lane(queue));
    let mut wakers = Vec::new();
    for same in queues.chunk_by(|a, b| lane(a) == lane(b)) {
        wakers.extend(same.iter().filter_map(|queue| queue.take_waker()));
        match &same[0].lane {
            Some(lane) if wakers.len() > 1 => lane.wake(&mut wakers),
            _ => wakers.drain(..).for_each(Waker::wake),
        }
    }
    queues.clear();
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use super::*;

    fn events(len: usize) -> Item {
        static REVISION: AtomicI64 = AtomicI64::new(1);
        let first = REVISION.fetch_add(1, Ordering::Relaxed);
        let events = vec![0; len].into();
        Item::Events { id: 0, revision: first, first, separate: true, fragment: false, count: 1, events }
    }

    #[test]
    fn a_queue_takes_a_burst_while_the_others_are_short() {
        let budget = Budget::new(64 << 20);
        let queues = [(); 30].map(|()| Queue::new(8 << 20, budget.clone()));
        let taken =
            queues.each_ref().map(|queue| (0..99).filter(|_| queue.offer(|| events(1 << 19))).count());
        assert_eq!((taken[0], taken[19], taken[29]), (15, 2, 1));
    }

    #[test]
    fn each_queue_keeps_its_share_when_all_are_full() {
        let budget = Budget::new(100_000);
        let big = Queue::new(80_000, budget.clone());
        let other = Queue::new(80_000, budget.clone());
        for queue in [&big, &other] {
            assert!(queue.offer(|| events(50_000)));
        }
        assert!(!big.offer(|| events(1)) && !big.has_space());
        let small = Queue::new(80_000, budget.clone());
        assert!(small.offer(|| events(SHARE_BYTES)));
        assert!(!small.offer(|| events(1)));
        drop(big);
        assert!(other.has_space() && small.has_space());
        drop((other, small));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn lagging_watchers_resume_once_when_half_of_the_queue_is_free() {
        let queue = Queue::new(1000, Budget::new(usize::MAX));
        while queue.offer(|| events(100)) {}
        let mut resumed = 0;
        let mut context = Context::from_waker(Waker::noop());
        while let Poll::Ready(Popped::Item { resume, .. }) = queue.poll_pop(&mut context) {
            resumed += usize::from(resume);
            assert!(!resume || queue.inner.lock().bytes <= 500);
        }
        assert_eq!(resumed, 1);
    }
}
