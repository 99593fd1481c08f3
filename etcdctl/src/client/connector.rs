//! Opens connections to endpoints: over TCP, directly or through a proxy, or over a Unix socket, with or without TLS.
//!
//! The errors name the cause in plain words.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::Uri;
use hyper_util::rt::TokioIo;
use proto::health::HealthCheckRequest;
use proto::health::health_client::HealthClient;
use proto::insight::{REPORT_MARK, REPORT_PATH};
use rustls::{AlertDescription, CertificateError, ClientConfig};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint as Transport};
use tower::service_fn;

use super::endpoint::{Address, Endpoint, host_and_port};
use super::proxy::Proxy;
use super::tls;
use crate::failure::Failure;
use crate::globals::Settings;

/// The size limit of a response to [`Connector::get`].
const BODY_BYTES_MAX: usize = 16 << 20;
/// The largest window that HTTP/2 allows. The window of each stream bounds the memory. The crate `h2` closes a
/// connection when its small unread frames exceed a budget, which grows with this window. A member sends a frame for
/// each response of a watch, so a slow reader of our output would otherwise break the watch.
const CONNECTION_WINDOW: u32 = i32::MAX as u32;
/// The wait for the first bytes of a server before it gets a request. Other endpoints have mostly answered by then.
const SILENCE_MAX: Duration = Duration::from_millis(300);

/// The settings that all connections of a client share.
#[derive(Clone, Debug)]
pub struct Connector {
    settings: Arc<Settings>,
    tls: Option<Arc<ClientConfig>>,
    proxy: Option<Arc<Proxy>>,
    /// True once a host has accepted a connection.
    accepted: Arc<AtomicBool>,
}

/// Why an attempt to connect failed, with a text for the user.
#[derive(Debug)]
pub enum ConnectError {
    /// The host has answered that no process listens at the address.
    Refused(String),
    /// Nothing has answered at the address.
    Silent(String),
    /// The server did not answer for another reason, or the address is invalid.
    Unreachable(String),
    /// The server speaks another protocol. Often only one side uses TLS.
    WrongProtocol(String),
    /// The TLS handshake failed. Often one side rejects the other's certificate.
    TlsFailed(String),
    /// The certificate of one side has expired, or is not valid yet.
    Expired(String),
}

impl ConnectError {
    /// Converts the error of a direct attempt to connect. An error of a proxy says nothing about the server.
    fn from_dial(error: io::Error) -> Self {
        let reason = gotext::io_error(&error);
        if crate::system::is_refusal(&error) {
            Self::Refused(reason)
        } else if crate::system::is_silence(&error) {
            Self::Silent(reason)
        } else {
            Self::Unreachable(reason)
        }
    }

    /// The text for the user.
    pub fn reason(self) -> String {
        match self {
            Self::Refused(reason)
            | Self::Silent(reason)
            | Self::Unreachable(reason)
            | Self::WrongProtocol(reason)
            | Self::TlsFailed(reason)
            | Self::Expired(reason) => reason,
        }
    }
}

impl Connector {
    /// Reads the certificate files, and the environment variables of the proxy.
    pub fn new(settings: Arc<Settings>, endpoints: &[Endpoint]) -> Result<Self, Failure> {
        let encrypted = tls::wanted(&settings) || endpoints.iter().any(|endpoint| endpoint.encrypted);
        let tls = if encrypted { Some(tls::config(&settings)?) } else { None };
        // grpc-go decides by the first endpoint whether it uses the proxy at all.
        let is_for_first = |proxy: &Proxy| match endpoints.first().map(|first| &first.address) {
            Some(Address::Tcp(address)) => {
                host_and_port(address).is_ok_and(|(host, port)| proxy.serves(host, port))
            }
            _ => true,
        };
        let proxy = Proxy::from_environment().filter(is_for_first).map(Arc::new);
        Ok(Self { settings, tls, proxy, accepted: Arc::default() })
    }

