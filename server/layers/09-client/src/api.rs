//! The gRPC API for clients.
//!
//! [`Service::call`] calls the handler directly, without middleware and without a new task. Each folder uses only those
//! below it:
//!
//! ```text
//!   services/    the handlers: kv, range, watch, lease, auth, …
//!   responses/   large responses: their memory, their thread, their pieces
//!   call/        the steps that all calls share: checks, the audit log, metrics, traces
//!   wire/        messages, bodies, frames and trailers
//! ```

mod call;
mod responses;
mod services;
mod wire;

use std::borrow::Cow;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub(crate) use call::audit::Draft;
use call::interceptor::{Call, CallMetrics, Deadline};
use call::method::Method;
use call::trace;
use futures::future::Either;
use http::header::AUTHORIZATION;
use http::{Request, Response, StatusCode};
use node::admission::Connection;
use node::insight::INSIGHT;
use node::{Credentials, Failure, Invalid, Node};
use observe::spans;
use observe::stages::{self, Stage};
pub use services::watch;
use services::{
    auth, cluster, election, health, insight, keep_alive, kv, lease, lock, maintenance, quota, snapshot,
};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};
pub use wire::body::Body;
pub use wire::dialect::Dialect;
pub use wire::frames::Wire;
pub use wire::message::{Counter, Messages, PREFIX_LEN, framed, framed_len, put_prefix};
use wire::message::{GRPC_ENCODING, GZIP};
pub(crate) use wire::request_body::{BodyReader, announced_len, skip_body};
pub use wire::request_body::{BoxError, RequestBody};
pub use wire::{body, deadline};

/// How long the server waits for the request message of a refused call.
const READ_REFUSED_TIMEOUT: Duration = Duration::from_millis(100);

/// The client of a connection. The connection adds it to its requests if anything is known.
#[derive(Debug, Clone, Default)]
pub struct Client {
    /// The common name in the client's verified certificate, if it is the name of a user.
    pub common_name: Option<Arc<str>>,
    /// The address, if there is an audit log.
    pub address: Option<SocketAddr>,
    /// The address to which the client connected, if calls are traced.
    pub server: Option<SocketAddr>,
}

/// All gRPC services of a member.
#[derive(Clone)]
pub struct Service {
    node: Node,
}

impl Service {
    /// The member's fence.
    pub fn fence(&self) -> &raft::Fence {
        self.node.raft().fence()
    }

    /// The services of this member.
    pub fn new(node: Node) -> Self {
        Self { node }
    }

    /// The same services, for a new connection.
    #[must_use]
    pub fn for_connection(&self) -> Self {
        Self { node: self.node.for_connection() }
    }

    /// This connection's share of the memory and of the read threads.
    pub fn connection(&self) -> &Arc<Connection> {
        self.node.connection()
    }

    /// Whether requests are written to an audit log.
    pub fn has_audit_log(&self) -> bool {
        self.node.auth().audit.is_some()
    }

    /// Whether authentication is enabled.
    pub fn auth_enabled(&self) -> bool {
        self.node.auth_enabled()
    }

    /// The largest request message, in bytes.
    pub fn message_bytes_max(&self) -> usize {
        self.node.settings().message_bytes_max()
    }

    /// Answers one call.
    pub fn call(&self, request: Request<RequestBody>) -> impl Future<Output = Response<Body>> + Send {
        let server = request.extensions().get::<Client>().and_then(|client| client.server);
        match spans::Call::begin(request.uri().path(), request.headers(), server) {
            None => Either::Left(self.respond(request)),
            Some(call) => {
                let streams = Method::find(request.uri().path()).is_ok_and(Method::is_stream);
                Either::Right(Box::pin(trace::traced(call, streams, self.respond(request))))
            }
        }
    }

    async fn respond(&self, request: Request<RequestBody>) -> Response<Body> {
        let method = match request.method() {
            &http::Method::POST => Method::find(request.uri().path()),
            other => Err(Invalid::NotPost(other.to_string())),
        };
        let method = match method {
            Ok(method) => method,
            Err(invalid) => return Box::pin(self.refuse(request, invalid)).await,
        };
        let mut metrics = CallMetrics::new(&self.node, method);
        let deadline = match deadline::of_call(request.headers(), metrics.started().into()) {
            Ok(deadline) => deadline,
            Err(invalid) => {
                metrics.failed(Code::Internal);
                return Box::pin(self.refuse(request, invalid)).await;
            }
        };
        let mut handler = pin!(self.dispatch(method, request, deadline));
        let handled = poll_fn(|context| metrics.during(|| handler.as_mut().poll(context)));
        let handled = match deadline {
            None => handled.await,
            Some(deadline) => timeout_at(deadline, handled).await.unwrap_or(Err(Failure::DeadlineExceeded)),
        };
        match handled {
            Ok(mut response) => {
                metrics.answered(response.body_mut());
                response
            }
            Err(failure) => {
                let status = Status::from(failure);
                metrics.failed(status.code());
                body::refusal(&status)
            }
        }
    }

