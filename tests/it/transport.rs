//! Compares the gRPC transport with etcd's, on each kind of port.
//!
//! etcd has two HTTP/2 servers. Go's own one serves a port with TLS that also serves HTTP. grpc-go serves the others.

mod calls;
mod frames;

use std::fmt::Write;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Ping, PingPong};
use proto::etcdserverpb as pb;
use tests::unruly::framed;
use tests::{Authority, KeyPair, Member, Options, Program, free_port, skipped};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const PUT: &str = "/etcdserverpb.KV/Put";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Port {
    Plain,
    TlsWithHttp,
    TlsOnlyGrpc,
}

const PORTS: [Port; 3] = [Port::Plain, Port::TlsWithHttp, Port::TlsOnlyGrpc];

/// Regression: clients that ping were disconnected on all ports.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frequent_pings_end_a_connection_only_where_they_do_in_etcd() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let keys = Authority::new(dir.path())?.issue("server")?;
    for program in [Some(Program::ours()), Program::etcd_or_skip()].into_iter().flatten() {
        for port in PORTS {
            let member = start(program.clone(), port, &keys).await?;
            let (client, mut pings) = connect(&member).await?;
            call(client.clone(), "POST", PUT, &[], put()).await?;
            for _ in 0..20 {
                pings.ping(Ping::opaque()).await.ok();
            }
            let survives = call(client, "POST", PUT, &[], put()).await.is_ok();
            ensure!(survives == (port == Port::TlsWithHttp), "{port:?} of {}", program.path().display());
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn odd_calls_get_the_responses_of_etcd() -> Result<()> {
    let Some(etcd) = Program::etcd() else {
        skipped("the comparison of transports", "no REAL_ETCD_BIN");
        return Ok(());
    };
    let dir = tempfile::tempdir()?;
    let keys = Authority::new(dir.path())?.issue("server")?;
    let mut differences = String::new();
    for port in PORTS {
        let ours = start(Program::ours(), port, &keys).await?;
        let etcd = start(etcd.clone(), port, &keys).await?;
        for (name, method, path, headers, body) in odd_calls() {
            let mut outcomes = Vec::new();
            for member in [&ours, &etcd] {
                let (client, _pings) = connect(member).await?;
                let outcome = call(client, method, path, headers, body.clone()).await;
                outcomes.push(outcome.unwrap_or_else(|error| error.to_string()));
            }
            if outcomes[0] != outcomes[1] {
                writeln!(differences, "{port:?}, {name}:\n  ours: {}\n  etcd: {}", outcomes[0], outcomes[1])?;
            }
        }
    }
    ensure!(differences.is_empty(), "{differences}");
    Ok(())
}

type Headers = &'static [(&'static str, &'static str)];

/// A name, the HTTP method, the path, further headers, and the body.
fn odd_calls() -> Vec<(&'static str, &'static str, &'static str, Headers, Bytes)> {
    let flagged = |flag| Bytes::from([&[flag][..], &put()[1..]].concat());
    let long = Bytes::from_static(&[0, 0x10, 0, 0, 0]);
    vec![
        ("usual", "POST", PUT, &[], put()),
        ("GET", "GET", PUT, &[], put()),
        ("unknown method", "POST", "/etcdserverpb.KV/Other", &[], put()),
        ("unknown service", "POST", "/other.KV/Put", &[], put()),
        ("no method", "POST", "/other", &[], put()),
        ("timeout without a unit", "POST", PUT, &[("grpc-timeout", "5x")], put()),
        ("timeout of one letter", "POST", PUT, &[("grpc-timeout", "S")], put()),
        ("long timeout", "POST", PUT, &[("grpc-timeout", "123456789S")], put()),
        ("unknown encoding", "POST", PUT, &[("grpc-encoding", "zip")], put()),
        ("compressed without an encoding", "POST", PUT, &[], flagged(1)),
        ("unknown flag", "POST", PUT, &[], flagged(2)),
        ("too long", "POST", PUT, &[], long),
        ("no key", "POST", PUT, &[], framed(&())),
    ]
}

fn put() -> Bytes {
    framed(&pb::PutRequest { key: "k".into(), ..Default::default() })
}

async fn start(program: Program, port: Port, keys: &KeyPair) -> Result<Member> {
    let mut options = Options::new(program);
    options.tls = Some(keys.clone()).filter(|_| port != Port::Plain);
    if port == Port::TlsOnlyGrpc {
        options = options.arg(format!("--listen-client-http-urls=https://127.0.0.1:{}", free_port()));
    }
    Member::start_with(options).await
}

async fn connect(member: &Member) -> Result<(SendRequest<Bytes>, PingPong)> {
    let socket = TcpStream::connect(("127.0.0.1", member.client_port())).await?;
    let Some(keys) = &member.options().tls else { return handshake(socket).await };
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&keys.ca)?)?;
    let cert = CertificateDer::from_pem_file(&keys.cert)?;
    let key = PrivateKeyDer::from_pem_file(&keys.key)?;
    let mut config =
        ClientConfig::builder().with_root_certificates(roots).with_client_auth_cert(vec![cert], key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    handshake(TlsConnector::from(Arc::new(config)).connect("localhost".try_into()?, socket).await?).await
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<(SendRequest<Bytes>, PingPong)> {
    let (client, mut connection) = h2::client::handshake(stream).await?;
    let pings = connection.ping_pong().context("the first call")?;
    drop(tokio::spawn(connection));
    Ok((client, pings))
}

/// The HTTP status of a call, and its gRPC code and message.
async fn call(
    client: SendRequest<Bytes>,
    method: &str,
    path: &str,
    headers: Headers,
    body: Bytes,
) -> Result<String> {
    let mut head = http::Request::builder().method(method).uri(format!("http://localhost{path}"));
    for (name, value) in [("content-type", "application/grpc"), ("te", "trailers")].iter().chain(headers) {
        head = head.header(*name, *value);
    }
    let (response, mut request) = client.ready().await?.send_request(head.body(())?, false)?;
    // The server may have refused the call already.
    request.send_data(body, true).ok();
    let (head, mut body) = response.await?.into_parts();
    let mut text = Vec::new();
    while let Some(data) = body.data().await {
        text.extend(data?);
    }
    let trailers = body.trailers().await?.unwrap_or(head.headers);
    Ok(match tonic::Status::from_header_map(&trailers) {
        Some(status) => format!("{} {:?} {}", head.status.as_u16(), status.code(), status.message()),
        None => format!("{} {}", head.status.as_u16(), text.escape_ascii()),
    })
}
