//! A host starts on a copy of another member's data directory.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Cluster, Program, Shape, eventually, files, http};

use super::put_eventually;

/// Regression: the copy ran beside its original. With an old copy of a third member, it elected a leader that lacked writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_member_starts_only_while_its_original_is_down() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3)).await?;
    let copy = cluster.dir().join("copy");
    cluster[1].terminate().await?;
    files::copy(&cluster[1].data_dir(), &copy)?;
    cluster[1].start_again().await?;
    cluster[0].terminate().await?;
    cluster[0].options_mut().data_dir = Some(copy.clone());

    cluster[0].spawn()?;
    let id = cluster.id(1).await?;
    cluster[0].logs(&format!("is a copy of the data directory of member {id:x}, which runs at")).await?;
    let status = cluster[0].wait_exit(Duration::from_secs(60)).await?;
    ensure!(status.code() == Some(1), "{status}");
    put_eventually(&cluster, 1, "k", "v").await?;

    cluster[1].terminate().await?;
    // The leader would stop the first copy, which lacks an entry that the original has acknowledged.
    files::copy(&cluster[1].data_dir(), &copy)?;
    cluster[0].spawn()?;
    let port = cluster[0].peer_port();
    eventually("the copy answers its peers", || async {
        ensure!(http(port, "GET", "/members")?.0 == 200);
        Ok(())
    })
    .await
}
