//! The benchmark cases, and the data that they need.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::watch_client::WatchClient;
use rand::RngExt;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::load::{Seen, closed_loop};

/// A benchmark case. One turn sends its requests over some connections to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Case {
    /// Puts of 256-byte values under 64-byte keys by this many clients.
    Put(usize),
    /// Puts of 12,000 random bytes by 100 clients.
    LargePut,
    /// Reads of single keys by 100 clients.
    Range {
        /// Whether the reads are serializable, and so need no read index.
        serializable: bool,
    },
    /// The first 1,000 of the loaded keys.
    List,
    /// All loaded keys in one response.
    ListAll,
    /// All loaded keys by `RangeStream`.
    StreamAll,
    /// Counts all loaded keys.
    Count,
    /// The transaction with which a kube-apiserver writes: it compares the mod revision, and then puts, or else gets.
    Txn,
    /// Transactions of ten puts of 256 bytes, by 100 clients.
    TenPuts,
    /// 100 clients list 1,000 keys, and then put one. Only the latencies of the puts count.
    Mixed,
    /// Keep-alives on 100 streams.
    KeepAlive,
    /// The time from a put until the watcher of the key gets the event.
    WatchLatency,
    /// Puts to a key with 100 watchers. Each event that a watcher gets counts as a request.
    WatchFanOut,
}

/// The data for the cases that read: keys with the prefix `loaded/`.
#[derive(Debug, Clone, Copy)]
pub struct Data {
    /// The number of keys.
    pub keys: u64,
    /// Bytes of each value.
    pub value: usize,
    /// Whether the keys are written in random order. Otherwise they are written in their own order.
    pub shuffled: bool,
}

impl Data {
    /// The number in the key that is written at this place. Each number appears once.
    pub(crate) fn number(self, at: u64) -> u64 {
        // A prime, so it shares no factor with the number of keys.
        if self.shuffled { at * 1_000_000_007 % self.keys } else { at }
    }
}

/// The beginning of the keys that [`load`] writes.
pub(crate) const PREFIX: &str = "loaded/";
/// The beginning of the keys that [`puts`] writes.
const PUT_PREFIX: &str = "put/";
/// The puts in a transaction that loads data. etcd allows 128 operations.
pub(crate) const TXN_PUTS: u64 = 80;

