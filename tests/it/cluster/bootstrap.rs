//! Founders that start one after the other.

use anyhow::{Result, ensure};
use tests::{Cluster, Program, Shape, eventually, http};

/// Each founder wrote the names of its own list into the first log entry, so the members fenced each other.
#[tokio::test]
async fn founders_may_have_different_names_for_each_other() -> Result<()> {
    let mut cluster = Cluster::prepare(Shape::new(Program::ours(), 3)).await?;
    let names = Vec::from_iter((0..3).map(|at| cluster[at].name().to_owned()));
    for at in 0..3 {
        let entry = |other: usize| {
            let name = if other == at { names[at].clone() } else { format!("{other}-for-{at}") };
            format!("{name}={}", cluster[other].peer_url())
        };
        let list = [0, 1, 2].map(entry).join(",");
        cluster[at].options_mut().initial_cluster = Some(list);
    }
    cluster[0].spawn()?;
    let port = cluster[0].peer_port();
    eventually("the first founder lists the members", || async {
        ensure!(http(port, "GET", "/members")?.0 == 200);
        Ok(())
    })
    .await?;
    cluster[1].spawn()?;
    cluster.ready().await?;
    cluster.client(0).put("early", "1").await?;

    // The last founder is needed for the quorum before it has any entry.
    cluster[1].kill().await?;
    cluster[2].spawn()?;
    cluster.ready().await?;
    cluster[1].spawn()?;
    cluster.ready().await?;
    for number in 0..300 {
        cluster.client(number % 3).put("late", number.to_string()).await?;
    }
    let members = cluster.client(2).members(true).await?.members;
    let mut published = Vec::from_iter(members.into_iter().map(|member| member.name));
    published.sort();
    assert_eq!(published, names);
    for at in 0..3 {
        ensure!(cluster[at].metric("quorate_member_fenced")? == 0.0, "{}", cluster[at].log_tail());
    }
    cluster.finish().await
}
