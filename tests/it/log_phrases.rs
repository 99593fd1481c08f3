//! The texts of etcd's log for which other programs wait. Some of them wait without a time limit.

use anyhow::{Result, ensure};
use tests::{Cluster, Member, Shape};

use crate::program;

/// The modules of Testcontainers for Java and Node.js, jetcd's launcher, and test suites in Go wait for one of these.
const READY: [&str; 3] = [
    "ready to serve client requests",
    r#""status":"SERVING""#,
    "serving client traffic insecurely; this is strongly discouraged!",
];
/// Bitnami's image starts a member on trial, and keeps its data after this text.
const IS_MEMBER: &str = "established TCP streaming connection with remote peer";
/// After these texts, it sets the member up again.
const REMOVED: &str = "the member has been permanently removed from the cluster";
const OTHER_CLUSTER: &str = r#""error":"cluster ID mismatch""#;
const OTHER_MEMBER: &str = "ignored streaming request; ID mismatch";

fn says_it_is_gone(member: &Member) -> bool {
    [REMOVED, OTHER_CLUSTER, OTHER_MEMBER].iter().any(|phrase| member.log().contains(phrase))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_logs_that_it_serves_and_whether_it_belongs_to_its_cluster() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(program(), 3)).await?;
    for at in 0..3 {
        for phrase in READY.into_iter().chain([IS_MEMBER]) {
            cluster[at].logs(phrase).await?;
        }
        ensure!(!says_it_is_gone(&cluster[at]));
    }

    // A member on an empty disk, with another token.
    let id = cluster.id(2).await?;
    let token = cluster[2].options_mut().token.clone();
    let own = cluster[2].data_dir().to_owned();
    let kept = cluster.dir().join("kept");
    cluster[2].terminate().await?;
    std::fs::rename(&own, &kept)?;
    cluster[2].options_mut().token = "another cluster".to_owned();
    cluster[2].spawn()?;
    cluster[2].logs(OTHER_CLUSTER).await?;
    cluster[2].kill().await?;
    cluster[2].wipe()?;
    cluster[2].options_mut().token = token;

    // A member that was removed while it was away.
    std::fs::rename(&kept, &own)?;
    cluster.remove(id, 0).await?;
    cluster[2].spawn()?;
    cluster[2].logs(REMOVED).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_logs_calls_for_another_one() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(program(), 3)).await?;
    for at in [1, 2] {
        cluster[at].terminate().await?;
    }
    // The volumes of two members are swapped.
    let first = cluster[1].data_dir().to_owned();
    let second = cluster[2].data_dir().to_owned();
    let between = cluster.dir().join("between");
    for (from, to) in [(&first, &between), (&second, &first), (&between, &second)] {
        std::fs::rename(from, to)?;
    }
    cluster[1].spawn()?;
    cluster[1].logs(OTHER_MEMBER).await
}
