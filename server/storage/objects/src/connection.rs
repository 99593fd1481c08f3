//! The HTTP client of all providers: hyper, with the workspace's own TLS.
//!
//! It reuses connections, and sends each request once. Two limits cover all steps of a request: one for opening a
//! connection, and one for the time in which no byte moves on it.

use std::error::Error;
use std::io;
use std::iter::successors;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use gotext::NoProxy;
use http::header::CONTENT_RANGE;
use http::{Response, StatusCode, Uri};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower_service::Service;
use trust::{Roots, Verifier};

use crate::idle::Idle;
use crate::page::{self, IsList};

/// How long the name lookup, the connection, a proxy's tunnel and the TLS handshake may take together. That is two lost
/// lookups of five seconds, and 30 round trips of 300 ms.
const OPEN_MAX: Duration = Duration::from_secs(20);
/// How long nothing may move on a connection. A store may be silent while it joins the parts of a large object.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The reason why a request got no usable response.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Lost(pub(crate) String);

/// An error after which the request can be repeated.
pub(crate) fn interrupted(reason: impl Into<String>) -> HttpError {
    HttpError::new(HttpErrorKind::Interrupted, Lost(reason.into()))
}

/// The server's certificate was refused.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Untrusted(String);

/// The store answered with the status 501.
#[derive(Debug, thiserror::Error)]
#[error("the store does not implement this request (501 Not Implemented)")]
pub(crate) struct NotImplemented;

/// The authorities by which servers are verified. By default, those of this host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tls(Option<Arc<ClientConfig>>);

impl Tls {
    /// Trusts only the certificates in a PEM file.
    pub(crate) fn of_file(path: &Path) -> Result<Self, String> {
        Ok(Self(Some(trusting(Roots::read(path)?))))
    }
}

/// An HTTP client. Copies share their connections.
#[derive(Clone, Debug)]
pub(crate) struct Http(Client<Connector, HttpRequestBody>);

impl Http {
    /// A client without connections. A host may take `connect_max` to accept one.
    pub(crate) fn new(tls: Tls, connect_max: Duration) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(connect_max));
        let connector = Connector { tcp, tls, proxy: Arc::new(Proxy::from_environment()) };
        let client = Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector);
        Self(client)
    }

    /// Sends a request once.
    pub(crate) async fn send(
        &self,
        request: HttpRequest,
    ) -> Result<Response<Incoming>, (HttpErrorKind, String)> {
        self.0.request(request).await.map_err(|error| {
            let is_final = error.source().is_some_and(|cause| cause.is::<Untrusted>());
            let kind = if is_final { HttpErrorKind::Unknown } else { HttpErrorKind::Interrupted };
            (kind, reason(&error))
        })
    }
}

impl object_store::client::HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let endpoint = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let is_list = request.extensions().get::<IsList>().is_some();
        let response = self.send(request).await.map_err(|(kind, reason)| {
            let advice = match kind {
                HttpErrorKind::Interrupted => "and the network",
                _ => "or name its CA in SSL_CERT_FILE (for S3 also in AWS_CA_BUNDLE)",
            };
            HttpError::new(kind, Lost(format!("{reason}: check the endpoint {endpoint}, {advice}")))
        })?;
        if response.status() == StatusCode::NOT_IMPLEMENTED {
            // Unlike the other statuses from 500 on, this one is final.
            return Err(HttpError::new(HttpErrorKind::Unknown, NotImplemented));
        }
        let (mut head, body) = response.into_parts();
        // Some stores send a range with the status 200.
        if head.status == StatusCode::OK && head.headers.contains_key(CONTENT_RANGE) {
            head.status = StatusCode::PARTIAL_CONTENT;
        }
        let body = body.map_err(|error| interrupted(reason(&error)));
        let mut body = HttpResponseBody::new(body);
        if is_list && head.status.is_success() {
            let (page, end) = page::prepare(&body.bytes().await?);
            head.extensions.insert(end);
            body = page.into();
        }
        Ok(HttpResponse::from_parts(head, body))
    }
}

