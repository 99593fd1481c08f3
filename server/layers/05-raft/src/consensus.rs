//! Runs openraft on the log, the state machine and a transport.

pub(super) mod config;
pub(super) mod forged;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use base::error::Unavailable;
use base::threads;
use config::{KEPT_MIN, RaftConfig};
use numbering::{LogIndex, LogPosition};
use openraft::RaftMetrics;
use openraft::errors::{InitializeError, RaftError};
use proto::peer::History;
use raftformat::RESTORED_TERM;
use raftlog::Log;
use recovery::history;
use tonic::Status;

use crate::lineage::Ancestry;
use crate::replication::heartbeats::Heartbeats;
use crate::replication::network::{Network, Parts};
use crate::status::Shared;
use crate::storage::log_store::last_log_id;
use crate::storage::retention::Retention;
use crate::storage::send_snapshot::SendState;
use crate::storage::state_machine::StateMachine;
use crate::transport::peers::Peers;
use crate::transport::roster::Fact;
use crate::transport::{Transport, Transports};
use crate::types::{Indexed, OpenraftNode, TypeConfig, peer_urls};

/// A member has caught up when it lacks no more entries than this.
pub(crate) const LAG_MAX: u64 = 1_000;

/// The limit in bytes for old entries that are kept for other members. With large entries, fewer are kept than
/// configured.
const KEPT_BYTES_MAX: u64 = if cfg!(test) { 24 << 20 } else { 1 << 30 };

pub(crate) type Openraft = openraft::Raft<TypeConfig, StateMachine>;

/// The running openraft. In a mixed cluster, a follower gets a new one at each change of the members. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Current(Arc<ArcSwapOption<Openraft>>);

impl Current {
    pub fn get(&self) -> Openraft {
        Openraft::clone(self.0.load().as_ref().expect("openraft starts before the first request"))
    }
}

/// The parts that the tasks of consensus share.
pub(crate) struct Consensus {
    pub config: RaftConfig,
    pub log: Log,
    pub status: Arc<Shared>,
    pub peers: Peers,
    pub heartbeats: Arc<Heartbeats>,
    pub snapshots: Arc<SendState>,
    pub retention: Arc<Retention>,
    pub ancestry: Arc<Ancestry>,
    pub transports: Arc<Transports>,
    pub openraft: Current,
}

impl Consensus {
    /// The retention of the log for these settings.
    pub fn retention(config: &RaftConfig, log: &Log, snapshots: &Arc<SendState>) -> Arc<Retention> {
        let entries_max = config.catchup_entries.max(KEPT_MIN);
        Arc::new(Retention::new(log.clone(), Arc::clone(snapshots), entries_max, KEPT_BYTES_MAX))
    }

    pub fn core(&self) -> Openraft {
        self.openraft.get()
    }

    pub fn transport(&self) -> &Arc<dyn Transport> {
        self.transports.current()
    }

    /// Starts openraft, as a follower unless this member is the only voter.
    pub async fn start_openraft(&self, machine: StateMachine) -> anyhow::Result<()> {
        let config = &self.config;
        let id = self.config.member_id;
        let network = Network::new(Parts {
            transports: Arc::clone(&self.transports),
            peers: self.peers.clone(),
            retention: Arc::clone(&self.retention),
            status: Arc::clone(&self.status),
            heartbeats: Arc::clone(&self.heartbeats),
        });
        let raft =
            Openraft::new(id, Arc::new(config::settings(config)?), network, machine.log_store(), machine)
                .await?;
        self.openraft.0.store(Some(Arc::new(raft.clone())));
        let logged = raft.with_raft_state(|state| {
            [state.membership_state.committed(), state.membership_state.effective()].map(Arc::clone)
        });
        for members in logged.await? {
            let index = members.log_id().log_index();
            self.peers.learn(Fact::Appended(index, peer_urls(members.membership())));
        }
        if !config.initial_members.is_empty() && !raft.is_initialized().await? {
            let members = config.initial_members.iter().cloned();
            let members: BTreeMap<u64, OpenraftNode> =
                members.map(|member| (member.id, member.into())).collect();
            match raft.initialize(members).await {
                // Another member may have created the cluster first.
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // openraft's published metrics are late.
        if raft.with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([id])).await?
            && self.transport().may_campaign()
        {
            // No other member can lead, so there is no need to wait for an election timeout.
            self.skip_to_first_term().await;
            raft.trigger().elect(false).await?;
        }
        Ok(())
    }

    /// Samples of the entries up to this index.
    pub async fn history(&self, last: LogIndex) -> History {
        let log = self.log.clone();
        threads::blocking(move || history::of(log.state(), &reader(&log), last)).await.unwrap_or_default()
    }

    /// Checks that another member's committed entries are those of this one, which must have caught up with it.
    pub async fn check_history(&self, theirs: History) -> Result<(), Status> {
        let committed = self.status.status().committed;
        let beyond =
            theirs.samples.iter().map(|sample| LogIndex::new(sample.index)).find(|index| *index > committed);
        match self
            .contradiction(theirs)
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .or(beyond)
        {
            Some(index) if !mutants::breaks(mutants::Rule::SameHistory) => {
                Err(Status::failed_precondition(format!(
                    "it has another history, without this member's entry {index}: the others have started on empty disks, or one side was restored"
                )))
            }
            _ => Ok(()),
        }
    }

    /// The index of the first sample that this member's log contradicts.
    pub async fn contradiction(&self, theirs: History) -> Result<Option<LogIndex>, Unavailable> {
        let log = self.log.clone();
        let found = threads::blocking(move || history::contradiction(&theirs, log.state(), &reader(&log)));
        found.await.map_err(|_| Unavailable::Stopped)
    }

    /// Call this before a campaign: see [`RaftConfig::first_term`]. A member that starts late finds a leader, and keeps its term.
    pub async fn skip_to_first_term(&self) {
        let is_just_restored =
            last_log_id(&self.log).is_some_and(|last| last.leader_id.term <= RESTORED_TERM);
        if let Some(term) = self
            .config
            .first_term
            .filter(|term| is_just_restored && self.status.vote().leader_id.term < *term)
        {
            self.step_down(term).await;
        }
    }

    /// Moves on to a later term, as a follower.
    pub async fn step_down(&self, term: u64) {
        // If this member has voted in that term meanwhile, it is there already. If openraft has ended, `supervise` reports it.
        forged::step_down(&self.core(), self.status.vote(), term, last_log_id(&self.log)).await.ok();
    }
}

fn reader(log: &Log) -> impl Fn(LogPosition) -> Vec<raftlog::Entry> {
    |position| log.read(position..position + 1, 1).unwrap_or_default()
}

/// On the leader: whether the member lacks only few entries.
pub(crate) fn has_caught_up(metrics: &RaftMetrics<TypeConfig>, id: u64) -> bool {
    let matched = metrics.replication.as_ref().and_then(|replication| *replication.get(&id)?);
    matched.is_some_and(|log_id| log_id.index + LAG_MAX >= metrics.last_log_index.unwrap_or(0))
}
