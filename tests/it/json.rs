//! The JSON gateway, compared with etcd's.
//!
//! The scripts in `testdata/json/` contain requests and the expected responses. [`script`](crate::auth::script)
//! describes the files. A request has this form:
//!
//! ```text
//! [LINES] [METHOD] [HEADER=VALUE]… PATH [BODY]
//! ```
//!
//! A number in front is the number of lines to read from a response that does not end. `TOKEN` in a header is the token
//! of the last login, and `_` a space. `(1000 x A)` in a body is a text of 1000 times `A`, and `(hex ff)` a byte.
//!
//! The first line of a response is its status and body. Headers follow only if they differ from the usual ones. A text
//! that explains invalid JSON is replaced, because Go's texts differ between versions. So are values that differ between
//! two runs.

mod exchange;
mod websocket;

use std::future::poll_fn;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use tests::{Authority, Client, Member, Options, Program};
use tonic::codegen::Service;

use crate::auth::script::{Record, compare};
use crate::program;
use crate::script::eventually;
use exchange::{Answer, Exchange};

/// Both members advertise this URL, so that their IDs are equal.
const PEER_URL: &str = "http://127.0.0.1:2380";

/// Declares one test for each script.
macro_rules! scripts {
    ($($test:ident $script:literal $flags:expr;)*) => {
        $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $test() -> Result<()> {
                run($script, &$flags).await
            }
        )*
    };
}

scripts! {
    every_method_answers_as_in_etcd "json/methods" ["--bcrypt-cost=4"];
    json_is_read_and_written_as_in_etcd "json/json" [];
    large_requests_are_refused_as_in_etcd "json/sizes" ["--max-request-bytes=20000"];
    http_requests_are_answered_as_in_etcd "json/http" ["--cors=http://a.example:80", "--host-whitelist=localhost"];
    streams_have_a_line_for_each_message "json/streams" [];
    requests_of_known_clients_are_answered_as_in_etcd "json/clients" [];
    tokens_identify_users "json/tokens" ["--bcrypt-cost=4"];
    the_gateway_can_be_disabled "json/disabled" ["--enable-grpc-gateway=false"];
}

async fn run(script: &str, flags: &[&str]) -> Result<()> {
    compare(script, async |program, script: &[Record]| {
        let member = start(program, flags).await?;
        member.storage_is_current().await?;
        let mut token = String::new();
        let mut played = Vec::new();
        for Record { line, .. } in script {
            let mut answer = Vec::new();
            if !line.is_empty() && !line.starts_with('#') {
                let exchange = Exchange::parse(&line.replace("TOKEN", &token))?;
                let received = exchange.run(member.client_port()).await.with_context(|| line.clone())?;
                token = received.token().unwrap_or(token);
                answer = received.lines();
            }
            played.push(Record { line: line.clone(), answer });
        }
        Ok(played)
    })
    .await
}

async fn start(program: Program, flags: &[&str]) -> Result<Member> {
    let mut options = Options::new(program);
    options.args = flags.iter().map(|flag| (*flag).to_owned()).collect();
    options.peer_url = Some(PEER_URL.to_owned());
    Member::start_with(options).await
}

async fn post(member: &Member, path: &str, body: &str) -> Result<Answer> {
    Exchange::parse(&format!("{path} {body}"))?.run(member.client_port()).await
}

