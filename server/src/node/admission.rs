//! Limits the memory for requests and their responses (`--request-memory`), and divides it fairly between connections.
//!
//! Each connection may always have 256 short requests open. These take nothing that others could need, so they never
//! wait. Further ones, and requests with long responses, take their memory from the pool of their [`Class`]. If there
//! is none, they wait, and are refused after 30 seconds. `decisions/0020-admission.md` names all limits for memory.
//!
//! A request waits only after the member has read its message. Otherwise the message would fill the window of the
//! connection, and other requests could not send theirs. So long messages and new watches never wait. Each connection
//! has a reserve for them. Beyond it, they take their memory from a pool at once, or are refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use prometheus::{IntCounter, IntGauge};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::pool::{Asked, Permit, Pool};
use super::{Failure, Invalid, Node, long_read};
use crate::metrics::METRICS;
use crate::stages::{self, Stage};

/// A request and a response up to this length are short, in bytes.
pub const SHORT_BYTES: usize = 16 << 10;
/// The number of short requests that each connection may always have open.
const SHORT_REQUESTS: usize = 256;
/// The memory that each further short request takes.
const SHORT_REQUEST_BYTES: usize = 8 << 10;
/// The number of pieces of long responses that one connection reads at the same time. On 2 cores, four are hardly faster,
/// and short requests wait twice as long for a processor.
const PIECES_MAX: usize = 2;
/// The bytes of long messages that each connection may always have open: 42 puts of the largest default size.
const MESSAGE_RESERVE: usize = 64 << 20;
/// The bytes that the watches of each connection may always have: more than 20,000 watches.
const WATCH_RESERVE: usize = 16 << 20;
/// The memory of a watch without its keys, in bytes.
const WATCH_BYTES: usize = 640;
/// How long a request waits for memory.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The number of requests of one connection and one class that may wait at the same time.
const WAITING_MAX: usize = 10_000;

/// The kinds of requests. Each one has its own part of the memory. So long lists cannot stop writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Short requests, beyond those that are always allowed.
    Short,
    /// Requests with long responses.
    Read,
    /// Requests with long messages, beyond the reserve of their connection.
    Message,
    /// Watches, beyond the reserve of their connection.
    Watch,
}

/// The classes, with their names in the metrics and their parts of the memory, in eighths.
const CLASSES: [(Class, &str, usize); 4] = [
    (Class::Short, "short", 2),
    (Class::Read, "read", 4),
    (Class::Message, "message", 1),
    (Class::Watch, "watch", 1),
];

/// The memory for all requests.
pub(super) struct Memory([Budget; CLASSES.len()]);

/// The memory for one class.
struct Budget {
    pool: Arc<Pool>,
    waiting: IntGauge,
    refused: IntCounter,
}

impl Memory {
    /// Divides this number of bytes between the classes.
    pub(super) fn new(bytes: usize) -> Self {
        Self(CLASSES.map(|(_, name, eighths)| {
            let taken = METRICS.own.request_bytes.with_label_values(&[name]);
            Budget {
                pool: Pool::new(bytes / 8 * eighths, WAITING_MAX, Some(taken)),
                waiting: METRICS.own.requests_waiting.with_label_values(&[name]),
                refused: METRICS.own.requests_refused.with_label_values(&[name]),
            }
        }))
    }
}

impl Budget {
    async fn take(&self, connection: u64, bytes: usize) -> Result<Permit, Failure> {
        let granted = match self.pool.ask(connection, bytes) {
            Asked::Taken(permit) => return Ok(permit),
            Asked::Waits(turn) => {
                let _waiting = Waiting::new(&self.waiting);
                queued(timeout(WAIT_MAX, turn)).await.ok().flatten()
            }
            Asked::Refused => None,
        };
        Ok(granted.ok_or_else(|| self.refuse())?)
    }

    fn refuse(&self) -> Invalid {
        self.refused.inc();
        Invalid::NoMemory
    }
}

/// Waits for a turn, and counts the time for the current request.
async fn queued<T>(turn: impl Future<Output = T>) -> T {
    stages::enter(Stage::Queue);
    let granted = turn.await;
    stages::enter(Stage::Handling);
    granted
}

/// Counts a request while it waits.
struct Waiting<'a>(&'a IntGauge);

