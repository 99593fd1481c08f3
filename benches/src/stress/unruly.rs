//! Badly behaved clients, chosen by a seed: they flood, read nothing, stop in the middle of a message, and disconnect.
//!
//! They call the member directly, and then through `etcd grpc-proxy`. An honest client reads long values on the same way.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use h2::client::SendRequest;
use parking_lot::Mutex;
use proto::etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion};
use proto::v3lockpb::LockRequest;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tests::{Client, Program, eventually, free_port};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Background, Recorder, framed, quiet};

/// Quorate's limit in this scenario.
pub(super) const MEMORY_FLAG: &str = "--request-memory=268435456";
const FLOOD: Duration = Duration::from_secs(30);
const CONNECTIONS: u64 = 12;
/// A lease with many keys.
const LEASE: i64 = 1;

/// The way in which a client treats its calls.
#[derive(Debug, Clone, Copy)]
enum Manner {
    Reads,
    ReadsNothing,
    SendsHalf,
    SendsNothing,
    Cancels,
}

pub(super) async fn run(recorder: &Recorder, url: &str, program: &Program, streams_max: u64) -> Result<()> {
    let seed = std::env::var("SEED").map_or(Ok(1), |seed| seed.parse()).context("SEED")?;
    recorder.note(format!("SEED={seed}"));
    recorder.phase("load");
    load(Client::connect(url, None).await?).await?;
    let address = format!("127.0.0.1:{}", free_port());
    let mut proxy = tokio::process::Command::new(program.path());
    proxy.args(["grpc-proxy", "start", "--listen-addr", &address, "--endpoints", url]);
    let _proxy = proxy.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    quiet(recorder, "quiet").await;
    for (phase, url) in [("direct", url.to_owned()), ("through a proxy", format!("http://{address}"))] {
        let honest = eventually("a connection", || Client::connect(&url, None)).await?;
        recorder.phase(phase);
        let (mut clients, reads) = (Background::default(), Arc::new(Mutex::new((0, Duration::ZERO))));
        for connection in 0..CONNECTIONS {
            clients.add(misbehave(
                url.clone(),
                StdRng::seed_from_u64(seed * CONNECTIONS + connection),
                streams_max,
            ));
        }
        let seen = Arc::clone(&reads);
        clients.at_rate(10.0, move |_| {
            let (honest, seen, began) = (honest.clone(), Arc::clone(&seen), Instant::now());
            async move {
                let failed = !matches!(timeout(FLOOD / 3, honest.get("honest")).await, Ok(Ok(Some(_))));
                let (failures, longest) = &mut *seen.lock();
                (*failures, *longest) = (*failures + u32::from(failed), began.elapsed().max(*longest));
                Ok(())
            }
        });
        clients.run_for(FLOOD).await?;
        let (failures, longest) = *reads.lock();
        recorder.note(format!(
            "{phase}: {failures} honest reads of 100 kB failed; the longest one took {longest:.1?}"
        ));
    }
    Ok(())
}

async fn load(mut client: Client) -> Result<()> {
    client.put("honest", vec![0; 100_000]).await?;
    for at in 0..10 {
        client.put(format!("data/long/{at}"), vec![0; 1_000_000]).await?;
    }
    for id in 1..=2000 {
        client.lease.lease_grant(pb::LeaseGrantRequest { id, ttl: 3600 }).await?;
        let key = format!("data/brief/{id:0200}").into();
        client.kv.put(pb::PutRequest { key, lease: LEASE, ..Default::default() }).await?;
    }
    Ok(())
}

