//! Proves that the member's peer URLs lead to this process.
//!
//! A host with another member's settings must not act for that member, even while that one reboots. So this process listens
//! where the member would, sends a random number to each peer URL, and waits for that number.

use std::io;
use std::time::Duration;

use config::Config;
use datadir::url::Url;
use futures::future::select_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// The number never leaves the host or its router. So this is mostly time for DNS, whose second try comes after five seconds.
const LIMIT: Duration = Duration::from_secs(12);

/// The reason why the proof has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("this host does not have the address of {0}")]
    Foreign(Url),
    #[error("another process listens at {0}: if it is a member, stop it")]
    InUse(Url),
    #[error("cannot listen at {}: {}", .0, gotext::io_error(.1))]
    Listen(Url, io::Error),
    #[error("the peer URL {} does not lead to this host: {}", .0, gotext::io_error(.1))]
    Unreached(Url, io::Error),
    #[error("the peer URL {0} does not lead to this host: a test message has not arrived")]
    Elsewhere(Url),
}

/// A Unix socket needs no proof: it is always on this host.
pub(super) async fn prove(config: &Config) -> Result<(), Error> {
    let mut listeners = Vec::new();
    for url in config.flags.listen_peer_urls.0.iter().filter(|url| !url.is_unix()) {
        listeners.push(listen(url).await?);
    }
    for url in config.flags.initial_advertise_peer_urls.0.iter().filter(|url| !url.is_unix()) {
        let number = rand::random();
        let round_trip = async {
            send(url, number).await.map_err(|error| Error::Unreached(url.clone(), error))?;
            receive(&listeners, number).await;
            Ok(())
        };
        timeout(LIMIT, round_trip).await.map_err(|_elapsed| Error::Elsewhere(url.clone()))??;
    }
    Ok(())
}

async fn listen(url: &Url) -> Result<TcpListener, Error> {
    // As in Go, 0.0.0.0 includes IPv6, if the host has it.
    if url.host() == "0.0.0.0"
        && let Ok(listener) = TcpListener::bind(format!("[::]:{}", url.port())).await
    {
        return Ok(listener);
    }
    TcpListener::bind(url.address()).await.map_err(|error| match error.kind() {
        io::ErrorKind::AddrNotAvailable => Error::Foreign(url.clone()),
        io::ErrorKind::AddrInUse => Error::InUse(url.clone()),
        _ => Error::Listen(url.clone(), error),
    })
}

async fn send(url: &Url, number: u128) -> io::Result<()> {
    TcpStream::connect(url.address()).await?.write_u128(number).await
}

/// Returns when the number has arrived. The other members call these ports too.
async fn receive(listeners: &[TcpListener], number: u128) {
    let mut reads = FuturesUnordered::new();
    loop {
        tokio::select! {
            (accepted, ..) = async { select_all(listeners.iter().map(|it| Box::pin(it.accept()))).await }, if !listeners.is_empty() => {
                reads.extend(accepted.map(|(mut stream, _)| async move { stream.read_u128().await.ok() }));
            }
            Some(received) = reads.next() => if received == Some(number) {
                return;
            },
            else => std::future::pending().await,
        }
    }
}
