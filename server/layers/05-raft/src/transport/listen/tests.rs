//! Tests a dialer and the peer port over real sockets.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::pin::Pin;
use std::task::{Context, Poll};

use config::Config;
use net::dial::Dialer;
use net::tls::test_pki::Pki;
use proto::etcdserverpb as pb;
use proto::peer::ProbeRequest;
use proto::peer::peer_client::PeerClient;
use tonic::Code;

use super::*;
use crate::transport::http::Cluster;

/// Refuses every call as unimplemented. The function gives the message.
#[derive(Clone)]
struct Refusing(fn(&Request<Incoming>) -> String);

impl Service<Request<Incoming>> for Refusing {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = std::future::Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        std::future::ready(Ok(Status::unimplemented(self.0(&request)).into_http()))
    }
}

fn path_of(request: &Request<Incoming>) -> String {
    request.uri().path().to_owned()
}

struct NoMembers;

impl Cluster for NoMembers {
    fn id(&self) -> u64 {
        0x1f
    }
    fn members(&self) -> Vec<pb::Member> {
        Vec::new()
    }
    fn version(&self) -> Option<String> {
        Some("3.7.0".to_owned())
    }
    fn storage_version(&self) -> Option<String> {
        self.version()
    }
    fn downgrade_enabled(&self) -> Pin<Box<dyn Future<Output = Result<bool, String>> + Send + '_>> {
        Box::pin(async { Ok(false) })
    }
}

fn config(line: &str) -> Config {
    let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    config::load(&args, &BTreeMap::new()).expect(line)
}

/// A running peer port.
struct Served {
    url: String,
    grpc: DeferredService<Refusing>,
    http: PeerHttp,
    stop: watch::Sender<bool>,
    thread: JoinHandle<()>,
}

fn served(scheme: &str, flags: &str) -> Served {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    let url = format!("{scheme}://{}", socket.local_addr().unwrap());
    let config = config(&format!("--listen-peer-urls={url} --initial-advertise-peer-urls={url} {flags}"));
    let tls = Acceptor::for_peers(&config).unwrap();
    let grpc = DeferredService::default();
    let http = PeerHttp::default();
    let (stop, stopping) = watch::channel(false);
    let sockets = vec![(Listener::Tcp(socket), Url::parse(&url).unwrap())];
    let thread = serve(sockets, tls, &grpc, http.clone(), Limits::new(&config), stopping).unwrap();
    Served { url, grpc, http, stop, thread }
}

fn start(grpc: &DeferredService<Refusing>) {
    grpc.set(Refusing(path_of), Handle::current(), false);
}

fn dialer(flags: &str) -> Dialer {
    Dialer::new(&config(flags)).unwrap()
}

async fn probe(dialer: &Dialer, url: &str) -> Status {
    let mut client = PeerClient::new(dialer.channel(url).unwrap());
    client.probe(ProbeRequest::default()).await.expect_err("nobody answers here")
}

/// Whether a call reaches the service. The errors of other calls vary: with TLS 1.3, the client learns only
/// after its own handshake that the server refuses it.
async fn answers(dialer: &Dialer, url: &str) -> bool {
    probe(dialer, url).await.code() == Code::Unimplemented
}

/// The handlers rely on running beside consensus, wherever their connection is read.
#[tokio::test]
async fn calls_run_on_the_runtime_of_consensus() {
    let consensus = Handle::current().id().to_string();
    for stays_on_port in [false, true] {
        let port = served("http", "");
        let runtimes = Refusing(|request| {
            let Connection { runtime: connection, .. } = request.extensions().get().unwrap();
            format!("{} {}", Handle::current().id(), connection.id())
        });
        port.grpc.set(runtimes, Handle::current(), stays_on_port);
        let answer = probe(&dialer(""), &port.url).await;
        let (call, connection) = answer.message().split_once(' ').unwrap();
        assert_eq!((call == consensus, connection == consensus), (true, !stays_on_port));
    }
}

