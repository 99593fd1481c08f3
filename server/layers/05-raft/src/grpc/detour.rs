//! Tries new connections to a peer, beside those in use. A new one takes the place of a detour only after it has answered.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::select_ok;
use futures::stream::FuturesUnordered;
use net::dial::progress::State;
use proto::peer as pb;
use tokio::time::{sleep, timeout};

use crate::transport::connections::{Connection, ConnectionKind};
use crate::transport::link::Link;
use crate::transport::peers::Peers;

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
    let urls = link.connections.urls().into_iter();
    let attempts = select_ok(urls.map(|url| Box::pin(connect(peers, link, kind, url))));
    let first = timeout(limit, attempts)
        .await
        .map_err(|_elapsed| format!("no answer in {} ms", limit.as_millis()))?;
    let (connection, _later) = first?;
    link.connections.replace(kind, connection);
    Ok(())
}

/// Tries all other URLs of the peer again and again, because an attempt at the present one may hang. Returns when one of
/// them has answered, and has become the URL for all connections.
pub(super) async fn until_other_url_answers(peers: &Peers, link: &Link) {
    let present = link.connections.url();
    let timeouts = peers.timeouts();
    let answer = async |url: String| loop {
        sleep(timeouts.heartbeat).await;
        if let Ok(connection) = connect(peers, link, ConnectionKind::Control, url.clone()).await {
            return connection;
        }
    };
    let others = link.connections.urls().into_iter().filter(|url| *url != present);
    match others.map(answer).collect::<FuturesUnordered<_>>().next().await {
        Some(connection) => link.connections.replace(ConnectionKind::Control, connection),
        None => std::future::pending().await,
    }
}

/// A new connection that has answered a probe, or the reason why it has not.
async fn connect(
    peers: &Peers,
    link: &Link,
    kind: ConnectionKind,
    url: String,
) -> Result<Arc<Connection>, String> {
    let errors = peers.dialer().connection_errors();
    let progress = link.connections.new_progress(State::default()).without_pause();
    let connection =
        peers.dial(link, kind, url.clone(), progress).map_err(|error| error.message().to_owned())?;
    let answer = connection.client().probe(link.request(pb::ProbeRequest::default())).await;
    errors.probed(&url, answer.as_ref().map(drop));
    match answer {
        Ok(_) => Ok(connection),
        Err(status) => Err(errors.dial_error(&url).unwrap_or_else(|| status.message().to_owned())),
    }
}
