//! The cluster serves whenever a majority of the listed voters runs, also if some of them start only after a loss.

use anyhow::{Result, ensure};
use tests::{Cluster, Options, Program, Shape};

use super::{move_leader, put_eventually, released, shape};
use crate::mutant::rules;

/// Adds a voter without starting it, and returns its index.
async fn add_voter(cluster: &mut Cluster) -> Result<usize> {
    let at = cluster.create_member().await?;
    cluster.add(at, false, 0).await?;
    Ok(at)
}

/// Starts a new member with the members that the first one lists now.
async fn spawn_late(cluster: &mut Cluster, at: usize) -> Result<()> {
    let listed = cluster.client(0).members(false).await?.members;
    let urls: Vec<&String> = listed.iter().flat_map(|member| &member.peer_ur_ls).collect();
    let members =
        (0..cluster.len()).map(|at| &cluster[at]).filter(|member| urls.contains(&&member.peer_url()));
    let members: Vec<String> =
        members.map(|member| format!("{}={}", member.name(), member.peer_url())).collect();
    cluster[at].options_mut().initial_cluster = Some(members.join(","));
    cluster[at].spawn()
}

async fn remove_dead(cluster: &mut Cluster, at: usize) -> Result<()> {
    let id = cluster.id(at).await?;
    cluster[at].kill().await?;
    cluster.remove(id, 0).await.map(drop)
}

/// Member 1 is lost for good, and then the new one starts.
async fn serves_after_a_second_loss(mut cluster: Cluster, new: usize) -> Result<()> {
    cluster[1].kill().await?;
    spawn_late(&mut cluster, new).await?;
    put_eventually(&cluster, 0, "k", "v").await?;
    put_eventually(&cluster, new, "k", "v").await?;
    cluster.finish().await
}

/// Regression: the new member had no vote, and no leader was left to give it one.
async fn a_second_member_is_lost_during_a_replacement(options: Options) -> Result<()> {
    let mut cluster = Cluster::start(Shape::like(options, 3).without_turn()).await?;
    remove_dead(&mut cluster, 2).await?;
    let new = add_voter(&mut cluster).await?;
    serves_after_a_second_loss(cluster, new).await
}

rules! {
    VoteAtOnce: a_second_member_is_lost_during_a_replacement,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_gives_the_waiting_member_its_vote() -> Result<()> {
    let mut cluster = Cluster::start(shape(3).without_turn()).await?;
    move_leader(&mut cluster, 0).await?;
    let new = add_voter(&mut cluster).await?;
    remove_dead(&mut cluster, 2).await?;
    serves_after_a_second_loss(cluster, new).await
}

/// Three of five run, but two of them are new.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_new_members_take_the_place_of_two_lost_ones() -> Result<()> {
    let mut cluster = Cluster::start(shape(3).without_turn()).await?;
    let first = add_voter(&mut cluster).await?;
    let second = add_voter(&mut cluster).await?;
    cluster[2].kill().await?;
    cluster[1].kill().await?;
    for new in [first, second] {
        spawn_late(&mut cluster, new).await?;
    }
    put_eventually(&cluster, 0, "k", "v").await?;
    cluster.ready().await?;
    cluster.finish().await
}

/// With etcd, both clusters would stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_never_starts_raises_no_quorum() -> Result<()> {
    for (members, lost) in [(1, 0), (3, 1)] {
        let mut cluster = Cluster::start(Shape::new(Program::ours(), members).without_turn()).await?;
        add_voter(&mut cluster).await?;
        for at in members - lost..members {
            cluster[at].kill().await?;
        }
        put_eventually(&cluster, 0, "k", "v").await?;
        cluster.finish().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of the last release, named by RELEASED_ETCD_BIN"]
async fn beside_the_last_release_a_new_leader_gives_a_delayed_vote() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(released()?, 3).without_turn()).await?;
    remove_dead(&mut cluster, 2).await?;
    let new = add_voter(&mut cluster).await?;
    cluster[new].options_mut().program = Program::ours();
    cluster[0].terminate().await?;
    cluster[0].options_mut().program = Program::ours();
    cluster[0].start_again().await?;
    move_leader(&mut cluster, 0).await?;
    tests::eventually("its vote", || async {
        let log = cluster[0].log();
        let last = log.lines().rfind(|line| line.contains("switched to configuration"));
        ensure!(last.is_some_and(|line| !line.contains("learners=")), "{last:?}");
        Ok(())
    })
    .await?;
    serves_after_a_second_loss(cluster, new).await
}