/// Regression: the leader's heartbeats got a stream on such a connection, and kept it half closed. Its next probe failed
/// there. So `member add` was refused with `unhealthy cluster`, although all members had served for five seconds.
#[tokio::test]
async fn a_connection_from_before_the_start_reaches_no_service() {
    let port = served("http", "");
    let stream = tokio::net::TcpStream::connect(port.url.trim_start_matches("http://")).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(Calls(Handle::current()), TokioIo::new(stream)).await.unwrap();
    let connection = tokio::spawn(connection);
    let mut call = async || {
        let request = Request::post(&port.url).header(CONTENT_TYPE, "application/grpc");
        let response = sender.send_request(request.body(Body::empty()).unwrap()).await.ok()?;
        Status::from_header_map(response.headers()).map(|status| status.code())
    };
    assert_eq!(call().await, Some(Code::Unavailable));
    start(&port.grpc);
    while let Some(code) = call().await {
        assert_eq!(code, Code::Unavailable);
    }
    connection.await.unwrap().ok();
    assert!(answers(&dialer(""), &port.url).await);
}

#[tokio::test]
async fn grpc_and_http_share_the_port_and_refuse_calls_during_the_start() {
    let port = served("http", "");
    let dialer = Dialer::default();
    let early = probe(&dialer, &port.url).await;
    assert_eq!((early.code(), early.message()), (Code::Unavailable, "the member is starting"));
    assert_eq!(dialer.get(&port.url, "/members").await.unwrap().status(), 503);

    start(&port.grpc);
    port.http.set(NoMembers);
    let late = probe(&dialer, &port.url).await;
    assert_eq!((late.code(), late.message()), (Code::Unimplemented, "/peer.Peer/Probe"));
    let members = dialer.get(&port.url, "/members").await.unwrap();
    assert_eq!((members.status().as_u16(), members.body().as_ref()), (200, b"[]\n".as_ref()));
    assert_eq!(members.headers()["x-etcd-cluster-id"], "1f");

    port.stop.send_replace(true);
    tokio::task::spawn_blocking(|| port.thread.join()).await.unwrap().unwrap();
    assert!(dialer.get(&port.url, "/members").await.is_err());
}

