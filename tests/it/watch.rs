//! Many watches on one stream, fragments, progress, and clients that do not read.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, Compare, PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchProgressRequest,
    WatchRequest, WatchResponse, request_op::Request,
};
use tests::{Client, Member, Options};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::program;

/// How long to wait for a response. A member may be slow, but not stuck.
const PATIENCE: Duration = Duration::from_secs(60);

pub struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

impl Stream {
    /// Opens a stream with its first watch. Before the first request a server may send nothing, not even the headers of
    /// the response.
    pub async fn open(client: &Client, first: WatchCreateRequest) -> Result<Stream> {
        // Space for the requests that a test sends before it reads.
        let (requests, receiver) = mpsc::channel(1_000);
        requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(first)) }).await?;
        let answers = client.watch.clone().watch(ReceiverStream::new(receiver)).await?.into_inner();
        Ok(Stream { requests, answers })
    }

    async fn create(&self, create: WatchCreateRequest) -> Result<()> {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        Ok(self.requests.send(request).await?)
    }

    pub async fn next(&mut self) -> Result<WatchResponse> {
        let answer = tokio::time::timeout(PATIENCE, self.answers.message()).await.context("no response")?;
        answer?.context("the stream ended")
    }
}

pub fn watch(key: impl Into<Vec<u8>>) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into().into(), ..WatchCreateRequest::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_thousand_watches_share_one_stream() -> Result<()> {
    const WATCHES: i64 = 100_000;
    let member = Member::start(program()).await?;
    let client = member.connect().await?;
    let Stream { requests, answers } = Stream::open(&client, watch("w/000000")).await?;
    let sender = tokio::spawn(async move {
        for at in 1..WATCHES {
            let request = RequestUnion::CreateRequest(watch(format!("w/{at:06}")));
            if requests.send(WatchRequest { request_union: Some(request) }).await.is_err() {
                break;
            }
        }
        requests
    });
    let mut stream = Stream { requests: mpsc::channel(1).0, answers };
    for at in 0..WATCHES {
        let answer = stream.next().await.with_context(|| format!("watch {at}"))?;
        assert!(answer.created && !answer.canceled && answer.watch_id == at, "{at}: {answer:?}");
    }
    stream.requests = sender.await?;
    for at in [0, 1, WATCHES / 2, WATCHES - 1] {
        client.put(format!("w/{at:06}"), "x").await?;
        let answer = stream.next().await?;
        assert_eq!((answer.watch_id, answer.events.len()), (at, 1));
    }
    // A write to 100 watched keys reaches each of the 100 watches once.
    let puts = (0..100).map(|at| {
        let put =
            proto::etcdserverpb::PutRequest { key: format!("w/{:06}", at * 7).into(), ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    });
    client.kv.clone().txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() }).await?;
    let mut reached = Vec::new();
    for _ in 0..100 {
        reached.push(stream.next().await?.watch_id);
    }
    reached.sort_unstable();
    assert!(reached.iter().copied().eq((0..100).map(|at| at * 7)), "{reached:?}");
    Ok(())
}

