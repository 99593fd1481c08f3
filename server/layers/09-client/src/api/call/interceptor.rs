//! The steps that all calls share: checks before the call, and metrics.
//!
//! [`Call`] checks the same conditions as etcd, in the same order: capability
//! (always true in this version), learner, the client's version, the leader. After the check for a learner, a fenced
//! member refuses the call.

use std::sync::LazyLock;
use std::time::Instant;

use base::error::Unavailable;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::OptionFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use node::{Failure, Invalid, Node};
use observe::metrics::METRICS;
use observe::metrics::grpc::Method as Series;
use parking_lot::RwLock;
use prometheus::IntCounter;
use prost::Message;
use state::Refusal;
use tokio::time::sleep_until;
use tonic::Code;
use tracing::warn;

use super::method::Method;
use super::method::OnLearner;
use super::slow::{Sending, Times};
use crate::api::wire::body::{Body, Monitored, reply, reply_with};
use crate::api::wire::message::decode;
use crate::api::wire::message::framed;

/// How many client versions have their own counter. There must be a limit, because clients can send any text.
const CLIENT_VERSIONS_MAX: usize = 32;

const CLIENT_VERSION: HeaderName = HeaderName::from_static("client-api-version");
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// A call without its request message.
pub struct Call<'a> {
    node: &'a Node,
    method: Method,
    headers: &'a HeaderMap,
    deadline: Deadline,
}

/// The time until which the client waits. `None`: without a limit.
pub type Deadline = Option<tokio::time::Instant>;

impl<'a> Call<'a> {
    /// A call of this method with these headers.
    pub fn new(node: &'a Node, method: Method, headers: &'a HeaderMap, deadline: Deadline) -> Self {
        Self { node, method, headers, deadline }
    }

    /// The called method.
    pub fn method(&self) -> Method {
        self.method
    }

