//! Accepts connections, in the same way on every port.
//!
//! An error never closes the port: it is logged, and after a pause the port
//! accepts again. A connection is closed at once if its file descriptor is
//! reserved for others ([`Caller::may_keep`]). Connections that wait for their
//! first request are limited in number ([`super::waiting`]).

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use observe::repeats::Repeats;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tracing::warn;

use super::Listener;
use super::opening::OPENING_MAX;
use super::waiting::{FirstRequest, Waiting, WaitingConnections};
use crate::descriptors::{Caller, WAITING_MAX};
use crate::forwarding::{WriteHooks, forward_writes};

/// The pause after a failed accept, for example because of too little memory.
const PAUSE: Duration = Duration::from_millis(100);

/// A silent TCP connection is checked after this time, and then repeatedly at this interval.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// An attacker can displace connections all the time. So this is logged at most once within this time.
static DISPLACED: Repeats = Repeats::every(Duration::from_secs(60));

/// A listening socket that is registered with a tokio runtime.
pub struct AsyncListener {
    socket: Socket,
    caller: Caller,
    waiting: Arc<WaitingConnections>,
}

enum Socket {
    Tcp(tokio::net::TcpListener),
    Unix(tokio::net::UnixListener),
}

impl AsyncListener {
    /// Registers the socket with the current runtime. `caller` decides which file descriptors its connections may use.
    ///
    /// # Errors
    /// When the runtime cannot register the socket.
    pub fn new(listener: Listener, caller: Caller) -> io::Result<Self> {
        let socket = match listener {
            Listener::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                Socket::Tcp(tokio::net::TcpListener::from_std(listener)?)
            }
            Listener::Unix(listener) => {
                listener.set_nonblocking(true)?;
                Socket::Unix(tokio::net::UnixListener::from_std(listener)?)
            }
        };
        Ok(Self { socket, caller, waiting: Arc::default() })
    }

    /// Waits for the next connection. If the future is dropped early, no connection is lost.
    pub async fn accept(&self) -> Accepted {
        loop {
            self.waiting.wait_until_closed().await;
            match self.socket.accept().await {
                Ok((socket, remote)) if self.caller.may_keep(&socket) => {
                    let max = self.caller.waiting_max(&socket);
                    let (waiting, displaces) = self.waiting.add(remote, max);
                    if displaces {
                        log_displaced(self.caller, max);
                    }
                    return Accepted { socket, remote, waiting };
                }
                Ok(refused) => drop(refused),
                Err(error) => {
                    warn!(caller = ?self.caller, %error, "failed to accept a connection");
                    sleep(PAUSE).await;
                }
            }
        }
    }
}

fn log_displaced(caller: Caller, max: usize) {
    if DISPLACED.allow(&format!("{caller:?}")) {
        let hint = match max {
            WAITING_MAX => "this may be an attack",
            _ => "few file descriptors are left: raise their limit (ulimit -n)",
        };
        warn!(
            ?caller,
            max, hint, "too many connections wait for their first request: closing the oldest ones"
        );
    }
}

impl Socket {
    async fn accept(&self) -> io::Result<(NewSocket, Option<SocketAddr>)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                Ok((NewSocket::Tcp(stream.into_std()?), Some(canonical(remote))))
            }
            Self::Unix(listener) => Ok((NewSocket::Unix(listener.accept().await?.0.into_std()?), None)),
        }
    }
}

/// A socket for both families shows an IPv4 address as `::ffff:10.1.2.3`.
fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// A new connection. It is not registered with a runtime yet, so any thread can serve it.
pub struct Accepted {
    socket: NewSocket,
    /// The address of the client. `None` for a Unix socket.
    remote: Option<SocketAddr>,
    waiting: Waiting,
}

enum NewSocket {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

impl AsRawFd for NewSocket {
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Self::Tcp(stream) => stream.as_raw_fd(),
            Self::Unix(stream) => stream.as_raw_fd(),
        }
    }
}

/// Sets the options of a TCP connection with a client or a server.
///
/// # Errors
/// When the connection is already closed.
pub fn set_tcp_options(stream: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    // If the other side loses its power, it never closes the connection. etcd uses the same times.
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))
}

/// See [`Stream::limit_unsent`].
const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 22;
/// [`Stream::until_sent`] looks at about this many bytes. The first message of a TLS handshake is shorter.
const PEEKED_MAX: usize = 8 << 10;

/// A connection to a TCP or Unix socket.
pub struct Stream {
    socket: Either<tokio::net::TcpStream, tokio::net::UnixStream>,
    /// The first bytes, while only [`Stream::begins_with_tls`] or [`Stream::until_sent`] has read them.
    peeked: BytesMut,
    first_request: FirstRequest,
    /// `None` after the first request.
    waiting: Option<Waiting>,
}

