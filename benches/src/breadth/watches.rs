//! The operations of the service `Watch`.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{self as pb, WatchCreateRequest as Create, watch_request::RequestUnion};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

use super::check::expect;
use super::operation::Interface::GrpcProxy;
use super::operation::{Operation, operation};
use super::probe::{Cost, Probe, all_keys};
use crate::cases::{create_watch, put_all};

/// The keys of one watch, where a stream has a watch for each group of keys.
const GROUP: u64 = 25;

/// The watches of a stream that catch up on the same history.
const CATCHING_UP: u64 = 60;

pub(super) fn operations() -> Vec<Operation> {
    vec![
        operation!("Watch: create N watches", 2_000, Grows, create),
        operation!("Watch: cancel N watches", 2_000, Grows, cancel),
        operation!("Watch: close a stream with N watches", 4_000, Grows, close),
        operation!("Watch: progress of a stream with N watches", 2_000, Stays, progress),
        operation!("Watch: a put beside N watches", 2_000, Stays, put_beside),
        operation!("Watch: a delete of 72 MB beside N watches", 4_000, Stays, delete_beside),
        operation!("Watch: a put for N streams", 10, Grows, fan_out).also_through_proxies().large_values(10),
        operation!("Watch: a delete of N keys, with prev_kv", 1_000, Grows, large_revision),
        operation!("Watch: a delete for N watches of a stream, with prev_kv", 20, Grows, live_delete),
        operation!("Watch: a delete for N streams of 40 watches, with prev_kv", 2, Grows, many_streams),
        operation!("Watch: a past delete for N watches of a stream", 20, Grows, |p, n| past_delete(
            p, n, false
        )),
        operation!("Watch: a past delete for N watches of a stream, in fragments", 20, Grows, |p, n| {
            past_delete(p, n, true)
        }),
        operation!("Watch: past puts for N watches of a stream", 20, Grows, |p, n| past_puts(p, n, false)),
        operation!("Watch: past puts for N watches of a stream, in fragments", 20, Grows, |p, n| past_puts(
            p, n, true
        )),
        operation!("Watch: N past revisions", 500, Grows, |p, n| history(p, n, n))
            .large_values(200)
            .also_through(GrpcProxy),
        operation!("Watch: 60 watches catch up on N revisions", 100, Grows, |p, n| catch_up(
            p,
            n,
            Create::default()
        ))
        .large_values(20),
        operation!("Watch: 60 watches with a filter catch up on N revisions", 100, Grows, |p, n| catch_up(
            p,
            n,
            only_puts()
        ))
        .large_values(20),
        operation!("Watch: 60 watches with fragments catch up on N revisions", 100, Grows, |p, n| {
            catch_up(p, n, Create { fragment: true, ..Default::default() })
        }),
        operation!("Watch: 60 watches for deletes catch up on N puts", 500, Scans, only_deletes)
            .large_values(100),
        // A watch reads each revision from its start on.
        operation!("Watch: one of N past revisions", 500, Scans, |p, n| history(p, n, 1)),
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
            let response = self.next().await?;
            ensure!(!response.canceled, "a watch was canceled: {response:?}");
        }
        expect("events", self.events, events)
    }
}

/// Puts this many keys with values of 2,000 bytes, as Kubernetes' objects have.
async fn fill(probe: &Probe, keys: u64) -> Result<()> {
    let put = |number| pb::PutRequest { value: probe.draw.value_of_len(number, 2000), ..probe.put(number) };
    probe.fill_with(0..keys, put).await
}

/// A watch for each of these keys.
fn of_keys(probe: &Probe, keys: u64) -> impl Iterator<Item = Create> {
    (0..keys).map(|number| Create { key: probe.key(number), ..Default::default() })
}

/// A watch for each group of keys.
fn of_groups(probe: &Probe, groups: u64, like: Create) -> impl Iterator<Item = Create> {
    (0..groups).map(move |at| Create {
        key: probe.key(at * GROUP),
        range_end: probe.key((at + 1) * GROUP),
        ..like.clone()
    })
}

async fn create(probe: &Probe, watches: u64) -> Result<Cost> {
    let mut kept = None;
    probe
        .once(async { Stream::open(probe, of_keys(probe, watches)).await.map(|stream| kept = Some(stream)) })
        .await
}

async fn cancel(probe: &Probe, watches: u64) -> Result<Cost> {
    let mut stream = Stream::open(probe, of_keys(probe, watches)).await?;
    let cancel = async {
        for watch_id in 0..watches.cast_signed() {
            stream.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }))?;
        }
        for _ in 0..watches {
            ensure!(stream.next().await?.canceled, "a watch was not canceled");
        }
        Ok(())
    };
    probe.once(cancel).await
}

async fn close(probe: &Probe, watches: u64) -> Result<Cost> {
    let stream = Stream::open(probe, of_keys(probe, watches)).await?;
    let close = async {
        drop(stream);
        Ok(())
    };
    let cost = probe.once(close).await?;
    expect("watchers", probe.member.metric("etcd_debugging_mvcc_watcher_total")? as u64, 0)?;
    Ok(cost)
}

async fn progress(probe: &Probe, watches: u64) -> Result<Cost> {
    let mut stream = Stream::open(probe, of_keys(probe, watches)).await?;
    let ask = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    probe
        .repeated(async |_| {
            stream.send(ask.clone())?;
            let response = stream.next().await?;
            ensure!(response.watch_id == -1, "no progress notification: {response:?}");
            Ok(())
        })
        .await
}