    /// Refuses a call for its headers, after its request message. Some clients report a broken stream if the response
    /// comes before they have sent their message.
    async fn refuse(&self, request: Request<RequestBody>, invalid: Invalid) -> Response<Body> {
        let (parts, body) = request.into_parts();
        if timeout(READ_REFUSED_TIMEOUT, self.messages(&parts, body).next()).await.is_err() {
            tracing::debug!("a refused call sent nothing");
        }
        let status = match invalid {
            Invalid::NotPost(_) => StatusCode::METHOD_NOT_ALLOWED,
            Invalid::MalformedTimeout(_) => StatusCode::BAD_REQUEST,
            _ => StatusCode::OK,
        };
        let mut response = body::refusal(&invalid.into());
        *response.status_mut() = status;
        response
    }

    fn messages(&self, parts: &http::request::Parts, body: RequestBody) -> Messages {
        // The JSON gateway has taken the memory for its messages.
        let connection = (!matches!(body, RequestBody::Converted(_))).then(|| Arc::clone(self.connection()));
        Messages::new(&parts.headers, body, self.message_bytes_max(), connection)
    }

    /// Counts a call for `etcdctl top`, unless it is of a kind that this command makes itself.
    #[cold]
    fn count_caller(&self, method: Method, parts: &http::request::Parts) {
        if !matches!(method, Method::Sample | Method::Status | Method::MemberList) {
            let user = self.node.apparent_user(&credentials(parts));
            INSIGHT.called(user.as_deref(), self.connection().address.get().map(SocketAddr::ip));
        }
    }

    async fn dispatch(
        &self,
        method: Method,
        request: Request<RequestBody>,
        deadline: Deadline,
    ) -> Result<Response<Body>, Failure> {
        let (parts, body) = request.into_parts();
        if INSIGHT.is_counting() {
            self.count_caller(method, &parts);
        }
        let is_long = method.is_stream() || matches!(method, Method::Lock | Method::Campaign);
        if is_long && !matches!(method, Method::RangeStream | Method::Snapshot) {
            self.connection().admit_endless()?;
        }
        // Authentication may be enabled during a long call.
        let identified = self.node.auth_enabled() || is_long || self.has_audit_log();
        let node = match identified {
            true => Cow::Owned(self.node.for_client(credentials(&parts))),
            false => Cow::Borrowed(&self.node),
        };
        let call = Call::new(&node, method, &parts.headers, deadline);
        let mut messages = self.messages(&parts, body);
        match method {
            Method::LeaseKeepAlive => {
                let draft = Box::pin(Draft::new(&node, method, &Bytes::new())).await;
                return keep_alive::keep_alive(&call, messages, draft);
            }
            Method::Watch => {
                let mut response = watch::watch(&call, messages)?;
                response.body_mut().book(node.connection());
                return Ok(response);
            }
            _ => {}
        }
        let missing = if method.is_stream() { Invalid::NoMessageForStream } else { Invalid::NoMessage };
        let (message, _memory) = messages.next_with_memory().await?.ok_or(missing)?;
        // These methods have one request message. The response does not wait for the end of the body.
        if let Some(series) = method.series() {
            series.received.inc();
        }
        stages::enter(Stage::Handling);
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(Failure::DeadlineExceeded);
        }
        let mut response = match self.has_audit_log() {
            true => Box::pin(audited(&node, call, message)).await?,
            false => call_handler(call, message).await?,
        };
        response.body_mut().book(node.connection());
        if parts.headers.get(GRPC_ENCODING).is_some_and(|encoding| encoding == GZIP) {
            Box::pin(body::compress(&mut response, node.connection())).await;
        }
        Ok(response)
    }
}

/// Answers a call with one request message.
async fn call_handler(call: Call<'_>, message: Bytes) -> Result<Response<Body>, Failure> {
    match call.method() {
        Method::Put => kv::put(&call, message).await,
        Method::Range => kv::range(&call, message).await,
        Method::Txn => kv::txn(&call, message).await,
        _ => Box::pin(rare(call, message)).await,
    }
}

