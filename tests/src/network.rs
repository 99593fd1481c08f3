//! A network between members that injects faults. It needs no root.
//!
//! A TCP proxy stands in front of each member's peer port, and the member
//! advertises the proxy's address. Either of two members may open a connection,
//! and both send on it. So a fault applies to a direction, from one member to
//! another, and not to a connection. `/proc` shows which member opened a
//! connection.
//!
//! A cut direction holds all bytes until it is healed, and then delivers them,
//! as TCP does after an interruption. Open connections stay open, and new
//! connections hang. [`Network::refuse`] and [`Network::stall`] instead block
//! connections by who has opened them.

mod dialler;
mod sockets;

use std::collections::HashMap;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use self::dialler::Dialler;
use crate::free_port;

/// The payload of a full TCP packet.
const PACKET_BYTES: usize = 1460;

/// The faults in the direction from one member to another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkFaults {
    /// Holds all bytes until the direction is healed.
    pub cut: bool,
    /// How much later all bytes arrive.
    pub delay: Duration,
    /// The time for each byte of a connection.
    pub byte_time: Duration,
    /// As with a wrong MTU: a connection hangs for good at its first message that fills a packet.
    pub drops_large_packets: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Block {
    Refused,
    Stalled,
    /// Open connections stay.
    NewRefused,
    /// The proxy answers each request with this HTTP status.
    Answered(u16),
}

/// An open connection.
#[derive(Debug)]
struct Open {
    /// The member that has opened it, and the other one.
    way: (usize, usize),
    /// The bytes that the first one has sent.
    sent: AtomicUsize,
    broken: Notify,
}

type Ways = HashMap<(usize, usize), LinkFaults>;

/// The connections between the members of a cluster. Members are identified by their indexes.
#[derive(Debug, Clone)]
pub struct Network {
    ways: watch::Sender<Ways>,
    /// The first member of each pair cannot connect to the second.
    blocked: watch::Sender<HashMap<(usize, usize), Block>>,
    processes: Arc<Mutex<Vec<Arc<AtomicI32>>>>,
    open: Arc<Mutex<Vec<Weak<Open>>>>,
}

impl Network {
    pub(crate) fn new() -> Network {
        Network {
            ways: watch::Sender::new(Ways::new()),
            blocked: watch::Sender::default(),
            processes: Arc::default(),
            open: Arc::default(),
        }
    }

    /// Starts a proxy in front of the next member's peer port, and returns the proxy's port.
    pub(crate) async fn attach(&self, process: Arc<AtomicI32>, peer_port: u16) -> Result<u16> {
        let port = free_port();
        let to = {
            let mut processes = self.processes.lock().expect("the lock is not poisoned");
            processes.push(process);
            processes.len() - 1
        };
        self.listen(port, to, peer_port).await?;
        Ok(port)
    }

    /// Starts a proxy on this port, in front of a member's peer port. A member with a new peer URL needs a second one.
    pub async fn listen(&self, port: u16, to: usize, peer_port: u16) -> Result<()> {
        let listener = TcpListener::bind(("127.0.0.1", port)).await?;
        tokio::spawn(self.clone().serve(listener, to, peer_port));
        Ok(())
    }

    /// Sets the faults in one direction.
    pub fn set(&self, from: usize, to: usize, way: LinkFaults) {
        self.ways.send_modify(|ways| {
            ways.insert((from, to), way);
        });
    }

    /// Closes each connection that `from` has opened or opens to `to`. Those that `to` opens still work.
    pub fn refuse(&self, from: usize, to: usize) {
        self.blocked.send_modify(|blocked| blocked.extend([((from, to), Block::Refused)]));
    }

    /// Like [`Network::refuse`], but the connections stay open and carry nothing. The healing closes them.
    pub fn stall(&self, from: usize, to: usize) {
        self.blocked.send_modify(|blocked| blocked.extend([((from, to), Block::Stalled)]));
    }

