//! Keeps a connection within its [`Memory`](crate::Memory).
//!
//! ```text
//!   much unread data   ─►  SETTINGS: small windows for all streams
//!   memory is scarce   ─►  the same, and no further streams if there are many
//!   others wait        ─►  RST_STREAM for the responses that the client does not take, oldest first
//! ```
//!
//! The window of the connection opens when data arrives, not when it is read. So unread data of one stream never stops
//! another stream. Only the windows of the streams limit this data.

use std::cmp::Reverse;
use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Sleep, sleep};

use super::{Connection, TICK};
use crate::body::RequestBody;
use crate::frame::{self, Reason};
use crate::transit::Transit;
use crate::{PROGRESS_BYTES, STALL_CHECK, STALL_MAX, Space};

/// The memory is booked in steps of this many bytes. So a connection with few requests books nothing.
const STEP_BYTES: usize = 64 << 10;
/// With more unread bytes, the streams get small windows, until half of them are read.
const UNREAD_MAX: usize = 2 << 20;
/// The size of these windows.
const SMALL_WINDOW: u32 = 2 << 10;
/// The number of streams is limited only if they need more bytes without their data, and they are refused only above
/// twice as many. Small windows are enough for the others, and some clients cope badly with a lowered limit.
const STREAM_BYTES_UNLIMITED: usize = 2 << 20;

/// The memory of a connection, and the limits that its client has been told.
pub(super) struct Limits {
    /// The sum of `Stream::bytes`.
    pub streams: usize,
    /// The bytes of the streams' requests and responses (`Stream::keep`).
    pub held: usize,
    /// The bytes in the inboxes.
    pub unread: Arc<AtomicUsize>,
    booked: usize,
    space: Space,
    told: Told,
    /// The number of SETTINGS frames that the client has not confirmed.
    pub unconfirmed: usize,
    /// The bytes of responses since the last tick.
    pub sent: usize,
    pub transit: Transit,
    tick: Option<Pin<Box<Sleep>>>,
}

/// The limits beyond those of the settings.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Told {
    small_windows: bool,
    streams_max: Option<u32>,
}

impl Limits {
    /// The limits after the first SETTINGS frame.
    pub fn new() -> Self {
        Self {
            streams: 0,
            held: 0,
            unread: Arc::default(),
            booked: 0,
            space: Space::Enough,
            told: Told::default(),
            unconfirmed: 1,
            sent: 0,
            transit: Transit::default(),
            tick: None,
        }
    }

    /// Whether the client may still send by the large windows, although it was told the small ones.
    pub fn is_shrinking(&self) -> bool {
        self.told.small_windows && self.unconfirmed > 0
    }

    /// Whether the server refuses a new stream while this many streams are open.
    pub fn refuses(&self, open: usize) -> bool {
        let is_told = |max| self.unconfirmed == 0 && open >= max as usize;
        self.space == Space::Exhausted && self.streams > 2 * STREAM_BYTES_UNLIMITED
            || self.told.streams_max.is_some_and(is_told)
    }

    /// The limits that a client with this many open streams needs.
    fn needed(&self, open: usize) -> Told {
        let is_scarce = self.space != Space::Enough;
        let unread_max = if self.told.small_windows { UNREAD_MAX / 2 } else { UNREAD_MAX };
        let has_many = (self.streams > STREAM_BYTES_UNLIMITED).then_some(open as u32);
        Told {
            small_windows: is_scarce || self.unread.load(Ordering::Relaxed) > unread_max,
            streams_max: self.told.streams_max.or(has_many).filter(|_| is_scarce),
        }
    }
}

