//! The connections to the members, one for each endpoint.
//!
//! They are opened at the start, and again whenever they end. Requests go to the connected members in turn. A request
//! waits only while no endpoint is connected and at least one has not failed yet.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use datadir::url::Url;
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use net::dial::client_ports::{Cluster, Settings};
use net::dial::connection_errors::describe_connection_error;
use net::tls::Protocol;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;
use tracing::{debug, warn};

/// The time limit for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before the next attempt to connect. It doubles after each failure, up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// How many bytes of one response a member may send before they are read.
const STREAM_WINDOW: u32 = 256 << 10;
/// The same for all responses on a connection. No limit: clients that do not read must not block the others.
const CONNECTION_WINDOW: u32 = i32::MAX as u32;
/// The interval of pings if the flag is 0. Without pings, requests could wait forever for a member whose host is gone.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// Members end connections with more frequent pings.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// The pings on connections to members.
#[derive(Clone, Copy, Debug)]
pub struct Pings {
    /// The interval. 0: [`PING_INTERVAL`].
    pub interval: Duration,
    /// How long the member may take to respond. Then the connection is closed.
    pub timeout: Duration,
    /// Whether there are pings while no request is open.
    pub while_idle: bool,
}

/// The connections. Clones share them.
#[derive(Clone)]
pub struct Upstream(Arc<Inner>);

struct Inner {
    cluster: Cluster,
    pings: Pings,
    members: watch::Sender<Vec<Member>>,
    /// The number of requests until now.
    turn: AtomicUsize,
}

struct Member {
    url: Url,
    state: State,
    /// Keeps the member connected.
    task: JoinHandle<()>,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.task.abort();
    }
}

enum State {
    Connecting,
    Connected(Connection),
    /// The reason why the last attempt failed. Further attempts follow.
    Failed(String),
}

#[derive(Clone)]
struct Connection {
    requests: SendRequest<Body>,
    /// Is notified when the connection accepts no more requests. Earlier ones may still be open on it.
    closing: Arc<Notify>,
}

impl Upstream {
    /// Connects to these endpoints in the background. There must be at least one.
    ///
    /// # Errors
    /// When an endpoint or a certificate is invalid.
    pub fn new(settings: &Settings, endpoints: &[String], pings: Pings) -> Result<Upstream, String> {
        let cluster = Cluster::new(settings, &endpoints[0])?;
        let members = watch::Sender::new(Vec::new());
        let upstream = Upstream(Arc::new(Inner { cluster, pings, members, turn: AtomicUsize::new(0) }));
        upstream.set_endpoints(endpoints)?;
        Ok(upstream)
    }

    /// Replaces the endpoints. Returns whether there was a change. Open requests continue.
    ///
    /// # Errors
    /// When an endpoint is invalid.
    pub fn set_endpoints(&self, endpoints: &[String]) -> Result<bool, String> {
        let urls =
            endpoints.iter().map(|endpoint| self.0.cluster.url(endpoint)).collect::<Result<Vec<_>, _>>()?;
        Ok(self.0.members.send_if_modified(|members| {
            let before = members.len();
            members.retain(|member| urls.contains(&member.url));
            let mut changed = members.len() < before;
            for url in urls {
                if members.iter().all(|member| member.url != url) {
                    let task = tokio::spawn(self.clone().keep_connected(url.clone()));
                    members.push(Member { url, state: State::Connecting, task });
                    changed = true;
                }
            }
            changed
        }))
    }

    /// The body of an HTTP GET request to one of the members.
    ///
    /// # Errors
    /// When the member does not answer.
    pub async fn get(&self, path: &str) -> anyhow::Result<bytes::Bytes> {
        let (url, _) = self.connection().await?;
        Ok(self.0.cluster.dialer.get(url.as_str(), path).await?.into_body())
    }

    /// Sends a request to a member. If its connection turns out to be closed, sends the request to another one.
    ///
    /// # Errors
    /// `Unavailable` when no member can be reached, or the connection breaks. Then the member may have got the request.
    pub async fn send(&self, mut request: Request<Body>) -> Result<Response<Incoming>, Status> {
        loop {
            let (url, mut connection) = self.connection().await?;
            *request.uri_mut() = uri(&url, request.uri())?;
            let mut failed = match connection.requests.try_send_request(request).await {
                Ok(response) => return Ok(response),
                Err(failed) => failed,
            };
            let Some(unsent) = failed.take_message() else {
                let reason = failed.into_error();
                return Err(Status::unavailable(format!("the connection to {url} broke: {reason}")));
            };
            request = unsent;
            self.set_state(&url, State::Connecting);
            connection.closing.notify_one();
        }
    }

