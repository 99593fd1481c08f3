//! The lines of the audit log.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use datadir::ids::hex;
use node::Node;
use node::auth::Auth;
use observe::audit::{Range, Record, Subject};
use observe::metrics::grpc::code_name;
use prost::Message;
use proto::authpb::permission::Type as PermissionType;
use proto::etcdserverpb::{self as pb, request_op::Request};
use proto::insight::{FinishAdoptionRequest, SetQuotaRequest};
use proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use tonic::Code;

use super::method::Method;
use super::txn_size;

/// A transaction whose decoded lists need more bytes is not decoded for its line. Its client may not even have a login.
const DECODED_MAX: usize = 4 << 20;

/// A line that is added when the request is answered, or when its client gives up.
pub struct Draft {
    auth: Auth,
    address: Option<SocketAddr>,
    method: &'static str,
    user: String,
    subject: Subject,
    started: Instant,
    is_written: bool,
}

impl Draft {
    /// A draft for a request of the node's client. `None`: there is no audit log.
    pub async fn new(node: &Node, method: Method, message: &Bytes) -> Option<Self> {
        let mut draft = Self::of_login(node, method.path(), "")?;
        if method == Method::Authenticate {
            let login = pb::AuthenticateRequest::decode(message.clone()).unwrap_or_default();
            return Some(draft.by(&login.name));
        }
        // An invalid token identifies nobody.
        draft = draft.by(&node.caller().await.map(|caller| caller.name).unwrap_or_default());
        if describe(&mut draft.subject, method, message).is_none() {
            draft.subject.lacks.insert("request");
        }
        Some(draft)
    }

    /// A draft for a login of the node's client with this user name. `None`: there is no audit log.
    pub fn of_login(node: &Node, method: &'static str, user: &str) -> Option<Self> {
        node.auth().audit.as_ref()?;
        let draft = Self {
            auth: node.auth().clone(),
            address: node.client_address(),
            method,
            user: String::new(),
            subject: Subject::default(),
            started: Instant::now(),
            is_written: false,
        };
        Some(draft.by(user))
    }

    fn by(mut self, user: &str) -> Self {
        self.user = self.subject.shorten("user", user);
        self
    }

    /// Whether a line was added.
    pub fn is_written(&self) -> bool {
        self.is_written
    }

    /// Adds the line.
    pub fn write(&mut self, code: Code) {
        self.is_written = true;
        let Some(log) = &self.auth.audit else { return };
        log.add(&Record {
            user: &self.user,
            address: self.address,
            method: self.method,
            subject: &self.subject,
            code: code_name(code),
            duration: self.started.elapsed(),
        });
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_written {
            self.write(Code::Cancelled);
        }
    }
}

