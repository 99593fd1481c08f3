//! Limits the memory for requests and their responses (`--request-memory`), and divides it fairly between connections.
//!
//! ```text
//!   stream ─► long message ─► long response        a request takes memory in this order, so waiting never forms a cycle
//!   Short     Message         Read
//! ```
//!
//! A request that gets no memory waits, and flow control stops its client meanwhile. Only watches and other calls without an
//! end cannot wait: nothing would free their memory. `docs/internals/decisions/0020-admission.md` names all limits for memory.
//!
//! A client that takes or sends nothing for [`http2::STALL_MAX`] loses that stream, if this frees memory for a client that
//! has less (`Pool::is_needed`). Otherwise only a list or a snapshot ends, after [`long_read::PAUSE_MAX`].

pub(super) mod pool;
pub(super) mod write_rate;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http2::Space;
use observe::metrics::METRICS;
use observe::repeats::Repeats;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::warn;
use watch::Listeners;

use crate::admission::pool::{Gauges, Permit, Pool};
use crate::admission::write_rate::WriteRate;
use crate::auth::Passwords;
use crate::reads::long_read;
use crate::{Invalid, Node};

/// A message up to this length is short, in bytes. It counts as a part of its stream.
pub const SHORT_BYTES: usize = 16 << 10;
/// Each connection may always have this many bytes of long messages, and as many of long responses.
const MODEST_BYTES: usize = 64 << 10;
/// Each connection may always have this many bytes of streams, and as many of watches.
const MODEST_LASTING_BYTES: usize = 256 << 10;
/// Streams and watches may last for days. So one connection may have this many times the free memory for them.
const LASTING_PER_FREE: usize = 7;
/// A connection gets no further call without an end if its streams have this many times the free memory. The rest is for
/// its short calls: they would wait for ever behind such calls.
const ENDLESS_PER_FREE: usize = 3;
/// A connection may always begin calls without an end while its streams have fewer bytes.
const MODEST_ENDLESS_BYTES: usize = 8 << 20;
/// The memory of a watch without its keys, in bytes.
const WATCH_BYTES: usize = 640;
/// The number of pieces of long responses that one connection reads at the same time. On 2 cores, four are hardly faster,
/// and short requests wait twice as long for a processor.
const PIECES_MAX: usize = 2;
/// How many snapshot streams may have a thread. A stream that waits for its client needs little more than the thread.
const SNAPSHOTS_MAX: usize = 16;

/// The uses of memory. Each one has its own part. So long lists cannot stop writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Open streams, with their headers, their unread data and their short messages.
    Short,
    /// Long responses, and decoded transactions.
    Read,
    /// Long messages of requests.
    Message,
    /// Watches.
    Watch,
}

/// The classes: their names in the metrics, their parts of the memory in eighths, and their least size in bytes.
const CLASSES: [(Class, &str, usize, usize); 4] = [
    (Class::Short, "short", 2, 32 << 20),
    (Class::Read, "read", 3, 1),
    (Class::Message, "message", 1, 16 << 20),
    (Class::Watch, "watch", 2, 32 << 20),
];

/// The memory and the threads that all connections share.
pub(super) struct Pools {
    memory: [Arc<Pool>; CLASSES.len()],
    snapshots: Arc<Pool>,
    passwords: Arc<Pool>,
    pace: WriteRate,
}

impl Pools {
    /// Divides this number of bytes between the classes.
    pub(super) fn new(bytes: usize) -> Arc<Self> {
        let memory = CLASSES.map(|(_, name, eighths, least)| {
            let taken = METRICS.own.request_bytes.with_label_values(&[name]);
            let waiting = METRICS.own.requests_waiting.with_label_values(&[name]);
            METRICS.own.requests_refused.with_label_values(&[name]);
            Pool::new(least.max(bytes / 8 * eighths), MODEST_BYTES, Some(Gauges { taken, waiting }))
        });
        let snapshots = Pool::of_threads(SNAPSHOTS_MAX);
        let passwords = Pool::of_threads(Passwords::threads());
        Arc::new(Self { memory, snapshots, passwords, pace: WriteRate::default() })
    }

    fn of(&self, class: Class) -> &Arc<Pool> {
        &self.memory[class as usize]
    }

    /// The number of requests that wait for memory, and for how long the oldest one has waited.
    pub(super) fn waiting(&self) -> (usize, Duration) {
        let waiting = self.memory.iter().map(|pool| pool.waiting());
        waiting.fold(Default::default(), |(sum, longest), (count, time)| (sum + count, time.max(longest)))
    }
}

