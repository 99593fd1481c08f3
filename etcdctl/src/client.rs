//! The client of the cluster: connections, deadlines, and etcd's rules for retries.
//!
//! The crate `etcd-client` lacks these rules and our own RPCs.
//!
//! Calls that only read, or that etcd's client treats as reads, are retried while the server answers `Unavailable`.
//! Writes are sent once: if the connection breaks, nobody knows whether the write happened. A write that was not sent yet
//! waits for another connection. All calls are sent again if the server refused them because of an old auth token, or
//! because the member is a learner.

mod connector;
mod endpoint;
mod error;
mod pool;
mod proxy;
mod reach;
pub mod renewal;
mod tls;
pub mod watch;

use std::future::Future;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::insight::adoption_client::AdoptionClient;
use proto::insight::insight_client::InsightClient;
use proto::insight::quota_client::QuotaClient;
use proto::insight::{
    FinishAdoptionRequest, FinishAdoptionResponse, SampleRequest, SampleResponse, SetQuotaRequest,
    SetQuotaResponse,
};
use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

pub use self::error::{CallError, describe, is_connection_error};
use self::error::{advice, is_unsent};
use self::pool::Pool;
pub use self::reach::{
    NoReport, Unreached, certificates_in, dial_timeout, http_get, http_response, reach, self_report,
    server_certificate,
};
use self::watch::Leader;
use crate::failure::{Failure, exit};
use crate::globals::{Auth, Settings};
use crate::log;

/// The maximum number of attempts for a call.
const ATTEMPTS_MAX: usize = 100;
/// The number of timeouts after which a long command gives up.
const PATIENT_ATTEMPTS_MAX: usize = 4;
/// The pause after every `quorum` attempts.
const PAUSE: Duration = Duration::from_millis(25);
/// The server's timeout is this much longer than the client's. So the client reports the timeout, with its own text.
const SERVER_GRACE: Duration = Duration::from_secs(1);
/// After a timeout: the time for the member to answer whether it has a leader.
const STATUS_TIMEOUT: Duration = Duration::from_millis(200);

/// The client of one cluster.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Arc<Pool>,
    settings: Arc<Settings>,
    token: Arc<RwLock<Option<MetadataValue<tonic::metadata::Ascii>>>>,
    /// True if each failed attempt is logged, as in etcd's client.
    warns: bool,
}

/// Whether a call may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Retry {
    WhileUnavailable,
    /// Only if the connection had ended before the call, and a new one failed.
    IfUnsent,
    Never,
}

/// A connection with the size limits of this client.
#[derive(Clone, Debug)]
pub struct Connection {
    channel: Channel,
    response_bytes_max: usize,
}

macro_rules! services {
    ($($name:ident: $client:ident),*) => {
        impl Connection {
            $(
                #[doc = concat!("The `", stringify!($name), "` service.")]
                pub fn $name(&self) -> $client<Channel> {
                    $client::new(self.channel.clone())
                        .max_decoding_message_size(self.response_bytes_max)
                        .max_encoding_message_size(usize::MAX)
                }
            )*
        }
    };
}
services!(
    auth: AuthClient,
    cluster: ClusterClient,
    insight: InsightClient,
    kv: KvClient,
    lease: LeaseClient,
    maintenance: MaintenanceClient,
    quota: QuotaClient,
    adoption: AdoptionClient,
    watch: WatchClient
);

