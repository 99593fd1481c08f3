//! The HTTP endpoints for health, version and metrics.
//!
//! [`handle`] returns the response to a request. It reads the state of the member
//! through [`Health`]. Bodies, headers and status codes equal etcd's, byte for
//! byte, because probes and scripts compare them.

mod health;
pub mod listener;
pub mod paths;
mod pprof;
mod vars;

use std::collections::BTreeSet;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};

use base::threads;
use bytes::Bytes;
use config::Config;
use config::help::ETCD_VERSION;
use http::header::{
    ACCEPT_ENCODING, ALLOW, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, ORIGIN,
};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::Full;
use observe::hidden;
use observe::metrics::METRICS;
use proto::etcdserverpb as pb;
use tokio::sync::{Mutex, oneshot};
use tokio_rustls::server::TlsStream;

use crate::tls::Acceptor;

/// Proxies add one of these to a request.
const FORWARDING_HEADERS: [&str; 5] =
    ["forwarded", "x-forwarded-for", "x-forwarded-proto", "x-real-ip", "via"];

/// The outcome of a check, with the reason when it failed.
pub type Checked<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

/// The state of the member, as the endpoints need it.
pub trait Health: Send + Sync + 'static {
    /// The leader's id, 0 when none is known.
    fn leader(&self) -> u64;
    /// The active alarms.
    fn alarms(&self) -> Vec<pb::AlarmMember>;
    /// Checks whether this member has a view of its own data. Reads no data.
    fn serializable_read(&self) -> Checked<'_>;
    /// Checks whether this member can do a linearizable read.
    fn linearizable_read(&self) -> Checked<'_>;
    /// The finding, if this member's data is damaged.
    fn damage(&self) -> Option<String> {
        None
    }
    /// Whether clients of the API need a login.
    fn needs_login(&self) -> bool {
        true
    }
    /// Whether this member is a learner.
    fn is_learner(&self) -> bool;
    /// The cluster version; `None` until the members have agreed on one.
    fn cluster_version(&self) -> Option<String>;
    /// The version of etcd that can read a snapshot of the state; `None` while there is no state.
    fn storage_version(&self) -> Option<String>;
    /// etcd's variable `raft.status`; null while the member starts.
    fn raft_status(&self) -> serde_json::Value {
        serde_json::Value::Null
    }
    /// Updates the gauges that show the current state, just before the metrics are read.
    fn before_scrape(&self) {}
}

/// The page for people, on the metrics port.
pub trait Page: Send + Sync + 'static {
    /// The response to a GET request for `/ui` or a path below it.
    fn render<'a>(
        &'a self,
        request: PageRequest<'a>,
    ) -> Pin<Box<dyn Future<Output = Response<Full<Bytes>>> + Send + 'a>>;
}

/// The other end of a connection.
#[derive(Clone, Debug, Default)]
pub struct Visitor {
    /// True if the connection uses TLS.
    pub encrypted: bool,
    /// True if the client has shown a certificate, which the port has verified.
    pub has_certificate: bool,
    /// The common name in that certificate, if it is the name of a user.
    pub common_name: Option<Arc<str>>,
    /// The address of the client. `None`: a Unix socket.
    pub address: Option<SocketAddr>,
}

impl Visitor {
    /// The client of a connection that `acceptor` has accepted.
    pub fn with_tls<S>(acceptor: &Acceptor, stream: &TlsStream<S>, address: Option<SocketAddr>) -> Self {
        // A port asks for a certificate only if it verifies it.
        let has_certificate = stream.get_ref().1.peer_certificates().is_some();
        Self { encrypted: true, has_certificate, common_name: acceptor.common_name(stream), address }
    }

    /// Returns true if the request comes from this host, and no proxy says that it has forwarded it.
    pub fn is_local(&self, headers: &HeaderMap) -> bool {
        let is_loopback = self.address.is_none_or(|address| address.ip().to_canonical().is_loopback());
        is_loopback && !FORWARDING_HEADERS.iter().any(|name| headers.contains_key(*name))
    }

