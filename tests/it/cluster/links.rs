//! Two members work together as long as one of them can reach the other: after one connection breaks, while a URL changes, and
//! while a new member replays old memberships.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::MemberUpdateRequest;
use tests::{Cluster, Options, Program, Shape, eventually};
use tokio::net::TcpListener;

use super::auto_membership::{lose_disk, used};
use super::catch_up::{ENTRIES, await_purge, fill, snapshots_sent, with_short_logs};
use super::{move_leader, put_eventually, released, shape};
use crate::mutant::rules;

/// A busy machine must not cause an election.
fn patient(shape: Shape) -> Shape {
    Shape { election_ms: 3_000, ..shape }.with_network().without_turn()
}

async fn term(cluster: &Cluster) -> Result<u64> {
    Ok(cluster.client(0).status().await?.raft_term)
}

/// Regression: only the connection for short messages asked for a tunnel. Each member needs the other one here.
async fn the_connection_with_the_entries_breaks(options: Options) -> Result<()> {
    for (from, to) in [(0, 1), (1, 0)] {
        let mut cluster = Cluster::start(patient(Shape::like(options.clone(), 2))).await?;
        move_leader(&mut cluster, 0).await?;
        let before = term(&cluster).await?;
        put_eventually(&cluster, from, "k", &"x".repeat(500_000)).await?;
        cluster.network().refuse_new(from, to);
        cluster.network().break_busiest(from, to)?;
        put_eventually(&cluster, from, "k", "v").await?;
        ensure!(term(&cluster).await? == before, "there was an election");
        cluster.finish().await?;
    }
    Ok(())
}

rules! {
    TunnelForEachKind: the_connection_with_the_entries_breaks,
}

/// Regression: the leader dropped its working connections when it appended the change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_to_an_old_url_stay_until_the_new_one_answers() -> Result<()> {
    let mut cluster = Cluster::start(patient(shape(2))).await?;
    move_leader(&mut cluster, 0).await?;
    // No tunnel can help.
    cluster.network().refuse_new(1, 0);
    let before = term(&cluster).await?;
    let silent = TcpListener::bind("127.0.0.1:0").await?;
    let id = cluster.id(1).await?;
    let update = async |url| {
        cluster.client(0).cluster.member_update(MemberUpdateRequest { id, peer_ur_ls: vec![url] }).await
    };
    update(format!("http://{}", silent.local_addr()?)).await?;
    cluster.client(0).put("k", "v").await?;

    // The old URL is that of the proxy. Once the leader has left it, its connections there end.
    update(cluster[1].peer_listen_url()).await?;
    eventually("the old connections end", || async {
        (cluster.network().open_connections(0, 1) == 0).then_some(()).context("one is open")
    })
    .await?;
    cluster.client(0).put("k", "v").await?;
    ensure!(term(&cluster).await? == before, "there was an election");
    cluster.finish().await
}

/// The founder is gone, and its successor cannot connect to a new member.
async fn joins_behind_a_closed_port(shape: Shape, gets_a_snapshot: bool) -> Result<()> {
    let mut cluster = Cluster::start(patient(shape)).await?;
    // Several batches of entries lie between the founder's membership and the leader's.
    fill(&[cluster.client(0)], 0, ENTRIES, if gets_a_snapshot { 1 } else { 4_000 }).await?;
    let leader = cluster.create_member().await?;
    cluster.add(leader, false, 0).await?;
    cluster[leader].start_again().await?;
    move_leader(&mut cluster, leader).await?;
    cluster.remove(cluster.id(0).await?, leader).await?;
    cluster[0].wait_exit(std::time::Duration::from_secs(60)).await?;
    if gets_a_snapshot {
        fill(&[cluster.client(leader)], ENTRIES, ENTRIES, 1).await?;
        await_purge(&cluster, &[leader]).await?;
    }
    let new = cluster.create_member().await?;
    cluster.network().refuse(leader, new);
    cluster.add(new, false, leader).await?;
    cluster[new].start_again().await?;
    put_eventually(&cluster, new, "k", "v").await?;
    ensure!((snapshots_sent(&cluster, &[leader])? > 0.0) == gets_a_snapshot);
    cluster.finish().await
}

