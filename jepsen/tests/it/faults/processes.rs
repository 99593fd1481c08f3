//! Processes that are killed and paused, and clusters that are started and stopped.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use jepsen::cluster::{Cluster, Shape};
use jepsen::nemesis::{Pace, run};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tests::{Program, skipped};

use super::{answers, begin, cluster, cluster_for, cluster_of, has_all, has_recovered, nemesis, put_some};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_end_the_right_members() -> Result<()> {
    let (_turn, mut cluster) = cluster(3).await?;
    for (name, down) in [("kill-one", 1), ("kill-leader", 1), ("kill-majority", 2), ("kill-all", 3)] {
        let leader = cluster.leader().await;
        let (mut nemesis, fault) = begin(name, 7, &mut cluster).await?;
        let gone = cluster.asleep();
        ensure!(gone.len() == down && fault.kind == name, "{fault:?}, down are {gone:?}");
        ensure!(name != "kill-leader" || gone == leader.into_iter().collect::<Vec<_>>(), "it was {leader:?}");
        for at in cluster.all() {
            ensure!(!gone.contains(&at) || !answers(&cluster, at).await, "{at} answers although it is down");
        }
        nemesis.end(&mut cluster).await?;
        has_recovered(&mut cluster).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pauses_stop_the_right_members() -> Result<()> {
    let (_turn, mut cluster) = cluster(3).await?;
    for (name, count) in [("pause-one", 1), ("pause-leader", 1), ("pause-majority", 2)] {
        let (mut nemesis, fault) = begin(name, 3, &mut cluster).await?;
        let gone = cluster.asleep();
        ensure!(gone.len() == count, "{fault:?}, but {gone:?} are paused");
        for &at in &gone {
            ensure!(cluster.member(at).is_paused() && !answers(&cluster, at).await, "{at} is not paused");
        }
        nemesis.end(&mut cluster).await?;
        has_recovered(&mut cluster).await?;
    }
    Ok(())
}

/// The run reports a member that ended by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unexpected_exit_is_noticed() -> Result<()> {
    let (_turn, mut cluster) = cluster(1).await?;
    cluster.member_mut(0).kill().await?;
    cluster.heal_all().await?;
    ensure!(
        cluster.deaths().len() == 1 && cluster.deaths()[0].contains("member 0"),
        "{:?}",
        cluster.deaths()
    );
    Ok(())
}

/// The loop keeps the given times, repeats its faults for the same seed, and heals the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_seed_injects_the_same_faults() -> Result<()> {
    let (_turn, mut cluster) = cluster(3).await?;
    let pace = Pace {
        quiet: Duration::from_millis(100)..Duration::from_millis(300),
        held: Duration::from_millis(100)..Duration::from_millis(300),
    };
    let mut seen = Vec::new();
    for _ in 0..2 {
        let start = Instant::now();
        let until = start + Duration::from_secs(4);
        let mut rng = StdRng::seed_from_u64(11);
        let work =
            run(&mut *nemesis("partition-halves+pause-one"), &mut cluster, &mut rng, &pace, start, until)
                .await;
        ensure!(work.failures.is_empty(), "{:?}", work.failures);
        ensure!(work.faults.iter().all(|fault| fault.began < fault.ended), "{:?}", work.faults);
        ensure!(work.faults.windows(2).all(|pair| pair[0].ended < pair[1].began), "{:?}", work.faults);
        seen.push(work.faults.into_iter().take(4).map(|fault| (fault.kind, fault.what)).collect::<Vec<_>>());
        has_recovered(&mut cluster).await?;
    }
    ensure!(seen[0].len() == 4 && seen[0] == seen[1], "{seen:?}");
    Ok(())
}

/// After a mix of faults, the cluster recovers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_recovers_from_a_mix_of_faults() -> Result<()> {
    let (_turn, mut cluster) = cluster_for("mix").await?;
    put_some(&cluster, "k", 50).await?;
    let pace = Pace {
        quiet: Duration::from_millis(200)..Duration::from_millis(400),
        held: Duration::from_millis(300)..Duration::from_millis(900),
    };
    let start = Instant::now();
    let mut mix = nemesis("mix");
    let mut random = StdRng::seed_from_u64(3);
    let mut faults = 0;
    let mut failures = Vec::new();
    // On a busy machine, one fault can take a whole turn.
    while faults < 5 {
        let until = Instant::now() + Duration::from_secs(40);
        let work = run(&mut *mix, &mut cluster, &mut random, &pace, start, until).await;
        println!("{work:#?}");
        faults += work.faults.len();
        failures.extend(work.failures);
        ensure!(failures.len() < 3, "{failures:?}");
    }
    has_all(&cluster, "k", 50).await?;
    has_recovered(&mut cluster).await
}

/// The same nemeses work with etcd's server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_gets_the_same_faults() -> Result<()> {
    let Some(program) = Program::etcd() else {
        skipped("real etcd under faults", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let (_turn, mut cluster) = cluster_of(program, 3).await?;
    for name in ["kill-leader", "pause-one", "partition-bridge", "lossy"] {
        let (mut nemesis, _) = begin(name, 5, &mut cluster).await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
        nemesis.end(&mut cluster).await?;
    }
    has_recovered(&mut cluster).await
}

/// A cluster removes its namespaces, even if the test panics.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_removes_its_namespaces() -> Result<()> {
    let (_turn, cluster) = cluster(1).await?;
    if !cluster.has_packets() {
        skipped("removed namespaces", cluster.network());
        return Ok(());
    }
    let wrapper = &cluster.member(0).options().wrapper;
    let namespace = wrapper[1].trim_start_matches("--net=").to_owned();
    ensure!(Path::new(&namespace).exists(), "{namespace}");
    let panicked = tokio::spawn(async move {
        let _cluster = cluster;
        panic!("on purpose");
    });
    ensure!(panicked.await.is_err());
    ensure!(!Path::new(&namespace).exists(), "{namespace} is still there");
    Ok(())
}

/// Without namespaces, partitions use proxies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_work_without_namespaces() -> Result<()> {
    let _turn = super::TURN.lock().await;
    let mut shape = Shape::new(Program::ours(), 3);
    shape.loopback = true;
    let mut cluster = Cluster::start(shape).await?;
    ensure!(cluster.network().contains("loopback"), "{}", cluster.network());
    ensure!(nemesis("lossy").unfit(&cluster).is_some(), "proxies cannot drop packets");
    let leader = cluster.leader().await;
    let (mut nemesis, _) = begin("partition-leader", 1, &mut cluster).await?;
    tests::eventually("another member leads", || async {
        ensure!(cluster.leader().await.is_some_and(|now| Some(now) != leader));
        Ok(())
    })
    .await?;
    nemesis.end(&mut cluster).await?;
    has_recovered(&mut cluster).await
}