    /// Returns true if the request may learn names of keys without a login. etcd shows none on these paths, so people open them
    /// widely.
    pub fn may_see_names(&self, headers: &HeaderMap) -> bool {
        self.has_certificate || self.is_local(headers)
    }
}

/// A GET request for the page.
pub struct PageRequest<'a> {
    /// The path.
    pub path: &'a str,
    /// The headers.
    pub headers: &'a HeaderMap,
    /// The client.
    pub visitor: &'a Visitor,
}

/// The kind of port that received a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// A port for clients: all endpoints, with CORS headers.
    Client,
    /// `--listen-metrics-urls`: only metrics, health and the page for people.
    Metrics,
}

/// The settings of a port, and access to the member's state.
#[derive(Clone)]
pub struct HttpContext {
    health: Arc<dyn Health>,
    port: Port,
    /// The origins that `--cors` allows; `None`: all origins.
    origins: Option<Arc<BTreeSet<String>>>,
    /// The names that a Host header may have on a connection without TLS; `None`: all names.
    hosts: Option<Arc<BTreeSet<String>>>,
    /// Whether the port has the JSON gateway.
    pub serves_json: bool,
    /// The page for people, if the port has one.
    pub page: Option<Arc<dyn Page>>,
    /// Whether the port serves `/debug/pprof/`.
    has_profiles: bool,
    /// Whether the client port refuses callers without a certificate. They get no names here either.
    needs_certificate: bool,
}

impl HttpContext {
    /// The context of a port.
    pub fn new(config: &Config, port: Port, health: Arc<dyn Health>) -> HttpContext {
        let listed = |list: &[String]| {
            let all = list.is_empty() || list.iter().any(|item| item == "*");
            (!all).then(|| Arc::new(list.iter().cloned().collect()))
        };
        HttpContext {
            health,
            port,
            origins: listed(&config.flags.cors.0),
            hosts: listed(&config.flags.host_whitelist.0),
            serves_json: port == Port::Client && config.flags.enable_grpc_gateway,
            page: None,
            needs_certificate: config.flags.client_cert_auth || !config.flags.trusted_ca_file.is_empty(),
            has_profiles: port == Port::Client && config.has_profiles(),
        }
    }

    fn allows_host(&self, host: Option<&str>) -> bool {
        self.hosts.as_ref().is_none_or(|hosts| hosts.contains(name_of(host)))
    }

    /// Whether the page may be read under this name without TLS. A website can give its own name the address of a
    /// member, and could then read the page with the browser of an operator.
    fn allows_page(&self, host: Option<&str>) -> bool {
        let name = name_of(host);
        let is_listed = self.hosts.as_ref().is_some_and(|hosts| hosts.contains(name));
        is_listed || name == "localhost" || name.parse::<IpAddr>().is_ok()
    }
}

/// The name or the address in a `Host` header, without the port.
fn name_of(host: Option<&str>) -> &str {
    let host = host.unwrap_or_default();
    match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    }
}

/// The host that a client asked for.
fn host_of<B>(request: &Request<B>) -> Option<&str> {
    let host = request.headers().get(http::header::HOST).and_then(|host| host.to_str().ok());
    host.or_else(|| request.uri().host())
}

/// Answers a request that is neither gRPC nor for the JSON gateway. The body of the request is ignored.
pub async fn handle<B>(
    request: Request<B>,
    context: &HttpContext,
    visitor: &Visitor,
) -> Response<Full<Bytes>> {
    let encrypted = visitor.encrypted;
    let path = request.uri().path();
    if context.page.is_some() && matches!(path, "/" | "/ui/") {
        return paths::redirect(&request, "/ui");
    }
    if let Some(page) = context.page.as_ref().filter(|_| path == "/ui" || path.starts_with("/ui/")) {
        if !encrypted && !context.allows_page(host_of(&request)) {
            let advice = "use the IP address of the member, or add this host name to --host-whitelist";
            return plain_error(StatusCode::FORBIDDEN, advice);
        }
        let visit = PageRequest { path, headers: request.headers(), visitor };
        return get(&request, page.render(visit)).await;
    }
    match context.port {
        Port::Metrics => route(&request, context, visitor).await,
        Port::Client => match check_host(&request, context, encrypted) {
            Ok(cors) => cors.add_to(route(&request, context, visitor).await),
            Err(response) => *response,
        },
    }
}