async fn put_beside(probe: &Probe, watches: u64) -> Result<Cost> {
    let _stream = Stream::open(probe, of_groups(probe, watches, Create::default())).await?;
    let cost = probe.repeated(async |client| Ok(client.put("other", "v").await.map(drop)?)).await?;
    let last = probe.client.get("other").await?.context("the key is missing")?;
    ensure!(last.version >= cost.calls.into(), "a put has made no version");
    Ok(cost)
}

/// The changes of the delete are larger than the memory for changes that wait for their watchers.
async fn delete_beside(probe: &Probe, watches: u64) -> Result<Cost> {
    let mut kv = probe.client.kv.clone();
    for number in 0..360 {
        let key = format!("long/{number:03}{}", "x".repeat(100_000)).into();
        kv.txn(put_all([pb::PutRequest { key, ..Default::default() }])).await?;
    }
    let _stream = Stream::open(probe, of_keys(probe, watches)).await?;
    let delete = pb::DeleteRangeRequest { key: "long/".into(), range_end: "long0".into(), prev_kv: false };
    probe.once(async { expect("deleted keys", kv.delete_range(delete).await?.get_ref().deleted, 360) }).await
}

async fn fan_out(probe: &Probe, streams: u64) -> Result<Cost> {
    let mut streams = try_join_all((0..streams).map(|_| Stream::open(probe, of_keys(probe, 1)))).await?;
    let mut puts = 0;
    let put = async |client: &mut tests::Client| {
        client.kv.put(probe.put(0)).await?;
        puts += 1;
        try_join_all(streams.iter_mut().map(|stream| stream.receive(puts))).await.map(drop)
    };
    probe.repeated(put).await
}

/// Deletes the keys, and receives their events.
async fn deleted(probe: &Probe, keys: u64, watches: impl Iterator<Item = Create>) -> Result<Cost> {
    fill(probe, keys).await?;
    let mut stream = Stream::open(probe, watches).await?;
    probe
        .once(async { tokio::try_join!(probe.delete_all(keys, false), stream.receive(keys)).map(drop) })
        .await
}

async fn large_revision(probe: &Probe, keys: u64) -> Result<Cost> {
    let pb::RangeRequest { key, range_end, .. } = all_keys();
    let watch = Create { key, range_end, prev_kv: true, fragment: true, ..Default::default() };
    deleted(probe, keys, [watch].into_iter()).await
}

async fn live_delete(probe: &Probe, watches: u64) -> Result<Cost> {
    deleted(probe, watches * GROUP, of_groups(probe, watches, Create { prev_kv: true, ..Default::default() }))
        .await
}

async fn many_streams(probe: &Probe, streams: u64) -> Result<Cost> {
    const WATCHES: u64 = 40;
    let keys = streams * WATCHES * GROUP;
    fill(probe, keys).await?;
    let mut watches = of_groups(probe, streams * WATCHES, Create { prev_kv: true, ..Default::default() });
    let mut open = Vec::new();
    for _ in 0..streams {
        open.push(Stream::open(probe, watches.by_ref().take(WATCHES as usize)).await?);
    }
    let received = try_join_all(open.iter_mut().map(|stream| stream.receive(WATCHES * GROUP)));
    probe.once(async { tokio::try_join!(probe.delete_all(keys, false), received).map(drop) }).await
}

/// Creates watches in the past, and receives their events.
async fn replayed(probe: &Probe, events: u64, watches: impl Iterator<Item = Create>) -> Result<Cost> {
    probe.once(async { Stream::open(probe, watches).await?.receive(events).await }).await
}

async fn past_delete(probe: &Probe, watches: u64, fragment: bool) -> Result<Cost> {
    fill(probe, watches * GROUP).await?;
    let like =
        Create { start_revision: probe.revision().await? + 1, prev_kv: true, fragment, ..Default::default() };
    probe.delete_all(watches * GROUP, false).await?;
    probe.client.put("other", "v").await?;
    replayed(probe, watches * GROUP, of_groups(probe, watches, like)).await
}

async fn past_puts(probe: &Probe, watches: u64, fragment: bool) -> Result<Cost> {
    fill(probe, watches * GROUP).await?;
    let like = Create { start_revision: 1, fragment, ..Default::default() };
    replayed(probe, watches * GROUP, of_groups(probe, watches, like)).await
}

fn only_puts() -> Create {
    Create { filters: vec![FilterType::Nodelete.into()], ..Default::default() }
}

/// Watches of one stream read the same history.
async fn catch_up(probe: &Probe, revisions: u64, like: Create) -> Result<Cost> {
    probe.write_history(revisions, |number| number).await?;
    replayed(probe, CATCHING_UP * revisions, of_history(like)).await
}

/// The filter of these watches removes all events but the last one.
async fn only_deletes(probe: &Probe, puts: u64) -> Result<Cost> {
    probe.write_history(puts, |_| 0).await?;
    probe.delete_all(1, false).await?;
    let like = Create { filters: vec![FilterType::Noput.into()], ..Default::default() };
    replayed(probe, CATCHING_UP, of_history(like)).await
}

/// Equal watches for the whole history of all keys.
fn of_history(like: Create) -> impl Iterator<Item = Create> {
    let pb::RangeRequest { key, range_end, .. } = all_keys();
    std::iter::repeat_n(Create { key, range_end, start_revision: 1, ..like }, CATCHING_UP as usize)
}

/// One watch for the keys of the last `watched` revisions reads the whole history.
async fn history(probe: &Probe, revisions: u64, watched: u64) -> Result<Cost> {
    probe.write_history(revisions, |number| number).await?;
    let watch = Create {
        key: probe.key(revisions - watched),
        range_end: probe.key(revisions),
        start_revision: 1,
        ..Default::default()
    };
    probe
        .repeated(async |_| Stream::open(probe, [watch.clone()].into_iter()).await?.receive(watched).await)
        .await
}
