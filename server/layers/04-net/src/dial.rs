//! Connects to other members, and to the [client ports](client_ports) of a cluster.
//!
//! A [`Dialer`] connects with or without TLS, over TCP or a Unix socket. For gRPC, it
//! creates a channel. The channel connects at the first call, and again when the
//! connection is broken, but at most ten times per second. Between two attempts, calls
//! fail at once, with the reason of the last failure. [`ConnectionErrors`] stores the reasons.

pub mod client_ports;
pub mod connection_errors;
pub mod last_addresses;
pub mod progress;

use std::fmt;
use std::future::Future;
use std::future::ready;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use config::Config;
use datadir::url::Url;
use futures::future::BoxFuture;
use http::{Response, Uri};
use hyper_util::client::legacy::connect;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use self::connection_errors::{ConnectionErrors, describe_connection_error};
use self::last_addresses::LastAddresses;
use self::progress::Progress;
use super::timed::{Limits, PING_TIMEOUT, Timed};
use crate::forwarding::{WriteHooks, forward_writes};
use crate::tls::{Connector, Protocol};

/// The time limit for connecting, unless the flags allow more.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time between two attempts to connect a channel. It only saves CPU time.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The bytes that a peer may send before this member reads them.
const WINDOW: u32 = 8 << 20;
/// The interval between pings on a connection without incoming data. `--raft-read-timeout` is at least five seconds. The
/// other side pings a little earlier, so usually only one of them does.
const PING_INTERVAL: Duration = Duration::from_millis(2_500);
/// The minimum interval for pings to a client port. A server treats more frequent pings as an attack.
const CLIENT_PING_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// The maximum length of a response to [`Dialer::get`] in bytes.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Connects to URLs. The default dialer does not support TLS, and does not limit the time of reads and writes.
#[derive(Clone, Default)]
pub struct Dialer {
    tls: Option<Arc<Connector>>,
    /// The local address of the connections.
    local: Option<IpAddr>,
    /// With `--auto-membership`, the configured peer URLs. The stored ones have another scheme while TLS is turned on or off.
    configured: Arc<[Url]>,
    limits: Option<Limits>,
    timeouts: Timeouts,
    connection_errors: ConnectionErrors,
    last_addresses: LastAddresses,
    /// True: a host's name stands for the address of the last connection to it, if there was one.
    keeps_addresses: bool,
    #[cfg(feature = "simulation")]
    network: Option<Arc<dyn Network>>,
}

/// The time limits for a peer that does not respond.
#[derive(Clone, Copy)]
struct Timeouts {
    connect: Duration,
    request: Duration,
    ping_interval: Duration,
    ping_timeout: Duration,
    /// Whether connections without running calls are pinged too.
    ping_idle: bool,
}

impl Default for Timeouts {
    fn default() -> Self {
        Timeouts {
            connect: CONNECT_TIMEOUT,
            request: CONNECT_TIMEOUT,
            ping_interval: PING_INTERVAL,
            ping_timeout: CONNECT_TIMEOUT,
            ping_idle: true,
        }
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").field("tls", &self.tls.is_some()).field("local", &self.local).finish()
    }
}

/// The time for a new connection with TLS and one request: four round trips of half an election timeout each, and some
/// more. Even with a short election timeout, a busy host gets two seconds.
fn peer_request_time(config: &Config) -> Duration {
    (Duration::from_millis(config.flags.election_timeout) * 5 / 2).max(Duration::from_secs(2))
}

impl Dialer {
    /// The time in which a peer within the limits of the flags answers [`Dialer::get`].
    pub fn request_time(&self) -> Duration {
        self.timeouts.request
    }

    /// Creates a dialer for other members, according to the flags `--peer-*` and `--raft-*-timeout`.
    ///
    /// # Errors
    /// If a certificate or a CA cannot be read.
    pub fn new(config: &Config) -> anyhow::Result<Dialer> {
        let limits = Limits::new(config);
        let request = peer_request_time(config);
        let connect = CONNECT_TIMEOUT.max(request);
        let own = &config.flags.initial_advertise_peer_urls.0;
        let configured =
            config.initial_cluster.iter().flat_map(|(_, urls)| urls).filter(|url| {
                config.flags.auto_membership && own.iter().all(|own| own.scheme() == url.scheme())
            });
        Ok(Dialer {
            configured: configured.cloned().collect(),
            tls: Some(Arc::new(Connector::for_peers(config)?)),
            local: config.peer_local_address,
            limits: Some(limits),
            timeouts: Timeouts { connect, request, ping_timeout: PING_TIMEOUT, ..Timeouts::default() },
            ..Dialer::default()
        })
    }

