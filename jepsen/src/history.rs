//! The requests of the clients and the responses, during one run.
//!
//! Times are nanoseconds since the run began, all from one monotonic clock. A
//! client has one operation under way at a time. Keys and values are text. No
//! value is written twice in a run, so that an event identifies the write that
//! caused it.

mod circumstances;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use circumstances::{Call, Circumstances, Conditions, Role};

/// Nanoseconds since the run began.
pub type Nanos = u64;

/// The history of a run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// The settings of the run, so that it can be repeated.
    pub run: Run,
    /// All operations, in order of invocation.
    pub operations: Vec<Operation>,
    /// All watchers of the run. Each member has one `observer`, which watches all keys from revision 1 on.
    pub watches: Vec<Watch>,
    /// The faults that the nemesis injected.
    pub faults: Vec<Fault>,
    /// Compactions that the nemesis requested, whatever their outcome.
    #[serde(default)]
    pub compactions: Vec<Compaction>,
    /// The periods in which monotonic clocks of members jumped forward.
    #[serde(default)]
    pub leaps: Vec<Leap>,
    /// The final state of each member, once all were healthy again.
    pub ends: Vec<End>,
    /// The input of the checker of progress, if the workload probes all members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub circumstances: Option<Circumstances>,
}

/// The settings of a run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The seed of everything random.
    pub seed: u64,
    /// The command that repeats the run.
    pub command: String,
    /// The workload's name.
    pub workload: String,
    /// The nemesis's name.
    pub nemesis: String,
    /// `quorate` or `etcd`, with its version.
    pub program: String,
    /// The number of members of the cluster.
    pub members: usize,
    /// How long clients sent requests.
    pub duration: Nanos,
}

/// One request and its response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// The number of the client.
    pub client: u32,
    /// The number of the member that got the request.
    pub member: usize,
    /// When the request was sent.
    pub invoked: Nanos,
    /// When the response or the error arrived.
    pub returned: Nanos,
    /// The request.
    pub action: Action,
    /// The response, or the error.
    pub outcome: Outcome,
    /// The token of the request. Without a token, the client has all rights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Token>,
}

/// The token that a client got for a login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The user who logged in.
    pub user: String,
    /// When the response with the token arrived.
    pub issued: Nanos,
}

/// How an operation ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// It succeeded.
    Done(Answer),
    /// It was certainly not executed, and never will be. Failed reads count as refused too: they change nothing.
    Refused(String),
    /// It may have been executed, or may still be.
    Unknown(String),
}

/// A request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// A read.
    Range(Range),
    /// A write of one key.
    Put(Put),
    /// A deletion of some keys.
    Delete(Delete),
    /// A transaction.
    Txn(Txn),
    /// A compaction: forgets everything that was overwritten up to a revision.
    Compact {
        /// Up to and including this one.
        revision: i64,
    },
    /// A grant of a new lease.
    LeaseGrant {
        /// The lease ID, never 0.
        id: i64,
        /// The time to live, in seconds.
        ttl: i64,
    },
    /// A revocation of a lease, which also deletes its keys.
    LeaseRevoke {
        /// The lease ID.
        id: i64,
    },
    /// One keep-alive.
    LeaseKeepAlive {
        /// The lease ID.
        id: i64,
    },
    /// A request for the remaining time of a lease.
    LeaseTimeToLive {
        /// The lease ID.
        id: i64,
    },
    /// A login. The client's later requests have the token in the response.
    Login {
        /// The user's name.
        user: String,
        /// The user's password.
        password: String,
    },
    /// A change of users or roles.
    Access(AccessChange),
}

/// A change of users or roles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Enables authentication.
    Enable,
    /// Adds a user without roles.
    AddUser {
        /// The user's name.
        user: String,
        /// The user's password.
        password: String,
    },
    /// Deletes a user.
    DeleteUser {
        /// The user's name.
        user: String,
    },
    /// Changes the password of a user.
    ChangePassword {
        /// The user's name.
        user: String,
        /// The new password.
        password: String,
    },
    /// Gives a role to a user.
    GrantRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Takes a role from a user.
    RevokeRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Adds a role without permissions.
    AddRole {
        /// The role's name.
        role: String,
    },
    /// Deletes a role, also from all users.
    DeleteRole {
        /// The role's name.
        role: String,
    },
    /// Gives a permission to a role. It replaces the role's permission for the same keys.
    GrantPermission {
        /// The role's name.
        role: String,
        /// The permission.
        permission: Permission,
    },
    /// Takes the permission for these keys from a role.
    RevokePermission {
        /// The role's name.
        role: String,
        /// The keys of the permission.
        keys: Keys,
    },
}

