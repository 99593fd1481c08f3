//! The queue of responses for one stream, limited in bytes.
//!
//! A queue accepts events only while it is below its limit. So it has at most its limit and one response. When all
//! queues together reach their common limit, each queue may only use a small share, until the events for
//! clients that read nothing are taken back. At twice that limit, long responses are queued as batches, which hold no events.
//!
//! Responses to the client's own requests are small and always accepted. The API reads no further requests while the
//! queue is full, or while many of its requests are deferred.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http2::STALL_MAX;
use mutants::Mutant;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::batch::Batch;
use super::lane::Lane;
use super::slice::first_event;
use crate::observe::metrics::METRICS;

/// One response, or several: its revisions, or its fragments. The sender adds the header.
///
/// The header of events is never ahead of an event that the watch still owes, because clients continue after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// The watch was created.
    Created {
        /// The id of the watch.
        id: i64,
        /// The store's revision, for the header.
        revision: i64,
    },
    /// The watch was not created.
    Refused {
        /// The store's revision, for the header.
        revision: i64,
        /// The error message for the client.
        reason: String,
    },
    /// The client cancelled the watch.
    Canceled {
        /// The id of the watch.
        id: i64,
        /// The store's revision, for the header.
        revision: i64,
    },
    /// The watch ended because it needs compacted revisions.
    Compacted {
        /// The id of the watch.
        id: i64,
        /// The compact revision.
        compact_revision: i64,
    },
    /// A watch needs a damaged block. The stream must end here, because that watch now lacks events.
    Unreadable,
    /// Changes in order. A revision is never split.
    Events {
        /// The id of the watch.
        id: i64,
        /// The revision for the header.
        revision: i64,
        /// The revision of the first event.
        first: i64,
        /// If true, the stream sends one response for each revision.
        separate: bool,
        /// Whether a big response may be sent in fragments.
        fragment: bool,
        /// The number of events.
        count: u32,
        /// Encoded elements of `WatchResponse.events`.
        events: Bytes,
    },
    /// Changes that are read when the client takes the response. The watch continues after
    /// [`Stream::sent`](super::Stream::sent).
    Batch {
        /// The id of the watch.
        id: i64,
        /// The revision for the header.
        revision: i64,
        /// Reads the events.
        batch: Box<Batch>,
    },
    /// All changes up to `revision` were sent.
    Progress {
        /// The id of the watch. -1 for all watches of the stream.
        id: i64,
        /// The last revision whose changes were sent.
        revision: i64,
    },
}

impl Item {
    fn events(&self) -> i64 {
        match self {
            Self::Events { count, .. } => i64::from(*count),
            Self::Batch { batch, .. } => i64::from(batch.events()),
            _ => 0,
        }
    }

    fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Events { events, .. } => events.len(),
                Self::Batch { batch, .. } => batch.bytes(),
                Self::Refused { reason, .. } => reason.len(),
                _ => 0,
            }
    }
}

/// Bytes that each queue may always have, even when all queues together are full.
pub(super) const SHARE_BYTES: usize = 16 << 10;
/// Bytes that each queue may have until then.
const USUAL_BYTES: usize = 1 << 20;
/// In a burst, a queue may take this part of the free memory. A watcher that lags must read its events from the disk.
const BURST_PART: usize = 8;

/// The API reads no further requests of a stream while this many wait for the table.
pub(super) const DEFERRED_MAX: usize = 256;

/// The size of all queues of a hub together.
pub(super) struct Total {
    bytes: AtomicUsize,
    /// The part of `bytes` that is [`Reserved`].
    reserved: AtomicUsize,
    bytes_max: usize,
}

impl Total {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicUsize::new(0), reserved: AtomicUsize::new(0), bytes_max })
    }

    /// True if all queues together are full, so that each one may only use its share.
    pub(super) fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= self.bytes_max
    }
}

