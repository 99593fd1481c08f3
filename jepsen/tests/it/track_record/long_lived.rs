//! Faults that every long-lived cluster meets one day: machines that are off for a weekend, clients that freeze, full
//! disks, and connections that are never closed.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use jepsen::cluster::{Cluster, Shape};
use jepsen::nemesis::{Injected, Nemesis, by_name, fill, fill_until_removed, fill_until_snapshot};
use jepsen::net::Link;
use proto::etcdserverpb::CompactionRequest;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::{Program, eventually, skipped};
use tokio::time::sleep;

use super::{
    follower, has_all, leader, one, put, revision, run_scenario, snapshots_failed, snapshots_sent,
    wait_for_snapshot, with_disks, with_short_logs,
};

/// The longest time a member may take to start on a full disk.
const START_MAX: Duration = Duration::from_secs(60);

/// One member, with the settings that this nemesis needs.
fn one_for(name: &'static str) -> impl Fn(Program) -> Shape {
    move |program| {
        let mut shape = one(program);
        nemesis(name).prepare(&mut shape);
        shape
    }
}

fn nemesis(name: &str) -> Box<dyn Nemesis> {
    by_name(name).expect("a nemesis of this name")
}

/// Injects a fault, if the nemesis fits, and checks that the members behave correctly.
async fn begin(nemesis: &mut dyn Nemesis, cluster: &mut Cluster) -> Result<Option<Injected>> {
    if let Some(why) = nemesis.unfit(cluster) {
        skipped("a scenario", &why);
        return Ok(None);
    }
    let fault = nemesis.begin(cluster, &mut StdRng::seed_from_u64(1)).await?;
    println!("{}: {}", fault.kind, fault.what);
    ensure!(cluster.violations().is_empty(), "{:?}", cluster.violations());
    Ok(Some(fault))
}

/// The leader once created a snapshot for a member that did not answer, and kept its log for as long as that member was
/// down.
///
/// The first log file of each member must be removed while another member is down. This holds for etcd too: here it is
/// configured to keep only one file, and it checks every 30 seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_grow_while_a_member_is_away() -> Result<()> {
    let shape = |program: Program| {
        let mut shape = with_short_logs(program);
        shape.args.push("--max-wals=1".to_owned());
        shape
    };
    run_scenario(shape, async |cluster| {
        let away = follower(cluster).await?;
        cluster.kill(away).await?;
        let client = cluster.client(leader(cluster).await?);
        for _ in 0..72 {
            // The log files of etcd have 64 MiB.
            eventually("a large entry", || fill(&client, 1 << 20)).await?;
        }
        fill_until_snapshot(cluster).await?;
        let others = cluster.awake();
        let kept = fill_until_removed(cluster, &others, 256).await?;
        ensure!(kept.is_none(), "{kept:?} still exists");
        let via = leader(cluster).await?;
        start_beside_writes(cluster, away, via).await
    })
    .await
}

/// Starts a member that needs a snapshot. etcd only serves requests after another entry has followed the snapshot.
pub async fn start_beside_writes(cluster: &mut Cluster, at: usize, via: usize) -> Result<()> {
    let client = cluster.client(via);
    let writes = async {
        loop {
            // If this fails, the next write replaces it.
            client.put("now", "1").await.ok();
            sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        started = cluster.start_again(at) => started,
        never = writes => never,
    }
}

/// One client that did not read its long response once stopped the deletion of compacted revisions for all clients. And
/// after some compactions whose clients had gone, long lists were not answered any more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_that_nobody_reads_stops_compactions_and_lists() -> Result<()> {
    run_scenario(one_for("stopped-reader"), async |cluster| {
        let mut nemesis = nemesis("stopped-reader");
        begin(&mut *nemesis, cluster).await?;
        nemesis.end(cluster).await
    })
    .await
}