/// The share of one client's connection.
pub struct Connection {
    /// Different for each connection of this process.
    id: u64,
    /// The client's address, for the log.
    pub address: OnceLock<SocketAddr>,
    /// Its watches that report their progress after its reads.
    pub listeners: Arc<Listeners>,
    pools: Arc<Pools>,
    /// The memory of its streams.
    streams: Mutex<Permit>,
    /// The bytes of requests that have arrived over HTTP/2.
    received: AtomicUsize,
    /// The free turns of [`PIECES_MAX`].
    pieces: Arc<Semaphore>,
    /// As many turns for responses whose size is unknown until they are made.
    unknown: Semaphore,
    /// Held by the one long write that waits in the queue of all connections. So the connections take turns.
    long_write: tokio::sync::Mutex<()>,
    readers: Readers,
}

/// The threads for reads of the thread that serves a connection. Short reads have their own, so they wait for no list.
#[derive(Clone)]
struct Readers {
    long: Arc<Pool>,
    short: Arc<Pool>,
}

impl Connection {
    /// The first connection of a thread.
    pub(super) fn first(pools: Arc<Pools>) -> Arc<Self> {
        let [long, short] = [long_read::LISTS_MAX, long_read::SHORT_READS_MAX].map(Pool::of_threads);
        Self::new(pools, Readers { long, short })
    }

    /// The only connection of a test.
    #[cfg(any(test, feature = "testing"))]
    pub fn alone() -> Arc<Self> {
        Self::first(Pools::new(1 << 30))
    }

    /// Another connection of the same thread.
    pub(super) fn next(&self) -> Arc<Self> {
        Self::new(Arc::clone(&self.pools), self.readers.clone())
    }

