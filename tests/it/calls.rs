//! The headers and limits of a gRPC call, and the writes that never reach the log.

use std::io::{Read, Write};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{self as pb, request_op::Request};
use rustix::process::{Pid, getpriority_process};
use serde_json::{Value, json};
use tests::{Caller, Client, Member, Options, eventually};
use tonic::Code;

use crate::{program, raw};

const PUT: &str = "/etcdserverpb.KV/Put";

fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), ..Default::default() }
}

/// Enables authentication, and logs in as root.
pub async fn enable_auth(client: &Client) -> Result<Caller> {
    let mut auth = client.auth.clone();
    let name = "root".to_owned();
    auth.user_add(pb::AuthUserAddRequest { name: name.clone(), password: "pw".into(), ..Default::default() })
        .await?;
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    Ok(client.log_in("root", "pw").await?)
}

/// Regression: only locks and elections had a deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_end_at_their_deadline() -> Result<()> {
    let member = Member::start(program()).await?;
    let url = member.client_url();
    let late = raw::call(&url, PUT, &put("late"), &[("grpc-timeout", "1n")]).await?;
    ensure!(late.code() == Code::DeadlineExceeded, "{late}");
    let malformed = raw::call(&url, PUT, &put("late"), &[("grpc-timeout", "5x")]).await?;
    ensure!(
        malformed.message() == r#"malformed grpc-timeout: transport: timeout unit is not recognized: "5x""#
    );
    ensure!(member.connect().await?.get("late").await?.is_none());
    let create = pb::watch_request::RequestUnion::CreateRequest(Default::default());
    let create = pb::WatchRequest { request_union: Some(create) };
    let watch = raw::call(&url, "/etcdserverpb.Watch/Watch", &create, &[("grpc-timeout", "200m")]);
    let ended = tokio::time::timeout(Duration::from_secs(60), watch).await.context("the watch goes on")?;
    // etcd resets the stream.
    ensure!(!program().is_ours() || ended?.code() == Code::DeadlineExceeded);
    Ok(())
}

/// Regression: a call with the method GET was executed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_needs_the_method_post() -> Result<()> {
    let member = Member::start(program()).await?;
    let connection = raw::Connection::open(&member.client_url()).await?;
    let status = connection.begin_with("GET", PUT, &put("k"), &[]).await?.finish().await?;
    ensure!(
        status.message() == r#"Received a HEADERS frame with :method "GET" which should be POST"#,
        "{status}"
    );
    ensure!(member.connect().await?.get("k").await?.is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_compresses_gets_a_compressed_response() -> Result<()> {
    let member = Member::start(program()).await?;
    member.connect().await?.put("k", vec![b'v'; 100_000]).await?;
    let get = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let headers = [("grpc-encoding", "gzip")];
    let body =
        raw::begin(&member.client_url(), "/etcdserverpb.KV/Range", &get, &headers).await?.bytes().await?;
    ensure!(body[0] == 1 && body.len() < 2000, "{} bytes", body.len());
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(&body[5..]).read_to_end(&mut plain)?;
    ensure!(<pb::RangeResponse as prost::Message>::decode(&plain[..])?.kvs[0].value.len() == 100_000);
    Ok(())
}

/// Regression: an error repeated a text of 4 MB as 28 MB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_of_the_gateway_quotes_only_the_beginning_of_a_value() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let member = Member::start(program()).await?;
    let body = json!({ "limit": "\u{7f}".repeat(1 << 20) }).to_string();
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", member.client_port()))?;
    write!(stream, "POST /v3/kv/range HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(
        response.contains("invalid value for field limit") && response.len() < 4000,
        "{}",
        response.len()
    );
    Ok(())
}