    /// Checks whether a unary call may run. Handlers reach the member only through the returned value.
    ///
    /// # Errors
    /// The reason why it is refused.
    pub fn check(&self) -> Result<Checked<'a>, Failure> {
        self.check_read(false)
    }

    /// Like [`Self::check`], for a read. A learner may answer a serializable read.
    ///
    /// # Errors
    /// The reason why it is refused.
    pub fn check_read(&self, serializable: bool) -> Result<Checked<'a>, Failure> {
        self.run_checks(serializable, &UNARY)?;
        Ok(Checked { node: self.node })
    }

    /// Checks whether a stream may begin. Handlers reach the member only through the returned value.
    ///
    /// # Errors
    /// The reason why it is refused.
    pub fn check_stream(&self) -> Result<CheckedStream, Failure> {
        let wants_leader = self.run_checks(false, &STREAM)?;
        Ok(CheckedStream {
            node: self.node.clone(),
            method: self.method,
            wants_leader,
            deadline: self.deadline,
        })
    }

    /// Runs the checks. Returns whether the client asked to be told when the leader is lost (`hasleader`).
    fn run_checks(&self, serializable: bool, requests: &Requests) -> Result<bool, Failure> {
        let status = self.node.status();
        let served = match self.method.on_learner() {
            OnLearner::Refused => false,
            OnLearner::Serializable => serializable,
            OnLearner::Served => true,
        };
        if status.is_learner && !served && !self.node.settings().serves_as_learner {
            return Err(Invalid::Learner.into());
        }
        // Only its own report tells the doctor that a member is fenced for its history, and is not damaged.
        let tells_cause = || self.method == Method::Sample && !self.node.raft().other_histories().is_empty();
        if status.is_fenced && !tells_cause() {
            return Err(Refusal::Corrupt.into());
        }
        requests.count(self.headers.get(CLIENT_VERSION))?;
        let wants_leader = self.headers.get(HAS_LEADER).is_some_and(|value| value == "true");
        if wants_leader && status.leader == 0 {
            return Err(Unavailable::NoLeader.into());
        }
        Ok(wants_leader)
    }

    /// Decodes the request, runs the checks and the handler, and returns the response.
    ///
    /// # Errors
    /// Those of the checks and of the handler.
    pub async fn unary<Q, A, F>(&self, message: Bytes, handle: impl FnOnce(Node, Q) -> F) -> Answer
    where
        Q: Message + Default,
        A: Message,
        F: Future<Output = Result<A, Failure>>,
    {
        let request = decode(message)?;
        let node = self.check()?.node.clone();
        node.check(self.method.needs()).await?;
        Ok(reply(framed(&handle(node, request).await?)))
    }

    /// Like [`Self::unary`], for a call that changes nothing and may have a large response. If the memory pool has no
    /// room for the response, this drops the response, waits for the memory, and runs the handler a second time.
    ///
    /// # Errors
    /// As [`Self::unary`].
    pub async fn read<Q, A, F>(&self, message: Bytes, handle: impl Fn(Node, Q) -> F) -> Answer
    where
        Q: Message + Default + Clone,
        A: Message,
        F: Future<Output = Result<A, Failure>>,
    {
        let request: Q = decode(message)?;
        let node = self.check()?.node;
        node.check(self.method.needs()).await?;
        let response = framed(&handle(node.clone(), request.clone()).await?);
        let len = response.len();
        if let Some(memory) = node.connection().take_for_response(len).now_or_never() {
            return Ok(reply_with(response, memory));
        }
        drop(response);
        let memory = node.connection().take_for_response(len).await;
        Ok(reply_with(framed(&handle(node.clone(), request).await?), memory))
    }

    /// Like [`Self::unary`], for locks and elections. In etcd, a member
    /// serves them through its own client, whose errors have no gRPC code. So most errors lose their code here
    /// ([`Failure::without_code`]).
    ///
    /// # Errors
    /// As [`Self::unary`].
    pub async fn lock_or_election<Q, A, F>(&self, message: Bytes, handle: impl FnOnce(Node, Q) -> F) -> Answer
    where
        Q: Message + Default,
        A: Message,
        F: Future<Output = Result<A, Failure>>,
    {
        let request = decode(message)?;
        let handled = handle(self.check()?.node.clone(), request).await;
        Ok(reply(framed(&handled.map_err(Failure::without_code)?)))
    }
}

/// Counts and logs a stream that ends because of an invalid request. A truncated one only means that the client has
/// disconnected. Stalled ones have their own counter.
pub fn failed_to_receive(api: &str, invalid: &Invalid) {
    if !matches!(invalid, Invalid::Truncated | Invalid::NotSent) {
        METRICS.network.stream_failures.with_label_values(&["receive", api]).inc();
        warn!(api, error = ?invalid, "failed to receive a request from gRPC stream");
    }
}

/// The result of a call.
pub type Answer = Result<Response<Body>, Failure>;

/// A unary call that passed the checks.
pub struct Checked<'a> {
    /// The called member.
    pub node: &'a Node,
}

/// A stream that passed the checks and has no body yet.
pub struct CheckedStream {
    node: Node,
    method: Method,
    wants_leader: bool,
    deadline: Deadline,
}

impl CheckedStream {
    /// The called member.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Wraps the body of the stream, to count its metrics. The stream ends with an error at the client's deadline, or
    /// when the member's end signal fires (`Node::end_signal`).
    pub fn over<B>(self, body: B) -> Monitored<B> {
        let end_signal = self.node.end_signal(self.wants_leader);
        let end_signal = Box::pin(async move {
            tokio::select! {
                reason = end_signal.wait() => Failure::from(reason).into(),
                Some(()) = OptionFuture::from(self.deadline.map(sleep_until)) => Failure::DeadlineExceeded.into(),
            }
        });
        Monitored::new(body, self.method.series(), end_signal)
    }
}

/// Counts the status and the duration of a call, and logs slow calls. A call without a result counts as cancelled.
pub struct CallMetrics<'a> {
    node: &'a Node,
    series: Option<&'static Series>,
    times: Times,
    ended: bool,
}

