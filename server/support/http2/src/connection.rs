//! One connection, as a state machine.

mod limits;
mod received;
mod responses;

use std::fmt::Display;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Request, Response};
use http_body::Body;
use rustc_hash::FxHashMap;
use slab::Slab;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, Sleep, sleep, timeout};

use self::limits::Limits;
use crate::body::RequestBody;
use crate::frame::{self, Reason};
use crate::hpack::{Decoder, Encoder};
use crate::output::Output;
use crate::pings::PingPolicy;
use crate::ready::Ready;
use crate::stream::{Places, Resets, Stream};
use crate::{Error, Memory, PREFACE, Settings};

/// Longer times count as one year.
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// How many bytes one read takes …
const READ_BYTES: usize = 8 << 10;
/// … and how many after a read of at least this length.
const LONG_READ_BYTES: usize = 64 << 10;
/// If more bytes wait to be sent, the connection reads no frames, and takes no data from responses.
const OUTPUT_MAX: usize = 256 << 10;
/// After this many reads, other connections of the same thread get their turn.
const READS_MAX: usize = 8;
/// An idle connection keeps the memory for this many requests.
const KEPT_STREAMS: usize = 64;
/// After its last frame, the server waits until the client closes the connection, but no longer than this …
const CLOSING_MAX: Duration = Duration::from_secs(1);
/// … or until the client has sent this many more bytes.
const CLOSING_BYTES: u64 = 1 << 20;
/// The payload of the ping whose reply shows that the client knows of the shutdown.
const SHUTDOWN: [u8; 8] = *b"shutdown";

// The numbers of the futures that belong to no stream, and of the first stream.
const TIMER: usize = 0;
const STOP: usize = 1;
const TICK: usize = 2;
const FIRST: usize = 3;

/// Serves a connection until either side ends it. When `stop` is ready, the open requests are still answered.
///
/// # Errors
/// When the connection does not end regularly.
pub async fn serve<S, H, F, B>(
    mut stream: S,
    settings: &Settings,
    memory: &dyn Memory,
    stop: impl Future<Output = ()>,
    handle: H,
) -> Result<(), Error>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: Fn(Request<RequestBody>) -> F,
    F: Future<Output = Response<B>>,
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await?;
    if preface != *PREFACE {
        return Err(Error::Protocol("the connection does not begin with the preface"));
    }
    let mut stop = pin!(stop);
    let mut connection = Connection::new(stream, settings, memory, handle);
    let ended = poll_fn(|context| connection.poll(context, stop.as_mut())).await;
    if connection.is_closed {
        // If the client sends something to a closed socket, its system discards the last frames that it has received.
        let mut rest = connection.stream.take(CLOSING_BYTES);
        let mut discarded = tokio::io::sink();
        drop(timeout(CLOSING_MAX, tokio::io::copy(&mut rest, &mut discarded)).await);
    }
    ended
}

struct Connection<'a, S, H, F, B> {
    stream: S,
    settings: &'a Settings,
    memory: &'a dyn Memory,
    handle: H,
    /// Received bytes that are not a whole frame yet.
    input: BytesMut,
    read_bytes: usize,
    output: Output,
    decoder: Decoder,
    encoder: Encoder,
    /// Headers whose last frame has not arrived yet.
    headers: Option<PartialHeaders>,
    streams: Slab<Stream<F, B>>,
    /// The places of the open streams in `streams`.
    places: FxHashMap<u32, usize>,
    /// Requests that arrived with the last read.
    new: Vec<(u32, Request<()>)>,
    /// Responses that wait until the client opens the window of the connection.
    without_window: Places,
    /// Responses that wait until `output` has been sent.
    without_space: Places,
    ready: Ready,
    /// Reused by `run_woken`. Empty between two calls.
    woken: Vec<usize>,
    /// The client's last stream.
    last: u32,
    /// The client's settings.
    client: ClientSettings,
    window_in: i64,
    window_out: i64,
    limits: Limits,
    resets: Resets,
    pings: PingPolicy,
    alive: KeepAlive,
    /// The server has announced that it stops.
    is_stopping: bool,
    /// The client has confirmed that it knows of the shutdown. Later streams are ignored.
    is_stop_confirmed: bool,
    /// Whether the server has closed its side.
    is_closed: bool,
    /// See `received.rs`, `FAULTS_MAX`.
    faults: usize,
    /// See `received.rs`, `IGNORED_MAX`.
    ignored: usize,
}

