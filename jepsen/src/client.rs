//! A client that records its requests and the responses.
//!
//! It stays with one member until a request fails there, then it changes to
//! another member. A request is sent once and never retried. It counts as
//! refused only if it was certainly not executed: there was no connection to
//! send it on, or the error excludes it. Every other failed write has an
//! unknown outcome.
//!
//! After a login, all requests of the client have its token. Without a token, the
//! client is the user `root` if the members need certificates.

use std::sync::Arc;
use std::time::Duration;

use ::tests::{Caller, KeyPair};
use proto::authpb;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::timeout;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

use crate::history::{AccessChange, Action, Answer, Body, Operation, Outcome, Request, Token};
use crate::stopwatch::Stopwatch;
use crate::wire::bytes;

/// The largest response that is accepted; etcd's own client has no limit either.
const MESSAGE_MAX: usize = i32::MAX as usize;
/// etcd closes connections that are pinged more often than every 5 s.
const PING_EVERY: Duration = Duration::from_secs(6);
const PING_TIME_MAX: Duration = Duration::from_secs(3);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);

/// The errors with which the state machine refuses a login or a change of users and roles.
const ACCESS_REFUSALS: [&str; 9] = [
    "etcdserver: authentication is not enabled",
    "etcdserver: permission is not granted to the role",
    "etcdserver: role is not granted to the user",
    "etcdserver: role name already exists",
    "etcdserver: role name not found",
    "etcdserver: root user does not exist",
    "etcdserver: root user does not have root role",
    "etcdserver: user name already exists",
    "etcdserver: user name not found",
];

/// The addresses of the members, by member number.
pub type Endpoints = Arc<[Address]>;

/// The address of a member.
#[derive(Debug, Clone)]
pub struct Address {
    /// The client URL.
    pub url: String,
    /// The certificate of clients, if they need one.
    pub certificate: Option<KeyPair>,
}

impl Address {
    /// The settings of a connection to the member.
    ///
    /// # Errors
    /// If the URL is not valid, or the certificate cannot be read.
    pub fn endpoint(&self) -> anyhow::Result<Endpoint> {
        let endpoint = Endpoint::from_shared(self.url.clone())?;
        let Some(files) = &self.certificate else { return Ok(endpoint) };
        let identity = Identity::from_pem(std::fs::read(&files.cert)?, std::fs::read(&files.key)?);
        let authority = Certificate::from_pem(std::fs::read(&files.ca)?);
        let tls = ClientTlsConfig::new().ca_certificate(authority).identity(identity);
        Ok(endpoint.tls_config(tls.domain_name("localhost"))?)
    }
}

/// One client, with one request under way at a time.
#[derive(Debug)]
pub struct Client {
    number: u32,
    step: u32,
    endpoints: Endpoints,
    member: usize,
    /// Whether the client stays with its member after a failure.
    stays: bool,
    channel: Option<Channel>,
    patience: Duration,
    clock: Stopwatch,
    rng: StdRng,
    operations: Vec<Operation>,
    caller: Caller,
    token: Option<Token>,
}

impl Client {
    /// A client with a number below `step`, which is the same for all clients.
    ///
    /// After an operation with an unknown outcome the client goes on under a number that is larger by `step`: the
    /// operation may still be executed, and a client must not have two operations at a time.
    pub fn new(
        number: u32,
        step: u32,
        endpoints: Endpoints,
        patience: Duration,
        clock: Stopwatch,
        mut rng: StdRng,
    ) -> Client {
        let member = rng.random_range(0..endpoints.len());
        Client {
            number,
            step,
            endpoints,
            member,
            stays: false,
            channel: None,
            patience,
            clock,
            rng,
            operations: Vec::new(),
            caller: Caller::nobody(),
            token: None,
        }
    }

    /// Forgets the token of the last login.
    pub fn log_out(&mut self) {
        self.caller = Caller::nobody();
        self.token = None;
    }

    /// Sends the next requests to this member.
    pub fn turn_to(&mut self, member: usize) {
        self.member = member;
        self.channel = None;
    }

