//! A restored member meets members that have run.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Program, Shape, eventually};

use super::put_eventually;
use crate::damage::ends_with;

const REFUSAL: &str = "refuses to vote after its restore";
const WAITING: &str = "it waits until one of the members";
const LIFTED: &str = "the fence is lifted";

async fn save(cluster: &Cluster) -> Result<PathBuf> {
    cluster[0].storage_is_current().await?;
    let file = cluster.dir().join("snapshot");
    std::fs::write(&file, crate::snapshot::stream(&cluster.client(0)).await?)?;
    Ok(file)
}

async fn stop_all(cluster: &mut Cluster) -> Result<()> {
    for at in 0..cluster.len() {
        cluster[at].terminate().await?;
    }
    Ok(())
}

/// Restores a stopped member with the token of its cluster, so that it keeps its ids.
fn restore(cluster: &mut Cluster, at: usize, snapshot: &Path) -> Result<()> {
    let member = &mut cluster[at];
    member.wipe()?;
    let members = member.options().initial_cluster.clone().context("a cluster")?;
    let output = member.restore_in_cluster(&Program::etcdutl(), snapshot, &members).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Only the members 0 and 1 have a write. Then 0 is restored, and meets 2.
async fn keeps_the_write(mut cluster: Cluster, snapshot: &Path) -> Result<()> {
    put_eventually(&cluster, 2, "known to all", "v").await?;
    cluster[2].terminate().await?;
    put_eventually(&cluster, 0, "acknowledged", "v").await?;
    cluster[0].kill().await?;
    cluster[1].kill().await?;
    restore(&mut cluster, 0, snapshot)?;

    cluster[0].spawn()?;
    cluster[2].spawn()?;
    cluster[0].logs(REFUSAL).await?;
    cluster[1].spawn()?;
    put_eventually(&cluster, 1, "after", "v").await?;
    eventually("the lagging member has the write", || async {
        ensure!(cluster.client(2).get("acknowledged").await?.is_some(), "it is lost");
        Ok(())
    })
    .await
}

/// Regression: the restored member elected the lagging one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_restored_alone_elects_no_lagging_member() -> Result<()> {
    let cluster = Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?;
    let snapshot = save(&cluster).await?;
    keeps_the_write(cluster, &snapshot).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_member_votes_at_a_late_start_but_not_after_a_second_restore() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?;
    let snapshot = save(&cluster).await?;
    stop_all(&mut cluster).await?;
    for at in 0..3 {
        restore(&mut cluster, at, &snapshot)?;
    }
    cluster[0].spawn()?;
    cluster[1].spawn()?;
    put_eventually(&cluster, 0, "k", "v").await?;

    // The third member starts late, and the quorum needs its vote.
    cluster[0].kill().await?;
    cluster[1].kill().await?;
    cluster[0].spawn()?;
    cluster[2].spawn()?;
    put_eventually(&cluster, 2, "late", "v").await?;
    cluster[1].start_again().await?;
    keeps_the_write(cluster, &snapshot).await
}

/// Regression: the two restored members refused the third, and then served without its writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_restored_members_elect_no_leader_until_the_old_member_stops() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?;
    let snapshot = save(&cluster).await?;
    put_eventually(&cluster, 2, "acknowledged", "v").await?;
    stop_all(&mut cluster).await?;
    cluster[2].spawn()?;
    for at in [0, 1] {
        restore(&mut cluster, at, &snapshot)?;
        cluster[at].spawn()?;
        cluster[at].logs(REFUSAL).await?;
    }
    cluster[0].logs("failed to publish local member").await?;
    ensure!(!cluster[0].log().contains("the cluster has a leader"), "the restored members have a leader");

    cluster[2].kill().await?;
    put_eventually(&cluster, 0, "k", "v").await?;
    ensure!(cluster.client(1).get("acknowledged").await?.is_none(), "the cluster is back at the snapshot");
    Ok(())
}

/// Regression: the leader resumed its heartbeats, and both followers stored a fence.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_that_are_restored_before_their_leader_serve_with_it() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?;
    let snapshot = save(&cluster).await?;
    put_eventually(&cluster, 2, "after the snapshot", "v").await?;
    let leader = cluster.leader().await?;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    for at in followers {
        cluster[at].terminate().await?;
        restore(&mut cluster, at, &snapshot)?;
    }
    cluster[leader].logs("it stops its heartbeats").await?;
    for at in followers {
        cluster[at].spawn()?;
        cluster[at].logs(REFUSAL).await?;
    }

    cluster[leader].kill().await?;
    restore(&mut cluster, leader, &snapshot)?;
    cluster[leader].spawn()?;
    for at in 0..3 {
        put_eventually(&cluster, at, "k", "v").await?;
        ensure!(cluster.client(at).get("after the snapshot").await?.is_none(), "it is not restored");
    }
    cluster.finish().await
}

/// Regression: a member that its old leader had fenced never started again, although all others were restored too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_member_starts_once_the_others_are_restored_too() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?;
    let snapshot = save(&cluster).await?;
    let leader = cluster.leader().await?;
    let [first, second] = [(leader + 1) % 3, (leader + 2) % 3];
    put_eventually(&cluster, first, "after the snapshot", "v").await?;
    cluster[first].terminate().await?;
    restore(&mut cluster, first, &snapshot)?;
    cluster[first].spawn()?;
    ends_with(&mut cluster[first], "which it had acknowledged").await?;

    // The fence stays while a member with the old data answers, and while no member answers.
    cluster[second].terminate().await?;
    restore(&mut cluster, second, &snapshot)?;
    cluster[leader].logs("it stops its heartbeats").await?;
    cluster[second].spawn()?;
    cluster[second].logs(REFUSAL).await?;
    let advice = "to take the whole cluster back, restore and start them";
    cluster[first].spawn()?;
    ends_with(&mut cluster[first], advice).await?;
    cluster[leader].kill().await?;
    cluster[second].kill().await?;
    cluster[first].spawn()?;
    cluster[first].logs(WAITING).await?;
    ensure!(!cluster[first].log().contains(LIFTED), "nobody has answered");

    restore(&mut cluster, leader, &snapshot)?;
    cluster[leader].spawn()?;
    put_eventually(&cluster, first, "k", "v").await?;
    ensure!(cluster.client(first).get("after the snapshot").await?.is_none(), "it is not restored");
    Ok(())
}

/// Regression: fenced members exited while no other member ran, although they all had the same restore.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fenced_members_lift_the_fences_of_each_other() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 5).without_turn()).await?;
    let snapshot = save(&cluster).await?;
    let leader = cluster.leader().await?;
    let [first, second] = [(leader + 1) % 5, (leader + 2) % 5];
    for at in [first, second] {
        put_eventually(&cluster, at, "after the snapshot", "v").await?;
        cluster[at].terminate().await?;
        restore(&mut cluster, at, &snapshot)?;
        cluster[at].spawn()?;
        ends_with(&mut cluster[at], "which it had acknowledged").await?;
    }
    for at in (0..5).filter(|at| ![first, second].contains(at)) {
        cluster[at].kill().await?;
    }

    cluster[first].spawn()?;
    cluster[first].logs(WAITING).await?;
    cluster[second].spawn()?;
    for at in [first, second] {
        cluster[at].logs(LIFTED).await?;
    }
    restore(&mut cluster, leader, &snapshot)?;
    cluster[leader].spawn()?;
    put_eventually(&cluster, first, "k", "v").await?;
    ensure!(cluster.client(first).get("after the snapshot").await?.is_none(), "it is not restored");
    Ok(())
}
