//! Elections between clients: the service `v3electionpb.Election`.
//!
//! Each candidate has a key under the name of the election. The candidate with the
//! oldest key is the leader ([`wait_queue`]), and proclaims the value of its key. A
//! [`LeaderKey`] identifies a candidate by the name of the election, the key, and
//! the revision that created the key.

use std::collections::VecDeque;

use base::error::Unavailable;
use bytes::Bytes;
use futures::Stream;
use node::{Failure, LockOrElectionError, Node};
use prost::Message;
use proto::command::command::Op;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use state::KeyRange;
use tonic::Status;
use tracing::debug;

use super::wait_queue::{self, DeleteOnDrop, Keys};
use crate::api::call::interceptor::{Answer, Call};
use crate::api::wire::body::{Pieces, stream};
use crate::api::wire::message::decode;
use crate::api::wire::message::framed;

/// Adds a candidate, and waits until it is elected.
pub async fn campaign(node: Node, request: CampaignRequest) -> Result<CampaignResponse, Failure> {
    let CampaignRequest { name, lease, value } = request;
    let lease = wait_queue::lease(&node, lease).await?;
    let keys = Keys::of(&name);
    let key = keys.of_lease(lease);
    let answer = wait_queue::transact(
        &node,
        wait_queue::transaction(
            wait_queue::created(key.clone(), 0),
            vec![wait_queue::put(key.clone(), value.clone(), lease)],
            vec![Request::RequestRange(wait_queue::get(key.clone()))],
        ),
    )
    .await?;
    let before = wait_queue::first_key(&answer, 0);
    let created = match before {
        Some(before) => before.create_revision,
        None => answer.header.unwrap_or_default().revision,
    };
    let resignation = || wait_queue::deletion(key.clone(), created);
    if before.is_some_and(|before| before.value != value) {
        match set_value(&node, key.clone(), created, value, lease).await {
            Ok(_header) => {}
            // The key was deleted meanwhile. If there is a new key with this name, it must not be deleted here.
            Err(failure @ Failure::LockOrElection(_)) => return Err(failure),
            Err(failure) => {
                DeleteOnDrop::new(&node, Op::Txn(resignation())).delete().await;
                return Err(failure);
            }
        }
    }
    let key_guard = DeleteOnDrop::new(&node, Op::Txn(resignation()));
    match wait_queue::wait(&node, &keys, created).await {
        Ok(()) => key_guard.keep(),
        Err(failure @ Failure::Unavailable(Unavailable::Stopped)) => {
            key_guard.delete().await;
            return Err(failure);
        }
        Err(failure) => {
            // As in etcd, the candidate keeps its key after such an error. Only the client can resign.
            key_guard.keep();
            return Err(failure);
        }
    }
    let leader = LeaderKey { name, key, rev: created, lease };
    // The header is from the first transaction of this call, not from the moment of the election.
    Ok(CampaignResponse { header: answer.header, leader: Some(leader) })
}

/// Changes the value that the leader proclaims.
pub async fn proclaim(node: Node, request: ProclaimRequest) -> Result<ProclaimResponse, Failure> {
    let leader = request.leader.ok_or(LockOrElectionError::NoLeaderKey)?;
    let lease = wait_queue::lease(&node, leader.lease).await?;
    let header = set_value(&node, leader.key, leader.rev, request.value, lease).await?;
    Ok(ProclaimResponse { header })
}

async fn set_value(
    node: &Node,
    key: Bytes,
    created: i64,
    value: Bytes,
    lease: i64,
) -> Result<Option<pb::ResponseHeader>, Failure> {
    let put = wait_queue::put(key.clone(), value, lease);
    let answer = wait_queue::transact(
        node,
        wait_queue::transaction(wait_queue::created(key, created), vec![put], Vec::new()),
    )
    .await?;
    match answer.succeeded {
        true => Ok(answer.header),
        false => Err(LockOrElectionError::NotLeader.into()),
    }
}

/// Ends a candidacy, before or after it was elected. Does nothing if the key no longer exists.
pub async fn resign(node: Node, request: ResignRequest) -> Result<ResignResponse, Failure> {
    let leader = request.leader.ok_or(LockOrElectionError::NoLeaderKey)?;
    // etcd creates a lease if the request has none, although resigning does not need it.
    wait_queue::lease(&node, leader.lease).await?;
    let answer = wait_queue::transact(&node, wait_queue::deletion(leader.key, leader.rev)).await?;
    Ok(ResignResponse { header: answer.header })
}

