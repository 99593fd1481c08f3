//! The memory for requests (`--request-memory`): one client must not take what others need.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, RangeRequest, WatchCancelRequest, WatchCreateRequest,
    WatchRequest,
};
use tests::{Member, Options, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::{program, raw};

const RANGE: &str = "/etcdserverpb.KV/Range";
const WAITING: &str = r#"quorate_requests_waiting{Class="read"}"#;
const PATIENCE: Duration = Duration::from_secs(60);
/// With this flag, one connection gets the memory for two long lists.
const SMALL_MEMORY: &str = "--request-memory=16777216";

/// Starts a member with little memory. Returns also a request whose response is longer than all buffers.
async fn start_with_long_list() -> Result<(Member, RangeRequest)> {
    let member = Member::start_with(Options::new(program()).arg(SMALL_MEMORY)).await?;
    let client = member.connect().await?;
    for at in 0..12 {
        client.put(format!("big/{at}"), vec![b'x'; 1 << 20]).await?;
    }
    Ok((member, RangeRequest { key: "big/".into(), range_end: "big0".into(), ..RangeRequest::default() }))
}

/// Waits until the value of a metric has this property.
pub async fn await_metric(member: &Member, name: &str, holds: fn(f64) -> bool) -> Result<()> {
    eventually(name, || async {
        let value = member.metric(name)?;
        ensure!(holds(value), "it is {value}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_greedy_client_does_not_stop_others() -> Result<()> {
    let (member, all) = start_with_long_list().await?;
    let client = member.connect().await?;
    let greedy = raw::Connection::open(&member.client_url()).await?;
    let lists = (0..100).map(|_| {
        let greedy = greedy.clone();
        let all = all.clone();
        tokio::spawn(async move { greedy.begin(RANGE, &all, &[]).await })
    });
    let unread: Vec<_> = lists.collect();
    await_metric(&member, WAITING, |waiting| waiting > 50.0).await?;
    for at in 0..100 {
        client.put(format!("small/{at}"), "value").await?;
    }
    ensure!(client.list("small/").await?.kvs.len() == 100);
    ensure!(client.list("big/").await?.kvs.len() == 12, "another client also gets its long lists");
    let troubles = || async {
        let troubles = crate::doctor::examine(&member.client_url(), &[])?.troubles()?;
        ensure!(troubles == ["warning request-memory m"], "{troubles:?}");
        Ok(())
    };
    eventually("the doctor reports the requests", troubles).await?;
    unread.iter().for_each(tokio::task::JoinHandle::abort);
    drop((unread, greedy));
    await_metric(&member, WAITING, |waiting| waiting == 0.0).await?;
    await_metric(&member, r#"quorate_request_memory_in_bytes{Class="read"}"#, |bytes| bytes == 0.0).await
}

/// The requests need ten times the memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_reads_is_never_refused() -> Result<()> {
    let (member, _) = start_with_long_list().await?;
    let client = member.connect().await?;
    let requests = (0..160).map(|at| {
        let client = client.clone();
        tokio::spawn(async move {
            match at % 4 {
                0 => client.get("big/0").await.map(drop),
                _ => client.put("k", vec![b'x'; 1_000_000]).await.map(drop),
            }
        })
    });
    for request in requests.collect::<Vec<_>>() {
        request.await??;
    }
    Ok(())
}

/// Regression test: a few clients that read nothing stopped the long reads of all others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_read_nothing_lose_their_memory_to_others() -> Result<()> {
    for uses_json in [false, true] {
        let (member, all) = start_with_long_list().await?;
        let mut streams = Vec::new();
        let mut sockets = Vec::new();
        for _ in 0..8 {
            if uses_json {
                let body = r#"{"key":"YmlnLw==","range_end":"YmlnMA=="}"#;
                let mut socket = TcpStream::connect(("127.0.0.1", member.client_port())).await?;
                let request = format!(
                    "POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                );
                socket.write_all(request.as_bytes()).await?;
                timeout(PATIENCE, socket.read_u8()).await.context("no response begins")??;
                sockets.push(socket);
            } else {
                let url = member.client_url();
                streams.push(
                    timeout(PATIENCE, raw::begin(&url, RANGE, &all, &[]))
                        .await
                        .context("no response begins")??,
                );
            }
        }
        await_metric(&member, "quorate_stalled_streams_reset_total", |streams| streams >= 1.0).await?;
        ensure!(member.connect().await?.list("big/").await?.kvs.len() == 12);
        let names_client =
            |line: &str| line.contains("reset a stalled stream") && line.contains("127.0.0.1:");
        eventually("the log names the client", || async {
            member.log().lines().any(names_client).then_some(()).context("no such line")
        })
        .await?;
        if !uses_json {
            // Each connection checks its own streams, so any one that has stalled long enough may be the first.
            let mut resets = 0;
            for stream in streams {
                resets += usize::from(stream.finish().await.is_err());
            }
            ensure!(resets > 0, "no client noticed a reset");
        }
    }
    Ok(())
}

/// Regression test: the unread responses of watches did not count as long responses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_streams_that_read_nothing_lose_their_memory() -> Result<()> {
    let (member, all) = start_with_long_list().await?;
    let create = WatchCreateRequest {
        key: all.key,
        range_end: all.range_end,
        start_revision: 1,
        ..Default::default()
    };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut unread = Vec::new();
    for _ in 0..20 {
        unread.push(raw::begin(&member.client_url(), "/etcdserverpb.Watch/Watch", &create, &[]).await?);
    }
    let mut honest = member.connect().await?.watch.watch(tokio_stream::once(create)).await?.into_inner();
    // In the worst order, each of the others holds the memory for five seconds before the honest client gets it.
    let patience = PATIENCE + 20 * Duration::from_secs(5);
    let mut events = 0;
    while events < 12 {
        events += timeout(patience, honest.message()).await??.context("the stream has ended")?.events.len();
    }
    await_metric(&member, "quorate_stalled_streams_reset_total", |streams| streams >= 1.0).await
}

/// Regression test: each stream took memory for a usual chunk, and then read a much longer one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_chunks_of_range_streams_wait_for_their_memory() -> Result<()> {
    let member = Member::start_with(Options::new(program()).arg("--request-memory=134217728")).await?;
    let client = member.connect().await?;
    // The chunks have 10, 20, 40 and 80 keys. The fifth one has the long values.
    for at in 0..160 {
        client.put(format!("k/{at:03}"), vec![0; if at < 150 { 0 } else { 1 << 20 }]).await?;
    }
    let all = RangeRequest { key: "k/".into(), range_end: "k0".into(), ..RangeRequest::default() };
    let greedy = raw::Connection::open(&member.client_url()).await?;
    let mut unread = JoinSet::new();
    for _ in 0..30 {
        let greedy = greedy.clone();
        let all = all.clone();
        unread.spawn(async move { greedy.begin("/etcdserverpb.KV/RangeStream", &all, &[]).await });
    }
    await_metric(&member, WAITING, |waiting| waiting > 20.0).await?;
    await_metric(&member, r#"quorate_request_memory_in_bytes{Class="read"}"#, |bytes| bytes < 50e6).await
}

/// Regression test: long messages waited for memory, and filled the window of their connection. So none of them
/// arrived, and the leases of the connection expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_puts_do_not_stop_their_connection() -> Result<()> {
    let member = Member::start_with(Options::new(program()).arg("--request-memory=1048576")).await?;
    let client = member.connect().await?;
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let id = client.lease.clone().lease_grant(grant).await?.into_inner().id;
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
    sender.send(LeaseKeepAliveRequest { id }).await?;
    let mut renewed = client.lease.clone().lease_keep_alive(requests).await?.into_inner();
    let puts = (0..24).map(|at| {
        let client = client.clone();
        tokio::spawn(async move { client.put(format!("k{at}"), vec![b'x'; 1_400_000]).await })
    });
    for put in puts.collect::<Vec<_>>() {
        ensure!(renewed.message().await?.is_some_and(|renewed| renewed.ttl == 60));
        put.await??;
        sender.send(LeaseKeepAliveRequest { id }).await?;
    }
    Ok(())
}

/// Regression test: one client could create watches until the member had no memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_beyond_the_memory_are_refused_until_one_ends() -> Result<()> {
    let member = Member::start_with(Options::new(program()).arg("--request-memory=1048576")).await?;
    let request = |union| WatchRequest { request_union: Some(union) };
    let create = WatchCreateRequest { key: vec![b'k'; 1_000_000].into(), ..Default::default() };
    let create = request(RequestUnion::CreateRequest(create));
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
    // The headers of the stream come with the response to its first request.
    sender.send(create.clone()).await?;
    let mut responses = member.connect().await?.watch.watch(requests).await?.into_inner();
    ensure!(responses.message().await?.is_some_and(|response| !response.canceled));
    let mut ask = async |request| {
        sender.send(request).await?;
        responses.message().await?.context("the stream has ended")
    };
    for _ in 1..29 {
        ensure!(!ask(create.clone()).await?.canceled, "one connection gets seven eighths of 32 MiB");
    }
    let refused = ask(create.clone()).await?;
    ensure!(
        refused.canceled && refused.cancel_reason.ends_with("etcdserver: too many requests"),
        "{refused:?}"
    );

    let mut other =
        member.connect().await?.watch.watch(tokio_stream::once(create.clone())).await?.into_inner();
    ensure!(
        other.message().await?.is_some_and(|response| !response.canceled),
        "another connection gets its watch"
    );
    drop(other);
    await_metric(&member, r#"quorate_request_memory_in_bytes{Class="watch"}"#, |bytes| bytes < 29.5e6)
        .await?;
    ask(request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 3 }))).await?;
    ensure!(!ask(create.clone()).await?.canceled, "the memory of the cancelled watch is free");
    ensure!(ask(create).await?.canceled);
    Ok(())
}