    /// True if a host has accepted a connection, even if no process has answered on it.
    pub fn was_accepted(&self) -> bool {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Connects, and waits for the first bytes from the server: in TLS 1.3 a server rejects the client certificate only
    /// after the handshake. The returned channel reconnects by itself.
    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, ConnectError> {
        let authority = endpoint.authority().map_err(ConnectError::Unreachable)?;
        let uri = |scheme: &str| {
            let uri = format!("{scheme}://{authority}").parse::<Uri>();
            uri.map_err(|error| ConnectError::Unreachable(error.to_string()))
        };
        // grpc-go clients send at most one ping in 10 s. etcd servers close connections with too many pings.
        let ping = self.settings.keepalive_time.max(Duration::from_secs(10));
        let transport = Transport::from(uri("http")?)
            .origin(uri(if endpoint.encrypted { "https" } else { "http" })?)
            .http2_keep_alive_interval(ping)
            .keep_alive_timeout(self.settings.keepalive_timeout)
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(CONNECTION_WINDOW);
        let (outcome, mut first) = oneshot::channel();
        let mut outcome = Some(outcome);
        let connector = self.clone();
        let target = endpoint.clone();
        let dialer =
            service_fn(move |_: Uri| connector.clone().dial_for_channel(target.clone(), outcome.take()));
        let connected = transport.connect_with_connector(dialer).await;
        let first = match &connected {
            Ok(channel) => tokio::select! {
                first = &mut first => first.ok(),
                never = prompt(channel.clone()) => match never {},
            },
            Err(_) => first.try_recv().ok(),
        };
        match (first, connected) {
            // The dialer's reason is more precise than the library's error.
            (Some(Err(why)), _) => Err(why),
            (_, Err(error)) => Err(ConnectError::WrongProtocol(causes(&error))),
            (Some(Ok(())), Ok(channel)) => Ok(channel),
            (None, Ok(_)) => Err(self.closed()),
        }
    }

    /// Advice for a [`WrongProtocol`](ConnectError::WrongProtocol) error: tries the endpoint with TLS instead of
    /// without, or without TLS instead of with it. `None` if that fails too.
    pub async fn advice(&self, endpoint: &Endpoint) -> Option<String> {
        let other = Endpoint { encrypted: !endpoint.encrypted, ..endpoint.clone() };
        let connector = Self { tls: Some(tls::config(&self.settings).ok()?), ..self.clone() };
        let url = other.url();
        match connector.connect(&other).await {
            Err(
                ConnectError::Refused(_)
                | ConnectError::Silent(_)
                | ConnectError::Unreachable(_)
                | ConnectError::WrongProtocol(_),
            ) => None,
            _ if endpoint.encrypted => Some(format!("the server does not speak TLS: use {url}")),
            _ if self.settings.cacert.is_some() || self.settings.skip_verify => {
                Some(format!("the server speaks TLS: use {url}"))
            }
            _ => Some(format!("the server speaks TLS: use {url} and --cacert")),
        }
    }

    /// The certificate that the server presents. `None` if there is no TLS, or if the handshake fails.
    pub async fn server_certificate(&self, endpoint: &Endpoint) -> Option<CertificateDer<'static>> {
        let config = self.tls.as_ref().filter(|_| endpoint.encrypted)?;
        let plain = self.dial_plain(endpoint).await.ok()?;
        let stream = self.shake_hands(config, endpoint, plain).await.ok()?;
        stream.get_ref().1.peer_certificates()?.first().map(|certificate| certificate.clone().into_owned())
    }

    /// Fetches a path by HTTP/1.1.
    pub async fn get(
        &self,
        endpoint: &Endpoint,
        path: &str,
        authorization: Option<&str>,
    ) -> Result<http::Response<Bytes>, String> {
        let mark = (path == REPORT_PATH).then_some(REPORT_MARK);
        let tls = if endpoint.encrypted { tls::http(&self.settings, mark).map(Some) } else { Ok(None) };
        let tls = tls.map_err(|failure| failure.message.unwrap_or_default())?;
        let connector = Self { tls, ..self.clone() };
        let stream = connector.dial(endpoint).await.map_err(ConnectError::reason)?;
        let response = http1::get(stream, &endpoint.authority()?, path, authorization, BODY_BYTES_MAX).await;
        response.map_err(|error| causes(&*error))
    }

    /// Opens a connection for a channel. `outcome` is set for the channel's first one.
    async fn dial_for_channel(
        self,
        endpoint: Endpoint,
        outcome: Option<Outcome>,
    ) -> io::Result<TokioIo<FirstReadReporter>> {
        match (self.dial(&endpoint).await, outcome) {
            (Ok(stream), outcome) => Ok(TokioIo::new(FirstReadReporter { stream, connector: self, outcome })),
            (Err(why), None) => Err(io::Error::other(why.reason())),
            (Err(why), Some(outcome)) => {
                // The receiver is gone if the attempt took too long.
                outcome.send(Err(why)).ok();
                Err(io::ErrorKind::NotConnected.into())
            }
        }
    }

    async fn dial(&self, endpoint: &Endpoint) -> Result<Box<dyn Stream>, ConnectError> {
        let plain = self.dial_plain(endpoint).await?;
        self.accepted.store(true, Ordering::Relaxed);
        match self.tls.as_ref().filter(|_| endpoint.encrypted) {
            Some(config) => Ok(Box::new(self.shake_hands(config, endpoint, plain).await?)),
            None => Ok(plain),
        }
    }

    async fn dial_plain(&self, endpoint: &Endpoint) -> Result<Box<dyn Stream>, ConnectError> {
        Ok(match &endpoint.address {
            Address::Unix(path) => {
                Box::new(crate::system::connect_socket(path).await.map_err(ConnectError::from_dial)?)
            }
            Address::Tcp(address) => {
                let (host, port) = host_and_port(address).map_err(ConnectError::Unreachable)?;
                match self.proxy.as_ref().filter(|proxy| proxy.serves(host, port)) {
                    Some(proxy) => Box::new(proxy.connect(address).await.map_err(ConnectError::Unreachable)?),
                    None => Box::new(dns::connect(host, port, None).await.map_err(ConnectError::from_dial)?),
                }
            }
        })
    }

