//! The circumstances of a run: the state of links and disks, the terms of the members, and stalls of the machine.
//!
//! The checker of progress derives from them when a member must serve.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Nanos;

/// The circumstances of a run whose clients call every member all the time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Circumstances {
    /// `--election-timeout` of the members.
    pub election_timeout: Nanos,
    /// The kinds of calls that each member gets.
    pub calls: Vec<Call>,
    /// The conditions, in order of time. Each lasts until the next begins.
    pub conditions: Vec<Conditions>,
    /// The changes of the members' terms and roles, in order of time.
    pub roles: Vec<Role>,
    /// The periods in which this tool did not get the processor: begin and end. Links and disks are slow then, too.
    pub stalls: Vec<(Nanos, Nanos)>,
}

/// A kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// A put.
    Write,
    /// A linearizable read.
    Read,
    /// A keep-alive of a lease.
    KeepAlive,
    /// A request for the remaining time of a lease.
    TimeToLive,
    /// The event of an acknowledged write arrives at a watcher.
    Watch,
}

/// The state of all members and links. Without members, it stands for a state that the tool cannot describe.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Conditions {
    /// When they began.
    pub since: Nanos,
    /// The number of members that form a quorum.
    pub quorum: usize,
    /// The duration of a sync at each member; `None` if the member or its disk does not work.
    pub syncs: Vec<Option<Nanos>>,
    /// The longest delay from each member to each member; `None` if the link loses packets.
    pub delays: Vec<Vec<Option<Nanos>>>,
}

/// The term and the role that a member reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// When the report arrived.
    pub at: Nanos,
    /// The number of the member.
    pub member: usize,
    /// Its term.
    pub term: u64,
    /// Whether it named itself as the leader.
    pub leads: bool,
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Call::Write => "write",
            Call::Read => "linearizable read",
            Call::KeepAlive => "keep-alive",
            Call::TimeToLive => "lease time to live",
            Call::Watch => "watch event",
        })
    }
}
