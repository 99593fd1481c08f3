//! Clients that send or read too little or too much.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::*;
use crate::{Memory, Space};

/// Is scarce above `scarce` bytes, and exhausted above twice as many.
#[derive(Default)]
struct Small {
    scarce: usize,
    most: AtomicUsize,
    /// Requests wait until this many streams were reset.
    wanted: AtomicUsize,
    resets: AtomicUsize,
}

impl Memory for Small {
    fn book(&self, bytes: usize) -> Space {
        self.most.fetch_max(bytes, Relaxed);
        [Space::Enough, Space::Scarce, Space::Exhausted][(bytes / self.scarce).min(2)]
    }

    fn is_needed(&self) -> bool {
        self.resets.load(Relaxed) < self.wanted.load(Relaxed)
    }

    fn count_reset(&self) {
        self.resets.fetch_add(1, Relaxed);
    }
}

fn start_within<F>(
    scarce: usize,
    handle: impl Fn(Request<RequestBody>) -> F + Send + Sync + 'static,
) -> (DuplexStream, Arc<Small>)
where
    F: Future<Output = Answer> + Send + 'static,
{
    let (client, server) = duplex(10_000);
    let memory = Arc::new(Small { scarce, ..Small::default() });
    let settings = Settings { streams_max: u32::MAX, ping_min_time: None, ..settings() };
    let shared = Arc::clone(&memory);
    tokio::spawn(async move { serve(server, &settings, &*shared, pending(), handle).await });
    (client, memory)
}

fn text(text: impl Into<Bytes>) -> Answer {
    Response::new(Full::new(text.into()).map_err(|never| match never {}).boxed_unsync())
}

/// Keeps the request, and reads nothing of it.
async fn hang(_request: Request<RequestBody>) -> Answer {
    pending().await
}

impl Raw {
    /// Returns all frames up to the reply to a ping.
    async fn frames(&mut self) -> Vec<(Head, Vec<u8>)> {
        self.send(frame::PING, 0, 0, &[1; 8]).await;
        let mut frames = Vec::new();
        loop {
            match self.receive().await.expect("the connection stays open") {
                (Head { kind: frame::PING, .. }, payload) if payload == [1; 8] => return frames,
                (Head { kind: frame::PING, .. }, payload) => {
                    self.send(frame::PING, frame::ACK, 0, &payload).await
                }
                other => frames.push(other),
            }
        }
    }

    /// Returns the streams and the reasons of all resets up to the reply to a ping.
    async fn resets(&mut self) -> Vec<(u32, u32)> {
        let resets = self.frames().await.into_iter().filter(|(head, _)| head.kind == frame::RST_STREAM);
        resets.map(|(head, reason)| (head.stream, (&reason[..]).get_u32())).collect()
    }
}

/// nginx drops a response if its stream gets a second reset with an error.
#[tokio::test]
async fn late_frames_of_an_answered_request_are_ignored() {
    let mut client = Raw::open(start_within(1 << 30, |_| ready(text("early"))).0).await;
    client.send(frame::HEADERS, OPEN, 1, HEADERS).await;
    frames_until_end(&mut client, 1).await;
    client.send(frame::DATA, 0, 1, b"late").await;
    client.send(frame::HEADERS, WHOLE, 1, &[]).await;
    assert_eq!(client.resets().await, [(1, Reason::NoError as u32)]);
}

#[tokio::test]
async fn frames_without_an_effect_have_a_limit() {
    let mut client = Raw::open(start_within(1 << 30, hang).0).await;
    client.send(frame::HEADERS, OPEN, 1, HEADERS).await;
    for _ in 0..=100_000 {
        client.send(frame::DATA, 0, 1, &[]).await;
    }
    assert_eq!(client.refusal().await, (0, Reason::EnhanceYourCalm as u32));
}

#[tokio::test]
async fn tiny_frames_are_joined() {
    let (bodies, mut received) = tokio::sync::mpsc::unbounded_channel();
    let handle = move |request: Request<RequestBody>| {
        bodies.send(request.into_body()).unwrap();
        pending()
    };
    let mut client = Raw::open(start_within(1 << 30, handle).0).await;
    client.send(frame::HEADERS, OPEN, 1, HEADERS).await;
    let sent: Vec<u8> = (0..10_000).map(|at| at as u8).collect();
    for byte in &sent {
        client.send(frame::DATA, 0, 1, &[*byte]).await;
    }
    client.send(frame::DATA, frame::END_STREAM, 1, &[]).await;
    client.frames().await;
    let mut body = received.recv().await.unwrap();
    let mut pieces = Vec::new();
    while let Some(frame) = body.frame().await {
        pieces.push(frame.unwrap().into_data().unwrap());
    }
    assert!(pieces.len() <= 3 && pieces.concat() == sent, "{} pieces", pieces.len());
}