/// Memory outside of a queue that counts for the [`Total`] until this value is dropped.
pub(super) struct Reserved {
    total: Arc<Total>,
    bytes: usize,
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.total.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.total.reserved.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The queue of one stream.
pub(super) struct Queue {
    inner: Mutex<Inner>,
    bytes_max: usize,
    total: Arc<Total>,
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
pub(super) enum Popped {
    /// The next item. `resume` is true if the lagging watchers should continue.
    Item { item: Item, resume: bool },
    /// The client reads again after its events were taken back. The lagging watchers should continue.
    Resume,
    /// The queue has ended.
    Closed,
}

impl Queue {
    pub(super) fn new(bytes_max: usize, total: Arc<Total>) -> Self {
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
        Self { inner: Mutex::new(inner), bytes_max, total, lane: Lane::current() }
    }

    /// Adds a response to a request.
    pub(super) fn push(&self, item: Item) {
        self.push_to(&mut self.inner.lock(), item);
    }

    /// Adds events if the queue has space. Otherwise `poll_pop` returns `resume` when it has space again.
    pub(super) fn offer(&self, item: impl FnOnce() -> Item) -> bool {
        let mut inner = self.inner.lock();
        let accepts = self.accepts(&mut inner);
        if accepts {
            self.push_to(&mut inner, item());
        }
        accepts
    }

    /// True if [`Queue::offer`] would add events now. Otherwise `poll_pop` returns `resume` when the queue has space
    /// again.
    pub(super) fn accepts_events(&self) -> bool {
        self.accepts(&mut self.inner.lock())
    }

    pub(super) fn has_space(&self) -> bool {
        self.inner.lock().bytes < self.limit()
    }

    /// True if the queue has space for the responses to further requests, and few requests are deferred.
    pub(super) fn accepts_requests(&self) -> bool {
        let inner = self.inner.lock();
        inner.bytes < self.limit() && inner.deferred < DEFERRED_MAX
    }

    pub(super) fn has_deferred(&self) -> bool {
        self.inner.lock().deferred > 0
    }

    pub(super) fn request_deferred(&self) {
        self.inner.lock().deferred += 1;
    }

    /// A deferred request was served. The caller must wake the reader.
    pub(super) fn deferred_served(&self) {
        let mut inner = self.inner.lock();
        inner.may_read |= inner.deferred == DEFERRED_MAX;
        inner.deferred -= 1;
    }

    /// True if all queues together have twice their limit. Each queue accepts one response of any size, so many streams
    /// can get there.
    pub(super) fn is_overdrawn(&self) -> bool {
        self.total.bytes.load(Ordering::Relaxed) / 2 >= self.total.bytes_max
    }

    /// False if the reserved memory of all streams alone reaches the limit for all queues, or the queues are overdrawn.
    pub(super) fn may_reserve(&self) -> bool {
        self.total.reserved.load(Ordering::Relaxed) < self.total.bytes_max && !self.is_overdrawn()
    }

    /// Counts memory that the stream needs for its next responses.
    pub(super) fn reserve(&self, bytes: usize) -> Reserved {
        self.total.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.total.reserved.fetch_add(bytes, Ordering::Relaxed);
        Reserved { total: self.total.clone(), bytes }
    }