/// If a member restarts, existing channels must connect to it again.
#[tokio::test]
async fn a_channel_connects_again() {
    // The socket keeps its port, but refuses connections until it listens.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let mut client = PeerClient::new(Dialer::default().channel(&url).unwrap());
    let gone = client.probe(ProbeRequest::default()).await.unwrap_err();
    assert_eq!(gone.code(), Code::Unavailable);
    let socket = socket.listen(16).unwrap().into_std().unwrap();
    let grpc = DeferredService::default();
    start(&grpc);
    let (_stop, stopping) = watch::channel(false);
    let sockets = vec![(Listener::Tcp(socket), Url::parse(&url).unwrap())];
    let _thread =
        serve(sockets, None, &grpc, PeerHttp::default(), Limits::new(&config("")), stopping).unwrap();
    loop {
        match client.probe(ProbeRequest::default()).await.unwrap_err().code() {
            Code::Unimplemented => break,
            _ => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

#[tokio::test]
async fn members_verify_each_others_certificates() {
    let pki = Pki::new();
    let stranger = Pki::new();
    pki.issue("a", &["127.0.0.1"]);
    pki.issue("elsewhere", &["192.0.2.1"]);
    stranger.issue("a", &["127.0.0.1"]);
    let flags = |pki: &Pki, name: &str| {
        let cert = pki.path(&format!("{name}.pem"));
        let key = pki.path(&format!("{name}.key"));
        format!("--peer-client-cert-auth --peer-cert-file={cert} --peer-key-file={key}")
    };
    let trusting = |from: &Pki, name: &str, ca: &Pki| {
        format!("{} --peer-trusted-ca-file={}", flags(from, name), ca.path("ca.pem"))
    };
    let port = served("https", &trusting(&pki, "a", &pki));
    start(&port.grpc);
    port.http.set(NoMembers);
    let good = dialer(&trusting(&pki, "a", &pki));
    assert_eq!(probe(&good, &port.url).await.code(), Code::Unimplemented);
    assert_eq!(good.get(&port.url, "/version").await.unwrap().status(), 200);

    let refused = [
        // its certificate is from another CA
        trusting(&stranger, "a", &pki),
        // it trusts another CA
        trusting(&pki, "a", &stranger),
        // its certificate is for another address
        trusting(&pki, "elsewhere", &pki),
        // it has no certificate
        format!("--peer-trusted-ca-file={}", pki.path("ca.pem")),
    ];
    for flags in &refused {
        assert!(!answers(&dialer(flags), &port.url).await, "{flags}");
        assert!(dialer(flags).get(&port.url, "/version").await.is_err(), "{flags}");
    }
}

#[tokio::test]
async fn names_of_peers_can_be_limited() {
    let pki = Pki::new();
    pki.issue("a", &["127.0.0.1"]);
    let flags = |more: &str| {
        format!(
            "--peer-client-cert-auth --peer-cert-file={} --peer-key-file={} --peer-trusted-ca-file={} {more}",
            pki.path("a.pem"),
            pki.path("a.key"),
            pki.path("ca.pem")
        )
    };
    for (allowed, lets_in) in [
        ("--peer-cert-allowed-hostname=127.0.0.1", true),
        ("--peer-cert-allowed-hostname=example.com", false),
        ("--peer-cert-allowed-cn=somebody", false),
    ] {
        let port = served("https", &flags(allowed));
        start(&port.grpc);
        assert_eq!(answers(&dialer(&flags("")), &port.url).await, lets_in, "{allowed}");
        // The rule holds in both directions.
        let open = served("https", &flags(""));
        start(&open.grpc);
        assert_eq!(answers(&dialer(&flags(allowed)), &open.url).await, lets_in, "{allowed}");
    }
}

/// After a certificate was replaced, the next connection must use the new one, without a restart.
#[tokio::test]
async fn new_connections_use_a_replaced_certificate() {
    let pki = Pki::new();
    let stranger = Pki::new();
    pki.issue("server", &["127.0.0.1"]);
    stranger.issue("client", &["127.0.0.1"]);
    for kind in ["pem", "key"] {
        fs::copy(stranger.path(&format!("client.{kind}")), pki.path(&format!("client.{kind}"))).unwrap();
    }
    let flags = |name: &str| {
        let cert = pki.path(&format!("{name}.pem"));
        let key = pki.path(&format!("{name}.key"));
        let ca = pki.path("ca.pem");
        format!("--peer-cert-file={cert} --peer-key-file={key} --peer-trusted-ca-file={ca}")
    };
    let port = served("https", &flags("server"));
    port.http.set(NoMembers);
    let dialer = dialer(&flags("client"));
    assert!(dialer.get(&port.url, "/version").await.is_err());
    pki.issue("client", &["127.0.0.1"]);
    assert_eq!(dialer.get(&port.url, "/version").await.unwrap().status(), 200);
}

#[tokio::test]
async fn generated_certificates_are_not_verified() {
    let a = tempfile::tempdir().unwrap();
    let b = tempfile::tempdir().unwrap();
    let port = served("https", &format!("--peer-auto-tls --data-dir={}", a.path().display()));
    start(&port.grpc);
    let dialer = dialer(&format!("--peer-auto-tls --data-dir={}", b.path().display()));
    assert_eq!(probe(&dialer, &port.url).await.code(), Code::Unimplemented);
    assert!(a.path().join("fixtures/peer/cert.pem").exists());
}

#[tokio::test]
async fn a_peer_url_can_be_a_unix_socket() {
    let dir = tempfile::tempdir().unwrap();
    let url = Url::parse(&format!("unix://{}", dir.path().join("peer").display())).unwrap();
    let listener = net::listen::bind(&url, &config("").flags).unwrap();
    let grpc = DeferredService::default();
    start(&grpc);
    let (_stop, stopping) = watch::channel(false);
    let _thread = serve(
        vec![(listener, url.clone())],
        None,
        &grpc,
        PeerHttp::default(),
        Limits::new(&config("")),
        stopping,
    )
    .unwrap();
    assert_eq!(probe(&Dialer::default(), url.as_str()).await.code(), Code::Unimplemented);
}