/// The unread data is three times the window of the connection.
#[tokio::test(start_paused = true)]
async fn unread_requests_do_not_stop_their_connection() {
    let handle = |request: Request<RequestBody>| async move {
        if request.uri().path() == "/" { echo(request).await } else { hang(request).await }
    };
    let mut client = connect(start_within(1 << 30, handle).0).await;
    let mut open = Vec::new();
    for _ in 0..9 {
        let request = Request::post("http://server/unread").body(()).unwrap();
        let (response, mut body) = client.send_request(request, false).unwrap();
        body.send_data(vec![0; 100_000].into(), false).unwrap();
        open.push((response, body));
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let echoed = timeout(Duration::from_secs(60), exchange(client, "/", vec![7; 1000], false));
    assert_eq!(echoed.await.expect("it is not blocked").1, [7; 1000]);
}

/// The requests have 60 MB together, and their handlers read one after the other.
#[tokio::test(start_paused = true)]
async fn a_fast_sender_is_slowed_down_and_not_refused() {
    let turn = Arc::new(tokio::sync::Mutex::new(()));
    let handle = move |request: Request<RequestBody>| {
        let turn = Arc::clone(&turn);
        async move {
            let _turn = turn.lock().await;
            tokio::time::sleep(Duration::from_millis(100)).await;
            request.body().expect(300_000);
            text(request.into_body().collect().await.unwrap().to_bytes().len().to_string())
        }
    };
    let (stream, memory) = start_within(1 << 30, handle);
    let client = connect(stream).await;
    let open: Vec<_> =
        (0..200).map(|_| tokio::spawn(exchange(client.clone(), "/", vec![1; 300_000], false))).collect();
    for open in open {
        assert_eq!(timeout(Duration::from_secs(600), open).await.expect("no hang").unwrap().1, b"300000");
    }
    assert!((2 << 20..6 << 20).contains(&memory.most.load(Relaxed)), "{:?}", memory.most);
}

#[tokio::test(start_paused = true)]
async fn streams_wait_in_the_client_while_memory_is_scarce() {
    let handle = |_| async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        text("done")
    };
    let (stream, memory) = start_within(3 << 20, handle);
    let client = connect(stream).await;
    let open: Vec<_> =
        (0..3000).map(|_| tokio::spawn(exchange(client.clone(), "/", Vec::new(), false))).collect();
    for open in open {
        assert_eq!(timeout(Duration::from_secs(600), open).await.expect("no hang").unwrap().1, b"done");
    }
    assert!((3 << 20..6 << 20).contains(&memory.most.load(Relaxed)), "{:?}", memory.most);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(client.current_max_send_streams(), u32::MAX as usize, "the limit is lifted");
}

#[tokio::test]
async fn a_client_that_ignores_the_limit_for_streams_is_refused() {
    let (stream, memory) = start_within(3 << 20, hang);
    let mut client = Raw::open(stream).await;
    let mut refused = Vec::new();
    for stream in 0..2000 {
        client.send(frame::HEADERS, OPEN, 2 * stream + 1, HEADERS).await;
        refused.extend(client.resets().await.into_iter().map(|(_, reason)| reason));
    }
    assert!(refused.len() > 400 && refused.iter().all(|reason| *reason == Reason::RefusedStream as u32));
    assert_eq!(memory.most.load(Relaxed), 6 << 20);
}

#[tokio::test(start_paused = true)]
async fn while_others_wait_the_oldest_stalled_response_is_reset() {
    let (stream, memory) = start_within(1 << 30, |_| ready(text(vec![0; 1 << 20])));
    let mut client = Raw::open(stream).await;
    client.send(frame::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]).await;
    client.send(frame::WINDOW_UPDATE, 0, 0, &[1, 0, 0, 0]).await;
    // The client reads the first response slowly, and the second one byte by byte.
    let read = async |client: &mut Raw, seconds| {
        let mut resets = Vec::new();
        for _ in 0..seconds {
            client.send(frame::WINDOW_UPDATE, 0, 1, &5000u32.to_be_bytes()).await;
            client.send(frame::WINDOW_UPDATE, 0, 3, &1u32.to_be_bytes()).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            resets.extend(client.resets().await);
        }
        resets
    };
    client.send(frame::HEADERS, WHOLE, 1, HEADERS).await;
    for stream in [3, 5, 7] {
        client.send(frame::HEADERS, WHOLE, stream, HEADERS).await;
        assert_eq!(read(&mut client, 5).await, [], "nobody waits");
    }
    memory.wanted.store(2, Relaxed);
    assert_eq!(read(&mut client, 5).await, [3, 5].map(|stream| (stream, Reason::Internal as u32)));
    memory.wanted.store(10, Relaxed);
    assert_eq!(read(&mut client, 20).await, [(7, Reason::Internal as u32)]);
}

/// Regression: a slow link held the window of the second stream, and the stream was reset although its client read.
#[tokio::test(start_paused = true)]
async fn a_response_is_not_stalled_while_its_data_is_under_way() {
    let (stream, memory) = start_within(1 << 30, |_| ready(text(vec![0; 1 << 20])));
    let mut client = Raw::open(stream).await;
    memory.wanted.store(10, Relaxed);
    client.send(frame::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]).await;
    for stream in [1, 3] {
        client.send(frame::HEADERS, WHOLE, stream, HEADERS).await;
    }
    // The client takes little, so that the connection stays open for frames. It answers no PING.
    for second in 0..30 {
        client.send(frame::WINDOW_UPDATE, 0, 1, &1u32.to_be_bytes()).await;
        assert!(second > 15 || memory.resets.load(Relaxed) == 0, "after {second} seconds");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(memory.resets.load(Relaxed), 2, "the wait for the reply has a limit");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_its_socket_loses_its_responses() {
    let (stream, memory) = start_within(1 << 30, |_| ready(text(vec![0; 1 << 20])));
    let mut client = Raw::open(stream).await;
    memory.wanted.store(10, Relaxed);
    client.send(frame::SETTINGS, 0, 0, &[0, 4, 1, 0, 0, 0]).await;
    client.send(frame::WINDOW_UPDATE, 0, 0, &[1, 0, 0, 0]).await;
    for stream in [1, 3] {
        client.send(frame::HEADERS, WHOLE, stream, HEADERS).await;
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(memory.resets.load(Relaxed), 2);
    assert_eq!(client.resets().await.len(), 2, "the frames are still whole");
}