impl<S, H, F, B> Connection<'_, S, H, F, B>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: Fn(Request<RequestBody>) -> F,
    F: Future<Output = Response<B>>,
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    /// The window of a stream, as the client has been told.
    pub(super) fn stream_window(&self) -> u32 {
        if self.limits.told.small_windows { SMALL_WINDOW } else { self.settings.stream_window }
    }

    /// Books the memory, if it has changed by a step.
    pub(super) fn book(&mut self) {
        let bytes = (self.limits.streams + self.limits.held + self.limits.unread.load(Ordering::Relaxed))
            / STEP_BYTES
            * STEP_BYTES;
        if bytes == self.limits.booked {
            return;
        }
        self.limits.space = self.memory.book(bytes);
        self.limits.booked = bytes;
        let told = self.limits.told;
        let needed = self.limits.needed(self.places.len());
        // Only a tick lifts a limit.
        if needed.small_windows && !told.small_windows
            || needed.streams_max.is_some() && told.streams_max.is_none()
        {
            self.announce(needed);
            self.tick_later();
        }
    }

    /// Opens the window of the connection once half of it is used.
    pub(super) fn open_window(&mut self) {
        let used = i64::from(self.settings.connection_window) - self.window_in;
        // A client that ignores the small windows must not fill the large ones.
        if used >= self.window_in && !self.limits.is_shrinking() {
            self.window_in += used;
            self.output.window_update(0, used as usize);
        }
    }

    /// Opens the window of a stream, if its reader needs that.
    pub(super) fn open_stream_window(&mut self, place: usize) {
        let window = i64::from(self.stream_window());
        let stream = &mut self.streams[place];
        if !stream.is_complete
            && let Some(inbox) = &stream.inbox
            && let credit @ 1.. = inbox.credit(stream.received + stream.window_in, window)
        {
            stream.window_in += credit;
            self.output.window_update(stream.id, credit as usize);
        }
    }

    /// Tells the client its new limits.
    fn announce(&mut self, told: Told) {
        let before = i64::from(self.stream_window());
        self.limits.told = told;
        self.limits.unconfirmed += 1;
        self.output.settings(&[
            (frame::MAX_CONCURRENT_STREAMS, told.streams_max.unwrap_or(self.settings.streams_max)),
            (frame::INITIAL_WINDOW_SIZE, self.stream_window()),
        ]);
        let more = i64::from(self.stream_window()) - before;
        for place in self.places.values().copied().collect::<Vec<_>>() {
            self.streams[place].window_in += more;
            self.open_stream_window(place);
        }
    }

    /// Makes sure that [`Self::tick`] is called.
    pub(super) fn tick_later(&mut self) {
        if self.limits.tick.is_none() {
            self.limits.tick = Some(Box::pin(sleep(STALL_CHECK)));
            self.ready.waker(TICK).wake_by_ref();
        }
    }

    /// Resets stalled responses, and lifts the limits if there is memory again. Runs regularly while a response is
    /// blocked, or the client has limits.
    pub(super) fn tick(&mut self) {
        let mut context = Context::from_waker(self.ready.waker(TICK));
        if self.limits.tick.take_if(|tick| tick.as_mut().poll(&mut context).is_ready()).is_none() {
            return;
        }
        let is_blocked = self.reset_stalled();
        if self.limits.told.small_windows {
            self.limits.space = self.memory.book(self.limits.booked);
            let needed = self.limits.needed(self.places.len());
            if needed != self.limits.told && self.limits.unconfirmed == 0 {
                self.announce(needed);
            }
        }
        if is_blocked || self.limits.told.small_windows {
            self.tick_later();
        }
    }

    /// Returns true if any response is blocked.
    fn reset_stalled(&mut self) -> bool {
        let connection_moves = std::mem::take(&mut self.limits.sent) >= PROGRESS_BYTES;
        let mut stalled = Vec::new();
        for (place, stream) in self.streams.iter_mut().filter(|(_, stream)| stream.stalled.is_some()) {
            // A response with an open window only waits for its turn.
            let moves = stream.sent >= PROGRESS_BYTES || stream.window_out > 0 && connection_moves;
            stream.probe = stream.probe.filter(|_| !moves);
            let is_under_way =
                !moves && stream.window_out <= 0 && self.limits.transit.is_under_way(&mut stream.probe);
            let tick = if is_under_way { Duration::ZERO } else { STALL_CHECK };
            let time = stream.stalled.filter(|_| !moves).map_or(Duration::ZERO, |time| time + tick);
            stream.sent = if moves { 0 } else { stream.sent };
            stream.stalled = Some(time);
            stalled.push((Reverse(time), stream.id, place));
        }
        if let Some(payload) = self.limits.transit.next_ping() {
            self.output.frame(frame::PING, 0, 0, &payload);
        }
        stalled.sort_unstable();
        for (Reverse(time), id, place) in stalled.iter().copied() {
            if time < STALL_MAX || !self.memory.is_needed() {
                break;
            }
            // With this code, etcd's clients continue a watch, and do not repeat a write.
            self.reset(id, Reason::Internal);
            self.remove(place);
            self.memory.count_reset();
        }
        if !connection_moves {
            self.output.copy_payloads();
        }
        !stalled.is_empty()
    }
}
