//! Every RPC, called by eight callers with authentication off and on. `testdata/auth/matrix.txt` has the answers.
//! `testdata/auth/matrix-quorate.txt` has those of the services that etcd does not have.
//!
//! The list of RPCs comes from the protobuf files, so a new RPC without a request in [`requests`] fails the test.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::StreamExt;
use prost::Message;
use proto::authpb::Permission;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{self as pb, WatchCreateRequest};
use proto::health::HealthCheckRequest;
use proto::insight::{SampleRequest, SetQuotaRequest};
use proto::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use tests::{Caller, Client};
use tokio::time::timeout;
use tokio_stream::{once, pending};
use tonic::Request;
use tonic::client::Grpc;

use super::script::{Record, compare, compare_ours};
use super::session::{self, Session, status_text, watch_text};
use crate::undecoded::Undecoded;

/// The files with the services on the client port.
const PROTO_FILES: [&str; 7] = [
    include_str!("../../../proto/etcd/etcdserverpb.proto"),
    include_str!("../../../proto/etcd/v3lockpb.proto"),
    include_str!("../../../proto/etcd/v3electionpb.proto"),
    include_str!("../../../proto/grpc/health.proto"),
    include_str!("../../../proto/quorate/insight.proto"),
    include_str!("../../../proto/quorate/quota.proto"),
    include_str!("../../../proto/quorate/adoption.proto"),
];
/// The paths of the services that etcd does not have begin with this.
const QUORATE: &str = "/quorate.";
/// This RPC is called last, because it ends the authentication.
const LAST: &str = "/etcdserverpb.Auth/AuthDisable";
/// How long a first response may take before the test fails.
const PATIENCE: Duration = Duration::from_secs(60);

/// Callers, and their names in the session.
type Callers = [(&'static str, &'static str)];

/// The callers with simple tokens or without tokens.
const SIMPLE: &Callers = &[
    ("nobody", "nobody"),
    ("invalid token", "invalid"),
    ("user without rights", "alice"),
    ("user with a/", "bob"),
    ("root", "root"),
];
/// The callers with certificates and signed tokens. A token counts, not the name in the certificate.
const SIGNED: &Callers = &[
    ("certificate of a user with a/", "carol"),
    ("expired token of root", "expired"),
    ("old token of root", "old"),
];

/// Users, roles, and the data that the requests need.
const SETUP: &[&str] = &[
    "root: user add alice pw",
    "root: user add bob pw",
    "root: user add carol pw",
    "root: user add spare pw",
    "root: role add a",
    "root: role add spare",
    "root: role grant a readwrite a/ a0",
    "root: user grant bob a",
    "root: user grant carol a",
    "root: lease grant 32",
    "root: put a/1 one",
    "root: election campaign a/elected value --lease=32",
];
const ENABLE: &[&str] = &["root: user add root pw", "root: user grant root root", "root: auth enable"];
const LOG_IN: &[&str] = &["alice: login alice pw", "bob: login bob pw", "root: login root pw"];
/// Without the user `root`, a call cannot turn the authentication on.
const DISABLE: &[&str] = &["root: auth disable", "root: user delete root"];
/// Each change of users makes signed tokens old, so the token of revision 1 is old from the start.
const USE_SIGNED: &[&str] = &[
    "root: restart https --auth-token=jwt,sign-method=HS256,priv-key=@hmac",
    "expired: token HS256-expired --signed",
    "old: token HS256-old --signed",
];
/// Before each `LeaseRevoke`.
const LEASE: &[&str] = &["root: lease grant 16", "root: put a/leased value --lease=16"];

/// An RPC, as the protobuf files declare it.
#[derive(Clone)]
struct Rpc {
    path: String,
    client_streams: bool,
}

fn rpcs() -> Vec<Rpc> {
    let mut all = Vec::new();
    for file in PROTO_FILES {
        let mut package = "";
        let mut service = "";
        for line in file.lines().map(str::trim) {
            if let Some(name) = line.strip_prefix("package ") {
                package = name.trim_end_matches(';');
            } else if let Some(name) = line.strip_prefix("service ") {
                service = name.trim_end_matches([' ', '{']);
            } else if let Some((name, messages)) =
                line.strip_prefix("rpc ").and_then(|rpc| rpc.split_once('('))
            {
                let path = format!("/{package}.{service}/{name}");
                all.push(Rpc { path, client_streams: messages.starts_with("stream ") });
            }
        }
    }
    all.sort_by_key(|rpc| rpc.path == LAST);
    all
}

