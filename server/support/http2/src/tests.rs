//! Whole connections, with the client of the crate `h2` or with frames made by hand.

mod beside_h2;
mod limits;

use std::convert::Infallible;
use std::future::{Ready, pending, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::frame::{self, Head, Reason};
use crate::{Cancelled, Error, PREFACE, RequestBody, Settings, Unlimited, serve};

type Answer = Response<UnsyncBoxBody<Bytes, Cancelled>>;

fn settings() -> Settings {
    Settings {
        streams_max: 100,
        stream_window: 100_000,
        connection_window: 300_000,
        headers_max: 10_000,
        ping_min_time: Some(Duration::from_secs(5)),
        ping_interval: Duration::from_secs(7200),
        ping_timeout: Duration::from_secs(20),
    }
}

/// Answers each request with its own body. Trailers follow if the request asks for them.
async fn echo(request: Request<RequestBody>) -> Answer {
    let wants_trailers = request.headers().contains_key("te");
    let (mut parts, ()) = Response::new(()).into_parts();
    parts.status = if request.uri().path() == "/" { StatusCode::OK } else { StatusCode::NOT_FOUND };
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), HeaderValue::from_static("0"))]);
    let body = match wants_trailers {
        true => request.into_body().with_trailers(async { Some(Ok(trailers)) }).boxed_unsync(),
        false => request.into_body().boxed_unsync(),
    };
    Response::from_parts(parts, ()).map(|()| body)
}

/// Starts a server. Returns the client's end of the connection.
fn start<H, F>(
    handle: H,
    stop: impl Future<Output = ()> + Send + 'static,
) -> (DuplexStream, JoinHandle<Result<(), Error>>)
where
    H: Fn(Request<RequestBody>) -> F + Send + Sync + 'static,
    F: Future<Output = Answer> + Send + 'static,
{
    let (client, server) = duplex(10_000);
    let served = tokio::spawn(async move { serve(server, &settings(), &Unlimited, stop, handle).await });
    (client, served)
}

async fn connect(stream: DuplexStream) -> h2::client::SendRequest<Bytes> {
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Sends a request, and returns the status, the body and the trailers.
async fn exchange(
    mut client: h2::client::SendRequest<Bytes>,
    path: &str,
    body: Vec<u8>,
    trailers: bool,
) -> (StatusCode, Vec<u8>, Option<HeaderMap>) {
    let mut request = Request::post(format!("http://server{path}"));
    if trailers {
        request = request.header("te", "trailers");
    }
    client = client.ready().await.unwrap();
    let (response, mut stream) = client.send_request(request.body(()).unwrap(), body.is_empty()).unwrap();
    let send = async {
        let mut body = Bytes::from(body);
        while !body.is_empty() {
            stream.reserve_capacity(body.len());
            let capacity =
                std::future::poll_fn(|context| stream.poll_capacity(context)).await.unwrap().unwrap();
            let part = body.split_to(capacity.min(body.len()));
            stream.send_data(part, body.is_empty()).unwrap();
        }
    };
    let receive = async {
        let (head, mut body) = response.await.unwrap().into_parts();
        let mut received = Vec::new();
        while let Some(data) = body.data().await {
            let data = data.unwrap();
            body.flow_control().release_capacity(data.len()).unwrap();
            received.extend_from_slice(&data);
        }
        (head.status, received, body.trailers().await.unwrap())
    };
    tokio::join!(send, receive).1
}

#[tokio::test]
async fn bodies_of_any_size_arrive_whole() {
    let (stream, _server) = start(echo, pending());
    let client = connect(stream).await;
    // More than all windows together, on several streams at once.
    let sizes = [0, 1, 100, 5000, 20_000, 1_000_000, 1_000_000, 3, 400_000, 16_384];
    let exchanges = sizes.into_iter().enumerate().map(|(at, size)| {
        let body: Vec<u8> = (0..size).map(|byte| (byte * 7 + at) as u8).collect();
        let client = client.clone();
        let path = if at % 3 == 0 { "/" } else { "/x" };
        let trailers = at % 2 == 0;
        tokio::spawn(async move {
            let (status, received, sent) = exchange(client, path, body.clone(), trailers).await;
            assert_eq!(status, if path == "/" { 200 } else { 404 });
            assert!(received == body, "{} bytes of {size}", received.len());
            assert_eq!(sent.is_some(), trailers);
        })
    });
    for exchange in exchanges.collect::<Vec<_>>() {
        timeout(Duration::from_secs(60), exchange).await.expect("no stream hangs").unwrap();
    }
}

#[tokio::test]
async fn a_cancelled_request_drops_its_handler_and_ends_its_body() {
    let (began, mut begins) = tokio::sync::mpsc::unbounded_channel();
    let handle = move |request: Request<RequestBody>| {
        let (dropped, is_dropped) = oneshot::channel::<Infallible>();
        began.send((request.into_body(), is_dropped)).unwrap();
        async move {
            let _dropped = dropped;
            pending::<Answer>().await
        }
    };
    let (stream, _server) = start(handle, pending());
    let mut client = connect(stream).await;
    let request = Request::post("http://server/").body(()).unwrap();
    let (response, mut sending) = client.send_request(request, false).unwrap();
    sending.send_data(Bytes::from("data"), false).unwrap();
    let (mut body, is_dropped) = begins.recv().await.unwrap();
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "data");
    sending.send_reset(h2::Reason::CANCEL);
    drop(response);
    assert_eq!(body.frame().await.unwrap().err(), Some(Cancelled));
    assert!(is_dropped.await.is_err());
}