impl Case {
    /// The name in the table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put(1) => "put, 1 client",
            Self::Put(100) => "put, 100 clients",
            Self::Put(_) => "put, 1,000 clients",
            Self::Range { serializable: false } => "range, linearizable",
            Self::Range { serializable: true } => "range, serializable",
            Self::LargePut => "put of 12 KB",
            Self::List => "list 1,000",
            Self::ListAll => "list all",
            Self::StreamAll => "stream all",
            Self::Count => "count",
            Self::Txn => "txn",
            Self::TenPuts => "ten puts at once",
            Self::Mixed => "puts between lists",
            Self::KeepAlive => "keep-alive",
            Self::WatchLatency => "watch latency",
            Self::WatchFanOut => "watch fan-out 1:100",
        }
    }

    /// The number of requests in a turn, multiplied by `scale`.
    fn requests(self, scale: f64) -> u64 {
        let requests = match self {
            Self::Put(1) | Self::WatchLatency => 3_000.0,
            Self::Put(..100) => 15_000.0,
            Self::Put(_) | Self::Txn => 60_000.0,
            Self::Range { .. } | Self::KeepAlive => 80_000.0,
            Self::LargePut | Self::TenPuts => 20_000.0,
            Self::List => 1_000.0,
            Self::Mixed => 2_000.0,
            Self::ListAll | Self::StreamAll => 3.0,
            Self::Count => 200.0,
            Self::WatchFanOut => 3_000.0,
        };
        (requests * scale).max(1.0) as u64
    }

    /// Runs one turn.
    ///
    /// # Errors
    /// When a request fails or a response is wrong: a figure from wrong responses means nothing.
    pub async fn run(self, channels: &[Channel], data: Data, scale: f64) -> Result<Seen> {
        let requests = self.requests(scale);
        let client = clients_of(channels);
        match self {
            Self::Put(clients) => puts(clients, requests, client).await,
            Self::LargePut => puts_of(12_000, 100, requests, client).await,
            Self::Range { serializable } => reads(100, requests, client, data, serializable).await,
            Self::List => ranges(8, requests, client, all(1000), data.keys.min(1000)).await,
            Self::ListAll => ranges(1, requests, client, all(0), data.keys).await,
            Self::Count => {
                let request = pb::RangeRequest { count_only: true, ..all(0) };
                closed_loop(1, requests, move |at, _| {
                    let mut client = client(at);
                    let request = request.clone();
                    async move {
                        let count = client.range(request).await?.into_inner().count;
                        ensure!(count as u64 == data.keys, "{count} keys counted, {} loaded", data.keys);
                        Ok(())
                    }
                })
                .await
            }
            Self::StreamAll => {
                closed_loop(1, requests, move |at, _| {
                    let mut client = client(at);
                    async move {
                        let mut rows = 0;
                        let mut stream = client.range_stream(all(0)).await?.into_inner();
                        while let Some(part) = stream.message().await? {
                            rows += part.range_response.map_or(0, |range| range.kvs.len() as u64);
                        }
                        ensure!(rows == data.keys, "{rows} rows streamed, {} loaded", data.keys);
                        Ok(())
                    }
                })
                .await
            }
            Self::Txn => {
                closed_loop(100, requests, move |at, number| {
                    let mut client = client(at);
                    async move {
                        let key = format!("txn/{:x}/{number}", rand::random::<u64>());
                        client.txn(update(key, 0, 256)).await?;
                        Ok(())
                    }
                })
                .await
            }
            Self::TenPuts => {
                closed_loop(100, requests, move |at, _| {
                    let mut client = client(at);
                    let txn = put_all([256; 10].map(random_put));
                    async move { Ok(client.txn(txn).await.map(drop)?) }
                })
                .await
            }
            Self::Mixed => mixed(requests, client, data).await,
            Self::KeepAlive => keep_alive(channels, requests).await,
            Self::WatchLatency => watch_latency(channels, requests).await,
            Self::WatchFanOut => watch_fan_out(channels, 100, requests).await,
        }
    }
}

/// Loads the data for the cases that read.
///
/// # Errors
/// When a put fails.
pub async fn load(channels: &[Channel], data: Data) -> Result<()> {
    load_part(channels, data, 0..data.keys).await
}

/// Loads the keys at these places of the order in which [`load`] writes them.
pub(crate) async fn load_part(channels: &[Channel], data: Data, places: Range<u64>) -> Result<()> {
    let client = clients_of(channels);
    closed_loop(32, (places.end - places.start).div_ceil(TXN_PUTS), move |at, batch| {
        let mut client = client(at);
        let first = places.start + batch * TXN_PUTS;
        let puts = (first..places.end.min(first + TXN_PUTS)).map(move |place| pb::PutRequest {
            key: loaded_key(data.number(place)).into(),
            value: value(data.value),
            ..Default::default()
        });
        async move { Ok(client.txn(put_all(puts)).await.map(drop)?) }
    })
    .await?;
    Ok(())
}

/// A transaction with these puts.
pub(crate) fn put_all(puts: impl IntoIterator<Item = pb::PutRequest>) -> pb::TxnRequest {
    let op = |put| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
    pb::TxnRequest { success: puts.into_iter().map(op).collect(), ..Default::default() }
}

/// Clients of these connections, which take turns.
pub(crate) fn clients_of(
    channels: &[Channel],
) -> impl Fn(usize) -> KvClient<Channel> + Send + Sync + 'static + use<> {
    let client = |channel: &Channel| KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let clients: Vec<_> = channels.iter().map(client).collect();
    move |at| clients[at % clients.len()].clone()
}

/// Puts of 256-byte values under 64-byte keys.
pub(crate) async fn puts(
    clients: usize,
    requests: u64,
    client: impl Fn(usize) -> KvClient<Channel> + Send + Sync + 'static,
) -> Result<Seen> {
    puts_of(256, clients, requests, client).await
}