impl Stream {
    /// Registers a connection with the current runtime. Returns also the client's address, if it has one.
    ///
    /// # Errors
    /// When the connection is already closed.
    pub fn new(accepted: Accepted) -> io::Result<(Self, Option<SocketAddr>)> {
        let Accepted { socket, remote, waiting } = accepted;
        let socket = match socket {
            NewSocket::Tcp(stream) => {
                set_tcp_options(&stream)?;
                Either::Left(tokio::net::TcpStream::from_std(stream)?)
            }
            NewSocket::Unix(stream) => Either::Right(tokio::net::UnixStream::from_std(stream)?),
        };
        let first_request = FirstRequest::default();
        Ok((Self { socket, peeked: BytesMut::new(), first_request, waiting: Some(waiting) }, remote))
    }

    /// The socket of a new connection, which is then never closed in favour of others. `None`: a Unix socket.
    pub fn into_tcp(self) -> Option<tokio::net::TcpStream> {
        debug_assert!(self.peeked.is_empty(), "the socket has all bytes of the client");
        match self.socket {
            Either::Left(stream) => Some(stream),
            Either::Right(_) => None,
        }
    }

    /// Lets the kernel keep few bytes that it has not sent yet. Otherwise a write can block for many seconds while a client
    /// on a slow link reads, and that client would look stalled.
    pub fn limit_unsent(&self) {
        if let Either::Left(stream) = &self.socket {
            // An error means that the connection is closed. The first read reports it.
            SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX).ok();
        }
    }

    /// The address to which the client connected. `None`: a Unix socket.
    pub fn local_address(&self) -> Option<SocketAddr> {
        match &self.socket {
            Either::Left(stream) => stream.local_addr().ok().map(canonical),
            Either::Right(_) => None,
        }
    }

    /// The server must report the first request here. Until then, the connection may be closed in favour of others.
    pub fn first_request(&self) -> FirstRequest {
        self.first_request.clone()
    }

    /// Whether the client begins with a TLS handshake. The next read still returns the first byte.
    ///
    /// # Errors
    /// When the client sends nothing in time, or disconnects.
    pub async fn begins_with_tls(&mut self) -> io::Result<bool> {
        if self.peeked.is_empty() {
            timeout(OPENING_MAX, poll_fn(|context| self.poll_peek(context))).await??;
        }
        Ok(self.peeked[0] == HANDSHAKE)
    }

    /// Returns if the first bytes of the client contain `mark`, and otherwise waits without a limit. The next reads still return
    /// all bytes, also if the future is dropped.
    ///
    /// # Errors
    /// When the client disconnects, or the connection is displaced.
    pub async fn until_sent(&mut self, mark: &[u8]) -> io::Result<()> {
        while !self.peeked.windows(mark.len()).any(|window| window == mark) {
            poll_fn(|context| self.poll_peek(context)).await?;
        }
        Ok(())
    }

    /// Reads more bytes into `peeked`, unless that is full.
    fn poll_peek(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_displaced(context)?;
        if self.peeked.len() >= PEEKED_MAX {
            return Poll::Pending;
        }
        let mut bytes = [0; 1024];
        let mut buffer = ReadBuf::new(&mut bytes);
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut buffer))?;
        if buffer.filled().is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        self.peeked.extend_from_slice(buffer.filled());
        Poll::Ready(Ok(()))
    }

    /// Returns an error if the connection is displaced before its first request.
    ///
    /// Reads and writes call this. A client that does not read its responses could otherwise keep the connection open.
    fn check_displaced(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.waiting.is_none() {
            return Ok(());
        }
        if self.first_request.has_arrived() {
            self.waiting = None;
        }
        match self.waiting.as_mut().map(|waiting| waiting.poll_displaced(context)) {
            Some(Poll::Ready(error)) => Err(error),
            Some(Poll::Pending) | None => Ok(()),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_displaced(context)?;
        if !self.peeked.is_empty() {
            super::replay(&mut self.peeked, buffer);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    forward_writes!(socket);
}

impl WriteHooks for Stream {
    fn before_write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.check_displaced(context)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::Instant;

    use super::*;

    fn connection() -> (Stream, tokio::net::UnixStream) {
        let (near, far) = UnixStream::pair().unwrap();
        for end in [&near, &far] {
            end.set_nonblocking(true).unwrap();
        }
        let (waiting, _) = Arc::<WaitingConnections>::default().add(None, 1);
        let accepted = Accepted { socket: NewSocket::Unix(near), remote: None, waiting };
        (Stream::new(accepted).unwrap().0, tokio::net::UnixStream::from_std(far).unwrap())
    }

    /// Regression: connections on which the client sent nothing kept their descriptors for ever.
    #[tokio::test(start_paused = true)]
    async fn a_connection_without_a_first_byte_times_out() {
        let (mut near, _far) = connection();
        let began = Instant::now();
        assert_eq!(near.begins_with_tls().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed().as_secs(), OPENING_MAX.as_secs());
    }

    #[tokio::test]
    async fn the_first_byte_can_still_be_read() {
        for (sent, is_tls) in [(&b"\x16\x03\x01"[..], true), (b"GET", false)] {
            let (mut near, mut far) = connection();
            far.write_all(sent).await.unwrap();
            assert_eq!(near.begins_with_tls().await.unwrap(), is_tls);
            let mut read = [0; 3];
            near.read_exact(&mut read).await.unwrap();
            assert_eq!(read, sent);
        }
    }
}
