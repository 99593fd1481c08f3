//! A link to a server on the loopback interface, which breaks all its connections at regular distances.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// The running link. Dropping it closes its port.
#[derive(Debug)]
pub struct BreakingLink {
    port: u16,
    shared: Arc<Shared>,
    _accepting: JoinSet<()>,
}

#[derive(Debug)]
struct Shared {
    distance: u64,
    bytes: AtomicU64,
    breaks: Notify,
}

impl BreakingLink {
    /// Starts a link to the server with this port. It breaks each time that `distance` bytes have passed.
    pub async fn start(server: u16, distance: u64) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let shared = Arc::new(Shared { distance, bytes: AtomicU64::new(0), breaks: Notify::new() });
        let mut accepting = JoinSet::new();
        let link = Arc::clone(&shared);
        accepting.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                // An error ends the connection. Both sides notice that.
                tokio::spawn(Arc::clone(&link).connect(client, server));
            }
        });
        Ok(Self { port, shared, _accepting: accepting })
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The bytes that have entered the link, in both directions.
    pub fn bytes(&self) -> u64 {
        self.shared.bytes.load(Relaxed)
    }
}

impl Shared {
    async fn connect(self: Arc<Self>, mut client: TcpStream, server: u16) -> io::Result<()> {
        let broken = self.breaks.notified();
        let mut server = TcpStream::connect(("127.0.0.1", server)).await?;
        let (requests, to_client) = client.split();
        let (responses, to_server) = server.split();
        tokio::select! {
            ended = async { tokio::try_join!(self.copy(requests, to_server), self.copy(responses, to_client)) } => ended.map(drop),
            () = broken => client.set_zero_linger().and(server.set_zero_linger()),
        }
    }

    async fn copy(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut piece = vec![0; 256 << 10];
        while let len @ 1.. = from.read(&mut piece).await? {
            let before = self.bytes.fetch_add(len as u64, Relaxed);
            if before / self.distance < (before + len as u64) / self.distance {
                self.breaks.notify_waiters();
            }
            to.write_all(&piece[..len]).await?;
        }
        to.shutdown().await
    }
}
