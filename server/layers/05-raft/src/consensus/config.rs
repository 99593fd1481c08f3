//! The settings of consensus, and those of openraft that follow from them.

use std::path::PathBuf;
use std::time::Duration;

use histories::Lineage;
use net::dial::Dialer;
use numbering::LogIndex;
use openraft::{Config, SnapshotPolicy, StepDownPolicy};

use crate::status::fence::Fence;
use crate::types::preference::Preference;
use crate::types::timeouts::Timeouts;

/// The log keeps at least this many entries, whatever the configuration says: openraft must always find the entries
/// near those that it applies.
pub(super) const KEPT_MIN: u64 = if cfg!(feature = "simulation") { 100 } else { 1_000 };

/// The settings of a member's consensus.
#[derive(Debug, Clone)]
pub struct RaftConfig {
    /// This member's id.
    pub member_id: u64,
    /// This member's name.
    pub name: String,
    /// The URLs on which other members reach this member.
    pub peer_urls: Vec<String>,
    /// The URLs on which clients reach this member.
    pub client_urls: Vec<String>,
    /// The cluster's id. Members refuse calls from other clusters.
    pub cluster_id: u64,
    /// The members of a new cluster. Ignored if the log is not new. Empty: the member waits until the leader of a
    /// running cluster sends it the log.
    pub initial_members: Vec<state::Node>,
    /// True: makes this member the only one of its cluster, whatever membership the log contains.
    pub force_new_cluster: bool,
    /// True if `--force-new-cluster` is set, also if the member ignores it.
    pub has_force_flag: bool,
    /// The history in the identity file.
    pub lineage: Lineage,
    /// If no leader has run since a restore, this member campaigns in a term above this one.
    pub first_term: Option<u64>,
    /// Whether a member first asks if it would get enough votes, before it starts an election.
    pub pre_vote: bool,
    /// Whether a member may start its first election before a whole election timeout has passed.
    pub advance_first_election: bool,
    /// The value of `--leadership`.
    pub preference: Preference,
    /// The number of threads that send entries and proposals. 0: the raft thread does.
    pub replication_threads: usize,
    /// The least time between two groups of proposals on the leader.
    pub group_interval: Duration,
    /// Opens the connections to peers.
    pub dialer: Dialer,
    /// For a member that has joined a running cluster, and has not caught up yet: the ids and peer URLs of the others.
    pub known_peers: Vec<(u64, Vec<String>)>,
    /// The directory for the files of a state that a leader sends.
    pub receive_dir: PathBuf,
    /// The heartbeat interval and the election timeout.
    pub timeouts: Timeouts,
    /// The directory of the log.
    pub wal_dir: PathBuf,
    /// The folder `member`, for the identity file and the record of the log's end. `None`: there are no such files.
    pub log_end_dir: Option<PathBuf>,
    /// The member's fence.
    pub fence: Fence,
    /// Its repairs. `None`: it makes none.
    pub repairs: Option<datadir::Repairs>,
    /// False: the log is never synced. It then survives a killed process, but not a power failure.
    pub fsync: bool,
    /// A group of entries that takes longer to apply is logged as slow. Zero: none is.
    pub slow_apply: Duration,
    /// Entries between two snapshots. A snapshot records how much of the log may be purged.
    pub snapshot_count: u64,
    /// Entries kept in the log for members that fell behind.
    pub catchup_entries: u64,
    /// The last entry that the archive has; 0 for none. The log keeps the entries after it, but no more than 1 GiB. `None`:
    /// there is no archive.
    pub archived: Option<LogIndex>,
}

/// openraft's settings: etcd's heartbeat interval and election timeout, and values where openraft's defaults are unsafe
/// or too small.
pub(super) fn settings(config: &RaftConfig) -> anyhow::Result<Config> {
    let millis = |time: Duration| time.as_millis() as u64;
    let heartbeat = millis(config.timeouts.heartbeat).max(1);
    // `election` decides about elections. So openraft's timeouts only limit its wait for a vote, and the time
    // in which a leader without answers accepts proposals. Neither should end before a request does.
    let limit = millis(config.timeouts.request());
    let settings = Config {
        cluster_name: "etcd".into(),
        heartbeat_interval: heartbeat,
        election_timeout_min: limit,
        election_timeout_max: limit + 1,
        max_payload_entries: 4096,
        max_append_entries: Some(4096),
        api_batch_capacity: Some(4096),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.snapshot_count.max(1)),
        // openraft purges nothing by itself: `Retention` decides.
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: config.snapshot_count.saturating_add(config.catchup_entries).max(KEPT_MIN),
        install_snapshot_timeout: 60_000,
        enable_pre_vote: Some(config.pre_vote),
        enable_elect: false,
        // The others refuse the calls of a removed member once they have applied its removal.
        removed_leader_step_down: StepDownPolicy::After(0),
        // A restarted leader waits for its turn like the others.
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    Ok(settings.validate()?)
}
