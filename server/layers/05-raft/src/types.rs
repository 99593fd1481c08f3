//! The types that all parts of consensus share, and those that openraft is used with.

pub(super) mod preference;
pub(super) mod timeouts;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use base::error::Unavailable;
use bytes::{Buf, Bytes};
use numbering::{LogIndex, LogPosition};
use openraft::errors::ClientWriteError;
use openraft::impls::leader_id_std::LeaderId;
use openraft::raft::ClientWriteResponse;
use openraft::raft::responder::Responder;
use openraft::{EntryPayload, OptionalSend, RaftTypeConfig};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// No member has this id.
pub(crate) const NOBODY: u64 = 0;

/// A change of the membership. The caller checks whether it is allowed now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a member. If a new voter would raise the quorum, it gets its vote once it has caught up. So the cluster
    /// keeps working even if the new member never starts.
    Add(state::Node),
    /// Removes a member for good.
    Remove(u64),
    /// Changes the peer URLs of a member.
    Update {
        /// The member's id.
        id: u64,
        /// All its new URLs.
        peer_urls: Vec<String>,
    },
    /// Gives a learner a vote.
    Promote(u64),
}

/// A term has at most one leader. So a term and an index are enough for a log id, as in etcd.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Command;
    type R = state::Reply;
    type NodeId = u64;
    type Node = OpenraftNode;
    type Term = u64;
    type LeaderId = LeaderId<u64, u64>;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, OpenraftNode>;
    type Payload = EntryPayload<Command, Membership>;
    type Entry = OpenraftEntry;
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type Responder<T>
        = ResultSender<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// The term in a log id: the term of the leader that proposed the entry.
pub(crate) type Term = openraft::vote::leader_id_std::CommittedLeaderId<u64>;
pub(crate) type OpenraftLogId = openraft::LogId<Term>;
pub(crate) type Vote = openraft::impls::Vote<LeaderId<u64, u64>>;
pub(crate) type OpenraftEntry = openraft::Entry<Term, EntryPayload<Command, Membership>>;
pub(crate) type Membership = openraft::Membership<u64, OpenraftNode>;
pub(crate) type StoredMembership = openraft::StoredMembership<Term, Membership>;
pub(crate) type SnapshotMeta = openraft::storage::SnapshotMeta<Term, Membership>;
/// The result of a proposal.
pub(crate) type Written = Result<ClientWriteResponse<TypeConfig>, ClientWriteError<TypeConfig>>;
/// The result of a request for a read index.
pub(crate) type Read = Result<LogIndex, Unavailable>;

/// An encoded command. It has an origin if another member than the leader waits for the result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Command {
    pub is_forwarded: bool,
    /// As in the log: the origin, if there is one, and the command. So the log and the followers need no copies.
    pub payload: Bytes,
}

impl Command {
    pub fn new(origin: Option<Origin>, bytes: Bytes) -> Self {
        let payload = match origin {
            None => bytes,
            Some(Origin { member_id, number }) => {
                [&member_id.to_be_bytes(), &number.to_be_bytes(), &bytes[..]].concat().into()
            }
        };
        Self { is_forwarded: origin.is_some(), payload }
    }

    pub fn origin(&self) -> Option<Origin> {
        let mut head = &self.payload[..];
        self.is_forwarded.then(|| Origin { member_id: head.get_u64(), number: head.get_u64() })
    }

    /// The command without its origin.
    pub fn into_bytes(mut self) -> Bytes {
        self.payload.advance(if self.is_forwarded { raftformat::ORIGIN_LEN } else { 0 });
        self.payload
    }
}

/// The member that waits for the result of a command, and its own number for the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    pub member_id: u64,
    pub number: u64,
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.payload.len())
    }
}

/// A member that asks for a vote or a pre-vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub vote: Vote,
    pub last_log_id: Option<OpenraftLogId>,
    /// True: the last leader has handed over to it.
    pub is_heir: bool,
}

/// A member in openraft's membership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct OpenraftNode {
    pub name: String,
    pub peer_urls: Vec<String>,
    /// True: the member gets no vote until a client promotes it. False: it votes, or waits for its vote.
    pub learner: bool,
}

impl From<state::Node> for OpenraftNode {
    fn from(node: state::Node) -> Self {
        Self { name: node.name, peer_urls: node.peer_urls, learner: node.learner }
    }
}

/// The receiver of a request's result.
pub(crate) enum ResultSender<T> {
    /// A request on this member, which may have stopped waiting.
    Channel(oneshot::Sender<T>),
    /// A proposal on this member. Sending the result also releases the proposal's part of the memory limit.
    ProposalChannel(oneshot::Sender<T>, OwnedSemaphorePermit),
    /// A function.
    Callback(Box<dyn FnOnce(T) + Send>),
}

impl<T> ResultSender<T> {
    pub fn send(self, result: T) {
        match self {
            Self::Channel(waiter) => drop(waiter.send(result)),
            Self::ProposalChannel(waiter, permit) => {
                drop(permit);
                drop(waiter.send(result));
            }
            Self::Callback(callback) => callback(result),
        }
    }
}

impl<C: RaftTypeConfig, T: OptionalSend + 'static> Responder<C, T> for ResultSender<T> {
    fn on_complete(self, result: T) {
        self.send(result);
    }
}

/// Whether the voters for which `counts` is true are a quorum. During a change of voters: of the old and the new ones.
pub(crate) fn is_quorum(membership: &Membership, counts: impl Fn(u64) -> bool) -> bool {
    let configs = membership.get_joint_config();
    let is_majority =
        |voters: &BTreeSet<u64>| 2 * voters.iter().filter(|id| counts(**id)).count() > voters.len();
    !configs.is_empty() && configs.iter().all(is_majority)
}

/// The peer URLs of all members, by id.
pub(crate) fn peer_urls(membership: &Membership) -> BTreeMap<u64, Vec<String>> {
    membership.nodes().map(|(id, node)| (*id, node.peer_urls.clone())).collect()
}

/// Converts a log id of the state. `None`: no entry.
pub(crate) fn openraft_log_id(log_id: state::LogId) -> Option<OpenraftLogId> {
    Some(new_log_id(log_id.term, log_id.index.position()?))
}

pub(crate) fn state_log_id(log_id: &OpenraftLogId) -> state::LogId {
    state::LogId { term: log_id.leader_id.term, index: log_id.log_index() }
}

pub(crate) fn new_log_id(term: u64, position: LogPosition) -> OpenraftLogId {
    OpenraftLogId::new(Term::new(term), position.get())
}

/// The position of an entry. openraft calls it the index, and has no type for it.
pub(crate) fn position_of(log_id: &OpenraftLogId) -> LogPosition {
    LogPosition::new(log_id.index)
}

/// Gives the index of an entry that openraft or the log names.
pub(crate) trait Indexed {
    /// [`LogIndex::NONE`] if there is no entry.
    fn log_index(&self) -> LogIndex;
}

impl Indexed for OpenraftLogId {
    fn log_index(&self) -> LogIndex {
        position_of(self).log_index()
    }
}

impl Indexed for raftlog::LogId {
    fn log_index(&self) -> LogIndex {
        self.position.log_index()
    }
}

impl<T: Indexed> Indexed for Option<T> {
    fn log_index(&self) -> LogIndex {
        self.as_ref().map_or(LogIndex::NONE, T::log_index)
    }
}

impl<T: Indexed> Indexed for &T {
    fn log_index(&self) -> LogIndex {
        T::log_index(self)
    }
}