/// A killed member once did not start again while its disk was full: the storage engine could not write its manifest.
///
/// It must start after every kill, and execute everything that an operator needs to free space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_does_not_start_on_a_full_disk() -> Result<()> {
    run_scenario(
        |program| with_disks(program, 1),
        async |cluster| {
            let client = cluster.client(0);
            for round in 0..3 {
                try_join_all((0..100).map(|n| client.put(format!("k/{n}"), round.to_string()))).await?;
            }
            cluster.with_disk(0, |disk| disk.set_full(true))?;
            for round in 0..3 {
                cluster.kill(0).await?;
                let refused = cluster.try_start(0, START_MAX).await?;
                ensure!(refused.is_none(), "start {round} on a full disk: {refused:?}");
                has_all(cluster, "k", 100).await?;
            }
            let last = revision(&client).await?;
            eventually("a compaction on a full disk", || async {
                let compact = CompactionRequest { revision: last, physical: false };
                Ok(client.kv.clone().compact(compact).await?)
            })
            .await?;
            cluster.with_disk(0, |disk| disk.heal())?;
            cluster.kill(0).await?;
            cluster.start_again(0).await?;
            has_all(cluster, "k", 100).await
        },
    )
    .await
}

/// Silent connections once used up all files that a member may open. The member then ended when its log
/// needed a new file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_end_a_member() -> Result<()> {
    run_scenario(one_for("few-descriptors"), async |cluster| {
        put(&cluster.client(0), "first", "1").await?;
        let mut nemesis = nemesis("few-descriptors");
        if begin(&mut *nemesis, cluster).await?.is_none() {
            return Ok(());
        }
        ensure!(cluster.awake() == [0], "the member ended:\n{}", cluster.log_tail(0));
        put(&cluster.client(0), "k/0", &"x".repeat(1 << 20)).await?;
        nemesis.end(cluster).await?;
        has_all(cluster, "k", 1).await
    })
    .await
}

/// A member once received a snapshot while its disk was full. When there was space again, it wrote the rest
/// of a file at the wrong offset, installed the damaged snapshot, and ended.
///
/// The disk gets full in the middle of a file: the first part of a write fits, and the rest does not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_arrives_damaged_that_met_a_full_disk() -> Result<()> {
    let shape = |program: Program| {
        let disks = with_disks(program.clone(), 3).disks;
        Shape { disks, ..with_short_logs(program) }
    };
    run_scenario(shape, async |cluster| {
        let at = follower(cluster).await?;
        let via = leader(cluster).await?;
        cluster.kill(at).await?;
        let mut rng = StdRng::seed_from_u64(9);
        for n in 0..32 {
            // Random bytes cannot be compressed.
            let mut value = vec![0; 1 << 20];
            rng.fill(&mut value[..]);
            let client = cluster.client(via);
            let key = format!("k/{n}");
            eventually("a large write", || async { Ok(client.put(key.clone(), value.clone()).await?) })
                .await?;
        }
        fill_until_snapshot(cluster).await?;
        // A slow link, so that the disk is full before the whole snapshot has arrived.
        cluster.set_link(via, at, Link { delay: Duration::from_millis(40), ..Link::default() })?;
        let begun = snapshots_sent(cluster);
        // The member may end because of the full disk. It is started again below.
        cluster.try_start(at, Duration::ZERO).await?;
        wait_for_snapshot(cluster, begun + 1).await?;
        let failed = snapshots_failed(cluster);
        let free = (1 << 20) + 1_234;
        cluster.with_disk(at, |disk| disk.set_free_space(free))?;
        // Waits for several failures, because writes of the member itself may cause some.
        eventually("a snapshot fails on the full disk", || async {
            // The member frees its reserve, in which the snapshot would fit.
            cluster.with_disk(at, |disk| disk.limit_free_space(free))?;
            ensure!(snapshots_failed(cluster) >= failed + 3, "it arrives");
            Ok(())
        })
        .await?;
        cluster.heal_network();
        cluster.with_disk(at, |disk| disk.heal())?;
        start_beside_writes(cluster, at, via).await?;
        has_all(cluster, "k", 32).await
    })
    .await
}