/// A permission of a role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Permission {
    /// The keys.
    #[serde(flatten)]
    pub keys: Keys,
    /// Whether the role may read them.
    pub read: bool,
    /// Whether the role may write them.
    pub write: bool,
}

/// One key, or a range from `key` up to but not including `end`. The end `"\0"` means all keys from `key` on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Keys {
    /// The key, or the first key of the range.
    pub key: String,
    /// The end of the range; empty for a single key.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub end: String,
}

/// A read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Range {
    /// The keys to read.
    #[serde(flatten)]
    pub keys: Keys,
    /// The revision to read at; 0 for the current one.
    #[serde(default)]
    pub revision: i64,
    /// The most keys to return; 0 for no limit.
    #[serde(default)]
    pub limit: i64,
    /// Whether the member may answer from its own, possibly old, state.
    #[serde(default)]
    pub serializable: bool,
}

/// A write of one key.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    pub key: String,
    /// Its value.
    pub value: String,
    /// Its lease, or 0.
    #[serde(default)]
    pub lease: i64,
    /// Whether the response should contain the previous pair.
    #[serde(default)]
    pub previous: bool,
}

/// A deletion of some keys.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Delete {
    /// The keys to delete.
    #[serde(flatten)]
    pub keys: Keys,
    /// Whether the response should contain the previous pairs.
    #[serde(default)]
    pub previous: bool,
}

/// A transaction: conditions, and two lists of requests, of which one is executed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Txn {
    /// The conditions.
    pub compares: Vec<Compare>,
    /// The requests to execute if all conditions hold.
    pub then: Vec<Request>,
    /// The requests to execute otherwise.
    pub otherwise: Vec<Request>,
}

/// One request of a transaction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// A read.
    Range(Range),
    /// A write.
    Put(Put),
    /// A deletion of some keys.
    Delete(Delete),
}

/// A condition on a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Compare {
    /// The key.
    pub key: String,
    /// The relation of the key's field to the operand.
    pub relation: Relation,
    /// The field to compare, and the value to compare it with.
    pub operand: Operand,
}

/// The relation of a key's field to the operand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// The field is equal.
    Equal,
    /// The field is not equal.
    NotEqual,
    /// The field is greater.
    Greater,
    /// The field is less.
    Less,
}

/// A field of a key, and the value to compare it with.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Operand {
    /// The value; the condition never holds if the key does not exist.
    Value(String),
    /// The revision of the last change; 0 if the key does not exist.
    Modified(i64),
    /// The revision of the creation; 0 if the key does not exist.
    Created(i64),
    /// The number of puts since the creation; 0 if the key does not exist.
    Version(i64),
    /// The lease; 0 if there is none.
    Lease(i64),
}

/// A response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// The revision in the header: of the write, or the current one at a read.
    pub revision: i64,
    /// The part that depends on the kind of request.
    pub body: Body,
}

/// The part of a response that depends on the kind of request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Body {
    /// The response to a read.
    Range {
        /// The pairs, in key order.
        pairs: Vec<Pair>,
        /// The number of keys in the range, regardless of the limit.
        count: i64,
        /// Whether there are more keys than the limit allowed.
        more: bool,
    },
    /// The response to a put.
    Put {
        /// The previous pair, if it was requested and existed.
        previous: Option<Pair>,
    },
    /// The response to a deletion.
    Delete {
        /// The number of deleted keys.
        deleted: i64,
        /// The previous pairs, if they were requested.
        previous: Vec<Pair>,
    },
    /// The response to a transaction.
    Txn {
        /// Whether all conditions held.
        succeeded: bool,
        /// One for each executed request.
        answers: Vec<Body>,
    },
    /// The response to a compaction, to the revocation of a lease, or to a change of users or roles.
    Nothing,
    /// The response to a login: the token.
    Token(String),
    /// The response to any other lease request.
    Lease {
        /// The lease ID.
        id: i64,
        /// Seconds: the granted time, or the remaining time if that was the question. 0 or less if the lease does not
        /// exist.
        ttl: i64,
    },
}