    /// Sends all further requests to this member, whether they fail or not.
    pub fn stay_at(&mut self, member: usize) {
        self.turn_to(member);
        self.stays = true;
    }

    /// Sends one request, and records it with its outcome.
    pub async fn execute(&mut self, action: Action) -> &Operation {
        if let Action::Login { .. } = action {
            self.log_out();
        }
        let invoked = self.clock.now();
        let client = self.number;
        let member = self.member;
        let token = self.token.clone();
        let outcome = match self.connected().await {
            Ok(channel) => match timeout(self.patience, ask(channel, &self.caller, &action)).await {
                Ok(Ok(answer)) => Outcome::Done(answer),
                Ok(Err(status)) => outcome_of(&action, &status),
                Err(_elapsed) => unknown_if_write(&action, format!("no answer in {:?}", self.patience)),
            },
            Err(error) => Outcome::Refused(error),
        };
        let returned = self.clock.now();
        match &outcome {
            Outcome::Done(_) => {}
            Outcome::Refused(why) if any_member_refuses(why) => {}
            Outcome::Refused(_) => self.change_member(),
            Outcome::Unknown(_) => {
                self.change_member();
                self.number += self.step;
            }
        }
        if let (Action::Login { user, .. }, Outcome::Done(Answer { body: Body::Token(token), .. })) =
            (&action, &outcome)
        {
            self.caller = Caller::with_token(token);
            self.token = Some(Token { user: user.clone(), issued: returned });
        }
        self.operations.push(Operation { client, member, invoked, returned, action, outcome, token });
        self.operations.last().expect("one was just added")
    }

    /// The operations of this client, in order.
    pub fn into_operations(self) -> Vec<Operation> {
        self.operations
    }

    async fn connected(&mut self) -> Result<Channel, String> {
        if self.channel.is_none() {
            self.channel = Some(connect(&self.endpoints[self.member]).await?);
        }
        Ok(self.channel.clone().expect("there is one by now"))
    }

    fn change_member(&mut self) {
        let member = match self.stays {
            true => self.member,
            false => another(self.member, self.endpoints.len(), &mut self.rng),
        };
        self.turn_to(member);
    }
}

/// A random other member; the same one if it is the only member.
pub fn another(member: usize, members: usize, rng: &mut StdRng) -> usize {
    match members {
        1 => member,
        _ => (member + rng.random_range(1..members)) % members,
    }
}

/// Connects once, without reconnecting later. An error means that there was no connection, so nothing was sent.
pub async fn connect(address: &Address) -> Result<Channel, String> {
    let endpoint = address.endpoint().map_err(|error| format!("not connected: {error:#}"))?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIME_MAX)
        .http2_keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_TIME_MAX)
        .tcp_nodelay(true);
    // This limit also covers the HTTP/2 handshake after the TCP connection.
    match timeout(CONNECT_TIME_MAX, endpoint.connect()).await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(error)) => Err(format!("not connected: {}", root_cause(&error))),
        Err(_elapsed) => Err(format!("not connected: not in {CONNECT_TIME_MAX:?}")),
    }
}