/// Defines a method for each unary call: its name, request, response, service, gRPC method and retry rule.
macro_rules! calls {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $reply:ident = $service:ident.$method:ident, $retry:ident;)*) => {
        impl Client {
            $(
                $(#[$doc])*
                pub async fn $name(
                    &self,
                    deadline: Option<Instant>,
                    request: pb::$request,
                ) -> Result<pb::$reply, CallError> {
                    self.unary(deadline, Retry::$retry, request, |connection: Connection, request| async move {
                        connection.$service().$method(request).await
                    })
                    .await
                }
            )*
        }
    };
}
calls! {
    /// Reads a range of keys.
    range(RangeRequest) -> RangeResponse = kv.range, WhileUnavailable;
    /// Puts a key.
    put(PutRequest) -> PutResponse = kv.put, IfUnsent;
    /// Deletes a range of keys.
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse = kv.delete_range, IfUnsent;
    /// Runs a transaction.
    txn(TxnRequest) -> TxnResponse = kv.txn, IfUnsent;
    /// Puts a key. Retries: the caller accepts that the key is put twice.
    put_idempotent(PutRequest) -> PutResponse = kv.put, WhileUnavailable;
    /// Runs a transaction. Retries: the caller accepts that the transaction runs twice.
    txn_idempotent(TxnRequest) -> TxnResponse = kv.txn, WhileUnavailable;
    /// Deletes old revisions.
    compact(CompactionRequest) -> CompactionResponse = kv.compact, IfUnsent;
    /// Grants a lease.
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse = lease.lease_grant, WhileUnavailable;
    /// Revokes a lease.
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse = lease.lease_revoke, WhileUnavailable;
    /// Reads the remaining time of a lease.
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse = lease.lease_time_to_live, WhileUnavailable;
    /// Lists the leases.
    lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse = lease.lease_leases, WhileUnavailable;
    /// Lists the members.
    member_list(MemberListRequest) -> MemberListResponse = cluster.member_list, WhileUnavailable;
    /// Adds a member.
    member_add(MemberAddRequest) -> MemberAddResponse = cluster.member_add, IfUnsent;
    /// Removes a member.
    member_remove(MemberRemoveRequest) -> MemberRemoveResponse = cluster.member_remove, IfUnsent;
    /// Changes the peer URLs of a member.
    member_update(MemberUpdateRequest) -> MemberUpdateResponse = cluster.member_update, IfUnsent;
    /// Makes a learner a voter.
    member_promote(MemberPromoteRequest) -> MemberPromoteResponse = cluster.member_promote, IfUnsent;
    /// Lists or changes alarms.
    alarm(AlarmRequest) -> AlarmResponse = maintenance.alarm, WhileUnavailable;
    /// Reads the status of one member.
    status(StatusRequest) -> StatusResponse = maintenance.status, WhileUnavailable;
    /// Reads the hash of one member's key history.
    hash_kv(HashKvRequest) -> HashKvResponse = maintenance.hash_kv, WhileUnavailable;
    /// Reads the status of one member. Does not wait for a member that has stopped.
    status_once(StatusRequest) -> StatusResponse = maintenance.status, Never;
    /// Reads the hash of one member's key history. Does not wait for a member that has stopped.
    hash_kv_once(HashKvRequest) -> HashKvResponse = maintenance.hash_kv, Never;
    /// Defragments the database of one member.
    defragment(DefragmentRequest) -> DefragmentResponse = maintenance.defragment, IfUnsent;
    /// Transfers the leadership to another member.
    move_leader(MoveLeaderRequest) -> MoveLeaderResponse = maintenance.move_leader, IfUnsent;
    /// Validates, enables or cancels a downgrade.
    downgrade(DowngradeRequest) -> DowngradeResponse = maintenance.downgrade, IfUnsent;
    /// Gets a token for a user name and password.
    authenticate(AuthenticateRequest) -> AuthenticateResponse = auth.authenticate, IfUnsent;
    /// Enables authentication.
    auth_enable(AuthEnableRequest) -> AuthEnableResponse = auth.auth_enable, IfUnsent;
    /// Disables authentication.
    auth_disable(AuthDisableRequest) -> AuthDisableResponse = auth.auth_disable, IfUnsent;
    /// Reads whether authentication is enabled.
    auth_status(AuthStatusRequest) -> AuthStatusResponse = auth.auth_status, IfUnsent;
    /// Adds a user.
    user_add(AuthUserAddRequest) -> AuthUserAddResponse = auth.user_add, IfUnsent;
    /// Reads the roles of a user.
    user_get(AuthUserGetRequest) -> AuthUserGetResponse = auth.user_get, WhileUnavailable;
    /// Lists the users.
    user_list(AuthUserListRequest) -> AuthUserListResponse = auth.user_list, WhileUnavailable;
    /// Deletes a user.
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse = auth.user_delete, IfUnsent;
    /// Changes a user's password.
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse = auth.user_change_password, IfUnsent;
    /// Grants a role to a user.
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse = auth.user_grant_role, IfUnsent;
    /// Revokes a role from a user.
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse = auth.user_revoke_role, IfUnsent;
    /// Adds a role.
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse = auth.role_add, IfUnsent;
    /// Reads the permissions of a role.
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse = auth.role_get, WhileUnavailable;
    /// Lists the roles.
    role_list(AuthRoleListRequest) -> AuthRoleListResponse = auth.role_list, WhileUnavailable;
    /// Deletes a role.
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse = auth.role_delete, IfUnsent;
    /// Grants a role the permission for a key range.
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse = auth.role_grant_permission, IfUnsent;
    /// Revokes the permission for a key range from a role.
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse = auth.role_revoke_permission, IfUnsent;
}