impl<'a> Waiting<'a> {
    fn new(gauge: &'a IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// A connection of a client.
pub(super) struct Connection {
    /// Different for each connection of this process.
    id: u64,
    /// The number of open requests.
    requests: AtomicUsize,
    /// The free bytes of [`MESSAGE_RESERVE`].
    messages: Arc<Semaphore>,
    /// The free bytes of [`WATCH_RESERVE`].
    watches: Arc<Semaphore>,
    /// The free turns of [`PIECES_MAX`].
    pieces: Arc<Semaphore>,
    /// The threads for long reads of the thread that serves this connection.
    readers: Arc<Pool>,
}

impl Connection {
    pub(super) fn new(readers: Arc<Pool>) -> Arc<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Arc::new(Self {
            id: NEXT.fetch_add(1, Ordering::Relaxed),
            requests: AtomicUsize::new(0),
            messages: Arc::new(Semaphore::new(MESSAGE_RESERVE)),
            watches: Arc::new(Semaphore::new(WATCH_RESERVE)),
            pieces: Arc::new(Semaphore::new(PIECES_MAX)),
            readers,
        })
    }

    pub(super) fn readers(&self) -> &Arc<Pool> {
        &self.readers
    }
}

/// An open request. Keep it until the client has received the response.
pub struct OpenRequest {
    connection: Arc<Connection>,
    _memory: Option<Permit>,
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.connection.requests.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The memory of a long message or of a watch. It is free again when this value is dropped.
pub enum Held {
    /// A part of the connection's reserve.
    Reserved(OwnedSemaphorePermit),
    /// A part of the pool that all connections share.
    Shared(Permit),
}

impl Node {
    /// Counts a new request. If the connection has too many and `may_wait` is true, it first needs memory.
    ///
    /// # Errors
    /// [`Invalid::NoMemory`]
    pub async fn open_request(&self, may_wait: bool) -> Result<OpenRequest, Failure> {
        let others = self.connection.requests.fetch_add(1, Ordering::Relaxed);
        let mut request = OpenRequest { connection: Arc::clone(&self.connection), _memory: None };
        if others >= SHORT_REQUESTS && may_wait {
            let memory = self.budget(Class::Short).take(self.connection.id, SHORT_REQUEST_BYTES);
            request._memory = Some(Box::pin(memory).await?);
        }
        Ok(request)
    }

    /// Takes memory for a long response, until the returned value is dropped. Waits if there is none. Returns `None` if
    /// the response is short.
    ///
    /// # Errors
    /// [`Invalid::NoMemory`]
    pub async fn take_memory(&self, class: Class, bytes: usize) -> Result<Option<Permit>, Failure> {
        if bytes <= SHORT_BYTES {
            return Ok(None);
        }
        Box::pin(self.budget(class).take(self.connection.id, bytes)).await.map(Some)
    }

    /// Takes the memory for a long message of this length in bytes, without waiting.
    ///
    /// # Errors
    /// [`Invalid::NoMemory`]
    pub fn hold_message(&self, bytes: usize) -> Result<Held, Invalid> {
        // `--max-request-bytes` may allow more than the reserve. Such a message is still accepted if it comes alone.
        self.hold(&self.connection.messages, Class::Message, bytes.min(MESSAGE_RESERVE))
    }

    /// Takes the memory for a watch whose keys have this length in bytes, without waiting.
    ///
    /// # Errors
    /// [`Invalid::NoMemory`]
    pub fn hold_watch(&self, key_bytes: usize) -> Result<Held, Invalid> {
        self.hold(&self.connection.watches, Class::Watch, WATCH_BYTES + key_bytes)
    }

    fn hold(&self, reserve: &Arc<Semaphore>, class: Class, bytes: usize) -> Result<Held, Invalid> {
        let reserved = Arc::clone(reserve).try_acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
        reserved.map(Held::Reserved).or_else(|_used_up| {
            let budget = self.budget(class);
            budget.pool.take_now(self.connection.id, bytes).map(Held::Shared).ok_or_else(|| budget.refuse())
        })
    }

    fn budget(&self, class: Class) -> &Budget {
        &self.shared.memory.0[class as usize]
    }

