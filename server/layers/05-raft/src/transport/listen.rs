//! The peer port. It has its own thread, so that client requests do not delay the messages of other members.
//!
//! Once consensus runs, its runtime serves the connections: it answers the requests
//! of peers without a switch between threads. Older connections are closed then, and
//! the peers connect again. With `--replication-threads`, the port's thread keeps the sockets, TLS and
//! HTTP/2, and only the calls run on that runtime.
//!
//! The port answers as soon as the process runs. While the member starts, it refuses
//! requests at once: a peer must not wait in a queue. A connection from that time refuses all
//! gRPC calls until its end. A stream would keep it half closed, and the peer's next call would fail on it.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Context as _;
use base::shutdown::stopped;
use base::threads;
use datadir::url::Url;
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use net::descriptors::Caller;
use net::listen::{Accepted, AsyncListener, FirstRequest, HEAD_BYTES_MAX, Listener, OpeningTimeout, Stream};
use net::timed::{Limits, PING_TIMEOUT, Timed};
use net::tls::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;
use tracing::{debug, error, info};

use super::http::PeerHttp;

/// The refusal of each call while the member starts.
pub(crate) const STARTING: &str = "the member is starting";

/// The bytes that a peer may send on a connection, or on one stream, before this member reads them.
const WINDOW: u32 = 8 << 20;
/// The maximum length of an HTTP/2 frame in bytes.
const FRAME: u32 = 256 << 10;
/// The number of calls that a peer may cancel before this member has read them.
const RESETS: usize = 4096;
/// The number of open calls on one connection. On a long link, many forwarded calls wait, and votes must pass them.
const CALLS_MAX: u32 = 1 << 16;
/// The interval between pings on a connection without incoming data. `--raft-read-timeout` is at least five seconds.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// The time limit for the headers of an HTTP/1.1 request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(300);
/// The time limit for running calls when the port closes. Consensus has ended by then, so no caller needs its answer.
const GRACE: Duration = Duration::from_millis(500);

/// A gRPC service that can answer on the peer port.
pub trait Grpc:
    Service<
        Request<Incoming>,
        Response = Response<Body>,
        Error = Infallible,
        Future: Future<Output = Result<Response<Body>, Infallible>> + Send,
    > + Clone
    + Send
    + 'static
{
}

impl<G> Grpc for G
where
    G: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    G::Future: Future<Output = Result<Response<Body>, Infallible>> + Send,
{
}

/// A service that is set after the port has opened. Until then, every call fails as unavailable.
pub struct DeferredService<G>(watch::Sender<Option<Started<G>>>);

/// The service, and the runtimes of a connection and its calls.
#[derive(Clone)]
struct Started<G> {
    grpc: G,
    calls: Handle,
    /// False: the connection runs beside its calls.
    stays_on_port: bool,
}

impl<G> Default for DeferredService<G> {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl<G> DeferredService<G> {
    /// Sets the service, and the runtime of consensus for its calls. Existing connections are closed, and the peers connect
    /// again. `stays_on_port`: the new connections run on the port's thread.
    pub fn set(&self, grpc: G, calls: Handle, stays_on_port: bool) {
        self.0.send_replace(Some(Started { grpc, calls, stays_on_port }));
    }
}

/// The connection of a request. Each request has it as an extension.
#[derive(Clone)]
pub struct Connection {
    /// The runtime that reads it.
    pub runtime: Handle,
    /// The caller's address. `None`: it is a tunnel or a Unix socket.
    pub remote: Option<SocketAddr>,
}

/// Starts the calls of HTTP/2 on a runtime.
#[derive(Clone)]
struct Calls(Handle);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Calls {
    fn execute(&self, call: F) {
        self.0.spawn(call);
    }
}

/// Serves the peer port on a new thread, until `stop` is true. The running calls then get a short time to finish.
///
/// # Errors
/// If the system refuses the thread or its runtime.
pub fn serve<G: Grpc + Sync>(
    sockets: Vec<(Listener, Url)>,
    tls: Option<Acceptor>,
    grpc: &DeferredService<G>,
    http: PeerHttp,
    limits: Limits,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<JoinHandle<()>> {
    let runtime = threads::runtime("peers-files", threads::BLOCKING_MAX).context("peers runtime")?;
    let started = grpc.0.subscribe();
    let serving = move || {
        runtime.block_on(async {
            let mut ports = JoinSet::new();
            for (listener, url) in sockets {
                info!(address = %url, "serving peer traffic");
                let tls = tls.clone().filter(|_| url.is_tls());
                let port = Port {
                    tls,
                    grpc: None,
                    http: http.clone(),
                    calls: Handle::current(),
                    limits,
                    stop: stop.clone(),
                };
                ports.spawn(accept(listener, port, started.clone()));
            }
            while let Some(ended) = ports.join_next().await {
                match ended {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => error!(%error, "a peer listener ended"),
                    Err(broken) => error!(%broken, "a peer listener broke"),
                }
            }
        });
        // Does not wait for requests that still run: the peers can ask another member.
        runtime.shutdown_background();
    };
    thread::Builder::new().name("peers".into()).spawn(serving).context("thread for peers")
}

/// The services and settings of one socket.
#[derive(Clone)]
struct Port<G> {
    tls: Option<Acceptor>,
    /// `None`: the member is starting.
    grpc: Option<G>,
    http: PeerHttp,
    calls: Handle,
    limits: Limits,
    /// True: the connections must close.
    stop: watch::Receiver<bool>,
}

async fn accept<G: Grpc + Sync>(
    listener: Listener,
    port: Port<G>,
    mut started: watch::Receiver<Option<Started<G>>>,
) -> io::Result<()> {
    let mut connections = JoinSet::new();
    let mut stop = port.stop.clone();
    let close_early_ones = watch::Sender::new(false);
    let listener = AsyncListener::new(listener, Caller::Peer)?;
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let started = started.borrow().clone();
                match started {
                    None => {
                        let port = Port { stop: close_early_ones.subscribe(), ..port.clone() };
                        connections.spawn(port.serve(accepted))
                    }
                    Some(Started { grpc, calls, stays_on_port }) => {
                        let place = if stays_on_port { Handle::current() } else { calls.clone() };
                        let port = Port { grpc: Some(grpc), calls, ..port.clone() };
                        connections.spawn_on(port.serve(accepted), &place)
                    }
                };
            }
            Ok(()) = started.changed() => {
                close_early_ones.send_replace(true);
            }
            Some(ended) = connections.join_next() => {
                if let Err(broken) = ended
                    && !broken.is_cancelled()
                {
                    error!(%broken, "a peer's connection broke");
                }
            }
            () = stopped(&mut stop) => break,
        }
    }
    drop(listener);
    close_early_ones.send_replace(true);
    let ended = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(GRACE, ended).await.is_err() {
        debug!("closed connections of peers that did not end in time");
    }
    Ok(())
}