async fn puts_of(
    bytes: usize,
    clients: usize,
    requests: u64,
    client: impl Fn(usize) -> KvClient<Channel> + Send + Sync + 'static,
) -> Result<Seen> {
    closed_loop(clients, requests, move |at, _| {
        let mut client = client(at);
        let request = random_put(bytes);
        async move {
            client.put(request).await?;
            Ok(())
        }
    })
    .await
}

fn random_put(bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: random_key(), value: value(bytes), ..Default::default() }
}

async fn mixed(
    requests: u64,
    client: impl Fn(usize) -> KvClient<Channel> + Send + Sync + 'static,
    data: Data,
) -> Result<Seen> {
    let start = Instant::now();
    let (sender, latencies) = std::sync::mpsc::channel();
    closed_loop(100, requests, move |at, _| {
        let mut client = client(at);
        let sender = sender.clone();
        async move {
            let rows = client.range(all(1000)).await?.into_inner().kvs.len() as u64;
            ensure!(rows == data.keys.min(1000), "{rows} rows listed");
            let began = Instant::now();
            client.put(random_put(256)).await?;
            Ok(sender.send(micros(began))?)
        }
    })
    .await?;
    Ok(Seen::of(latencies.try_iter().collect(), start.elapsed()))
}

/// Reads of single keys that [`load`] wrote.
async fn reads(
    clients: usize,
    requests: u64,
    client: impl Fn(usize) -> KvClient<Channel> + Send + Sync + 'static,
    data: Data,
    serializable: bool,
) -> Result<Seen> {
    closed_loop(clients, requests, move |at, _| {
        let key = loaded_key(rand::rng().random_range(0..data.keys)).into();
        let range = pb::RangeRequest { key, serializable, ..Default::default() };
        let mut client = client(at);
        async move {
            ensure!(client.range(range).await?.into_inner().kvs.len() == 1, "the key is gone");
            Ok(())
        }
    })
    .await
}

async fn ranges(
    clients: usize,
    requests: u64,
    client: impl Fn(usize) -> KvClient<Channel> + Send + Sync + 'static,
    request: pb::RangeRequest,
    rows: u64,
) -> Result<Seen> {
    closed_loop(clients, requests, move |at, _| {
        let mut client = client(at);
        let request = request.clone();
        async move {
            let found = client.range(request).await?.into_inner().kvs.len() as u64;
            ensure!(found == rows, "{found} rows instead of {rows}");
            Ok(())
        }
    })
    .await
}

async fn keep_alive(channels: &[Channel], requests: u64) -> Result<Seen> {
    const STREAMS: u64 = 100;
    let start = Instant::now();
    let each = requests / STREAMS;
    let streams = (0..STREAMS).map(|at| {
        let mut client = LeaseClient::new(channels[at as usize % channels.len()].clone());
        async move {
            let grant = pb::LeaseGrantRequest { ttl: 3600, id: 0 };
            let id = client.lease_grant(grant).await?.into_inner().id;
            let (send, receive) = mpsc::channel(1);
            send.send(pb::LeaseKeepAliveRequest { id }).await?;
            let mut answers = client.lease_keep_alive(ReceiverStream::new(receive)).await?.into_inner();
            let mut latencies = Vec::with_capacity(each as usize);
            let mut sent = Instant::now();
            for _ in 0..each {
                let answer = answers.message().await?.context("the stream ended")?;
                ensure!(answer.ttl == 3600, "the lease is gone");
                latencies.push(micros(sent));
                sent = Instant::now();
                send.send(pb::LeaseKeepAliveRequest { id }).await?;
            }
            Ok::<_, anyhow::Error>(latencies)
        }
    });
    Ok(Seen::of(try_join_all(streams).await?.concat(), start.elapsed()))
}