    /// Creates a dialer for a simulated network.
    #[cfg(feature = "simulation")]
    pub fn over(network: Arc<dyn Network>) -> Dialer {
        let limits = Limits::defaults();
        Dialer {
            limits: Some(limits),
            timeouts: Timeouts { ping_timeout: PING_TIMEOUT, ..Timeouts::default() },
            network: Some(network),
            ..Dialer::default()
        }
    }

    /// Creates a dialer for the client ports of a cluster.
    fn for_client_ports(settings: &client_ports::Settings, tls: Option<Connector>) -> Dialer {
        let connect = settings.dial_timeout;
        Dialer {
            tls: tls.map(Arc::new),
            timeouts: Timeouts {
                connect: if connect.is_zero() { CONNECT_TIMEOUT } else { connect },
                ping_interval: settings.ping_interval.max(CLIENT_PING_INTERVAL_MIN),
                ping_timeout: settings.ping_timeout,
                ping_idle: false,
                ..Timeouts::default()
            },
            ..Dialer::default()
        }
    }

    /// The time limits for reads and writes.
    pub fn limits(&self) -> Limits {
        self.limits.unwrap_or_else(Limits::defaults)
    }

    /// The reasons why peers cannot be reached.
    pub fn connection_errors(&self) -> &ConnectionErrors {
        &self.connection_errors
    }

    /// The addresses from which the peers have called.
    pub fn last_addresses(&self) -> &LastAddresses {
        &self.last_addresses
    }

    /// Creates a channel to a URL.
    ///
    /// # Errors
    /// If the URL is invalid.
    pub fn channel(&self, url: &str) -> anyhow::Result<Channel> {
        self.watched_channel(url, Arc::default())
    }

    /// Creates a channel that reports the state of its connection.
    ///
    /// # Errors
    /// If the URL is invalid.
    pub fn watched_channel(&self, url: &str, progress: Arc<Progress>) -> anyhow::Result<Channel> {
        let url = Url::parse(url).map_err(anyhow::Error::msg)?;
        // The connector ignores this name and dials `url`. It is only sent as the host of the HTTP requests.
        let authority = if url.is_unix() { "localhost" } else { url.address() };
        let endpoint =
            Endpoint::from_shared(format!("http://{authority}")).with_context(|| format!("URL {url}"))?;
        let connector = ChannelConnector { dialer: self.clone(), url, progress };
        let connector = service_fn(move |_: Uri| connector.clone().dial());
        Ok(self.configure(endpoint).connect_with_connector_lazy(connector))
    }

    /// Creates a channel on a connection that is open already. All calls fail after its end.
    pub fn channel_on(&self, connection: DuplexStream) -> Channel {
        let endpoint = self.configure(Endpoint::from_static("http://localhost"));
        // The channel gets this connection once, and cannot open another one.
        let mut connection = Some(TokioIo::new(connection));
        let connector =
            move |_: Uri| ready(connection.take().ok_or(io::Error::from(io::ErrorKind::NotConnected)));
        endpoint.connect_with_connector_lazy(service_fn(connector))
    }

    fn configure(&self, endpoint: Endpoint) -> Endpoint {
        endpoint
            .initial_connection_window_size(WINDOW)
            .initial_stream_window_size(WINDOW)
            .http2_keep_alive_interval(self.timeouts.ping_interval)
            .keep_alive_timeout(self.timeouts.ping_timeout)
            .keep_alive_while_idle(self.timeouts.ping_idle)
    }

