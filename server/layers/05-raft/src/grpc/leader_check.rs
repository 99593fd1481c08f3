//! Finds out whether the leader's process has ended, as soon as one of its streams ends.
//!
//! The host of a crashed process refuses connections at once, or a new process answers there. Silence proves nothing: a lost host
//! costs an election timeout. A firewall that resets and refuses looks like a crash, so each voter needs its own evidence.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use net::dial::Dialer;
use proto::peer as pb;
use proto::peer::peer_client::PeerClient;
use tokio::time::{sleep, timeout};

use crate::status::Shared;
use crate::status::leader_end::Evidence;
use crate::transport::link::Link;
use crate::transport::listen::STARTING;
use crate::transport::peers::Peers;

/// A process that ends closes its sockets one by one, so its port may accept a connection and then reset it. This many attempts,
/// `Timeouts::linger` apart, outlast that.
const ATTEMPTS_MAX: usize = 5;

/// Belongs to a stream from a leader, and reports the stream's end when it is dropped.
pub(super) struct ReportsEnd(pub Arc<Shared>);

impl Drop for ReportsEnd {
    fn drop(&mut self) {
        self.0.leader_end.stream_ended.notify_one();
    }
}

/// The result of a new connection to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The process that was elected answers.
    Runs,
    /// Another process of that member answers.
    Restarted,
    Refused,
    Unknown,
}

/// Checks the leader after each end of a stream. Entries may still arrive after the end of the heartbeats, and would void the
/// evidence. So the end of their own stream begins the check anew.
pub(crate) async fn check_after_each_stream(status: Arc<Shared>, peers: Peers) -> Infallible {
    let stream_ended = &status.leader_end.stream_ended;
    loop {
        tokio::select! {
            () = check_leader(&status, &peers) => stream_ended.notified().await,
            () = stream_ended.notified() => {}
        }
    }
}

async fn check_leader(status: &Shared, peers: &Peers) {
    let timeouts = peers.timeouts();
    let vote = status.vote();
    let Ok(link) = peers.link(vote.leader_id.voted_for) else { return };
    if !vote.is_committed() || status.last_contact().is_none() {
        return;
    }
    for _ in 0..ATTEMPTS_MAX {
        let at = Instant::now();
        match timeout(timeouts.election, connect(peers.dialer(), &link, vote.leader_id.term)).await {
            Ok(Outcome::Unknown) => sleep(timeouts.linger()).await,
            Ok(Outcome::Runs) | Err(_) => return,
            Ok(Outcome::Restarted) => return record(status, &link, Evidence { vote, at }),
            Ok(Outcome::Refused) => {
                // A leader behind a firewall may still connect to this member, which takes two further round trips.
                let round_trip = link.probed.lock().usual_round_trip();
                sleep(2 * (round_trip + timeouts.linger())).await;
                return record(status, &link, Evidence { vote, at });
            }
        }
    }
}

fn record(status: &Shared, leader: &Link, evidence: Evidence) {
    if status.last_contact() > Some(evidence.at) {
        return;
    }
    let before = status.leader_end.evidence.lock().replace(evidence);
    if before.is_none_or(|before| before.vote != evidence.vote) {
        tracing::warn!(leader = leader.name(), "the leader refuses connections, or has restarted");
    }
    status.check_again.notify_one();
}

/// Connects to all URLs of the leader of `term`. One answer decides, but a refusal counts only if all URLs refuse.
async fn connect(dialer: &Dialer, leader: &Link, term: u64) -> Outcome {
    let urls = leader.connections.urls();
    let mut outcomes: FuturesUnordered<_> = urls.iter().map(|url| ask(dialer, leader, url, term)).collect();
    let mut all_refuse = true;
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Outcome::Runs | Outcome::Restarted => return outcome,
            Outcome::Refused => {}
            Outcome::Unknown => all_refuse = false,
        }
    }
    // A port that was closed to this member before says nothing about the process behind it.
    let was_open = leader.probed.lock().has_answered_at_url && !leader.connections.has_tunnel();
    if all_refuse && was_open { Outcome::Refused } else { Outcome::Unknown }
}

async fn ask(dialer: &Dialer, leader: &Link, url: &str, term: u64) -> Outcome {
    let dialer = dialer.to_known_addresses();
    let Ok(channel) = dialer.channel(url) else { return Outcome::Unknown };
    match PeerClient::new(channel).probe(leader.request(pb::ProbeRequest::default())).await {
        // A process never leads in the term in which it starts.
        Ok(answer) if answer.get_ref().start_term >= term => Outcome::Restarted,
        Ok(_) => Outcome::Runs,
        Err(status) if status.message() == STARTING => Outcome::Restarted,
        Err(_) if dialer.connection_errors().is_refused(url) => Outcome::Refused,
        Err(_) => Outcome::Unknown,
    }
}