impl Client {
    /// Makes a client for the endpoints in the settings. Authenticates if the settings have a user.
    pub async fn open(settings: &Settings) -> Result<Self, Failure> {
        Self::open_to(settings, &settings.endpoints).await
    }

    /// Makes a client for only these endpoints.
    pub async fn open_to(settings: &Settings, endpoints: &[String]) -> Result<Self, Failure> {
        let client = Self::without_login(settings, endpoints)?;
        let deadline = (!settings.dial_timeout.is_zero()).then(|| Instant::now() + settings.dial_timeout);
        client.log_in(deadline).await.map_err(|error| Failure::new(exit::BAD_CONNECTION, error))?;
        Ok(client)
    }

    /// Makes a client for only these endpoints, which has not connected yet. [`Self::log_in`] authenticates it.
    pub fn without_login(settings: &Settings, endpoints: &[String]) -> Result<Self, Failure> {
        let settings = Arc::new(settings.clone());
        let pool = Pool::new(endpoints, settings.clone())?;
        if pool.len() == 0 {
            let message = "etcdclient: no available endpoints";
            return Err(Failure::new(exit::BAD_CONNECTION, message));
        }
        let client = Self { pool: Arc::new(pool), settings, token: Arc::default(), warns: true };
        if let Auth::Token(token) = &client.settings.auth {
            client.set_token(Some(token))?;
        }
        Ok(client)
    }

    /// The client for a command that explains its errors itself.
    pub fn without_warnings(self) -> Self {
        Self { warns: false, ..self }
    }

    /// The deadline for a short command that starts now.
    pub fn deadline(&self) -> Option<Instant> {
        Some(Instant::now() + self.settings.command_timeout)
    }