/// Only a part of a request without end is stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_of_any_length_is_refused_or_ignored() -> Result<()> {
    let member = start(program(), &["--max-request-bytes=20000"]).await?;
    let long = "A".repeat(10_000_000);
    for (body, status) in
        [(format!(r#"{{"key":"{long}"}}"#), 429), (format!(r#"{{"key":"YQ=="}} {long}"#), 200), (long, 400)]
    {
        let answer = post(&member, "/v3/kv/range", &body).await?;
        ensure!(answer.status == status, "{answer:?}");
    }
    Ok(())
}

/// A list that is too long for one piece is converted while it is sent. Its text must still be whole.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_list_is_complete() -> Result<()> {
    let member = start(program(), &[]).await?;
    let client = member.connect().await?;
    for key in 0..12 {
        client.put(format!("{key:02}"), vec![b'v'; 250_000]).await?;
    }
    let answer = post(&member, "/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#).await?;
    let list: serde_json::Value = serde_json::from_slice(&answer.body)?;
    let rows = list["kvs"].as_array().context("rows")?;
    ensure!(list["count"] == "12" && rows.len() == 12, "{}", list["count"]);
    let value = "dnZ2".repeat(83_333) + "dg==";
    ensure!(rows.iter().all(|row| row["value"] == *value));
    Ok(())
}

/// The gateway calls the same code as gRPC, so its calls count, and a client that disconnects ends its watch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_are_counted_and_end_with_their_client() -> Result<()> {
    let member = start(program(), &[]).await?;
    let watch = r#"1 /v3/watch {"create_request":{"key":"YQ=="}}"#;
    Exchange::parse(watch)?.run(member.client_port()).await?;
    let ended = r#"grpc_server_handled_total{grpc_code="Canceled",grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"} 1"#;
    eventually("the watch has ended", async || {
        let metrics = tests::http(member.client_port(), "GET", "/metrics")?.2;
        Ok(metrics.lines().any(|line| line == ended).then_some(()))
    })
    .await
}

/// Adds the user `root` with the password `pw`, and enables authentication.
async fn enable_authentication(member: &Member) -> Result<()> {
    for (path, body) in [
        ("/v3/auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("/v3/auth/enable", "{}"),
    ] {
        ensure!(post(member, path, body).await?.status == 200, "{path}");
    }
    Ok(())
}

/// CVE-2018-16886: the certificate of a connection gave its rights to requests of the gateway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_identifies_nobody() -> Result<()> {
    let mut member = start(program(), &["--bcrypt-cost=4"]).await?;
    enable_authentication(&member).await?;
    member.terminate().await?;
    let authority = Authority::new(&member.dir().join("certificates"))?;
    let certificate = authority.issue("root")?;
    member.options_mut().tls = Some(certificate.clone());
    member.start_again().await?;
    // The same certificate has all rights with gRPC.
    let client = Client::connect(&member.client_url(), Some(&certificate)).await?;
    client.put("k", "v").await?;
    let mut channel = client.channel.clone();
    poll_fn(|context| channel.poll_ready(context)).await?;
    let body = tonic::body::Body::new(Full::<Bytes>::from(r#"{"key":"aw=="}"#));
    let request = Request::post("/v3/kv/range").body(body)?;
    let (head, body) = channel.call(request).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    ensure!(
        head.status == 400 && body.starts_with(b"CommonName of client sending a request against gateway"),
        "{head:?} {body:?}"
    );
    Ok(())
}

/// Regression: a refusal came before the body had arrived, and its stream was reset. curl then lost the refusal.
#[tokio::test]
async fn a_refusal_waits_for_the_body_of_its_request() -> Result<()> {
    use futures::channel::mpsc::unbounded;
    use futures::{FutureExt, StreamExt};
    use hyper_util::rt::{TokioExecutor, TokioIo};

    let member = start(Program::ours(), &[]).await?;
    let socket = TokioIo::new(tokio::net::TcpStream::connect(("127.0.0.1", member.client_port())).await?);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), socket).await?;
    drop(tokio::spawn(connection));
    let mut begin = |path: &str| -> Result<_> {
        let (pieces, body) = unbounded::<Bytes>();
        let body =
            http_body_util::StreamBody::new(body.map(|piece| anyhow::Ok(hyper::body::Frame::data(piece))));
        let request = Request::post(format!("{}{path}", member.client_url())).header("content-length", 2);
        Ok((pieces, Box::pin(sender.send_request(request.body(body)?))))
    };
    for (path, status) in [("/v3/unknown", 404), ("/v3//kv/range", 307), ("/unknown", 404)] {
        let (pieces, mut refusal) = begin(path)?;
        // A later request gets its response after all that the member has sent before.
        let (later, response) = begin("/v3/maintenance/status")?;
        later.unbounded_send("{}".into())?;
        drop(later);
        response.await?;
        ensure!((&mut refusal).now_or_never().is_none(), "{path}: the refusal came before the body");
        pieces.unbounded_send("{}".into())?;
        drop(pieces);
        assert_eq!(refusal.await?.status(), status, "{path}");
    }
    Ok(())
}
