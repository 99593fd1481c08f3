//! Streams a snapshot: a database file in etcd's format, followed by its digest.
//!
//! The rows are read twice, first to compute the layout of the file and then to
//! send it, both times from the same view of the state. A thread reads them and
//! puts the messages into a short queue. So it reads only as fast as the client
//! receives, and stops when the client disconnects.
//!
//! There are only a few such threads. A call waits for one without blocking. While
//! calls wait, a client that receives nothing loses its stream (`node::admission`).

use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use node::insight::INSIGHT;
use node::reads::long_read::PAUSE_MAX;
use node::{Invalid, Node};
use observe::metrics::METRICS;
use parking_lot::{Condvar, Mutex};
use proto::etcdserverpb as pb;
use snapshot::bbolt::Plan;
use snapshot::file::{DIGEST_LEN, Hasher};
use state::Reader;
use state::snapshot::{ExportError, Image};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Permit, Sender, channel};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::{info, warn};

use crate::api::call::interceptor::{Answer, Call};
use crate::api::wire::body::{Pieces, stream};
use crate::api::wire::message::decode;
use crate::api::wire::message::framed;

/// How many bytes of the file are in one message.
const CHUNK: usize = 32 << 10;
/// The length of a client's queue, in messages. When it is full, the thread waits, and another one may read.
const CHUNKS_WAITING_MAX: usize = 32;
/// How many threads read at the same time. Reading delays others that need the disk, and uses most of a core.
const READERS_MAX: usize = 2;
/// How often a waiting thread checks whether it should stop waiting.
const POLL: Duration = Duration::from_millis(200);
/// A transfer is logged as slow after this time, or after the time that it needs at [`SLOW_BYTES_PER_SECOND`] if that
/// is longer.
const SLOW_MIN: Duration = Duration::from_secs(30);
const SLOW_BYTES_PER_SECOND: f64 = (100 << 20) as f64;

static READ_PERMITS: LazyLock<ReadPermits> =
    LazyLock::new(|| ReadPermits { left: Mutex::new(READERS_MAX), freed: Condvar::new() });

type Message = Result<pb::SnapshotResponse, Status>;
type Messages = Sender<Message>;

/// Streams a snapshot. A learner serves this call, too.
pub async fn send(call: &Call<'_>, message: Bytes) -> Answer {
    let pb::SnapshotRequest {} = decode(message)?;
    let checked = call.check_stream()?;
    checked.node().check(call.method().needs()).await?;
    // The snapshot would lack acknowledged writes.
    checked.node().check_not_stuck()?;
    // Starts when the body of the response is polled first. When the body is dropped, this also ends a call that waits
    // for a thread.
    let messages = futures::stream::once(start(checked.node().clone())).try_flatten();
    let framed = messages.map(|message: Message| message.map(|message| framed(&message)));
    Ok(stream(checked.over(Pieces::new(framed))))
}

/// Waits until a thread is allowed, and starts it.
async fn start(node: Node) -> Result<ReceiverStream<Message>, Status> {
    let thread = node.connection().snapshot_turn().await;
    let reader = node.reader().clone();
    // One more than for data: the last place is for an error at the end.
    let (sender, receiver) = channel(CHUNKS_WAITING_MAX + 1);
    // Not from `base::threads`: in a simulation all its work shares one thread, and this work blocks until the client
    // receives.
    let started = thread::Builder::new().name("snapshot".into()).spawn(move || {
        let _thread = thread;
        read(&reader, &sender);
    });
    started.map_err(|error| {
        warn!(%error, "no thread for a database snapshot");
        Invalid::NoThread
    })?;
    Ok(ReceiverStream::new(receiver))
}

/// Reads the state and sends it.
fn read(reader: &Reader, messages: &Messages) {
    let wanted = || !messages.is_closed();
    let started = Instant::now();
    // The place for an error is reserved first, because the queue may be full when the error occurs.
    let Ok(end) = messages.try_reserve() else { return };
    let Some(permit) = READ_PERMITS.acquire(&wanted) else { return };
    let sent = reader.image(&wanted, |image| Sending::begin(image, messages, permit)?.send(image));
    METRICS.storage.backend_snapshot_seconds.observe(started.elapsed().as_secs_f64());
    match sent.unwrap_or_else(|fault| Err(fault.into())) {
        Ok(()) => INSIGHT.record_snapshot(),
        Err(ExportError::Fault(fault)) => end.send(Err(node::read_failure(fault).into())),
        Err(ExportError::Unwanted) if !wanted() => info!("the client of a database snapshot has gone"),
        Err(ExportError::Unwanted) => {
            warn!("a client took nothing of a database snapshot for too long");
            end.send(Err(Invalid::NotTaken.into()));
        }
        Err(ExportError::Unwritable(problem)) => {
            warn!(error = %problem, "failed to send database snapshot to client");
            end.send(Err(Status::internal(format!("etcdserver: no snapshot of this state: {problem}"))));
        }
    }
}

/// Waits until the queue has space. Returns `None` if the client has disconnected, or has received nothing for
/// `pause_max`.
fn wait_for_space<T>(messages: &Sender<T>, pause_max: Duration) -> Option<Permit<'_, T>> {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut space = pin!(messages.reserve());
    let started = Instant::now();
    loop {
        match space.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(space) => return space.ok(),
            Poll::Pending if started.elapsed() >= pause_max => return None,
            Poll::Pending => thread::park_timeout(POLL),
        }
    }
}

/// A transfer in progress.
struct Sending<'a> {
    messages: &'a Messages,
    permit: Option<ReadPermit>,
    plan: Plan,
    hasher: Hasher,
    chunk: Vec<u8>,
    left: u64,
    version: String,
    started: Instant,
    slow_after: Duration,
}

