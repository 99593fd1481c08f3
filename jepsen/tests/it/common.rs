//! Helpers for tests of whole clusters.

use anyhow::{Result, ensure};
use jepsen::cluster::{Cluster, Shape};
use tests::eventually;
use tokio::sync::{Mutex, MutexGuard};

/// Only one cluster may run at a time: with several on few cores, elections would be late for lack of processor time.
pub static TURN: Mutex<()> = Mutex::const_new(());

/// Waits for its turn, then starts a cluster with short election timeouts.
pub async fn start(mut shape: Shape) -> Result<(MutexGuard<'static, ()>, Cluster)> {
    let turn = TURN.lock().await;
    shape.heartbeat_ms = 50;
    shape.election_ms = 500;
    Ok((turn, Cluster::start(shape).await?))
}

/// Checks that each member has `count` keys below the prefix.
pub async fn has_all(cluster: &Cluster, prefix: &str, count: usize) -> Result<()> {
    for at in cluster.all() {
        let client = cluster.client(at);
        let found = eventually("a read", || async { Ok(client.count(&format!("{prefix}/")).await?) }).await?;
        ensure!(found == count as i64, "member {at} has {found} of {count}");
    }
    Ok(())
}

/// Checks that the cluster works again: each member accepts a write, and all have the same data, users and roles.
pub async fn has_recovered(cluster: &mut Cluster) -> Result<()> {
    for at in cluster.all() {
        let client = cluster.client(at);
        eventually("each member takes writes again", || async {
            Ok(client.put(format!("whole/{at}"), "1").await?)
        })
        .await?;
    }
    let ends = cluster.finish().await?;
    ensure!(ends.len() == cluster.len());
    ensure!(
        ends.iter()
            .all(|end| (end.revision, end.hash, &end.access)
                == (ends[0].revision, ends[0].hash, &ends[0].access)),
        "members differ: {ends:?}"
    );
    ensure!(cluster.deaths().is_empty(), "{:?}", cluster.deaths());
    ensure!(cluster.violations().is_empty(), "{:?}", cluster.violations());
    Ok(())
}
