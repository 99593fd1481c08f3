//! Our members in one cluster with real members of etcd. `tests/run releases` repeats these tests with etcd 3.5 and 3.6.

mod last_step;
mod lossy;
mod odd_requests;
mod puppet;
mod refusals;
mod replacing;
mod rules;

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb as pb;
use tests::{Client, Cluster, Member, Options, Program, Shape, eventually, free_port, http, skipped};

use crate::doctor::examine;

const SERVES: &str = "--serve-as-learner";
const EXIT_TIME: Duration = Duration::from_secs(60);

/// Members of etcd that accept a change of the members at once.
fn etcds(members: usize) -> Option<Shape> {
    let Some(etcd) = Program::etcd() else {
        skipped("mixed clusters", "REAL_ETCD_BIN is not set");
        return None;
    };
    let shape = Shape::new(etcd, members).arg("--strict-reconfig-check=false").arg("--snapshot-count=1000");
    Some(shape.arg("--unsafe-no-fsync").without_turn())
}

/// One etcd, and a running learner with the index 1.
async fn pair(shape: Shape, flags: &[&str]) -> Result<Cluster> {
    let mut cluster = Cluster::start(shape).await?;
    cluster.add_learner(Program::ours(), flags).await?;
    cluster[1].start_again().await?;
    Ok(cluster)
}

/// Writes until etcd has purged its log, of which it keeps 5,000 entries.
async fn outrun(client: Client) -> Result<()> {
    let client = &client;
    let put = |at| {
        eventually(
            "a put",
            move || async move { Ok(client.put(format!("key/{at}"), "value").await.map(drop)?) },
        )
    };
    stream::iter(0..6500).map(put).buffer_unordered(64).try_collect().await
}

/// Writes through the learner, and compares it with the first member.
async fn agrees(cluster: &Cluster, learner: usize) -> Result<()> {
    eventually("the learner has etcd's data", || async {
        let ours = cluster.client(learner);
        let etcd = cluster.client(0);
        let revision = ours.put("through", "the learner").await?.revision;
        ensure!(etcd.members(true).await?.members == ours.members(true).await?.members);
        ensure!(etcd.hash_kv(revision).await?.hash == ours.hash_kv(revision).await?.hash);
        ensure!(etcd.status().await?.raft_term == ours.status().await?.raft_term);
        Ok(())
    })
    .await
}