/// The innermost reason, in the words of Go if it is a system error.
fn reason(error: &(dyn Error + 'static)) -> String {
    let causes = || successors(Some(error), |error| (*error).source());
    let system = causes().filter_map(|error| error.downcast_ref::<io::Error>()).last();
    match (system, causes().last()) {
        (Some(error), _) => gotext::io_error(error),
        (None, Some(last)) => last.to_string(),
        (None, None) => error.to_string(),
    }
}

/// Opens connections, through a proxy if the environment names one for `https`.
#[derive(Clone, Debug)]
struct Connector {
    tcp: HttpConnector,
    tls: Tls,
    proxy: Arc<Proxy>,
}

/// The proxy for `https`, and the hosts that are connected directly.
#[derive(Debug)]
struct Proxy {
    matcher: Matcher,
    exceptions: NoProxy,
}

impl Proxy {
    fn from_environment() -> Self {
        let names = ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"];
        let url = names.into_iter().find_map(|name| std::env::var(name).ok().filter(|url| !url.is_empty()));
        let matcher = Matcher::builder().https(url.unwrap_or_default()).build();
        Self { matcher, exceptions: NoProxy::from_environment() }
    }
}

type Failure = Box<dyn Error + Send + Sync>;

/// A connection, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Connection for Idle<Box<dyn Stream>> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Idle<Box<dyn Stream>>>;
    type Error = Failure;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let opening = self.clone().open(uri);
        Box::pin(async move {
            let opened = timeout(OPEN_MAX, opening).await;
            let late = |_| format!("no connection after {} s", OPEN_MAX.as_secs());
            Ok(TokioIo::new(Idle::new(opened.map_err(late)??, IDLE_MAX)))
        })
    }
}

impl Connector {
    async fn open(mut self, uri: Uri) -> Result<Box<dyn Stream>, Failure> {
        if uri.scheme_str() != Some("https") {
            return Ok(Box::new(with_small_buffer(self.tcp.call(uri).await?)));
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let is_direct = self.proxy.exceptions.covers(&host, uri.port_u16().unwrap_or(443));
        let stream = match self.proxy.matcher.intercept(&uri).filter(|_| !is_direct) {
            Some(proxy) => {
                let mut tunnel = Tunnel::new(proxy.uri().clone(), self.tcp);
                if let Some(password) = proxy.basic_auth() {
                    tunnel = tunnel.with_auth(password.clone());
                }
                let name = proxy.uri().authority().map(ToString::to_string).unwrap_or_default();
                // This limit ends first, so that the error names the proxy.
                let tunnel = timeout(OPEN_MAX * 3 / 4, tunnel.call(uri)).await;
                let tunnel =
                    tunnel.map_or(Err("no answer".to_owned()), |it| it.map_err(|error| reason(&error)));
                tunnel.map_err(|reason| format!("proxy {name} (HTTPS_PROXY): {reason}"))?
            }
            None => self.tcp.call(uri).await?,
        };
        let tls = TlsConnector::from(self.tls.0.unwrap_or_else(|| Arc::clone(&TLS)));
        let connected = tls.connect(ServerName::try_from(host)?, with_small_buffer(stream));
        Ok(Box::new(connected.await.map_err(explain)?))
    }
}

/// Lets the kernel keep few bytes that it has not sent yet. Otherwise it takes megabytes at once, and a slow upload looks
/// stalled while they leave.
fn with_small_buffer(stream: TokioIo<TcpStream>) -> TcpStream {
    // An error means that the connection is closed. The first write reports it.
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(stream.inner()).set_tcp_notsent_lowat(128 << 10).ok();
    stream.into_inner()
}

/// Verifies servers by the CA certificates of this host, or those in `SSL_CERT_FILE`. Reading them takes milliseconds,
/// so only the first connection with TLS does it.
static TLS: LazyLock<Arc<ClientConfig>> =
    LazyLock::new(|| trusting(Roots::readable(rustls_native_certs::load_native_certs().certs)));

fn trusting(roots: Roots) -> Arc<ClientConfig> {
    let provider = Arc::new(trust::provider());
    let verifier = Verifier::new(roots, &provider);
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has cipher suites for TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    Arc::new(config)
}

/// An error of a TLS handshake, with a text for the user.
fn explain(error: io::Error) -> Failure {
    match error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>()) {
        Some(error @ rustls::Error::InvalidCertificate(_)) => Untrusted(trust::describe(error)).into(),
        Some(error) => trust::describe(error).into(),
        None => error.into(),
    }
}
