//! A lower limit for the cost of a write: three threads that only decrypt, sync and send the bytes of the mix.
//!
//! They have no gRPC, no keys, no state on disk, no elections and no lists. Each one takes all messages that have arrived, and
//! answers with one write to each socket. Like the servers, they hold no message back to make larger groups.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use ::tests::Authority;
use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::select_all;
use futures::{FutureExt, TryFutureExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::{Instant, sleep_until};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::mix::{API_SERVERS, sizes_of_write, writes_per_second};
use crate::load::Seen;
use crate::process::{thread_times, usage};

const MEMBERS: usize = 3;
/// The name of the members' threads.
const THREAD: &str = "relay";
/// The size of a log. It is written beforehand, and used as a ring.
const LOG_BYTES: u64 = 64 << 20;
const READ_BYTES: usize = 64 << 10;
/// A message begins with its length and its kind. Then comes a number, or a write: its API server, the length of its event,
/// and its value.
const HEAD: usize = 5;
const WRITE: u8 = 0;
/// The number of entries on a follower's disk.
const SYNCED: u8 = 1;
/// The number of committed entries.
const COMMITTED: u8 = 2;
const EVENT: u8 = 3;
const RESPONSE: u8 = 4;
/// The content of all values and events.
static ZEROS: [u8; 64 << 10] = [0; _];

/// The cost of one write on all members.
pub struct Cost {
    pub cpu_us: f64,
    pub disk_bytes: f64,
    /// The latencies of the writes.
    pub seen: Seen,
}

/// Sends the writes of these nodes for this time.
pub async fn run(nodes: usize, length: Duration) -> Result<Cost> {
    let runtime = || Builder::new_multi_thread().worker_threads(1).thread_name(THREAD).enable_io().build();
    let runtimes = (0..MEMBERS).map(|_| runtime()).collect::<Result<Vec<_>, _>>()?;
    let cost = measure(&Vec::from_iter(runtimes.iter().map(Runtime::handle)), nodes, length).await;
    runtimes.into_iter().for_each(Runtime::shutdown_background);
    cost
}

async fn measure(runtimes: &[&Handle], nodes: usize, length: Duration) -> Result<Cost> {
    let (tls, mut servers) = (Tls::new()?, Vec::new());
    let mut members = (0..MEMBERS).map(Member::new).collect::<Result<Vec<_>>>()?;
    for follower in 1..MEMBERS {
        let (to_follower, to_leader) = tls.connect(runtimes[0], runtimes[follower]).await?;
        members[0].links.push(to_follower);
        members[follower].links.push(to_leader);
    }
    for at in (0..MEMBERS).cycle().take(API_SERVERS) {
        let (to_member, to_server) = tls.connect(&Handle::current(), runtimes[at]).await?;
        servers.push(to_member);
        members[at].links.push(to_server);
    }
    let running = members.into_iter().zip(runtimes).map(|(member, runtime)| runtime.spawn(member.run()));
    let running = select_all(running);
    let rate = writes_per_second(nodes);
    let writes = Vec::from_iter((0..(rate * length.as_secs_f64()) as usize).map(sizes_of_write));
    let used = || {
        let cpu = thread_times(std::process::id())?.get(THREAD).copied().context("no threads")?;
        anyhow::Ok((cpu, usage(std::process::id())?.disk))
    };
    let before = used()?;
    let seen = tokio::select! {
        (ended, ..) = running => match ended?? {},
        seen = send(&mut servers, &writes, rate) => seen?,
    };
    let (after, writes) = (used()?, writes.len() as f64);
    let cpu_us = (after.0 - before.0).as_secs_f64() * 1e6 / writes;
    Ok(Cost { cpu_us, disk_bytes: (after.1 - before.1) as f64 / writes, seen })
}

/// Plays the API servers, until they have all responses and events.
async fn send(servers: &mut [Link], writes: &[(usize, usize)], rate: f64) -> Result<Seen> {
    let events = writes.iter().filter(|(_, event)| *event > 0).count();
    let (began, mut sent, mut missing) = (Instant::now(), 0, writes.len() + API_SERVERS * events);
    // The responses to one API server have the order of its writes.
    let (mut due, mut open, mut latencies_us) = (began, vec![VecDeque::new(); API_SERVERS], Vec::new());
    while missing > 0 {
        tokio::select! {
            () = sleep_until(due), if sent < writes.len() => {
                let ((value, event), server) = (writes[sent], rand::random_range(0..API_SERVERS));
                servers[server].put(WRITE, &[&[server as u8], &(event as u32).to_be_bytes(), &ZEROS[..value]]);
                servers[server].flush().await?;
                open[server].push_back(due);
                sent += 1;
                due = began + Duration::from_secs_f64((sent as f64 + rand::random::<f64>()) / rate);
            }
            messages = receive(servers) => {
                for (server, kind, _) in messages? {
                    missing = missing.checked_sub(1).context("too many messages")?;
                    if kind == RESPONSE {
                        let due = open[server].pop_front().context("a response without a write")?;
                        latencies_us.push(due.elapsed().as_micros() as u32);
                    }
                }
            }
        }
    }
    Ok(Seen::of(latencies_us, began.elapsed()))
}

/// Member 0 leads.
struct Member {
    number: usize,
    /// To the followers or to the leader, and then to the API servers.
    links: Vec<Link>,
    log: File,
    log_end: u64,
    /// The writes that are not committed.
    entries: VecDeque<Bytes>,
    committed: u64,
}

impl Member {
    fn new(number: usize) -> Result<Self> {
        let log = tempfile::tempfile()?;
        // Single pages, as in Quorate's log.
        (0..LOG_BYTES).step_by(4096).try_for_each(|at| log.write_all_at(&ZEROS[..4096], at))?;
        log.sync_all()?;
        Ok(Self { number, links: Vec::new(), log, log_end: 0, entries: VecDeque::new(), committed: 0 })
    }

    async fn run(mut self) -> Result<Infallible> {
        let (leads, mut group) = (self.number == 0, Vec::new());
        let peers = if leads { MEMBERS - 1 } else { 1 };
        loop {
            let mut committed = self.committed;
            for (from, kind, mut body) in receive(&mut self.links).await? {
                if kind != WRITE {
                    // The leader has synced all its entries. So one follower completes the quorum.
                    committed = committed.max(body.get_u64());
                    continue;
                }
                if from >= peers || leads {
                    self.links[..peers].iter_mut().for_each(|peer| peer.put(WRITE, &[&body]));
                }
                if from < peers || leads {
                    group.extend_from_slice(&body);
                    self.entries.push_back(body);
                }
            }
            if leads && committed > self.committed {
                self.links[..peers]
                    .iter_mut()
                    .for_each(|peer| peer.put(COMMITTED, &[&committed.to_be_bytes()]));
            }
            self.apply(committed, peers);
            for link in &mut self.links {
                link.flush().await?;
            }
            if !group.is_empty() {
                self.sync(&group)?;
                group.clear();
                if !leads {
                    self.links[0].put(SYNCED, &[&(self.committed + self.entries.len() as u64).to_be_bytes()]);
                    self.links[0].flush().await?;
                }
            }
        }
    }

    fn sync(&mut self, group: &[u8]) -> Result<()> {
        let at = if self.log_end + group.len() as u64 > LOG_BYTES { 0 } else { self.log_end };
        self.log.write_all_at(group, at)?;
        self.log_end = at + group.len() as u64;
        Ok(self.log.sync_data()?)
    }

    fn apply(&mut self, committed: u64, peers: usize) {
        for mut entry in self.entries.drain(..(committed - self.committed) as usize) {
            let (origin, event) = (usize::from(entry.get_u8()), entry.get_u32() as usize);
            for (server, link) in (self.number..).step_by(MEMBERS).zip(&mut self.links[peers..]) {
                if event > 0 {
                    link.put(EVENT, &[&ZEROS[..event]]);
                }
                if server == origin {
                    link.put(RESPONSE, &[]);
                }
            }
        }
        self.committed = committed;
    }
}

/// One end of a connection.
struct Link {
    stream: TlsStream<BufReader<TcpStream>>,
    input: BytesMut,
    output: Vec<u8>,
}

impl Link {
    fn new(stream: impl Into<TlsStream<BufReader<TcpStream>>>) -> Self {
        Self { stream: stream.into(), input: BytesMut::new(), output: Vec::new() }
    }

    fn put(&mut self, kind: u8, parts: &[&[u8]]) {
        self.output.put_u32(parts.iter().map(|part| part.len() as u32).sum());
        self.output.put_u8(kind);
        parts.iter().for_each(|part| self.output.put_slice(part));
    }

    async fn flush(&mut self) -> Result<()> {
        if !self.output.is_empty() {
            self.stream.write_all(&self.output).await?;
            self.stream.flush().await?;
            self.output.clear();
        }
        Ok(())
    }

    async fn read(&mut self) -> Result<()> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        ensure!(self.stream.read_buf(&mut self.input).await? > 0, "a connection has ended");
        Ok(())
    }

    /// The kind and the body of the next whole message.
    fn take(&mut self) -> Option<(u8, Bytes)> {
        let len = HEAD + self.input.get(..HEAD)?.get_u32() as usize;
        let mut message = (self.input.len() >= len).then(|| self.input.split_to(len).freeze())?;
        Some((message.split_to(HEAD)[HEAD - 1], message))
    }
}

