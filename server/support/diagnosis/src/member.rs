//! The facts about one member.

use std::net::SocketAddr;

use proto::etcdserverpb as pb;
use proto::insight::{Archive, Following, Health, Standing};
use proto::refusal::CORRUPT;

use crate::measures::disk_of;
use crate::text::printable;
use crate::{
    Certificate, Clock, Disk, Fact, Flags, Hash, INTERVAL_SECONDS, LeaderChanges, Program, Space, State,
    Unchecked,
};

/// A member.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// Its ID; 0 if unknown.
    pub id: u64,
    /// Its name. Empty if it has never started.
    pub name: String,
    /// The address for commands. Empty if it has published none.
    pub endpoint: String,
    /// The address at which the observer has asked it.
    pub asked_at: String,
    /// The URLs for other members.
    pub peer_urls: Vec<String>,
    /// True if it is from the list of members. Otherwise its name and its peer URLs are unknown.
    pub is_listed: bool,
    /// True for a learner.
    pub is_learner: bool,
    /// Its state if its status is unknown.
    pub state_without_status: State,
    /// True if the connection has failed at the dates of its certificate, or of the observer's.
    pub has_met_expired_certificate: bool,
    /// True if a server with another member ID or cluster ID has answered at its URL.
    pub has_met_other_member: bool,
    /// True if it has refused its report to the observer's user.
    pub has_refused_user: bool,
    /// The reason why some or all of its checks did not run.
    pub unchecked: Option<Unchecked>,
    /// Its status.
    pub status: Fact<pb::StatusResponse>,
    /// The result of a linearizable read. For a learner that refuses such reads: whether it keeps up with the leader.
    pub serving: Fact<Result<(), String>>,
    /// Its program.
    pub program: Fact<Program>,
    /// Its report about itself. Only Quorate has one.
    pub health: Fact<Health>,
    /// The number of entries that another member had committed a second ago, and that this member has not applied yet.
    pub lag: Fact<u64>,
    /// Its clock.
    pub clock: Fact<Clock>,
    /// The latencies of its disks.
    pub disk: Fact<Disk>,
    /// The changes of the leader that it saw.
    pub leader_changes: Fact<LeaderChanges>,
    /// The certificates that it uses.
    pub certificates: Fact<Vec<Certificate>>,
    /// The hash of its keys.
    pub hash: Fact<Hash>,
    /// The number of seconds for which it has sent no snapshot, at least.
    pub seconds_without_snapshot: Fact<f64>,
}

impl Member {
    /// A member with its entry in the list of members and its status. All other facts are unknown.
    pub fn new(member: &pb::Member, status: Fact<pb::StatusResponse>) -> Self {
        let endpoint = member.client_ur_ls.first().cloned().unwrap_or_default();
        Self {
            id: member.id,
            name: member.name.clone(),
            asked_at: endpoint.clone(),
            endpoint,
            peer_urls: member.peer_ur_ls.clone(),
            is_listed: true,
            is_learner: member.is_learner,
            status,
            ..Self::default()
        }
    }

    /// Adds the report of a member of Quorate about itself. `asked` and `answered` are the observer's time in seconds
    /// since 1970.
    pub fn add_health(&mut self, health: Health, asked: f64, answered: f64) {
        if health.is_fenced {
            self.lose_status(State::Corrupt, CORRUPT);
        }
        if let Some(read) = &health.trial_read {
            let result = if read.failure.is_empty() { Ok(()) } else { Err(read.failure.clone()) };
            self.serving = Fact::known(result, answered);
        }
        self.program = Fact::known(Program::Quorate(health.version.clone()), answered);
        let now = health.unix_nanos as f64 / 1e9;
        let clock = Clock { ahead: now - (asked + answered) / 2.0, error: (answered - asked) / 2.0 };
        self.clock = Fact::known(clock, answered);
        self.disk = Fact::known(disk_of(&health), answered);
        if let Some(first) = health.recent.first() {
            // Right after its start, a member sees its first leader, which is no change.
            let times = health.leader_changes.saturating_sub(first.leader_changes.max(1));
            let seconds = health.recent.len() as f64 * INTERVAL_SECONDS as f64;
            self.leader_changes = Fact::known(LeaderChanges { times, seconds }, answered);
        }
        self.certificates =
            Fact::known(health.certificates.iter().map(Certificate::from).collect(), answered);
        let running = health.running_nanos as f64 / 1e9;
        let since_snapshot = now - health.snapshot_unix_seconds as f64;
        self.seconds_without_snapshot = Fact::known(since_snapshot.clamp(0.0, running), answered);
        self.health = Fact::known(health, answered);
    }

    /// Records that its status is unknown, and the state that the failure shows.
    pub fn lose_status(&mut self, state: State, reason: impl ToString) {
        self.status = Fact::unknown(reason);
        self.state_without_status = state;
        self.unchecked = None;
    }

