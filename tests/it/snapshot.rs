//! Snapshots of our server and of etcd: each can be restored for either server, with all data.
//!
//! etcd's own tools save the snapshots and restore them for etcd. They must be in the folder of `REAL_ETCD_BIN`.

mod killed;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use datadir::restore::{self, Restore};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::KeyValue;
use sha2::{Digest, Sha256};
use tests::{Client, Cluster, Member, Options, Program, Shape, eventually, http, skipped};

use crate::program;

const CHUNK: usize = 32 << 10;
/// How long to wait for the next response of a watch.
const PATIENCE: Duration = Duration::from_secs(60);
/// In seconds: no lease expires during a test.
const TTL: i64 = 100_000;

/// The path of one of etcd's own tools, if it is available.
fn official(tool: &str) -> Option<PathBuf> {
    let beside = Program::etcd()?.path().with_file_name(tool);
    beside.exists().then_some(beside)
}

fn run(tool: &Path, args: &[&str]) -> Result<String> {
    let output = Command::new(tool).args(args).output().with_context(|| format!("{}", tool.display()))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        bail!("{} {args:?}: {text}{}", tool.display(), String::from_utf8_lossy(&output.stderr));
    }
    Ok(text)
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path of ASCII")
}

/// Fills a store with everything that a snapshot must contain: keys that were changed often, deleted or created again,
/// a large value, leases, a compaction with writes before and after it, and an alarm.
async fn fill(client: &Client) -> Result<()> {
    let put = |key: String, value: Vec<u8>, lease: i64| pb::PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        ..Default::default()
    };
    for (id, ttl) in [(7, TTL), (-9, TTL + 1), (i64::MAX, TTL + 2)] {
        client.lease.clone().lease_grant(pb::LeaseGrantRequest { id, ttl }).await?;
    }
    for at in 0..400_i64 {
        let lease = [0, 0, 0, 7, -9][(at % 5) as usize];
        client.kv.clone().put(put(format!("k/{at:04}"), vec![b'v'; (at % 97) as usize], lease)).await?;
        client.put("often", at.to_string()).await?;
        if at % 3 == 0 {
            let delete =
                pb::DeleteRangeRequest { key: format!("k/{:04}", at / 2).into(), ..Default::default() };
            client.kv.clone().delete_range(delete).await?;
        }
        if at == 250 {
            let revision = client.put("half", "").await?.revision - 20;
            client.kv.clone().compact(pb::CompactionRequest { revision, physical: true }).await?;
        }
    }
    client.put("big", vec![b'b'; 1_400_000]).await?;
    let operation = |request| pb::RequestOp { request: Some(request) };
    let all = pb::DeleteRangeRequest { key: "k/031".into(), range_end: "k/04".into(), ..Default::default() };
    let txn = pb::TxnRequest {
        success: vec![
            operation(Request::RequestDeleteRange(all)),
            operation(Request::RequestPut(put("k/0300".into(), b"back".to_vec(), 7))),
            operation(Request::RequestPut(put("new".into(), b"1".to_vec(), 0))),
        ],
        ..Default::default()
    };
    client.kv.clone().txn(txn).await?;
    let alarm = pb::AlarmRequest { action: 1, member_id: 5, alarm: 1 };
    client.maintenance.clone().alarm(alarm).await?;
    Ok(())
}

/// The content of a store that must be the same after a restore.
#[derive(Debug, PartialEq)]
struct Content {
    revision: i64,
    hash: (u32, i64, i64),
    now: Vec<KeyValue>,
    before: Vec<KeyValue>,
    leases: BTreeMap<i64, (i64, Vec<Bytes>)>,
    alarms: Vec<(u64, i32)>,
}

