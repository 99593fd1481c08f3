//! Writes with long responses. The limit is 2 GiB.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{self as pb, request_op::Request};
use tests::{Client, Cluster, Member, Program, eventually};
use tonic::Code;

use crate::script::three_members;

fn txn(requests: Vec<Request>) -> pb::TxnRequest {
    let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

/// Sends a transaction that puts 1 MB and reads it 2,500 times. Checks that it is refused and changes nothing.
async fn is_refused(client: &Client) -> Result<()> {
    let put = pb::PutRequest { key: "big".into(), value: vec![1; 1_000_000].into(), ..Default::default() };
    let get = Request::RequestRange(pb::RangeRequest { key: "big".into(), ..Default::default() });
    let mut requests = vec![Request::RequestTxn(txn(vec![get; 50])); 50];
    requests.insert(0, Request::RequestPut(put));
    let refused = client.kv.clone().txn(txn(requests)).await.err().context("it has no response")?;
    ensure!(refused.code() == Code::ResourceExhausted, "{refused:?}");
    ensure!(client.get("big").await?.is_none(), "the refused transaction has written");
    Ok(())
}

/// Regression: the values that a transaction wrote itself did not count for the length of its response.
#[tokio::test]
async fn a_transaction_that_reads_its_own_value_too_often_changes_nothing() -> Result<()> {
    let member = Member::start(Program::ours()).await?;
    is_refused(&member.connect().await?).await
}

/// The silent member may run an older build. So the command cannot ask the state machine to count the whole response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_changes_nothing_while_the_version_of_a_member_is_unknown() -> Result<()> {
    let mut shape = three_members();
    shape.program = Program::ours();
    let mut cluster = Cluster::prepare(shape).await?;
    cluster[0].spawn()?;
    cluster[1].spawn()?;
    cluster.ready().await?;
    for at in [0, 1] {
        eventually("a refusal", async || is_refused(&cluster.client(at)).await).await?;
    }
    cluster[2].start_again().await?;
    cluster.ready().await?;
    cluster.finish().await
}

/// Regression: all members read the whole response, and again at their next start. So one request could end them all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_member_of_the_client_holds_a_response() -> Result<()> {
    let shape = tests::Shape { program: Program::ours(), ..three_members() };
    let mut cluster = Cluster::start(shape.arg("--memory-budget=16MiB")).await?;
    for key in 0..10 {
        cluster.client(0).put(format!("k{key}"), vec![1; 1_000_000]).await?;
    }
    let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let mut requests = vec![Request::RequestRange(all); 40];
    requests.push(Request::RequestPut(pb::PutRequest { key: "done".into(), ..Default::default() }));
    let follower = (cluster.leader().await? + 1) % 3;
    let response = cluster.client(follower).kv.txn(txn(requests)).await?.into_inner();
    ensure!(prost::Message::encoded_len(&response) > 400_000_000, "records are missing");
    cluster[follower].kill().await?;
    cluster[follower].start_again().await?;
    for at in 0..3 {
        eventually("the write", async || cluster.client(at).get("done").await?.context("no key")).await?;
        let peak = cluster[at].resident_bytes_max()?;
        ensure!(peak < 250 << 20, "member {at} needed {peak} bytes");
    }
    cluster.finish().await
}