/// The headers that let browsers read a response (CORS).
pub struct Cors {
    allowed: Option<HeaderValue>,
}

/// Checks whether a port for clients serves a request. `--host-whitelist` applies only to connections without TLS.
///
/// # Errors
/// The whole response, if the host is not allowed or the method is OPTIONS.
pub fn check_host<B>(
    request: &Request<B>,
    context: &HttpContext,
    encrypted: bool,
) -> Result<Cors, Box<Response<Full<Bytes>>>> {
    let host = host_of(request);
    if !encrypted && !context.allows_host(host) {
        let host = host.unwrap_or_default();
        let text = format!("\ncors: {host:?} request is not allowed: host is not on --host-whitelist");
        return Err(plain_error(StatusCode::MISDIRECTED_REQUEST, &text).into());
    }
    let allowed = match &context.origins {
        None => Some(HeaderValue::from_static("*")),
        Some(origins) => {
            let origin = request.headers().get(ORIGIN).cloned();
            origin.filter(|origin| origin.to_str().is_ok_and(|origin| origins.contains(origin)))
        }
    };
    let cors = Cors { allowed };
    match *request.method() == Method::OPTIONS {
        true => Err(cors.add_to(Response::new(Full::default())).into()),
        false => Ok(cors),
    }
}

impl Cors {
    /// Adds the headers to a response, if the origin of the request is allowed.
    pub fn add_to<B>(self, mut response: Response<B>) -> Response<B> {
        let Some(allowed) = self.allowed else { return response };
        let headers = response.headers_mut();
        for (name, value) in [
            ("access-control-allow-methods", HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE")),
            ("access-control-allow-origin", allowed),
            ("access-control-allow-headers", HeaderValue::from_static("accept, content-type, authorization")),
        ] {
            headers.insert(HeaderName::from_static(name), value);
        }
        response
    }
}

async fn route<B>(request: &Request<B>, context: &HttpContext, visitor: &Visitor) -> Response<Full<Bytes>> {
    if let Some(redirect) = paths::to_clean(request) {
        return redirect;
    }
    let path = request.uri().path();
    let query = request.uri().query().unwrap_or_default();
    let health = context.health.as_ref();
    if path == "/health" {
        return get(request, health::health(query, health)).await;
    }
    for (probe, checks) in [("livez", health::LIVEZ), ("readyz", health::READYZ)] {
        let Some(rest) = path.strip_prefix('/').and_then(|path| path.strip_prefix(probe)) else { continue };
        match rest.strip_prefix('/') {
            None if rest.is_empty() => {
                return get(request, health::probe(probe, checks, query, health)).await;
            }
            Some("") => return get(request, health::probe(probe, checks, query, health)).await,
            Some(name) => {
                if let Some(check) = checks.iter().find(|check| check.name() == name) {
                    return get(request, health::probe(probe, std::slice::from_ref(check), query, health))
                        .await;
                }
            }
            None => {}
        }
    }
    if context.has_profiles
        && let Some(profile) = path.strip_prefix("/debug/pprof")
    {
        // Boxed, so that the future of other requests stays small.
        return Box::pin(pprof::profile_page(profile, query)).await;
    }
    match (path, context.port) {
        ("/metrics", _) => {
            let may_read_keys = context.port == Port::Client && !health.needs_login();
            let is_admitted = visitor.has_certificate || !context.needs_certificate;
            let shows_names = may_read_keys || is_admitted && visitor.may_see_names(request.headers());
            let health = Arc::clone(&context.health);
            let compresses = accepts_gzip(request.headers());
            let body = render_on_thread(move || {
                let text = scrape(&*health, shows_names);
                if compresses { observe::gzip::compress(&text) } else { text }
            });
            let mut response =
                respond(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", body.await);
            if compresses {
                response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            }
            METRICS.process.scrapes.with_label_values(&["200"]).inc();
            response
        }
        ("/version", Port::Client) => get(request, async { version(health) }).await,
        ("/debug/vars", Port::Client) => {
            let health = Arc::clone(&context.health);
            let body = render_on_thread(move || vars::render(&health.raft_status()));
            get(request, async { respond(StatusCode::OK, "application/json; charset=utf-8", body.await) })
                .await
        }
        _ => plain_error(StatusCode::NOT_FOUND, "404 page not found"),
    }
}

/// Returns true if `Accept-Encoding` names gzip, with a weight above 0.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|entry| {
        let (coding, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
        coding.trim() == "gzip" && weight.trim().trim_start_matches("q=").parse() != Ok(0.0_f32)
    })
}

