//! Moves of clusters that are damaged, or have unusual requests at the end of their logs, and the dry run.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use serde_json::Value;
use tests::{Cluster, Member, Options, Program, Shape, eventually, http};

use super::{End, adopt, begin_to_adopt, etcd};
use crate::program;

/// Replaces a text in the database of a stopped etcd.
fn damage(member: &Member, sound: &[u8], damaged: &[u8]) -> Result<()> {
    let path = member.data_dir().join("member/snap/db");
    let mut bytes = fs::read(&path)?;
    let places: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(sound)).collect();
    ensure!(!places.is_empty(), "the database lacks the text");
    places.into_iter().for_each(|at| bytes[at..at + damaged.len()].copy_from_slice(damaged));
    Ok(fs::write(path, bytes)?)
}

/// The exit status and the JSON of `etcdutl migrate --check`.
fn check(dir: &Path) -> Result<(Option<i32>, Value)> {
    let output = Command::new(Program::etcdutl())
        .args(["migrate", "--check", "-wjson", "--from-etcd"])
        .arg(dir)
        .output()?;
    Ok((output.status.code(), serde_json::from_slice(&output.stdout)?))
}

/// The length and the time of the last change of all files and directories below `dir`.
fn files(dir: &Path) -> Result<BTreeMap<PathBuf, (u64, std::time::SystemTime)>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let (path, metadata) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
        if metadata.is_dir() {
            found.extend(files(&path)?);
        }
        found.insert(path, (metadata.len(), metadata.modified()?));
    }
    Ok(found)
}

async fn continue_alone(member: &mut Member) -> Result<()> {
    member.options_mut().program = program();
    member.options_mut().args.retain(|flag| flag != "--enable-v2");
    member.options_mut().args.push("--adopt".to_owned());
    member.start_again().await
}

/// Regression: the damaged member had the newest log, and its data replaced that of the two sound members. Here it leads,
/// stops last, and has accused a sound member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_majority_replaces_the_data_of_a_damaged_member() -> Result<()> {
    let Some(etcd) = etcd() else { return Ok(()) };
    let mut cluster = Cluster::start(Shape::new(etcd, 3)).await?;
    let leader = cluster.leader().await?;
    let client = cluster.client(leader);
    let others = cluster.others(&[leader]);
    client.put("price", "GOOD-VALUE").await?;
    for client in cluster.clients() {
        client.get("price").await?;
    }
    let action = AlarmAction::Activate.into();
    let alarm = pb::AlarmType::Corrupt.into();
    let member_id = cluster.id(others[0]).await?;
    client.maintenance.clone().alarm(pb::AlarmRequest { action, member_id, alarm }).await?;
    for at in others {
        cluster[at].terminate().await?;
    }
    tokio::time::timeout(super::WRITE_TIMEOUT, client.put("unacknowledged", "v")).await.ok();
    cluster[leader].terminate().await?;
    damage(&cluster[leader], b"GOOD-VALUE", b"EVIL-VALUE")?;
    let (_, outlook) = check(&cluster[leader].data_dir())?;
    ensure!(outlook["warnings"].to_string().contains("alarm CORRUPT names"), "{outlook}");

    adopt(&mut cluster, End::Stopped).await?;
    for client in cluster.clients() {
        let price = eventually("a read", || async { Ok(client.get("price").await?) }).await?;
        ensure!(price.as_ref().is_some_and(|price| price.value == "GOOD-VALUE"), "{price:?}");
    }
    eventually("the alarm no longer blocks writes", || async { Ok(client.put("new", "v").await?) }).await?;
    cluster.finish().await
}

/// Regression: the slowest member got its vote before it had joined, and then took that for a second start on etcd's files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_vote_counts_as_joined_only_after_it_has_run() -> Result<()> {
    let Some(etcd) = etcd() else { return Ok(()) };
    let mut cluster = Cluster::start(Shape::new(etcd, 2)).await?;
    for at in 0..2 {
        cluster[at].terminate().await?;
    }
    adopt(&mut cluster, End::Stopped).await?;
    // Beside two voters, a third gets its vote at once.
    let absent = cluster.create_member().await?;
    let absent = cluster.add(absent, false, 0).await?;
    cluster.client(0).put("k", "v").await?;

    let (.., report) = http(cluster[0].peer_port(), "GET", "/adoption")?;
    ensure!(report.contains(&cluster.id(1).await?.to_string()), "{report}");
    ensure!(!report.contains(&absent.to_string()), "{report}");
    Ok(())
}

