//! Lets a member call a peer that it cannot connect to, if that peer can connect to it.
//!
//! ```text
//!   A ── probe ──► B             B's own connections to A fail, so its answer asks for tunnels
//!   A ── Tunnel ─► B             a call that carries the bytes of one connection
//!   A ◄══ B's calls ══ B         A serves that connection like one on its peer port
//! ```
//!
//! etcd also needs only one of the two directions. B keeps trying its own way, and leaves the tunnels when that works.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use futures::{Stream, StreamExt};
use proto::peer as pb;
use tokio::io::{AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::io::ReaderStream;
use tonic::{Status, Streaming};

use super::probes::connect_ahead;
use crate::raft::transport::http::PeerHttp;
use crate::raft::transport::listen::{Grpc, serve_connection};
use crate::raft::transport::peers::{ConnectionKind, Link, Peers, client_of};

/// The bytes that may wait at each end of a tunnel, and the most bytes in one message.
const BUFFER_BYTES: usize = 64 << 10;

/// Opens tunnels for the peers that ask for them, and answers their calls with `service`.
pub(crate) async fn offer_all(peers: Peers, service: impl Grpc + Sync) -> Infallible {
    peers.for_each_link(|link| offer(peers.clone(), link, service.clone())).await
}

async fn offer(peers: Peers, link: Arc<Link>, service: impl Grpc) {
    let mut tunnels = JoinSet::new();
    loop {
        link.tunnels.asked.notified().await;
        while tunnels.try_join_next().is_some() {}
        // The peer refuses a tunnel when it has enough.
        while let Ok(mut client) = peers.dial(&link) {
            let (connection, read, write) = pipe();
            let opening = timeout(peers.timeouts().request(), client.tunnel(link.request(chunks(read))));
            let Ok(Ok(incoming)) = opening.await else { break };
            let serving =
                serve_connection(connection, service.clone(), PeerHttp::default(), peers.dialer().limits());
            tunnels.spawn(async move {
                let (mut write, _client) = (write, client);
                tokio::select! {
                    () = serving => {}
                    () = copy(incoming.into_inner(), &mut write) => {}
                }
            });
        }
    }
}

/// A peer's probe has arrived. Returns whether this member wants a tunnel from it.
pub(super) fn probed_by(peers: &Peers, link: &Link) -> bool {
    let own_dial_works =
        link.probed.lock().active_since.is_some() && !link.tunnels.has(ConnectionKind::Control);
    let mut probed_since = link.tunnels.probed_since.lock();
    *probed_since = (!own_dial_works).then(|| probed_since.unwrap_or_else(Instant::now));
    drop(probed_since);
    next_needed(peers, link).is_some()
}

/// The kind of connection that needs a tunnel, and the reason. A dial must have failed after the peer's first probe: an
/// earlier failure means only that the peer was down.
fn next_needed(peers: &Peers, link: &Link) -> Option<(ConnectionKind, String)> {
    let since = (*link.tunnels.probed_since.lock())?;
    link.tunnels.missing().zip(peers.dialer().connection_errors().dial_error_after(link.url(), Some(since)))
}

/// Takes a tunnel of a peer. Returns the bytes for that peer.
pub(super) fn accept(
    peers: &Peers,
    from: u64,
    incoming: Streaming<pb::Chunk>,
) -> Result<impl Stream<Item = pb::Chunk> + use<>, Status> {
    let (peers, link) = (peers.clone(), peers.link(from)?);
    let (kind, error) =
        next_needed(&peers, &link).ok_or_else(|| Status::failed_precondition("no tunnel is needed"))?;
    let (connection, read, mut write) = pipe();
    link.tunnels.set(kind, Some(client_of(peers.dialer().channel_on(connection))));
    connect_ahead(&peers, &link, kind);
    if kind == ConnectionKind::Control {
        tracing::warn!(
            peer = link.name(),
            url = link.url(),
            error,
            "cannot connect to a peer: this member uses connections that the peer opens"
        );
    }
    tokio::spawn(async move {
        let mut copying = Box::pin(copy(incoming, &mut write));
        let is_open = tokio::select! {
            () = &mut copying => false,
            () = until_needless(&peers, &link, kind) => true,
        };
        link.tunnels.set(kind, None);
        if is_open {
            // Short calls end meanwhile. The streams of a leader break then, and it opens new ones.
            timeout(peers.timeouts().request(), &mut copying).await.ok();
        } else if kind == ConnectionKind::Control {
            // So a peer that restarts is asked for new tunnels at its first probe.
            peers.mark_inactive(&link, &Status::unavailable("the tunnel has ended"));
        }
        drop(copying);
        write.shutdown().await.ok();
    });
    Ok(chunks(read))
}

/// Returns when this member can connect to the peer, or the peer has other URLs or is removed.
async fn until_needless(peers: &Peers, link: &Arc<Link>, kind: ConnectionKind) {
    while peers.link(link.id).is_ok_and(|current| Arc::ptr_eq(&current, link)) {
        sleep(peers.timeouts().silence()).await;
        let probe = async { peers.dial(link)?.probe(link.request(pb::ProbeRequest::default())).await };
        if matches!(timeout(peers.timeouts().request(), probe).await, Ok(Ok(_))) {
            return;
        }
        if kind == ConnectionKind::Control {
            link.next_url();
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::dial::Dialer;
    use crate::raft::transport::probes::Answer;

    /// Regression: after two restarts of a peer, the log and the doctor blamed its URL and the firewall.
    #[tokio::test]
    async fn only_a_peer_that_runs_while_a_dial_fails_is_asked_for_a_tunnel() {
        let peers = Peers::new(9, 7, Dialer::default(), Default::default());
        peers.set(8, &["http://localhost:1".to_owned()]);
        let link = peers.link(8).expect("was set");
        let fail = || {
            peers.dialer().connection_errors().set_connection_error(link.url(), "refused".to_owned());
            peers.record_probe(&link, link.url(), Err(Status::unavailable("refused")));
        };

        fail();
        assert!(!probed_by(&peers, &link), "the peer was down");
        let now = Instant::now();
        peers.record_probe(&link, link.url(), Ok(Answer::new(now, now, 0)));
        fail();
        assert!(!probed_by(&peers, &link), "the peer was down again");
        fail();
        assert!(probed_by(&peers, &link), "the dial has failed between two of its probes");
    }
}