async fn watch_latency(channels: &[Channel], requests: u64) -> Result<Seen> {
    let key = random_key();
    let mut events = watch(&channels[0], key.clone()).await?;
    let mut client = KvClient::new(channels[channels.len() - 1].clone());
    let start = Instant::now();
    let mut latencies = Vec::new();
    for _ in 0..requests {
        let sent = Instant::now();
        let put = pb::PutRequest { key: key.clone(), value: value(256), ..Default::default() };
        let (put, event) = tokio::join!(client.put(put), events.next());
        put?;
        event.context("the watch ended")??;
        latencies.push(micros(sent));
    }
    Ok(Seen::of(latencies, start.elapsed()))
}

async fn watch_fan_out(channels: &[Channel], watchers: usize, requests: u64) -> Result<Seen> {
    let key = random_key();
    let delivered = Arc::new(AtomicU64::new(0));
    let puts = requests;
    let mut tasks = Vec::with_capacity(watchers);
    for at in 0..watchers {
        let mut events = watch(&channels[at % channels.len()], key.clone()).await?;
        let delivered = delivered.clone();
        tasks.push(tokio::spawn(async move {
            let mut left = puts;
            while left > 0 {
                let response = events.next().await.context("the watch ended")??;
                left = left.saturating_sub(response.events.len() as u64);
                delivered.fetch_add(response.events.len() as u64, Ordering::Relaxed);
            }
            Ok::<_, anyhow::Error>(())
        }));
    }
    let start = Instant::now();
    let kv = KvClient::new(channels[0].clone());
    let writers = closed_loop(8, puts, move |_, _| {
        let mut client = kv.clone();
        let key = key.clone();
        async move {
            client.put(pb::PutRequest { key, value: value(256), ..Default::default() }).await?;
            Ok(())
        }
    });
    let mut seen = writers.await?;
    for task in tasks {
        tokio::time::timeout(Duration::from_secs(60), task).await.context("events are missing")???;
    }
    seen.requests = delivered.load(Ordering::Relaxed);
    seen.wall = start.elapsed();
    Ok(seen)
}

pub(crate) async fn watch(
    channel: &Channel,
    key: bytes::Bytes,
) -> Result<tonic::Streaming<pb::WatchResponse>> {
    // The server continues a watch stream after the client has closed its side.
    let requests = tokio_stream::once(create_watch(pb::WatchCreateRequest { key, ..Default::default() }));
    let mut events = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
    ensure!(events.message().await?.is_some_and(|first| first.created), "the watch was not created");
    Ok(events)
}

pub(crate) fn create_watch(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

/// The transaction with which a kube-apiserver updates a key that has this revision. Revision 0 creates the key.
fn update(key: String, revision: i64, value_bytes: usize) -> pb::TxnRequest {
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Equal as i32,
        target: pb::compare::CompareTarget::Mod as i32,
        key: key.clone().into(),
        target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let put = pb::PutRequest { key: key.clone().into(), value: value(value_bytes), ..Default::default() };
    let get = pb::RangeRequest { key: key.into(), ..Default::default() };
    let op = |request| vec![pb::RequestOp { request: Some(request) }];
    pb::TxnRequest {
        compare: vec![compare],
        success: op(pb::request_op::Request::RequestPut(put)),
        failure: op(pb::request_op::Request::RequestRange(get)),
    }
}

/// Lists the keys that [`load`] wrote. 0: no limit.
pub(crate) fn all(limit: i64) -> pb::RangeRequest {
    let end = PREFIX.replace('/', "0");
    pb::RangeRequest { key: PREFIX.into(), range_end: end.into(), limit, ..Default::default() }
}

pub(crate) fn loaded_key(number: u64) -> String {
    format!("{PREFIX}{number:057}")
}

fn random_key() -> bytes::Bytes {
    format!("{PUT_PREFIX}{:060x}", rand::random::<u128>()).into()
}

pub(crate) fn value(len: usize) -> bytes::Bytes {
    let mut value = vec![0; len];
    rand::rng().fill(&mut value[..]);
    value.into()
}

fn micros(since: Instant) -> u32 {
    u32::try_from(since.elapsed().as_micros()).unwrap_or(u32::MAX)
}
