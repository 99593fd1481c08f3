//! Asks each peer regularly whether it runs, and measures its round trip and its disk.
//!
//! Unlike a heartbeat, a probe does not keep the peer from starting an election.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use observe::repeats::Repeats;
use proto::peer as pb;
use state::log_version::{OLDEST_PEER, OLDEST_RELEASE};
use tonic::Status;

use super::detour;
use crate::transport::connections::ConnectionKind;
use crate::transport::link::Link;
use crate::transport::peers::{Peers, is_of_other_member};
use crate::transport::probes::Answer;
use crate::types::preference::Preference;

/// Probes all peers for as long as they are members, and ends the detours to them. A slow peer does not delay the probes of the others.
pub(crate) async fn probe_all(peers: Peers) -> Infallible {
    let watch = |link| {
        let peers = peers.clone();
        async move {
            tokio::join!(probe_repeatedly(&peers, &link), detour::leave_all(&peers, &link));
        }
    };
    peers.for_each_link(watch).await
}

async fn probe_repeatedly(peers: &Peers, link: &Arc<Link>) {
    let timeouts = peers.timeouts();
    loop {
        // A failure may change the URL.
        let url = peers
            .connection(link, ConnectionKind::Control)
            .ok()
            .and_then(|_| link.connections.url_in_use(ConnectionKind::Control));
        let is_lost = url.is_some() && link.probed.lock().active_since.is_none();
        let answer = tokio::select! {
            answer = probe(peers, link) => answer,
            () = detour::until_other_url_answers(peers, link), if is_lost => {
                connect_ahead(peers, link, ConnectionKind::Append);
                continue;
            }
        };
        let pause =
            answer.as_ref().map_or(timeouts.retry_pause(), |answer| timeouts.probe_pause(answer.round_trip));
        if answer.is_ok() && link.probed.lock().active_since.is_none() {
            connect_ahead(peers, link, ConnectionKind::Append);
        }
        peers.record_probe(link, url, answer);
        tokio::time::sleep(pause).await;
    }
}

static TOO_OLD: Repeats = Repeats::every(Duration::from_secs(60));

/// Probes a peer now.
pub(super) async fn probe(peers: &Peers, link: &Link) -> Result<Answer, Status> {
    let asked = Instant::now();
    let limit = peers.timeouts().probe();
    let request = pb::ProbeRequest::default();
    let response =
        peers.control(link.id, limit, request, |mut client, r| async move { client.probe(r).await }).await?;
    let answer = Answer {
        log_write: Duration::from_micros(response.log_write_micros.into()),
        preference: Preference(response.preference),
        is_unfit: response.is_unfit,
        peers_reached: response.peers_reached,
        cannot_call_back: response.cannot_call_back,
        is_fenced: response.is_fenced,
        committed: numbering::LogIndex::new(response.committed),
        ..Answer::new(asked, Instant::now(), response.log_version)
    };
    link.probed.lock().record(answer);
    peers.ancestry().note_answer(link.id);
    if answer.log_version < OLDEST_PEER && TOO_OLD.allow(&link.name()) {
        tracing::error!(
            peer = link.name(),
            "this peer runs a release that is too old for a rolling upgrade: first give all members {OLDEST_RELEASE}, or stop \
             all members, and start them with this release"
        );
    }
    Ok(answer)
}

/// Opens a connection before its first use. Otherwise each new leader would first wait for its handshakes.
pub(super) fn connect_ahead(peers: &Peers, link: &Arc<Link>, kind: ConnectionKind) {
    let Ok(mut client) = peers.client(link, kind) else { return };
    let peers = peers.clone();
    let link = Arc::clone(link);
    tokio::spawn(async move {
        let answer = client.probe(link.request(pb::ProbeRequest::default())).await;
        // After any other failure, the first call connects again.
        if let Some(refusal) = answer.err().filter(is_of_other_member) {
            peers.failed(&link, kind, &refusal);
        }
    });
}
