//! The boundaries and headers of watch responses under parallel writers: from a member, a proxy and the JSON gateway.

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, request_op};
use serde_json::Value;
use tests::{Client, Member, Program, skipped};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::PATIENCE;
use crate::proxy::Proxy;

const WRITERS: i64 = 10;
/// etcd joins revisions when more than 128 responses wait. So there are fewer in all.
const ROUNDS: i64 = 10;
const LAST: i64 = 1 + WRITERS * ROUNDS;

/// The revision in the header of a response, and those of its events.
type Shape = (i64, Vec<i64>);
type Shapes = BoxStream<'static, Result<Shape>>;

/// Regression: writes that were applied together came in one response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_responses_have_the_boundaries_and_headers_of_etcd() -> Result<()> {
    let Some(etcd) = Program::etcd() else {
        skipped("boundaries of watch responses", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let (theirs, ours) = tokio::try_join!(responses(etcd), responses(Program::ours()))?;
    for ((way, theirs), (_, ours)) in theirs.iter().zip(&ours) {
        ensure!(theirs == ours, "{way}\netcd: {theirs:?}\nours: {ours:?}");
    }
    Ok(())
}

/// The responses on each way, first of watches that are up to date, and then of watches from the past.
async fn responses(program: Program) -> Result<Vec<(String, Vec<Shape>)>> {
    let member = Member::start(program.clone()).await?;
    let proxy = Proxy::start(&program, "grpc-proxy", &member.client_url(), &[]).await?;
    let client = member.connect().await?;
    let proxied = proxy.connect().await?;
    let mut found = Vec::new();
    for start in [0, 2] {
        let mut watches = [
            ("member", by_grpc(&client, start).await?),
            ("proxy", by_grpc(&proxied, start).await?),
            ("gateway", by_json(member.client_port(), start).await?),
        ];
        for (way, shapes) in &mut watches {
            ensure!(next(shapes).await?.1.is_empty(), "{way}: the first response confirms the watch");
        }
        if start == 0 {
            try_join_all((0..WRITERS).map(|writer| write(&client, writer))).await?;
        }
        for (way, mut shapes) in watches {
            let mut all: Vec<Shape> = Vec::new();
            while all.last().is_none_or(|(_, events)| events.last() != Some(&LAST)) {
                all.push(next(&mut shapes).await.context(way)?);
            }
            found.push((format!("{way}, from revision {start}"), all));
        }
    }
    Ok(found)
}

async fn next(shapes: &mut Shapes) -> Result<Shape> {
    timeout(PATIENCE, shapes.next()).await?.context("the watch has ended")?
}

/// Each revision gets two events.
async fn write(client: &Client, writer: i64) -> Result<()> {
    for _ in 0..ROUNDS {
        let puts = ["a", "b"].map(|name| {
            let put = PutRequest { key: format!("k{writer}{name}").into(), ..PutRequest::default() };
            RequestOp { request: Some(request_op::Request::RequestPut(put)) }
        });
        client.kv.clone().txn(TxnRequest { success: puts.into(), ..TxnRequest::default() }).await?;
    }
    Ok(())
}

async fn by_grpc(client: &Client, start_revision: i64) -> Result<Shapes> {
    let key = "k".into();
    let range_end = "l".into();
    let create = WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let responses = client.watch.clone().watch(stream::iter([create]).chain(stream::pending())).await?;
    let shapes = responses.into_inner().map_ok(|response| {
        let events = response.events.iter().filter_map(|event| Some(event.kv.as_ref()?.mod_revision));
        (response.header.unwrap_or_default().revision, events.collect())
    });
    Ok(shapes.err_into().boxed())
}

/// HTTP/1.0 has no chunks, so each response is a line.
async fn by_json(port: u16, start: i64) -> Result<Shapes> {
    let body =
        format!(r#"{{"create_request":{{"key":"aw==","range_end":"bA==","start_revision":{start}}}}}"#);
    let request = format!("POST /v3/watch HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut socket = TcpStream::connect(("127.0.0.1", port)).await?;
    socket.write_all(request.as_bytes()).await?;
    let shapes = stream::try_unfold(BufReader::new(socket).lines(), |mut lines| async move {
        while let Some(line) = lines.next_line().await? {
            let Ok(response) = serde_json::from_str::<Value>(&line) else { continue };
            let number = |text: &Value| text.as_str().and_then(|text| text.parse().ok()).unwrap_or(0);
            let events = response["result"]["events"].as_array().into_iter().flatten();
            let events = events.map(|event| number(&event["kv"]["mod_revision"])).collect();
            return Ok(Some(((number(&response["result"]["header"]["revision"]), events), lines)));
        }
        Ok(None)
    });
    Ok(shapes.boxed())
}
