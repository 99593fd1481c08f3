//! This member's requests to etcd. The callers set the time limits.

use base::error::Unavailable;
use bytes::Bytes;
use http::request::Builder;
use http::{HeaderValue, Request, Response, StatusCode};
use numbering::LogIndex;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use proto::peer::Method;
use proto::raftpb::{Entry, Kind, Message};
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::services::{KEEP_ALIVE, NO_LEASE, PROMOTE, TIME_TO_LIVE};
use crate::etcd::Etcd;
use crate::transport::http::MEMBERS;
use crate::types::Read;

/// The response to `/members/hashkv`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Hash {
    header: HashHeader,
    hash: u32,
    compact_revision: i64,
}

#[derive(Default, Deserialize)]
struct HashHeader {
    revision: i64,
}

impl Etcd {
    /// Asks the leader until it answers. Each repetition has a new id: etcd knows its round of heartbeats by this id, and
    /// would take late responses for new ones.
    pub(super) async fn ask_for_read_index(&self, leader: u64) -> Read {
        // The first answer is enough.
        let (answer, mut answers) = mpsc::channel(1);
        loop {
            let id = self.reads.lock().open(answer.clone());
            let entries = vec![Entry { data: id.to_be_bytes().to_vec().into(), ..Entry::default() }];
            if self.is_finished()
                || !self.outbox.send(Kind::ReadIndex, leader, Message { entries, ..Message::default() })
            {
                return Err(Unavailable::NoLeader);
            }
            if let Ok(Some(index)) = timeout(self.peers.timeouts().election / 2, answers.recv()).await {
                return Ok(LogIndex::new(index));
            }
        }
    }

    pub(crate) fn read_index_found(&self, response: &Message) {
        if let [entry] = &response.entries[..]
            && let Ok(id) = entry.data[..].try_into().map(u64::from_be_bytes)
        {
            self.reads.lock().answer(id, response.index);
        }
    }

    /// Answers a call with the means of etcd's peer port.
    pub(super) async fn call_port(&self, to: u64, method: Method, body: Bytes) -> Result<Bytes, Status> {
        Ok(match method {
            Method::LeaseKeepAlive => {
                let pb::LeaseKeepAliveRequest { id } = prost::Message::decode(&body[..]).map_err(failed)?;
                let unknown =
                    || pb::LeaseKeepAliveResponse { id, ..Default::default() }.encode_to_vec().into();
                self.ask_lessor(to, KEEP_ALIVE, body).await?.unwrap_or_else(unknown)
            }
            Method::LeaseTimeToLive => {
                let request = pb::LeaseTimeToLiveRequest::decode(body).map_err(failed)?;
                let body = LeaseInternalRequest { lease_time_to_live_request: Some(request) }.encode_to_vec();
                let response = self.ask_lessor(to, TIME_TO_LIVE, body.into()).await?.unwrap_or_default();
                let found =
                    LeaseInternalResponse::decode(response).map_err(failed)?.lease_time_to_live_response;
                let unknown = pb::LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() };
                found.unwrap_or(unknown).encode_to_vec().into()
            }
            Method::HashKv => {
                let request = pb::HashKvRequest::decode(body).map_err(failed)?;
                self.hash(to, request.revision).await?.encode_to_vec().into()
            }
            // The port tells only that the member runs, and its release.
            Method::Status => {
                success(self.request(to, Request::get("/version"), Bytes::new()).await?)?;
                let version = self
                    .programs
                    .lock()
                    .get(&to)
                    .and_then(Option::as_ref)
                    .map(ToString::to_string)
                    .unwrap_or_default();
                pb::StatusResponse { version, leader: self.status.status().leader, ..Default::default() }
                    .encode_to_vec()
                    .into()
            }
            _ => return Err(Status::unimplemented("etcd's peer port has no such call")),
        })
    }

    /// A member's hash of the keys up to a revision; 0 is its current one.
    ///
    /// # Errors
    /// When the member does not answer, or lacks the revision.
    pub async fn hash(&self, of: u64, revision: i64) -> Result<pb::HashKvResponse, Status> {
        let body = serde_json::json!({ "revision": revision }).to_string();
        let body = success(self.request(of, Request::get("/members/hashkv"), body.into()).await?)?;
        let Hash { header, hash, compact_revision } = serde_json::from_slice(&body).map_err(failed)?;
        let hash_revision = if revision == 0 { header.revision } else { revision };
        let header = Some(pb::ResponseHeader { revision: header.revision, ..Default::default() });
        Ok(pb::HashKvResponse { header, hash, compact_revision, hash_revision })
    }

    /// The ids of the members that another member knows, in ascending order.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn member_ids(&self, of: u64) -> Result<Vec<u64>, Status> {
        let body = success(self.request(of, Request::get(MEMBERS), Bytes::new()).await?)?;
        let members: Vec<datadir::Member> = serde_json::from_slice(&body).map_err(failed)?;
        Ok(members.iter().map(|member| member.id).collect())
    }

    /// Asks the leader to give a learner a vote, for the client with this token.
    ///
    /// # Errors
    /// The error for the client.
    pub async fn promote(&self, id: u64, token: Option<HeaderValue>) -> Result<(), Status> {
        let mut head = Request::post(format!("{PROMOTE}{id}"));
        if let Some(token) = token {
            head = head.header(http::header::AUTHORIZATION, token);
        }
        let response = self.request(self.status.status().leader, head, Bytes::new()).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Err(Status::not_found("etcdserver: member not found")),
            StatusCode::PRECONDITION_FAILED => Err(Status::new(
                Code::FailedPrecondition,
                text(&response).replace("membership:", "etcdserver:"),
            )),
            _ => success(response).map(drop),
        }
    }

    /// `None`: the lease does not exist.
    async fn ask_lessor(&self, leader: u64, path: &str, body: Bytes) -> Result<Option<Bytes>, Status> {
        let response = self.request(leader, Request::post(path), body).await?;
        let is_unknown = response.status() == StatusCode::NOT_FOUND && text(&response) == NO_LEASE;
        if is_unknown { Ok(None) } else { success(response).map(Some) }
    }

    async fn request(&self, to: u64, head: Builder, body: Bytes) -> Result<Response<Bytes>, Status> {
        self.client.call(&*self.peers.link(to)?, head, body).await.map_err(|error| failed(error.root_cause()))
    }
}

fn success(response: Response<Bytes>) -> Result<Bytes, Status> {
    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        status => Err(failed(format!("etcd answers {status}: {}", text(&response)))),
    }
}

fn text(response: &Response<Bytes>) -> String {
    format!("{:.200}", String::from_utf8_lossy(response.body()).trim())
}

fn failed(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}