#[tokio::test]
async fn open_requests_are_answered_during_a_shutdown() {
    let (answer, answered) = oneshot::channel::<()>();
    let answered = std::sync::Mutex::new(Some(answered));
    let handle = move |request| {
        let answered = answered.lock().unwrap().take();
        async move {
            answered.expect("one request").await.unwrap();
            echo(request).await
        }
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let (stream, server) = start(handle, async { stopped.await.unwrap() });
    let client = connect(stream).await;
    let open = tokio::spawn(exchange(client.clone(), "/", b"open".to_vec(), false));
    while client.current_max_send_streams() != 100 {
        tokio::task::yield_now().await;
    }
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    stop.send(()).unwrap();
    // Until the client knows of it, which needs a round trip.
    assert!(
        client.clone().ready().await.is_err()
            || timeout(Duration::from_secs(1), async {
                while client.clone().ready().await.is_ok() {
                    tokio::task::yield_now().await;
                }
            })
            .await
            .is_ok()
    );
    answer.send(()).unwrap();
    assert_eq!(open.await.unwrap().1, b"open");
    server.await.unwrap().unwrap();
}

/// A client that sends any frames.
struct Raw(DuplexStream);

impl Raw {
    async fn start() -> Raw {
        Raw::open(start(echo, pending()).0).await
    }

    async fn open(mut stream: DuplexStream) -> Raw {
        stream.write_all(PREFACE).await.unwrap();
        let mut raw = Raw(stream);
        raw.send(frame::SETTINGS, 0, 0, &[]).await;
        raw
    }

    async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let mut bytes = BytesMut::new();
        Head { len: payload.len(), kind, flags, stream }.write(&mut bytes);
        bytes.extend_from_slice(payload);
        self.0.write_all(&bytes).await.ok();
    }

    /// The next frame. `None` at the end of the connection.
    async fn receive(&mut self) -> Option<(Head, Vec<u8>)> {
        let mut head = [0; frame::HEAD_LEN];
        self.0.read_exact(&mut head).await.ok()?;
        let head = Head::read(&head).unwrap();
        let mut payload = vec![0; head.len];
        self.0.read_exact(&mut payload).await.ok()?;
        Some((head, payload))
    }

    /// Waits for RST_STREAM or GOAWAY. Returns the stream, or 0, and the reason.
    async fn refusal(&mut self) -> (u32, u32) {
        while let Some((head, payload)) = self.receive().await {
            match head.kind {
                frame::RST_STREAM => return (head.stream, (&payload[..]).get_u32()),
                frame::GOAWAY => return (0, (&payload[4..]).get_u32()),
                _ => {}
            }
        }
        panic!("the server has closed the connection without a reason");
    }
}

/// `POST http://a/`, without further headers.
const HEADERS: &[u8] = &[0x83, 0x86, 0x84, 0x41, 1, b'a'];
const OPEN: u8 = frame::END_HEADERS;
const WHOLE: u8 = frame::END_HEADERS | frame::END_STREAM;

