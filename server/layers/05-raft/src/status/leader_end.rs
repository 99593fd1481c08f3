//! This member's own evidence that the process of its leader has ended.

use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::types::Vote;

/// The process of a leader had ended at some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Evidence {
    /// The vote that has elected the leader. The evidence says nothing about a later term of the same member.
    pub vote: Vote,
    /// When the check began. A later message of the leader voids the evidence.
    pub at: Instant,
}

/// Connects the streams of the leader, the task that checks it (`grpc/leader_check.rs`), and the elections.
#[derive(Default)]
pub(crate) struct LeaderEnd {
    /// Notified when a stream of entries or heartbeats ends.
    pub stream_ended: Notify,
    /// The newest evidence.
    pub evidence: Mutex<Option<Evidence>>,
}
