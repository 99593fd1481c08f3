//! A cluster of etcd that has stopped, and the reports of its members.

use histories::Pedigree;
use serde::{Deserialize, Serialize};
use snapshot::directory::Position;
use snapshot::schema::Member;

use crate::adoption::trust::Evidence;

/// The report of a member that has not started yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stopped {
    /// The last entry in its log.
    pub last: Position,
    /// True: the member has a vote, according to its log.
    pub is_voter: bool,
    #[serde(default)]
    pub evidence: Evidence,
    /// True: the member distrusts its own data, and will not continue the cluster.
    #[serde(default)]
    pub stands_back: bool,
    /// The member with the newest log among those that it has reached in its last round.
    pub supports: Option<u64>,
}

/// The part of this member.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// It continues the cluster with its own data.
    Continue {
        /// The last entry of the newest log. If a distrusted member has it, its further entries were never acknowledged.
        adopted: Position,
        /// True: a majority has the same data as this member.
        is_confirmed: bool,
    },
    /// Another member has continued the cluster.
    Join {
        /// All other members.
        peers: Vec<datadir::Member>,
        /// The last entry of the log with which the cluster continued.
        adopted: Position,
        /// The history in which it has continued.
        pedigree: Pedigree,
    },
}

/// The answer of another member.
#[derive(Debug, Clone)]
pub(super) enum Answer {
    Stopped(Stopped),
    /// It runs this server, and knows these members.
    Runs {
        /// The last entry of the log with which the cluster continued. `None`: it did not continue a cluster of etcd.
        adopted: Option<Position>,
        voters: Vec<u64>,
        members: Vec<datadir::Member>,
        pedigree: Pedigree,
    },
    /// It runs, but cannot report, for this reason.
    Busy(String),
    /// There is no answer, for this reason.
    Missing(String),
}

/// The members of a stopped cluster, as this member knows them.
pub(crate) struct StoppedCluster {
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
    /// The report of this member.
    pub(super) stopped: Stopped,
    /// All members, and those that the end of the log removes.
    pub(super) members: Vec<Member>,
    /// True: this member may continue the cluster without the members that do not answer (`--force-new-cluster`).
    pub(super) is_forced: bool,
    /// True: this member has waited long enough for all voters. A majority with the same data is enough from now on.
    pub(super) takes_majority: bool,
}

impl StoppedCluster {
    /// This member.
    pub(super) fn own(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id == self.member_id)
    }
}
