//! HTTP/1.1 requests to the peer ports of etcd. Connections are used again.

use std::collections::HashMap;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use config::help::{ETCD_VERSION, QUORATE_VERSION};
use datadir::url::Url;
use futures::future::BoxFuture;
use http::header::HeaderName;
use http::request::Builder;
use http::{HeaderMap, HeaderValue, Response, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use net::dial::connection_errors::describe_connection_error;
use net::dial::{Dialer, Stream};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::body::Body;

use crate::consensus::config::RaftConfig;
use crate::transport::http::{CLUSTER_ID, PROGRAM};
use crate::transport::link::Link;

/// The header with the sender's release.
pub(crate) const VERSION: &str = "x-server-version";
/// The header with the receiver's id.
pub(crate) const TO: &str = "x-raft-to";
/// etcd closes a connection that is idle for five seconds.
const IDLE_MAX: Duration = Duration::from_secs(3);
/// Each call needs a connection, and so a file descriptor of etcd's. Further calls wait.
const CALLS_MAX: usize = 256;

pub(crate) struct Client {
    dialer: Dialer,
    /// The headers of all requests, and of the responses with streams.
    pub headers: HeaderMap,
    pools: Mutex<HashMap<String, legacy::Client<Connector, Body>>>,
    calls: Semaphore,
}

impl Client {
    pub fn new(config: &RaftConfig) -> Self {
        let headers = [
            (CLUSTER_ID, format!("{:x}", config.cluster_id)),
            ("x-server-from", format!("{:x}", config.member_id)),
            (VERSION, ETCD_VERSION.to_owned()),
            ("x-min-cluster-version", "3.0.0".to_owned()),
            (PROGRAM, QUORATE_VERSION.to_owned()),
            // An etcd that does not know this member yet answers at these URLs.
            ("x-peerurls", config.peer_urls.join(",")),
        ];
        let header =
            |(name, value)| Some((HeaderName::from_static(name), HeaderValue::try_from(value).ok()?));
        Self {
            dialer: config.dialer.clone(),
            headers: headers.into_iter().filter_map(header).collect(),
            pools: Mutex::default(),
            calls: Semaphore::new(CALLS_MAX),
        }
    }

    /// Sends a request whose URI is only a path. The caller sets the time limit.
    pub async fn open(&self, link: &Link, head: Builder, body: Body) -> anyhow::Result<Response<Incoming>> {
        let url = Url::parse(&link.connections.url()).map_err(anyhow::Error::msg)?;
        let mut request = head.header(TO, link.name()).body(body)?;
        request.headers_mut().extend(self.headers.clone());
        let host = if url.is_unix() { "localhost" } else { url.address() };
        *request.uri_mut() = format!("http://{host}{}", request.uri()).parse()?;
        let response = (self.pools.lock().entry(url.to_string()))
            .or_insert_with(|| {
                let mut pool = legacy::Client::builder(TokioExecutor::new());
                pool.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_MAX);
                pool.build(Connector { dialer: self.dialer.clone(), url })
            })
            .request(request);
        Ok(response.await?)
    }

    /// Like [`Client::open`], and reads the response.
    pub async fn call(&self, link: &Link, head: Builder, body: Bytes) -> anyhow::Result<Response<Bytes>> {
        let _turn = self.calls.acquire().await?;
        let (head, body) = self.open(link, head, Body::new(Full::new(body))).await?.into_parts();
        Ok(Response::from_parts(head, read(body).await?))
    }
}

/// Reads a whole body.
pub(crate) async fn read(body: Incoming) -> anyhow::Result<Bytes> {
    let body = Limited::new(body, proto::peer::MESSAGE_BYTES_MAX).collect().await;
    Ok(body.map_err(|error| anyhow!(error))?.to_bytes())
}

/// The next bytes of a body. `None`: it has ended.
pub(crate) async fn next_bytes(body: &mut Incoming) -> anyhow::Result<Option<Bytes>> {
    Ok(body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok()))
}

/// The text of a header; empty if there is none.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

#[derive(Clone)]
struct Connector {
    dialer: Dialer,
    url: Url,
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Stream>>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let Self { dialer, url } = self.clone();
        Box::pin(async move {
            let stream = dialer.without_limits().connect_http1(&url).await;
            stream.map(TokioIo::new).map_err(|error| io::Error::other(describe_connection_error(&error)))
        })
    }
}
