//! Lets a member call a peer that it cannot connect to, if that peer can connect to it.
//!
//! ```text
//!   A ── TunnelWanted ─► B       stays open, and returns when one of B's connections to A has failed
//!   A ── Tunnel ───────► B       B tries once more to connect, and takes the tunnel only if that fails too
//!   A ◄══ B's calls ════ B       the call carries the bytes of one connection, and A serves it like one on its peer port
//! ```
//!
//! etcd also needs only one of the two directions. B decides for each kind of connection, and leaves a tunnel when its own
//! way works again (`detour.rs`). A release without `TunnelWanted` says and learns the same in the answer to a probe.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt};
use mutants::Rule;
use net::dial::progress::Progress;
use proto::peer as pb;
use tokio::io::{AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::io::ReaderStream;
use tonic::{Status, Streaming};

use super::detour;
use super::probes::connect_ahead;
use crate::transport::connections::{Connection, ConnectionKind};
use crate::transport::http::PeerHttp;
use crate::transport::link::Link;
use crate::transport::listen::{Grpc, serve_connection};
use crate::transport::peers::Peers;

/// The bytes that may wait at each end of a tunnel, and the most bytes in one message.
const BUFFER_BYTES: usize = 64 << 10;

/// Opens tunnels for the peers that ask for them, and answers their calls with `service`.
pub(crate) async fn offer_all(peers: Peers, service: impl Grpc + Sync) -> Infallible {
    peers.for_each_link(|link| offer(peers.clone(), link, service.clone())).await
}

async fn offer(peers: Peers, link: Arc<Link>, service: impl Grpc) {
    let timeouts = peers.timeouts();
    let mut tunnels = JoinSet::new();
    loop {
        until_asked(&peers, &link).await;
        while tunnels.try_join_next().is_some() {}
        // The peer refuses a tunnel when it has enough.
        while let Ok(outer) =
            peers.dial(&link, ConnectionKind::State, link.connections.url(), Progress::default())
        {
            let (connection, read, write) = pipe();
            let mut client = outer.client();
            let opening = timeout(timeouts.request(), client.tunnel(link.request(chunks(read))));
            let Ok(Ok(incoming)) = opening.await else { break };
            let serving =
                serve_connection(connection, service.clone(), PeerHttp::default(), peers.dialer().limits());
            tunnels.spawn(async move {
                let mut write = write;
                let _client = client;
                tokio::select! {
                    () = serving => {}
                    () = copy(incoming.into_inner(), &mut write) => {}
                }
            });
        }
        sleep(timeouts.retry_pause()).await;
    }
}

/// Keeps the call `TunnelWanted` open at the peer, until it returns. The peer also ends it when it removes this member.
async fn until_asked(peers: &Peers, link: &Link) {
    let ask = async || {
        let connection = peers.connection(link, ConnectionKind::Control)?;
        let mut client = connection.client();
        tokio::select! {
            answer = client.tunnel_wanted(link.request(pb::TunnelWantedRequest {})) => answer,
            () = link.connections.replaced(ConnectionKind::Control, &connection) => Err(Status::cancelled("")),
        }
    };
    while let Err(status) = ask().await {
        peers.note_refusal(link, &status);
        sleep(peers.timeouts().retry_pause()).await;
    }
}

/// Returns when this member wants a tunnel from the peer, or has removed that peer.
pub(super) async fn until_wanted(peers: &Peers, link: &Link) {
    let mut changes = link.connections.changes();
    let mut link_changes = peers.link_changes();
    while peers.link(link.id).is_ok() && wanted(peers, link).is_none() {
        let now = Instant::now();
        let due = link.connections.next_stuck(patience(peers, link), now);
        tokio::select! {
            () = sleep(due.map_or(Duration::ZERO, |(_, at)| at - now)), if due.is_some() => {}
            _ = changes.changed() => {}
            _ = link_changes.changed() => {}
        }
    }
}

/// The kind of connection for which this member wants a tunnel now.
pub(super) fn wanted(peers: &Peers, link: &Link) -> Option<ConnectionKind> {
    let now = Instant::now();
    let (kind, from) = link.connections.next_stuck(patience(peers, link), now)?;
    let is_ignored = mutants::breaks(Rule::TunnelForEachKind)
        && kind != ConnectionKind::Control
        && !link.connections.has_tunnel();
    (from <= now && !is_ignored).then_some(kind)
}

/// The time after which a tunnel is better than a connection that has not answered yet. TCP, TLS and a call take four round
/// trips at most. If this is too short, a needless tunnel ends when the connection answers.
fn patience(peers: &Peers, link: &Link) -> Duration {
    let timeouts = peers.timeouts();
    link.probed.lock().last.map_or(timeouts.election, |answer| timeouts.heartbeat + 4 * answer.round_trip)
}

/// Takes a tunnel of a peer. Returns the bytes for that peer.
pub(super) async fn accept(
    peers: &Peers,
    from: u64,
    incoming: Streaming<pb::Chunk>,
) -> Result<impl Stream<Item = pb::Chunk> + use<>, Status> {
    let link = peers.link(from)?;
    let needless = || Status::failed_precondition("no tunnel is needed");
    let kind = wanted(peers, &link).ok_or_else(needless)?;
    let is_first = !link.connections.has_tunnel();
    // The peer runs now. An earlier failure may mean only that it was down.
    if is_first {
        let error =
            detour::reconnect(peers, &link, kind, patience(peers, &link)).await.err().ok_or_else(needless)?;
        tracing::warn!(
            peer = link.name(),
            url = link.connections.url(),
            error,
            "cannot connect to a peer: this member uses connections that the peer opens"
        );
    }
    let (inner, read, mut write) = pipe();
    let connection = Connection::tunnel(peers.dialer().channel_on(inner));
    // The tunnel ends when no call and no link uses it. So its task holds neither.
    let tunnel = Arc::downgrade(&connection);
    let weak_link = Arc::downgrade(&link);
    link.connections.replace(kind, connection);
    // With the first one, the other kinds find out whether they need a tunnel too.
    for other in ConnectionKind::ALL.into_iter().filter(|other| is_first || *other == kind) {
        connect_ahead(peers, &link, other);
    }
    let peers = peers.clone();
    tokio::spawn(async move {
        copy(incoming, &mut write).await;
        if let Some(link) = weak_link.upgrade()
            && link.connections.remove(kind, &tunnel)
            && kind == ConnectionKind::Control
        {
            peers.mark_inactive(&link, &Status::unavailable("the tunnel has ended"));
        }
        write.shutdown().await.ok();
    });
    Ok(chunks(read))
}

/// A connection in memory, and the two halves of its other end.
fn pipe() -> (DuplexStream, ReadHalf<DuplexStream>, WriteHalf<DuplexStream>) {
    let (connection, end) = tokio::io::duplex(BUFFER_BYTES);
    let (read, write) = tokio::io::split(end);
    (connection, read, write)
}

fn chunks(read: ReadHalf<DuplexStream>) -> impl Stream<Item = pb::Chunk> {
    ReaderStream::with_capacity(read, BUFFER_BYTES)
        .filter_map(async |data| Some(pb::Chunk { data: data.ok()? }))
}

/// Returns when the tunnel or the connection has ended.
async fn copy(mut incoming: Streaming<pb::Chunk>, write: &mut WriteHalf<DuplexStream>) {
    while let Ok(Some(chunk)) = incoming.message().await
        && write.write_all(&chunk.data).await.is_ok()
    {}
}