/// Events for a client that does not read must not fill the memory, get lost, or stop other clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_reads_late_uses_little_memory_and_loses_no_event() -> Result<()> {
    const WATCHES: usize = 4;
    const EVENTS: usize = 2_000;
    const VALUE: usize = 32 * 1024;
    let member = Member::start(program()).await?;
    let client = member.connect().await?;
    let slow = member.connect().await?;
    let mut stream = Stream::open(&slow, watch("same")).await?;
    for _ in 1..WATCHES {
        stream.create(watch("same")).await?;
    }
    for _ in 0..WATCHES {
        assert!(stream.next().await?.created);
    }
    let value = vec![b'x'; VALUE];
    for _ in 0..200 {
        client.put("same", value.clone()).await?;
    }
    let before = member.resident_bytes()?;
    for _ in 200..EVENTS {
        client.put("same", value.clone()).await?;
    }
    let grown = member.resident_bytes()?.saturating_sub(before) >> 20;
    if program().is_ours() {
        ensure!(
            grown < 512,
            "memory grew by {grown} MiB for {} MiB of events a watch",
            (EVENTS * VALUE) >> 20
        );
    }
    // Now the client reads. It must get every event of every watch, once and in order.
    let mut next = [2_i64; WATCHES];
    while next.iter().any(|&next| next < 2 + EVENTS as i64) {
        let answer = stream.next().await?;
        let at = usize::try_from(answer.watch_id)?;
        for event in answer.events {
            let revision = event.kv.context("an event has a pair")?.mod_revision;
            ensure!(revision == next[at], "watch {at}: {revision} instead of {}", next[at]);
            next[at] += 1;
        }
        // Clients continue after the header's revision. etcd breaks this rule beyond 1,000 revisions.
        let header = answer.header.context("a response has a header")?.revision;
        ensure!(header < next[at] || !program().is_ours(), "{header} comes before the event {}", next[at]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_responses_are_fragmented_on_request() -> Result<()> {
    let options = Options::new(program()).arg("--max-request-bytes=8388608");
    let member = Member::start_with(options).await?;
    let client = member.connect().await?;
    let create = WatchCreateRequest { range_end: "b".into(), fragment: true, ..watch("a") };
    let mut stream = Stream::open(&client, create).await?;
    assert!(stream.next().await?.created);
    let puts = (0..4).map(|at| {
        let value = vec![b'x'; 1_900_000].into();
        let put =
            proto::etcdserverpb::PutRequest { key: format!("a{at}").into(), value, ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    });
    client.kv.clone().txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() }).await?;
    // 7.6 MB are below the limit of this member, which is 8.5 MiB.
    let whole = stream.next().await?;
    assert_eq!((whole.events.len(), whole.fragment), (4, false));
    drop(stream);

    let create = WatchCreateRequest { range_end: "b".into(), fragment: true, prev_kv: true, ..watch("a") };
    let mut stream = Stream::open(&client, create).await?;
    assert!(stream.next().await?.created);
    let puts = (0..4).map(|at| {
        let value = vec![b'y'; 1_900_000].into();
        let put =
            proto::etcdserverpb::PutRequest { key: format!("a{at}").into(), value, ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    });
    client.kv.clone().txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() }).await?;
    let mut events = 0;
    let mut parts = 0;
    loop {
        let part = stream.next().await?;
        events += part.events.len();
        parts += 1;
        if !part.fragment {
            break;
        }
    }
    assert_eq!(events, 4);
    assert!(parts > 1, "15 MB came in one part");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_notifications_come_if_requested() -> Result<()> {
    let member =
        Member::start_with(Options::new(program()).arg("--watch-progress-notify-interval=200ms")).await?;
    let client = member.connect().await?;
    let revision = client.put("other", "").await?.revision;
    let create = WatchCreateRequest { progress_notify: true, ..watch("k") };
    let mut stream = Stream::open(&client, create).await?;
    assert!(stream.next().await?.created);
    let progress = stream.next().await?;
    assert!(progress.events.is_empty() && !progress.canceled && progress.watch_id == 0);
    assert_eq!(progress.header.context("progress tells its revision in the header")?.revision, revision);
    Ok(())
}

/// The client closes its side of the stream, and must still get events.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_closed_stream_still_gets_events() -> Result<()> {
    let member = Member::start(program()).await?;
    let client = member.connect().await?;
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch("k"))) };
    let answers = client.watch.clone().watch(tokio_stream::once(request)).await?.into_inner();
    let mut stream = Stream { requests: mpsc::channel(1).0, answers };
    assert!(stream.next().await?.created);
    client.put("k", "v").await?;
    assert_eq!(stream.next().await?.events.len(), 1);
    Ok(())
}

