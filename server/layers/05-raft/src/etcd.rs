//! A member in a cluster of etcd: an adapter between etcd's peer protocol and openraft.
//!
//! ```text
//!   peers ─► transport ──► follower ─► plan ─► openraft ─► log ─► feed ─► state
//!               ├─► writes: proposals ──────────►  │                ▲
//!               └─► snapshot ──────────────────────┼────────────────┘ imported in the background
//!   peers ◄─ outbox ◄─ leader, ballots ◄───────────┤
//!   peers ◄─ client ◄─ snapshot::send ◄────────────┘ and calls: leases, hashes, members
//! ```
//!
//! Quorate's members speak this protocol with each other too, until the last step (`finish.rs`). Terms and indexes are
//! etcd's, which are higher by one than openraft's. `docs/internals/decisions/0029-following-etcd.md` has the reasons.
//!
//! Invariants
//!  1. An acknowledged entry is on disk, in the log or in etcd's snapshot file.
//!  2. A proposal is repeated only if it is certainly in no log. etcd may commit it in any later term.
//!  3. Only a removed member gets the status 410, at which it stops.
//!  4. A candidate or a leader is at most one change of the members behind its log (`changes.rs`).

mod ballots;
mod changes;
mod feed;
mod finish;
mod follower;
mod leader;
mod proposal;
mod release;
mod run;
#[cfg(feature = "simulation")]
pub mod simulated;
mod snapshot;
mod transport;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use base::shutdown::stop_following as stop;
use changes::Changes;
use datadir::mixed::{FINISHED, GIVEN_UP, RELEASE, SEALED, Waiting};
use feed::Backlog;
use finish::Stage;
use follower::Inbox;
use follower::reads::OpenReads;
use numbering::{EtcdTerm, LogIndex};
use parking_lot::Mutex;
pub(super) use proposal::without_login;
pub use proposal::{Proposal, Unsupported};
use proto::command::EtcdEntry;
use proto::raftpb::Message;
pub use release::{Release, check_cluster, releases};
use tokio::sync::{RwLock, Semaphore, broadcast, watch};
use transport::client::Client;
use transport::outbox::Outbox;

use crate::consensus::{Consensus, Current, Openraft};
use crate::replication::heartbeats::Heartbeats;
use crate::requests::Requests;
use crate::status::Shared;
use crate::storage::send_snapshot::SendState;
use crate::transport::peers::Peers;

/// Responses that a candidate or a leader has not read yet. Older ones are lost, as Raft allows.
const RESPONSES_MAX: usize = 1024;
/// The ids of requests begin with 16 bits of the member's id, and these many bits follow.
const NUMBER_BITS: u32 = 48;

/// The settings of a member that follows etcd.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The directory for etcd's snapshot. It must be on the file system of the state.
    pub dir: PathBuf,
    /// Reads the state.
    pub reader: state::Reader,
    /// The settings by which entries are applied. They must be the same as etcd's.
    pub rules: EtcdEntry,
    /// True if clients wait for the entries of a learner. Otherwise it collects them for a moment, which saves syncs.
    pub serves: bool,
    /// The database that the member must import first.
    pub waiting: Option<Waiting>,
}

/// The connection to a cluster of etcd.
pub struct Etcd {
    settings: Settings,
    cluster_id: u64,
    peers: Peers,
    status: Arc<Shared>,
    requests: Arc<Requests>,
    log: raftlog::Log,
    heartbeats: Arc<Heartbeats>,
    snapshots: Arc<SendState>,
    openraft: Current,
    changes: Changes,
    /// The times in heartbeats count from here.
    epoch: Instant,
    /// On the leader: the term in which it has found the end of each follower's log.
    located: Mutex<BTreeMap<u64, EtcdTerm>>,
    /// Shared by the tasks that append to the log. An election, a change of the members and a restart of openraft hold it
    /// alone.
    turn: RwLock<()>,
    client: Client,
    inbox: Inbox,
    outbox: Outbox,
    /// The responses to appends and to requests for a vote.
    responses: broadcast::Sender<Message>,
    /// The free memory for the proposals of other members, in bytes.
    proposal_bytes: Arc<Semaphore>,
    backlog: watch::Sender<Backlog>,
    stage: watch::Sender<Stage>,
    /// The last reported release of each peer. `None`: it runs Quorate.
    programs: Mutex<BTreeMap<u64, Option<Release>>>,
    release: watch::Sender<Option<Release>>,
    reads: Mutex<OpenReads>,
    /// Held from the first byte of a snapshot until openraft has decided about it.
    snapshot_turn: Arc<tokio::sync::Mutex<()>>,
}