/// Regression: DNS lacked the name of one pod. That member continued the cluster, the two others did so too, and it never joined them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_the_others_cannot_reach_joins_them() -> Result<()> {
    let Some(etcd) = etcd() else { return Ok(()) };
    let mut cluster = Cluster::start(Shape::new(etcd, 3).with_network()).await?;
    cluster.client(0).put("k", "v").await?;
    // Of equal logs, that of the highest id is the newest.
    let mut ids = Vec::new();
    for at in 0..3 {
        cluster.client(at).get("k").await?;
        ids.push((cluster.id(at).await?, at));
    }
    let (_, newest) = ids.into_iter().max().context("no member")?;
    (0..3).try_for_each(|at| cluster[at].pause())?;
    for at in 0..3 {
        cluster[at].kill().await?;
    }
    let others = cluster.others(&[newest]);
    others.iter().for_each(|other| cluster.network().refuse(*other, newest));
    begin_to_adopt(&mut cluster)?;
    eventually("the others serve", || async { Ok(cluster.client(others[0]).put("k", "2").await?) }).await?;
    cluster.network().heal();
    eventually("it has joined them", || async { Ok(cluster.client(newest).put("k", "3").await?) }).await?;
    cluster.finish().await
}

/// Regression: the member ignored the flag, and waited for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_member_without_its_copy_names_the_way_back() -> Result<()> {
    let Some(etcd) = etcd() else { return Ok(()) };
    let mut cluster = Cluster::start(Shape::new(etcd, 3).with_network()).await?;
    cluster.client(0).put("k", "v").await?;
    for at in 0..3 {
        cluster[at].kill().await?;
    }
    // The copy needs several round trips, which leaves time to cut the members apart.
    cluster.network().delay(Duration::from_millis(700));
    begin_to_adopt(&mut cluster)?;
    let joiner = eventually("a member gives up its data", || async {
        let joins = |at: &usize| cluster[*at].log().contains("another member has continued the cluster");
        (0..3).find(joins).context("none has joined")
    });
    let joiner = joiner.await?;
    for at in cluster.others(&[joiner]) {
        cluster[at].kill().await?;
    }
    cluster[joiner].logs("opened the state").await?;
    cluster[joiner].kill().await?;

    cluster[joiner].options_mut().args.push("--force-new-cluster".to_owned());
    cluster[joiner].spawn()?;
    let status = cluster[joiner].wait_exit(Duration::from_secs(60)).await?;
    let log = cluster[joiner].log_tail();
    ensure!(!status.success() && log.contains("go back to etcd's files in the folder member.etcd"), "{log}");
    ensure!(cluster[joiner].data_dir().join("member.etcd/snap/db").exists());
    cluster.finish().await
}