    async fn shake_hands(
        &self,
        config: &Arc<ClientConfig>,
        endpoint: &Endpoint,
        plain: Box<dyn Stream>,
    ) -> Result<TlsStream<Box<dyn Stream>>, ConnectError> {
        // The settings may require another name in the certificate than the host name of the endpoint.
        let name = self.settings.server_name.clone().unwrap_or_else(|| endpoint.server_name());
        let name =
            ServerName::try_from(name).map_err(|error| ConnectError::Unreachable(error.to_string()))?;
        let connected = TlsConnector::from(config.clone()).connect(name, plain).await;
        connected.map_err(|error| self.explain(&error))
    }

    /// Converts an error on an open connection.
    fn explain(&self, error: &io::Error) -> ConnectError {
        let Some(error) = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>()) else {
            return match error.kind() {
                io::ErrorKind::UnexpectedEof => self.closed(),
                _ => ConnectError::WrongProtocol(gotext::io_error(error)),
            };
        };
        let reason = trust::describe(error);
        match error {
            rustls::Error::InvalidMessage(_) => ConnectError::WrongProtocol(reason),
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)
                if self.settings.cacert.is_none() =>
            {
                ConnectError::TlsFailed(format!("{reason}: give the authority's certificate with --cacert"))
            }
            rustls::Error::AlertReceived(
                AlertDescription::CertificateRequired | AlertDescription::BadCertificate,
            ) if self.settings.cert.is_none() => {
                ConnectError::TlsFailed(format!("{reason}: give a client certificate with --cert and --key"))
            }
            rustls::Error::AlertReceived(AlertDescription::CertificateExpired)
            | rustls::Error::InvalidCertificate(
                CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
            ) => ConnectError::Expired(reason),
            _ => ConnectError::TlsFailed(reason),
        }
    }

    /// The error if the server closed the connection without an answer. If the server requires a client certificate,
    /// its TLS alert may get lost.
    fn closed(&self) -> ConnectError {
        let advice = match self.tls.is_some() && self.settings.cert.is_none() {
            true => ": if it requires a client certificate, give one with --cert and --key",
            false => "",
        };
        ConnectError::WrongProtocol(format!("the server closed the connection{advice}"))
    }
}

/// Sends a request to a server that stays silent. A fenced member sends nothing before the first one.
async fn prompt(channel: Channel) -> Infallible {
    tokio::time::sleep(SILENCE_MAX).await;
    HealthClient::new(channel).check(HealthCheckRequest::default()).await.ok();
    std::future::pending().await
}

/// The text of an error and its sources, the outermost first, without repetitions.
pub fn causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let cause = error.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
        source = error.source();
    }
    text
}

/// A connection, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Receives the result of a channel's first connection.
type Outcome = oneshot::Sender<Result<(), ConnectError>>;

/// A connection that reports the result of its first read to the [`Outcome`].
struct FirstReadReporter {
    stream: Box<dyn Stream>,
    connector: Connector,
    outcome: Option<Outcome>,
}

impl AsyncRead for FirstReadReporter {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if let Some(outcome) = self.outcome.take() {
            let first = match (&read, &buffer.filled()[before..]) {
                (Err(error), _) => Err(self.connector.explain(error)),
                (Ok(()), []) => Err(self.connector.closed()),
                // The header of a TLS alert. HTTP/2 begins neither with these bytes nor with a status line.
                (Ok(()), [0x15, 3, ..]) => {
                    Err(ConnectError::WrongProtocol("the server speaks TLS".to_owned()))
                }
                (Ok(()), [b'H', b'T', b'T', b'P', ..]) => {
                    let reason = "the server speaks only HTTP/1: this is not a client port of etcd";
                    Err(ConnectError::WrongProtocol(reason.to_owned()))
                }
                (Ok(()), _) => Ok(()),
            };
            // The receiver is gone if the attempt took too long.
            outcome.send(first).ok();
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for FirstReadReporter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_a_refusal_shows_that_no_server_runs() {
        let of_system =
            |errno: Errno| ConnectError::from_dial(io::Error::from_raw_os_error(errno.raw_os_error()));
        for errno in [Errno::CONNREFUSED, Errno::NOENT] {
            assert!(matches!(of_system(errno), ConnectError::Refused(_)), "{errno:?}");
        }
        for errno in [Errno::HOSTUNREACH, Errno::HOSTDOWN, Errno::NETUNREACH, Errno::TIMEDOUT] {
            assert!(matches!(of_system(errno), ConnectError::Silent(_)), "{errno:?}");
        }
        assert!(matches!(of_system(Errno::ACCESS), ConnectError::Unreachable(_)));
        let of_proxy = ConnectError::from_dial(io::Error::other("connection refused"));
        assert!(matches!(of_proxy, ConnectError::Unreachable(_)));
    }
}
