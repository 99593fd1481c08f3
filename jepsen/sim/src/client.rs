//! Simulated clients: their requests, and the checks of the responses.
//!
//! With each request, the client remembers the highest revision that any client
//! had seen before. A read must not return an older revision, and a write must
//! get a newer one. Revisions number all writes, and the [`Oracle`] checks the
//! content of every read. Together this shows that the cluster is linearizable.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use proto::command::command::Op;
use proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};
use proto::mvccpb::KeyValue;
use rand::rngs::StdRng;
use rand::{Rng, RngExt};
use server::base::error::Unavailable;
use server::node::mixed::adoption;
use server::node::peers::calls;
use server::node::{Applied, Encoded, Failure, Node};
use state::{KeyRange, Query, Response, mvcc::View};

use crate::members::{self, Change};
use crate::mutant::Mutant;
use crate::net::Id;
use crate::oracle::Oracle;
use crate::progress::Call;
use crate::time::Nanos;

/// The number of different keys.
const KEYS: u64 = 12;

/// The sender of the simulation's own requests.
pub const NO_CLIENT: usize = usize::MAX;

/// A request.
#[derive(Debug, Clone)]
pub enum Ask {
    /// A command, with the value that it writes, if any.
    Write(Op, Option<Bytes>),
    /// A linearizable read of all keys.
    Read,
    /// A serializable read of all keys, which may return an old state.
    ReadSerializable,
    /// A keep-alive of a lease.
    KeepAlive(i64),
    /// A request for the time to live of a lease.
    TimeToLive(i64),
    /// The leader of this term shall hand over to another member.
    Transfer { term: u64, to: Id },
    /// A change of the membership, and the time after which its client gives up.
    Change(Change, Option<Duration>),
    /// The last step of a move from etcd.
    FinishAdoption,
}

impl Ask {
    /// The kind of call, for the check of progress.
    pub fn call(&self) -> Option<Call> {
        match self {
            Self::Write(..) => Some(Call::Write),
            Self::Read => Some(Call::Read),
            Self::KeepAlive(_) => Some(Call::KeepAlive),
            Self::TimeToLive(_) => Some(Call::TimeToLive),
            Self::ReadSerializable | Self::Transfer { .. } | Self::Change(..) | Self::FinishAdoption => None,
        }
    }
}

/// The result of a request.
#[derive(Debug)]
pub enum Answer {
    /// A write was executed: its revision, and whether it changed any data.
    Written { revision: i64, changed: bool },
    /// A read: the rows and their revision.
    Rows { revision: i64, rows: Vec<KeyValue> },
    /// A keep-alive: the granted seconds, or 0 if the lease does not exist.
    Alive(i64),
    /// Another request has succeeded.
    Done,
    /// The state machine refused the command, so it changed nothing.
    Refused,
    /// The request was certainly not executed.
    NotExecuted,
    /// The request may have been executed.
    Unknown,
    /// The client has given up early.
    Abandoned,
}

impl Answer {
    /// Whether the cluster could not serve the request.
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::NotExecuted | Self::Unknown)
    }
}

/// A request under way.
#[derive(Debug)]
pub struct Asked {
    /// The number of the client, or [`NO_CLIENT`].
    pub client: usize,
    /// The number of the request, for this client.
    pub number: u64,
    /// The request.
    pub ask: Ask,
    /// The member that got the request.
    pub host: Id,
    /// The highest revision that any client had seen when the request was sent.
    pub since: i64,
    /// The highest term that had a leader when the request was sent.
    pub term: u64,
    /// When the request was sent.
    pub at: Nanos,
}

/// The results of requests that the simulation has not checked yet.
pub type Answers = Arc<Mutex<Vec<(Asked, Answer)>>>;

