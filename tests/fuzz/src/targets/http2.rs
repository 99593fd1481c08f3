//! A whole HTTP/2 connection, on a paused clock.
//!
//! Input: a byte for the settings, then one piece for each step of the client. Most steps are frames.
//!
//! Laws
//!  1. The server sends whole frames, within the client's windows, and nothing more of a response after its end.
//!  2. An independent decoder reads its headers.
//!  3. A response is a prefix of its request's body, because the handler echoes it. A complete response is the whole body.
//!  4. The server reads all input and answers a ping, or ends the connection. It ends when the client closes.

use std::cell::Cell;
use std::collections::HashMap;
use std::future::pending;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use http2::frame::{self, END_HEADERS, END_STREAM, HEAD_LEN, Head};
use http2::{Cancelled, Memory, PREFACE, RequestBody, Settings, Space};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::input::{Input, sample};

// The first byte of a step. Lower values are the types of frames.
const LONG_DATA: u8 = 11;
const MANY_STREAMS: u8 = 12;
const BYTES: u8 = 13;
const EXCHANGE: u8 = 14;
const SEND: u8 = 15;
const WAIT: u8 = 16;
const STOP: u8 = 17;
const SPACE: u8 = 18;

/// The client sends about this many bytes at most.
const SENT_MAX: usize = 512 << 10;
/// Only this many requests get a long response. The client keeps all responses, and they count as memory of the input.
const LONG_MAX: usize = 8;
const LAST_PING: &[u8; 8] = b"the last";
/// `POST http /`
const POST: [u8; 3] = [0x83, 0x86, 0x84];

pub fn run(input: &[u8]) {
    let mut input = Input(input);
    let choice = input.byte();
    let settings = Settings {
        streams_max: if choice & 1 == 0 { 1000 } else { 3 },
        stream_window: 65_535,
        connection_window: 100_000,
        headers_max: if choice & 2 == 0 { 100_000 } else { 300 },
        ping_min_time: (choice & 4 == 0).then_some(Duration::from_secs(5)),
        ping_interval: Duration::from_secs(20),
        ping_timeout: Duration::from_secs(10),
    };
    let (stream, socket) = tokio::io::duplex(if choice & 8 == 0 { 1 << 20 } else { 1000 });
    let memory = Pressure::default();
    let stop = Notify::new();
    let mut client =
        Client { stream, sent: PREFACE.to_vec(), written: 0, received: Vec::new(), is_open: true };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        let long_responses = Cell::new(0);
        let handle = |request: Request<RequestBody>| {
            long_responses.set(long_responses.get() + usize::from(request.method().is_safe()));
            handle(request, if long_responses.get() <= LONG_MAX { 300_000 } else { 100 })
        };
        let server = http2::serve(socket, &settings, &memory, stop.notified(), handle);
        let client = async {
            for step in input.pieces() {
                client.step(step, &memory, &stop).await;
            }
            client.finish().await;
        };
        let both = tokio::time::timeout(Duration::from_secs(1 << 20), futures::future::join(server, client));
        drop(both.await.expect("the connection ends"));
    });
    check(&client.sent[PREFACE.len()..], &client.received);
}

/// The method chooses the response: none, `len` bytes, or the request's body with or without trailers.
async fn handle(request: Request<RequestBody>, len: usize) -> Response<UnsyncBoxBody<Bytes, Cancelled>> {
    let echo = |body| Response::builder().header("content-type", "application/grpc").body(body);
    let response = match *request.method() {
        Method::PUT => pending().await,
        Method::GET | Method::HEAD => {
            let body = Full::new(Bytes::from_static(&[0; 300_000][..len])).map_err(|never| match never {});
            Response::builder().status(404).body(body.boxed_unsync())
        }
        _ if request.headers().contains_key("te") => {
            request.body().expect(200_000);
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            echo(request.into_body().with_trailers(async { Some(Ok(trailers)) }).boxed_unsync())
        }
        _ => echo(request.into_body().boxed_unsync()),
    };
    response.expect("valid headers")
}

/// The memory of the other connections, as the input sets it.
#[derive(Default)]
struct Pressure(AtomicU8);

impl Memory for Pressure {
    fn book(&self, _bytes: usize) -> Space {
        [Space::Enough, Space::Scarce, Space::Exhausted][usize::from(self.0.load(Relaxed) % 3)]
    }

    fn is_needed(&self) -> bool {
        self.0.load(Relaxed) > 0
    }

    fn count_reset(&self) {}
}

struct Client {
    stream: DuplexStream,
    sent: Vec<u8>,
    /// The socket has taken this many bytes of `sent`.
    written: usize,
    received: Vec<u8>,
    is_open: bool,
}