    fn new(pools: Arc<Pools>, readers: Readers) -> Arc<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let id = NEXT.fetch_add(1, Ordering::Relaxed);
        let streams = Mutex::new(pools.of(Class::Short).book(id, 0));
        Arc::new(Self {
            id,
            address: OnceLock::new(),
            listeners: Arc::default(),
            pools,
            streams,
            received: AtomicUsize::new(0),
            pieces: Arc::new(Semaphore::new(PIECES_MAX)),
            unknown: Semaphore::new(PIECES_MAX),
            long_write: tokio::sync::Mutex::default(),
            readers,
        })
    }

    /// Takes memory until the returned value is dropped. Waits if there is none.
    pub async fn take(&self, class: Class, bytes: usize) -> Permit {
        // Boxed, so that the future of a short request stays small.
        Box::pin(self.pools.of(class).take(self.id, bytes)).await
    }

    /// Like [`Connection::take`], for a response. Returns `None` if the response is short.
    pub async fn take_for_response(&self, bytes: usize) -> Option<Permit> {
        if bytes > SHORT_BYTES { Some(self.take(Class::Read, bytes).await) } else { None }
    }

    /// Takes memory for a response at once, if there is plenty. A rough limit for its size is then enough.
    pub fn take_of_plenty(&self, bytes: usize) -> Option<Permit> {
        self.pools.of(Class::Read).take_of_plenty(self.id, bytes)
    }

    /// Books the memory of a response that exists already.
    pub fn book_response(&self, bytes: usize) -> Permit {
        self.pools.of(Class::Read).book(self.id, bytes)
    }

    /// Takes the memory for a watch and for further bytes, such as its keys, without waiting.
    ///
    /// # Errors
    /// [`Invalid::NoMemory`]
    pub fn take_for_watch(&self, further_bytes: usize) -> Result<Permit, Invalid> {
        let pool = self.pools.of(Class::Watch);
        let permit = pool.book(self.id, WATCH_BYTES + further_bytes);
        if is_within(pool.usage(self.id), MODEST_LASTING_BYTES, LASTING_PER_FREE) {
            return Ok(permit);
        }
        Err(refuse(Class::Watch))
    }

    /// Checks whether a call may begin that only its client ends.
    ///
    /// # Errors
    /// [`Invalid::NoMemory`]
    pub fn admit_endless(&self) -> Result<(), Invalid> {
        let usage = self.pools.of(Class::Short).usage(self.id);
        if is_within(usage, MODEST_ENDLESS_BYTES, ENDLESS_PER_FREE) {
            Ok(())
        } else {
            Err(refuse(Class::Short))
        }
    }

    /// The bytes of requests that have arrived. The number wraps around.
    pub fn received(&self) -> usize {
        self.received.load(Ordering::Relaxed)
    }

    /// Waits until a response may be made whose size is unknown, and may be large. Keep the turn until the response is
    /// booked. So only a few of them can exceed their estimates.
    pub async fn unknown_size_turn(&self) -> SemaphorePermit<'_> {
        self.unknown.acquire().await.expect("the semaphore is never closed")
    }

    /// The wait until a write of this many bytes may be proposed. `None`: it is short, or the rate is 0.
    pub(super) fn write_turn(&self, bytes: usize, rate: u64) -> Option<impl Future<Output = ()>> {
        let waiting = async move {
            let _first = self.long_write.lock().await;
            self.pools.pace.wait(self.id, Duration::from_secs_f64(bytes as f64 / rate as f64)).await;
        };
        // Boxed, so that the future of a short request stays small.
        (rate > 0 && self.pools.pace.is_long(self.id, bytes)).then(|| Box::pin(waiting))
    }

    /// Waits until a snapshot stream may start its thread.
    pub async fn snapshot_turn(&self) -> Permit {
        self.pools.snapshots.take(self.id, 1).await
    }

    /// Waits for a turn, and then hashes or checks a password. So the logins of one connection delay no others.
    pub async fn in_password_turn<T>(&self, work: impl Future<Output = T>) -> T {
        let _turn = self.pools.passwords.take(self.id, 1).await;
        work.await
    }

    /// Like [`long_read::blocking`], but waits for its turn first. So the lists of one connection do not occupy all
    /// threads.
    pub async fn blocking<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        self.in_turn(&self.readers.long, read).await
    }

    /// Like [`Connection::blocking`], for a read of a few rows.
    pub async fn short_read<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        self.in_turn(&self.readers.short, read).await
    }

    async fn in_turn<T: Send + 'static>(
        &self,
        threads: &Arc<Pool>,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = threads.take(self.id, 1).await;
        long_read::blocking(move || {
            let _turn = turn;
            read()
        })
        .await
    }

    /// Like [`Connection::blocking`], for one piece of a long response. The next piece follows at once, so such a
    /// response keeps a processor busy. A connection reads only two pieces at the same time.
    pub async fn piece<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = Arc::clone(&self.pieces).acquire_owned().await.expect("the semaphore is never closed");
        self.blocking(move || {
            let _turn = turn;
            read()
        })
        .await
    }

    fn space(&self) -> Space {
        match self.pools.of(Class::Short).usage(self.id) {
            usage if is_within(usage, MODEST_LASTING_BYTES, LASTING_PER_FREE) => Space::Enough,
            // Streams are under way until the client knows the limit.
            usage if is_within(usage, MODEST_LASTING_BYTES, 8 * LASTING_PER_FREE) => Space::Scarce,
            _ => Space::Exhausted,
        }
    }
}

fn refuse(class: Class) -> Invalid {
    METRICS.own.requests_refused.with_label_values(&[CLASSES[class as usize].1]).inc();
    Invalid::NoMemory
}

/// Whether a connection has no more than `modest`, or no more than `per_free` times the free memory.
fn is_within((taken, free): (usize, usize), modest: usize, per_free: usize) -> bool {
    taken <= modest.max(free.saturating_mul(per_free))
}

impl http2::Memory for Connection {
    fn book(&self, bytes: usize) -> Space {
        self.streams.lock().resize(bytes);
        self.space()
    }

    fn is_needed(&self) -> bool {
        let pools = [self.pools.of(Class::Read), self.pools.of(Class::Message), &self.pools.snapshots];
        pools.iter().any(|pool| pool.is_needed(self.id)) || self.space() != Space::Enough
    }

    fn count_reset(&self) {
        static REPEATS: Repeats = Repeats::every(Duration::from_secs(10));
        METRICS.own.streams_reset.inc();
        let address = self.address.get();
        if REPEATS.allow(&address.map(|address| address.ip().to_string()).unwrap_or_default()) {
            let remote = address.map(SocketAddr::to_string).unwrap_or_default();
            warn!("remote-addr" = remote, "reset a stalled stream, because other requests need its memory");
        }
    }