    /// Sends a GET request over a new HTTP/1.1 connection. Only connecting has a time limit here. The caller limits the
    /// time for the response.
    ///
    /// # Errors
    /// If the connection fails, or the response is too long.
    pub fn get<'a>(&'a self, url: &'a str, path: &'a str) -> BoxFuture<'a, anyhow::Result<Response<Bytes>>> {
        Box::pin(async move {
            let url = Url::parse(url).map_err(anyhow::Error::msg)?;
            let stream = self.connect_http1(&url).await.with_context(|| format!("connect to {url}"))?;
            let host = if url.is_unix() { "localhost" } else { url.address() };
            let response = http1::get(stream, host, path, None, BODY_BYTES_MAX).await;
            response.map_err(anyhow::Error::from_boxed).with_context(|| format!("GET {path} from {url}"))
        })
    }

    /// The same dialer, for connections that may be silent for any time.
    #[must_use]
    pub fn without_limits(self) -> Dialer {
        Dialer { limits: None, ..self }
    }

    /// A dialer that tests the hosts which this one has reached, whatever DNS says now. It has no errors yet, and keeps its own.
    #[must_use]
    pub fn to_known_addresses(&self) -> Dialer {
        Dialer { keeps_addresses: true, connection_errors: ConnectionErrors::default(), ..self.clone() }
    }

    /// Opens a connection for HTTP/1.1.
    ///
    /// # Errors
    /// When the connection fails or times out.
    pub async fn connect_http1(&self, url: &Url) -> io::Result<Stream> {
        let connected = timeout(self.timeouts.connect, self.connect(url, Protocol::Http1)).await;
        connected.map_err(|_elapsed| io::Error::from(io::ErrorKind::TimedOut))?
    }

    /// Opens a connection. There is no timeout: the caller sets one.
    ///
    /// # Errors
    /// When the other side cannot be reached, or the TLS handshake fails.
    pub fn connect<'a>(&'a self, url: &'a Url, protocol: Protocol) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let changed = |other: &&Url| other.address() == url.address() && other.is_tls() != url.is_tls();
            let wire = match self.configured.iter().find(changed) {
                None => self.wire(url, protocol).await?,
                // The peer may have the old settings or the new ones. Only a handshake tells.
                Some(other) => {
                    let (tls, plain) = if url.is_tls() { (url, other) } else { (other, url) };
                    match self.wire(tls, protocol).await {
                        Ok(wire) => wire,
                        Err(_) => self.wire(plain, protocol).await?,
                    }
                }
            };
            let http2 = protocol == Protocol::Http2;
            let first = Some(FirstRead {
                connection_errors: self.connection_errors.clone(),
                url: url.to_string(),
                http2,
                abandoned: None,
            });
            Ok(Stream { wire, first, progress: None })
        })
    }
}

impl Dialer {
    async fn wire(&self, url: &Url, protocol: Protocol) -> io::Result<Box<dyn Wire>> {
        let plain = self.open(url).await?;
        let plain: Box<dyn Wire> = match self.limits {
            Some(limits) => Box::new(Timed::new(plain, limits)),
            None => plain,
        };
        if !url.is_tls() {
            return Ok(plain);
        }
        let tls = self.tls.as_ref().ok_or_else(|| io::Error::other("TLS is not set up"))?;
        Ok(Box::new(tls.connect(plain, url.host(), protocol).await?))
    }

    async fn open(&self, url: &Url) -> io::Result<Box<dyn Wire>> {
        #[cfg(feature = "simulation")]
        if let Some(network) = &self.network {
            return network.connect(url.address().to_owned()).await;
        }
        if url.is_unix() {
            return Ok(Box::new(UnixStream::connect(url.address()).await?));
        }
        Ok(Box::new(self.connect_tcp(url).await?))
    }

    async fn connect_tcp(&self, url: &Url) -> io::Result<TcpStream> {
        let port: u16 = url.port().parse().map_err(|_| io::Error::other("the port is not a number"))?;
        if self.keeps_addresses
            && let Some(address) = self.last_addresses.last_dialed(url.host())
        {
            return dns::connect(&address.to_string(), port, self.local).await;
        }
        let stream =
            dns::connect_or(url.host(), self.last_addresses.of(url.host()), port, self.local).await?;
        self.last_addresses.dialed(url.host(), stream.peer_addr()?.ip());
        Ok(stream)
    }
}

/// A stream of bytes in both directions.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

/// A future that connects.
#[cfg(feature = "simulation")]
pub type Connecting = std::pin::Pin<Box<dyn Future<Output = io::Result<Box<dyn Wire>>> + Send>>;

/// The network of a simulated member.
#[cfg(feature = "simulation")]
pub trait Network: Send + Sync {
    /// Connects to an address.
    fn connect(&self, address: String) -> Connecting;
}

/// An open connection.
pub struct Stream {
    wire: Box<dyn Wire>,
    /// `Some` until the first read. With TLS 1.3, a peer that refuses this member's certificate reports it only then.
    first: Option<FirstRead>,
    /// `Some` if the connection belongs to a channel.
    progress: Option<Arc<Progress>>,
}

impl connect::Connection for Stream {
    fn connected(&self) -> connect::Connected {
        connect::Connected::new()
    }
}