    /// Like [`Network::refuse`], but the open connections go on working, as after a new rule of a firewall.
    pub fn refuse_new(&self, from: usize, to: usize) {
        self.blocked.send_modify(|blocked| blocked.extend([((from, to), Block::NewRefused)]));
    }

    /// Like [`Network::refuse`], but a server without TLS answers each new call with this HTTP status.
    pub fn answer(&self, from: usize, to: usize, status: u16) {
        self.blocked.send_modify(|blocked| blocked.extend([((from, to), Block::Answered(status))]));
    }

    /// Closes one of the connections that `from` has opened to `to`: the one on which `from` has sent the most.
    pub fn break_busiest(&self, from: usize, to: usize) -> Result<()> {
        let busiest = self.opened(from, to).into_iter().max_by_key(|open| open.sent.load(Ordering::Relaxed));
        busiest.context("no connection is open")?.broken.notify_one();
        Ok(())
    }

    /// Closes all connections that `from` has opened to `to`. New ones work.
    pub fn break_all(&self, from: usize, to: usize) {
        self.opened(from, to).iter().for_each(|open| open.broken.notify_one());
    }

    /// The number of connections that `from` has open to `to`.
    pub fn open_connections(&self, from: usize, to: usize) -> usize {
        self.opened(from, to).len()
    }

    fn opened(&self, from: usize, to: usize) -> Vec<Arc<Open>> {
        let all = self.open.lock().expect("the lock is not poisoned");
        all.iter().filter_map(Weak::upgrade).filter(|open| open.way == (from, to)).collect()
    }

    /// Cuts both directions between these members and all others.
    pub fn isolate(&self, some: &[usize]) {
        let all = self.processes.lock().expect("the lock is not poisoned").len();
        self.ways.send_modify(|ways| {
            for from in 0..all {
                for to in 0..all {
                    if some.contains(&from) != some.contains(&to) {
                        ways.entry((from, to)).or_default().cut = true;
                    }
                }
            }
        });
    }

    /// Delays the bytes in all directions.
    pub fn delay(&self, delay: Duration) {
        let all = self.processes.lock().expect("the lock is not poisoned").len();
        self.ways.send_modify(|ways| {
            for from in 0..all {
                for to in 0..all {
                    ways.entry((from, to)).or_default().delay = delay;
                }
            }
        });
    }

    /// Removes all faults. The bytes that were held arrive first.
    pub fn heal(&self) {
        self.ways.send_modify(Ways::clear);
        self.blocked.send_modify(HashMap::clear);
    }

    async fn serve(self, listener: TcpListener, to: usize, peer_port: u16) {
        while let Ok((inbound, remote)) = listener.accept().await {
            let network = self.clone();
            tokio::spawn(async move {
                let Ok(local) = inbound.local_addr() else { return };
                let processes = network.processes.lock().expect("the lock is not poisoned").clone();
                // The search reads long files, and must not delay the bytes of other connections.
                let search = move || dialler::find(&processes, remote.port(), local.port());
                let from = match tokio::task::spawn_blocking(search).await {
                    Ok(Dialler::Member(from)) => from,
                    // No fault cuts the direction from a member to itself.
                    Ok(Dialler::Other) => to,
                    Ok(Dialler::Gone) | Err(_) => return,
                };
                network.serve_one(inbound, (from, to), peer_port).await;
            });
        }
    }

    async fn serve_one(self, inbound: TcpStream, way: (usize, usize), peer_port: u16) {
        let mut blocked = self.blocked.subscribe();
        let block = blocked.borrow().get(&way).copied();
        match block {
            Some(Block::NewRefused) => return,
            Some(Block::Answered(status)) => {
                tokio::select! {
                    _ = answer_all(inbound, status) => return,
                    _ = blocked.wait_for(|blocked| blocked.get(&way) != block.as_ref()) => return,
                }
            }
            _ => {}
        }
        let open = Arc::new(Open { way, sent: AtomicUsize::new(0), broken: Notify::new() });
        {
            let mut all = self.open.lock().expect("the lock is not poisoned");
            all.retain(|other| other.strong_count() > 0);
            all.push(Arc::downgrade(&open));
        }
        let ends_it = |block: Option<&Block>| block.is_some_and(|block| *block != Block::NewRefused);
        let mut connection = std::pin::pin!(self.connect(inbound, &open, peer_port));
        tokio::select! {
            biased;
            _ = async { blocked.wait_for(|blocked| ends_it(blocked.get(&way))).await.is_ok() } => {}
            () = open.broken.notified() => return,
            () = &mut connection => return,
        }
        blocked.wait_for(|blocked| blocked.get(&way) != Some(&Block::Stalled)).await.ok();
    }

