//! A call of each RPC, in an order in which they succeed on a new member.

use bytes::Bytes;
use proto::{authpb, etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use tests::unruly::framed;

const LEASE: i64 = 7;

/// The values that only earlier responses tell.
#[derive(Default)]
pub struct Known {
    pub own_id: u64,
    pub learner_id: u64,
    pub leader: Option<election::LeaderKey>,
    pub token: Option<String>,
}

/// One call.
pub struct Call {
    pub path: String,
    pub request: fn(&Known) -> Bytes,
    /// For a stream without an end: the messages after which the client leaves.
    pub messages: Option<usize>,
}

impl Call {
    pub fn streams_requests(&self) -> bool {
        self.path.ends_with("Watch/Watch") || self.path.ends_with("KeepAlive")
    }
}

fn call(name: &str, request: fn(&Known) -> Bytes) -> Call {
    let path = if name.contains('.') { format!("/{name}") } else { format!("/etcdserverpb.{name}") };
    Call { path, request, messages: None }
}

fn endless(name: &str, messages: usize, request: fn(&Known) -> Bytes) -> Call {
    Call { messages: Some(messages), ..call(name, request) }
}

fn empty(_: &Known) -> Bytes {
    framed(&())
}

fn put(key: &str, len: usize) -> Bytes {
    framed(&pb::PutRequest { key: key.to_owned().into(), value: vec![7; len].into(), ..Default::default() })
}

/// Most requests about one key, user, role or election begin with its name.
fn named(name: &'static str) -> Bytes {
    framed(&pb::RangeRequest { key: name.into(), ..Default::default() })
}

fn watch(key: &'static str, start_revision: i64) -> Bytes {
    let create = pb::WatchCreateRequest { key: key.into(), start_revision, ..Default::default() };
    framed(&pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) })
}

fn user(name: &str) -> Bytes {
    framed(&pb::AuthUserAddRequest { name: name.into(), password: "pw".into(), ..Default::default() })
}

