//! Connects to a host by the rules of Go's `net.Dial`: an address that drops packets does not use up the time of the others.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// After this time, the next address is tried beside the earlier ones (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(300);

/// Connects to one of the host's addresses, from the address `local` if there is one. An empty host is this machine. There is
/// no timeout: the caller sets one.
///
/// # Errors
/// When the host has no address, or all attempts fail.
pub async fn connect(host: &str, port: u16, local: Option<IpAddr>) -> io::Result<TcpStream> {
    connect_or(host, None, port, local).await
}

/// Like [`connect`], but tries the address `last` after those of the host.
///
/// # Errors
/// The same.
pub fn connect_or(
    host: &str,
    last: Option<IpAddr>,
    port: u16,
    local: Option<IpAddr>,
) -> BoxFuture<'_, io::Result<TcpStream>> {
    Box::pin(async move {
        let last = last.map(|last| SocketAddr::new(last, port));
        match (resolve(host, port, local).await, last) {
            (Ok(mut addresses), _) => {
                addresses.extend(last.filter(|last| !addresses.contains(last)));
                first_connection(addresses, local).await
            }
            (Err(error), Some(last)) => attempt(last, local).await.map_err(|_| error),
            (Err(error), None) => Err(error),
        }
    })
}

/// The host's addresses, in the order of the attempts.
async fn resolve(host: &str, port: u16, local: Option<IpAddr>) -> io::Result<Vec<SocketAddr>> {
    let mut addresses: Vec<SocketAddr> = match host {
        "" => vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()],
        // A URL writes the zone of an IPv6 address after `%25`.
        host => lookup_host((host.replacen("%25", "%", 1), port)).await?.collect(),
    };
    if let Some(local) = local {
        addresses.retain(|address| address.is_ipv4() == local.is_ipv4());
        if addresses.is_empty() {
            return Err(io::Error::other(format!("{host} has no address that {local} can reach")));
        }
    }
    // The other family comes second.
    if let Some(other) = addresses.iter().position(|address| address.is_ipv4() != addresses[0].is_ipv4()) {
        addresses[1..=other].rotate_right(1);
    }
    Ok(addresses)
}

async fn first_connection(addresses: Vec<SocketAddr>, local: Option<IpAddr>) -> io::Result<TcpStream> {
    let mut addresses = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut failed = io::Error::other("the host has no address");
    loop {
        if let Some(address) = addresses.next() {
            attempts.spawn(attempt(address, local));
        }
        tokio::select! {
            ended = attempts.join_next() => match ended.transpose()? {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => failed = error,
                None => return Err(failed),
            },
            () = sleep(HEAD_START), if addresses.len() > 0 => {}
        }
    }
}

async fn attempt(address: SocketAddr, local: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(local) = local {
        socket.bind((local, 0).into())?;
    }
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    /// Regression: a host whose first address dropped packets was never reached.
    #[tokio::test]
    async fn a_silent_address_does_not_stop_the_next_one() {
        // Linux drops the packets for a listener whose queue is full.
        let silent = TcpSocket::new_v4().unwrap();
        silent.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let silent = silent.listen(0).unwrap();
        let _queued = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
        let open = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let addresses = [&silent, &open].map(|listener| listener.local_addr().unwrap());
        let stream = timeout(Duration::from_secs(60), first_connection(addresses.into(), None)).await;
        assert_eq!(stream.unwrap().unwrap().peer_addr().unwrap(), addresses[1]);
    }
}