    fn count_received(&self, bytes: usize) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Node {
    /// The share of the connection whose requests this handle serves.
    pub fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use http2::Memory;

    use super::*;

    fn connections(bytes: usize) -> (Arc<Connection>, Arc<Connection>) {
        let first = Connection::first(Pools::new(bytes));
        (first.next(), first)
    }

    #[test]
    fn each_class_has_its_place() {
        assert!(CLASSES.iter().enumerate().all(|(at, (class, ..))| *class as usize == at));
        assert_eq!(CLASSES.iter().map(|(_, _, eighths, _)| eighths).sum::<usize>(), 8);
    }

    /// A client with thousands of open requests must not delay the requests of others.
    #[test]
    fn a_flood_of_streams_stops_only_its_own_connection() {
        let (greedy, modest) = connections(256 << 20);
        let spaces = [56 << 20, 57 << 20, 64 << 20].map(|bytes| greedy.book(bytes));
        assert_eq!(spaces, [Space::Enough, Space::Scarce, Space::Exhausted]);
        assert_eq!(modest.book(256 << 10), Space::Enough);
        assert_eq!([&greedy, &modest].map(|one| one.admit_endless()), [Err(Invalid::NoMemory), Ok(())]);
        assert!(greedy.is_needed());
        drop(greedy);
        assert_eq!((modest.book(1 << 20), modest.is_needed()), (Space::Enough, false));
    }

    /// Regression: watch streams took all streams of their connection, and its puts waited for ever.
    #[test]
    fn calls_without_an_end_leave_streams_for_short_ones() {
        let (connection, _) = connections(256 << 20);
        assert_eq!(
            (connection.book(50 << 20), connection.admit_endless()),
            (Space::Enough, Err(Invalid::NoMemory))
        );
    }

    #[test]
    fn long_lists_leave_memory_for_others_and_must_be_read_while_others_wait() {
        let (greedy, modest) = connections(32 << 20);
        let lists: Vec<_> = std::iter::from_fn(|| greedy.take(Class::Read, 1 << 20).now_or_never()).collect();
        assert_eq!((lists.len(), greedy.is_needed()), (6, false), "half of the class");
        let mut own = Box::pin(greedy.take(Class::Read, 1 << 20));
        assert!((&mut own).now_or_never().is_none());
        assert!(greedy.is_needed());
        let _first = modest.take(Class::Read, 3 << 20).now_or_never().expect("there is memory");
        let mut second = Box::pin(modest.take(Class::Read, 3 << 20));
        assert!((&mut second).now_or_never().is_none());
        drop(own);
        assert!(greedy.is_needed());
        drop(lists);
        assert!(second.now_or_never().is_some());
    }

    /// Regression: root waited behind all wrong logins of another connection.
    #[tokio::test]
    async fn logins_take_turns() {
        let (greedy, modest) = connections(1);
        let order = Mutex::new(Vec::new());
        let login = async |connection: &Connection, name| {
            connection.in_password_turn(tokio::task::yield_now()).await;
            order.lock().push(name);
        };
        let wrong = futures::future::join_all((0..25).map(|_| login(&greedy, "wrong")));
        tokio::join!(biased; wrong, login(&modest, "root"));
        let place = order.lock().iter().position(|name| *name == "root").expect("root has logged in");
        assert!(place <= Passwords::threads() + 1, "{place}");
    }

    #[test]
    fn the_lists_of_a_connection_leave_threads_for_others() {
        base::threads::runtime("read", long_read::LISTS_MAX).expect("a runtime").block_on(async {
            let (greedy, modest) = connections(1);
            let endless = || {
                while state::cancel::is_wanted() {
                    std::thread::sleep(Duration::from_millis(1));
                }
            };
            let mut lists: Vec<_> = (0..10).map(|_| Box::pin(greedy.blocking(endless))).collect();
            for list in &mut lists {
                assert!(list.now_or_never().is_none());
            }
            assert_eq!(modest.blocking(|| 7).await, 7);
            assert_eq!(greedy.short_read(|| 7).await, 7, "its own gets wait for no list");
            drop(lists);

            let mut pieces: Vec<_> = (0..10).map(|_| Box::pin(greedy.piece(endless))).collect();
            for piece in &mut pieces {
                assert!(piece.now_or_never().is_none());
            }
            assert_eq!(greedy.blocking(|| 7).await, 7, "the pieces leave turns for its other reads");
            assert_eq!(modest.piece(|| 7).await, 7);
        });
    }
}