    /// Runs a transaction that may run twice. Also retries after a timeout, so that it outlasts the election of a leader.
    pub async fn txn_patiently(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, CallError> {
        for _ in 1..PATIENT_ATTEMPTS_MAX {
            match self.txn_idempotent(self.deadline(), request.clone()).await {
                Err(CallError::DeadlineExceeded) => self.disconnect(),
                Err(CallError::Status(status)) if status.code() == Code::Unavailable => {}
                reply => return reply,
            }
        }
        self.txn_idempotent(self.deadline(), request).await
    }

    /// Reads a range as a stream, and joins the parts to one response.
    pub async fn range_stream(
        &self,
        deadline: Option<Instant>,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, CallError> {
        let call = async {
            self.fresh_token().await?;
            let (_, connection) = self.connection(None).await;
            let request = self.request(request, deadline);
            let mut stream = connection.kv().range_stream(request).await?.into_inner();
            let mut whole = pb::RangeResponse::default();
            while let Some(part) = stream.message().await? {
                let Some(part) = part.range_response else { continue };
                whole.header = part.header.or(whole.header);
                whole.kvs.extend(part.kvs);
                whole.more |= part.more;
                whole.count = if part.count == 0 { whole.count } else { part.count };
            }
            Ok(whole)
        };
        self.with_deadline(deadline, call).await.and_then(|result| result.map_err(CallError::Status))
    }

    /// Starts to download a snapshot from a member.
    pub async fn snapshot(
        &self,
        deadline: Option<Instant>,
    ) -> Result<Streaming<pb::SnapshotResponse>, CallError> {
        let request = pb::SnapshotRequest {};
        self.unary(deadline, Retry::WhileUnavailable, request, |connection: Connection, request| async move {
            connection.maintenance().snapshot(request).await
        })
        .await
    }

    /// Reads the load of one member. Only Quorate's server implements this call.
    pub async fn insight(
        &self,
        deadline: Option<Instant>,
        request: SampleRequest,
    ) -> Result<SampleResponse, CallError> {
        self.unary(deadline, Retry::Never, request, |connection: Connection, request| async move {
            connection.insight().sample(request).await
        })
        .await
    }

    /// True if the member answers that it knows no leader. A member checks this before it checks the user.
    pub async fn lacks_leader(&self, deadline: Option<Instant>) -> bool {
        let call = |connection: Connection, mut request: Request<pb::StatusRequest>| async move {
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
            connection.maintenance().status(request).await
        };
        let status = self.unary(deadline, Retry::Never, pb::StatusRequest {}, call).await;
        status.is_err_and(|error| error.says(proto::refusal::NO_LEADER))
    }

    /// Ends a move from etcd. Only Quorate's server implements this call.
    pub async fn finish_adoption(
        &self,
        deadline: Option<Instant>,
        request: FinishAdoptionRequest,
    ) -> Result<FinishAdoptionResponse, CallError> {
        self.unary(deadline, Retry::IfUnsent, request, |connection: Connection, request| async move {
            connection.adoption().finish_adoption(request).await
        })
        .await
    }

    /// Sets the storage quota of all members. Only Quorate's server implements this call.
    pub async fn set_quota(
        &self,
        deadline: Option<Instant>,
        request: SetQuotaRequest,
    ) -> Result<SetQuotaResponse, CallError> {
        self.unary(deadline, Retry::IfUnsent, request, |connection: Connection, request| async move {
            connection.quota().set_quota(request).await
        })
        .await
    }

    /// Opens the stream that renews leases.
    pub async fn keep_alive(
        &self,
        requests: impl tokio_stream::Stream<Item = pb::LeaseKeepAliveRequest> + Send + 'static,
    ) -> Result<Streaming<pb::LeaseKeepAliveResponse>, Status> {
        self.fresh_token().await?;
        let (index, connection) = self.connection(None).await;
        let reply = connection.lease().lease_keep_alive(self.request(requests, None)).await;
        self.opened(index, reply)
    }

    /// Opens a watch stream.
    pub async fn watch(
        &self,
        requests: impl tokio_stream::Stream<Item = pb::WatchRequest> + Send + 'static,
        leader: Leader,
    ) -> Result<Streaming<pb::WatchResponse>, Status> {
        self.fresh_token().await?;
        let (index, connection) = self.connection(None).await;
        let mut request = self.request(requests, None);
        if leader == Leader::Required {
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        }
        self.opened(index, connection.watch().watch(request).await)
    }

    /// Drops all connections, so that the next call opens a new one.
    pub fn disconnect(&self) {
        (0..self.pool.len()).for_each(|index| self.pool.forget(index, "the connection was closed"));
    }

    fn opened<T>(&self, index: usize, reply: Result<Response<T>, Status>) -> Result<T, Status> {
        if let Some(status) = reply.as_ref().err().filter(|status| is_connection_error(status)) {
            self.pool.forget(index, &describe(status));
        }
        reply.map(Response::into_inner)
    }

    async fn connection(&self, avoid: Option<usize>) -> (usize, Connection) {
        let (index, channel) = self.pool.pick(avoid).await;
        (index, Connection { channel, response_bytes_max: self.settings.response_bytes_max })
    }

    fn request<T>(&self, message: T, deadline: Option<Instant>) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(deadline) = deadline {
            request.set_timeout(deadline.saturating_duration_since(Instant::now()) + SERVER_GRACE);
        }
        request.metadata_mut().insert("client-api-version", MetadataValue::from_static(crate::API_VERSION));
        if let Some(token) = &*self.token.read().unwrap_or_else(PoisonError::into_inner) {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    async fn unary<M, R, F, Call>(
        &self,
        deadline: Option<Instant>,
        retry: Retry,
        message: M,
        call: F,
    ) -> Result<R, CallError>
    where
        M: Message + Clone,
        F: Fn(Connection, Request<M>) -> Call,
        Call: Future<Output = Result<Response<R>, Status>>,
    {
        let size = message.encoded_len();
        let limit = self.settings.request_bytes_max;
        if size > limit {
            let text = format!("trying to send message larger than max ({size} vs. {limit})");
            return Err(CallError::Status(Status::resource_exhausted(text)));
        }
        let quorum = self.pool.len() / 2 + 1;
        let attempts = async {
            let mut avoid = None;
            let mut attempt = 0;
            loop {
                if attempt > 0 && attempt % quorum == 0 {
                    tokio::time::sleep(PAUSE).await;
                }
                attempt += 1;
                let (index, connection) = self.connection(avoid).await;
                let status = match call(connection, self.request(message.clone(), deadline)).await {
                    Ok(reply) => return Ok(reply.into_inner()),
                    Err(status) => status,
                };
                let error = describe(&status);
                if self.warns {
                    warn_of_refusal(self.pool.name(index), &error);
                }
                if is_connection_error(&status) {
                    self.pool.forget(index, &error);
                }
                // A fenced member has not executed the request, and the others may be healthy.
                if status.code() == Code::DataLoss && attempt < self.pool.len() {
                    avoid = Some(index);
                    continue;
                }
                if attempt >= ATTEMPTS_MAX || !self.should_retry(retry, &status, deadline).await? {
                    return Err(CallError::Status(status));
                }
                avoid = Some(index);
            }
        };
        self.with_deadline(deadline, attempts).await?
    }

    /// Whether to retry a call after this error. Gets a new token first if the old one was the reason.
    async fn should_retry(
        &self,
        retry: Retry,
        status: &Status,
        deadline: Option<Instant>,
    ) -> Result<bool, CallError> {
        let auth = &self.settings.auth;
        let needs_token = match status.message() {
            // Users with a certificate have no token. They get the second error while somebody changes users or roles.
            proto::refusal::INVALID_TOKEN | proto::refusal::OLD_AUTH_REVISION => {
                !matches!(auth, Auth::Token(_))
            }
            proto::refusal::NO_USER => matches!(auth, Auth::Password { .. }),
            _ => false,
        };
        if needs_token {
            Box::pin(self.log_in(deadline)).await?;
            return Ok(true);
        }
        match status.message() {
            proto::refusal::NOT_FOR_LEARNER => Ok(self.pool.len() > 1),
            _ => Ok(match retry {
                Retry::WhileUnavailable => status.code() == Code::Unavailable || is_connection_error(status),
                Retry::IfUnsent => is_unsent(status),
                Retry::Never => false,
            }),
        }
    }

    /// Gets a new token if the client authenticates with a password. If the cluster has no authentication, the client
    /// uses no token.
    pub async fn log_in(&self, deadline: Option<Instant>) -> Result<(), CallError> {
        let Auth::Password { user, password } = &self.settings.auth else { return Ok(()) };
        let request = pb::AuthenticateRequest { name: user.clone(), password: password.clone() };
        let mut reply = self.authenticate(deadline, request.clone()).await;
        // A learner accepts no logins, but it accepts the tokens of the other members.
        if reply.as_ref().is_err_and(CallError::is_from_learner)
            && let Some(others) = self.others()
        {
            reply = others.authenticate(deadline, request).await;
        }
        let token = match reply {
            Ok(reply) => Some(reply.token),
            Err(error) if error.says(proto::refusal::AUTH_DISABLED) => None,
            Err(error) => return Err(error),
        };
        self.set_token(token.as_deref())
            .map_err(|_| CallError::Status(Status::internal("the server sent a token that is not text")))
    }

    /// A client for the endpoints in the settings that this client does not use. `None`: there are none.
    fn others(&self) -> Option<Self> {
        let is_own = |endpoint: &String| (0..self.pool.len()).any(|index| self.pool.name(index) == endpoint);
        let others: Vec<String> =
            self.settings.endpoints.iter().filter(|given| !is_own(given)).cloned().collect();
        Self::without_login(&self.settings, &others).ok()
    }

    /// Gets a new token before a stream opens. The server ends the stream if the token is invalid, and the client
    /// cannot replace the token of an open stream.
    async fn fresh_token(&self) -> Result<(), Status> {
        self.log_in(None).await.map_err(|error| match error {
            CallError::Status(status) => status,
            CallError::DeadlineExceeded => Status::deadline_exceeded(error.to_string()),
        })
    }

    fn set_token(&self, token: Option<&str>) -> Result<(), Failure> {
        let token = token.map(str::parse).transpose().map_err(Failure::args)?;
        *self.token.write().unwrap_or_else(PoisonError::into_inner) = token;
        Ok(())
    }

    /// Runs a call with a deadline. `None` means no deadline.
    async fn with_deadline<T>(
        &self,
        deadline: Option<Instant>,
        call: impl Future<Output = T>,
    ) -> Result<T, CallError> {
        let Some(deadline) = deadline else { return Ok(call.await) };
        // The timer is up to a millisecond late, which is enough for a call.
        if Instant::now() < deadline
            && let Ok(ended) = tokio::time::timeout_at(deadline, call).await
        {
            return Ok(ended);
        }
        self.log_timeout().await;
        Err(CallError::DeadlineExceeded)
    }

    /// Logs the probable cause of a timeout.
    async fn log_timeout(&self) {
        let Some((index, channel)) = self.pool.last() else { return self.pool.log_failures() };
        let mut maintenance = MaintenanceClient::new(channel);
        let status = maintenance.status(self.request(pb::StatusRequest {}, None));
        let refused;
        let reason = match tokio::time::timeout(STATUS_TIMEOUT, status).await {
            Ok(Ok(status)) if status.get_ref().leader == 0 => {
                "the member has no leader: too few members are up, they do not reach each other, or a disk hangs; its log names the cause"
            }
            Ok(Ok(_)) => {
                "the member has a leader, but the cluster is slow: check the load and the disks with `etcdctl doctor`"
            }
            // After a login that has timed out, this call has no user.
            Ok(Err(status)) if status.message() == proto::refusal::NO_USER => {
                "the member runs, but has no leader, or the cluster is slow: its log names the cause"
            }
            Ok(Err(status)) => {
                refused = describe(&status);
                refused.as_str()
            }
            Err(_elapsed) => "the member no longer answers",
        };
        log::warn("no answer in time", &[("endpoint", &self.pool.name(index)), ("error", &reason)]);
    }
}

fn warn_of_refusal(endpoint: &str, error: &str) {
    match advice(error) {
        _ if error.ends_with(proto::insight::STILL_COMPARING) => {}
        "" => log::warn("a call failed", &[("endpoint", &endpoint), ("error", &error)]),
        advice => {
            log::warn("a call failed", &[("endpoint", &endpoint), ("error", &error), ("advice", &advice)]);
        }
    }
}