struct PartialHeaders {
    stream: u32,
    is_complete: bool,
    block: BytesMut,
    frames: usize,
}

struct ClientSettings {
    /// `false` until the first SETTINGS frame has arrived.
    are_known: bool,
    window: i64,
    frame_max: usize,
}

struct KeepAlive {
    timer: Pin<Box<Sleep>>,
    last_read: Instant,
    /// When the server has pinged the silent client.
    pinged: Option<Instant>,
}

/// Why the connection must end, for the client.
type Violation = (Reason, &'static str);

/// grpc-go's clients know this text, and then ping less often.
const TOO_MANY_PINGS: &str = "too_many_pings";

impl<'a, S, H, F, B> Connection<'a, S, H, F, B>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: Fn(Request<RequestBody>) -> F,
    F: Future<Output = Response<B>>,
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    fn new(stream: S, settings: &'a Settings, memory: &'a dyn Memory, handle: H) -> Self {
        let mut output = Output::default();
        output.settings(&[
            (frame::MAX_CONCURRENT_STREAMS, settings.streams_max),
            (frame::INITIAL_WINDOW_SIZE, settings.stream_window),
            (frame::MAX_HEADER_LIST_SIZE, settings.headers_max),
        ]);
        output.window_update(0, (settings.connection_window - frame::WINDOW) as usize);
        let mut ready = Ready::default();
        for number in [TIMER, STOP] {
            ready.waker(number).wake_by_ref();
        }
        Connection {
            stream,
            settings,
            memory,
            handle,
            input: BytesMut::new(),
            read_bytes: READ_BYTES,
            output,
            decoder: Decoder::new(),
            encoder: Encoder::new(),
            headers: None,
            streams: Slab::new(),
            places: FxHashMap::default(),
            new: Vec::new(),
            without_window: Places::default(),
            without_space: Places::default(),
            ready,
            woken: Vec::new(),
            last: 0,
            client: ClientSettings {
                are_known: false,
                window: i64::from(frame::WINDOW),
                frame_max: frame::PAYLOAD_MAX,
            },
            window_in: i64::from(settings.connection_window),
            window_out: i64::from(frame::WINDOW),
            limits: Limits::new(),
            resets: Resets::default(),
            pings: PingPolicy::new(settings.ping_min_time),
            alive: KeepAlive {
                timer: Box::pin(sleep(settings.ping_interval)),
                last_read: Instant::now(),
                pinged: None,
            },
            is_stopping: false,
            is_stop_confirmed: false,
            is_closed: false,
            faults: 0,
            ignored: 0,
        }
    }

    fn poll(
        &mut self,
        context: &mut Context<'_>,
        mut stop: Pin<&mut impl Future<Output = ()>>,
    ) -> Poll<Result<(), Error>> {
        for _ in 0..READS_MAX {
            self.run_woken(stop.as_mut())?;
            let was_full = self.output.len() >= OUTPUT_MAX;
            let has_read = !was_full
                && match self.poll_read(context)? {
                    Poll::Ready(0) => return Poll::Ready(Ok(())),
                    Poll::Ready(_) => true,
                    Poll::Pending => false,
                };
            if has_read {
                if let Err(violation) = self.receive() {
                    return Poll::Ready(Err(self.disconnect(context, violation)));
                }
                self.unblock();
                self.begin_calls();
            }
            self.unblock();
            self.book();
            self.open_window();
            let was_full = self.output.len() >= OUTPUT_MAX;
            let is_sent = self.output.poll_flush(&mut self.stream, context)?.is_ready();
            if !is_sent {
                self.tick_later();
            }
            if is_sent && was_full {
                // Long responses are being sent. The other connections of the thread get their turn first.
                break;
            }
            if has_read {
                continue;
            }
            if is_sent && self.is_stop_confirmed && self.places.is_empty() {
                self.close(context);
                return Poll::Ready(Ok(()));
            }
            if self.ready.wait(context.waker()) {
                if self.input.is_empty() {
                    self.free_memory();
                }
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Frees memory that the connection does not need while it waits.
    fn free_memory(&mut self) {
        let is_idle = self.places.is_empty();
        if is_idle || self.input.capacity() > READ_BYTES {
            self.input = BytesMut::new();
        }
        if is_idle && self.streams.capacity() > KEPT_STREAMS {
            self.streams = Slab::new();
            self.places = FxHashMap::default();
            self.new = Vec::new();
            self.without_window = Places::default();
            self.without_space = Places::default();
        }
    }

    /// Tells the client why the connection ends. Does not wait for a slow client.
    fn disconnect(&mut self, context: &mut Context<'_>, (reason, text): Violation) -> Error {
        self.output.go_away(self.last, reason, text);
        if self.output.poll_flush(&mut self.stream, context).is_ready() {
            self.close(context);
        }
        if text == TOO_MANY_PINGS { Error::TooManyPings } else { Error::Protocol(text) }
    }

    /// Closes the server's side.
    fn close(&mut self, context: &mut Context<'_>) {
        // Nobody waits for the result.
        drop(Pin::new(&mut self.stream).poll_shutdown(context));
        self.is_closed = true;
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.input.reserve(self.read_bytes);
        let read = ready!(pin!(self.stream.read_buf(&mut self.input)).poll(context))?;
        self.read_bytes = if read >= READ_BYTES { LONG_READ_BYTES } else { READ_BYTES };
        self.alive.last_read = Instant::now();
        Poll::Ready(Ok(read))
    }

    /// Polls all futures that were woken.
    fn run_woken(&mut self, mut stop: Pin<&mut impl Future<Output = ()>>) -> Result<(), Error> {
        let mut woken = std::mem::take(&mut self.woken);
        self.ready.take(&mut woken);
        for number in woken.drain(..) {
            match number {
                TIMER => self.check_alive()?,
                STOP if self.is_stopping => {}
                STOP => {
                    let mut context = Context::from_waker(self.ready.waker(STOP));
                    if stop.as_mut().poll(&mut context).is_ready() {
                        self.is_stopping = true;
                        // The client may still open streams until it has read this. Its reply to the ping tells when.
                        self.output.go_away(u32::MAX >> 1, Reason::NoError, "");
                        self.output.frame(frame::PING, 0, 0, &SHUTDOWN);
                    }
                }
                TICK => self.tick(),
                stream => self.resume(stream - FIRST),
            }
        }
        self.woken = woken;
        Ok(())
    }

    /// Pings a client that has sent nothing for long.
    fn check_alive(&mut self) -> Result<(), Error> {
        let KeepAlive { timer, last_read, pinged } = &mut self.alive;
        let after = |time: Instant, duration| time.checked_add(duration).unwrap_or(time + YEAR);
        while timer.as_mut().poll(&mut Context::from_waker(self.ready.waker(TIMER))).is_ready() {
            let now = Instant::now();
            let idle = after(*last_read, self.settings.ping_interval);
            let next = match pinged.take() {
                Some(pinged) if *last_read < pinged => return Err(Error::Silent),
                _ if now < idle => idle,
                _ => {
                    self.output.frame(frame::PING, 0, 0, &[0; 8]);
                    *pinged = Some(now);
                    after(now, self.settings.ping_timeout)
                }
            };
            timer.as_mut().reset(next);
        }
        Ok(())
    }
}
