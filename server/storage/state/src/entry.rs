//! The log entries that the state machine applies.

use bytes::Bytes;
use numbering::LogIndex;

/// The position of an entry in the Raft log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The term of the leader that proposed the entry, as openraft counts it.
    pub term: u64,
    /// The index of the entry.
    pub index: LogIndex,
}

/// One committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The position of the entry in the log.
    pub log_id: LogId,
    /// The content of the entry.
    pub body: EntryBody,
}

/// The content of a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryBody {
    /// Changes nothing: the first entry of a new leader.
    Blank,
    /// An encoded [`proto::command::Command`].
    Command(Bytes),
    /// From this entry on, the cluster consists of these nodes.
    Membership {
        /// The membership as the consensus library encodes it. It is stored unchanged and returned after a restart.
        opaque: Bytes,
        /// The nodes of the membership.
        nodes: Vec<Node>,
    },
}

/// A member in a membership entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The member's id.
    pub id: u64,
    /// The name from the initial cluster; empty for a member that was added at run time and has not started.
    pub name: String,
    /// The URLs on which other members reach it.
    pub peer_urls: Vec<String>,
    /// True for a learner, which has no vote.
    pub learner: bool,
}

impl From<proto::etcdserverpb::Member> for Node {
    fn from(member: proto::etcdserverpb::Member) -> Self {
        Self { id: member.id, name: member.name, peer_urls: member.peer_ur_ls, learner: member.is_learner }
    }
}

impl From<snapshot::schema::Member> for Node {
    fn from(member: snapshot::schema::Member) -> Self {
        Self { id: member.id, name: member.name, peer_urls: member.peer_urls, learner: member.is_learner }
    }
}

/// A [`Node`] as the Raft log and the archive store it. No field number may ever get another meaning.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NodeRecord {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, repeated, tag = "3")]
    peer_urls: Vec<String>,
    #[prost(bool, tag = "4")]
    learner: bool,
}

impl From<Node> for NodeRecord {
    fn from(Node { id, name, peer_urls, learner }: Node) -> Self {
        Self { id, name, peer_urls, learner }
    }
}

impl From<NodeRecord> for Node {
    fn from(NodeRecord { id, name, peer_urls, learner }: NodeRecord) -> Self {
        Self { id, name, peer_urls, learner }
    }
}