impl Content {
    async fn read(client: &Client) -> Result<Content> {
        let mut maintenance = client.maintenance.clone();
        let hash = eventually("a hash", || async { Ok(client.hash_kv(0).await?) }).await?;
        let revision = hash.header.unwrap_or_default().revision;
        let all = |revision| pb::RangeRequest {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            revision,
            ..Default::default()
        };
        let now = client.kv.clone().range(all(0)).await?.into_inner();
        ensure!(now.count as usize == now.kvs.len(), "{} keys of {}", now.kvs.len(), now.count);
        let before = client.kv.clone().range(all(hash.compact_revision.max(1))).await?.into_inner().kvs;
        let mut leases = BTreeMap::new();
        for lease in client.lease.clone().lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner().leases {
            let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: true };
            let mut of = client.lease.clone().lease_time_to_live(request).await?.into_inner();
            ensure!(of.ttl > of.granted_ttl - 3600, "the TTL of {of:?} did not start again");
            of.keys.sort();
            leases.insert(lease.id, (of.granted_ttl, of.keys));
        }
        let alarms = maintenance.alarm(pb::AlarmRequest::default()).await?.into_inner().alarms;
        let alarms = alarms.into_iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect();
        let hash = (hash.hash, hash.compact_revision, hash.hash_revision);
        Ok(Content { revision, hash, now: now.kvs, before, leases, alarms })
    }
}

/// Watches all keys from revision `from` to revision `to`. Returns the key and the revision of each event, or the
/// compacted revision if the server cancels the watch.
pub async fn watched(client: &Client, from: i64, to: i64) -> Result<Result<Vec<(Bytes, i64)>, i64>> {
    let create = pb::WatchCreateRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision: from,
        ..Default::default()
    };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (requests, receiver) = tokio::sync::mpsc::channel(1);
    requests.send(create).await?;
    let requests_for = tokio_stream::wrappers::ReceiverStream::new(receiver);
    let mut answers = client.watch.clone().watch(requests_for).await?.into_inner();
    let mut events = Vec::new();
    while let Some(answer) = tokio::time::timeout(PATIENCE, answers.message()).await?? {
        if answer.canceled {
            return Ok(Err(answer.compact_revision));
        }
        let kvs = answer.events.into_iter().filter_map(|event| event.kv);
        events.extend(kvs.map(|kv| (kv.key, kv.mod_revision)));
        if events.last().is_some_and(|(_, revision)| *revision >= to) {
            return Ok(Ok(events));
        }
    }
    bail!("the watch ended")
}

/// Requests a snapshot, checks the messages of the stream, and returns the file.
pub async fn stream(client: &Client) -> Result<Vec<u8>> {
    let mut answers = client.maintenance.clone().snapshot(pb::SnapshotRequest {}).await?.into_inner();
    let mut chunks = Vec::new();
    while let Some(chunk) = answers.message().await? {
        ensure!(chunk.header.is_none() && chunk.version == "3.7.0", "{:?} {}", chunk.header, chunk.version);
        chunks.push((chunk.remaining_bytes, chunk.blob));
    }
    let (left, digest) = chunks.pop().context("a digest")?;
    ensure!((left, digest.len()) == (0, 32), "{left} {}", digest.len());
    let mut file = Vec::new();
    let total: u64 = chunks.iter().map(|(_, blob)| blob.len() as u64).sum();
    for (at, (left, blob)) in chunks.iter().enumerate() {
        file.extend_from_slice(blob);
        ensure!(*left == total - file.len() as u64, "{left} at {at}");
        ensure!(blob.len() == CHUNK || at + 1 == chunks.len(), "{} bytes at {at}", blob.len());
    }
    ensure!(file.len() % 4096 == 0 && digest == Sha256::digest(&file).as_slice());
    file.extend_from_slice(&digest);
    Ok(file)
}

/// The parameters that restore a snapshot for this member.
fn parameters(snapshot: &Path, member: &Member) -> Restore {
    let cluster = member.options().initial_cluster.clone();
    Restore {
        snapshot: snapshot.to_owned(),
        name: member.name().to_owned(),
        initial_cluster: cluster.unwrap_or_else(|| format!("{}={}", member.name(), member.peer_url())),
        token: member.options().token.clone(),
        advertise_peer_urls: member.peer_url(),
        data_dir: member.data_dir(),
        wal_dir: None,
        skip_hash_check: false,
        bump_revision: 0,
        mark_compacted: false,
        archive_owner: None,
    }
}

