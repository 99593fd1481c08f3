//! `--leadership`.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use proto::etcdserverpb::MoveLeaderRequest;
use tests::{Cluster, LinkFaults, Program, Shape, eventually};
use tokio::time::sleep;

async fn leads(cluster: &Cluster, at: usize, among: &[usize]) -> Result<()> {
    eventually("the expected member leads", || async {
        ensure!(cluster.leader_among(among).await? == at);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_follows_the_flags_and_costs_no_availability() -> Result<()> {
    let preferred = 0;
    let normal = 1;
    let never = 2;
    let mut cluster = Cluster::prepare(Shape::new(Program::ours(), 3).without_turn()).await?;
    cluster[preferred].options_mut().args.push("--leadership=preferred".into());
    cluster[never].options_mut().args.push("--leadership=never".into());
    cluster.start_all().await?;
    leads(&cluster, preferred, &[0, 1, 2]).await?;
    eventually("a refusal", || async {
        let request = MoveLeaderRequest { target_id: cluster.id(never).await? };
        let moved = cluster.client(preferred).maintenance.move_leader(request).await;
        ensure!(moved.is_err_and(|status| status.message().contains("--leadership=never")));
        Ok(())
    })
    .await?;

    // Of the two survivors, only the member that should never lead has the last write.
    cluster[normal].kill().await?;
    eventually("a write", || async { Ok(cluster.client(preferred).put("last", "write").await?) }).await?;
    cluster[preferred].kill().await?;
    cluster[normal].start_again().await?;
    leads(&cluster, normal, &[normal, never]).await?;
    ensure!(
        eventually("a read", || async { Ok(cluster.client(normal).get("last").await?) }).await?.is_some()
    );

    cluster[preferred].start_again().await?;
    leads(&cluster, preferred, &[0, 1, 2]).await?;
    cluster.finish().await
}

/// The preferred member undid an operator's `move-leader`, and took over although it could not reach one of the members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preferred_member_respects_a_move_and_a_cut() -> Result<()> {
    let mut cluster = Cluster::prepare(Shape::new(Program::ours(), 3).with_network().without_turn()).await?;
    cluster[0].options_mut().args.push("--leadership=preferred".into());
    cluster.start_all().await?;
    leads(&cluster, 0, &[0, 1, 2]).await?;
    let transfers = |cluster: &Cluster| cluster[1].log().matches("--leadership prefers").count();
    let before = transfers(&cluster);
    let due = Duration::from_secs(7);
    super::move_leader(&mut cluster, 1).await?;
    sleep(due).await;
    assert_eq!(transfers(&cluster), before, "after the move");

    for (from, to) in [(0, 2), (2, 0)] {
        cluster.network().set(from, to, LinkFaults { cut: true, ..LinkFaults::default() });
    }
    cluster[0].kill().await?;
    cluster[0].start_again().await?;
    sleep(due).await;
    assert_eq!(transfers(&cluster), before, "during the cut");
    cluster.network().heal();
    leads(&cluster, 0, &[0, 1, 2]).await?;
    cluster.finish().await
}

/// The heir handed the leadership back to the member that was stopping, and the writes paused for seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_member_hands_back_to_one_that_stops() -> Result<()> {
    let shape = Shape { election_ms: 2_000, ..Shape::new(Program::ours(), 3) };
    let mut cluster = Cluster::prepare(shape.without_turn()).await?;
    for at in [1, 2] {
        cluster[at].options_mut().args.push("--leadership=never".into());
    }
    cluster.start_all().await?;
    leads(&cluster, 0, &[0, 1, 2]).await?;
    let before =
        (cluster.client(1).status().await?.raft_term, cluster[1].log().len(), cluster[2].log().len());
    // This request never ends, so the member stops slowly.
    let mut stalled = TcpStream::connect(("127.0.0.1", cluster[0].client_port()))?;
    stalled.write_all(b"POST /v3/kv/put HTTP/1.1\r\nHost: m0\r\nContent-Length: 99\r\n\r\n{")?;
    cluster.client(0).put("k", "v").await?;
    cluster[0].terminate().await?;
    let logs = [&cluster[1].log()[before.1..], &cluster[2].log()[before.2..]].concat();
    ensure!(!logs.contains("handing over"), "{logs}");
    assert_eq!(cluster.client(1).status().await?.raft_term, before.0 + 1);
    cluster.finish().await
}