/// Chooses a random request.
pub fn choose_request(random: &mut StdRng, oracle: &Oracle, unique: &mut u64, leases: &[i64]) -> Ask {
    *unique += 1;
    let value = Bytes::from(format!("v{unique}"));
    let key = key(random);
    match random.random_range(0..100) {
        0..25 => Ask::Read,
        25..32 => Ask::ReadSerializable,
        32..60 => {
            let lease = leases.get(random.random_range(0..4)).copied().unwrap_or(0);
            // Some values are long, so that files of the log fill up.
            let mut bytes = value.to_vec();
            if random.random_bool(0.1) {
                bytes.resize(random.random_range(1_000..6_000), b'.');
            }
            let value = Bytes::from(bytes);
            let put = pb::PutRequest { key, value: value.clone(), lease, ..Default::default() };
            Ask::Write(Op::Put(put), Some(value))
        }
        60..80 => txn(random, oracle, key, value),
        80..86 => Ask::Write(Op::DeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }), None),
        86..88 => {
            let all = pb::DeleteRangeRequest { key: "k0".into(), range_end: "k5".into(), prev_kv: false };
            Ask::Write(Op::DeleteRange(all), None)
        }
        88..90 => {
            let revision = oracle.highest_seen() - random.random_range(0..60);
            Ask::Write(
                Op::Compaction(pb::CompactionRequest { revision: revision.max(1), physical: false }),
                None,
            )
        }
        90..93 => {
            let id = random.random_range(1..1_000_000);
            Ask::Write(Op::LeaseGrant(pb::LeaseGrantRequest { id, ttl: random.random_range(2..12) }), None)
        }
        93..94 if !leases.is_empty() => {
            let id = leases[random.random_range(0..leases.len())];
            Ask::Write(Op::LeaseRevoke(pb::LeaseRevokeRequest { id }), None)
        }
        _ if !leases.is_empty() => Ask::KeepAlive(leases[random.random_range(0..leases.len())]),
        _ => Ask::Read,
    }
}

/// A request of this kind.
pub fn request(call: Call, unique: &mut u64, lease: i64) -> Ask {
    match call {
        Call::Write => {
            *unique += 1;
            let value = Bytes::from(format!("v{unique}"));
            let put = pb::PutRequest { key: "k0".into(), value: value.clone(), ..Default::default() };
            Ask::Write(Op::Put(put), Some(value))
        }
        Call::Read => Ask::Read,
        Call::KeepAlive => Ask::KeepAlive(lease),
        Call::TimeToLive => Ask::TimeToLive(lease),
    }
}

fn key(random: &mut impl Rng) -> Bytes {
    format!("k{:x}", random.random_range(0..KEYS)).into()
}

/// All keys.
pub fn all_keys() -> KeyRange {
    KeyRange::parse("k".into(), "l".into())
}

/// A compare-and-set of one key, sometimes together with a deletion of another key.
fn txn(random: &mut StdRng, oracle: &Oracle, key: Bytes, value: Bytes) -> Ask {
    let known = oracle.model.at(&KeyRange::Single(key.clone()), oracle.highest_seen());
    let revision = known.first().map_or(0, |kv| kv.mod_revision);
    let compare = pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let operation = |request| pb::RequestOp { request: Some(request) };
    let put = pb::PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
    let mut success = vec![operation(Request::RequestPut(put))];
    if random.random_bool(0.4) {
        let other = self::key(random);
        if other != key {
            let delete = pb::DeleteRangeRequest { key: other, ..Default::default() };
            success.push(operation(Request::RequestDeleteRange(delete)));
        }
    }
    let range = pb::RangeRequest { key, ..Default::default() };
    let failure = vec![operation(Request::RequestRange(range))];
    Ask::Write(Op::Txn(pb::TxnRequest { compare: vec![compare], success, failure }), Some(value))
}

/// Sends a request to a member, and adds the result to `answers`.
pub async fn ask(node: Node, asked: Asked, answers: Answers, mutant: Option<Mutant>) {
    let answer = match &asked.ask {
        Ask::Read if mutant == Some(Mutant::ReadWithoutIndex) => rows(&node.serializable_view()),
        Ask::Write(op, _) => match propose(&node, op, mutant).await {
            Ok(applied) => {
                let changed = match &applied.response {
                    Response::Txn(txn) => txn.succeeded,
                    Response::DeleteRange(deleted) => deleted.deleted > 0,
                    Response::Put(_) => true,
                    _ => false,
                };
                Answer::Written { revision: applied.revision, changed }
            }
            Err(Failure::Refusal(_)) => Answer::Refused,
            Err(Failure::Unavailable(
                Unavailable::NoLeader | Unavailable::NotLeader { .. } | Unavailable::TooManyRequests,
            )) => Answer::NotExecuted,
            Err(_) => Answer::Unknown,
        },
        Ask::Read => match node.linearizable_view().await {
            Ok(view) => rows(&view),
            Err(_) => Answer::NotExecuted,
        },
        Ask::ReadSerializable => rows(&node.serializable_view()),
        Ask::KeepAlive(id) => {
            match calls::lease_keep_alive(&node, pb::LeaseKeepAliveRequest { id: *id }).await {
                Ok(alive) => Answer::Alive(alive.ttl),
                Err(_) => Answer::NotExecuted,
            }
        }
        Ask::TimeToLive(id) => {
            done(calls::lease_time_to_live(&node, &pb::LeaseTimeToLiveRequest { id: *id, keys: false }).await)
        }
        Ask::Transfer { to, .. } => done(node.raft().transfer_leader(*to).await),
        Ask::Change(change, patience) => members::ask(&node, change.clone(), *patience).await,
        Ask::FinishAdoption => done(adoption::finish(node, Default::default()).await),
    };
    answers.lock().push((asked, answer));
}

