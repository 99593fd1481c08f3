//! The results of the probes: whether each peer runs, its round trip, and the condition that it reports.
//!
//! Unlike a heartbeat, a probe does not keep the peer from starting an election.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::dial::connection_errors::OTHER_CLUSTER;
use numbering::LogIndex;
use observe::metrics::METRICS;
use observe::repeats::Repeats;
use tokio::task::JoinSet;
use tonic::Status;

use crate::transport::link::Link;
use crate::transport::peers::Peers;
use crate::types::preference::{Candidacy, Preference};

/// The results of the probes of one peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Probed {
    /// Since when the peer has answered without a failure. `None`: it has answered no probe since the last failure.
    pub active_since: Option<Instant>,
    /// The peer's first answer of any kind since the last failure. The next probe may come a second later.
    first_answer: Option<Instant>,
    /// When the peer last answered. Before its first answer: when this member began to probe it.
    pub answered: Instant,
    /// The last answer.
    pub last: Option<Answer>,
    /// True if the last answer to a regular probe came from one of the peer's URLs, and not over a detour.
    pub has_answered_at_url: bool,
    /// The last round trips, the newest first. Zero stands for those before the first one.
    round_trips: [Duration; 7],
}

impl Probed {
    /// The median of the last round trips. So a new connection, or one busy moment, does not count.
    pub fn usual_round_trip(&self) -> Duration {
        let mut sorted = self.round_trips;
        sorted.sort();
        sorted[sorted.len() / 2]
    }

    /// The peer has answered a call of any kind. Returns the time of its first answer since the last failure.
    pub fn note_answer(&mut self) -> Instant {
        *self.first_answer.get_or_insert_with(Instant::now)
    }

    pub fn record(&mut self, answer: Answer) {
        self.last = Some(answer);
        self.round_trips.rotate_right(1);
        self.round_trips[0] = answer.round_trip;
    }
}

impl Default for Probed {
    fn default() -> Self {
        Self {
            active_since: Default::default(),
            first_answer: Default::default(),
            answered: Instant::now(),
            last: Default::default(),
            has_answered_at_url: false,
            round_trips: Default::default(),
        }
    }
}

/// The answer to a probe.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answer {
    /// When the probe was sent.
    pub asked: Instant,
    /// The time until the answer arrived.
    pub round_trip: Duration,
    /// The longest recent write of the peer's log. Zero: the peer does not report it.
    pub log_write: Duration,
    /// The newest version of the log that the peer knows.
    pub log_version: u32,
    /// The peer's `--leadership`.
    pub preference: Preference,
    /// True if the peer would be a bad leader now.
    pub is_unfit: bool,
    /// The number of other members that answer the peer.
    pub peers_reached: u32,
    /// True if the peer's probes do not reach this member.
    pub cannot_call_back: bool,
    /// True if the peer's data is damaged, or was outvoted.
    pub is_fenced: bool,
    /// The last entry that the peer has, and knows to be committed.
    pub committed: LogIndex,
}

impl Answer {
    /// The answer that arrives now, from a peer that reports only its version of the log.
    pub fn new(asked: Instant, now: Instant, log_version: u32) -> Self {
        Self {
            asked,
            round_trip: now - asked,
            log_write: Duration::ZERO,
            log_version,
            preference: Preference::default(),
            is_unfit: false,
            peers_reached: 0,
            cannot_call_back: false,
            is_fenced: false,
            committed: LogIndex::NONE,
        }
    }

    /// A peer that is fenced, or stops, reports the lowest preference whatever its flag says.
    pub fn candidacy(&self) -> Candidacy {
        match self.preference {
            Preference::NEVER if self.is_unfit => Candidacy::Unfit,
            Preference::NEVER => Candidacy::Never,
            _ => Candidacy::Open,
        }
    }
}

impl Peers {
    /// The results of the probes of each peer.
    pub fn probed(&self) -> BTreeMap<u64, Probed> {
        self.links().iter().map(|link| (link.id, *link.probed.lock())).collect()
    }

    /// The last answers of the peers that answer.
    pub fn answers(&self) -> BTreeMap<u64, Answer> {
        let active = self.probed().into_iter().filter(|(_, probed)| probed.active_since.is_some());
        active.filter_map(|(id, probed)| Some((id, probed.last?))).collect()
    }

    /// True if this member's probes of the peer have failed for two election timeouts.
    pub fn cannot_call(&self, id: u64) -> bool {
        let Ok(probed) = self.link(id).map(|link| *link.probed.lock()) else { return false };
        probed.active_since.is_none() && probed.answered.elapsed() >= self.timeouts().silence()
    }

