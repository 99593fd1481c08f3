//! The operations of the service `Watch`.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use proto::etcdserverpb::{self as pb, WatchCreateRequest as Create, watch_request::RequestUnion};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

use super::{Cost, Operation, Probe, all_keys, key, of_len, operation};
use crate::cases::{create_watch, put_all};

/// The keys of one watch, where a stream has a watch for each group of keys.
const GROUP: u64 = 25;

pub(super) fn operations() -> Vec<Operation> {
    vec![
        operation!("Watch: create N watches", 20_000, Grows, create),
        operation!("Watch: cancel N watches", 20_000, Grows, cancel),
        operation!("Watch: close a stream with N watches", 40_000, Grows, close),
        operation!("Watch: progress of a stream with N watches", 20_000, Stays, progress),
        operation!("Watch: a put beside N watches", 20_000, Stays, put_beside),
        operation!("Watch: a delete of 72 MB beside N watches", 40_000, Stays, delete_beside),
        operation!("Watch: a put for N streams", 100, Grows, fan_out),
        operation!("Watch: a delete of N keys, with prev_kv", 10_000, Grows, large_revision),
        operation!("Watch: a delete for N watches of a stream, with prev_kv", 200, Grows, live_delete),
        operation!("Watch: a delete for N streams of 40 watches, with prev_kv", 20, Grows, many_streams),
        operation!("Watch: a past delete for N watches of a stream", 200, Grows, |p, n| past_delete(
            p, n, false
        )),
        operation!("Watch: the same in fragments", 200, Grows, |p, n| past_delete(p, n, true)),
        operation!("Watch: past puts for N watches of a stream", 200, Grows, |p, n| past_puts(p, n, false)),
        operation!("Watch: the same puts in fragments", 200, Grows, |p, n| past_puts(p, n, true)),
        operation!("Watch: N past revisions", 5_000, Grows, |p, n| history(p, n, n)),
        // A watch reads each revision from its start on.
        operation!("Watch: one of N past revisions", 5_000, Scans, |p, n| history(p, n, 1)),
    ]
}

/// A watch stream.
struct Stream {
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
    /// The number of events that it has received.
    events: u64,
}

impl Stream {
    /// Opens a stream, and waits until these watches are created.
    async fn open(probe: &Probe, watches: impl Iterator<Item = Create>) -> Result<Self> {
        let (requests, receiver) = mpsc::unbounded_channel();
        let mut missing = 0_u64;
        for create in watches {
            requests.send(create_watch(create))?;
            missing += 1;
        }
        let responses = probe.client.watch.clone().watch(UnboundedReceiverStream::new(receiver)).await?;
        let mut stream = Self { requests, responses: responses.into_inner(), events: 0 };
        while missing > 0 {
            let response = stream.next().await?;
            ensure!(!response.canceled, "a watch was refused: {response:?}");
            missing -= u64::from(response.created);
        }
        Ok(stream)
    }

    fn send(&self, request: RequestUnion) -> Result<()> {
        Ok(self.requests.send(pb::WatchRequest { request_union: Some(request) })?)
    }

    async fn next(&mut self) -> Result<pb::WatchResponse> {
        let response = self.responses.message().await?.context("the stream has ended")?;
        self.events += response.events.len() as u64;
        Ok(response)
    }

    /// Waits until the stream has received this many events since its start.
    async fn receive(&mut self, events: u64) -> Result<()> {
        while self.events < events {
            self.next().await?;
        }
        Ok(())
    }
}

/// A watch for each of these keys.
fn of_keys(keys: u64) -> impl Iterator<Item = Create> {
    (0..keys).map(|number| Create { key: key(number), ..Default::default() })
}

/// A watch for each group of keys.
fn of_groups(groups: u64, like: Create) -> impl Iterator<Item = Create> {
    (0..groups).map(move |at| Create {
        key: key(at * GROUP),
        range_end: key((at + 1) * GROUP),
        ..like.clone()
    })
}

async fn create(probe: &Probe, watches: u64) -> Result<Cost> {
    let mut kept = None;
    probe.once(async { Stream::open(probe, of_keys(watches)).await.map(|stream| kept = Some(stream)) }).await
}

async fn cancel(probe: &Probe, watches: u64) -> Result<Cost> {
    let mut stream = Stream::open(probe, of_keys(watches)).await?;
    let cancel = async {
        for watch_id in 0..watches.cast_signed() {
            stream.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }))?;
        }
        for _ in 0..watches {
            stream.next().await?;
        }
        Ok(())
    };
    probe.once(cancel).await
}

async fn close(probe: &Probe, watches: u64) -> Result<Cost> {
    let stream = Stream::open(probe, of_keys(watches)).await?;
    let close = async {
        drop(stream);
        Ok(())
    };
    probe.once(close).await
}

