//! The interface of a peer protocol, and the connections that each protocol uses.
//!
//! ```text
//!   Transport ──► peers ──► net::dial ──► TLS ──►  listen ──► gRPC requests
//!                                                        └► other requests: http (/members, /version)
//! ```
//!
//! `Transport` has two implementations: Quorate's own protocol in `grpc`, and etcd's in `etcd`. Each one also receives the
//! messages of its protocol.

pub(super) mod connections;
pub mod http;
pub(super) mod link;
pub mod listen;
pub(super) mod peers;
pub(super) mod probes;
pub(super) mod roster;
pub(super) mod senders;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use futures::stream::BoxStream;
use link::Link;
use numbering::LogIndex;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use probes::Answer;
use proto::peer::{Method, ProposeRequest};
use tokio::sync::{OwnedSemaphorePermit, RwLockWriteGuard, mpsc, watch};
use tonic::Status;

use crate::types::{Read, TypeConfig, Vote};

/// A request with entries, or a heartbeat.
pub(crate) type Append = AppendEntriesRequest<TypeConfig>;
/// The answers to a stream of such requests, in order.
pub(crate) type Answers = BoxStream<'static, Result<AppendResult<TypeConfig>, Status>>;

/// A heartbeat on its way to a follower.
pub(crate) struct Heartbeat {
    pub request: Append,
    /// The leader's fingerprints, by index.
    pub fingerprints: Vec<(LogIndex, state::Fingerprint)>,
    pub sent: Sent,
}

/// The place of a heartbeat among the others. Each answer must name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sent {
    pub term: u64,
    pub round: u64,
    pub at: Instant,
}

/// Sends the messages of consensus in one protocol.
#[tonic::async_trait]
pub(crate) trait Transport: Send + Sync {
    /// Returns true for etcd's protocol.
    fn is_mixed(&self) -> bool;

    /// Asks a peer now whether it runs.
    async fn probe(&self, link: &Link) -> Result<Answer, Status>;

    /// Whether messages reach a peer without a connection of this member, which probes need.
    fn has_stream_from(&self, _peer: u64) -> bool {
        false
    }

    /// Whether this member and a peer can call each other now. A protocol whose reads show that needs no check.
    async fn calls_both_ways(&self, _peer: u64) -> bool {
        true
    }

    /// Sends entries to a follower.
    async fn append(
        self: Arc<Self>,
        link: Arc<Link>,
        requests: BoxStream<'static, Append>,
    ) -> Result<Answers, Status>;

    /// Sends heartbeats to a follower until the channel ends. The protocol gives the answers to `replication::heartbeats`.
    async fn heartbeats(&self, link: &Link, heartbeats: mpsc::Receiver<Heartbeat>) -> Result<(), Status>;

    /// Sends a snapshot that covers at least the entry `at_least`. Returns when the follower has installed it.
    async fn send_snapshot(
        self: Arc<Self>,
        link: &Link,
        vote: Vote,
        at_least: Option<LogIndex>,
    ) -> Result<SnapshotResponse<TypeConfig>, Status>;

    /// Whether the protocol lets this member campaign with its log.
    fn may_campaign(&self) -> bool {
        true
    }

    /// Keeps the log as it is while an election begins, if [`Transport::may_campaign`] depends on it.
    async fn hold_log(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        None
    }

    /// Asks a peer for its vote, or for a pre-vote.
    async fn request_vote(
        &self,
        to: u64,
        request: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, Status>;

    /// Tells a peer that this leader hands over.
    async fn transfer_leader(
        self: Arc<Self>,
        to: u64,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Status>;

    /// Whether a received snapshot still waits for its import.
    fn is_importing(&self) -> bool {
        false
    }

    /// Sends proposals to the leader, and then releases `permits`. After an error, no log has them.
    fn forward(
        &self,
        leader: u64,
        proposals: ProposeRequest,
        permits: Vec<OwnedSemaphorePermit>,
    ) -> Result<(), Status>;

    /// Asks the leader for a read index. The caller limits the time.
    async fn read_index(&self, leader: u64) -> Read;

    /// Calls a method on a peer, within the time of a request.
    async fn call(&self, to: u64, method: Method, body: Bytes) -> Result<Bytes, Status>;
}

/// The protocols of a member: its own, and perhaps another one with which it begins.
pub(crate) struct Transports {
    own: Arc<dyn Transport>,
    first: OnceLock<Arc<dyn Transport>>,
    has_switched: AtomicBool,
    switches: watch::Sender<()>,
}

impl Transports {
    pub fn new(own: Arc<dyn Transport>) -> Self {
        Self {
            own,
            first: OnceLock::new(),
            has_switched: AtomicBool::new(false),
            switches: watch::Sender::default(),
        }
    }

    /// Uses another protocol until [`Transports::switch_to_own`].
    pub fn begin_with(&self, first: Arc<dyn Transport>) {
        self.first.get_or_init(|| first);
    }

    pub fn switch_to_own(&self) {
        self.has_switched.store(true, Ordering::Release);
        self.switches.send_replace(());
    }

    /// Notifies when the protocol changes.
    pub fn switches(&self) -> watch::Receiver<()> {
        self.switches.subscribe()
    }

    /// Returns once this member uses its own protocol.
    pub async fn until_own(&self) {
        let mut switches = self.switches();
        while !Arc::ptr_eq(self.current(), &self.own) {
            switches.changed().await.expect("`self` has the sender");
        }
    }

    pub fn current(&self) -> &Arc<dyn Transport> {
        self.first.get().filter(|_| !self.has_switched.load(Ordering::Acquire)).unwrap_or(&self.own)
    }
}