/// The requests for an RPC, with a note if there are several. No request changes the result of a later one.
#[expect(clippy::too_many_lines, reason = "one match, one arm for each RPC")]
fn requests(path: &str) -> Vec<(&'static str, Vec<u8>)> {
    let one = |message: Vec<u8>| vec![("", message)];
    let (service, rpc) = path.rsplit_once('/').expect("a path has a service");
    let a = || Bytes::from("a/1");
    let alice = || "alice".to_owned();
    let spare = || "spare".to_owned();
    let unknown = || "unknown".to_owned();
    let leader =
        || Some(LeaderKey { name: "a/elected".into(), key: "a/elected/20".into(), rev: 1, lease: 32 });
    match (service.rsplit('.').next().expect("a name"), rpc) {
        ("KV", "Range" | "RangeStream") => {
            one(pb::RangeRequest { key: a(), ..Default::default() }.encode_to_vec())
        }
        ("KV", "Put") => one(pb::PutRequest { key: a(), ..Default::default() }.encode_to_vec()),
        ("KV", "DeleteRange") => {
            one(pb::DeleteRangeRequest { key: "a/deleted".into(), ..Default::default() }.encode_to_vec())
        }
        ("KV", "Txn") => {
            let get = pb::RangeRequest { key: a(), ..Default::default() };
            let request = Some(pb::request_op::Request::RequestRange(get));
            let reads = pb::TxnRequest { success: vec![pb::RequestOp { request }], ..Default::default() };
            vec![("", reads.encode_to_vec()), ("empty", Vec::new())]
        }
        ("KV", "Compact") => {
            one(pb::CompactionRequest { revision: 1 << 40, physical: false }.encode_to_vec())
        }
        ("Watch", "Watch") => {
            let create = WatchCreateRequest { key: a(), ..Default::default() };
            one(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }.encode_to_vec())
        }
        ("Lease", "LeaseGrant") => one(pb::LeaseGrantRequest { id: 0, ttl: 600 }.encode_to_vec()),
        ("Lease", "LeaseRevoke") => one(pb::LeaseRevokeRequest { id: 16 }.encode_to_vec()),
        ("Lease", "LeaseKeepAlive") => one(pb::LeaseKeepAliveRequest { id: 32 }.encode_to_vec()),
        ("Lease", "LeaseTimeToLive") => {
            let message = |keys| pb::LeaseTimeToLiveRequest { id: 32, keys }.encode_to_vec();
            vec![("without keys", message(false)), ("with keys", message(true))]
        }
        ("Cluster", "MemberAdd") => {
            let urls = vec!["http://127.0.0.1:2380".to_owned()];
            one(pb::MemberAddRequest { peer_ur_ls: urls, is_learner: false }.encode_to_vec())
        }
        ("Cluster", "MemberRemove") => one(pb::MemberRemoveRequest { id: 99 }.encode_to_vec()),
        ("Cluster", "MemberUpdate") => {
            let urls = vec!["http://127.0.0.1:9".to_owned()];
            one(pb::MemberUpdateRequest { id: 99, peer_ur_ls: urls }.encode_to_vec())
        }
        ("Cluster", "MemberPromote") => one(pb::MemberPromoteRequest { id: 99 }.encode_to_vec()),
        ("Maintenance", "Alarm") => {
            let message = |action: AlarmAction| {
                let alarm = pb::AlarmType::Nospace.into();
                pb::AlarmRequest { action: action.into(), member_id: 0, alarm }.encode_to_vec()
            };
            vec![("get", message(AlarmAction::Get)), ("deactivate", message(AlarmAction::Deactivate))]
        }
        ("Maintenance", "MoveLeader") => one(pb::MoveLeaderRequest { target_id: 99 }.encode_to_vec()),
        ("Maintenance", "Downgrade") => {
            one(pb::DowngradeRequest { action: 0, version: "3.6.0".to_owned() }.encode_to_vec())
        }
        ("Auth", "Authenticate") => {
            one(pb::AuthenticateRequest { name: alice(), password: "pw".to_owned() }.encode_to_vec())
        }
        ("Auth", "UserAdd") => {
            let password = "pw".to_owned();
            one(pb::AuthUserAddRequest { name: alice(), password, ..Default::default() }.encode_to_vec())
        }
        ("Auth", "UserGet") => one(pb::AuthUserGetRequest { name: alice() }.encode_to_vec()),
        ("Auth", "UserDelete") => one(pb::AuthUserDeleteRequest { name: unknown() }.encode_to_vec()),
        ("Auth", "UserChangePassword") => {
            let password = "pw".to_owned();
            let request = pb::AuthUserChangePasswordRequest { name: spare(), password, ..Default::default() };
            one(request.encode_to_vec())
        }
        ("Auth", "UserGrantRole") => {
            one(pb::AuthUserGrantRoleRequest { user: spare(), role: spare() }.encode_to_vec())
        }
        ("Auth", "UserRevokeRole") => {
            one(pb::AuthUserRevokeRoleRequest { name: spare(), role: unknown() }.encode_to_vec())
        }
        ("Auth", "RoleAdd") => one(pb::AuthRoleAddRequest { name: spare() }.encode_to_vec()),
        ("Auth", "RoleGet") => one(pb::AuthRoleGetRequest { role: "a".to_owned() }.encode_to_vec()),
        ("Auth", "RoleDelete") => one(pb::AuthRoleDeleteRequest { role: unknown() }.encode_to_vec()),
        ("Auth", "RoleGrantPermission") => {
            let perm = Some(Permission { key: "s".into(), ..Default::default() });
            one(pb::AuthRoleGrantPermissionRequest { name: spare(), perm }.encode_to_vec())
        }
        ("Auth", "RoleRevokePermission") => {
            let request =
                pb::AuthRoleRevokePermissionRequest { role: spare(), key: a(), range_end: Bytes::new() };
            one(request.encode_to_vec())
        }
        ("Lock", "Lock") => one(LockRequest { name: "a/lock".into(), lease: 32 }.encode_to_vec()),
        ("Lock", "Unlock") => one(UnlockRequest { key: "a/lock/20".into() }.encode_to_vec()),
        ("Election", "Campaign") => {
            one(CampaignRequest { name: "a/elected".into(), lease: 32, value: "value".into() }
                .encode_to_vec())
        }
        // Revision 1 is not the revision of the leader's key, so the leader stays.
        ("Election", "Proclaim") => {
            one(ProclaimRequest { leader: leader(), value: "value".into() }.encode_to_vec())
        }
        ("Election", "Resign") => one(ResignRequest { leader: leader() }.encode_to_vec()),
        ("Election", "Leader" | "Observe") => one(LeaderRequest { name: "a/elected".into() }.encode_to_vec()),
        ("Health", "Check" | "Watch") => one(HealthCheckRequest { service: String::new() }.encode_to_vec()),
        ("Insight", "Sample") => {
            one(SampleRequest { depth: 1, prefixes_max: 1, ..Default::default() }.encode_to_vec())
        }
        ("Adoption", "FinishAdoption") => one(Vec::new()),
        ("Quota", "SetQuota") => one(SetQuotaRequest { bytes: 0 }.encode_to_vec()),
        // The request messages of these RPCs have no fields, or the defaults are enough.
        ("Lease", "LeaseLeases")
        | ("Cluster", "MemberList")
        | ("Maintenance", "Status" | "Defragment" | "Hash" | "HashKV" | "Snapshot")
        | ("Auth", "AuthEnable" | "AuthDisable" | "AuthStatus" | "UserList" | "RoleList")
        | ("Health", "List") => one(Vec::new()),
        _ => Vec::new(),
    }
}