    /// True if the peer's last answer said that its data is damaged, or was outvoted.
    pub fn is_fenced(&self, id: u64) -> bool {
        self.link(id).is_ok_and(|link| link.probed.lock().last.is_some_and(|answer| answer.is_fenced))
    }

    /// The version of the log in the peer's last answer.
    pub fn reported_log_version(&self, of: u64) -> Option<u32> {
        self.link(of).ok()?.probed.lock().last.map(|answer| answer.log_version)
    }

    /// Runs a task for each peer, for as long as the peer is a member.
    pub async fn for_each_link<F>(&self, task: impl Fn(Arc<Link>) -> F) -> Infallible
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut changes = self.link_changes();
        // Dropping a set ends its task.
        let mut tasks: BTreeMap<u64, (Arc<Link>, JoinSet<()>)> = BTreeMap::new();
        loop {
            let links = self.links();
            tasks.retain(|_, (old, _)| links.iter().any(|link| Arc::ptr_eq(link, old)));
            for link in links {
                tasks.entry(link.id).or_insert_with(|| (Arc::clone(&link), JoinSet::from_iter([task(link)])));
            }
            changes.changed().await.expect("`self` has the sender");
        }
    }

    /// Records and logs whether a peer has answered at this URL. `None`: the probe took a detour, and says nothing about
    /// the peer's URLs.
    pub(crate) fn record_probe(&self, link: &Link, url: Option<String>, answer: Result<Answer, Status>) {
        if let Some(url) = &url {
            self.dialer().connection_errors().probed(url, answer.as_ref().map(drop));
        }
        let answer = match answer {
            Ok(answer) => answer,
            Err(status) => {
                log_other_cluster(link, &status);
                self.mark_inactive(link, &status);
                return;
            }
        };
        let was_active = {
            let mut probed = link.probed.lock();
            probed.answered = Instant::now();
            probed.has_answered_at_url = url.is_some();
            let since = probed.note_answer();
            probed.active_since.replace(since).is_some()
        };
        let peer = link.name();
        if !was_active {
            tracing::info!(peer, "peer became active");
            // Start scripts wait for this text of etcd.
            tracing::info!(remote_peer_id = peer, "established TCP streaming connection with remote peer");
            link.forget_loss();
        }
        let network = &METRICS.network;
        network.active_peers.with_label_values(&[&format!("{:x}", self.member_id()), &peer]).set(1);
        network.peer_round_trip_seconds.with_label_values(&[&peer]).observe(answer.round_trip.as_secs_f64());
    }

    /// Records that the peer does not answer.
    pub(crate) fn mark_inactive(&self, link: &Link, status: &Status) {
        let was_active = {
            let mut probed = link.probed.lock();
            probed.first_answer = None;
            probed.active_since.take().is_some()
        };
        let local = format!("{:x}", self.member_id());
        let peer = link.name();
        let network = &METRICS.network;
        let labels = [local.as_str(), peer.as_str()];
        network.active_peers.with_label_values(&labels).set(0);
        if was_active {
            network.disconnected_peers.with_label_values(&labels).inc();
            tracing::warn!(
                peer,
                error = status.message(),
                "peer became inactive (message send to peer failed)"
            );
        }
    }
}

/// Logs that a peer belongs to another cluster.
fn log_other_cluster(link: &Link, status: &Status) {
    static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));
    let peer = link.name();
    let error = status.message();
    if error == OTHER_CLUSTER && LOGGED.allow(&peer) {
        tracing::warn!(
            remote_peer_id = peer,
            error,
            "request sent was ignored by remote peer due to cluster ID mismatch"
        );
    }
}

#[cfg(test)]
mod tests {
    use net::dial::Dialer;
    use numbering::ClusterId;

    use super::*;
    use crate::transport::connections::ConnectionKind;

    /// A change of the members needs peers that have answered for five seconds. As in etcd, that time must begin before a
    /// new member serves its clients.
    #[tokio::test]
    async fn a_peer_is_active_since_its_first_answer_after_the_last_failure() {
        let peers = Peers::new(ClusterId::new(9), 7, Dialer::default(), Default::default());
        let link = peers.add(8, "http://localhost:1");
        let fail = || peers.failed(&link, ConnectionKind::Append, &Status::unavailable("not started"));
        let append = || assert!(link.record_progress(1, Ok(None)).is_ok());
        let active_since = || peers.probed()[&8].active_since;

        append();
        fail();
        let failed = Instant::now();
        append();
        let answered = Instant::now();
        append();
        assert_eq!(active_since(), None, "only a probe makes a peer active");
        peers.record_probe(&link, None, Ok(Answer::new(answered, answered, 0)));
        assert!(active_since().is_some_and(|since| (failed..=answered).contains(&since)));
        fail();
        assert_eq!(active_since(), None);
    }
}