/// Returns all metrics as text.
fn scrape(health: &dyn Health, shows_names: bool) -> Vec<u8> {
    METRICS.process.scrapes_in_flight.inc();
    health.before_scrape();
    let text = METRICS.render();
    METRICS.process.scrapes_in_flight.dec();
    if shows_names { text } else { hidden::in_metrics(&text) }
}

/// Renders a text on its own thread, because this takes milliseconds. Only one such thread runs at a time.
async fn render_on_thread<T: Send + 'static>(render: impl FnOnce() -> T + Send + 'static) -> T {
    static LOCK: LazyLock<Arc<Mutex<()>>> = LazyLock::new(Arc::default);
    let lock = Arc::clone(&LOCK).lock_owned().await;
    let (done, rendered) = oneshot::channel();
    threads::spawn_or_run("scrape", move || {
        // The thread keeps the lock until it ends. Otherwise each client that gives up early would leave one behind.
        let _lock = lock;
        done.send(render()).ok();
    });
    rendered.await.expect("the thread sends its result")
}

/// Answers a GET and refuses every other method.
async fn get<B>(
    request: &Request<B>,
    answer: impl Future<Output = Response<Full<Bytes>>>,
) -> Response<Full<Bytes>> {
    if request.method() == Method::GET {
        return answer.await;
    }
    let mut response = plain_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

fn version(health: &dyn Health) -> Response<Full<Bytes>> {
    let cluster = health.cluster_version();
    let storage = health.storage_version();
    respond(StatusCode::OK, "application/json", version_body(cluster.as_deref(), storage.as_deref()))
}

/// The body of `/version` for this cluster version and storage version.
pub fn version_body(cluster: Option<&str>, storage: Option<&str>) -> String {
    format!(
        "{{\"etcdserver\":\"{ETCD_VERSION}\",\"etcdcluster\":\"{}\",\"storage\":\"{}\"}}",
        cluster.unwrap_or("not_decided"),
        storage.unwrap_or("unknown"),
    )
}

/// A response with a body, its type and its length.
pub fn respond(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<Full<Bytes>> {
    let body = body.into();
    let length = HeaderValue::from(body.len());
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CONTENT_LENGTH, length);
    response
}

/// A line of text, as from Go's `http.Error`. Its headers stop browsers from guessing another content type.
pub fn plain_error(status: StatusCode, text: &str) -> Response<Full<Bytes>> {
    let mut response = respond(status, "text/plain; charset=utf-8", format!("{text}\n"));
    add_nosniff(&mut response);
    response
}

fn add_nosniff(response: &mut Response<Full<Bytes>>) {
    response
        .headers_mut()
        .insert(HeaderName::from_static("x-content-type-options"), HeaderValue::from_static("nosniff"));
}

#[cfg(test)]
mod tests;
