//! Founders that start one after the other.

use anyhow::{Result, ensure};
use tests::{Cluster, Program, Shape, eventually, http};

/// Three founders. Each has its own names for the other two in `--initial-cluster`.
async fn with_different_names() -> Result<Cluster> {
    let mut cluster = Cluster::prepare(Shape::new(Program::ours(), 3)).await?;
    for at in 0..3 {
        let entry = |other: usize| {
            let name = if other == at { cluster[at].name().to_owned() } else { format!("{other}-for-{at}") };
            format!("{name}={}", cluster[other].peer_url())
        };
        let list = [0, 1, 2].map(entry).join(",");
        cluster[at].options_mut().initial_cluster = Some(list);
    }
    Ok(cluster)
}

/// Starts a founder, and waits until it answers its peers.
async fn start_alone(cluster: &mut Cluster, at: usize) -> Result<()> {
    cluster[at].spawn()?;
    let port = cluster[at].peer_port();
    eventually("the founder lists the members", || async {
        ensure!(http(port, "GET", "/members")?.0 == 200);
        Ok(())
    })
    .await
}

/// Checks that all members accept writes, and have published their own names.
async fn check_agreement(cluster: Cluster) -> Result<()> {
    for number in 0..300 {
        cluster.client(number % 3).put("late", number.to_string()).await?;
    }
    let members = cluster.client(2).members(true).await?.members;
    let mut published = Vec::from_iter(members.into_iter().map(|member| member.name));
    published.sort();
    assert_eq!(published, [0, 1, 2].map(|at| cluster[at].name()));
    for at in 0..3 {
        ensure!(cluster[at].metric("quorate_member_fenced")? == 0.0, "{}", cluster[at].log_tail());
    }
    cluster.finish().await
}

/// Regression: the names in the first log entry counted for the fingerprint, so the members refused all clients.
#[tokio::test]
async fn founders_that_begin_alone_may_have_different_names_for_each_other() -> Result<()> {
    let mut cluster = with_different_names().await?;
    for at in 0..3 {
        start_alone(&mut cluster, at).await?;
        cluster[at].kill().await?;
    }
    cluster.start_all().await?;
    check_agreement(cluster).await
}

#[tokio::test]
async fn a_late_founder_may_have_different_names_for_the_others() -> Result<()> {
    let mut cluster = with_different_names().await?;
    start_alone(&mut cluster, 0).await?;
    cluster[1].spawn()?;
    cluster.ready().await?;
    cluster.client(0).put("early", "1").await?;

    // The last founder is needed for the quorum before it has any entry.
    cluster[1].kill().await?;
    cluster[2].spawn()?;
    cluster.ready().await?;
    cluster[1].spawn()?;
    cluster.ready().await?;
    check_agreement(cluster).await
}