/// Returns the key of the current leader.
pub async fn leader(node: Node, request: LeaderRequest) -> Result<LeaderResponse, Failure> {
    let (header, leader) = wait_queue::read_first(&node, Keys::of(&request.name).oldest()).await?;
    let kv = leader.ok_or(LockOrElectionError::NoLeader)?;
    Ok(LeaderResponse { header: Some(header), kv: Some(kv) })
}

/// Streams the key of the current leader, each new value that it proclaims, and each new leader.
pub fn observe(call: &Call<'_>, message: Bytes) -> Answer {
    let request: LeaderRequest = decode(message)?;
    let checked = call.check_stream()?;
    let observer = Observer {
        node: checked.node().clone(),
        keys: Keys::of(&request.name),
        step: Step::FindLeader,
        responses: VecDeque::new(),
    };
    Ok(stream(checked.over(Pieces::new(answers(observer)))))
}

fn answers(observer: Observer) -> impl Stream<Item = Result<Bytes, Status>> {
    futures::stream::unfold(observer, |mut observer| async move {
        let answer = observer.next().await?;
        // The body books the message.
        let _memory = observer.node.connection().take_for_response(answer.encoded_len()).await;
        Some((Ok(framed(&answer)), observer))
    })
}

/// Follows an election for one client.
struct Observer {
    node: Node,
    keys: Keys,
    step: Step,
    /// Responses that the client has not received yet, in order. One watch response bounds their number.
    responses: VecDeque<LeaderResponse>,
}

/// The next step of an observer.
enum Step {
    /// Find the current leader.
    FindLeader,
    /// Read the next events of the leader's key.
    WatchLeader(watch::Stream),
}

impl Observer {
    /// Returns the next response. `None`: an error ended the observation. As in etcd, the client does not get this
    /// error.
    async fn next(&mut self) -> Option<LeaderResponse> {
        loop {
            if let Some(response) = self.responses.pop_front() {
                return Some(response);
            }
            let done = match &mut self.step {
                Step::FindLeader => self.find_leader().await,
                Step::WatchLeader(stream) => {
                    let events = wait_queue::next_events(self.node.connection(), stream).await.and_then(read);
                    events.map(|events| self.add_events(events))
                }
            };
            if let Err(failure) = done {
                debug!(%failure, "stopped observing an election");
                return None;
            }
        }
    }

    /// Finds the current leader, or waits until there is one.
    async fn find_leader(&mut self) -> Result<(), Failure> {
        let (header, elected) = wait_queue::read_first(&self.node, self.keys.oldest()).await?;
        let (revision, elected) = match elected {
            Some(elected) => (header.revision, elected),
            None => {
                let mut stream = wait_queue::watch(&self.node, self.keys.range(), header.revision, false);
                let put = loop {
                    let events = read(wait_queue::next_events(self.node.connection(), &mut stream).await?)?;
                    if let Some(put) = events.into_iter().find(|event| event.r#type() == EventType::Put) {
                        break put.kv.unwrap_or_default();
                    }
                };
                (put.mod_revision, put)
            }
        };
        let key = KeyRange::Single(elected.key.clone());
        self.add_response(revision, elected);
        self.step = Step::WatchLeader(wait_queue::watch(&self.node, key, revision + 1, false));
        Ok(())
    }

    fn add_events(&mut self, events: Vec<Event>) {
        for event in events {
            if event.r#type() == EventType::Delete {
                self.step = Step::FindLeader;
                return;
            }
            let elected = event.kv.unwrap_or_default();
            self.add_response(elected.mod_revision, elected);
        }
    }

    fn add_response(&mut self, revision: i64, elected: KeyValue) {
        let header = Some(self.node.header(revision));
        self.responses.push_back(LeaderResponse { header, kv: Some(elected) });
    }
}

fn read(events: Bytes) -> Result<Vec<Event>, Failure> {
    // Encoded elements of the field `events` are also a valid `WatchResponse` with only this field.
    Ok(decode::<pb::WatchResponse>(events)?.events)
}
