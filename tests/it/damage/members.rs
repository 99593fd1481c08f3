//! The sweep for a member of a cluster: writes go on, none is lost, and no other member stops. Among
//! Quorate's members, the damaged one repairs itself.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::{Cluster, Program, Shape, eventually, files};
use tokio::time::timeout;

use super::harm::cases;
use super::writes::{PREFIX, Writes};
use crate::cluster::divergence::alarms;
use crate::cluster::move_leader;

/// The members 0 and 3 are always ours.
const LEARNER: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    Follower,
    Learner,
}

async fn stop_all(cluster: &mut Cluster) -> Result<()> {
    for at in (0..cluster.len()).rev() {
        if cluster[at].runs() {
            cluster[at].kill().await?;
        }
    }
    Ok(())
}

/// Starts the cluster, of which one member has damage.
async fn outcome(cluster: &mut Cluster, writes: &Writes, role: Role) -> Result<&'static str> {
    let at = if role == Role::Learner { LEARNER } else { 0 };
    let others = cluster.others(&[at]);
    (0..cluster.len()).try_for_each(|at| cluster[at].spawn())?;
    for other in &others {
        cluster[*other].ready().await?;
    }
    let mut outcome = "refuses";
    if cluster[at].ready().await.is_ok() {
        let target_id = cluster.id(usize::from(role != Role::Leader)).await;
        let leader = cluster.leader_among(&[1, 2]);
        if let (Ok(target_id), Ok(Ok(leader))) = (target_id, timeout(Duration::from_secs(1), leader).await) {
            cluster.client(leader).maintenance.move_leader(pb::MoveLeaderRequest { target_id }).await.ok();
        }
        outcome = match timeout(Duration::from_secs(10), cluster.client(at).list(PREFIX)).await {
            Ok(Ok(list)) => writes.are_in(&list).map(|()| "serves all")?,
            _ => "fails the read",
        };
    }
    for other in others {
        let client = cluster.client(other);
        eventually("a put", || async { Ok(timeout(Duration::from_secs(2), client.put("new", "")).await??) })
            .await?;
        writes.are_served_by(&client).await.with_context(|| format!("member {other}"))?;
        ensure!(eventually("the alarms", || alarms(cluster, other)).await?.is_empty(), "there is an alarm");
    }
    Ok(outcome)
}

/// Starts the damaged member again whenever it ends, as systemd would, until it serves all writes.
async fn repair(cluster: &mut Cluster, writes: &Writes, at: usize) -> Result<()> {
    let repaired = async {
        loop {
            if !cluster[at].runs() {
                cluster[at].spawn()?;
            }
            if let Ok(Ok(list)) = timeout(Duration::from_secs(2), cluster.client(at).list(PREFIX)).await {
                return writes.are_in(&list);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(90), repaired).await.with_context(|| cluster[at].log_tail())??;
    super::are_equal(cluster).await?;
    eventually("three voters and a learner", || async {
        let members = cluster.client(at).members(true).await?.members;
        ensure!(
            members.len() == 4 && members.iter().filter(|member| member.is_learner).count() == 1,
            "{members:?}"
        );
        Ok(())
    })
    .await
}

async fn sweep(others: Program, role: Role) -> Result<()> {
    let repairs = others.is_ours();
    let shape = Shape::new(others, 3).arg("--strict-reconfig-check=false").arg("--snapshot-count=100");
    let mut cluster = Cluster::start(shape).await?;
    cluster.add_learner(Program::ours(), &["--serve-as-learner"]).await?;
    cluster[LEARNER].start_again().await?;
    cluster[0].terminate().await?;
    cluster[0].change_program(Program::ours())?;
    cluster[0].start_again().await?;
    let at = if role == Role::Learner { LEARNER } else { 0 };
    let mut writes = Writes::default();
    let older = cluster.dir().join("older");
    for numbers in [0..300, 200..500] {
        writes.put(&cluster.client(1), numbers).await?;
        writes.are_served_by(&cluster.client(at)).await?;
        if !older.exists() {
            super::defragment(&cluster[at]).await?;
        }
        cluster[at].terminate().await?;
        if !older.exists() {
            files::copy(&cluster[at].data_dir(), &older)?;
        }
        cluster[at].start_again().await?;
    }
    move_leader(&mut cluster, usize::from(role != Role::Leader)).await?;
    writes.put(&cluster.client(1), 450..550).await?;
    writes.are_served_by(&cluster.client(at)).await?;
    super::kill_at_rest(&mut cluster[at]).await?;
    stop_all(&mut cluster).await?;

    let dirs = (0..cluster.len()).map(|at| (cluster[at].data_dir(), cluster[at].dir().join("sound")));
    let dirs: Vec<_> = dirs.collect();
    dirs.iter().try_for_each(|(dir, sound)| files::copy(dir, sound))?;
    for case in cases(&dirs[at].1, &older, 2)? {
        dirs.iter().try_for_each(|(dir, sound)| files::copy(sound, dir))?;
        case.inject(&dirs[at].0, &older)?;
        let is_of_log = repairs && case.file.starts_with("member/wal");
        cluster[at].options_mut().args.retain(|flag| flag != "--auto-membership");
        match role {
            // With the flag, the learner would ask for a vote.
            Role::Learner if is_of_log => super::request_repair(&cluster[at])?,
            _ if is_of_log => cluster[at].options_mut().args.push("--auto-membership".into()),
            _ => {}
        }
        let outcome = outcome(&mut cluster, &writes, role).await.with_context(|| format!("{case:?}"))?;
        // One bit can turn the number of the format into that of a later release.
        if repairs && !cluster[at].log().contains("written by a newer release") {
            repair(&mut cluster, &writes, at).await.with_context(|| format!("{case:?}"))?;
        }
        println!("{case:?}: {outcome}; repaired: {}", dirs[at].0.join("member/repairs").exists());
        stop_all(&mut cluster).await?;
    }
    cluster.finish().await
}

async fn sweep_mixed(role: Role) -> Result<()> {
    let Some(etcd) = Program::etcd_or_skip() else { return Ok(()) };
    sweep(etcd, role).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_leader_stops_only_itself() -> Result<()> {
    sweep(Program::ours(), Role::Leader).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_follower_stops_only_itself() -> Result<()> {
    sweep(Program::ours(), Role::Follower).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_learner_stops_only_itself() -> Result<()> {
    sweep(Program::ours(), Role::Learner).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_leader_of_etcd_stops_only_itself() -> Result<()> {
    sweep_mixed(Role::Leader).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_follower_of_etcd_stops_only_itself() -> Result<()> {
    sweep_mixed(Role::Follower).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_learner_of_etcd_stops_only_itself() -> Result<()> {
    sweep_mixed(Role::Learner).await
}