    /// The connection of the next member.
    async fn connection(&self) -> Result<(Url, Connection), Status> {
        let mut members = self.0.members.subscribe();
        loop {
            if let Some(decided) = self.choose(&members.borrow_and_update()) {
                return decided;
            }
            if members.changed().await.is_err() {
                return Err(Status::unavailable("the proxy stops"));
            }
        }
    }

    /// `None`: the caller must wait.
    fn choose(&self, members: &[Member]) -> Option<Result<(Url, Connection), Status>> {
        let connected = members.iter().filter_map(|member| match &member.state {
            State::Connected(connection) if !connection.requests.is_closed() => {
                Some((&member.url, connection))
            }
            _ => None,
        });
        let connected: Vec<_> = connected.collect();
        if !connected.is_empty() {
            let (url, connection) = connected[self.0.turn.fetch_add(1, Ordering::Relaxed) % connected.len()];
            return Some(Ok((url.clone(), connection.clone())));
        }
        let reasons: Option<Vec<_>> = members
            .iter()
            .map(|member| match &member.state {
                State::Failed(reason) => Some(format!("{}: {reason}", member.url)),
                _ => None,
            })
            .collect();
        reasons.map(|reasons| {
            Err(Status::unavailable(format!("no member can be reached: {}", reasons.join("; "))))
        })
    }

    fn set_state(&self, url: &Url, state: State) {
        self.0.members.send_modify(|members| {
            if let Some(member) = members.iter_mut().find(|member| member.url == *url) {
                member.state = state;
            }
        });
    }

    async fn keep_connected(self, url: Url) {
        let mut pause = PAUSE_MIN;
        loop {
            let began = Instant::now();
            match self.connect(&url).await {
                Ok((requests, mut connection)) => {
                    let closing = Arc::new(Notify::new());
                    let connected = Connection { requests, closing: Arc::clone(&closing) };
                    self.set_state(&url, State::Connected(connected));
                    tokio::select! {
                        _ = &mut connection => {}
                        () = closing.notified() => {}
                    }
                    self.set_state(&url, State::Connecting);
                    if began.elapsed() > PAUSE_MAX {
                        pause = PAUSE_MIN;
                    }
                }
                Err(error) => {
                    let reason = describe_connection_error(&error);
                    if pause == PAUSE_MIN {
                        warn!(endpoint = %url, error = reason, "cannot connect to a member");
                    }
                    self.set_state(&url, State::Failed(reason));
                }
            }
            sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }

    /// Opens a connection. It has a task of its own, which ends with the last request.
    async fn connect(&self, url: &Url) -> io::Result<(SendRequest<Body>, JoinHandle<()>)> {
        let Inner { cluster, pings, .. } = &*self.0;
        let opening = async {
            let stream = cluster.dialer.connect(url, Protocol::Http2).await?;
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder
                .timer(TokioTimer::new())
                .initial_stream_window_size(STREAM_WINDOW)
                .initial_connection_window_size(CONNECTION_WINDOW)
                .keep_alive_interval(match pings.interval {
                    Duration::ZERO => PING_INTERVAL,
                    interval => interval.max(PING_INTERVAL_MIN),
                })
                .keep_alive_timeout(pings.timeout)
                .keep_alive_while_idle(pings.while_idle);
            builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)
        };
        let (requests, connection) = timeout(CONNECT_TIMEOUT, opening).await??;
        let url = url.clone();
        let connection = tokio::spawn(async move {
            match connection.await {
                Ok(()) => debug!(endpoint = %url, "a connection to a member ended"),
                Err(error) => debug!(endpoint = %url, %error, "a connection to a member broke"),
            }
        });
        Ok((requests, connection))
    }
}

/// The URI of a request to this member.
fn uri(member: &Url, original: &Uri) -> Result<Uri, Status> {
    let scheme = if member.is_tls() { "https" } else { "http" };
    let authority = if member.is_unix() { "localhost" } else { member.address() };
    let path = original.path_and_query().map_or("/", |path| path.as_str());
    let uri = Uri::builder().scheme(scheme).authority(authority).path_and_query(path).build();
    uri.map_err(|error| Status::internal(format!("the URI of a request to {member}: {error}")))
}

/// For the generated clients.
impl Service<Request<Body>> for Upstream {
    type Response = Response<Incoming>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let upstream = self.clone();
        Box::pin(async move { upstream.send(request).await })
    }
}