    /// Its name as printable text. If it has none: its ID if it is listed, or else its address.
    pub fn label(&self) -> String {
        match (self.name.as_str(), self.is_listed) {
            ("", false) => printable(&self.asked_at),
            ("", true) => format!("{:x}", self.id),
            (name, _) => printable(name),
        }
    }

    /// Its state.
    pub fn state(&self) -> State {
        match self.status.value() {
            Some(_) if self.is_starting() => State::Waiting,
            Some(status) if status.leader == 0 => State::NoLeader,
            Some(_) if matches!(self.serving.value(), Some(Err(_))) => State::NotServing,
            _ if self.unchecked.is_some() => State::NotChecked,
            Some(_) => State::Running,
            None => self.state_without_status,
        }
    }

    /// Whether it serves clients. `None`: unknown.
    pub fn serves(&self) -> Option<bool> {
        match self.state() {
            State::Running | State::NotChecked => self.serving.value().map(Result::is_ok),
            State::Silent | State::NotReachable => None,
            State::NoLeader | State::NotServing | State::Waiting | State::Corrupt | State::NotRunning => {
                Some(false)
            }
        }
    }

    /// Returns true if it has said something about itself, even if only that it is fenced or knows no leader.
    pub fn answers(&self) -> bool {
        self.status.value().is_some() || matches!(self.state(), State::NoLeader | State::Corrupt)
    }

    /// Returns true if it has said that it leads.
    pub fn leads(&self) -> bool {
        self.status.value().is_some_and(|status| status.leader != 0 && status.leader == self.id)
    }

    /// Returns true if it has said that it does not serve clients yet.
    pub fn is_starting(&self) -> bool {
        self.standing().is_some_and(|standing| standing.is_starting)
    }

    /// Returns true if it is known to belong to a cluster that has formed.
    pub fn has_history(&self) -> bool {
        self.standing().is_some_and(|standing| standing.history.is_some())
    }

    /// Returns true if it refuses clients because it has met another history.
    pub fn gives_way(&self) -> bool {
        let is_cause = |health: &Health| health.damage.is_empty() && !health.other_histories.is_empty();
        self.state() == State::Corrupt && self.health.value().is_some_and(is_cause)
    }

    /// True for voters and replicas. Other learners refuse the call, or compare their data with etcd's by themselves.
    pub fn gives_hashes(&self) -> bool {
        !self.is_learner || self.is_replica() && self.following().is_none()
    }

    /// Returns true if the observer has asked it on the observer's own host. No network lies between the two.
    pub(crate) fn is_on_own_host(&self) -> bool {
        let address = self.asked_at.split_once("://").map_or(self.asked_at.as_str(), |(_, address)| address);
        address.starts_with("localhost:")
            || address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
    }

    /// Returns true if it is known to run etcd's own server.
    pub fn runs_etcd(&self) -> bool {
        self.program.value() == Some(&Program::Etcd)
    }

    /// Returns true if it is known to have `--serve-as-learner`.
    pub(crate) fn is_replica(&self) -> bool {
        self.health.value().is_some_and(|health| health.serves_as_learner)
    }

    /// The finding if its data is damaged, or was outvoted.
    pub(crate) fn damage(&self) -> Option<&str> {
        Some(self.health.value()?.damage.as_str()).filter(|damage| !damage.is_empty())
    }

    /// Its history, and the end of its log.
    pub(crate) fn standing(&self) -> Option<&Standing> {
        self.health.value()?.standing.as_ref()
    }

    /// Its report, if it runs Quorate in a cluster of etcd.
    pub(crate) fn following(&self) -> Option<&Following> {
        self.health.value()?.following.as_ref()
    }

    /// Its report on the archive.
    pub(crate) fn archive(&self) -> Option<&Archive> {
        self.health.value()?.archive.as_ref()
    }

    /// The free space of its disk.
    pub fn space(&self) -> Option<Space> {
        let health = self.health.value().filter(|health| health.disk_bytes > 0)?;
        Some(Space {
            free: health.disk_free_bytes,
            total: health.disk_bytes,
            refuses_writes: health.disk_full,
        })
    }

    /// Its longest usual round trip to another member, in seconds.
    pub(crate) fn round_trip(&self) -> Option<f64> {
        let nanos = self.timing()?.round_trip_nanos;
        (nanos > 0).then(|| nanos as f64 / 1e9)
    }

    /// Its heartbeat interval and its election timeout.
    pub(crate) fn flags(&self) -> Option<Flags> {
        let health = self.timing().filter(|health| health.election_timeout_ms > 0)?;
        Some(Flags { heartbeat_ms: health.heartbeat_interval_ms, election_ms: health.election_timeout_ms })
    }

    /// The links and flags of a learner must not decide about those of etcd.
    fn timing(&self) -> Option<&Health> {
        self.health.value().filter(|health| health.following.is_none() || !self.is_learner)
    }
}