/// The first response of a call, or its error. The response of a watch contains the refusal.
async fn call(client: &Client, rpc: &Rpc, caller: &Caller, message: &[u8]) -> Result<String> {
    let mut grpc = Grpc::new(client.channel.clone()).max_decoding_message_size(usize::MAX);
    grpc.ready().await?;
    let message = Bytes::copy_from_slice(message);
    let path = rpc.path.parse()?;
    let first = async {
        // A unary call ends its request stream, but a watch lives only as long as the stream.
        let requests = once(message);
        let requests = if rpc.client_streams { requests.chain(pending()).boxed() } else { requests.boxed() };
        let request: Request<_> = caller.request(requests);
        let mut responses = grpc.streaming(request, path, Undecoded).await?.into_inner();
        responses.message().await
    };
    Ok(match timeout(PATIENCE, first).await.with_context(|| format!("no response: {}", rpc.path))? {
        Ok(Some(response)) if rpc.path == "/etcdserverpb.Watch/Watch" => {
            watch_text(&pb::WatchResponse::decode(response)?)
        }
        Ok(Some(_)) => "ok".to_owned(),
        Ok(None) => "the stream ended".to_owned(),
        Err(status) => status_text(&status),
    })
}

/// Runs commands that must succeed.
async fn prepare(session: &mut Session, commands: &[&str]) -> Result<()> {
    for command in commands {
        let answer = session.run(command).await?;
        ensure!(!answer.contains(": "), "{command}: {answer}");
    }
    Ok(())
}