impl<G: Grpc> Port<G> {
    async fn serve(self, accepted: Accepted) {
        match Stream::new(accepted) {
            Ok((stream, remote)) => {
                let first_request = stream.first_request();
                self.serve_stream(stream, first_request, remote).await
            }
            Err(error) => debug!(%error, "a peer's connection ended at once"),
        }
    }

    async fn serve_stream<S>(self, stream: S, first_request: FirstRequest, remote: Option<SocketAddr>)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let stream = Timed::new(stream, self.limits);
        match self.tls.clone() {
            None => self.serve_http(stream, first_request, remote).await,
            Some(acceptor) => match acceptor.accept(stream, remote).await {
                Ok(stream) => self.serve_http(stream, first_request, remote).await,
                Err(rejected) => rejected.log("peer", remote),
            },
        }
    }

    async fn serve_http<S>(mut self, stream: S, first_request: FirstRequest, remote: Option<SocketAddr>)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let mut builder = auto::Builder::new(Calls(self.calls.clone()));
        builder
            .http2()
            .timer(TokioTimer::new())
            .auto_date_header(false)
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .max_frame_size(FRAME)
            .max_concurrent_streams(CALLS_MAX)
            // After a pause of the process, many calls can arrive that the peers have cancelled. That is not an attack.
            .max_pending_accept_reset_streams(RESETS)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT);
        builder
            .http1()
            .timer(TokioTimer::new())
            // So no read waits during a response, and runs into its limit. etcd sends nothing on its streams.
            .half_close(true)
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX);
        let grpc = self.grpc.clone();
        let http = self.http.clone();
        let stream = OpeningTimeout::new(stream, first_request.clone());
        let answering = service_fn(move |mut request: Request<Incoming>| {
            first_request.arrived();
            request.extensions_mut().insert(Connection { runtime: Handle::current(), remote });
            route(request, grpc.clone(), http.clone())
        });
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), answering));
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = stopped(&mut self.stop) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            debug!(%error, "a peer's connection ended early");
        }
    }
}

/// Serves one connection that no socket has accepted, on the current runtime.
pub async fn serve_connection<G: Grpc>(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    grpc: G,
    http: PeerHttp,
    limits: Limits,
) {
    let (_stops, stop) = watch::channel(false);
    let port = Port { tls: None, grpc: Some(grpc), http, calls: Handle::current(), stop, limits };
    port.serve_stream(stream, FirstRequest::default(), None).await;
}

async fn route<G: Grpc>(
    request: Request<Incoming>,
    grpc: Option<G>,
    http: PeerHttp,
) -> Result<Response<Body>, Infallible> {
    let kind = request.headers().get(CONTENT_TYPE).map(|kind| kind.as_bytes());
    if kind.is_some_and(|kind| kind.starts_with(b"application/grpc")) {
        let Some(mut grpc) = grpc else {
            http.note_early_call(request.into_parts().0.headers);
            return Ok(Status::unavailable(STARTING).into_http());
        };
        std::future::poll_fn(|context| grpc.poll_ready(context)).await?;
        let answer = grpc.call(request);
        drop(grpc);
        return answer.await;
    }
    if let Some(redirect) = net::http::paths::to_clean(&request) {
        return Ok(redirect.map(Body::new));
    }
    if let Some(etcd) = http.etcd_for(request.uri().path()) {
        return Ok(etcd.respond(request).await);
    }
    Ok(http.handle(request.method(), request.uri().path()).await.map(Body::new))
}

#[cfg(test)]
mod tests;