/// Regression: writes without a login filled the log and the archive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_without_rights_gets_no_log_entry() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let member = Member::start_with(Options::new(program()).arg("--bcrypt-cost=4")).await?;
    let mut client = member.connect().await?;
    let root = enable_auth(&client).await?;
    let mut maintenance = client.maintenance.clone();
    let mut entries = async || {
        anyhow::Ok(maintenance.status(root.request(pb::StatusRequest {})).await?.into_inner().raft_index)
    };
    let before = entries().await?;
    let list = |request, times| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(request) }; times],
        ..Default::default()
    };
    let nested = |inner, times| list(Request::RequestTxn(inner), times);
    for _ in 0..10 {
        let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
        for refusal in [
            client.kv.put(put("k")).await.err(),
            client.kv.delete_range(delete).await.err(),
            client.kv.txn(list(Request::RequestPut(put("k")), 1)).await.err(),
            // It names no key, but would need much memory.
            client.kv.txn(nested(nested(nested(Default::default(), 1), 60), 60)).await.err(),
        ] {
            ensure!(refusal.context("refused")?.message() == "etcdserver: user name is empty");
        }
    }
    for _ in 0..10 {
        let response = client.kv.txn(nested(nested(Default::default(), 2), 3)).await?.into_inner();
        ensure!(response.succeeded && response.responses.len() == 3, "it names no key: {response:?}");
    }
    let alarm = pb::AlarmRequest { action: 1, member_id: 1, alarm: pb::AlarmType::Nospace.into() };
    client.maintenance.alarm(root.request(alarm)).await?;
    for _ in 0..10 {
        let refusal = client.kv.put(put("k")).await.err().context("refused")?;
        ensure!(refusal.message() == "etcdserver: mvcc: database space exceeded", "{refusal}");
    }
    let too_many =
        client.kv.txn(nested(nested(Default::default(), 1), 100_000)).await.err().context("refused")?;
    ensure!(too_many.message() == "etcdserver: too many operations in txn request", "{too_many}");
    // The member may still add some entries of its own after its start.
    ensure!(entries().await? < before + 8);
    Ok(())
}

/// Regression: logins had a much lower priority than other programs, and failed on a busy host.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_thread_has_a_priority_at_which_it_starves() -> Result<()> {
    let member = Member::start_with(Options::new(program()).arg("--bcrypt-cost=4")).await?;
    let client = member.connect().await?;
    for at in 0..12 {
        client.put(format!("big/{at}"), vec![0; 1 << 20]).await?;
    }
    client.list("big/").await?;
    let mut snapshot = client.maintenance.clone().snapshot(pb::SnapshotRequest {}).await?;
    snapshot.get_mut().message().await?;
    enable_auth(&client).await?;
    let pid = member.pid().context("the member runs")?;
    let usual = getpriority_process(Some(pid))?;
    for thread in std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_pid()))? {
        let thread = thread?;
        let name = std::fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
        let id = Pid::from_raw(thread.file_name().to_string_lossy().parse()?);
        // A thread may have ended meanwhile.
        let nice = getpriority_process(id).unwrap_or(usual);
        ensure!(nice == usual, "the thread {name} has the nice value {nice}");
    }
    Ok(())
}

/// Regression: lines named no target, hid keys after 16 ranges, and logged refused keep-alives as `OK`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_says_what_a_call_was_about() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("audit.log");
    let options =
        Options::new(program()).arg("--bcrypt-cost=4").arg(format!("--audit-log={}", path.display()));
    let member = Member::start_with(options).await?;
    let mut client = member.connect().await?;
    let root = enable_auth(&client).await?;
    let compare = vec![pb::Compare { key: "c".into(), ..Default::default() }; 100];
    let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put("k"))) }];
    client.kv.txn(root.request(pb::TxnRequest { compare, success, failure: Vec::new() })).await?;
    client.lease.lease_grant(root.request(pb::LeaseGrantRequest { id: 255, ttl: 60 })).await?;
    let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 255 });
    ensure!(client.lease.lease_keep_alive(renewal).await.is_err());
    let line = async |method: &str| {
        eventually("the line", || async {
            let text = std::fs::read_to_string(&path)?;
            let line = text.lines().find(|line| line.contains(&format!("/{method}\""))).context("no line")?;
            Ok(serde_json::from_str::<Value>(line)?)
        })
        .await
    };
    assert_eq!(line("UserGrantRole").await?["target"], json!({"user": "root", "role": "root"}));
    assert_eq!(line("Txn").await?["keys"][100], json!({"key": "k", "op": "put"}));
    assert_eq!(line("LeaseGrant").await?["target"], json!({"lease": "00000000000000ff"}));
    assert_eq!(line("LeaseKeepAlive").await?["code"], "InvalidArgument");
    Ok(())
}