/// Restores a snapshot with our tool for our server, and with etcd's tool for etcd.
fn restore_for(member: &Member, snapshot: &Path, bump: u64) -> Result<()> {
    let parameters =
        Restore { bump_revision: bump, mark_compacted: bump > 0, ..parameters(snapshot, member) };
    if member.options().program.is_ours() {
        restore::restore(&parameters, None, &mut |_, _| {})?;
        return Ok(());
    }
    let flag = |name: &str, value: &str| format!("--{name}={value}");
    let mut args = vec![
        "snapshot".to_owned(),
        "restore".to_owned(),
        text(snapshot).to_owned(),
        flag("name", &parameters.name),
        flag("initial-cluster", &parameters.initial_cluster),
        flag("initial-cluster-token", &parameters.token),
        flag("initial-advertise-peer-urls", &parameters.advertise_peer_urls),
        flag("data-dir", text(&parameters.data_dir)),
    ];
    if bump > 0 {
        args.extend([flag("bump-revision", &bump.to_string()), "--mark-compacted".to_owned()]);
    }
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    run(&official("etcdutl").context("etcdutl beside etcd")?, &args)?;
    Ok(())
}

async fn start_restored(program: Program, snapshot: &Path, bump: u64) -> Result<Member> {
    let mut member = Member::prepare(Options::new(program))?;
    restore_for(&member, snapshot, bump)?;
    member.start_again().await?;
    Ok(member)
}

async fn disarm(client: &Client) -> Result<()> {
    let alarm = pb::AlarmRequest { action: 2, member_id: 5, alarm: 1 };
    client.maintenance.clone().alarm(alarm).await?;
    client.put("after", "1").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_stream_has_etcds_format_and_can_be_restored() -> Result<()> {
    let member = Member::start(program()).await?;
    let client = member.connect().await?;
    stream(&client).await.context("of an empty store")?;
    fill(&client).await?;
    let seen = Content::read(&client).await?;
    let file = member.dir().join("file");
    let bytes = stream(&client).await?;
    std::fs::write(&file, &bytes)?;
    ensure!(bytes.len() > 1_400_000, "{} bytes", bytes.len());
    if let Some(etcdutl) = official("etcdutl") {
        run(&etcdutl, &["snapshot", "status", text(&file)])?;
    } else {
        skipped("etcd's own check of the file", "no etcdutl beside REAL_ETCD_BIN");
    }
    if !program().is_ours() {
        return Ok(());
    }
    let (_, _, metrics) = http(member.client_port(), "GET", "/metrics")?;
    let value = |line: &str| metrics.lines().find_map(|found| found.strip_prefix(line)).map(str::trim);
    assert_eq!(value("etcd_disk_backend_snapshot_duration_seconds_count"), Some("2"));
    let method =
        "grpc_method=\"Snapshot\",grpc_service=\"etcdserverpb.Maintenance\",grpc_type=\"server_stream\"}";
    assert_eq!(value(&format!("grpc_server_handled_total{{grpc_code=\"OK\",{method}")), Some("2"));
    let log = member.log();
    for line in ["sending database snapshot to client", "successfully sent database snapshot to client"] {
        ensure!(log.matches(&format!("\"{line}\"")).count() == 2, "{line}");
    }
    let mut restored = start_restored(program(), &file, 0).await?;
    let client = restored.connect().await?;
    assert_eq!(Content::read(&client).await?, seen);
    disarm(&client).await?;
    // A snapshot of the restored member, taken after a restart, is complete as well.
    let seen = Content::read(&client).await?;
    restored.terminate().await?;
    restored.start_again().await?;
    let client = restored.connect().await?;
    std::fs::write(&file, stream(&client).await?)?;
    let again = start_restored(program(), &file, 0).await?;
    assert_eq!(Content::read(&again.connect().await?).await?, seen);
    Ok(())
}

/// All combinations of the server that saves a snapshot and the server that starts on it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_can_be_restored_for_either_server() -> Result<()> {
    let (Some(etcd), Some(etcdctl), true) = (Program::etcd(), official("etcdctl"), program().is_ours())
    else {
        skipped("the square", "etcd and its tools are not there");
        return Ok(());
    };
    for from in [program(), etcd.clone()] {
        let source = Member::start(from.clone()).await?;
        let client = source.connect().await?;
        fill(&client).await?;
        let mut auth = AuthClient::new(client.channel.clone());
        if !from.is_ours() {
            // The snapshot also has users and roles. Authentication stays off, because our server refuses to start with
            // it.
            for name in ["root", "reader"] {
                let user = pb::AuthUserAddRequest {
                    name: name.into(),
                    password: "secret".into(),
                    ..Default::default()
                };
                auth.user_add(user).await?;
                auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await?;
            }
        }
        let seen = Content::read(&client).await?;
        let history = watched(&client, seen.hash.1, seen.revision).await?;
        ensure!(history.as_ref().is_ok_and(|events| events.len() > 100), "{history:?}");
        let file = source.dir().join("file");
        let endpoint = source.client_url();
        run(&etcdctl, &["--endpoints", &endpoint, "snapshot", "save", text(&file)])?;
        let mut raised_hash = None;
        for to in [program(), etcd.clone()] {
            let what = format!("from ours: {}, to ours: {}", from.is_ours(), to.is_ours());
            let target = start_restored(to.clone(), &file, 0).await.context(what.clone())?;
            let client = target.connect().await?;
            assert_eq!(Content::read(&client).await?, seen, "{what}");
            assert_eq!(watched(&client, seen.hash.1, seen.revision).await?, history, "{what}");
            disarm(&client).await.context(what.clone())?;
            let raised_member = start_restored(to.clone(), &file, 1_000_000).await.context(what.clone())?;
            let client = raised_member.connect().await?;
            let revision = seen.revision + 1_000_000;
            assert_eq!(watched(&client, seen.revision, revision).await?, Err(revision), "{what}");
            let raised = Content::read(&client).await?;
            assert_eq!(
                (raised.revision, raised.hash.1, raised.hash.2),
                (revision, revision, revision),
                "{what}"
            );
            assert_eq!((&raised.now, &raised.before), (&seen.now, &seen.now), "{what}");
            assert_eq!(raised.leases, seen.leases, "{what}");
            assert_eq!(*raised_hash.get_or_insert(raised.hash), raised.hash, "{what}");
            disarm(&client).await.context(what.clone())?;
            // A snapshot of the restored member can be restored for both servers, too.
            let now = Content::read(&client).await?;
            let again = target.dir().join("again");
            raised_member.storage_is_current().await?;
            std::fs::write(&again, stream(&client).await?)?;
            for last in [program(), etcd.clone()] {
                let member = start_restored(last, &again, 0).await.context(what.clone())?;
                assert_eq!(Content::read(&member.connect().await?).await?, now, "{what}, and again");
            }
        }
    }
    Ok(())
}

