//! The consensus of a member without ports, for tests.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::{ApplySink, Opened, Raft, RaftConfig, Timeouts};

/// The id of the cluster.
pub const CLUSTER: u64 = 7;
/// The id of the member that runs.
pub const MEMBER: u64 = 9;

/// Starts [`MEMBER`] with its log in `dir`. The other members never start.
pub fn start(dir: &Path, members: &[u64], state: Opened, sink: impl ApplySink) -> Raft {
    let peer_urls = vec!["http://127.0.0.1:1".to_owned()];
    let member =
        |&id| state::Node { id, name: format!("m{id}"), peer_urls: peer_urls.clone(), learner: false };
    let config = RaftConfig {
        member_id: MEMBER,
        name: format!("m{MEMBER}"),
        peer_urls: peer_urls.clone(),
        cluster_id: CLUSTER,
        client_urls: Vec::new(),
        force_new_cluster: false,
        has_force_flag: false,
        lineage: Default::default(),
        first_term: None,
        pre_vote: true,
        advance_first_election: true,
        preference: Default::default(),
        replication_threads: 0,
        group_interval: Duration::ZERO,
        dialer: net::dial::Dialer::default(),
        known_peers: Vec::new(),
        receive_dir: dir.join("receive"),
        initial_members: members.iter().map(member).collect(),
        timeouts: Timeouts::default(),
        wal_dir: dir.join("wal"),
        log_end_dir: None,
        fence: Default::default(),
        repairs: None,
        fsync: false,
        slow_apply: Duration::ZERO,
        snapshot_count: 10_000,
        catchup_entries: 5_000,
        archived: None,
    };
    let disk = Arc::new(raftlog::RealDisk::for_inspection(&config.wal_dir, true));
    let log = raftlog::Inspection::read(disk, Some(MEMBER), None).expect("no log");
    Raft::start(config, None, log, state, Box::new(sink)).expect("a log")
}

/// One of three members, without a leader.
#[cfg(test)]
pub(crate) fn without_leader() -> (Raft, tempfile::TempDir) {
    struct Discard;

    impl ApplySink for Discard {
        fn applied(&mut self, _: Vec<state::Block>, _: Vec<state::LeaseChange>, _: state::LogId) {}

        fn replaced(&mut self, _: state::LogId) {}
    }

    let dir = tempfile::tempdir().expect("a folder");
    let (state, reader) = state::State::open(state::Options::new(dir.path().join("state"))).expect("a state");
    let state = Opened { state, reader, stands_in: None };
    (start(dir.path(), &[MEMBER, MEMBER + 1, MEMBER + 2], state, Discard), dir)
}