async fn progress(probe: &Probe, watches: u64) -> Result<Cost> {
    let mut stream = Stream::open(probe, of_keys(watches)).await?;
    let ask = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    probe
        .repeated(async |_| {
            stream.send(ask.clone())?;
            stream.next().await
        })
        .await
}

async fn put_beside(probe: &Probe, watches: u64) -> Result<Cost> {
    let _stream = Stream::open(probe, of_groups(watches, Create::default())).await?;
    probe.repeated(async |client| Ok(client.put("other", "v").await?)).await
}

/// The changes of the delete are larger than the memory for changes that wait for their watchers.
async fn delete_beside(probe: &Probe, watches: u64) -> Result<Cost> {
    let mut kv = probe.client.kv.clone();
    for number in 0..360 {
        let key = format!("long/{number:03}{}", "x".repeat(100_000)).into();
        kv.txn(put_all([pb::PutRequest { key, ..of_len(1) }])).await?;
    }
    let _stream = Stream::open(probe, of_keys(watches)).await?;
    let delete = pb::DeleteRangeRequest { key: "long/".into(), range_end: "long0".into(), prev_kv: false };
    probe.once(async { Ok(kv.delete_range(delete).await.map(drop)?) }).await
}

async fn fan_out(probe: &Probe, streams: u64) -> Result<Cost> {
    let mut streams = try_join_all((0..streams).map(|_| Stream::open(probe, of_keys(1)))).await?;
    let put = async |client: &mut tests::Client| {
        client.put(key(0), "v").await?;
        try_join_all(streams.iter_mut().map(Stream::next)).await
    };
    probe.repeated(put).await
}

/// Deletes the keys, and receives their events.
async fn deleted(probe: &Probe, keys: u64, watches: impl Iterator<Item = Create>) -> Result<Cost> {
    probe.fill(0..keys, &of_len(2000)).await?;
    let mut stream = Stream::open(probe, watches).await?;
    probe.once(async { tokio::try_join!(probe.delete_all(false), stream.receive(keys)).map(drop) }).await
}

async fn large_revision(probe: &Probe, keys: u64) -> Result<Cost> {
    let pb::RangeRequest { key, range_end, .. } = all_keys();
    let watch = Create { key, range_end, prev_kv: true, fragment: true, ..Default::default() };
    deleted(probe, keys, [watch].into_iter()).await
}

async fn live_delete(probe: &Probe, watches: u64) -> Result<Cost> {
    deleted(probe, watches * GROUP, of_groups(watches, Create { prev_kv: true, ..Default::default() })).await
}

async fn many_streams(probe: &Probe, streams: u64) -> Result<Cost> {
    const WATCHES: u64 = 40;
    probe.fill(0..streams * WATCHES * GROUP, &of_len(2000)).await?;
    let mut watches = of_groups(streams * WATCHES, Create { prev_kv: true, ..Default::default() });
    let mut open = Vec::new();
    for _ in 0..streams {
        open.push(Stream::open(probe, watches.by_ref().take(WATCHES as usize)).await?);
    }
    let received = try_join_all(open.iter_mut().map(|stream| stream.receive(WATCHES * GROUP)));
    probe.once(async { tokio::try_join!(probe.delete_all(false), received).map(drop) }).await
}

/// Creates watches in the past, and receives their events.
async fn replayed(probe: &Probe, events: u64, watches: impl Iterator<Item = Create>) -> Result<Cost> {
    probe.once(async { Stream::open(probe, watches).await?.receive(events).await }).await
}

async fn past_delete(probe: &Probe, watches: u64, fragment: bool) -> Result<Cost> {
    probe.fill(0..watches * GROUP, &of_len(2000)).await?;
    let like =
        Create { start_revision: probe.revision().await? + 1, prev_kv: true, fragment, ..Default::default() };
    probe.delete_all(false).await?;
    probe.client.put("other", "v").await?;
    replayed(probe, watches * GROUP, of_groups(watches, like)).await
}

async fn past_puts(probe: &Probe, watches: u64, fragment: bool) -> Result<Cost> {
    probe.fill(0..watches * GROUP, &of_len(2000)).await?;
    let like = Create { start_revision: 1, fragment, ..Default::default() };
    replayed(probe, watches * GROUP, of_groups(watches, like)).await
}

/// One watch for the keys of the last `watched` revisions reads the whole history.
async fn history(probe: &Probe, revisions: u64, watched: u64) -> Result<Cost> {
    probe.write_history(revisions, key).await?;
    let watch = Create {
        key: key(revisions - watched),
        range_end: key(revisions),
        start_revision: 1,
        ..Default::default()
    };
    probe
        .repeated(async |_| Stream::open(probe, [watch.clone()].into_iter()).await?.receive(watched).await)
        .await
}
