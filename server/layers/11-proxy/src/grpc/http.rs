//! Health and metrics over HTTP, of the cluster and of the proxy.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ALLOW, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use net::dial::client_ports::Settings;
use net::http::{plain_error, respond};
use observe::metrics::METRICS;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::time::timeout;
use tracing::warn;

use super::caller::is_refused_without_login;
use super::namespace::{HasKeys, Namespace};
use super::upstream::{Pings, Upstream};

/// The time limits for a read and for a watch.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The key that the checks read.
const KEY: &[u8] = b"a";

/// A client of this proxy, which checks the proxy itself. It connects at the first check.
pub struct OwnClient {
    address: String,
    settings: Settings,
    pings: Pings,
    upstream: OnceLock<Result<Upstream, String>>,
}

impl OwnClient {
    /// A client for the proxy at this address.
    pub fn new(address: String, settings: Settings, pings: Pings) -> OwnClient {
        OwnClient { address, settings, pings, upstream: OnceLock::new() }
    }

    async fn check(&self) -> Result<(), String> {
        if self.address.is_empty() {
            return Err("no connection to proxy".to_owned());
        }
        let connect = || Upstream::new(&self.settings, std::slice::from_ref(&self.address), self.pings);
        let upstream = self.upstream.get_or_init(connect).as_ref().map_err(Clone::clone)?;
        check_read(upstream, &Namespace::default()).await?;
        let create = pb::WatchCreateRequest { key: KEY.into(), ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let created = async {
            let requests =
                futures::StreamExt::chain(futures::stream::iter([create]), futures::stream::pending());
            WatchClient::new(upstream.clone()).watch(requests).await?.into_inner().message().await
        };
        match timeout(WATCH_TIMEOUT, created).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err("WATCH TIMEOUT".to_owned()),
        }
    }
}

/// Answers a request that is not gRPC.
pub async fn serve<B>(
    request: &Request<B>,
    upstream: &Upstream,
    namespace: &Namespace,
    own_client: &OwnClient,
) -> Response<Full<Bytes>> {
    if let Some(redirect) = net::http::paths::to_clean(request) {
        return redirect;
    }
    let checked = match request.uri().path() {
        "/metrics" => return member_metrics(upstream).await,
        "/proxy/metrics" => return own_metrics().await,
        "/health" | "/proxy/health" if request.method() != Method::GET => {
            let mut response = plain_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
            return response;
        }
        "/health" => check_read(upstream, namespace).await,
        "/proxy/health" => own_client.check().await,
        _ => return plain_error(StatusCode::NOT_FOUND, "404 page not found"),
    };
    match checked {
        Ok(()) => {
            METRICS.server.health_success.inc();
            respond(StatusCode::OK, "text/plain; charset=utf-8", "{\"health\":\"true\",\"reason\":\"\"}")
        }
        Err(reason) => {
            METRICS.server.health_failures.inc();
            warn!(reason, path = request.uri().path(), "health check failed");
            let reason = serde_json::Value::from(reason);
            plain_error(
                StatusCode::SERVICE_UNAVAILABLE,
                &format!("{{\"health\":\"false\",\"reason\":{reason}}}"),
            )
        }
    }
}

/// Reads a key. The proxy has no login, so a refusal for that reason also shows that the cluster works.
async fn check_read(upstream: &Upstream, namespace: &Namespace) -> Result<(), String> {
    let mut request = pb::RangeRequest { key: KEY.into(), ..Default::default() };
    request.convert(namespace);
    let mut client = KvClient::new(upstream.clone());
    match timeout(READ_TIMEOUT, client.range(request)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) if is_refused_without_login(&status) => Ok(()),
        Ok(Err(status)) => Err(format!("GET ERROR:{}", status.message())),
        Err(_elapsed) => Err("GET ERROR:context deadline exceeded".to_owned()),
    }
}

async fn member_metrics(upstream: &Upstream) -> Response<Full<Bytes>> {
    match upstream.get("/metrics").await {
        // The member may trust the proxy, but not all of its callers.
        Ok(text) => respond(StatusCode::OK, "text/plain; version=0.0.4", observe::hidden::in_metrics(&text)),
        Err(error) => {
            warn!(error = format!("{error:#}"), "cannot read the metrics of a member");
            plain_error(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error")
        }
    }
}

async fn own_metrics() -> Response<Full<Bytes>> {
    match tokio::task::spawn_blocking(|| METRICS.render()).await {
        Ok(text) => respond(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text),
        Err(error) => plain_error(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}