    /// The threads for long reads, as this connection may use them.
    pub fn readers(&self) -> Readers {
        Readers(Arc::clone(&self.connection))
    }
}

/// The threads for long reads, as one connection may use them.
#[derive(Clone)]
pub struct Readers(Arc<Connection>);

impl Readers {
    /// Like [`long_read::blocking`], but waits for its turn first. So the lists of one connection do not occupy all
    /// threads.
    pub async fn blocking<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = match self.0.readers.ask(self.0.id, 1) {
            Asked::Taken(turn) => Some(turn),
            Asked::Waits(turn) => queued(turn).await,
            Asked::Refused => None,
        };
        long_read::blocking(move || {
            let _turn = turn;
            read()
        })
        .await
    }

    /// Like [`Readers::blocking`], for one piece of a long response. The next piece follows at once, so such a response
    /// keeps a processor busy. A connection reads only two pieces at the same time.
    pub async fn piece<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = Arc::clone(&self.0.pieces).acquire_owned().await.expect("the semaphore is never closed");
        self.blocking(move || {
            let _turn = turn;
            read()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::node::test_member::TestMember;

    #[test]
    fn each_class_has_its_place() {
        assert!(CLASSES.iter().enumerate().all(|(at, (class, ..))| *class as usize == at));
        assert_eq!(CLASSES.iter().map(|(.., eighths)| eighths).sum::<usize>(), 8);
    }

    /// A client with thousands of open requests must not delay the requests of others.
    #[tokio::test]
    async fn a_flood_of_short_requests_stops_only_its_own_connection() {
        let two_more = 4 * 4 * SHORT_REQUEST_BYTES;
        let member = TestMember::leading(|settings| settings.request_memory = two_more).await;
        let (greedy, modest) = (member.node.for_connection(), member.node.for_connection());
        let mut open = Vec::new();
        for _ in 0..SHORT_REQUESTS + 2 {
            open.push(greedy.open_request(true).now_or_never().expect("at once").expect("there is memory"));
        }
        assert!(greedy.open_request(true).now_or_never().is_none(), "it waits");
        assert!(greedy.open_request(false).now_or_never().is_some(), "it may not wait");
        assert!(modest.open_request(true).now_or_never().is_some());
        tokio::time::pause();
        assert_eq!(greedy.open_request(true).await.err(), Some(Invalid::NoMemory.into()));
        tokio::time::resume();
        drop(open);
        assert!(greedy.open_request(true).now_or_never().is_some());
        member.end().await;
    }

    /// Lists of a client that reads nothing keep their memory. Writes and the lists of other clients continue.
    #[tokio::test]
    async fn long_lists_leave_memory_for_others() {
        let member = TestMember::leading(|settings| settings.request_memory = 8 << 20).await;
        let (greedy, modest) = (member.node.for_connection(), member.node.for_connection());
        let mut lists = Vec::new();
        while let Some(list) = greedy.take_memory(Class::Read, 1 << 20).now_or_never() {
            lists.push(list.expect("there is memory"));
        }
        assert_eq!(lists.len(), 2, "half of the class, which has half of the memory");
        assert!(modest.take_memory(Class::Read, 1 << 20).now_or_never().is_some());
        assert!(greedy.open_request(true).now_or_never().is_some());
        tokio::time::pause();
        let refused = greedy.take_memory(Class::Read, 1 << 20).await;
        tokio::time::resume();
        assert_eq!(refused.err(), Some(Invalid::NoMemory.into()));
        member.end().await;
    }

    #[test]
    fn the_lists_of_a_connection_leave_threads_for_others() {
        crate::threads::runtime("read", long_read::LISTS_MAX).expect("a runtime").block_on(async {
            let readers = Pool::new(long_read::LISTS_MAX, usize::MAX, None);
            let (greedy, modest) = [(); 2].map(|()| Readers(Connection::new(Arc::clone(&readers)))).into();
            let endless = || {
                while state::wanted::is_wanted() {
                    std::thread::sleep(Duration::from_millis(1));
                }
            };
            let mut lists: Vec<_> = (0..10).map(|_| Box::pin(greedy.blocking(endless))).collect();
            for list in &mut lists {
                assert!(list.now_or_never().is_none());
            }
            assert_eq!(modest.blocking(|| 7).await, 7);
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