impl Settings {
    /// Reads the files that the last process has left. `None`: the adoption is finished. A start forces a new cluster only if the
    /// way back to etcd is closed.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn prepare(mut self, forces_new_cluster: bool) -> anyhow::Result<Option<Self>> {
        datadir::make_dir(&self.dir)?;
        self.waiting = snapshot::resume(&self.dir, self.reader.view().applied().index)
            .with_context(|| format!("etcd's snapshot in {}", self.dir.display()))?;
        if forces_new_cluster {
            datadir::write(&self.dir, FINISHED, "")?;
        }
        Ok((!self.dir.join(FINISHED).try_exists()?).then_some(self))
    }
}

impl Etcd {
    /// Creates the adapter of a member whose state has replayed the log.
    pub(super) fn new(
        settings: Settings,
        consensus: &Consensus,
        requests: &Arc<Requests>,
    ) -> anyhow::Result<Arc<Self>> {
        let Consensus { config, status, peers, log, .. } = consensus;
        // Random, because the log may have requests from before a restart. The count must not reach the member's bits.
        let first_id = || config.member_id << NUMBER_BITS | rand::random_range(1..1 << (NUMBER_BITS - 1));
        status.forwarded.count_from(first_id());
        let changes = Changes::in_log(log, status.status().applied)?;
        let release = std::fs::read_to_string(settings.dir.join(RELEASE)).ok();
        let release = release.as_deref().map(Release::parse).transpose()?;
        let stage = if settings.dir.join(SEALED).try_exists()? { Stage::Sealed } else { Stage::Open };
        Ok(Arc::new(Self {
            cluster_id: config.cluster_id,
            peers: peers.clone(),
            status: Arc::clone(status),
            requests: Arc::clone(requests),
            log: log.clone(),
            heartbeats: Arc::clone(&consensus.heartbeats),
            snapshots: Arc::clone(&consensus.snapshots),
            openraft: consensus.openraft.clone(),
            changes,
            epoch: Instant::now(),
            located: Mutex::default(),
            turn: RwLock::default(),
            client: Client::new(config),
            inbox: Inbox::new(),
            outbox: Outbox::new(config.member_id),
            responses: broadcast::Sender::new(RESPONSES_MAX),
            proposal_bytes: Arc::new(Semaphore::new(proposal::writes::BYTES_MAX)),
            backlog: watch::Sender::new(Backlog {
                database: settings.waiting.clone(),
                committed: LogIndex::NONE,
            }),
            stage: watch::Sender::new(stage),
            programs: Mutex::default(),
            release: watch::Sender::new(release),
            reads: Mutex::new(OpenReads::new(first_id())),
            snapshot_turn: Arc::default(),
            settings,
        }))
    }

    /// The lowest release of the etcd members, or of the last ones. `None`: no member has answered yet.
    pub fn release(&self) -> Option<Release> {
        *self.release.borrow()
    }

    /// True if a peer ran etcd when it last answered. `None`: it has not answered yet.
    pub fn runs_etcd(&self, id: u64) -> Option<bool> {
        self.programs.lock().get(&id).map(Option::is_some)
    }

    /// True if a peer runs Quorate. One that has not answered yet is asked now.
    pub async fn runs_quorate(&self, id: u64) -> bool {
        if let (None, Ok(link)) = (self.runs_etcd(id), self.peers.link(id)) {
            self.ping(&link).await.ok();
        }
        self.runs_etcd(id) == Some(false)
    }

    /// The directory for files that only this member has.
    pub fn dir(&self) -> PathBuf {
        self.settings.dir.clone()
    }

    /// Ends the process, and prevents each later start on this directory. etcd only sees a member that is down.
    pub fn give_up(&self, reason: &str) -> ! {
        if let Err(error) = datadir::write(&self.settings.dir, GIVEN_UP, reason) {
            tracing::warn!(error = format!("{error:#}"), "cannot record why this member stops");
        }
        stop(&reason)
    }

    fn core(&self) -> Openraft {
        self.openraft.get()
    }

    /// Writes a small file durably, on another thread.
    async fn record(&self, name: &'static str, text: String) -> anyhow::Result<()> {
        let dir = self.dir();
        base::threads::blocking(move || datadir::write(&dir, name, &text)).await?
    }
}