/// A member to which the leader could not connect followed the log, but never became ready, and proposed nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_proposes_although_the_leader_cannot_connect_to_it() -> Result<()> {
    let Some(shape) = etcds(1) else { return Ok(()) };
    let mut cluster = pair(shape, &[SERVES]).await?;
    cluster[1].terminate().await?;
    cluster[1].options_mut().args.push(format!("--listen-peer-urls=http://127.0.0.1:{}", free_port()));
    cluster[1].start_again().await?;
    agrees(&cluster, 1).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_follows_through_snapshots_restarts_and_new_members() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape.with_tls()).await?;
    outrun(cluster.client(0)).await?;
    let learner = cluster.add_learner(Program::ours(), &[SERVES]).await?;
    cluster[learner].start_again().await?;
    cluster[learner].logs("imported etcd's snapshot").await?;
    agrees(&cluster, learner).await?;

    // The learner itself replaces a voter by one that then leads.
    cluster.remove(cluster.id(2).await?, learner).await?;
    cluster[2].wait_exit(EXIT_TIME).await?;
    agrees(&cluster, learner).await?;
    let new = cluster.create_member().await?;
    cluster.add(new, false, learner).await?;
    cluster[new].spawn()?;
    // After a snapshot, etcd proposes nothing until it has applied another entry.
    cluster[new].logs("applied snapshot").await?;
    agrees(&cluster, learner).await?;
    cluster[new].ready().await?;
    crate::cluster::move_leader(&mut cluster, new).await?;
    agrees(&cluster, learner).await?;

    // An etcd that has just sent a snapshot keeps its log, unless it restarts.
    for at in [learner, new, 0, 1] {
        cluster[at].terminate().await?;
    }
    cluster[0].spawn()?;
    cluster[1].start_again().await?;
    outrun(cluster.client(0)).await?;
    cluster[learner].spawn()?;
    cluster[learner].logs("importing etcd's snapshot").await?;
    cluster[learner].kill().await?;
    cluster[learner].start_again().await?;
    agrees(&cluster, learner).await?;

    cluster.remove(cluster.id(learner).await?, 0).await?;
    ensure!(cluster[learner].wait_exit(EXIT_TIME).await?.success());
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_learner_reports_and_archives_without_entries_of_its_own() -> Result<()> {
    let Some(shape) = etcds(1) else { return Ok(()) };
    let store = tempfile::tempdir()?;
    let url = format!("file://{}", store.path().display());
    let flags = [&format!("--archive={url}"), "--archive-interval=1s", "--quota-backend-bytes=1"];
    let mut cluster = pair(shape, &flags).await?;
    let format = std::fs::read_to_string(cluster[1].data_dir().join("member/quorate-format"))?;
    ensure!(format.starts_with("format 6\nformat 3\n"), "{format}");
    let etcd = cluster.client(0);
    let refusal = cluster.client(1).put("k", "v").await.unwrap_err();
    ensure!(refusal.message() == "etcdserver: rpc not supported for learner");
    let archived = async |cluster: &Cluster, value| {
        let before = etcd.status().await?;
        let revision = etcd.put("k", value).await?.revision;
        let fact = format!("m1 follows etcd {}; same data at revision {revision}", before.version);
        let restored = eventually("the doctor and the archive have the put", || async {
            let examination = examine(&cluster[0].client_url(), &[])?;
            ensure!(examination.report.to_string().contains(&fact), "{:#}", examination.report);
            ensure!(examination.troubles()?.iter().all(|trouble| !trouble.contains("quota")));
            let member = Member::prepare(Options::new(cluster[0].options().program.clone()))?;
            let mut restore: Command = member.restore(&Program::etcdutl(), url.as_ref());
            let output = restore.arg(format!("--to-revision={revision}")).output()?;
            ensure!(output.status.success(), "{output:?}");
            Ok(member)
        });
        let restored = restored.await?;
        ensure!(
            etcd.status().await?.raft_index == before.raft_index + 1,
            "the learner has proposed an entry"
        );
        let version = http(cluster[1].peer_port(), "GET", "/version")?.2;
        ensure!(version.contains(&before.version), "{version}");
        Ok(restored)
    };
    archived(&cluster, "first").await?;
    // Regression: after this, the learner could compare no hash.
    etcd.clone().kv.compact(pb::CompactionRequest { revision: 0, physical: true }).await?;
    cluster[1].kill().await?;
    cluster[1].start_again().await?;
    let mut restored = archived(&cluster, "second").await?;
    ensure!(!cluster[1].log().contains("a new branch"));
    // The archive restores a member of etcd.
    restored.start_again().await?;
    ensure!(restored.connect().await?.hash_kv(3).await?.hash == etcd.hash_kv(3).await?.hash);
    cluster.finish().await
}

/// Regression test: etcd read its whole database for a hash, and applied no writes meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_database_is_hashed_by_etcd_only_while_nobody_writes() -> Result<()> {
    const SAME: &str = "has the same data as etcd";
    let Some(shape) = etcds(1) else { return Ok(()) };
    let mut cluster = Cluster::start(shape).await?;
    let mut etcd = cluster.client(0);
    etcd.put("large", vec![0; 200_000]).await?;
    cluster.add_learner(Program::ours(), &["--data-check-rate=1KiB"]).await?;
    cluster[1].start_again().await?;
    for round in 0.. {
        if cluster[1].log().contains(SAME) {
            break;
        }
        ensure!(round < 40, "no comparison");
        etcd.put("k", "superseded").await?;
        let revision = etcd.put("k", "kept").await?.revision;
        tokio::time::sleep(Duration::from_millis(1500)).await;
        etcd.kv.compact(pb::CompactionRequest { revision, physical: true }).await?;
    }
    let hashes = |cluster: &Cluster| cluster[0].metric("etcd_mvcc_hash_rev_duration_seconds_count");
    ensure!(hashes(&cluster)? == 0.0);
    // A start ends the pause after a comparison.
    cluster[1].kill().await?;
    cluster[1].start_again().await?;
    eventually("a hash without writes", || async {
        ensure!(hashes(&cluster)? > 0.0);
        Ok(())
    })
    .await
}
