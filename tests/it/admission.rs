//! The memory for requests (`--request-memory`): one client must not take what others need.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, RangeRequest, WatchCancelRequest, WatchCreateRequest,
    WatchRequest,
};
use tests::{Member, Options, eventually, http};
use tonic::Code;

use crate::{program, raw};

const RANGE: &str = "/etcdserverpb.KV/Range";
/// The number of lists that wait for memory.
const LISTS: usize = 20;

/// The greedy client begins two long lists, does not read them, and asks for more. The others wait until it has read
/// the first ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_greedy_client_does_not_stop_others() -> Result<()> {
    // Half of this is for long responses. One connection gets half of that: the memory for two long lists.
    let member = Member::start_with(Options::new(program()).arg("--request-memory=4194304")).await?;
    let client = member.connect().await?;
    for at in 0..4 {
        client.put(format!("big/{at}"), vec![b'x'; 1 << 20]).await?;
    }
    let all = RangeRequest { key: "big/".into(), range_end: "big0".into(), ..RangeRequest::default() };
    let greedy = raw::Connection::open(&member.client_url()).await?;
    let unread = [greedy.begin(RANGE, &all, &[]).await?, greedy.begin(RANGE, &all, &[]).await?];
    let lists = (0..LISTS).map(|_| {
        let (greedy, all) = (greedy.clone(), all.clone());
        tokio::spawn(async move { greedy.begin(RANGE, &all, &[]).await?.finish().await })
    });
    let lists: Vec<_> = lists.collect();

    for at in 0..100 {
        client.put(format!("small/{at}"), "value").await?;
    }
    ensure!(client.list("small/").await?.kvs.len() == 100);
    ensure!(client.list("big/").await?.kvs.len() == 4, "another client also gets its long lists");

    let waiting = format!("quorate_requests_waiting{{Class=\"read\"}} {LISTS}\n");
    eventually("the other lists wait", || async {
        let (_, _, metrics) = http(member.client_port(), "GET", "/metrics")?;
        ensure!(metrics.contains(&waiting), "{waiting} is not in the metrics");
        Ok(())
    })
    .await?;
    for list in unread {
        ensure!(list.finish().await?.code() == Code::Ok, "the list comes whole once it is read");
    }
    for list in lists {
        let status = list.await??;
        ensure!(status.code() == Code::Ok, "{status}");
    }
    Ok(())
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
    let mut responses = member.connect().await?.watch.watch(requests).await?.into_inner();
    let mut ask = async |request| {
        sender.send(request).await?;
        responses.message().await?.context("the stream has ended")
    };
    for _ in 0..16 {
        ensure!(!ask(create.clone()).await?.canceled, "the reserve of a connection has 16 MiB");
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
    let (client, began) = (member.connect().await?, std::time::Instant::now());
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