/// Regression: with authentication, the transaction of a lock at the end of the log stopped the move.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_that_only_the_log_has_moves_too() -> Result<()> {
    let Some(etcd) = etcd() else { return Ok(()) };
    let mut member =
        Member::start_with(Options::new(etcd).arg("--bcrypt-cost=4").arg("--backend-batch-interval=1h"))
            .await?;
    let client = member.connect().await?;
    client.lease.clone().lease_grant(pb::LeaseGrantRequest { ttl: 3600, id: 7 }).await?;
    let mut auth = client.auth.clone();
    let name = "root".to_owned();
    auth.user_add(pb::AuthUserAddRequest { name: name.clone(), password: "pw".into(), ..Default::default() })
        .await?;
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    let put = pb::request_op::Request::RequestPut(pb::PutRequest {
        key: "lock".into(),
        lease: 7,
        ..Default::default()
    });
    let txn = pb::TxnRequest { success: vec![pb::RequestOp { request: Some(put) }], ..Default::default() };
    client.kv.clone().txn(client.log_in("root", "pw").await?.request(txn)).await?;
    member.kill().await?;

    continue_alone(&mut member).await?;
    let client = member.connect().await?;
    let range = pb::RangeRequest { key: "lock".into(), ..Default::default() };
    let found =
        client.kv.clone().range(client.log_in("root", "pw").await?.request(range)).await?.into_inner();
    ensure!(found.kvs.first().is_some_and(|lock| lock.lease == 7), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dry_run_has_the_result_of_the_move_and_changes_nothing() -> Result<()> {
    let Some(etcd) = etcd() else { return Ok(()) };
    let mut member = Member::start(etcd).await?;
    member.connect().await?.put("the-key", "v").await?;
    let dir = member.data_dir();
    let refused = |text: &str| {
        let (status, outlook) = check(&dir)?;
        ensure!(
            status == Some(1) && outlook["canMove"] == false && outlook["reason"].to_string().contains(text),
            "{outlook}"
        );
        Ok(())
    };
    refused("stop it first")?;
    member.terminate().await?;
    let before = files(&dir)?;
    let (status, outlook) = check(&dir)?;
    ensure!(status == Some(0) && outlook["canMove"] == true && outlook["revision"] == 2, "{outlook}");
    ensure!(files(&dir)? == before);

    // The length of the key in its row.
    damage(&member, b"\x07the-key", b"\x7fthe-key")?;
    refused("is damaged")?;
    damage(&member, b"\x7fthe-key", b"\x07the-key")?;
    continue_alone(&mut member).await?;
    refused("belongs to this server already")
}

/// Regressions: the members of the cluster before a restore, and a repeated `user add`, stopped the move. Keys of the v2
/// API vanished without consent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd and etcdctl 3.4, in the directory ETCD_3_4_DIR"]
async fn a_restored_etcd_3_4_moves_only_with_consent_to_drop_its_v2_keys() -> Result<()> {
    let programs = PathBuf::from(std::env::var_os("ETCD_3_4_DIR").context("ETCD_3_4_DIR is not set")?);
    let options = || Options::new(Program::at(programs.join("etcd"), false)).arg("--enable-v2");
    let first = Member::start_with(options()).await?;
    first.connect().await?.put("k", "v").await?;
    let etcdctl = programs.join("etcdctl");
    let snapshot = first.dir().join("snapshot.db");
    let saved = Command::new(&etcdctl)
        .args(["--endpoints", &first.client_url(), "snapshot", "save"])
        .arg(&snapshot)
        .output()?;
    let mut member = Member::prepare(options().arg("--snapshot-count=5"))?;
    let restored = member.restore(&etcdctl, &snapshot).output()?;
    ensure!(saved.status.success() && restored.status.success(), "{saved:?} {restored:?}");
    member.start_again().await?;
    // Some of the keys are in a Raft snapshot, and the others in the log.
    for key in 0..8 {
        let mut stream = TcpStream::connect(("127.0.0.1", member.client_port()))?;
        write!(stream, "PUT /v2/keys/old/{key}?value=v HTTP/1.0\r\n\r\n")?;
        stream.read_to_end(&mut Vec::new())?;
    }
    let add = pb::AuthUserAddRequest { name: "alice".into(), password: "pw".into(), ..Default::default() };
    let mut auth = member.connect().await?.auth;
    auth.user_add(add.clone()).await?;
    auth.user_add(add).await.expect_err("the user exists");
    member.terminate().await?;

    let (_, outlook) = check(&member.data_dir())?;
    let reason = outlook["reason"].to_string();
    ensure!(reason.contains("keys: 8,") && reason.contains("--drop-v2-keys"), "{outlook}");
    continue_alone(&mut member).await.expect_err("nobody has agreed to the loss");
    ensure!(member.log().contains("--v2-deprecation=write-only-drop-data"));
    member.options_mut().args.push("--v2-deprecation=write-only-drop-data".to_owned());
    continue_alone(&mut member).await?;
    let client = member.connect().await?;
    ensure!(client.get("k").await?.is_some() && client.members(true).await?.members.len() == 1);
    ensure!(member.log().contains("keys of the v2 API"));
    Ok(())
}
