//! Followers notice that the leader's process has ended, and do not wait for the election timeout.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Cluster, Shape, eventually};

use super::{shape, within};

/// Less than the election timeout of [`start`]. So no timer of the members can make a test pass.
const PATIENCE: Duration = Duration::from_secs(40);

async fn start() -> Result<(Cluster, usize)> {
    let mut cluster =
        Cluster::start(Shape { heartbeat_ms: 500, election_ms: 50_000, ..shape(3).with_tls() }).await?;
    let leader = cluster.leader().await?;
    for at in cluster.others(&[leader]) {
        eventually("a follower has probed both peers", || async {
            ensure!(cluster[at].log().matches("peer became active").count() >= 2);
            Ok(())
        })
        .await?;
    }
    Ok((cluster, leader))
}

async fn followers_serve(cluster: &Cluster, leader: usize) -> Result<()> {
    for at in cluster.others(&[leader]) {
        within(PATIENCE, cluster.client(at).put("k", "v")).await?;
        within(PATIENCE, cluster.client(at).get("k")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_go_on_after_the_leader_is_killed() -> Result<()> {
    let (mut cluster, leader) = start().await?;
    cluster[leader].kill().await?;
    followers_serve(&cluster, leader).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quick_restart_does_not_hide_the_crash() -> Result<()> {
    let (mut cluster, leader) = start().await?;
    let followers = cluster.others(&[leader]);
    for &at in &followers {
        cluster[at].pause()?;
    }
    cluster[leader].kill().await?;
    // Otherwise the old leader would campaign at once.
    cluster[leader].options_mut().args.push("--initial-election-tick-advance=false".into());
    cluster[leader].spawn()?;
    eventually("its Raft runs", || async {
        ensure!(cluster[leader].log().contains("skipping initial election tick advance"));
        Ok(())
    })
    .await?;
    for &at in &followers {
        cluster[at].resume()?;
    }
    followers_serve(&cluster, leader).await?;
    cluster.finish().await
}