/// Reports the first bytes of a connection, or its end, to [`ConnectionErrors`].
struct FirstRead {
    connection_errors: ConnectionErrors,
    url: String,
    http2: bool,
    /// Ends the wait for the first bytes.
    abandoned: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(FirstRead { abandoned: Some(abandoned), .. }) = &mut self.first
            && abandoned.as_mut().poll(context).is_ready()
        {
            return Poll::Ready(Err(was_abandoned()));
        }
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut *self.wire).poll_read(context, buffer));
        if let Some(FirstRead { connection_errors, url, http2, .. }) = self.first.take() {
            let first = read.as_ref().map(|()| &buffer.filled()[before..]);
            let is_open = connection_errors.first_read(&url, http2, first);
            self.progress.iter().filter(|_| is_open).for_each(|progress| progress.open());
        }
        Poll::Ready(read)
    }
}

impl Stream {
    fn report_to(mut self, progress: Arc<Progress>) -> Self {
        if let Some(first) = &mut self.first {
            first.abandoned = Some(Box::pin(progress.abandoned.clone().cancelled_owned()));
        }
        self.progress = Some(progress);
        self
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.progress.iter().for_each(|progress| progress.close());
    }
}

fn was_abandoned() -> io::Error {
    io::Error::other(progress::REPLACED)
}

impl AsyncWrite for Stream {
    forward_writes!(wire);
}

impl WriteHooks for Stream {}

/// Connects a channel whenever the channel needs a connection.
#[derive(Clone)]
struct ChannelConnector {
    dialer: Dialer,
    url: Url,
    progress: Arc<Progress>,
}

impl ChannelConnector {
    async fn dial(self) -> io::Result<TokioIo<Stream>> {
        self.progress.begin();
        let connected = self.progress.abandoned.run_until_cancelled(self.connect()).await;
        let stream =
            connected.unwrap_or_else(|| Err(was_abandoned())).inspect_err(|_| self.progress.close())?;
        Ok(TokioIo::new(stream.report_to(self.progress)))
    }

    async fn connect(&self) -> io::Result<Stream> {
        let connection_errors = &self.dialer.connection_errors;
        let url = self.url.as_str();
        let skips_pause = std::mem::take(&mut *self.progress.skips_pause.lock());
        if !skips_pause && let Some(reason) = connection_errors.recent_connection_error(url, RETRY_PAUSE) {
            return Err(io::Error::other(format!("connect to {url}: {reason}")));
        }
        let connect = self.dialer.connect(&self.url, Protocol::Http2);
        let connected = timeout(self.dialer.timeouts.connect, connect).await;
        let connected = connected.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()));
        connected.map_err(|error| {
            let reason = describe_connection_error(&error);
            let text = format!("connect to {url}: {reason}");
            connection_errors.set_connection_error(
                url,
                reason,
                error.kind() == io::ErrorKind::ConnectionRefused,
            );
            io::Error::new(error.kind(), text)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: two pods that restarted within the time of the DNS cache could not reach each other.
    #[tokio::test]
    async fn a_peer_is_reached_at_the_address_of_its_calls_while_its_name_leads_elsewhere() {
        let listener = tokio::net::TcpListener::bind("127.0.0.9:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let dialer = Dialer::default();
        let url = Url::parse(&format!("http://localhost:{}", address.port())).unwrap();
        dialer.connect_tcp(&url).await.unwrap_err();
        let old = "127.0.0.1".parse().unwrap();
        dialer.last_addresses.dialed("localhost", old);
        for caller in [old, address.ip()] {
            dialer.last_addresses.called("localhost", caller);
        }
        assert_eq!(dialer.connect_tcp(&url).await.unwrap().peer_addr().unwrap(), address);
    }

    /// Some peers check the address of a connection. They must see the address that the member advertises.
    #[tokio::test]
    async fn connections_come_from_the_local_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://localhost:{}", listener.local_addr().unwrap().port());
        let url = Url::parse(&url).unwrap();
        for local in [None, Some("127.0.0.9".parse().unwrap())] {
            let dialer = Dialer { local, ..Dialer::default() };
            let (connected, accepted) = tokio::join!(dialer.connect_tcp(&url), listener.accept());
            connected.unwrap();
            let seen: IpAddr = accepted.unwrap().1.ip();
            assert_eq!(seen, local.unwrap_or_else(|| "127.0.0.1".parse().unwrap()));
        }
        let dialer = Dialer { local: Some("::1".parse().unwrap()), ..Dialer::default() };
        let refused = dialer.connect_tcp(&Url::parse("http://127.0.0.1:1").unwrap()).await.unwrap_err();
        assert_eq!(refused.to_string(), "127.0.0.1 has no address that ::1 can reach");
    }
}