/// A key as it is at one revision.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    /// The key.
    pub key: String,
    /// Its value.
    pub value: String,
    /// The revision of its creation.
    pub created: i64,
    /// The revision of its last change.
    pub modified: i64,
    /// The number of puts since its creation.
    pub version: i64,
    /// Its lease, or 0.
    #[serde(default)]
    pub lease: i64,
}

/// One watcher, across all its reconnections.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Watch {
    /// The number of the client.
    pub client: u32,
    /// The watched keys.
    pub keys: Keys,
    /// The first revision whose events the watcher requested; 0 for new events only.
    pub start: i64,
    /// Whether events should contain the previous pairs.
    pub previous: bool,
    /// Whether the watcher requested progress notifications.
    pub progress: bool,
    /// Whether this is an observer: it watches all keys, and the checkers learn from it which changes there were.
    #[serde(default)]
    pub observer: bool,
    /// The only member that the watcher uses, if it does not change between members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<usize>,
    /// All notices, in order of arrival.
    pub seen: Vec<Seen>,
}

/// A notice to a watcher, with its time and origin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Seen {
    /// When it arrived.
    pub at: Nanos,
    /// The member that sent it.
    pub member: usize,
    /// The revision in the header; 0 if there was no header.
    pub revision: i64,
    /// The content.
    pub what: Notice,
}

/// The content of a notice to a watcher.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Notice {
    /// The watcher was created, or created again after a lost connection.
    Created {
        /// The start revision of the request.
        start: i64,
    },
    /// The events of one response.
    Events(Vec<Event>),
    /// A progress notification: all events up to the header's revision were sent.
    Progress,
    /// The server cancelled the watcher.
    Cancelled {
        /// The reason from the server.
        reason: String,
        /// If the start revision was compacted, the compacted revision, from which a watch can still start;
        /// otherwise 0.
        compacted: i64,
    },
    /// The connection was lost.
    Lost(String),
}

/// One change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Whether the key was deleted.
    pub deleted: bool,
    /// The key after the change; for a deletion, only the key and `modified` are set.
    pub pair: Pair,
    /// The previous pair, if it was requested and existed.
    pub previous: Option<Pair>,
}

/// A fault that the nemesis injected.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// The kind, such as `kill` or `partition-halves`.
    pub kind: String,
    /// The affected members and the details, for people.
    pub what: String,
    /// When it began.
    pub began: Nanos,
    /// When it was over, which may be after the clients stopped.
    pub ended: Nanos,
}

/// A compaction that the nemesis requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compaction {
    /// When it was requested: it may be executed at any time from then on.
    pub asked: Nanos,
    /// The revision up to which history is removed.
    pub revision: i64,
}

/// A period in which the monotonic clocks of some members jumped forward, once or in many steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leap {
    /// No clock had jumped before this time.
    pub began: Nanos,
    /// No clock jumped after this time.
    pub ended: Nanos,
    /// The most by which a timeout can have ended early, even if several members measured it one after the other.
    pub most: Nanos,
}

/// The state of a member at the end of the run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct End {
    /// The number of the member.
    pub member: usize,
    /// The revision of the hash, the same for all members.
    pub revision: i64,
    /// The result of `HashKV` at this revision.
    pub hash: u32,
    /// The compacted revision that the member reports.
    pub compacted: i64,
    /// The users and roles of the member. Older histories do not have them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessEnd>,
}

/// The users and roles of a member at the end of the run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessEnd {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision: each change of users and roles increases it.
    pub revision: u64,
    /// The roles of each user.
    pub users: BTreeMap<String, Vec<String>>,
    /// The permissions of each role, ordered by their keys.
    pub roles: BTreeMap<String, Vec<Permission>>,
}