fn done<T, E>(result: Result<T, E>) -> Answer {
    if result.is_ok() { Answer::Done } else { Answer::Unknown }
}

async fn propose(node: &Node, op: &Op, mutant: Option<Mutant>) -> Result<Applied, Failure> {
    match node.propose(Encoded::new(op.clone())).await {
        Err(Failure::Unavailable(_)) if mutant == Some(Mutant::RetriedBlindly) => {
            node.propose(Encoded::new(op.clone())).await
        }
        answer => answer,
    }
}

/// All rows of a view.
pub fn rows(view: &View) -> Answer {
    let Ok(Ok(mut found)) = view.range(&Query::all(all_keys())) else { return Answer::NotExecuted };
    let mut rows = Vec::new();
    while let Ok(Some(chunk)) = found.next_chunk(usize::MAX) {
        rows.extend(chunk.into_iter().filter_map(|row| KeyValue::decode(row).ok()));
    }
    Answer::Rows { revision: view.revision(), rows }
}

/// Checks that a deposed leader confirms no read. Such a read is stale as soon as the new leader writes.
pub fn check_leader(oracle: &mut Oracle, asked: &Asked, answer: &Answer, (term, leads): (u64, bool)) {
    if leads && term < asked.term && matches!((&asked.ask, answer), (Ask::Read, Answer::Rows { .. })) {
        oracle.violated(format!(
            "m{} confirmed a read as the leader of term {term}, but term {} had a leader before the read",
            asked.host, asked.term
        ));
    }
}

/// Checks the result of a request.
pub fn check(oracle: &mut Oracle, asked: &Asked, answer: &Answer) {
    let Asked { client, host, since, .. } = asked;
    match answer {
        Answer::Written { revision, changed } => {
            oracle.trace((client, host, "written", revision));
            if *revision < *since || (*changed && *revision == *since) {
                oracle.violated(format!(
                    "client {client} wrote revision {revision} at m{host}, but {since} was known before the write"
                ));
            }
            if let Ask::Write(_, Some(value)) = &asked.ask
                && *changed
                && !oracle.has_value(value)
            {
                oracle.violated(format!("client {client} got a response for a write that is in no log"));
            }
            if let Ask::Write(Op::LeaseGrant(grant), _) = &asked.ask {
                oracle.lease_kept_alive(grant.id, asked.at, grant.ttl);
            }
            oracle.client_saw(*revision);
        }
        Answer::Rows { revision, rows } => {
            oracle.trace((client, host, "read", revision));
            oracle.read(&format!("client {client} at m{host}"), &all_keys(), *revision, rows);
            if matches!(asked.ask, Ask::Read) {
                if revision < since {
                    oracle.violated(format!(
                        "client {client} read revision {revision} at m{host}, but {since} was known before the read"
                    ));
                }
                oracle.client_saw(*revision);
            }
        }
        Answer::Alive(ttl) => {
            if let Ask::KeepAlive(id) = asked.ask
                && *ttl > 0
            {
                oracle.lease_kept_alive(id, asked.at, *ttl);
            }
        }
        Answer::Done => {
            if let Ask::Transfer { term, to } = asked.ask
                && !oracle.has_led_after(to, term)
            {
                oracle
                    .violated(format!("m{host} reports that it has handed over to m{to}, which has not led"));
            }
        }
        Answer::Refused | Answer::NotExecuted | Answer::Unknown | Answer::Abandoned => {}
    }
}
