//! Listening sockets for the configured URLs, and the connections that they accept.

mod accepting;
mod opening;
mod waiting;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::net::UnixListener;
use std::path::Path;

pub use accepting::{Accepted, AsyncListener, Stream, set_tcp_options};
use anyhow::{Context, anyhow};
use config::flags::Flags;
use datadir::url::Url;
pub use opening::{HEAD_BYTES_MAX, OpeningTimeout};
use rustix::io::Errno;
use socket2::{Domain, Protocol, Socket, Type};
pub use waiting::FirstRequest;

/// How many connections may wait to be accepted. The kernel lowers this to its own limit.
const BACKLOG: i32 = 4096;

/// A listening socket.
#[derive(Debug)]
pub enum Listener {
    /// TCP.
    Tcp(TcpListener),
    /// A Unix socket.
    Unix(UnixListener),
}

impl Listener {
    /// Another handle of the same socket.
    pub fn try_clone(&self) -> io::Result<Listener> {
        match self {
            Listener::Tcp(listener) => listener.try_clone().map(Listener::Tcp),
            Listener::Unix(listener) => listener.try_clone().map(Listener::Unix),
        }
    }
}

/// Listens on a URL. The socket is non-blocking.
pub fn bind(url: &Url, flags: &Flags) -> anyhow::Result<Listener> {
    if url.is_unix() {
        return bind_unix(Path::new(url.address())).with_context(|| format!("listen unix {}", url.address()));
    }
    let address = resolve(url).with_context(|| format!("listen tcp {}", url.address()))?;
    let both = (Ipv6Addr::UNSPECIFIED, address.port()).into();
    let bound = match address.ip() == Ipv4Addr::UNSPECIFIED && !has_ipv6_url(flags, url.port()) {
        // As in Go, this address means both families. The second try is for hosts without IPv6.
        true => bind_tcp(both, flags).or_else(|_| bind_tcp(address, flags)),
        false => bind_tcp(address, flags),
    };
    bound.map(Listener::Tcp).map_err(|error| {
        let reason = match Errno::from_io_error(&error) {
            Some(Errno::ADDRINUSE) => "address already in use".to_owned(),
            Some(Errno::ADDRNOTAVAIL) => "cannot assign requested address".to_owned(),
            Some(Errno::ACCESS) => "permission denied".to_owned(),
            _ => error.to_string(),
        };
        anyhow!("listen tcp {address}: bind: {reason}")
    })
}

/// Gives a reader the bytes that were peeked before.
fn replay(peeked: &mut bytes::BytesMut, buffer: &mut tokio::io::ReadBuf<'_>) {
    let len = peeked.len().min(buffer.remaining());
    buffer.put_slice(&peeked.split_to(len));
    if peeked.is_empty() {
        // Also frees the memory.
        *peeked = bytes::BytesMut::new();
    }
}

/// True if a listen URL in the flags has this port and an IPv6 address.
fn has_ipv6_url(flags: &Flags, port: &str) -> bool {
    let lists = [
        &flags.listen_client_urls,
        &flags.listen_client_http_urls,
        &flags.listen_peer_urls,
        &flags.listen_metrics_urls,
    ];
    lists.iter().flat_map(|urls| &urls.0).any(|url| url.port() == port && url.host().contains(':'))
}

/// The address to listen on. No host means all addresses. If a name has several addresses, the first IPv4 address is preferred, as in Go.
fn resolve(url: &Url) -> io::Result<SocketAddr> {
    let port: u16 = url.port().parse().map_err(io::Error::other)?;
    let host = if url.host().is_empty() { "0.0.0.0" } else { url.host() };
    let addresses: Vec<SocketAddr> = (host, port).to_socket_addrs()?.collect();
    let preferred = addresses.iter().find(|address| address.is_ipv4()).or(addresses.first());
    preferred.copied().ok_or_else(|| io::Error::other("no address"))
}

fn bind_tcp(address: SocketAddr, flags: &Flags) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Go sets it for every listener. So --socket-reuse-address changes nothing.
    socket.set_reuse_address(true)?;
    if flags.socket_reuse_port {
        socket.set_reuse_port(true)?;
    }
    if address.is_ipv6() {
        // Whatever `net.ipv6.bindv6only` says.
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Listens on a Unix socket. A killed process leaves its socket file behind: a file without a listener is replaced.
fn bind_unix(path: &Path) -> io::Result<Listener> {
    let listener = match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            if std::os::unix::net::UnixStream::connect(path).is_ok() {
                return Err(error);
            }
            std::fs::remove_file(path)?;
            UnixListener::bind(path)?
        }
        other => other?,
    };
    // Clients may run as other users.
    datadir::usual_mode(0o777).map_or(Ok(()), |mode| std::fs::set_permissions(path, mode))?;
    listener.set_nonblocking(true)?;
    Ok(Listener::Unix(listener))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_gives_the_same_error_as_in_etcd() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let url = Url::parse(&format!("http://{address}")).unwrap();
        let refusal = bind(&url, &Flags::default()).unwrap_err().to_string();
        assert_eq!(refusal, format!("listen tcp {address}: bind: address already in use"));
    }

    #[test]
    fn only_a_socket_file_without_a_listener_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let url = Url::parse(&format!("unix://{}", dir.path().join("s").display())).unwrap();
        let first = bind(&url, &Flags::default()).unwrap();
        assert!(bind(&url, &Flags::default()).is_err());
        drop(first);
        bind(&url, &Flags::default()).unwrap();
    }
}