fn grant(user: &str, role: &str) -> Bytes {
    framed(&pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

/// All calls. Only the promotion fails, because its learner does not run.
pub fn all() -> Vec<Call> {
    [keys(), leases_and_locks(), members(), users()].into_iter().flatten().collect()
}

fn keys() -> Vec<Call> {
    vec![
        call("KV/Put", |_| put("k", 1)),
        call("KV/Put", |_| put("medium", 12_000)),
        call("KV/Put", |_| put("long", 40_000)),
        call("KV/Range", |_| named("k")),
        call("KV/Range", |_| named("long")),
        call("KV/RangeStream", |_| named("k")),
        call("KV/Txn", empty),
        endless("Watch/Watch", 4, |_| [watch("k", 1), watch("a", 0), watch("b", 0)].concat().into()),
        endless("Watch/Watch", 2, |_| watch("medium", 1)),
        endless("Watch/Watch", 2, |_| watch("long", 1)),
        call("KV/DeleteRange", |_| named("k")),
        call("KV/Compact", |_| framed(&pb::CompactionRequest { revision: 3, physical: true })),
        endless("Watch/Watch", 2, |_| watch("k", 1)),
        call("grpc.health.v1.Health/Check", empty),
        call("grpc.health.v1.Health/List", empty),
        endless("grpc.health.v1.Health/Watch", 1, empty),
    ]
}

fn leases_and_locks() -> Vec<Call> {
    vec![
        call("Lease/LeaseGrant", |_| framed(&pb::LeaseGrantRequest { id: LEASE, ttl: 600 })),
        call("Lease/LeaseKeepAlive", |_| framed(&pb::LeaseKeepAliveRequest { id: LEASE }).repeat(3).into()),
        call("Lease/LeaseTimeToLive", |_| framed(&pb::LeaseTimeToLiveRequest { id: LEASE, keys: true })),
        call("Lease/LeaseLeases", empty),
        call("v3lockpb.Lock/Lock", |_| framed(&lock::LockRequest { name: "l".into(), lease: LEASE })),
        call("v3lockpb.Lock/Unlock", |_| named("l/7")),
        endless("v3electionpb.Election/Observe", 0, |_| named("e")),
        call("v3electionpb.Election/Campaign", |_| {
            framed(&election::CampaignRequest { name: "e".into(), lease: LEASE, value: "v".into() })
        }),
        call("v3electionpb.Election/Proclaim", |known| {
            framed(&election::ProclaimRequest { leader: known.leader.clone(), value: "w".into() })
        }),
        call("v3electionpb.Election/Leader", |_| named("e")),
        endless("v3electionpb.Election/Observe", 1, |_| named("e")),
        call("v3electionpb.Election/Resign", |known| {
            framed(&election::ResignRequest { leader: known.leader.clone() })
        }),
        call("Lease/LeaseRevoke", |_| framed(&pb::LeaseRevokeRequest { id: LEASE })),
    ]
}

fn members() -> Vec<Call> {
    vec![
        call("Maintenance/Status", empty),
        call("Maintenance/Alarm", empty),
        call("Maintenance/Defragment", empty),
        call("Maintenance/Hash", empty),
        call("Maintenance/HashKV", empty),
        call("Maintenance/Snapshot", empty),
        call("Maintenance/MoveLeader", |known| framed(&pb::MoveLeaderRequest { target_id: known.own_id })),
        call("Maintenance/Downgrade", |_| {
            framed(&pb::DowngradeRequest { action: 0, version: "3.6.0".into() })
        }),
        call("Cluster/MemberList", empty),
        call("Cluster/MemberAdd", |_| {
            framed(&pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".into()], is_learner: true })
        }),
        call("Cluster/MemberUpdate", |known| {
            framed(&pb::MemberUpdateRequest {
                id: known.learner_id,
                peer_ur_ls: vec!["http://127.0.0.1:2".into()],
            })
        }),
        call("Cluster/MemberPromote", |known| framed(&pb::MemberPromoteRequest { id: known.own_id })),
        call("Cluster/MemberRemove", |known| framed(&pb::MemberRemoveRequest { id: known.learner_id })),
    ]
}

fn users() -> Vec<Call> {
    vec![
        call("Auth/AuthStatus", empty),
        call("Auth/UserAdd", |_| user("u")),
        call("Auth/UserChangePassword", |_| user("u")),
        call("Auth/UserGet", |_| named("u")),
        call("Auth/UserList", empty),
        call("Auth/RoleAdd", |_| named("r")),
        call("Auth/RoleGrantPermission", |_| {
            let perm = Some(authpb::Permission { key: "k".into(), ..Default::default() });
            framed(&pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm })
        }),
        call("Auth/RoleGet", |_| named("r")),
        call("Auth/RoleList", empty),
        call("Auth/RoleRevokePermission", |_| grant("r", "k")),
        call("Auth/UserGrantRole", |_| grant("u", "r")),
        call("Auth/UserRevokeRole", |_| grant("u", "r")),
        call("Auth/RoleDelete", |_| named("r")),
        call("Auth/UserDelete", |_| named("u")),
        call("Auth/UserAdd", |_| user("root")),
        call("Auth/UserGrantRole", |_| grant("root", "root")),
        call("Auth/AuthEnable", empty),
        call("Auth/Authenticate", |_| user("root")),
        call("Auth/AuthDisable", empty),
    ]
}

#[test]
fn each_rpc_of_etcd_is_called() {
    let paths = Vec::from_iter(all().into_iter().map(|call| call.path));
    let protos = [
        include_str!("../../../proto/etcd/etcdserverpb.proto"),
        include_str!("../../../proto/etcd/v3electionpb.proto"),
        include_str!("../../../proto/etcd/v3lockpb.proto"),
        include_str!("../../../proto/grpc/health.proto"),
    ];
    let mut service = "";
    for line in protos.iter().flat_map(|proto| proto.lines()) {
        match Vec::from_iter(line.trim().split([' ', '(']))[..] {
            ["service", name, ..] => service = name,
            ["rpc", name, ..] => {
                assert!(paths.iter().any(|path| path.ends_with(&format!(".{service}/{name}"))), "{line}")
            }
            _ => {}
        }
    }
}