/// kube-apiserver waited for its next progress request, up to 100 ms, in each consistent read of a quiet resource. A client
/// that never asks gets no report, because it may read again after each response.
#[tokio::test]
async fn a_read_makes_the_watches_of_its_connection_report_their_progress() -> Result<()> {
    let member = Member::start(tests::Program::ours()).await?;
    let client = member.connect().await?;
    let other = member.connect().await?;
    let pods = |progress_notify| WatchCreateRequest {
        range_end: "/pods0".into(),
        progress_notify,
        ..watch("/pods/")
    };
    let mut streams = Vec::new();
    let kinds = [(&client, true, true), (&client, true, false), (&client, false, true), (&other, true, true)];
    for (client, progress_notify, asks) in kinds {
        let mut stream = Stream::open(client, pods(progress_notify)).await?;
        ensure!(stream.next().await?.created);
        if asks {
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            stream.requests.send(WatchRequest { request_union: Some(request) }).await?;
            ensure!(stream.next().await?.watch_id == -1);
        }
        streams.push(stream);
    }
    for key in ["/pods", "/pods/a"] {
        let revision = other.put("busy", "").await?.revision;
        client.get(key).await?;
        let progress = streams[0].next().await?;
        assert_eq!(
            (progress.watch_id, progress.events.len(), progress.header.unwrap().revision),
            (0, 0, revision)
        );
    }
    // No key has this version, so the transaction conflicts.
    let revision = other.put("busy", "").await?.revision;
    let target_union = Some(TargetUnion::Version(7));
    let compare = vec![Compare { key: "/pods/a".into(), target_union, ..Default::default() }];
    let put = Request::RequestPut(PutRequest { key: "/pods/a".into(), ..Default::default() });
    let success = vec![RequestOp { request: Some(put) }];
    client.kv.clone().txn(TxnRequest { compare, success, failure: Vec::new() }).await?;
    assert_eq!(streams[0].next().await?.header.unwrap().revision, revision);
    // None of these reads gets a report, so the event comes next.
    client.get("/pods").await?;
    other.put("busy", "").await?;
    client.get("/nodes").await?;
    client.get_serializable("/pods").await?;
    other.put("/pods/a", "").await?;
    for stream in &mut streams {
        assert_eq!(stream.next().await?.events.len(), 1);
    }
    Ok(())
}

/// Regression: the header had the revision of the last event. A program that reads until an event has it stopped early.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_from_the_past_gets_etcds_responses() -> Result<()> {
    let member = Member::start_with(Options::new(program())).await?;
    let client = member.connect().await?;
    for _ in 0..25 {
        futures::future::try_join_all((0..100).map(|_| client.put("small", vec![7; 1000]))).await?;
    }
    for _ in 0..5 {
        client.put("large", vec![7; 1_000_000]).await?;
    }
    let now = client.put("other", "").await?.revision;
    let mut cases = vec![("small", vec![(1000, now), (1000, now), (500, now)])];
    if program().is_ours() {
        // etcd sends a message that clients refuse for its size.
        cases.push(("large", vec![(4, now - 2), (1, now)]));
    }
    for (key, expected) in cases {
        let mut stream =
            Stream::open(&client, WatchCreateRequest { start_revision: 1, ..watch(key) }).await?;
        ensure!(stream.next().await?.created);
        for (events, revision) in expected {
            let response = stream.next().await?;
            let got = (response.events.len(), response.header.context("a header")?.revision);
            ensure!(got == (events, revision), "{key}: {got:?} instead of {events} events at {revision}");
        }
    }
    Ok(())
}

/// Regression: the watch ended as compacted after 8 MiB of events. etcd's buffer has room for all of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_client_gets_a_burst_that_was_compacted() -> Result<()> {
    let member = Member::start(program()).await?;
    let mut writer = member.connect().await?;
    let mut stream = Stream::open(&member.connect().await?, watch("import")).await?;
    ensure!(stream.next().await?.created);
    let mut revision = 0;
    for _ in 0..40 {
        revision = writer.put("import", vec![0; 500_000]).await?.revision;
    }
    writer.kv.compact(CompactionRequest { revision, physical: true }).await?;
    let mut events = 0;
    while events < 40 {
        let response = stream.next().await?;
        ensure!(!response.canceled, "the watch ends after {events} events");
        events += response.events.len();
    }
    Ok(())
}