/// Users and roles of etcd are still there after a restore to our server and back to etcd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_roles_survive_a_restore_to_our_server_and_back() -> Result<()> {
    let (Some(etcd), true) = (Program::etcd(), program().is_ours() && official("etcdutl").is_some()) else {
        skipped("users and roles", "etcd and its tools are not there");
        return Ok(());
    };
    let source = Member::start(etcd.clone()).await?;
    let client = source.connect().await?;
    client.put("k", "v").await?;
    let mut auth = AuthClient::new(client.channel.clone());
    for name in ["root", "reader"] {
        let user =
            pb::AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() };
        auth.user_add(user).await?;
        auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await?;
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await?;
    }
    let off = source.dir().join("off");
    source.storage_is_current().await?;
    std::fs::write(&off, stream(&client).await?)?;
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let token = auth.authenticate(login).await?.into_inner().token;
    let on = source.dir().join("on");
    let mut request = tonic::Request::new(pb::SnapshotRequest {});
    request.metadata_mut().insert("token", token.parse()?);
    let mut answers = client.maintenance.clone().snapshot(request).await?.into_inner();
    let mut bytes = Vec::new();
    while let Some(chunk) = answers.message().await? {
        bytes.extend_from_slice(&chunk.blob);
    }
    std::fs::write(&on, bytes)?;

    let ours = start_restored(program(), &off, 0).await?;
    let through = ours.dir().join("through");
    std::fs::write(&through, stream(&ours.connect().await?).await?)?;
    let back = start_restored(etcd, &through, 0).await?;
    let client = back.connect().await?;
    let mut auth = AuthClient::new(client.channel.clone());
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    let login = pb::AuthenticateRequest { name: "reader".into(), password: "secret".into() };
    auth.authenticate(login).await.context("the password is still the one it was")?;

    // If authentication was enabled, it still is.
    let ours = start_restored(program(), &on, 0).await?;
    let refused = ours.connect().await?.get("k").await.expect_err("the client has no token");
    ensure!(refused.message() == "etcdserver: user name is empty", "{refused}");
    Ok(())
}

