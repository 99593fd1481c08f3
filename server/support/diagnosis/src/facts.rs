//! The facts about a cluster. A fact that nobody could learn is `None`, and the checks that need it find nothing.

use std::fmt;

use proto::etcdserverpb as pb;
use proto::insight::{self, Interval};
use proto::refusal::CORRUPT;

use crate::histogram::quantile;
use crate::text::printable;
use crate::{State, Unchecked};

/// The length of an [`Interval`] in seconds.
pub const INTERVAL_SECONDS: u64 = 5;

/// A cluster, as one observer sees it.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// All members.
    pub members: Vec<Member>,
    /// The given endpoints at which a server answers that is none of the members.
    pub strangers: Vec<String>,
    /// The servers at given endpoints that are none of the members, and refuse clients because they have met another history.
    pub outsiders: Vec<Member>,
    /// The active alarms.
    pub alarms: Vec<pb::AlarmMember>,
    /// The certificates of the observer itself.
    pub certificates: Vec<Certificate>,
    /// The observer's time, in seconds since 1970.
    pub unix_seconds: i64,
    /// The branch of the archive that began with a deliberate restore, according to the operator.
    pub restored_branch: Option<String>,
}

impl Cluster {
    /// Returns true if a member has listed all members. Otherwise only some endpoints are known.
    pub fn is_listed(&self) -> bool {
        self.members.iter().all(|member| member.is_listed)
    }

    /// The newest second that the archive can restore, since 1970. `None`: no member knows one.
    pub fn restorable_until(&self) -> Option<u64> {
        let archives = self.members.iter().filter_map(|member| member.archive.as_ref());
        let times = archives.filter(|it| !it.url.is_empty()).map(|it| it.complete_until_unix_seconds);
        times.max().filter(|time| *time != 0)
    }
}

/// A member.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its ID; 0 if unknown.
    pub id: u64,
    /// Its name. Empty if it has never started.
    pub name: String,
    /// The address at which it was asked.
    pub endpoint: String,
    /// The URLs for other members.
    pub peer_urls: Vec<String>,
    /// True if it is from the list of members. Otherwise its name and its peer URLs are unknown.
    pub is_listed: bool,
    /// True for a learner.
    pub is_learner: bool,
    /// Its status, or the reason why there is none.
    pub status: Result<pb::StatusResponse, String>,
    /// True if the connection has failed at the dates of its certificate, or of the observer's.
    pub has_met_expired_certificate: bool,
    /// Its state if it has no status.
    pub state_without_status: State,
    /// The reason why some or all of its checks did not run.
    pub unchecked: Option<Unchecked>,
    /// The number of entries that another member had committed a second ago, and that this member has not applied yet.
    pub lag: u64,
    /// True if only `etcdctl defrag` shrinks its file, as with etcd's own server.
    pub needs_defrag: bool,
    /// True if it has a vote.
    pub has_vote: Option<bool>,
    /// The version of its program, if that says more than the version in its status.
    pub build: String,
    /// Its clock.
    pub clock: Option<Clock>,
    /// The latencies of its disks.
    pub disk: Option<Disk>,
    /// The free space of its disk.
    pub space: Option<Space>,
    /// The IDs of the members that do not answer it, and for how many seconds.
    pub silent_peers: Vec<(u64, f64)>,
    /// The members that run although this one cannot connect to them, and the reason for each.
    pub undialable_peers: Vec<(u64, String)>,
    /// Its longest usual round trip to another member, in seconds.
    pub round_trip: Option<f64>,
    /// Its heartbeat interval and its election timeout.
    pub flags: Option<Flags>,
    /// The changes of the leader that it saw.
    pub leader_changes: Option<LeaderChanges>,
    /// The certificates that it uses.
    pub certificates: Vec<Certificate>,
    /// The hash of its keys.
    pub hash: Option<Hash>,
    /// True if its current revision is compacted, so that another compaction would fail.
    pub is_compacted: bool,
    /// The number of seconds for which it has sent no snapshot, at least.
    pub seconds_without_snapshot: Option<f64>,
    /// The finding if its data is damaged, or was outvoted. A fenced member tells only the other members.
    pub damage: String,
    /// The reason why it has not repaired itself, with the next step.
    pub repair_obstacle: String,
    /// The ids of removed members that have entries which it lacks.
    pub removed_with_other_entries: Vec<u64>,
    /// One text for each member of another history that it has met.
    pub other_histories: Vec<String>,
    /// The reason why its `member/snap/db` does not have the data.
    pub database_file_obstacle: String,
    /// Its last repairs, the oldest first.
    pub repairs: Vec<insight::Repair>,
    /// True if it leads and cannot write to the archive.
    pub archive_failing: bool,
    /// Its report on the archive.
    pub archive: Option<insight::Archive>,
    /// The number of requests that wait for memory, and for how many seconds the oldest one has waited.
    pub waiting_requests: Option<(u64, f64)>,
    /// Whether clients can bypass the authentication through its peer port.
    pub peer_port: insight::PeerPort,
    /// True if it has `--serve-as-learner`.
    pub serves_as_learner: bool,
    /// Its report, if it runs Quorate as a learner of an etcd cluster.
    pub following: Option<insight::Following>,
}