impl<'a> CallMetrics<'a> {
    /// Counts the beginning of a call.
    pub fn new(node: &'a Node, method: Method) -> Self {
        let series = method.series();
        if let Some(series) = series {
            series.started.inc();
        }
        Self { node, series, times: Times::begin(method), ended: false }
    }

    /// When the call began.
    pub fn started(&self) -> Instant {
        self.times.started
    }

    /// Calls `poll`, which polls the handler, and measures the stages of the call.
    pub fn during<T>(&mut self, poll: impl FnOnce() -> T) -> T {
        self.times.stages.during(poll)
    }

    /// The handler returned a response. For a stream this is only the beginning: [`Monitored`] counts its end.
    pub fn answered(mut self, body: &mut Body) {
        if self.times.method.is_stream() {
            self.ended = true;
        } else if body.is_long() {
            let now = self.count(Code::Ok);
            body.keep(Sending::begin(self.node.clone(), self.times, now));
        } else {
            self.end(Code::Ok);
        }
    }

    /// The handler returned an error.
    pub fn failed(mut self, code: Code) {
        self.end(code);
    }

    fn end(&mut self, code: Code) {
        let now = self.count(code);
        self.times.log_if_slow(self.node, code, now);
    }

    /// Counts the result of the handler. Returns the current time.
    fn count(&mut self, code: Code) -> Instant {
        self.ended = true;
        let now = Instant::now();
        if let Some(series) = self.series {
            // An error also counts as a sent message.
            if !self.times.method.is_stream() {
                series.sent.inc();
            }
            series.handled(code);
            series.observe_seconds((now - self.times.started).as_secs_f64());
        }
        now
    }
}

impl Drop for CallMetrics<'_> {
    fn drop(&mut self) {
        if !self.ended {
            self.end(Code::Cancelled);
        }
    }
}

/// Counts requests by the version of the client, separately for unary calls and streams.
struct Requests {
    kind: &'static str,
    unknown: IntCounter,
    versions: RwLock<Vec<(HeaderValue, IntCounter)>>,
}

static UNARY: LazyLock<Requests> = LazyLock::new(|| Requests::new("unary"));
static STREAM: LazyLock<Requests> = LazyLock::new(|| Requests::new("stream"));

impl Requests {
    fn new(kind: &'static str) -> Self {
        let unknown = METRICS.server.client_requests.with_label_values(&[kind, "unknown"]);
        Self { kind, unknown, versions: RwLock::new(Vec::new()) }
    }

    fn count(&self, version: Option<&HeaderValue>) -> Result<(), Invalid> {
        let Some(version) = version else {
            self.unknown.inc();
            return Ok(());
        };
        let known = self.versions.read();
        if let Some((_, counter)) = known.iter().find(|(known, _)| known == version) {
            counter.inc();
            return Ok(());
        }
        let full = known.len() >= CLIENT_VERSIONS_MAX;
        drop(known);
        let text = std::str::from_utf8(version.as_bytes()).map_err(|_| Invalid::ClientApiVersion)?;
        if full {
            self.unknown.inc();
            return Ok(());
        }
        let counter = METRICS.server.client_requests.with_label_values(&[self.kind, text]);
        counter.inc();
        let mut versions = self.versions.write();
        if !versions.iter().any(|(known, _)| known == version) {
            versions.push((version.clone(), counter));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_versions_must_be_text_and_have_a_limited_number_of_counters() {
        let requests = Requests::new("unary");
        requests.count(None).expect("no version is fine");
        let binary = HeaderValue::from_bytes(&[0xff, 0xfe]).expect("allowed in a header");
        assert_eq!(requests.count(Some(&binary)), Err(Invalid::ClientApiVersion));
        for version in 0..2 * CLIENT_VERSIONS_MAX {
            let version = HeaderValue::from_str(&format!("9.{version}")).expect("text");
            requests.count(Some(&version)).expect("text is fine");
        }
        assert_eq!(requests.versions.read().len(), CLIENT_VERSIONS_MAX);
    }
}