/// The paths and the messages of calls with long requests, long responses, or no end.
fn calls() -> Vec<(&'static str, Bytes)> {
    let get = pb::RangeRequest { key: "data/long/0".into(), ..Default::default() };
    let list = pb::RangeRequest { key: "data/".into(), range_end: "data0".into(), ..Default::default() };
    let put =
        pb::PutRequest { key: "data/long/1".into(), value: vec![0; 1_000_000].into(), ..Default::default() };
    let operations = |request: Request, times| vec![pb::RequestOp { request: Some(request) }; times];
    let txn = |request, times| pb::TxnRequest { success: operations(request, times), ..Default::default() };
    let failed_update = pb::TxnRequest {
        compare: vec![pb::Compare { key: get.key.clone(), ..Default::default() }],
        success: operations(
            Request::RequestPut(pb::PutRequest { key: get.key.clone(), ..Default::default() }),
            1,
        ),
        failure: operations(Request::RequestRange(get.clone()), 1),
    };
    let too_many = txn(Request::RequestTxn(txn(Request::RequestTxn(Default::default()), 1)), 100_000);
    let watch = |start_revision| {
        let (key, range_end) = (list.key.clone(), list.range_end.clone());
        let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let delete = pb::DeleteRangeRequest { key: put.key.clone(), prev_kv: true, ..Default::default() };
    vec![
        ("etcdserverpb.KV/Range", framed(&get)),
        ("etcdserverpb.KV/Range", framed(&list)),
        (
            "etcdserverpb.KV/Range",
            framed(&pb::RangeRequest { sort_order: 2, sort_target: 4, ..list.clone() }),
        ),
        ("etcdserverpb.KV/RangeStream", framed(&list)),
        ("etcdserverpb.KV/Put", framed(&pb::PutRequest { prev_kv: true, ..put })),
        ("etcdserverpb.KV/DeleteRange", framed(&delete)),
        ("etcdserverpb.KV/Txn", framed(&failed_update)),
        ("etcdserverpb.KV/Txn", framed(&txn(Request::RequestRange(list.clone()), 1))),
        ("etcdserverpb.KV/Txn", framed(&too_many)),
        ("etcdserverpb.Watch/Watch", framed(&watch(0))),
        ("etcdserverpb.Watch/Watch", framed(&watch(1))),
        (
            "etcdserverpb.Lease/LeaseKeepAlive",
            framed(&pb::LeaseKeepAliveRequest { id: LEASE }).repeat(1000).into(),
        ),
        ("etcdserverpb.Lease/LeaseTimeToLive", framed(&pb::LeaseTimeToLiveRequest { id: LEASE, keys: true })),
        ("etcdserverpb.Lease/LeaseLeases", framed(&())),
        ("etcdserverpb.Maintenance/Snapshot", framed(&())),
        ("etcdserverpb.Maintenance/HashKV", framed(&())),
        ("etcdserverpb.Cluster/MemberList", framed(&())),
        ("v3lockpb.Lock/Lock", framed(&LockRequest { name: "lock".into(), lease: LEASE + 1 })),
    ]
}

/// Opens one connection after the other. Each one makes many equal calls in one manner, and lasts for some seconds.
async fn misbehave(url: String, mut random: StdRng, streams_max: u64) -> Result<()> {
    use Manner::{Cancels, Reads, ReadsNothing, SendsHalf, SendsNothing};
    let calls = calls();
    loop {
        let stream = TcpStream::connect(url.strip_prefix("http://").context("not a plain URL")?).await?;
        let (client, connection) = h2::client::handshake(stream).await?;
        // The tasks end with this set. Their errors are the client's own business.
        let mut tasks = JoinSet::new();
        tasks.spawn(async { Ok(connection.await?) });
        let (path, message) = calls.choose(&mut random).expect("there are calls");
        let manner = *[Reads, ReadsNothing, ReadsNothing, SendsHalf, SendsNothing, Cancels]
            .choose(&mut random)
            .expect("some");
        for _ in 0..random.random_range(1..=streams_max) {
            tasks.spawn(call(client.clone(), format!("{url}/{path}"), message.clone(), manner));
        }
        sleep(Duration::from_millis(random.random_range(1000..15_000))).await;
    }
}

async fn call(client: SendRequest<Bytes>, uri: String, message: Bytes, manner: Manner) -> Result<()> {
    let head = http::Request::post(uri).header("content-type", "application/grpc").header("te", "trailers");
    let (response, mut body) = client.ready().await?.send_request(head.body(())?, false)?;
    match manner {
        Manner::SendsNothing => {}
        Manner::SendsHalf => body.send_data(message.slice(..message.len() / 2), false)?,
        Manner::Reads | Manner::ReadsNothing | Manner::Cancels => body.send_data(message, true)?,
    }
    let mut response = response.await?.into_body();
    match manner {
        Manner::Cancels => {}
        Manner::Reads => {
            while let Some(data) = response.data().await {
                response.flow_control().release_capacity(data?.len())?;
            }
        }
        _ => std::future::pending().await,
    }
    Ok(())
}