    async fn connect(&self, inbound: TcpStream, connection: &Open, peer_port: u16) {
        let (from, to) = connection.way;
        let mut ways = self.ways.subscribe();
        let open = |ways: &Ways| !way(ways, from, to).cut && !way(ways, to, from).cut;
        if ways.wait_for(open).await.is_err() {
            return;
        }
        // If the member is down, the proxy closes the inbound connection.
        let Ok(outbound) = TcpStream::connect(("127.0.0.1", peer_port)).await else { return };
        inbound.set_nodelay(true).ok();
        outbound.set_nodelay(true).ok();
        let (in_read, in_write) = inbound.into_split();
        let (out_read, out_write) = outbound.into_split();
        let forth = forward(in_read, out_write, self.ways.subscribe(), (from, to), &connection.sent);
        let received = AtomicUsize::new(0);
        let back = forward(out_read, in_write, self.ways.subscribe(), (to, from), &received);
        // The connection ends when either end has closed it.
        tokio::select! {
            () = forth => {}
            () = back => {}
        }
    }
}

/// Answers each request with this status. Our members use HTTP/2, and etcd's use HTTP/1.1.
async fn answer_all(mut connection: TcpStream, status: u16) -> Result<()> {
    let mut start = [0; 3];
    connection.peek(&mut start).await?;
    if start != *b"PRI" {
        let response = format!("HTTP/1.1 {status} Fault\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        connection.write_all(response.as_bytes()).await?;
        connection.shutdown().await?;
        // If unread bytes remained, the client would not get the response.
        tokio::io::copy(&mut connection, &mut tokio::io::sink()).await?;
        return Ok(());
    }
    let mut server = h2::server::handshake(connection).await?;
    while let Some(request) = server.accept().await {
        let (_request, mut respond) = request?;
        respond.send_response(http::Response::builder().status(status).body(())?, true).ok();
    }
    Ok(())
}

fn way(ways: &Ways, from: usize, to: usize) -> LinkFaults {
    ways.get(&(from, to)).copied().unwrap_or_default()
}

/// Forwards bytes in one direction until either end closes.
async fn forward(
    mut read: OwnedReadHalf,
    mut write: OwnedWriteHalf,
    mut ways: watch::Receiver<Ways>,
    (from, to): (usize, usize),
    count: &AtomicUsize,
) {
    // The bytes in transit. When this queue is full, the sender waits.
    let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(64);
    let settings = ways.clone();
    let reader = async move {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(length @ 1..) = read.read(&mut buffer).await {
            count.fetch_add(length, Ordering::Relaxed);
            let LinkFaults { delay, byte_time, drops_large_packets, .. } = way(&settings.borrow(), from, to);
            if drops_large_packets && length >= PACKET_BYTES {
                return std::future::pending().await;
            }
            if !byte_time.is_zero() {
                tokio::time::sleep(byte_time * length as u32).await;
            }
            let due = Instant::now() + delay;
            if sender.send((due, buffer[..length].to_vec())).await.is_err() {
                return;
            }
        }
    };
    let writer = async move {
        while let Some((due, bytes)) = receiver.recv().await {
            tokio::time::sleep_until(due).await;
            if ways.wait_for(|ways| !way(ways, from, to).cut).await.is_err()
                || write.write_all(&bytes).await.is_err()
            {
                return;
            }
        }
        // A cut direction also holds the end of the connection.
        ways.wait_for(|ways| !way(ways, from, to).cut).await.ok();
    };
    tokio::join!(reader, writer);
}