#[tokio::test]
async fn broken_rules_have_the_right_error() {
    use Reason::{Compression, EnhanceYourCalm, FlowControl, FrameSize, Protocol, StreamClosed};
    let with = |field: &[u8]| [HEADERS, field].concat();
    let uppercase = with(b"\0\x01X\x01y");
    let connection = with(b"\0\x0aconnection\x05close");
    let length = with(b"\0\x0econtent-length\x012");
    let late = with(&[0x84]);
    let te = with(b"\0\x02te\x04gzip");
    type Sent<'a> = (u8, u8, u32, &'a [u8]);
    let cases: Vec<(&str, Vec<Sent<'_>>, u32, Reason)> = vec![
        ("even stream", vec![(frame::HEADERS, OPEN, 2, HEADERS)], 0, Protocol),
        ("headers for stream 0", vec![(frame::HEADERS, OPEN, 0, HEADERS)], 0, Protocol),
        ("unknown table entry", vec![(frame::HEADERS, OPEN, 1, &[0xff, 0x00])], 0, Compression),
        ("missing path", vec![(frame::HEADERS, OPEN, 1, &HEADERS[..2])], 1, Protocol),
        ("uppercase name", vec![(frame::HEADERS, OPEN, 1, &uppercase)], 1, Protocol),
        ("header of HTTP/1", vec![(frame::HEADERS, OPEN, 1, &connection)], 1, Protocol),
        ("te: gzip", vec![(frame::HEADERS, OPEN, 1, &te)], 1, Protocol),
        ("path twice", vec![(frame::HEADERS, OPEN, 1, &late)], 1, Protocol),
        ("short body", vec![(frame::HEADERS, WHOLE, 1, &length)], 1, Protocol),
        ("long body", vec![(frame::HEADERS, OPEN, 1, &length), (frame::DATA, 0, 1, b"123")], 1, Protocol),
        (
            "trailers without end",
            vec![(frame::HEADERS, OPEN, 1, HEADERS), (frame::HEADERS, OPEN, 1, &[])],
            1,
            Protocol,
        ),
        (
            "data after the end",
            vec![(frame::HEADERS, WHOLE, 1, HEADERS), (frame::DATA, 0, 1, b"1")],
            1,
            StreamClosed,
        ),
        ("data without stream", vec![(frame::DATA, 0, 1, b"1")], 0, Protocol),
        (
            "wrong padding",
            vec![(frame::HEADERS, OPEN, 1, HEADERS), (frame::DATA, frame::PADDED, 1, &[1])],
            0,
            Protocol,
        ),
        (
            "interrupted headers",
            vec![(frame::HEADERS, 0, 1, HEADERS), (frame::PING, 0, 0, &[0; 8])],
            0,
            Protocol,
        ),
        ("continuation alone", vec![(frame::CONTINUATION, OPEN, 1, HEADERS)], 0, Protocol),
        (
            "endless headers",
            [vec![(frame::HEADERS, 0, 1, HEADERS)], vec![(frame::CONTINUATION, 0, 1, &[][..]); 100]].concat(),
            0,
            EnhanceYourCalm,
        ),
        ("settings length", vec![(frame::SETTINGS, 0, 0, &[0; 5])], 0, FrameSize),
        ("settings for a stream", vec![(frame::SETTINGS, 0, 1, &[])], 0, Protocol),
        ("push setting", vec![(frame::SETTINGS, 0, 0, &[0, 2, 0, 0, 0, 2])], 0, Protocol),
        ("large window", vec![(frame::SETTINGS, 0, 0, &[0, 4, 0xff, 0, 0, 0])], 0, FlowControl),
        ("small frames", vec![(frame::SETTINGS, 0, 0, &[0, 5, 0, 0, 0, 9])], 0, Protocol),
        ("ping length", vec![(frame::PING, 0, 0, &[0; 7])], 0, FrameSize),
        ("push", vec![(frame::PUSH_PROMISE, 0, 1, &[])], 0, Protocol),
        ("reset of an idle stream", vec![(frame::RST_STREAM, 0, 1, &[0; 4])], 0, Protocol),
        (
            "reset of an even stream below the last one",
            vec![
                (frame::HEADERS, OPEN, 3, HEADERS),
                (frame::RST_STREAM, 0, 2, &[0; 4]),
                (frame::DATA, 0, 2, &[]),
            ],
            0,
            Protocol,
        ),
        ("empty window update", vec![(frame::WINDOW_UPDATE, 0, 0, &[0; 4])], 0, Protocol),
        ("window overflow", vec![(frame::WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff])], 0, FlowControl),
        (
            "stream window overflow",
            vec![(frame::HEADERS, OPEN, 1, HEADERS), (frame::WINDOW_UPDATE, 0, 1, &[0x7f, 0xff, 0xff, 0xff])],
            1,
            FlowControl,
        ),
        ("own parent", vec![(frame::PRIORITY, 0, 3, &[0x80, 0, 0, 3, 1])], 0, Protocol),
        ("priority length", vec![(frame::PRIORITY, 0, 3, &[0; 4])], 0, FrameSize),
        ("short goaway", vec![(frame::GOAWAY, 0, 0, &[0; 7])], 0, FrameSize),
        (
            "lower stream",
            vec![(frame::HEADERS, OPEN, 5, HEADERS), (frame::HEADERS, OPEN, 3, HEADERS)],
            0,
            Protocol,
        ),
    ];
    for (name, frames, stream, reason) in cases {
        let mut client = Raw::start().await;
        for (kind, flags, stream, payload) in frames {
            client.send(kind, flags, stream, payload).await;
        }
        assert_eq!(client.refusal().await, (stream, reason as u32), "{name}");
    }
}