/// The values of `--heartbeat-interval` and `--election-timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flags {
    /// The heartbeat interval.
    pub heartbeat_ms: u64,
    /// The election timeout.
    pub election_ms: u64,
}

impl fmt::Display for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--heartbeat-interval={} --election-timeout={}", self.heartbeat_ms, self.election_ms)
    }
}

/// A clock, compared with the observer's.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Clock {
    /// The seconds that it is ahead.
    pub ahead: f64,
    /// The greatest error of `ahead`, in seconds.
    pub error: f64,
}

/// The latencies of slow operations of the disks, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Disk {
    /// Syncs of the log.
    pub log_sync: Option<f64>,
    /// Commits to the storage engine.
    pub state_commit: Option<f64>,
    /// True if a write to the log has not been completed for two seconds.
    pub hangs: bool,
    /// The measured time in seconds.
    pub seconds: f64,
}

/// The space on a disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Free bytes.
    pub free: u64,
    /// All bytes.
    pub total: u64,
    /// True if the member refuses writes because the disk is full.
    pub refuses_writes: bool,
}

/// The changes of the leader.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LeaderChanges {
    /// The number of changes.
    pub times: u64,
    /// The number of seconds in which they were counted.
    pub seconds: f64,
}

/// A certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The part of the member that uses it, for example `client port`.
    pub used_for: String,
    /// Its file. Empty if unknown.
    pub file: String,
    /// The first second of its validity, since 1970.
    pub begin: i64,
    /// The last second of its validity, since 1970.
    pub end: i64,
}

/// The hash of all keys and their history up to a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash {
    /// The hash.
    pub value: u32,
    /// The last hashed revision.
    pub revision: i64,
    /// The last compacted revision. Hashes are equal only if this is equal.
    pub compacted: i64,
}

impl Member {
    /// True for voters and replicas. Other learners refuse the call, or compare their data with etcd's by themselves.
    pub fn gives_hashes(&self) -> bool {
        !self.is_learner || self.serves_as_learner && self.following.is_none()
    }

    /// A member with its entry in the list of members and its status. All other facts are unknown.
    pub fn new(member: &pb::Member, status: Result<pb::StatusResponse, String>) -> Self {
        Self {
            id: member.id,
            name: member.name.clone(),
            endpoint: member.client_ur_ls.first().cloned().unwrap_or_default(),
            peer_urls: member.peer_ur_ls.clone(),
            serves_as_learner: false,
            is_listed: true,
            is_learner: member.is_learner,
            status,
            has_met_expired_certificate: false,
            state_without_status: State::NotRunning,
            unchecked: None,
            lag: 0,
            needs_defrag: false,
            has_vote: None,
            build: String::new(),
            clock: None,
            disk: None,
            space: None,
            silent_peers: Vec::new(),
            undialable_peers: Vec::new(),
            round_trip: None,
            flags: None,
            leader_changes: None,
            certificates: Vec::new(),
            hash: None,
            is_compacted: false,
            seconds_without_snapshot: None,
            damage: String::new(),
            repair_obstacle: String::new(),
            removed_with_other_entries: Vec::new(),
            other_histories: Vec::new(),
            database_file_obstacle: String::new(),
            repairs: Vec::new(),
            archive_failing: false,
            archive: None,
            waiting_requests: None,
            peer_port: insight::PeerPort::Closed,
            following: None,
        }
    }

    /// Its name as printable text. If it has none: its ID if it is listed, or else its address.
    pub fn label(&self) -> String {
        match (self.name.as_str(), self.is_listed) {
            ("", false) => printable(&self.endpoint),
            ("", true) => format!("{:x}", self.id),
            (name, _) => printable(name),
        }
    }

    /// Its state.
    pub fn state(&self) -> State {
        match &self.status {
            Ok(status) if status.leader == 0 => State::NoLeader,
            Err(_) if self.is_corrupt() => State::Corrupt,
            _ if self.unchecked.is_some() => State::NotChecked,
            Ok(_) => State::Running,
            Err(_) => self.state_without_status,
        }
    }

    /// Returns true if it refuses all requests, because it is fenced.
    pub fn is_corrupt(&self) -> bool {
        matches!(&self.status, Err(error) if error == CORRUPT)
    }