/// Regression test: each slow request had a line in the log, and the line did not show the stages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_requests_are_explained_once_in_a_second() -> Result<()> {
    let member =
        Member::start_with(Options::new(program()).arg("--warning-unary-request-duration=1us")).await?;
    let client = member.connect().await?;
    let began = std::time::Instant::now();
    for at in 0..100 {
        client.put(format!("k/{at}"), vec![b'x'; 20_000]).await?;
    }
    let lines_max = began.elapsed().as_secs() as usize + 1;
    client.list("k/").await?;
    let lines = |method: &str| -> Vec<serde_json::Value> {
        let log = member.log();
        let lines = log.lines().filter(|line| line.contains("request stats") && line.contains(method));
        lines.filter_map(|line| serde_json::from_str(line).ok()).collect()
    };
    let list = eventually("a line for the list", || async { lines(RANGE).pop().context("no line") }).await?;
    let puts = lines("KV/Put");
    ensure!((1..=lines_max).contains(&puts.len()), "{puts:?}");
    let zero = &list["consensus"];
    ensure!(
        &list["sending"] != zero && &puts[0]["consensus"] != zero && &puts[0]["sending"] == zero,
        "{list} {puts:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_write_waits_for_its_rate_and_short_ones_pass_it() -> Result<()> {
    // The second long write would begin after 17 minutes.
    let member = Member::start_with(Options::new(program()).arg("--long-write-rate=1KiB")).await?;
    let bulk = member.connect().await?;
    let modest = member.connect().await?;
    modest.put("short", "v").await?;
    let revision = bulk.put("long", vec![0; 1 << 20]).await?.revision;
    modest.put("short", "v").await?;
    let mut waiting = Box::pin(bulk.put("long", vec![0; 1 << 20]));
    ensure!(timeout(Duration::from_secs(1), &mut waiting).await.is_err());
    ensure!(modest.put("short", "v").await?.revision == revision + 2);
    Ok(())
}

/// Regression: a sort by value kept all values in memory, and with a limit hundreds of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sort_by_value_does_not_keep_the_values() -> Result<()> {
    let options = Options::new(program()).arg(SMALL_MEMORY).arg("--memory-budget=32MiB");
    let member = Member::start_with(options).await?;
    let mut client = member.connect().await?;
    for at in 0..250 {
        client.put([b'k', at], vec![!at; 1 << 20]).await?;
    }
    let before = member.resident_bytes_max()?;
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let lowest = client.kv.range(RangeRequest { sort_order: 1, sort_target: 4, limit: 1, ..all }).await?;
    ensure!(lowest.get_ref().kvs[0].key[..] == [b'k', 249]);
    let grown = member.resident_bytes_max()?.saturating_sub(before) >> 20;
    ensure!(grown < 100, "the sort took {grown} MiB");
    Ok(())
}