/// Waits for the end of a stream, and returns the number of frames of each kind that belong to it.
async fn frames_until_end(client: &mut Raw, stream: u32) -> Vec<u8> {
    let mut kinds = Vec::new();
    loop {
        let received = timeout(Duration::from_secs(10), client.receive()).await.expect("the stream hangs");
        let (head, _) = received.expect("the connection stays open");
        if head.kind == frame::SETTINGS || head.stream == stream {
            kinds.push(head.kind);
        }
        if head.stream == stream && head.has(frame::END_STREAM) {
            return kinds;
        }
    }
}

/// Regression: the h2 client applies a larger window only when the server has confirmed it. Data that came before was an
/// error.
#[tokio::test]
async fn data_for_a_new_window_follows_the_confirmation() {
    let mut client = Raw::start().await;
    client.send(frame::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]).await;
    client.send(frame::HEADERS, OPEN, 1, HEADERS).await;
    client.send(frame::DATA, frame::END_STREAM, 1, b"data").await;
    while client.receive().await.expect("open").0.kind != frame::HEADERS {}
    client.send(frame::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 9]).await;
    assert_eq!(frames_until_end(&mut client, 1).await, [frame::SETTINGS, frame::DATA]);
}

/// Regression: a response whose data had used the whole window did not end.
#[tokio::test]
async fn trailers_need_no_window() {
    let mut client = Raw::start().await;
    client.send(frame::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 4]).await;
    let with_te = [HEADERS, b"\0\x02te\x08trailers"].concat();
    client.send(frame::HEADERS, OPEN, 1, &with_te).await;
    client.send(frame::DATA, frame::END_STREAM, 1, b"data").await;
    let kinds = frames_until_end(&mut client, 1).await;
    assert!(kinds.ends_with(&[frame::HEADERS, frame::DATA, frame::HEADERS]), "{kinds:?}");
}

/// Regression: the data of requests that were cancelled before they were handled counted against the window for ever.
#[tokio::test]
async fn cancelled_requests_give_their_window_back() {
    let mut client = Raw::start().await;
    for request in 0..100 {
        let id = 2 * request + 1;
        let mut frames = BytesMut::new();
        for (kind, payload) in [
            (frame::HEADERS, HEADERS),
            (frame::DATA, &[0; 2000]),
            (frame::DATA, &[0; 2000]),
            (frame::RST_STREAM, &[0; 4]),
        ] {
            let flags = if kind == frame::HEADERS { OPEN } else { 0 };
            Head { len: payload.len(), kind, flags, stream: id }.write(&mut frames);
            frames.extend_from_slice(payload);
        }
        client.0.write_all(&frames).await.unwrap();
    }
    // The first one is the window that the server announces at the beginning.
    for _ in 0..2 {
        let next = async { while client.receive().await.expect("open").0.kind != frame::WINDOW_UPDATE {} };
        timeout(Duration::from_secs(10), next).await.expect("the window opens again");
    }
}

#[tokio::test]
async fn the_response_to_head_has_no_body() {
    let mut client = Raw::start().await;
    let head = [&b"\x02\x04HEAD"[..], &HEADERS[1..]].concat();
    client.send(frame::HEADERS, OPEN, 1, &head).await;
    client.send(frame::DATA, frame::END_STREAM, 1, b"data").await;
    assert!(!frames_until_end(&mut client, 1).await.contains(&frame::DATA));
}

#[tokio::test]
async fn a_client_cannot_change_its_window_all_the_time() {
    let mut client = Raw::start().await;
    for size in 0..2000u32 {
        client.send(frame::SETTINGS, 0, 0, &[&[0, 4][..], &size.to_be_bytes()].concat()).await;
        while let Some((head, payload)) = client.receive().await {
            match head.kind {
                frame::SETTINGS if head.has(frame::ACK) => break,
                frame::GOAWAY => {
                    return assert_eq!(payload[4..8], (Reason::EnhanceYourCalm as u32).to_be_bytes());
                }
                _ => {}
            }
        }
    }
    panic!("the server accepts every change");
}

