//! Planned changes of the leader, and the first election.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, MoveLeaderRequest, PutRequest,
};
use tests::Cluster;
use tonic::Code;

use super::load::Load;
use super::{move_leader, refused, shape, within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_leader_makes_the_chosen_member_the_leader() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let leader = cluster.leader().await?;
    let own = cluster.id(leader).await?;
    let other = cluster.others(&[leader])[0];
    let target = cluster.id(other).await?;
    let ask = |at: usize, target_id: u64| {
        let mut client = cluster.client(at);
        async move { client.maintenance.move_leader(MoveLeaderRequest { target_id }).await }
    };
    refused(ask(other, target).await, Code::FailedPrecondition, "etcdserver: not leader")?;
    refused(ask(leader, 12345).await, Code::FailedPrecondition, "etcdserver: bad leader transferee")?;
    let to_itself = ask(leader, own).await?.into_inner();
    ensure!(to_itself.header.is_none(), "{to_itself:?}");
    ensure!(cluster.leader().await? == leader);
    let load = Load::start(cluster.clients(), "load/");
    load.wait_for_writes(50).await?;
    for to in [other, leader, cluster.others(&[leader])[1]] {
        move_leader(&mut cluster, to).await?;
        load.wait_for_writes(50).await?;
    }
    load.finish().await?.check(&cluster, &[0, 1, 2]).await?;
    cluster.finish().await
}

/// Starts all members, and returns the time until they have a leader.
async fn time_until_leader(cluster: &mut Cluster) -> Result<Duration> {
    let began = Instant::now();
    for at in 0..cluster.len() {
        cluster[at].spawn()?;
    }
    cluster.ready().await?;
    Ok(began.elapsed())
}

/// `--initial-election-tick-advance` shortens the first election. It is off for members that are far from each other,
/// so that none becomes the leader before the others had time to answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn initial_election_tick_advance_shortens_the_first_election() -> Result<()> {
    const ELECTION: Duration = Duration::from_secs(8);
    for advance in [true, false] {
        let mut patient = shape(3).arg(format!("--initial-election-tick-advance={advance}"));
        patient.heartbeat_ms = 100;
        patient.election_ms = ELECTION.as_millis() as u64;
        let mut cluster = Cluster::prepare(patient).await?;
        let took = time_until_leader(&mut cluster).await?;
        ensure!((took < ELECTION) == advance, "with {advance}, the first leader is there after {took:?}");
        if advance {
            // Again, with members that have a log.
            for at in 0..3 {
                cluster[at].kill().await?;
            }
            let took = time_until_leader(&mut cluster).await?;
            ensure!(took < ELECTION, "after a restart, a leader is there after {took:?}");
        }
        cluster.finish().await?;
    }
    // A single member does not wait for an election timeout.
    let mut alone = shape(1).arg("--initial-election-tick-advance=false");
    alone.heartbeat_ms = 100;
    alone.election_ms = 20_000;
    let mut alone = Cluster::prepare(alone).await?;
    let took = time_until_leader(&mut alone).await?;
    ensure!(took < Duration::from_secs(15), "it became the leader only after {took:?}");
    alone.finish().await
}

/// A leader logs the end of a transfer only when it has seen its successor lead. The long election timeout gives it time for that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_gets_sigterm_hands_over() -> Result<()> {
    let mut shape = shape(3);
    shape.heartbeat_ms = 100;
    shape.election_ms = 4000;
    let mut cluster = Cluster::start(shape).await?;
    // A write that a follower forwarded to the old leader is lost, so the writers use a short timeout.
    let load = Load::with_timeout(cluster.clients(), "load/", Duration::from_millis(300));
    load.wait_for_writes(100).await?;
    let leader = cluster.leader().await?;
    cluster[leader].terminate().await?;
    cluster[leader].logs("leadership transfer finished").await?;
    load.wait_for_writes(100).await?;
    cluster.leader().await?;
    cluster[leader].start_again().await?;
    load.wait_for_writes(100).await?;
    let written = load.finish().await?;
    written.check(&cluster, &[0, 1, 2]).await?;
    cluster.finish().await
}

/// A change of the leader may extend a lease, but must not shorten it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_survive_changes_of_the_leader() -> Result<()> {
    const TTL: i64 = 5;
    let mut cluster = Cluster::start(shape(3)).await?;
    let client = cluster.client(0);
    for id in [1, 2] {
        client.lease.clone().lease_grant(LeaseGrantRequest { ttl: TTL, id }).await?;
        let put = PutRequest { key: format!("k{id}").into(), lease: id, ..PutRequest::default() };
        client.kv.clone().put(put).await?;
    }
    let granted = Instant::now();
    // Lease 1 is kept alive through a follower, lease 2 is not kept alive.
    let mut changes = 0;
    while granted.elapsed() < Duration::from_secs(TTL as u64 * 2) {
        let leader = cluster.leader().await?;
        let followers = cluster.others(&[leader]);
        let alive = tokio_stream::once(LeaseKeepAliveRequest { id: 1 });
        let alive = within(Duration::from_secs(4), async {
            cluster.client(followers[0]).lease.lease_keep_alive(alive).await?.into_inner().message().await
        });
        let alive = alive.await?.context("an answer")?;
        ensure!(alive.ttl == TTL, "lease 1 ended {:?} after its grant: {alive:?}", granted.elapsed());
        let early = granted.elapsed() < Duration::from_secs(TTL as u64);
        let there = cluster.client(followers[1]).get("k2").await?.is_some();
        ensure!(there || !early, "lease 2 ended {:?} after its grant", granted.elapsed());
        if changes < 2 && early {
            if changes == 0 {
                move_leader(&mut cluster, followers[0]).await?;
            } else {
                cluster[leader].kill().await?;
                cluster.leader().await?;
                cluster[leader].start_again().await?;
            }
            changes += 1;
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    ensure!(changes == 2, "the leader changed {changes} times");
    let client = cluster.client(0);
    while client.get("k2").await?.is_some() {
        ensure!(granted.elapsed() < Duration::from_secs(60), "lease 2 does not end");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let left = LeaseTimeToLiveRequest { id: 2, keys: false };
    ensure!(client.lease.clone().lease_time_to_live(left).await?.into_inner().ttl == -1);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_loses_nothing() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let load = Load::start(cluster.clients(), "load/");
    for at in 0..3 {
        load.wait_for_writes(50).await?;
        cluster[at].terminate().await?;
        cluster[at].start_again().await?;
        cluster.leader().await?;
    }
    load.wait_for_writes(50).await?;
    let written = load.finish().await?;
    eprintln!("{} writes, longest pause {:?}", written.acknowledged.len(), written.gap);
    written.check(&cluster, &[0, 1, 2]).await?;
    cluster.finish().await
}
