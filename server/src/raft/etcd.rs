//! A learner in a cluster of etcd: an adapter between etcd's peer protocol and openraft.
//!
//! ```text
//!   etcd ─► links, port ─► follower ─► plan ─► openraft ─► log, state
//!              │              └─► snapshot: imported in the background
//!   etcd ◄─ outbox ◄─ responses, proposals, requests for the read index
//!   etcd ◄─ client ◄─ calls: leases, hashes, members
//! ```
//!
//! openraft has no membership here, so it never campaigns. The state has etcd's members. Terms and indexes are etcd's,
//! which are higher by one than openraft's. `docs/decisions/0029-following-etcd.md` has the reasons.
//!
//! Invariants
//!  1. An acknowledged entry is on disk, in the log or in etcd's snapshot file.
//!  2. A proposal is sent at most once. etcd may commit it in any later term.
//!  3. No response has the status 403 or 410, at which an etcd stops.

mod calls;
mod client;
mod follower;
mod frames;
mod links;
mod outbox;
mod plan;
mod port;
mod proposal;
mod release;
mod snapshot;

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::{Context, bail};
use diagnosis::GUIDES;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::apply::Applier;
use super::peers::Peers;
use super::status::Shared;
use super::{Inner, RaftConfig};
use client::Client;
use follower::{Follower, Inbox};
use outbox::Outbox;

pub(super) use proposal::without_login;
pub use proposal::{Proposal, Unsupported};
pub use release::{Release, check_cluster};
pub(super) use snapshot::keep_snapshot;

/// The file with the reason why this member must not start again.
const GIVEN_UP: &str = "given-up";
/// The ids of requests begin with 16 bits of the member's id, and these many bits follow.
const NUMBER_BITS: u32 = 48;

/// The settings of a member that follows etcd.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The directory for etcd's snapshot. It must be on the file system of the state.
    pub dir: PathBuf,
    /// Reads the members.
    pub reader: state::Reader,
    /// The shortest time to live of a lease in seconds. It must be the same as etcd's …
    pub lease_ttl_min: i64,
    /// … and so must the most learners.
    pub learners_max: u64,
    /// Whether clients wait for the entries. Otherwise the member collects them for a moment, which saves syncs.
    pub serves: bool,
}

/// The connection to a cluster of etcd.
pub struct Etcd {
    settings: Settings,
    cluster_id: u64,
    peers: Peers,
    status: Arc<Shared>,
    client: Client,
    inbox: Inbox,
    outbox: Outbox,
    /// The last reported release of each member that runs etcd.
    releases: Mutex<BTreeMap<u64, Release>>,
    /// The open requests for the read index, by their ids.
    reads: Mutex<HashMap<u64, mpsc::Sender<u64>>>,
    next_read: AtomicU64,
    /// Held from the first byte of a snapshot until the end of its import.
    snapshot_turn: Arc<tokio::sync::Mutex<()>>,
}

impl Settings {
    /// Prepares the state for the start of Raft: completes an import that the last process began.
    ///
    /// # Errors
    /// When the member has given up before, or the import fails.
    pub fn prepare(&self, state: &mut state::State) -> anyhow::Result<()> {
        datadir::make_dir(&self.dir)?;
        if let Ok(reason) = std::fs::read_to_string(self.dir.join(GIVEN_UP)) {
            bail!(
                "this member has stopped following etcd: {reason}; remove it, and add a new learner with an empty directory; {}",
                next_step()
            );
        }
        snapshot::resume(&self.dir, state)
            .with_context(|| format!("etcd's snapshot in {}", self.dir.display()))
    }
}

impl Etcd {
    /// Starts to give etcd's entries to openraft, on the current runtime.
    pub(super) fn start(
        settings: Settings,
        config: &RaftConfig,
        parts: (Inner, Applier, Peers, Arc<Shared>),
    ) -> Arc<Self> {
        let (core, applier, peers, status) = parts;
        // Random, because the log may have requests from before a restart. The count must not reach the member's bits.
        let first_id = || config.member_id << NUMBER_BITS | rand::random_range(1..1 << (NUMBER_BITS - 1));
        status.forwarded.count_from(first_id());
        status.set_learner(true);
        let (inbox, inputs) = Inbox::new();
        let etcd = Arc::new(Self {
            settings,
            cluster_id: config.cluster_id,
            peers,
            status,
            client: Client::new(config),
            inbox,
            outbox: Outbox::new(config.member_id),
            releases: Mutex::default(),
            reads: Mutex::default(),
            next_read: first_id().into(),
            snapshot_turn: Arc::default(),
        });
        tokio::spawn(Follower::new(Arc::clone(&etcd), core, applier).run(inputs));
        etcd
    }

    /// Keeps the connections to all members.
    pub(super) async fn connect(self: &Arc<Self>) -> Infallible {
        tokio::select! {
            never = self.track_members() => never,
            never = self.peers.for_each_link(|link| Arc::clone(self).keep(link)) => never,
        }
    }

    /// The lowest release of the etcd members. `None`: none has answered yet.
    pub fn release(&self) -> Option<Release> {
        self.releases.lock().values().min().copied()
    }

    /// The directory for files that only this member has.
    pub fn dir(&self) -> PathBuf {
        self.settings.dir.clone()
    }

    /// Ends the process, and prevents each later start on this directory. etcd only sees a learner that is down.
    pub fn give_up(&self, reason: &str) -> ! {
        if let Err(error) = datadir::write(&self.settings.dir, GIVEN_UP, reason) {
            tracing::warn!(error = format!("{error:#}"), "cannot record why this member stops");
        }
        stop(&reason)
    }
}

fn next_step() -> String {
    format!("etcd is not affected; see {GUIDES}/server/docs/beside-etcd.md#if-the-member-stops")
}

/// Ends the process. All acknowledged entries are on disk.
pub(super) fn stop(reason: &dyn Display) -> ! {
    tracing::error!(error = format!("{reason:#}"), "this member stops following etcd; {}", next_step());
    // `exit` would destroy RocksDB's static objects while its threads run.
    signal_hook::low_level::exit(1)
}