/// Answers a call, and adds it to the audit log.
async fn audited(node: &Node, call: Call<'_>, message: Bytes) -> Result<Response<Body>, Failure> {
    let draft = Draft::new(node, call.method(), &message).await;
    let answer = call_handler(call, message).await;
    let code = answer.as_ref().err().map_or(Code::Ok, |failure| node::grpc_status::code_and_text(failure).0);
    if let Some(mut draft) = draft {
        draft.write(code);
    }
    answer
}

/// Rare calls. They have a boxed future of their own, so that the future of all other calls stays small.
async fn rare(call: Call<'_>, message: Bytes) -> Result<Response<Body>, Failure> {
    match call.method() {
        Method::DeleteRange => kv::delete_range(&call, message).await,
        Method::RangeStream => kv::range_stream(&call, message).await,
        Method::Compact => call.unary(message, kv::compact).await,

        Method::LeaseGrant => call.unary(message, lease::grant).await,
        Method::LeaseRevoke => call.unary(message, lease::revoke).await,
        Method::LeaseTimeToLive => call.read(message, lease::time_to_live).await,
        Method::LeaseLeases => call.read(message, lease::leases).await,

        Method::MemberList => call.unary(message, cluster::member_list).await,
        Method::MemberAdd => call.unary(message, cluster::member_add).await,
        Method::MemberRemove => call.unary(message, cluster::member_remove).await,
        Method::MemberUpdate => call.unary(message, cluster::member_update).await,
        Method::MemberPromote => call.unary(message, cluster::member_promote).await,

        Method::Alarm => call.unary(message, maintenance::alarm).await,
        Method::Status => call.unary(message, maintenance::status).await,
        Method::Defragment => call.unary(message, maintenance::defragment).await,
        Method::Hash => call.unary(message, maintenance::hash).await,
        Method::HashKv => call.unary(message, maintenance::hash_kv).await,
        Method::Snapshot => snapshot::send(&call, message).await,
        Method::MoveLeader => call.unary(message, maintenance::move_leader).await,
        Method::Downgrade => call.unary(message, maintenance::downgrade).await,

        Method::AuthStatus => call.unary(message, auth::status).await,
        Method::Authenticate => call.unary(message, auth::authenticate).await,
        Method::AuthEnable => call.unary(message, auth::enable).await,
        Method::AuthDisable => call.unary(message, auth::disable).await,
        Method::UserAdd => call.unary(message, auth::user_add).await,
        Method::UserGet => call.read(message, auth::user_get).await,
        Method::UserList => call.read(message, auth::user_list).await,
        Method::UserDelete => call.unary(message, auth::user_delete).await,
        Method::UserChangePassword => call.unary(message, auth::user_change_password).await,
        Method::UserGrantRole => call.unary(message, auth::user_grant_role).await,
        Method::UserRevokeRole => call.unary(message, auth::user_revoke_role).await,
        Method::RoleAdd => call.unary(message, auth::role_add).await,
        Method::RoleGet => call.read(message, auth::role_get).await,
        Method::RoleList => call.read(message, auth::role_list).await,
        Method::RoleDelete => call.unary(message, auth::role_delete).await,
        Method::RoleGrantPermission => call.unary(message, auth::role_grant_permission).await,
        Method::RoleRevokePermission => call.unary(message, auth::role_revoke_permission).await,

        Method::HealthCheck => call.unary(message, health::check).await,
        Method::HealthList => call.unary(message, health::list).await,
        Method::HealthWatch => health::watch(&call, message),

        Method::Lock => call.lock_or_election(message, lock::lock).await,
        Method::Unlock => call.lock_or_election(message, lock::unlock).await,
        Method::Campaign => call.lock_or_election(message, election::campaign).await,
        Method::Proclaim => call.lock_or_election(message, election::proclaim).await,
        Method::Leader => call.lock_or_election(message, election::leader).await,
        Method::Observe => election::observe(&call, message),
        Method::Resign => call.lock_or_election(message, election::resign).await,

        Method::Sample => call.unary(message, insight::sample).await,
        Method::SetQuota => call.unary(message, quota::set).await,
        Method::FinishAdoption => call.unary(message, node::mixed::adoption::finish).await,

        Method::Put | Method::Range | Method::Txn | Method::LeaseKeepAlive | Method::Watch => {
            unreachable!("dispatched before")
        }
    }
}

/// The token of a request, and the client of its connection.
fn credentials(parts: &http::request::Parts) -> Credentials {
    let token = parts.headers.get("token").or_else(|| parts.headers.get(AUTHORIZATION)).cloned();
    let Client { common_name, address, .. } = parts.extensions.get::<Client>().cloned().unwrap_or_default();
    Credentials { token, common_name, address }
}

#[cfg(test)]
mod tests;
