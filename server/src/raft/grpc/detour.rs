//! Tries new connections to a peer, beside those in use. A new one takes the place of a detour only after it has answered.

use std::time::Duration;

use futures::future::select_ok;
use proto::peer as pb;
use tokio::time::{sleep, timeout};

use crate::net::dial::progress::State;
use crate::raft::transport::connections::ConnectionKind;
use crate::raft::transport::link::Link;
use crate::raft::transport::peers::Peers;

/// Ends each detour to this peer as soon as one of its URLs answers. Never returns.
pub(super) async fn leave_all(peers: &Peers, link: &Link) {
    let timeouts = peers.timeouts();
    let mut changes = link.connections.changes();
    loop {
        changes.mark_unchanged();
        let Some(kind) = link.connections.next_detour() else {
            changes.changed().await.expect("the link has the sender");
            continue;
        };
        if let Err(reason) = reconnect(peers, link, kind, timeouts.request()).await {
            link.connections.set_detour_reason(reason);
            sleep(timeouts.election).await;
        }
    }
}

/// Connects to all URLs of the peer. The first connection that answers within `limit` becomes that of this kind.
///
/// # Errors
/// The reason why none has answered.
pub(super) async fn reconnect(
    peers: &Peers,
    link: &Link,
    kind: ConnectionKind,
    limit: Duration,
) -> Result<(), String> {
    let errors = peers.dialer().connection_errors();
    let attempt = async |url: String| {
        let progress = link.connections.new_progress(State::default()).without_pause();
        let connection =
            peers.dial(link, kind, url.clone(), progress).map_err(|error| error.message().to_owned())?;
        let answer = connection.client().probe(link.request(pb::ProbeRequest::default())).await;
        errors.probed(&url, answer.as_ref().map(drop));
        match answer {
            Ok(_) => Ok(connection),
            Err(status) => Err(errors.dial_error(&url).unwrap_or_else(|| status.message().to_owned())),
        }
    };
    let attempts = select_ok(link.connections.urls().into_iter().map(|url| Box::pin(attempt(url))));
    let first = timeout(limit, attempts)
        .await
        .map_err(|_elapsed| format!("no answer in {} ms", limit.as_millis()))?;
    let (connection, _later) = first?;
    link.connections.replace(kind, connection);
    Ok(())
}
