//! One peer: its connections, and this member's knowledge of it. A link lasts as long as its peer is a member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datadir::url::Url;
use histories::Call;
use numbering::{ClusterId, LogIndex};
use observe::metrics::METRICS;
use openraft::raft::{AppendError, AppendResult};
use parking_lot::Mutex;
use prometheus::IntCounter;
use tonic::{Request, Status};

use super::connections::Connections;
use super::probes::Probed;
use crate::lineage::{Ancestry, claims};
use crate::types::{Indexed, TypeConfig};

/// One peer.
pub(crate) struct Link {
    pub id: u64,
    pub connections: Connections,
    cluster_id: ClusterId,
    from: u64,
    ancestry: Arc<Ancestry>,
    pub probed: Mutex<Probed>,
    /// The term of the leader that got the last acknowledgement, and the acknowledged entry.
    matched: Mutex<(u64, LogIndex)>,
    loss_logged: AtomicBool,
    /// Bytes of messages to and from the peer.
    pub sent: IntCounter,
    pub received: IntCounter,
}

impl Link {
    /// The link from the member `from` to the member `id`.
    pub(super) fn new(
        cluster_id: ClusterId,
        from: u64,
        id: u64,
        urls: Vec<String>,
        ancestry: Arc<Ancestry>,
    ) -> Self {
        let name = format!("{id:x}");
        Self {
            id,
            connections: Connections::new(urls),
            cluster_id,
            from,
            ancestry,
            probed: Mutex::default(),
            matched: Mutex::default(),
            loss_logged: AtomicBool::new(false),
            sent: METRICS.network.peer_sent_bytes.with_label_values(&[&name]),
            received: METRICS.network.peer_received_bytes.with_label_values(&[&name]),
        }
    }

    /// The hosts in the peer's URLs.
    pub(super) fn hosts(&self) -> impl Iterator<Item = String> {
        self.connections.urls().into_iter().filter_map(|url| Some(Url::parse(&url).ok()?.host().to_owned()))
    }

    /// Records the peer's answer to the leader of `term`, and how much of the log the peer has.
    ///
    /// # Errors
    /// When the peer has lost entries that it had acknowledged: openraft would take this for a fault of its own, and stop.
    pub fn record_progress(
        &self,
        term: u64,
        answer: AppendResult<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, Status> {
        self.probed.lock().note_answer();
        match &answer {
            Ok(Some(matched)) => self.record_matched(term, matched.log_index()),
            Err(AppendError::Conflict { log_id, .. }) => self.record_missing(term, log_id.log_index())?,
            _ => {}
        }
        Ok(answer)
    }

    /// Whether the peer has lost its log since it last became active.
    pub fn has_lost_log(&self) -> bool {
        self.loss_logged.load(Ordering::Relaxed)
    }

    /// The peer is active again, perhaps with its old log.
    pub fn forget_loss(&self) {
        self.loss_logged.store(false, Ordering::Relaxed);
    }

    /// The peer has acknowledged all entries up to `index` to the leader of `term`.
    pub fn record_matched(&self, term: u64, index: LogIndex) {
        let mut matched = self.matched.lock();
        *matched = (*matched).max((term, index));
    }

    /// The last entry that the peer has acknowledged to the leader of `term`.
    pub fn acknowledged(&self, term: u64) -> LogIndex {
        let (known_term, index) = *self.matched.lock();
        if known_term == term { index } else { LogIndex::NONE }
    }

    /// The last entry that the peer has acknowledged in any term.
    pub fn last_acknowledged(&self) -> LogIndex {
        self.matched.lock().1
    }

    /// The peer reports to the leader of `term` that it lacks the entry at `index`.
    ///
    /// # Errors
    /// When the peer had acknowledged this entry to the same leader. Then it has lost its log, and with it acknowledged
    /// writes.
    pub fn record_missing(&self, term: u64, index: LogIndex) -> Result<(), Status> {
        let (known_term, known) = *self.matched.lock();
        if known_term != term || index > known {
            return Ok(());
        }
        if !self.loss_logged.swap(true, Ordering::Relaxed) {
            tracing::error!(
                peer = self.name(),
                acknowledged = known.get(),
                missing = index.get(),
                "a member has lost its log: remove it from the cluster, rename its directory and add it as a new one"
            );
        }
        Err(Status::data_loss(format!("member {:x} has lost entry {index}", self.id)))
    }

    /// The peer's id in hexadecimal, as in metrics and logs.
    pub fn name(&self) -> String {
        format!("{:x}", self.id)
    }

    /// Adds the headers to a message.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        *request.metadata_mut() = claims::headers_of(Call {
            cluster_id: self.cluster_id.get(),
            from: self.from,
            to: self.id,
            url: self.connections.url(),
            client_url: self.ancestry.client_url(self.id),
            claim: self.ancestry.claim(self.id),
        });
        request
    }
}