/// Waits for bytes, and takes all messages that have arrived, each with the position of its link.
async fn receive(links: &mut [Link]) -> Result<Vec<(usize, u8, Bytes)>> {
    select_all(links.iter_mut().map(|link| Box::pin(link.read()))).await.0?;
    let mut messages = Vec::new();
    for (from, link) in links.iter_mut().enumerate() {
        while link.read().now_or_never().transpose()?.is_some() {}
        messages.extend(std::iter::from_fn(|| link.take()).map(|(kind, body)| (from, kind, body)));
    }
    Ok(messages)
}

struct Tls(TlsConnector, TlsAcceptor);

impl Tls {
    fn new() -> Result<Self> {
        let (dir, mut roots) = (tempfile::tempdir()?, RootCertStore::empty());
        let pair = Authority::new(dir.path())?.issue("relay")?;
        roots.add(CertificateDer::from_pem_file(&pair.ca)?)?;
        let client = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        let (chain, key) =
            (vec![CertificateDer::from_pem_file(&pair.cert)?], PrivateKeyDer::from_pem_file(&pair.key)?);
        let server = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key)?;
        Ok(Self(Arc::new(client).into(), Arc::new(server).into()))
    }

    /// A connection whose ends belong to these runtimes.
    async fn connect(&self, first: &Handle, second: &Handle) -> Result<(Link, Link)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (dialed, accepted) =
            (TcpStream::connect(listener.local_addr()?).await?, listener.accept().await?.0);
        let move_to = |runtime: &Handle, socket: TcpStream| {
            socket.set_nodelay(true)?;
            let _entered = runtime.enter();
            anyhow::Ok(BufReader::with_capacity(READ_BYTES, TcpStream::from_std(socket.into_std()?)?))
        };
        Ok(tokio::try_join!(
            self.0.connect("localhost".try_into()?, move_to(first, dialed)?).map_ok(Link::new),
            self.1.accept(move_to(second, accepted)?).map_ok(Link::new),
        )?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run ends only if each API server has got all events, and each write its response.
    #[tokio::test]
    async fn all_writes_are_answered() {
        let cost = tokio::time::timeout(Duration::from_secs(120), run(1_000, Duration::from_secs(1))).await;
        let cost = cost.expect("no message is lost").expect("a run");
        assert!(cost.cpu_us > 0.0);
        assert_eq!(cost.seen.requests, writes_per_second(1_000) as u64);
    }
}
