//! Clusters with members of two builds, as during an upgrade.
//!
//! The rolling upgrade from the last release is in `cluster/rolling.rs`.

mod stored;

use std::convert::Infallible;
use std::net::Ipv4Addr;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use proto::etcdserverpb as pb;
use tests::{Caller, Client, Cluster, eventually};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tonic::Status;

use crate::script::three_members;

/// The error of a request without credentials while authentication is on.
const NO_USER: &str = "etcdserver: user name is empty";

/// Simulates the peer port of a very old build. It answers probes, and refuses all other calls.
struct OlderPeer {
    runtime: Option<Runtime>,
}

impl OlderPeer {
    fn start(port: u16) -> Result<OlderPeer> {
        let runtime = Runtime::new()?;
        runtime.spawn(async move {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.expect("a free port");
            while let Ok((stream, _)) = listener.accept().await {
                let server = http2::Builder::new(TokioExecutor::new());
                let connection = server.serve_connection(TokioIo::new(stream), service_fn(answer));
                // A connection with HTTP/1 fails.
                tokio::spawn(async { connection.await.ok() });
            }
        });
        Ok(OlderPeer { runtime: Some(runtime) })
    }
}

impl Drop for OlderPeer {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// An empty message for a probe. `UNIMPLEMENTED` for all other calls.
async fn answer(
    request: Request<Incoming>,
) -> Result<Response<impl hyper::body::Body<Data = Bytes, Error = Infallible>>, Infallible> {
    let (message, status) = match request.uri().path() {
        "/peer.Peer/Probe" => (Bytes::from_static(&[0; 5]), "0"),
        _ => (Bytes::new(), "12"),
    };
    let trailers = HeaderMap::from_iter([(
        http::HeaderName::from_static("grpc-status"),
        http::HeaderValue::from_static(status),
    )]);
    let mut response = Response::new(Full::new(message).with_trailers(async { Some(Ok(trailers)) }));
    response.headers_mut().insert("content-type", http::HeaderValue::from_static("application/grpc"));
    Ok(response)
}

async fn add_user(client: &Client, name: &str) -> Result<(), Status> {
    let request = pb::AuthUserAddRequest { name: name.into(), password: "pw".into(), ..Default::default() };
    client.auth.clone().user_add(request).await.map(drop)
}

/// Repeats a call until it succeeds, because elections interrupt a busy cluster. If an earlier try without an answer
/// has succeeded, the call fails with the error `done`.
pub async fn repeated<T>(done: &str, call: impl AsyncFn() -> Result<T, Status>) -> Result<()> {
    let attempt = || async {
        match call().await {
            Err(status) if status.message() == done => Ok(()),
            answer => {
                answer?;
                Ok(())
            }
        }
    };
    eventually("a call succeeds", attempt).await
}

/// Adds a user with the role `root` and the password `pw`.
pub async fn add_root(client: &Client, name: &str) -> Result<()> {
    repeated("etcdserver: user name already exists", async || add_user(client, name).await).await?;
    let role = pb::AuthUserGrantRoleRequest { user: name.into(), role: "root".into() };
    repeated("", async || client.auth.clone().user_grant_role(role.clone()).await).await
}

/// Enables authentication. The user `root` must exist.
pub async fn enable_authentication(client: &Client) -> Result<()> {
    repeated(NO_USER, async || client.auth.clone().auth_enable(pb::AuthEnableRequest {}).await).await
}

/// Disables authentication, so that the cluster can be compared at the end.
async fn disable(client: &Client, root: &Caller) -> Result<()> {
    let disable = async || client.auth.clone().auth_disable(root.request(pb::AuthDisableRequest {})).await;
    repeated("", disable).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_names_a_peer_that_is_too_old() -> Result<()> {
    let mut cluster = Cluster::prepare(three_members()).await?;
    let older = OlderPeer::start(cluster[2].peer_port())?;
    cluster[0].spawn()?;
    cluster[1].spawn()?;
    cluster.ready().await?;
    cluster[0].logs("this peer runs a release that is too old").await?;
    drop(older);
    cluster[2].start_again().await?;
    cluster.ready().await?;
    ensure!(!cluster[2].log().contains("too old"));
    cluster.finish().await
}

/// A member without the flag reads a compressed command, also after a kill.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_may_differ_in_the_compression_of_writes() -> Result<()> {
    let mut cluster = Cluster::prepare(three_members()).await?;
    cluster[0].options_mut().args.extend(["--compress-writes".into(), "--replication-threads=2".into()]);
    cluster.start_all().await?;
    let value = "managedFields".repeat(10_000);
    repeated("", async || cluster.client(0).put("k", value.clone()).await).await?;
    eventually("a read", || async { cluster.client(1).get("k").await?.context("the key") }).await?;
    ensure!(cluster[1].metric("etcd_disk_wal_write_bytes_total")? < value.len() as f64 / 2.0);
    cluster[1].kill().await?;
    cluster[1].start_again().await?;
    let found =
        eventually("a read", || async { cluster.client(1).get("k").await?.context("the key") }).await?;
    ensure!(found.value == value);
    cluster.finish().await
}