fn root_cause(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Whether a request can change data or leases.
pub fn writes(action: &Action) -> bool {
    match action {
        Action::Range(_) | Action::LeaseTimeToLive { .. } | Action::Login { .. } => false,
        Action::Txn(txn) => {
            txn.then.iter().chain(&txn.otherwise).any(|request| !matches!(request, Request::Range(_)))
        }
        _ => true,
    }
}

/// The outcome of a request that failed with this error.
pub fn outcome_of(action: &Action, status: &Status) -> Outcome {
    let text = format!("{:?}: {}", status.code(), status.message());
    match never_executed(status) {
        true => Outcome::Refused(text),
        false => unknown_if_write(action, text),
    }
}

/// A failed read counts as refused, because it changes nothing.
fn unknown_if_write(action: &Action, why: String) -> Outcome {
    match writes(action) {
        true => Outcome::Unknown(why),
        false => Outcome::Refused(why),
    }
}

/// Whether this error proves that the request was not executed and never will be.
///
/// The server checks the form of a request before it proposes it. The state machine refuses a request when the log
/// reaches it. Some errors prove nothing: etcd also reports a full quota for writes that it has executed, and after
/// a lost or missing leader or a stopped server, the request may already be in the log.
fn never_executed(status: &Status) -> bool {
    let message = status.message();
    match status.code() {
        Code::InvalidArgument | Code::OutOfRange | Code::NotFound => message.starts_with("etcdserver: "),
        Code::FailedPrecondition => {
            ["etcdserver: lease already exists", "etcdserver: rpc not supported for learner"]
                .contains(&message)
                || ACCESS_REFUSALS.contains(&message)
        }
        Code::PermissionDenied => message == "etcdserver: permission denied",
        Code::Unauthenticated => message == "etcdserver: invalid auth token",
        Code::Unknown => message == "etcdserver: too many requests",
        _ => false,
    }
}

/// Whether every member would refuse the request with this error, so that it is no use to change the member.
fn any_member_refuses(why: &str) -> bool {
    const STARTS: [&str; 6] = [
        "InvalidArgument",
        "OutOfRange",
        "NotFound",
        "PermissionDenied",
        "Unauthenticated",
        "FailedPrecondition: etcdserver: lease",
    ];
    STARTS.iter().any(|start| why.starts_with(start))
        || ACCESS_REFUSALS.iter().any(|refusal| why.ends_with(refusal))
}

/// Sends one request on this connection, with the credentials of the caller.
pub async fn ask(channel: Channel, caller: &Caller, action: &Action) -> Result<Answer, Status> {
    let mut kv = KvClient::new(channel.clone()).max_decoding_message_size(MESSAGE_MAX);
    let mut lease = LeaseClient::new(channel.clone());
    let (header, body) = match action {
        Action::Range(range) => {
            let mut answer = kv.range(caller.request(pb::RangeRequest::from(range))).await?.into_inner();
            (answer.header.take(), answer.into())
        }
        Action::Put(put) => {
            let mut answer = kv.put(caller.request(pb::PutRequest::from(put))).await?.into_inner();
            (answer.header.take(), answer.into())
        }
        Action::Delete(delete) => {
            let mut answer =
                kv.delete_range(caller.request(pb::DeleteRangeRequest::from(delete))).await?.into_inner();
            (answer.header.take(), answer.into())
        }
        Action::Txn(txn) => {
            let mut answer = kv.txn(caller.request(pb::TxnRequest::from(txn))).await?.into_inner();
            (answer.header.take(), answer.into())
        }
        Action::Compact { revision } => {
            let request = pb::CompactionRequest { revision: *revision, physical: false };
            (kv.compact(caller.request(request)).await?.into_inner().header, Body::Nothing)
        }
        Action::LeaseGrant { id, ttl } => {
            let request = pb::LeaseGrantRequest { id: *id, ttl: *ttl };
            let answer = lease.lease_grant(caller.request(request)).await?.into_inner();
            (answer.header, Body::Lease { id: answer.id, ttl: answer.ttl })
        }
        Action::LeaseRevoke { id } => {
            let request = pb::LeaseRevokeRequest { id: *id };
            (lease.lease_revoke(caller.request(request)).await?.into_inner().header, Body::Nothing)
        }
        Action::LeaseKeepAlive { id } => {
            let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id: *id });
            let mut answers = lease.lease_keep_alive(caller.request(request)).await?.into_inner();
            let answer = answers.message().await?;
            let answer = answer.ok_or_else(|| Status::unknown("the stream ended without an answer"))?;
            (answer.header, Body::Lease { id: answer.id, ttl: answer.ttl })
        }
        Action::LeaseTimeToLive { id } => {
            let request = pb::LeaseTimeToLiveRequest { id: *id, keys: false };
            let answer = lease.lease_time_to_live(caller.request(request)).await?.into_inner();
            (answer.header, Body::Lease { id: answer.id, ttl: answer.ttl })
        }
        Action::Login { user, password } => {
            let request = pb::AuthenticateRequest { name: user.clone(), password: password.clone() };
            let answer = AuthClient::new(channel).authenticate(request).await?.into_inner();
            (answer.header, Body::Token(answer.token))
        }
        Action::Access(change) => {
            (change_access(AuthClient::new(channel), caller, change.clone()).await?, Body::Nothing)
        }
    };
    Ok(Answer { revision: header.map_or(0, |header| header.revision), body })
}