/// Adds the keys and the target of a request. `None`: it cannot be decoded, or is too large for that.
fn describe(subject: &mut Subject, method: Method, message: &Bytes) -> Option<()> {
    fn of<M: Message + Default>(message: &Bytes) -> Option<M> {
        M::decode(message.clone()).ok()
    }
    let key = |key: Bytes| Range { key, ..Range::default() };
    match method {
        Method::Put => add(subject, Request::RequestPut(of(message)?), false),
        Method::DeleteRange => add(subject, Request::RequestDeleteRange(of(message)?), false),
        Method::Range | Method::RangeStream => add(subject, Request::RequestRange(of(message)?), false),
        Method::Txn if txn_size::measure(message).decoded_bytes > DECODED_MAX => return None,
        Method::Txn => add(subject, Request::RequestTxn(of(message)?), true),
        // One request of the stream.
        Method::Watch => {
            let pb::WatchCreateRequest { key, range_end: end, .. } = of(message)?;
            subject.add(Range { key, end, op: None });
        }
        Method::Compact => {
            subject.name("revision", &of::<pb::CompactionRequest>(message)?.revision.to_string())
        }

        Method::Lock => subject.add(key(of::<LockRequest>(message)?.name)),
        Method::Unlock => subject.add(key(of::<UnlockRequest>(message)?.key)),
        Method::Campaign => subject.add(key(of::<CampaignRequest>(message)?.name)),
        Method::Leader | Method::Observe => subject.add(key(of::<LeaderRequest>(message)?.name)),
        Method::Proclaim => subject.add(key(of::<ProclaimRequest>(message)?.leader.unwrap_or_default().key)),
        Method::Resign => subject.add(key(of::<ResignRequest>(message)?.leader.unwrap_or_default().key)),

        Method::LeaseGrant => lease(subject, of::<pb::LeaseGrantRequest>(message)?.id),
        Method::LeaseRevoke => lease(subject, of::<pb::LeaseRevokeRequest>(message)?.id),
        Method::LeaseTimeToLive => lease(subject, of::<pb::LeaseTimeToLiveRequest>(message)?.id),

        Method::MemberAdd => {
            subject.name("peer_urls", &of::<pb::MemberAddRequest>(message)?.peer_ur_ls.join(","))
        }
        Method::MemberUpdate => {
            let request: pb::MemberUpdateRequest = of(message)?;
            subject.name("member", &hex(request.id));
            subject.name("peer_urls", &request.peer_ur_ls.join(","));
        }
        Method::MemberRemove => subject.name("member", &hex(of::<pb::MemberRemoveRequest>(message)?.id)),
        Method::MemberPromote => subject.name("member", &hex(of::<pb::MemberPromoteRequest>(message)?.id)),
        Method::MoveLeader => subject.name("member", &hex(of::<pb::MoveLeaderRequest>(message)?.target_id)),
        Method::Alarm => {
            let request: pb::AlarmRequest = of(message)?;
            subject.name("action", request.action().as_str_name());
            subject.name("alarm", request.alarm().as_str_name());
            subject.name("member", &hex(request.member_id));
        }
        Method::Downgrade => {
            let request: pb::DowngradeRequest = of(message)?;
            subject.name("action", request.action().as_str_name());
            subject.name("version", &request.version);
        }
        Method::FinishAdoption => {
            subject.name("dry_run", &of::<FinishAdoptionRequest>(message)?.dry_run.to_string())
        }
        Method::SetQuota => subject.name("bytes", &of::<SetQuotaRequest>(message)?.bytes.to_string()),

        Method::UserAdd => subject.name("user", &of::<pb::AuthUserAddRequest>(message)?.name),
        Method::UserGet => subject.name("user", &of::<pb::AuthUserGetRequest>(message)?.name),
        Method::UserDelete => subject.name("user", &of::<pb::AuthUserDeleteRequest>(message)?.name),
        Method::UserChangePassword => {
            subject.name("user", &of::<pb::AuthUserChangePasswordRequest>(message)?.name)
        }
        Method::UserGrantRole => {
            let request: pb::AuthUserGrantRoleRequest = of(message)?;
            subject.name("user", &request.user);
            subject.name("role", &request.role);
        }
        Method::UserRevokeRole => {
            let request: pb::AuthUserRevokeRoleRequest = of(message)?;
            subject.name("user", &request.name);
            subject.name("role", &request.role);
        }
        Method::RoleAdd => subject.name("role", &of::<pb::AuthRoleAddRequest>(message)?.name),
        Method::RoleGet => subject.name("role", &of::<pb::AuthRoleGetRequest>(message)?.role),
        Method::RoleDelete => subject.name("role", &of::<pb::AuthRoleDeleteRequest>(message)?.role),
        Method::RoleGrantPermission => {
            let request: pb::AuthRoleGrantPermissionRequest = of(message)?;
            let permission = request.perm.unwrap_or_default();
            let kind = PermissionType::try_from(permission.perm_type);
            subject.name("role", &request.name);
            subject.name("permission", kind.map_or("UNKNOWN", |kind| kind.as_str_name()));
            subject.add(Range { key: permission.key, end: permission.range_end, op: None });
        }
        Method::RoleRevokePermission => {
            let request: pb::AuthRoleRevokePermissionRequest = of(message)?;
            subject.name("role", &request.role);
            subject.add(Range { key: request.key, end: request.range_end, op: None });
        }

        // These requests name nothing but their caller, or only in their stream.
        Method::Authenticate
        | Method::LeaseKeepAlive
        | Method::LeaseLeases
        | Method::MemberList
        | Method::Status
        | Method::Defragment
        | Method::Hash
        | Method::HashKv
        | Method::Snapshot
        | Method::AuthEnable
        | Method::AuthDisable
        | Method::AuthStatus
        | Method::UserList
        | Method::RoleList
        | Method::HealthCheck
        | Method::HealthList
        | Method::HealthWatch
        | Method::Sample => {}
    }
    Some(())
}

/// Names a lease as `etcdctl` does. 0: the member chooses the id.
fn lease(subject: &mut Subject, id: i64) {
    if id != 0 {
        subject.name("lease", &format!("{id:016x}"));
    }
}

/// Adds the keys of an operation. `in_txn`: each range also names its operation.
fn add(subject: &mut Subject, request: Request, in_txn: bool) {
    let (op, key, end) = match request {
        Request::RequestPut(request) => ("put", request.key, Bytes::new()),
        Request::RequestDeleteRange(request) => ("delete", request.key, request.range_end),
        Request::RequestRange(request) => ("get", request.key, request.range_end),
        Request::RequestTxn(request) => {
            for pb::Compare { key, range_end: end, .. } in request.compare {
                subject.add(Range { key, end, op: Some("compare") });
            }
            let operations = request.success.into_iter().chain(request.failure);
            return operations
                .filter_map(|operation| operation.request)
                .for_each(|one| add(subject, one, true));
        }
    };
    subject.add(Range { key, end, op: in_txn.then_some(op) });
}