    /// Returns true if it refuses clients because it has met another history.
    pub fn gives_way(&self) -> bool {
        self.is_corrupt() && self.damage.is_empty() && !self.other_histories.is_empty()
    }

    /// Adds the report of a member of Quorate about itself. `asked` and `answered` are the observer's time in seconds
    /// since 1970.
    pub fn add_health(&mut self, health: &insight::Health, asked: f64, answered: f64) {
        let running = health.running_nanos as f64 / 1e9;
        self.damage.clone_from(&health.damage);
        self.repair_obstacle.clone_from(&health.repair_obstacle);
        self.removed_with_other_entries.clone_from(&health.removed_with_other_entries);
        self.repairs.clone_from(&health.repairs);
        self.other_histories.clone_from(&health.other_histories);
        self.database_file_obstacle.clone_from(&health.database_file_obstacle);
        if health.is_fenced {
            self.status = Err(CORRUPT.to_owned());
        }
        self.archive_failing = health.archive_failing;
        self.archive.clone_from(&health.archive);
        self.waiting_requests = Some((health.requests_waiting, health.longest_wait_nanos as f64 / 1e9));
        self.peer_port = health.peer_port();
        self.following.clone_from(&health.following);
        let now = health.unix_nanos as f64 / 1e9;
        self.needs_defrag = false;
        self.has_vote = Some(health.has_vote);
        self.build.clone_from(&health.version);
        self.clock = Some(Clock { ahead: now - (asked + answered) / 2.0, error: (answered - asked) / 2.0 });
        self.disk = Some(disk_of(health));
        self.space = (health.disk_bytes > 0).then_some(Space {
            free: health.disk_free_bytes,
            total: health.disk_bytes,
            refuses_writes: health.disk_full,
        });
        if let Some(first) = health.recent.first() {
            // Right after its start, a member sees its first leader, which is no change.
            let before = first.leader_changes.max(1);
            self.leader_changes = Some(LeaderChanges {
                times: health.leader_changes.saturating_sub(before),
                seconds: health.recent.len() as f64 * INTERVAL_SECONDS as f64,
            });
        }
        self.undialable_peers = health.undialable_peers.clone().into_iter().collect();
        self.silent_peers =
            health.silent_peers.iter().map(|peer| (peer.member_id, peer.seconds as f64)).collect();
        // The links and flags of a learner must not decide about those of etcd.
        let counts = health.following.is_none() || !self.is_learner;
        self.round_trip =
            (counts && health.round_trip_nanos > 0).then(|| health.round_trip_nanos as f64 / 1e9);
        let flags =
            Flags { heartbeat_ms: health.heartbeat_interval_ms, election_ms: health.election_timeout_ms };
        self.flags = (counts && flags.election_ms > 0).then_some(flags);
        self.serves_as_learner = health.serves_as_learner;
        self.certificates = health.certificates.iter().map(Certificate::from).collect();
        let since_snapshot = now - health.snapshot_unix_seconds as f64;
        self.seconds_without_snapshot = Some(since_snapshot.clamp(0.0, running));
    }
}

/// The latencies of a disk vary, and one slow operation does not make a slow disk. So nine tenths of the last intervals
/// were at least as fast as the returned latencies.
fn disk_of(health: &insight::Health) -> Disk {
    let slow = |of: fn(&Interval) -> f64| {
        let mut seconds: Vec<f64> = health.recent.iter().map(of).filter(|seconds| *seconds > 0.0).collect();
        seconds.sort_by(f64::total_cmp);
        seconds.get(seconds.len().saturating_sub(1) * 9 / 10).copied()
    };
    Disk {
        log_sync: slow(|interval| interval.log_sync_seconds),
        state_commit: slow(|interval| interval.state_commit_seconds),
        hangs: health.log_disk_hangs,
        seconds: health.recent.len() as f64 * INTERVAL_SECONDS as f64,
    }
}

impl Disk {
    /// The latencies of histograms that began `seconds` ago. Each has its bounds and its counts.
    pub fn from_histograms(log: &(Vec<f64>, Vec<u64>), state: &(Vec<f64>, Vec<u64>), seconds: f64) -> Self {
        let slow = |(bounds, counts): &(Vec<f64>, Vec<u64>)| quantile(bounds, counts, 0.99);
        Self { log_sync: slow(log), state_commit: slow(state), hangs: false, seconds }
    }
}

impl From<&insight::Certificate> for Certificate {
    fn from(certificate: &insight::Certificate) -> Self {
        Self {
            used_for: certificate.r#use.clone(),
            file: certificate.file.clone(),
            begin: certificate.begin_unix_seconds,
            end: certificate.end_unix_seconds,
        }
    }
}
