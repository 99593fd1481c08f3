//! The paths of the peer port that etcd's members use.
//!
//! `/members/hashkv` is not among them. So etcd cannot raise the alarm CORRUPT for this member.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use config::help::QUORATE_VERSION;
use futures::{Stream, StreamExt};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::body::Incoming;
use net::dial::connection_errors::OTHER_CLUSTER;
use net::http::{plain_error, respond};
use observe::repeats::Repeats;
use prost::Message as _;
use proto::raftpb::Message;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tracing::warn;

use super::client::{TO, header, read};
use super::services;
use crate::etcd::{Etcd, Release};
use crate::transport::http::{CLUSTER_ID, PROGRAM};

impl Etcd {
    /// True if a path belongs to etcd's protocol.
    pub fn serves(path: &str) -> bool {
        matches!(path, "/version" | "/raft" | "/raft/snapshot")
            || path.starts_with("/raft/stream/")
            || services::serves(path)
    }

    /// Answers a request for such a path. `call` executes the requests that need more than consensus.
    pub async fn respond<F>(
        self: Arc<Self>,
        request: Request<Incoming>,
        call: impl FnOnce(proto::peer::Method, Bytes) -> F,
    ) -> Response<Body>
    where
        F: Future<Output = Result<Bytes, Status>>,
    {
        static LOGGED: Repeats = Repeats::every(Duration::from_secs(10));
        if request.uri().path() == "/version" {
            return self.version();
        }
        if services::serves(request.uri().path()) {
            let answer = timeout(self.peers.timeouts().request(), services::serve_call(request, call)).await;
            let answer = answer.context("request timed out").flatten();
            return answer
                .unwrap_or_else(|error| plain_error(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()))
                .map(Body::new);
        }
        let answered = match self.check_caller(request.headers()) {
            Ok(release) => {
                self.route(request, release).await.map_err(|error| (StatusCode::BAD_REQUEST, error))
            }
            Err(error) => Err((StatusCode::PRECONDITION_FAILED, error)),
        };
        let mut response = answered.unwrap_or_else(|(status, error)| {
            let error = format!("{error:#}");
            if LOGGED.allow(status.as_str()) {
                warn!(error, "refused a request on the peer port");
            }
            plain_error(status, &error).map(Body::new)
        });
        response.headers_mut().extend(self.client.headers.clone());
        response
    }

    /// The leader takes the lowest release as the cluster's version. So this member repeats the lowest one of the others.
    fn version(&self) -> Response<Body> {
        let Some(release) = self.release() else {
            return plain_error(StatusCode::SERVICE_UNAVAILABLE, "the member is starting").map(Body::new);
        };
        let cluster = self.settings.reader.cluster_version().unwrap_or_else(|| "not_decided".to_owned());
        let body = serde_json::json!({ "etcdserver": release.to_string(), "etcdcluster": cluster });
        let mut response = respond(StatusCode::OK, "application/json", body.to_string());
        response.headers_mut().insert(PROGRAM, HeaderValue::from_static(QUORATE_VERSION));
        response.map(Body::new)
    }

    /// An unknown member passes: it may have joined while this one was down.
    fn check_caller(&self, headers: &HeaderMap) -> anyhow::Result<Option<Release>> {
        ensure!(header(headers, CLUSTER_ID) == format!("{:x}", self.cluster_id), OTHER_CLUSTER);
        let to = header(headers, TO);
        ensure!(to.is_empty() || to == format!("{:x}", self.peers.member_id()), "to field mismatch");
        Release::of_sender(headers)
    }

    async fn route(
        self: &Arc<Self>,
        request: Request<Incoming>,
        release: Option<Release>,
    ) -> anyhow::Result<Response<Body>> {
        let (head, body) = request.into_parts();
        match (head.method, &head.uri.path().split('/').skip(2).collect::<Vec<_>>()[..]) {
            (Method::GET, ["stream", stream @ ("message" | "msgapp"), from]) => {
                let from = u64::from_str_radix(from, 16)?;
                if self.settings.reader.removed(from) {
                    return Ok(plain_error(StatusCode::GONE, "removed member").map(Body::new));
                }
                let sent = self.peers.link(from).ok().map(|link| link.sent.clone());
                let count = move |frame: &Bytes| sent.iter().for_each(|sent| sent.inc_by(frame.len() as u64));
                return Ok(match *stream {
                    "message" => streaming(self.outbox.open(from).inspect(count)),
                    _ => streaming(self.outbox.open_for_appends(from).inspect(count)),
                });
            }
            // etcd uses this way while this member has no stream from it.
            (Method::POST, []) => self.receive(Message::decode(read(body).await?)?, release).await,
            (Method::POST, ["snapshot"]) => {
                self.receive_snapshot(body, release.or(self.release()).context("the member is starting")?)
                    .await?
            }
            _ => bail!("no such method or path"),
        }
        Ok(Response::builder().status(StatusCode::NO_CONTENT).body(Body::empty())?)
    }
}

fn streaming(frames: impl Stream<Item = Bytes> + Send + 'static) -> Response<Body> {
    Response::new(Body::new(StreamBody::new(frames.map(|frame| Ok::<_, Infallible>(Frame::data(frame))))))
}
