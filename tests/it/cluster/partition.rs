//! Network partitions.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::{Cluster, LinkFaults, Shape, eventually};

use super::load::Load;
use super::watcher::Watcher;
use super::{put_eventually, shape, within};

const CUT: LinkFaults =
    LinkFaults { cut: true, delay: Duration::ZERO, byte_time: Duration::ZERO, drops_large_packets: false };

/// Three members with a long election timeout, so that a busy machine does not cause an election. For tests that check
/// if there was an election.
fn with_long_election_timeout() -> Shape {
    let mut shape = shape(3).with_network();
    shape.heartbeat_ms = 100;
    shape.election_ms = 1500;
    shape
}

/// After the cut, the old leader may consider itself the leader for two more election timeouts. But it must not answer reads
/// with old data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_leader_returns_no_old_data_and_rejoins() -> Result<()> {
    let mut cluster = Cluster::start(shape(3).with_network()).await?;
    let leader = cluster.leader().await?;
    let others = cluster.others(&[leader]);
    put_eventually(&cluster, leader, "k", "old").await?;
    let watcher = Watcher::start(vec![cluster.client(leader)], "load/").await?;
    let load = Load::start(others.iter().map(|&at| cluster.client(at)).collect(), "load/");
    load.wait_for_writes(50).await?;
    cluster.network().isolate(&[leader]);
    let reader = cluster.client(leader);
    let stale = tokio::spawn(async move {
        // A read must return at least the revision that was acknowledged before the read began.
        let mut read = Vec::new();
        let mut refused = 0;
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(4) {
            let asked = Instant::now();
            match within(Duration::from_millis(500), reader.get("k")).await {
                Ok(found) => read.push((asked, found.map_or(0, |kv| kv.mod_revision))),
                Err(_) => refused += 1,
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        (read, refused)
    });
    cluster.leader_among(&others).await?;
    let revision = put_eventually(&cluster, others[0], "k", "new").await?;
    let acknowledged = Instant::now();
    load.wait_for_writes(50).await?;
    // The minority must not acknowledge a write.
    let lost = within(Duration::from_secs(1), cluster.client(leader).put("k", "lost")).await;
    ensure!(lost.is_err(), "a leader alone acknowledged {lost:?}");
    let old = cluster.client(leader).get_serializable("k").await?.context("the key")?;
    ensure!(old.mod_revision < revision, "a serializable read tells what the member has");
    let (read, refused) = stale.await?;
    for (asked, found) in &read {
        ensure!(
            *asked < acknowledged || *found >= revision,
            "the leader alone read revision {found} after {revision} was acknowledged"
        );
    }
    ensure!(refused > 0, "a leader alone refused none of {} reads", read.len() + refused);
    cluster.network().heal();
    cluster.ready().await?;
    let found = eventually("the old leader serves", || async { Ok(cluster.client(leader).get("k").await?) });
    ensure!(found.await?.is_some_and(|kv| kv.mod_revision >= revision));
    load.wait_for_writes(50).await?;
    let written = load.finish().await?.check(&cluster, &[0, 1, 2]).await?;
    watcher.finish(&written).await?;
    cluster.finish().await
}

/// A follower that can send but not receive must not disturb the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_cannot_receive_causes_no_election() -> Result<()> {
    let mut cluster = Cluster::start(with_long_election_timeout()).await?;
    let leader = cluster.leader().await?;
    let cut_off = cluster.others(&[leader])[0];
    let other = cluster.others(&[leader])[1];
    let term = cluster.client(leader).status().await?.raft_term;
    let load = Load::start(vec![cluster.client(leader), cluster.client(other)], "load/");
    load.wait_for_writes(50).await?;
    for from in [leader, other] {
        cluster.network().set(from, cut_off, CUT);
    }
    // This takes several election timeouts.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(6) {
        load.wait_for_writes(20).await?;
        let newest = put_eventually(&cluster, leader, "k", "v").await?;
        if let Ok(found) = within(Duration::from_millis(300), cluster.client(cut_off).get("k")).await {
            let found = found.context("the key")?.mod_revision;
            ensure!(found >= newest, "revision {found} after {newest} was acknowledged");
        }
    }
    let now = cluster.client(leader).status().await?;
    ensure!(now.raft_term == term, "the term went from {term} to {}: somebody campaigned", now.raft_term);
    cluster.network().heal();
    ensure!(cluster.ready().await? == leader, "the leader changed");
    load.finish().await?.check(&cluster, &[0, 1, 2]).await?;
    cluster.finish().await
}

/// A leader that can receive but not send is replaced. A leader with a slow network is not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_send_is_replaced_and_a_slow_one_is_not() -> Result<()> {
    let mut cluster = Cluster::start(with_long_election_timeout()).await?;
    let load = Load::start(cluster.clients(), "load/");
    let leader = cluster.leader().await?;
    let term = cluster.client(leader).status().await?.raft_term;
    cluster.network().delay(Duration::from_millis(30));
    load.wait_for_writes(200).await?;
    let status = cluster.client(leader).status().await?;
    ensure!(status.raft_term == term, "30 ms of delay made an election: {status:?}");
    let others = cluster.others(&[leader]);
    for &to in &others {
        cluster.network().set(leader, to, CUT);
    }
    let next = cluster.leader_among(&others).await?;
    ensure!(next != leader);
    load.wait_for_writes(50).await?;
    cluster.network().heal();
    cluster.ready().await?;
    load.wait_for_writes(50).await?;
    load.finish().await?.check(&cluster, &[0, 1, 2]).await?;
    cluster.finish().await
}
