//! Clients that open many connections and never send a whole request. Others must still be served.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tests::{Authority, Member, Options, eventually, http};

use crate::program;

/// The address of the attacker. The honest clients connect from 127.0.0.1.
const ATTACKER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// The first bytes of a TLS handshake, which announce more bytes than ever arrive.
const TLS: &[u8] = &[22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3];
/// The first bytes of an HTTP/2 connection, and the beginning of a HEADERS frame.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\x20\0\x01\x04\0\0\0\x01";
/// The beginning of an HTTP/1 request.
const HTTP1: &[u8] = b"GET /health HTTP/1.1\r\nHost: localhost\r\nX: ";
/// The usual limit of file descriptors, and more connections than that.
const LIMIT: usize = 1024;
const MORE: usize = 1100;

/// The connections of an attacker. They stay open until they are dropped.
struct Flood(Vec<TcpStream>);

impl Flood {
    /// Opens connections, and sends these bytes on each one. The member may close them at any time.
    fn open(port: u16, count: usize, bytes: &[u8]) -> Result<Flood> {
        let mut open = Vec::with_capacity(count);
        for _ in 0..count {
            let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
            bind(&socket, &SocketAddr::from((ATTACKER, 0)))?;
            connect(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, port)))?;
            let mut stream = TcpStream::from(socket);
            stream.write_all(bytes).ok();
            open.push(stream);
        }
        Ok(Flood(open))
    }

    /// Sends one more byte on each connection that is still open.
    fn drip(&mut self) {
        for stream in &mut self.0 {
            stream.write_all(b"a").ok();
        }
    }
}

/// The number of open file descriptors of a member.
fn descriptors(member: &Member) -> Result<usize> {
    let pid = member.pid().context("the member runs")?.as_raw_nonzero();
    Ok(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// Connects an honest client, and writes a key.
async fn writes(member: &Member) -> Result<()> {
    let client = member.connect().await.with_context(|| member.log_tail())?;
    client.put("k", "v").await.with_context(|| member.log_tail())?;
    Ok(())
}

/// Waits until a member has closed all connections of an attacker that has disconnected.
async fn all_are_closed(member: &Member, before: usize) -> Result<()> {
    eventually("the member closes the connections", || async {
        let now = descriptors(member)?;
        // The member may have opened a few files for its own data.
        ensure!(now <= before + 20, "{now} descriptors, {before} before the flood");
        Ok(())
    })
    .await
}

/// Regression test: with the usual limit of 1,024 file descriptors, a thousand slow request heads kept all new clients
/// out for minutes. A client that began its request before all others must get its response, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_request_heads_keep_nobody_out() -> Result<()> {
    let mut options = Options::new(program());
    options.wrapper = vec!["prlimit".to_owned(), format!("--nofile={LIMIT}")];
    let member = Member::start_with(options).await?;
    let before = descriptors(&member)?;
    for (port, bytes) in
        [(member.client_port(), HTTP2), (member.client_port(), HTTP1), (member.peer_port(), HTTP1)]
    {
        let mut slow = TcpStream::connect(("127.0.0.1", member.client_port()))?;
        slow.write_all(HTTP1)?;
        let mut flood = Flood::open(port, MORE, bytes)?;
        flood.drip();
        writes(&member).await?;
        let peer = http(member.peer_port(), "GET", "/version").with_context(|| member.log_tail())?;
        ensure!(peer.0 == 200, "{peer:?}");
        slow.write_all(b"a\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        slow.read_to_string(&mut response)?;
        ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
        drop(flood);
        all_are_closed(&member, before).await?;
    }
    ensure!(member.log().contains("raise their limit (ulimit -n)"), "{}", member.log_tail());
    Ok(())
}

/// CVE-2026-73500 (GHSA-6vch-q96h-7gc3): etcd had no limits for TLS handshakes. An attacker without a certificate could
/// open connections, send nothing, and so use up the memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_handshakes_keep_nobody_out() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    let allowed = limit.maximum.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    let count = 10_000.min(allowed / 2);
    let dir = tempfile::tempdir()?;
    let mut options = Options::new(program());
    options.tls = Some(Authority::new(dir.path())?.issue("server")?);
    let member = Member::start_with(options).await?;
    let before = descriptors(&member)?;
    let memory = member.resident_bytes()?;

    let mut flood = Flood::open(member.client_port(), count, TLS)?;
    flood.drip();
    writes(&member).await?;
    let open = descriptors(&member)?;
    let more = member.resident_bytes()?.saturating_sub(memory);
    ensure!(open < before + 5000, "the member keeps {open} of {count} connections");
    ensure!(more < 256 << 20, "{count} connections use {} MiB", more >> 20);
    drop(flood);
    all_are_closed(&member, before).await
}