/// Changes users or roles; gives the header of the response.
async fn change_access(
    mut auth: AuthClient<Channel>,
    caller: &Caller,
    change: AccessChange,
) -> Result<Option<pb::ResponseHeader>, Status> {
    macro_rules! send {
        ($method:ident, $request:expr) => {
            auth.$method(caller.request($request)).await?.into_inner().header
        };
    }
    Ok(match change {
        AccessChange::Enable => send!(auth_enable, pb::AuthEnableRequest {}),
        AccessChange::AddUser { user: name, password } => {
            let options = Some(authpb::UserAddOptions { no_password: false });
            send!(user_add, pb::AuthUserAddRequest { name, password, options, ..Default::default() })
        }
        AccessChange::DeleteUser { user: name } => send!(user_delete, pb::AuthUserDeleteRequest { name }),
        AccessChange::ChangePassword { user: name, password } => {
            let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
            send!(user_change_password, request)
        }
        AccessChange::GrantRole { user, role } => {
            send!(user_grant_role, pb::AuthUserGrantRoleRequest { user, role })
        }
        AccessChange::RevokeRole { user: name, role } => {
            send!(user_revoke_role, pb::AuthUserRevokeRoleRequest { name, role })
        }
        AccessChange::AddRole { role: name } => send!(role_add, pb::AuthRoleAddRequest { name }),
        AccessChange::DeleteRole { role } => send!(role_delete, pb::AuthRoleDeleteRequest { role }),
        AccessChange::GrantPermission { role: name, permission } => {
            let request = pb::AuthRoleGrantPermissionRequest { name, perm: Some((&permission).into()) };
            send!(role_grant_permission, request)
        }
        AccessChange::RevokePermission { role, keys } => {
            let key = bytes(&keys.key);
            let range_end = bytes(&keys.end);
            send!(role_revoke_permission, pb::AuthRoleRevokePermissionRequest { role, key, range_end })
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Put;

    fn put() -> Action {
        Action::Put(Put::default())
    }

    #[test]
    fn only_errors_that_rule_out_execution_are_refusals() {
        let refused = [
            Status::new(Code::NotFound, "etcdserver: requested lease not found"),
            Status::new(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
            Status::new(Code::Unknown, "etcdserver: too many requests"),
            Status::new(Code::FailedPrecondition, "etcdserver: rpc not supported for learner"),
            Status::new(Code::PermissionDenied, "etcdserver: permission denied"),
            Status::new(Code::FailedPrecondition, "etcdserver: role name not found"),
        ];
        let unknown = [
            Status::new(Code::Unavailable, "etcdserver: request timed out"),
            Status::new(Code::Unavailable, "etcdserver: leader changed"),
            Status::new(Code::Unavailable, "etcdserver: no leader"),
            Status::new(Code::Unavailable, "etcdserver: server stopped"),
            Status::new(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            Status::new(Code::Unknown, "transport error"),
        ];
        for status in refused {
            assert!(matches!(outcome_of(&put(), &status), Outcome::Refused(_)), "{status}");
        }
        for status in unknown {
            assert!(matches!(outcome_of(&put(), &status), Outcome::Unknown(_)), "{status}");
        }
    }

    #[test]
    fn a_read_that_failed_is_refused() {
        let status = Status::new(Code::Unavailable, "etcdserver: request timed out");
        let action = Action::LeaseTimeToLive { id: 1 };
        assert!(matches!(outcome_of(&action, &status), Outcome::Refused(_)));
    }

    #[test]
    fn another_member_is_never_the_same() {
        let mut rng = rand::SeedableRng::seed_from_u64(1);
        for at in 0..30 {
            assert_ne!(another(at % 3, 3, &mut rng), at % 3);
        }
        assert_eq!(another(0, 1, &mut rng), 0);
    }
}
