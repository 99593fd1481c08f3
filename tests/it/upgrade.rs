//! Clusters with members of two builds, as during an upgrade.
//!
//! Builds from before authentication do not know users and roles. `OLDER_ETCD_BIN` names the program of such a build.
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
use tests::{Caller, Client, Cluster, Program, eventually};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tonic::{Code, Status};

use crate::program;
use crate::script::three_members;

/// The error of a request without credentials while authentication is on.
const NO_USER: &str = "etcdserver: user name is empty";

/// Simulates the peer port of a build without authentication. It answers probes, and refuses all other calls.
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

/// A change of the users that an older build does not know.
async fn add_user(client: &Client, name: &str) -> Result<(), Status> {
    let request = pb::AuthUserAddRequest { name: name.into(), password: "pw".into(), ..Default::default() };
    client.auth.clone().user_add(request).await.map(drop)
}

/// Checks that the member changes no users, and names one of the older members.
async fn refuses_users(client: &Client, older: &[&str]) -> Result<()> {
    let refused = add_user(client, "root").await.err().context("the older member does not know users")?;
    let texts = older.iter().map(|name| {
        format!(
            "etcdserver: not capable: member {name} runs an older version that does not support this request: \
             upgrade it first"
        )
    });
    let names_older = texts.into_iter().any(|text| refused.message() == text);
    ensure!(refused.code() == Code::FailedPrecondition && names_older, "{refused:?}");
    Ok(())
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

/// Enables authentication, and writes as `root` through each member. Returns `root`.
async fn use_authentication(cluster: &Cluster) -> Result<Caller> {
    let client = cluster.client(0);
    add_root(&client, "root").await?;
    enable_authentication(&client).await?;
    let root = eventually("a login", || async { Ok(client.log_in("root", "pw").await?) }).await?;
    for client in cluster.clients() {
        let put = pb::PutRequest { key: "by root".into(), ..Default::default() };
        repeated("", async || client.kv.clone().put(root.request(put.clone())).await).await?;
        let refused = client.put("by nobody", "").await.err().context("nobody may write")?;
        ensure!(refused.message() == NO_USER, "{refused:?}");
    }
    Ok(root)
}

/// Disables authentication, so that the cluster can be compared at the end.
async fn disable(client: &Client, root: &Caller) -> Result<()> {
    let disable = async || client.auth.clone().auth_disable(root.request(pb::AuthDisableRequest {})).await;
    repeated("", disable).await
}

/// A member from before authentication stops at the first change of users. So nobody can make one before its upgrade.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_are_managed_only_after_the_upgrade_of_the_last_member() -> Result<()> {
    let mut cluster = Cluster::prepare(three_members().arg("--bcrypt-cost=4")).await?;
    let older = OlderPeer::start(cluster[2].peer_port())?;
    cluster[0].spawn()?;
    cluster[1].spawn()?;
    cluster.ready().await?;
    for at in [0, 1] {
        refuses_users(&cluster.client(at), &["m2"]).await?;
        repeated("", async || cluster.client(at).put("k", "v").await).await?;
    }
    drop(older);
    cluster[2].start_again().await?;
    cluster.ready().await?;
    let root = use_authentication(&cluster).await?;
    disable(&cluster.client(0), &root).await?;
    cluster.finish().await
}

/// The same with real members of the older build.
#[ignore = "needs a server from before authentication, named by OLDER_ETCD_BIN"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_from_before_authentication_is_upgraded_member_by_member() -> Result<()> {
    let older = std::env::var_os("OLDER_ETCD_BIN").context("OLDER_ETCD_BIN is not set")?;
    let older = Program::at(older.into(), true);
    let mut shape = three_members().arg("--bcrypt-cost=4");
    shape.program = older.clone();
    let mut cluster = Cluster::start(shape).await?;
    for at in 0..3 {
        for client in cluster.clients() {
            repeated("", async || client.put(format!("before {at}"), "v").await).await?;
        }
        cluster[at].terminate().await?;
        cluster[at].options_mut().program = program();
        cluster[at].start_again().await?;
        cluster.ready().await?;
        for client in cluster.clients() {
            repeated("", async || client.put(format!("after {at}"), "v").await).await?;
        }
        let older = &["m1", "m2"][at.min(2)..];
        for upgraded in (0..=at).filter(|_| !older.is_empty()) {
            refuses_users(&cluster.client(upgraded), older).await?;
        }
    }
    let root = use_authentication(&cluster).await?;

    // The older build does not start again, and the member returns with the new one.
    cluster[1].terminate().await?;
    cluster[1].options_mut().program = older;
    cluster[1].spawn()?;
    let ended = cluster[1].wait_exit(std::time::Duration::from_secs(60)).await?;
    ensure!(
        !ended.success() && cluster[1].log().contains("authentication"),
        "{ended}: {}",
        cluster[1].log_tail()
    );
    cluster[1].options_mut().program = program();
    cluster[1].start_again().await?;
    // A restarted member does not know earlier tokens, so this goes to another one.
    disable(&cluster.client(0), &root).await?;
    cluster.finish().await
}

/// An older member would stop at a compressed command. A member without the flag reads it, also after a kill.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_compressed_only_after_the_upgrade_of_the_last_member() -> Result<()> {
    let mut cluster = Cluster::prepare(three_members()).await?;
    let older = OlderPeer::start(cluster[2].peer_port())?;
    cluster[0].options_mut().args.extend(["--compress-writes".into(), "--replication-threads=2".into()]);
    cluster[0].spawn()?;
    cluster[1].spawn()?;
    cluster.ready().await?;
    let value = "managedFields".repeat(10_000);
    let logged_for_a_put = async |cluster: &Cluster| {
        let before = cluster[1].metric("etcd_disk_wal_write_bytes_total")?;
        repeated("", async || cluster.client(0).put("k", value.clone()).await).await?;
        // With a third member, this one need not be part of the quorum.
        eventually("the log has the put", || async {
            let bytes = (cluster[1].metric("etcd_disk_wal_write_bytes_total")? - before) as usize;
            ensure!(bytes > 500);
            Ok(bytes)
        })
        .await
    };
    // This waits for the older member's answer.
    refuses_users(&cluster.client(0), &["m2"]).await?;
    ensure!(logged_for_a_put(&cluster).await? > value.len());
    cluster[0].logs("--compress-writes waits for a member").await?;
    drop(older);
    cluster[2].start_again().await?;
    eventually("a put is compressed", || async {
        ensure!(logged_for_a_put(&cluster).await? < value.len() / 10);
        Ok(())
    })
    .await?;
    cluster[1].kill().await?;
    cluster[1].start_again().await?;
    let found =
        eventually("a read", || async { cluster.client(1).get("k").await?.context("the key") }).await?;
    ensure!(found.value == value);
    cluster.finish().await
}