impl Client {
    async fn step(&mut self, mut step: Input<'_>, memory: &Pressure, stop: &Notify) {
        let kind = step.byte() % (SPACE + 1);
        let flags = step.byte();
        let stream = u32::from(step.byte());
        match kind {
            _ if self.sent.len() > SENT_MAX => {}
            LONG_DATA => {
                let len = usize::from(step.byte()) * 65;
                (0..=step.byte() % 8).for_each(|at| self.frame(frame::DATA, flags, stream, &vec![at; len]));
            }
            MANY_STREAMS => {
                for at in 0..u32::from(step.byte()) * 5 {
                    self.frame(frame::HEADERS, flags, stream + 2 * at, &step.0[..step.0.len().min(20)]);
                }
            }
            BYTES => self.sent.extend_from_slice(step.0),
            EXCHANGE => self.exchange().await,
            SEND => drop(self.send().await),
            WAIT => sleep(Duration::from_millis(100) * stream).await,
            STOP => stop.notify_one(),
            SPACE => memory.0.store(flags, Relaxed),
            _ => self.frame(kind, flags, stream, step.0),
        }
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.sent.extend_from_slice(&Head { len: payload.len(), kind, flags, stream }.bytes());
        self.sent.extend_from_slice(payload);
    }

    /// Writes as much as the socket takes, and lets the server work. Returns true if the socket took bytes.
    async fn send(&mut self) -> bool {
        let written = self.stream.write(&self.sent[self.written..]).now_or_never().and_then(Result::ok);
        self.written += written.unwrap_or(0);
        // A paused clock advances only when the server has nothing to do.
        sleep(Duration::from_millis(1)).await;
        written > Some(0)
    }

    /// Writes and reads until neither side has more to send.
    async fn exchange(&mut self) {
        while self.is_open {
            let has_sent = self.send().await;
            self.received.reserve(16 << 10);
            match self.stream.read_buf(&mut self.received).now_or_never() {
                Some(read) => self.is_open = read.is_ok_and(|len| len > 0),
                None if has_sent => {}
                None => return,
            }
        }
    }

    async fn finish(&mut self) {
        let whole: usize = frames(&self.sent[PREFACE.len()..]).map(|(head, _)| HEAD_LEN + head.len).sum();
        let is_between_frames = PREFACE.len() + whole == self.sent.len();
        self.frame(frame::PING, 0, 0, LAST_PING);
        self.exchange().await;
        if self.is_open {
            assert_eq!(self.written, self.sent.len(), "the server has stopped reading");
            let is_answer = |(head, payload): (Head, &[u8])| head.kind == frame::PING && payload == LAST_PING;
            assert!(!is_between_frames || frames(&self.received).any(is_answer), "a ping gets no answer");
        }
        self.stream.shutdown().await.ok();
        self.exchange().await;
        assert!(!self.is_open, "the server keeps a closed connection");
    }
}

/// The whole frames at the beginning of the bytes.
fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (Head, &[u8])> {
    std::iter::from_fn(move || {
        let head = Head::read(bytes)?;
        Some((head, &bytes.split_off(..HEAD_LEN + head.len)?[HEAD_LEN..]))
    })
}

/// The frames of one stream so far. Stream 0 has the sums of the connection.
#[derive(Default)]
struct Stream {
    request: Vec<u8>,
    is_request_complete: bool,
    /// The sum of the client's WINDOW_UPDATE frames.
    credit: usize,
    response_len: usize,
    has_headers: bool,
    is_echo: bool,
    has_ended: bool,
}

