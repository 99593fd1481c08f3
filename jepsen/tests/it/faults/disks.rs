//! Disks that are full, hang, fail, lose data or damage it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use jepsen::cluster::Cluster;
use jepsen::nemesis::Nemesis;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tests::{Program, skipped};

use super::{answers, begin, cluster, cluster_for, has_all, has_recovered, is_unfit, put_some, start};

/// Sends writes for a while. They may fail.
async fn try_to_write(cluster: &Cluster, prefix: &str) {
    for n in 0..60 {
        let client = cluster.client(n % 3);
        let put = client.put(format!("{prefix}/{n}"), vec![b'x'; 100_000]);
        // The result does not matter: the members only need something to write to their disks.
        tokio::time::timeout(Duration::from_millis(100), put).await.ok();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_disks_return_errors() -> Result<()> {
    let (_turn, mut cluster) = cluster_for("disk-fail").await?;
    if is_unfit("disk-fail", &cluster) {
        return Ok(());
    }
    put_some(&cluster, "k", 30).await?;
    let refused = |cluster: &Cluster| -> Result<u64> {
        cluster.all().into_iter().map(|at| cluster.with_disk(at, |disk| disk.refused())).sum()
    };
    let before = refused(&cluster)?;
    let (mut nemesis, fault) = begin("disk-fail", 1, &mut cluster).await?;
    try_to_write(&cluster, "disk-fail").await;
    ensure!(refused(&cluster)? > before, "{fault:?}: nothing was refused");
    nemesis.end(&mut cluster).await?;
    has_all(&cluster, "k", 30).await?;
    has_recovered(&mut cluster).await
}

/// Members write their log to reserved space, so the fault also fills the log. Every member with a full disk must say so, and
/// later have all acknowledged writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_notice_full_disks() -> Result<()> {
    let (_turn, mut cluster) = cluster_for("disk-full").await?;
    if is_unfit("disk-full", &cluster) {
        return Ok(());
    }
    let mut hit_at_once = std::collections::BTreeSet::new();
    for seed in 0..6 {
        let prefix = format!("k{seed}");
        put_some(&cluster, &prefix, 30).await?;
        let refused = |at: usize| cluster.with_disk(at, |disk| disk.refused());
        let before: Vec<u64> = cluster.all().into_iter().map(refused).collect::<Result<_>>()?;
        let (mut nemesis, fault) = begin("disk-full", seed, &mut cluster).await?;
        let mut noticed = 0;
        for at in cluster.all() {
            if cluster.with_disk(at, |disk| disk.refused())? == before[at] {
                continue;
            }
            noticed += 1;
            // The fault stops filling when the quorum is lost. The last member may be refused in the same moment.
            let member = cluster.member(at);
            let logged = tests::eventually("the full disk is logged", || async {
                // A member that was only refused its reserve goes on, and has no error of the system to log.
                let log = member.log();
                let is_named = log.contains("No space left on device") || log.contains("the disk is full");
                ensure!(is_named, "{}", member.log_tail());
                Ok(())
            });
            logged.await.with_context(|| format!("{fault:?}"))?;
        }
        ensure!(noticed > 0, "{fault:?}: no disk was full");
        let awake = cluster.awake();
        if awake.len() == 2 {
            // The other two members are a quorum, and must continue.
            let client = cluster.client(awake[0]);
            tests::eventually("the others accept a write", || async {
                Ok(client.put(format!("{prefix}/30"), "x".repeat(100)).await?)
            })
            .await?;
        }
        hit_at_once.insert(noticed);
        nemesis.end(&mut cluster).await?;
        has_all(&cluster, &prefix, if awake.len() == 2 { 31 } else { 30 }).await?;
    }
    ensure!(hit_at_once.len() > 1, "{hit_at_once:?}");
    has_recovered(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_wait_for_hanging_disks() -> Result<()> {
    let (_turn, mut cluster) = cluster_for("disk-hang").await?;
    if is_unfit("disk-hang", &cluster) {
        return Ok(());
    }
    put_some(&cluster, "k", 30).await?;
    for seed in 0..3 {
        let (mut nemesis, fault) = begin("disk-hang", seed, &mut cluster).await?;
        try_to_write(&cluster, "h").await;
        let waiting = |at: usize| cluster.with_disk(at, |disk| disk.waiting()).unwrap_or(0);
        ensure!(cluster.all().into_iter().any(|at| waiting(at) > 0), "{fault:?}: no request waits");
        nemesis.end(&mut cluster).await?;
        has_all(&cluster, "k", 30).await?;
        has_recovered(&mut cluster).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_crashes_of_machines() -> Result<()> {
    let (_turn, mut cluster) = cluster_for("unsynced").await?;
    if is_unfit("unsynced", &cluster) {
        return Ok(());
    }
    let mut kinds = std::collections::BTreeSet::new();
    for seed in 0..6 {
        let prefix = format!("k{seed}");
        put_some(&cluster, &prefix, 40).await?;
        let name = if seed == 0 { "unsynced-all" } else { "unsynced" };
        let (mut nemesis, fault) = begin(name, seed, &mut cluster).await?;
        let gone = cluster.asleep();
        ensure!(!gone.is_empty(), "{fault:?}");
        for at in gone {
            ensure!(!answers(&cluster, at).await, "member {at} answers although its machine crashed");
        }
        nemesis.end(&mut cluster).await?;
        has_all(&cluster, &prefix, 40).await?;
        kinds.insert(fault.kind);
    }
    ensure!(kinds.len() > 1, "{kinds:?}");
    has_recovered(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_works_on_simulated_disks_too() -> Result<()> {
    let Some(program) = Program::etcd() else {
        skipped("real etcd on simulated disks", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let mut shape = jepsen::cluster::Shape::new(program, 3);
    super::nemesis("unsynced").prepare(&mut shape);
    let (_turn, mut cluster) = start(shape).await?;
    if is_unfit("unsynced", &cluster) {
        return Ok(());
    }
    ensure!(super::nemesis("clock").unfit(&cluster).is_some_and(|why| why.contains("static")));
    ensure!(super::nemesis("corrupt-data").unfit(&cluster).is_some());
    for (seed, name) in ["unsynced", "disk-hang", "unsynced-all", "member"].into_iter().enumerate() {
        put_some(&cluster, name, 20).await?;
        let (mut nemesis, _) = begin(name, seed as u64, &mut cluster).await?;
        nemesis.end(&mut cluster).await?;
        has_all(&cluster, name, 20).await?;
    }
    has_recovered(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_logs_lose_no_write() -> Result<()> {
    let (_turn, mut cluster) = cluster(3).await?;
    put_some(&cluster, "k", 300).await?;
    let mut nemesis = super::nemesis("corrupt-log");
    for seed in 0..3 {
        damage_and_repair(&mut cluster, &mut *nemesis, seed).await?;
    }
    has_recovered(&mut cluster).await
}

/// This nemesis once damaged only RocksDB's MANIFEST, because other files did not exist yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_state_files_of_every_kind_give_no_wrong_data() -> Result<()> {
    let (_turn, mut cluster) = cluster(3).await?;
    put_some(&cluster, "k", 300).await?;
    let mut nemesis = super::nemesis("corrupt-data");
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..8 {
        let what = damage_and_repair(&mut cluster, &mut *nemesis, seed).await?;
        // The damaged file comes first, as in `member 2, CURRENT: bit …`. The refusal behind it may name another file.
        let broken = what.split([',', ':']).nth(1).unwrap_or_default();
        let kinds = ["sst", "MANIFEST", "CURRENT", "OPTIONS"];
        let kind = kinds.into_iter().find(|kind| broken.contains(kind)).unwrap_or("another");
        let torn = what.contains("zeroed");
        seen.insert((kind, torn));
    }
    ensure!(seen.len() == 8, "{seen:?}");
    has_recovered(&mut cluster).await
}

/// Damages files of a member. It must not serve wrong data until it is repaired. Gives the description of the fault.
async fn damage_and_repair(cluster: &mut Cluster, nemesis: &mut dyn Nemesis, seed: u64) -> Result<String> {
    let before: Vec<u64> = cluster.member_list().await?.iter().map(|member| member.id).collect();
    let fault = nemesis.begin(cluster, &mut StdRng::seed_from_u64(seed)).await?;
    println!("{}: {}", fault.kind, fault.what);
    ensure!(
        ["flipped", "zeroed", "cut at", "removed"].iter().any(|how| fault.what.contains(how)),
        "{fault:?}"
    );
    // If a member serves data, it must be correct.
    for at in cluster.awake() {
        let client = cluster.client(at);
        if let Ok(Ok(found)) = tokio::time::timeout(Duration::from_secs(5), client.list("k/")).await {
            let right = found.count == 300 && found.kvs.iter().all(|pair| pair.value == "x".repeat(100));
            ensure!(right, "{fault:?}: member {at} serves {} pairs, or wrong ones", found.count);
        }
    }
    nemesis.end(cluster).await?;
    let after = cluster.member_list().await?;
    let may_change = fault.kind == "corrupt-log" || fault.what.contains(".sst");
    ensure!(
        after.len() == 3 && (may_change || after.iter().all(|member| before.contains(&member.id))),
        "{fault:?}"
    );
    has_all(cluster, "k", 300).await?;
    Ok(fault.what)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_syncs_delay_writes() -> Result<()> {
    let (_turn, mut cluster) = cluster_for("slow-sync").await?;
    if is_unfit("slow-sync", &cluster) {
        return Ok(());
    }
    let sync_time = Duration::from_millis(150);
    cluster.slow_down(Duration::ZERO, sync_time)?;
    let began = Instant::now();
    put_some(&cluster, "k", 3).await?;
    ensure!(began.elapsed() >= sync_time * 3, "three writes took only {:?}", began.elapsed());
    cluster.heal_environments()?;
    let slow = |cluster: &Cluster| {
        let is_slow =
            |&at: &usize| cluster.with_disk(at, |disk| disk.sync_time()).ok() != Some(Some(Duration::ZERO));
        cluster.all().into_iter().filter(is_slow).count()
    };
    let (mut nemesis, fault) = begin("slow-sync", 1, &mut cluster).await?;
    ensure!(slow(&cluster) > 0, "{fault:?}");
    nemesis.end(&mut cluster).await?;
    let (mut nemesis, fault) = begin("slow-failover", 1, &mut cluster).await?;
    ensure!(cluster.asleep().len() == 1, "{fault:?}");
    nemesis.end(&mut cluster).await?;
    ensure!(slow(&cluster) == 0);
    has_recovered(&mut cluster).await
}