/// The different answers to the requests for one RPC, with their callers. The key is the phase and the number of the
/// request.
type Answers = BTreeMap<(&'static str, usize), Vec<(String, Vec<&'static str>)>>;

/// Calls every RPC as each of these callers, and adds the answers.
async fn call_all(
    session: &mut Session,
    phase: &'static str,
    callers: &Callers,
    table: &mut [(Rpc, Answers)],
) -> Result<()> {
    let mut clients = Vec::new();
    for (_, name) in callers {
        clients.push(session.connect(name).await?);
    }
    for (rpc, answers) in table {
        for (number, (_, message)) in requests(&rpc.path).into_iter().enumerate() {
            for (&(title, name), client) in callers.iter().zip(&clients) {
                if rpc.path.ends_with("LeaseRevoke") {
                    // The lease is still there if the last call was refused.
                    for command in LEASE {
                        session.run(command).await?;
                    }
                }
                let answer = call(client, rpc, &session.caller(name), &message).await?;
                let answers = answers.entry((phase, number)).or_default();
                match answers.iter_mut().find(|(known, _)| *known == answer) {
                    Some((_, callers)) => callers.push(title),
                    None => answers.push((answer, vec![title])),
                }
            }
        }
    }
    Ok(())
}

/// The answers as text. Callers with the same answer share a line.
fn record((rpc, answers): &(Rpc, Answers)) -> Record {
    let requests = requests(&rpc.path);
    let mut lines = Vec::new();
    for ((phase, number), answers) in answers {
        let note = requests[*number].0;
        let note = if note.is_empty() { String::new() } else { format!(" {note},") };
        for (answer, callers) in answers {
            let callers = if answers.len() == 1 { "all".to_owned() } else { callers.join(", ") };
            lines.push(format!("{phase},{note} {callers}: {answer}"));
        }
    }
    Record { line: rpc.path.clone(), answer: lines }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_answers_each_caller_as_etcd_does() -> Result<()> {
    let rpcs = rpcs();
    ensure!(rpcs.len() > 50, "the protobuf files declare only {} RPCs", rpcs.len());
    for rpc in &rpcs {
        ensure!(!requests(&rpc.path).is_empty(), "{} needs a request in this file", rpc.path);
    }
    compare("auth/matrix", async |program, _: &[Record]| {
        let is_ours = program.is_ours();
        let mut session = session::start(program).await?;
        let mut table: Vec<(Rpc, Answers)> = rpcs.iter().map(|rpc| (rpc.clone(), Answers::new())).collect();
        session.run("invalid: token nonsense").await?;
        for commands in [SETUP, ENABLE, LOG_IN, DISABLE] {
            prepare(&mut session, commands).await?;
        }
        call_all(&mut session, "off", SIMPLE, &mut table).await?;
        prepare(&mut session, ENABLE).await?;
        prepare(&mut session, LOG_IN).await?;
        call_all(&mut session, "on", SIMPLE, &mut table).await?;
        prepare(&mut session, DISABLE).await?;
        prepare(&mut session, USE_SIGNED).await?;
        call_all(&mut session, "off", SIGNED, &mut table).await?;
        prepare(&mut session, ENABLE).await?;
        prepare(&mut session, LOG_IN).await?;
        call_all(&mut session, "on", SIGNED, &mut table).await?;
        let (quorate, etcd): (Vec<_>, Vec<_>) =
            table.iter().map(record).partition(|record| record.line.starts_with(QUORATE));
        if is_ours {
            compare_ours("auth/matrix-quorate", &quorate)?;
        }
        Ok(etcd)
    })
    .await
}