    pub(super) fn poll_pop(&self, context: &mut Context<'_>) -> Poll<Popped> {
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
    pub(super) fn part_taken(&self) {
        self.inner.lock().waits_since = Instant::now();
    }

    /// Ends the queue after its last item, and after the responses to its deferred requests.
    pub(super) fn close(&self) {
        self.inner.lock().closed = true;
    }

    /// True if the queue has more than this many bytes, and the client took nothing for [`STALL_MAX`].
    pub(super) fn is_stalled(&self, bytes: usize, now: Instant) -> bool {
        let inner = self.inner.lock();
        inner.bytes > bytes && now.saturating_duration_since(inner.waits_since) >= STALL_MAX
    }

    /// Drops all events and progress reports. Returns the revision from which each watch must send its events again.
    pub(super) fn take_back(&self, now: Instant) -> BTreeMap<i64, i64> {
        let mut inner = self.inner.lock();
        let mut positions = BTreeMap::new();
        for item in std::mem::take(&mut inner.items) {
            let dropped = match &item {
                Item::Events { id, first, .. } => Some((*id, *first)),
                Item::Batch { id, batch, .. } => batch.unread().map(|first| (*id, first)),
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
        (inner.watchers_wait, inner.waits_since) = (true, now);
        positions
    }

    /// Stops counting an item that has left the queue.
    fn release(&self, inner: &mut Inner, item: &Item) {
        inner.bytes -= item.bytes();
        self.total.bytes.fetch_sub(item.bytes(), Ordering::Relaxed);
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
        let free = self.total.bytes_max.saturating_sub(self.total.bytes.load(Ordering::Relaxed));
        self.bytes_max.min(if free == 0 { SHARE_BYTES } else { (free / BURST_PART).max(USUAL_BYTES) })
    }

    fn push_to(&self, inner: &mut Inner, item: Item) {
        if inner.items.is_empty() {
            inner.waits_since = Instant::now();
        }
        inner.bytes += item.bytes();
        self.total.bytes.fetch_add(item.bytes(), Ordering::Relaxed);
        METRICS.storage.pending_events.add(item.events());
        inner.items.push_back(item);
        let more = mutate(&mut inner.items);
        inner.bytes += more;
        self.total.bytes.fetch_add(more, Ordering::Relaxed);
    }

    fn take_waker(&self) -> Option<Waker> {
        self.inner.lock().waker.take()
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        let inner = self.inner.get_mut();
        METRICS.storage.pending_events.sub(inner.items.iter().map(Item::events).sum());
        self.total.bytes.fetch_sub(inner.bytes, Ordering::Relaxed);
    }
}

/// Applies the enabled mutants to the last item. Returns the number of added bytes.
fn mutate(items: &mut VecDeque<Item>) -> usize {
    let last = items.len() - 1;
    if mutants::on(Mutant::EventOrder)
        && let [.., Item::Events { id: a, .. }, Item::Events { id: b, .. }] = items.make_contiguous()
        && a == b
    {
        items.swap(last - 1, last);
    }
    match &mut items[last] {
        Item::Progress { revision, .. } if mutants::on(Mutant::EarlyProgress) => {
            *revision += 3;
            0
        }
        Item::Events { count: 2.., .. } if mutants::on(Mutant::TornRevision) => {
            let mut torn = items[last].clone();
            if let (Item::Events { count, events, .. }, Item::Events { count: left, events: rest, .. }) =
                (&mut items[last], &mut torn)
            {
                (*events, *rest) = first_event(events);
                (*count, *left) = (1, *left - 1);
            }
            items.push_back(torn);
            size_of::<Item>()
        }
        Item::Events { .. } if mutants::sometimes(Mutant::RepeatEvent, 50) => {
            let again = items[last].clone();
            let more = again.bytes();
            items.push_back(again);
            more
        }
        _ => 0,
    }
}

/// Wakes the readers of these queues. Wakes each runtime only once.
pub(super) fn wake(queues: &mut Vec<Arc<Queue>>) {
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
    use super::*;

    fn events(len: usize) -> Item {
        let events = vec![0; len].into();
        Item::Events { id: 0, revision: 1, first: 1, separate: true, fragment: false, count: 1, events }
    }

    #[test]
    fn a_queue_takes_a_burst_while_the_others_are_short() {
        let total = Total::new(64 << 20);
        let queues = [(); 30].map(|()| Queue::new(8 << 20, total.clone()));
        let taken =
            queues.each_ref().map(|queue| (0..99).filter(|_| queue.offer(|| events(1 << 19))).count());
        assert_eq!((taken[0], taken[19], taken[29]), (15, 2, 1));
    }

    #[test]
    fn each_queue_keeps_its_share_when_all_are_full() {
        let total = Total::new(100_000);
        let big = Queue::new(80_000, total.clone());
        let other = Queue::new(80_000, total.clone());
        for queue in [&big, &other] {
            assert!(queue.offer(|| events(50_000)));
        }
        assert!(!big.offer(|| events(1)) && !big.has_space());
        let small = Queue::new(80_000, total.clone());
        assert!(small.offer(|| events(SHARE_BYTES)));
        assert!(!small.offer(|| events(1)));
        drop(big);
        assert!(other.has_space() && small.has_space());
        drop((other, small));
        assert_eq!(total.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn lagging_watchers_resume_once_when_half_of_the_queue_is_free() {
        let queue = Queue::new(1000, Total::new(usize::MAX));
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
