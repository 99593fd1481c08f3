//! Accepts the connections of clients and serves them.
//!
//! ```text
//!   listeners ──► one accept task each ──► threads grpc-0 … grpc-n, each with its own runtime
//!                                          TLS ─► HTTP/1 or HTTP/2 ─► gRPC: api::Service
//!                                                                  └► others: http::handle
//! ```
//!
//! Until the member has started, a connection waits without an answer, as with etcd. Only the doctor gets the member's report.
//!
//! One thread serves a connection with all its streams. This needs less CPU per
//! request than work stealing, because requests do not move between cores.

mod connection;
mod report;
mod stalling;
mod worker;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::shutdown::stopped;
pub use connection::{is_grpc, serve_http};
use futures::future::BoxFuture;
use net::descriptors::Caller;
use net::http::HttpContext;
use net::listen::{self, AsyncListener};
use net::tls;
pub(crate) use report::knows_users;
use tokio::sync::watch;
use tracing::error;

use crate::api;
use crate::examination::Examiner;

/// A bound socket and its settings.
pub struct Listener {
    /// The socket.
    pub socket: listen::Listener,
    /// TLS for its connections; `None`: no TLS.
    pub tls: Option<tls::Acceptor>,
    /// For HTTP requests other than gRPC; `None`: they are refused.
    pub http: Option<HttpContext>,
    /// Whether gRPC is served.
    pub grpc: bool,
}

/// The settings of client connections.
#[derive(Debug, Clone)]
pub struct Transport {
    /// The number of threads that serve connections.
    pub threads: usize,
    /// How many streams a client may have open on one connection.
    pub streams_max: u32,
    /// The shortest time between two pings of a client. Clients that ping more often are disconnected. `None`: no limit.
    pub ping_min_time: Option<Duration>,
    /// The server pings a connection that was idle for this time …
    pub ping_interval: Duration,
    /// … and closes it if no reply comes within this time.
    pub ping_timeout: Duration,
    /// How long open requests may still take when the member stops.
    pub grace: Duration,
}

/// How many bytes a client may send on one stream before they are read. A longer message needs one more round trip.
const STREAM_WINDOW: u32 = 128 << 10;
/// How many bytes of all streams of a connection may be under way.
const CONNECTION_WINDOW: u32 = 4 << 20;
/// The largest metadata of a call, in bytes.
const METADATA_BYTES_MAX: u32 = 128 << 10;

impl Transport {
    /// The limits of `--max-concurrent-streams` and `--grpc-keepalive-*`. As in etcd, 0 streams means no limit, and a ping
    /// interval or timeout of 0 selects gRPC's defaults.
    pub fn of_flags(
        streams_max: u32,
        ping_min_time: Duration,
        ping_interval: Duration,
        ping_timeout: Duration,
    ) -> Self {
        let streams_max = if streams_max == 0 { u32::MAX } else { streams_max };
        let defaults = Self { streams_max, ping_min_time: Some(ping_min_time), ..Self::default() };
        if ping_interval.is_zero() || ping_timeout.is_zero() {
            return defaults;
        }
        Self { ping_interval, ping_timeout, ..defaults }
    }

    fn http2(&self) -> http2::Settings {
        http2::Settings {
            streams_max: self.streams_max,
            stream_window: STREAM_WINDOW,
            connection_window: CONNECTION_WINDOW,
            headers_max: METADATA_BYTES_MAX,
            ping_min_time: self.ping_min_time,
            ping_interval: self.ping_interval,
            ping_timeout: self.ping_timeout,
        }
    }
}

impl Default for Transport {
    /// etcd's defaults, and one thread per core, but at most eight.
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            threads: cores.min(8),
            streams_max: u32::MAX,
            ping_min_time: Some(Duration::from_secs(5)),
            ping_interval: Duration::from_secs(2 * 3600),
            ping_timeout: Duration::from_secs(20),
            grace: Duration::from_secs(3),
        }
    }
}

/// Serves from the moment at which `started` is true until `stop` is true, and then until open requests are answered or [`Transport::grace`] has passed.
///
/// # Errors
/// When a socket cannot be registered with the runtime, or a thread cannot be started.
pub fn run(
    listeners: Vec<Listener>,
    transport: Transport,
    examiner: Examiner,
    started: watch::Receiver<bool>,
    stop: watch::Receiver<bool>,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let transport = Arc::new(transport);
        let workers = (0..transport.threads.max(1))
            .map(|number| {
                let service = api::Service::new(examiner.node().for_thread());
                worker::Worker::start(number, service, Arc::clone(&transport), stop.clone())
            })
            .collect::<io::Result<Vec<_>>>()?;
        let workers = Arc::new(workers);
        let reporter = Arc::new(report::Reporter::new(examiner));
        let mut accepting = Vec::new();
        for listener in listeners {
            let Listener { socket, tls, http, grpc } = listener;
            let port = connection::Port {
                tls,
                http,
                grpc,
                reporter: Arc::clone(&reporter),
                started: started.clone(),
            };
            let socket = AsyncListener::new(socket, Caller::Client)?;
            accepting.push(tokio::spawn(accept(socket, Arc::new(port), Arc::clone(&workers), stop.clone())));
        }
        for task in accepting {
            if let Err(broken) = task.await {
                error!(%broken, "the accept task of a listener panicked");
            }
        }
        let workers = Arc::into_inner(workers).expect("the acceptors have ended");
        // All of them stop at the same time.
        let threads: Vec<_> = workers.into_iter().map(worker::Worker::stop).collect();
        tokio::task::spawn_blocking(move || threads.into_iter().for_each(worker::join))
            .await
            .map_err(io::Error::other)
    })
}

async fn accept(
    socket: AsyncListener,
    port: Arc<connection::Port>,
    workers: Arc<Vec<worker::Worker>>,
    mut stop: watch::Receiver<bool>,
) {
    for worker in workers.iter().cycle() {
        tokio::select! {
            accepted = socket.accept() => worker.serve(accepted, Arc::clone(&port)),
            () = stopped(&mut stop) => return,
        }
    }
}
