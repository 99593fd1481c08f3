//! The requests that followers send to their leader beside Raft: keep-alives, times to live, and promotions.

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use net::http::{plain_error, respond};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use proto::peer::Method;
use tonic::{Code, Status};

use super::client::read;
use crate::transport::http::listed;

pub(crate) const KEEP_ALIVE: &str = "/leases";
pub(crate) const TIME_TO_LIVE: &str = "/leases/internal";
pub(crate) const PROMOTE: &str = "/members/promote/";
pub(crate) const NO_LEASE: &str = "lease not found";

pub(crate) fn serves(path: &str) -> bool {
    [KEEP_ALIVE, TIME_TO_LIVE].contains(&path) || path.starts_with(PROMOTE)
}

/// Answers such a request. `call` executes it on this member. The follower has checked its client's rights.
pub(crate) async fn serve_call<F>(
    request: Request<Incoming>,
    call: impl FnOnce(Method, Bytes) -> F,
) -> anyhow::Result<Response<Full<Bytes>>>
where
    F: Future<Output = Result<Bytes, Status>>,
{
    let (head, body) = request.into_parts();
    anyhow::ensure!(head.method == http::Method::POST, "the method must be POST");
    let body = read(body).await?;
    let of_lease = |exists: bool, body: Vec<u8>| match exists {
        true => respond(StatusCode::OK, "application/protobuf", body),
        false => plain_error(StatusCode::NOT_FOUND, NO_LEASE),
    };
    match head.uri.path() {
        KEEP_ALIVE => {
            let response = pb::LeaseKeepAliveResponse::decode(call(Method::LeaseKeepAlive, body).await?)?;
            Ok(of_lease(response.ttl > 0, response.encode_to_vec()))
        }
        TIME_TO_LIVE => {
            let request = LeaseInternalRequest::decode(body)?.lease_time_to_live_request.unwrap_or_default();
            let mut response = pb::LeaseTimeToLiveResponse::decode(
                call(Method::LeaseTimeToLive, request.encode_to_vec().into()).await?,
            )?;
            // etcd fills this header in, and panics without one.
            response.header = Some(pb::ResponseHeader::default());
            Ok(of_lease(
                response.granted_ttl > 0,
                LeaseInternalResponse { lease_time_to_live_response: Some(response) }.encode_to_vec(),
            ))
        }
        path => {
            let request = pb::MemberPromoteRequest { id: path.trim_start_matches(PROMOTE).parse()? };
            promoted(call(Method::MemberPromote, request.encode_to_vec().into()).await)
        }
    }
}

/// etcd knows the refusals by their texts.
fn promoted(result: Result<Bytes, Status>) -> anyhow::Result<Response<Full<Bytes>>> {
    Ok(match result {
        Ok(response) => {
            let members: Vec<_> =
                pb::MemberPromoteResponse::decode(response)?.members.into_iter().map(listed).collect();
            respond(StatusCode::OK, "application/json", serde_json::to_string(&members)?)
        }
        Err(status) if status.code() == Code::NotFound => {
            plain_error(StatusCode::NOT_FOUND, "membership: ID not found")
        }
        Err(status) if status.message() == proto::refusal::NOT_LEARNER => {
            plain_error(StatusCode::PRECONDITION_FAILED, "membership: can only promote a learner member")
        }
        Err(status) if status.code() == Code::FailedPrecondition => {
            plain_error(StatusCode::PRECONDITION_FAILED, status.message())
        }
        Err(status) => return Err(status.into()),
    })
}