#[tokio::test]
async fn long_headers_get_a_response() {
    let mut client = Raw::start().await;
    let field = [b"\0\x01x\x7f\x69", &[b'y'; 232][..]].concat();
    client.send(frame::HEADERS, WHOLE, 1, &[HEADERS, &field.repeat(40)].concat()).await;
    while let Some((head, payload)) = client.receive().await {
        if head.kind == frame::HEADERS {
            assert_eq!((head.stream, head.flags, &payload[..]), (1, WHOLE, &b"\x08\x03431"[..]));
            return;
        }
    }
    panic!("no response");
}

#[tokio::test]
async fn a_client_that_pings_too_often_is_told_so() {
    let mut client = Raw::start().await;
    for _ in 0..4 {
        client.send(frame::PING, 0, 0, &[7; 8]).await;
    }
    let mut replies = 0;
    loop {
        let (head, payload) = client.receive().await.expect("the reason comes first");
        match head.kind {
            frame::PING => replies += 1,
            frame::GOAWAY => {
                assert!(payload.ends_with(b"too_many_pings"));
                assert_eq!(replies, 3);
                return;
            }
            _ => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_is_pinged_and_then_disconnected() {
    let began = Instant::now();
    let (mut stream, server) = start(echo, pending());
    stream.write_all(PREFACE).await.unwrap();
    let mut client = Raw(stream);
    client.send(frame::SETTINGS, 0, 0, &[]).await;
    let mut pings = 0;
    while let Some((head, payload)) = client.receive().await {
        if head.kind == frame::PING {
            pings += 1;
            if pings < 3 {
                client.send(frame::PING, frame::ACK, 0, &payload).await;
            }
        }
    }
    assert!(matches!(server.await.unwrap(), Err(Error::Silent)));
    assert_eq!((pings, began.elapsed().as_secs()), (3, 3 * 7200 + 20));
}

/// Each of many streams reads less than what makes the server open its window again.
#[tokio::test]
async fn many_streams_that_read_a_little_do_not_block_the_connection() {
    let handle = |request: Request<RequestBody>| async move {
        let mut body = request.into_body();
        while let Some(Ok(_)) = body.frame().await {}
        Response::new(Full::from("read").map_err(|never| match never {}).boxed_unsync())
    };
    let (stream, _server) = start(handle, pending());
    let client = connect(stream).await;
    let open: Vec<_> =
        (0..50).map(|_| tokio::spawn(exchange(client.clone(), "/", vec![1; 49_000], false))).collect();
    for open in open {
        let (_, body, _) = timeout(Duration::from_secs(60), open).await.expect("no stream hangs").unwrap();
        assert_eq!(body, b"read");
    }
}

#[tokio::test]
async fn a_response_that_breaks_off_is_reset() {
    let handle = |_| -> Ready<Answer> {
        let frames = [Ok(Frame::data(Bytes::from("part"))), Err(Cancelled)];
        ready(Response::new(StreamBody::new(futures_stream(frames)).boxed_unsync()))
    };
    let (stream, _server) = start(handle, pending());
    let mut client = connect(stream).await;
    let request = Request::get("http://server/").body(()).unwrap();
    let mut body = client.send_request(request, true).unwrap().0.await.unwrap().into_body();
    assert_eq!(body.data().await.unwrap().unwrap(), "part");
    let error = body.data().await.unwrap().unwrap_err();
    assert_eq!(error.reason(), Some(h2::Reason::INTERNAL_ERROR));
}

fn futures_stream<T>(items: impl IntoIterator<Item = T>) -> impl futures::Stream<Item = T> {
    futures::stream::iter(items.into_iter().collect::<Vec<_>>())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]
    /// The server neither panics nor hangs, whatever a client sends.
    #[test]
    fn any_frames_are_answered(frames in prop::collection::vec(
        (0..11u8, any::<u8>(), 0..8u32, prop_oneof![prop::collection::vec(any::<u8>(), 0..20), Just(HEADERS.to_vec()), Just(vec![0; 8])]),
        0..60,
    )) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let (mut stream, server) = start(echo, pending());
            stream.write_all(PREFACE).await.unwrap();
            let mut client = Raw(stream);
            client.send(frame::SETTINGS, 0, 0, &[]).await;
            for (kind, flags, stream, payload) in frames {
                client.send(kind, flags, stream, &payload).await;
            }
            client.0.shutdown().await.ok();
            while client.receive().await.is_some() {}
            timeout(Duration::from_secs(3600), server).await.expect("the server ends").unwrap().ok();
        });
    }
}