/// Three members, each restored from the same snapshot, form one cluster with all data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_start_on_one_snapshot() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let source = Member::start(program()).await?;
    let client = source.connect().await?;
    fill(&client).await?;
    let seen = Content::read(&client).await?;
    let file = source.dir().join("file");
    std::fs::write(&file, stream(&client).await?)?;
    let mut members = start_three_restored(&file).await?;
    let mut clients = Vec::new();
    for member in &members {
        let client = member.connect().await?;
        assert_eq!(Content::read(&client).await?, seen, "{}", member.name());
        clients.push(client);
    }
    disarm(&clients[0]).await?;
    let list = clients[1].members(true).await?.members;
    let mut names: Vec<_> = list.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["a", "b", "c"]);
    // The cluster works without one member, and with it again.
    members[2].kill().await?;
    for at in 0..50 {
        eventually("a write", || async { Ok(clients[0].put(format!("w/{at}"), "1").await?) }).await?;
    }
    members[2].start_again().await?;
    let revision = clients[0].hash_kv(0).await?.header.unwrap_or_default().revision;
    for (client, member) in clients.iter().zip(&members).take(2) {
        eventually("the same everywhere", || async {
            let a = clients[0].hash_kv(revision).await?;
            let b = client.hash_kv(revision).await?;
            ensure!(a.hash == b.hash, "{}", member.name());
            Ok(())
        })
        .await?;
    }
    let last = members[2].connect().await?;
    eventually("the last one has it all", || async {
        let a = clients[0].hash_kv(revision).await?;
        let b = last.hash_kv(revision).await?;
        ensure!(a.hash == b.hash, "it differs");
        Ok(())
    })
    .await
}

/// Starts the three members of one cluster. The member with index `at` is restored from `file(at)`.
async fn start_three_restored(file: &Path) -> Result<Vec<Member>> {
    let mut members = Vec::new();
    for name in ["a", "b", "c"] {
        let mut options = Options::new(program());
        options.name = name.to_owned();
        options.args.push("--feature-gates=InitialCorruptCheck=true".to_owned());
        members.push(Member::prepare(options)?);
    }
    let cluster: Vec<_> = members.iter().map(|m| format!("{}={}", m.name(), m.peer_url())).collect();
    for member in &mut members {
        member.options_mut().initial_cluster = Some(cluster.join(","));
        restore_for(member, file, 0)?;
        member.spawn()?;
    }
    for member in &mut members {
        member.ready().await?;
    }
    Ok(members)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_serves_snapshots() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(program(), 1)).await?;
    cluster.client(0).put("k", "v").await?;
    let learner = cluster.create_member().await?;
    cluster.add(learner, true, 0).await?;
    cluster[learner].start_again().await?;
    let client = cluster.client(learner);
    eventually("the learner has the data", || async {
        ensure!(client.get_serializable("k").await?.is_some(), "not yet");
        Ok(())
    })
    .await?;
    stream(&client).await?;
    cluster.finish().await
}

/// Clients that do not read their snapshots do not block others. When such a client disconnects, its snapshot ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_snapshots_do_not_block_others() -> Result<()> {
    let member = Member::start(program()).await?;
    let client = member.connect().await?;
    for at in 0..40 {
        client.put(format!("k/{at}"), vec![b'v'; 1_000_000]).await?;
    }
    let mut given_up = Vec::new();
    for _ in 0..8 {
        // Each has its own connection, because unread data blocks the other calls on a connection.
        let client = member.connect().await?;
        let mut answers = client.maintenance.clone().snapshot(pb::SnapshotRequest {}).await?.into_inner();
        answers.message().await?.context("a chunk")?;
        given_up.push(answers);
    }
    // While these eight wait, two more are served.
    let (a, b) = tokio::join!(stream(&client), stream(&client));
    ensure!(a?.len() > 40_000_000 && b?.len() > 40_000_000);
    drop(given_up);
    client.put("k", "v").await?;
    if program().is_ours() {
        eventually("the threads end", || async {
            let gone = member.log().matches("the client of a database snapshot has gone").count();
            ensure!(gone == 8, "{gone} have");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