impl<'a> Sending<'a> {
    fn begin(image: &Image<'_>, messages: &'a Messages, permit: ReadPermit) -> Result<Self, ExportError> {
        let plan = Plan::of(image)?;
        let total = plan.len();
        let version = image.storage_version().to_owned();
        info!(
            "total-bytes" = total,
            size = in_si_units(total),
            "storage-version" = version,
            "sending database snapshot to client"
        );
        let fair = Duration::from_secs_f64(total as f64 / SLOW_BYTES_PER_SECOND);
        Ok(Self {
            messages,
            permit: Some(permit),
            plan,
            hasher: Hasher::default(),
            chunk: Vec::with_capacity(CHUNK),
            left: total,
            version,
            started: Instant::now(),
            slow_after: fair.max(SLOW_MIN),
        })
    }

    fn send(mut self, image: &Image<'_>) -> Result<(), ExportError> {
        let plan = self.plan.clone();
        let total = self.left;
        plan.write(image, &mut |bytes| self.add(bytes))?;
        self.flush()?;
        let digest = std::mem::take(&mut self.hasher).finish();
        info!(
            "total-bytes" = total,
            "checksum-size" = DIGEST_LEN,
            "sending database sha256 checksum to client"
        );
        self.send_message(Bytes::copy_from_slice(&digest.0))?;
        info!(
            "total-bytes" = total,
            size = in_si_units(total),
            took = ?self.started.elapsed(),
            "storage-version" = self.version,
            "successfully sent database snapshot to client"
        );
        Ok(())
    }

    fn add(&mut self, mut bytes: &[u8]) -> Result<(), ExportError> {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK - self.chunk.len()));
            self.chunk.extend_from_slice(now);
            bytes = later;
            if self.chunk.len() == CHUNK {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), ExportError> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK));
        self.hasher.update(&chunk);
        self.left -= chunk.len() as u64;
        self.send_message(chunk.into())
    }

    /// Puts a message into the queue. While the queue is full, another thread may read.
    fn send_message(&mut self, blob: Bytes) -> Result<(), ExportError> {
        let version = self.version.clone();
        let message = pb::SnapshotResponse { header: None, remaining_bytes: self.left, blob, version };
        match self.messages.try_send(Ok(message)) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Closed(_)) => return Err(ExportError::Unwanted),
            Err(TrySendError::Full(message)) => {
                self.permit = None;
                wait_for_space(self.messages, PAUSE_MAX).ok_or(ExportError::Unwanted)?.send(message);
            }
        }
        if self.started.elapsed() > self.slow_after {
            self.slow_after *= 2;
            warn!(
                taking = ?self.started.elapsed(),
                bytes = self.left,
                size = in_si_units(self.left),
                "snapshotting taking too long to transfer"
            );
        }
        let messages = self.messages;
        self.permit = Some(READ_PERMITS.acquire(&|| !messages.is_closed()).ok_or(ExportError::Unwanted)?);
        Ok(())
    }
}

/// Limits how many threads read at the same time.
struct ReadPermits {
    left: Mutex<usize>,
    freed: Condvar,
}

/// The permission of a thread to read.
struct ReadPermit;

impl ReadPermits {
    /// Waits for a permit. Returns `None` if it is no longer `wanted`.
    fn acquire(&self, wanted: &dyn Fn() -> bool) -> Option<ReadPermit> {
        let mut left = self.left.lock();
        while *left == 0 {
            self.freed.wait_for(&mut left, POLL);
            if !wanted() {
                return None;
            }
        }
        *left -= 1;
        Some(ReadPermit)
    }
}

impl Drop for ReadPermit {
    fn drop(&mut self) {
        *READ_PERMITS.left.lock() += 1;
        READ_PERMITS.freed.notify_one();
    }
}

/// Formats a size as in etcd's log: `25 kB`, `2.1 GB`.
fn in_si_units(bytes: u64) -> String {
    let mut size = bytes as f64;
    let mut units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"].into_iter();
    let mut unit = units.next().unwrap_or_default();
    for larger in units {
        if size < 1000.0 {
            break;
        }
        size /= 1000.0;
        unit = larger;
    }
    let digits = usize::from(size < 10.0 && unit != "B");
    format!("{size:.digits$} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_read_as_in_etcds_log() {
        for (bytes, text) in
            [(12, "12 B"), (20_480, "20 kB"), (2_097_152, "2.1 MB"), (2_147_483_648, "2.1 GB")]
        {
            assert_eq!(in_si_units(bytes), text);
        }
    }

    /// The view of a snapshot keeps deleted data on disk.
    #[test]
    fn a_client_that_receives_nothing_loses_its_thread() {
        let (sender, mut receiver) = channel(1);
        sender.try_send(1).expect("space for one");
        assert!(wait_for_space(&sender, Duration::ZERO).is_none());
        let taking = thread::spawn(move || {
            assert_eq!(receiver.blocking_recv(), Some(1));
            receiver
        });
        wait_for_space(&sender, Duration::MAX).expect("the client receives").send(2);
        let mut receiver = taking.join().expect("it took one");
        assert_eq!(receiver.try_recv(), Ok(2));
        sender.try_send(3).expect("space for one");
        drop(receiver);
        assert!(wait_for_space(&sender, Duration::MAX).is_none(), "the client has gone");
    }

    /// A thread that waits for its client must not prevent others from reading.
    #[test]
    fn a_dropped_permit_can_be_acquired_again() {
        let permits: Vec<_> =
            (0..READERS_MAX).map(|_| READ_PERMITS.acquire(&|| true).expect("a permit")).collect();
        assert!(READ_PERMITS.acquire(&|| false).is_none());
        drop(permits);
        drop(READ_PERMITS.acquire(&|| true).expect("a permit"));
    }
}
