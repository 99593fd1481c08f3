//! A restored member meets members that have run, while no leader runs.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Program, Shape, eventually};

use super::put_eventually;

const REFUSAL: &str = "refuses its vote to a member that was not restored from the same snapshot";

async fn save(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let file = cluster.dir().join(name);
    std::fs::write(&file, crate::snapshot::stream(&cluster.client(0)).await?)?;
    Ok(file)
}

async fn kill_all(cluster: &mut Cluster) -> Result<()> {
    for at in 0..cluster.len() {
        cluster[at].kill().await?;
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
async fn keeps_the_write(mut cluster: Cluster) -> Result<()> {
    put_eventually(&cluster, 0, "saved", "v").await?;
    let snapshot = save(&cluster, "later").await?;
    cluster[2].terminate().await?;
    put_eventually(&cluster, 0, "acknowledged", "v").await?;
    cluster[0].kill().await?;
    cluster[1].kill().await?;
    restore(&mut cluster, 0, &snapshot)?;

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
    keeps_the_write(Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_member_votes_only_for_a_member_of_the_same_restore() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?;
    let snapshot = save(&cluster, "first").await?;
    kill_all(&mut cluster).await?;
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
    keeps_the_write(cluster).await
}