/// Regression: the founders' membership dropped the link to the leader, and with it the tunnels.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_behind_a_closed_port_replays_old_memberships() -> Result<()> {
    joins_behind_a_closed_port(shape(1), false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_behind_a_closed_port_gets_a_snapshot() -> Result<()> {
    joins_behind_a_closed_port(with_short_logs(Shape::new(Program::ours(), 1)), true).await
}

/// The leader asks for the version with HTTP, which no tunnel carries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_gets_its_version_over_one_direction() -> Result<()> {
    let mut cluster = Cluster::prepare(patient(Shape::new(Program::ours(), 2))).await?;
    cluster[1].options_mut().args.push("--leadership=never".to_owned());
    cluster.network().refuse(0, 1);
    cluster.start_all().await?;
    cluster[0].storage_is_current().await?;
    cluster.finish().await
}

/// Regression: after two restarts of a peer, the log and the doctor blamed its URL and the firewall.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_restarts_is_not_blamed_for_its_url() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?;
    for _ in 0..3 {
        cluster[2].kill().await?;
        put_eventually(&cluster, 0, "k", "v").await?;
        cluster[2].start_again().await?;
    }
    let log = cluster[0].log();
    let blame =
        log.lines().find(|line| line.contains("cannot connect to a peer") && line.contains("refused"));
    ensure!(blame.is_none(), "{blame:?}");
    cluster.finish().await
}

/// Both members are upgraded while one direction is blocked. Each of them leads after each step.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of the last release, named by RELEASED_ETCD_BIN"]
async fn beside_the_last_release_one_direction_is_enough() -> Result<()> {
    for (from, to) in [(0, 1), (1, 0)] {
        let mut cluster = Cluster::start(Shape::new(released()?, 2).with_tls().with_network()).await?;
        cluster.network().refuse(from, to);
        for upgraded in 0..2 {
            cluster[upgraded].terminate().await?;
            cluster[upgraded].options_mut().program = Program::ours();
            cluster[upgraded].start_again().await?;
            for leader in 0..2 {
                move_leader(&mut cluster, leader).await?;
                put_eventually(&cluster, 1 - leader, "k", "v").await?;
            }
        }
        cluster.finish().await?;
    }
    Ok(())
}

/// Regression: the connection for proposals never counted as failed, so it got no tunnel. With an address in place of the
/// name, the first proposal waited for its timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_url_of_the_leader_leads_to_another_cluster() -> Result<()> {
    let other = Cluster::start(shape(1).without_turn()).await?;
    let mut cluster = Cluster::start(Shape { election_ms: 3_000, ..shape(3) }.without_turn()).await?;
    move_leader(&mut cluster, 0).await?;
    let id = cluster.id(0).await?;
    for host in ["localhost", "127.0.0.1"] {
        let peer_ur_ls = vec![other[0].peer_listen_url().replace("127.0.0.1", host)];
        cluster.client(0).cluster.member_update(MemberUpdateRequest { id, peer_ur_ls }).await?;
        for _ in 0..3 {
            put_eventually(&cluster, 1, "k", "v").await?;
            cluster[1].kill().await?;
            cluster[1].start_again().await?;
        }
    }
    ensure!(!cluster[1].log().contains("request timed out"), "{}", cluster[1].log_tail());
    other.finish().await?;
    cluster.finish().await
}

/// Regression: the member called the leader itself, and said that the cluster had none.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_data_joins_through_a_follower() -> Result<()> {
    let mut cluster = used(patient(shape(3).arg("--auto-membership"))).await?;
    move_leader(&mut cluster, 0).await?;
    lose_disk(&mut cluster[2]).await?;
    cluster.network().refuse_new(2, 0);
    cluster[2].spawn()?;
    put_eventually(&cluster, 2, "k", "v").await?;
    cluster.finish().await
}