fn check(sent: &[u8], received: &[u8]) {
    let mut streams = HashMap::from([(0, Stream::default())]);
    let mut window = frame::WINDOW as usize;
    let mut frame_max = frame::PAYLOAD_MAX;
    let number = |bytes| u32::from_be_bytes(Input(bytes).array()) as usize;
    for (head, payload) in frames(sent) {
        let stream = streams.entry(head.stream).or_default();
        match head.kind {
            frame::DATA if !stream.is_request_complete => {
                let mut data = Input(payload);
                let padding = if head.has(frame::PADDED) { data.byte().into() } else { 0 };
                stream.request.extend_from_slice(&data.0[..data.0.len().saturating_sub(padding)]);
            }
            frame::WINDOW_UPDATE => stream.credit += number(payload) & 0x7fff_ffff,
            frame::SETTINGS => {
                for setting in payload.chunks_exact(6) {
                    match u16::from_be_bytes([setting[0], setting[1]]) {
                        frame::INITIAL_WINDOW_SIZE => window = window.max(number(&setting[2..])),
                        frame::MAX_FRAME_SIZE => frame_max = frame_max.max(number(&setting[2..])),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
        stream.is_request_complete |= head.kind <= frame::HEADERS && head.has(END_STREAM);
    }
    let mut decoder = loona_hpack::Decoder::new();
    let mut data_len = 0;
    for (head, payload) in frames(received) {
        assert!(head.len <= frame_max && head.kind <= frame::WINDOW_UPDATE, "{head:?}");
        let stream = streams.get_mut(&head.stream).expect("the client has used the stream");
        match head.kind {
            frame::HEADERS => {
                assert!(!stream.has_ended && head.has(END_HEADERS), "{head:?}");
                let fields = decoder.decode(payload).expect("valid headers");
                let status = fields.first().filter(|(name, _)| name == b":status");
                assert_eq!(status.is_none(), std::mem::replace(&mut stream.has_headers, true), "{head:?}");
                stream.is_echo |= status.is_some_and(|(_, status)| status == b"200");
            }
            frame::DATA => {
                assert!(stream.has_headers && !stream.has_ended, "{head:?}");
                assert!(
                    !stream.is_echo || stream.request[stream.response_len..].starts_with(payload),
                    "{head:?}"
                );
                stream.response_len += head.len;
                data_len += head.len;
                assert!(stream.response_len <= window + stream.credit, "beyond the window: {head:?}");
            }
            _ => {
                stream.has_ended |= head.kind == frame::RST_STREAM;
                continue;
            }
        }
        stream.has_ended = head.has(END_STREAM);
        if stream.has_ended && stream.is_echo {
            assert_eq!(stream.response_len, stream.request.len(), "a part of the body is lost: {head:?}");
        }
    }
    assert!(data_len <= frame::WINDOW as usize + streams[&0].credit, "beyond the window of the connection");
}

pub fn samples() -> Vec<Vec<u8>> {
    let step = |kind, flags, stream, payload: &[u8]| [&[kind, flags, stream], payload].concat();
    let all = END_HEADERS | END_STREAM;
    let exchange = || vec![EXCHANGE];
    let grpc = [&POST[..], b"\x41\x04host\x40\x02te\x08trailers\x5c\x015"].concat();
    let get = [0x82, 0x86, 0x84];
    let put = b"\x02\x03PUT\x86\x84";
    let scripts = [
        vec![step(frame::HEADERS, END_HEADERS, 1, &grpc), step(frame::DATA, END_STREAM, 1, b"hello")],
        vec![
            step(frame::HEADERS, frame::PADDED | frame::WITH_PRIORITY, 1, &[1, 0, 0, 0, 0, 9, 0x83, 0]),
            step(frame::CONTINUATION, END_HEADERS, 1, &POST[1..]),
            exchange(),
            step(frame::DATA, frame::PADDED, 1, b"\x05some data\0\0\0\0\0"),
            step(LONG_DATA, 0, 1, &[100, 3]),
            step(frame::HEADERS, all, 1, b"\x00\x01a\x01b"),
            step(frame::PRIORITY, 0, 3, &[0, 0, 0, 1, 9]),
            step(frame::GOAWAY, 0, 0, &[0; 8]),
        ],
        vec![
            step(frame::HEADERS, all, 1, &get),
            exchange(),
            step(frame::WINDOW_UPDATE, 0, 0, &[0, 9, 0, 0]),
            step(frame::WINDOW_UPDATE, 0, 1, &[0, 1, 0, 0]),
            step(frame::SETTINGS, 0, 0, &[0, 4, 0, 9, 0, 0, 0, 1, 0, 0, 0, 0, 0, 5, 0, 1, 0, 0]),
            vec![SEND],
            step(frame::RST_STREAM, 0, 1, &[0, 0, 0, 8]),
        ],
        vec![
            vec![SPACE, 1],
            step(MANY_STREAMS, END_HEADERS, 3, &[&[4], &put[..]].concat()),
            step(LONG_DATA, 0, 3, &[200, 4]),
            step(frame::HEADERS, all, 99, &get),
            exchange(),
            step(frame::SETTINGS, frame::ACK, 0, &[]),
            vec![WAIT, 0, 40],
            vec![SPACE, 0],
            vec![WAIT, 0, 10],
        ],
        vec![
            step(frame::HEADERS, END_HEADERS, 1, &POST),
            vec![STOP],
            exchange(),
            step(frame::PING, frame::ACK, 0, b"shutdown"),
            step(frame::HEADERS, all, 3, &POST),
            step(frame::DATA, END_STREAM, 1, b""),
        ],
    ];
    let begin = [step(frame::SETTINGS, 0, 0, &[]), step(frame::SETTINGS, frame::ACK, 0, &[])];
    scripts.iter().map(|script| sample(&[0], begin.iter().chain(script))).collect()
}
