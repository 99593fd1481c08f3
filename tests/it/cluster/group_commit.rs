//! `--group-commit-interval`.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tests::{Cluster, Program, Shape};

use super::load::Load;

const INTERVAL: Duration = Duration::from_millis(20);
const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";

/// The clients use all members, so a group has the leader's own writes and forwarded ones. A slow machine only lowers the
/// number of syncs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_syncs_once_in_an_interval() -> Result<()> {
    let shape = Shape::new(Program::ours(), 3).arg(format!("--group-commit-interval={INTERVAL:?}"));
    let mut cluster = Cluster::start(shape).await?;
    let leader = cluster.leader().await?;
    let load = Load::start([(); 4].iter().flat_map(|()| cluster.clients()).collect(), "load/");
    load.wait_for_writes(12).await?;
    let began = Instant::now();
    let before = cluster[leader].metric(SYNCS)?;
    load.wait_for_writes(600).await?;
    let syncs = cluster[leader].metric(SYNCS)? - before;
    let intervals = began.elapsed().div_duration_f64(INTERVAL);
    // A group may have begun earlier, and an election syncs too.
    ensure!(syncs <= intervals + 5.0, "{syncs} syncs in {intervals:.0} intervals");
    load.finish().await?.check(&cluster, &[0, 1, 2]).await?;
    cluster.finish().await
}
