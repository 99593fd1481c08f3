//! A leader whose disk hangs.

use std::time::Instant;

use anyhow::{Result, ensure};
use tests::{Cluster, Disk, eventually, http, skipped};

use super::load::Load;
use super::{move_leader, put_eventually, shape};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_steps_down() -> Result<()> {
    let Some(disk) = Disk::mount(512 << 20)? else {
        skipped("a disk that hangs", "no file system can be made and frozen here");
        return Ok(());
    };
    let mut cluster = Cluster::prepare(shape(3)).await?;
    // Dropped before the cluster: a member whose disk is frozen cannot be killed.
    let disk = disk;
    cluster[0].options_mut().data_dir = Some(disk.data_dir());
    for at in 0..3 {
        cluster[at].spawn()?;
    }
    cluster.ready().await?;
    move_leader(&mut cluster, 0).await?;
    let load = Load::start(vec![cluster.client(1), cluster.client(2)], "load/");
    load.wait_for_writes(100).await?;

    ensure!(disk.freeze(true), "the disk cannot be made to hang");
    let hung = Instant::now();
    let heir = eventually("another leader", || async {
        let leader = cluster.leader_among(&[1, 2]).await?;
        ensure!(leader != 0, "the member with the frozen disk is still the leader");
        Ok(leader)
    })
    .await?;
    println!("member {heir} leads {:?} after the disk of the leader hung", hung.elapsed());
    load.wait_for_writes(100).await?;
    let (status, _, body) = http(cluster[0].client_port(), "GET", "/readyz")?;
    ensure!(status == 503, "a member whose disk hangs is ready: {status} {body}");

    ensure!(disk.freeze(false), "the disk cannot be made to answer");
    put_eventually(&cluster, 0, "after", "").await?;
    load.wait_for_writes(100).await?;
    load.finish().await?.check(&cluster, &[0, 1, 2]).await?;
    cluster.leader().await?;
    cluster.finish().await
}
