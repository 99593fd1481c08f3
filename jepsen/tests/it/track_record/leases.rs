//! Leases that end too early or too late, or that delete keys of other leases.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use jepsen::cluster::{Cluster, Shape};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    PutRequest,
};
use tests::{Client, Program, eventually};
use tokio::time::{sleep, timeout};

use super::{leader, log_count, next_leader, one, put, run_once, run_scenario, three, value, with_disks};

/// The TTL of leases that are expected to expire.
const TTL: i64 = 4;
/// How long the old leader is paused or hangs: longer than the TTL, so that the lease expires in its view.
const AWAY: Duration = Duration::from_secs(6);

/// Many leases that expire at the same time, and their TTL.
const CROWD: usize = 3_000;
const CROWD_TTL: i64 = 15;

/// Switches on lease checkpoints, and the line in the log that reports them.
const CHECKPOINTS: [&str; 2] =
    ["--feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true", "--log-level=debug"];

async fn grant(client: &Client, ttl: i64) -> Result<i64> {
    let request = LeaseGrantRequest { ttl, id: 0 };
    Ok(client.lease.clone().lease_grant(request).await?.into_inner().id)
}

async fn put_with(client: &Client, key: &str, lease: i64) -> Result<()> {
    let request =
        PutRequest { key: key.to_owned().into(), value: "1".into(), lease, ..PutRequest::default() };
    client.kv.clone().put(request).await?;
    Ok(())
}

async fn revoke(client: &Client, id: i64) -> Result<()> {
    client.lease.clone().lease_revoke(LeaseRevokeRequest { id }).await?;
    Ok(())
}

/// Keeps a lease alive once; gives the granted seconds, or 0 if the lease is gone.
async fn keep_alive(client: &Client, id: i64) -> Result<i64> {
    let once = async {
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
        let mut answers = client.lease.clone().lease_keep_alive(requests).await?.into_inner();
        Ok::<_, anyhow::Error>(answers.message().await?.context("the stream ended")?.ttl)
    };
    timeout(Duration::from_secs(2), once).await?
}

async fn left(client: &Client, id: i64) -> Result<i64> {
    eventually("a lease's time to live", || async {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        Ok(client.lease.clone().lease_time_to_live(request).await?.into_inner().ttl)
    })
    .await
}

/// etcd #12528 and #15247: after a pause, a former leader revoked leases that had expired in its own view.
/// The revocations were executed, although clients had kept these leases alive at the new leader.
///
/// The leader is paused for longer than the TTL, while the lease is kept alive at the new leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_paused_revokes_a_living_lease() -> Result<()> {
    run_scenario(three, async |cluster| {
        let old = leader(cluster).await?;
        let id = grant(&cluster.client(old), TTL).await?;
        put_with(&cluster.client(old), "alive", id).await?;
        cluster.pause(old).await?;
        let new = next_leader(cluster, old).await?;
        keep_alive_for(cluster, new, id, AWAY).await?;
        cluster.resume(old)?;
        keep_alive_for(cluster, new, id, Duration::from_secs(4)).await?;
        let kept = value(&cluster.client(new), "alive").await?;
        ensure!(kept.is_some(), "the key is gone although its lease was kept alive");
        ends(cluster, new, id).await
    })
    .await
}

/// Quorate's leader checked only once whether it was still the leader, and then proposed hundreds of revocations. They
/// were forwarded to the new leader, and 587 of 2,535 leases ended although clients had kept them alive.
///
/// Many leases expire at the same time. The leader is paused while it revokes them, and the remaining leases are kept
/// alive at the new leader. etcd 3.7.3 also loses some leases: there the test only counts them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_paused_revokes_a_crowd_of_living_leases() -> Result<()> {
    run_scenario(three, async |cluster| {
        let old = leader(cluster).await?;
        let client = cluster.client(old);
        let ids = try_join_all((0..CROWD).map(|_| grant(&client, CROWD_TTL))).await?;
        // From now on all leases have the same time left.
        ensure!(keep_all_alive(&client, &ids).await?.len() == CROWD, "some leases ended too early");
        let other = cluster.client((old + 1) % 3);
        eventually("the first leases end", || async {
            ensure!(count_leases(&other).await? < CROWD, "no lease has ended");
            Ok(())
        })
        .await?;
        cluster.pause(old).await?;
        let new = cluster.client(next_leader(cluster, old).await?);
        let alive = eventually("keep-alives", || keep_all_alive(&new, &ids)).await?;
        cluster.resume(old)?;
        let mut kept = alive.clone();
        for _ in 0..6 {
            sleep(Duration::from_millis(500)).await;
            kept = eventually("keep-alives", || keep_all_alive(&new, &alive)).await?;
        }
        let lost = alive.len() - kept.len();
        println!("{lost} of {} leases ended although they were kept alive", alive.len());
        ensure!(!alive.is_empty(), "the leader was paused too late: all leases had ended");
        ensure!(lost == 0 || !cluster.program().is_ours(), "{lost} of {} living leases ended", alive.len());
        Ok(())
    })
    .await
}

/// Keeps all these leases alive once, in one stream; gives those that still exist.
async fn keep_all_alive(client: &Client, ids: &[i64]) -> Result<Vec<i64>> {
    let requests: Vec<_> = ids.iter().map(|&id| LeaseKeepAliveRequest { id }).collect();
    let mut answers = client.lease.clone().lease_keep_alive(tokio_stream::iter(requests)).await?.into_inner();
    let mut alive = Vec::new();
    for _ in ids {
        let answer = answers.message().await?.context("the stream ended")?;
        alive.extend((answer.ttl > 0).then_some(answer.id));
    }
    Ok(alive)
}

async fn count_leases(client: &Client) -> Result<usize> {
    Ok(client.lease.clone().lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases.len())
}

/// etcd #15247 as it was reported: the leader's disk hung. When the disk worked again, the former leader
/// revoked leases as above. Before that it also answered keep-alives itself, and the new leader did not learn
/// of them.
///
/// One lease is kept alive at the other members, and one only at the member with the hanging disk. The time that this
/// member grants must be correct.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_hung_disk_revokes_a_living_lease() -> Result<()> {
    run_scenario(
        |program: Program| with_disks(program, 3),
        async |cluster| {
            let old = leader(cluster).await?;
            let id = grant(&cluster.client(old), TTL).await?;
            let theirs = grant(&cluster.client(old), TTL).await?;
            put_with(&cluster.client(old), "alive", id).await?;
            put_with(&cluster.client(old), "theirs", theirs).await?;
            cluster.with_disk(old, |disk| disk.set_hanging(true))?;
            let stuck = cluster.client(old);
            let stuck = tokio::spawn(async move { timeout(AWAY, stuck.put("stuck", "1")).await });
            let new = next_leader(cluster, old).await?;
            let client = cluster.client(old);
            let began = Instant::now();
            let promises = tokio::spawn(async move {
                let mut last = None;
                while began.elapsed() < AWAY {
                    let asked = Instant::now();
                    if keep_alive(&client, theirs).await.is_ok_and(|ttl| ttl > 0) {
                        last = Some(asked);
                    }
                    sleep(Duration::from_millis(300)).await;
                }
                last
            });
            let mut gone = None;
            while began.elapsed() < AWAY {
                ensure!(
                    keep_alive(&cluster.client(new), id).await? > 0,
                    "the lease is gone before the disk works again"
                );
                if gone.is_none() && value(&cluster.client(new), "theirs").await?.is_none() {
                    gone = Some(Instant::now());
                }
                sleep(Duration::from_millis(300)).await;
            }
            let promised = promises.await?.map(|at| at + Duration::from_secs(TTL.unsigned_abs()));
            if let (Some(gone), Some(promised)) = (gone, promised) {
                ensure!(gone >= promised, "a lease ended {:?} before the granted time", promised - gone);
            }
            cluster.with_disk(old, |disk| disk.heal())?;
            stuck.await?.ok();
            keep_alive_for(cluster, new, id, Duration::from_secs(4)).await?;
            let kept = value(&cluster.client(new), "alive").await?;
            ensure!(kept.is_some(), "the key is gone although its lease was kept alive");
            ends(cluster, new, id).await
        },
    )
    .await
}

/// Keeps a lease alive for some time. A keep-alive may only fail while the leader changes.
async fn keep_alive_for(cluster: &Cluster, at: usize, id: i64, time: Duration) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < time {
        let kept = eventually("a keep-alive", || keep_alive_at(cluster, at, id)).await?;
        ensure!(kept > 0, "the lease is gone {:?} after the first keep-alive", began.elapsed());
        sleep(Duration::from_millis(300)).await;
    }
    Ok(())
}

async fn keep_alive_at(cluster: &Cluster, at: usize, id: i64) -> Result<i64> {
    keep_alive(&cluster.client(at), id).await
}

/// Waits until a lease expires that no client keeps alive.
async fn ends(cluster: &Cluster, at: usize, id: i64) -> Result<()> {
    let client = cluster.client(at);
    eventually("a lease ends", || async {
        ensure!(left(&client, id).await? == -1, "it still exists");
        Ok(())
    })
    .await
}

/// etcd #17132, #13508: with lease checkpoints, only the first leaders after a checkpoint knew the remaining time of a
/// lease. The third leader counted from the whole TTL again. Checkpoints were not stored either.
///
/// The leader's clock moves forward by five minutes, in steps that are small enough for it to stay the
/// leader. Then the leader changes three times, and the members restart. After a keep-alive, this leader and
/// the next one must count from the whole TTL again. Only Quorate members can have their own clocks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_third_leader_gives_the_whole_ttl_again() -> Result<()> {
    let mut shape = Shape::new(Program::ours(), 3);
    shape.clocks = true;
    shape.args = CHECKPOINTS.map(String::from).into();
    // The steps of the clock must be shorter than this, so that the leader stays the leader.
    shape.args.push("--election-timeout=10000".to_owned());
    run_once(shape, &async |cluster: &mut Cluster| {
        let mut at = leader(cluster).await?;
        let id = grant(&cluster.client(at), 600).await?;
        checkpoint(cluster, at).await?;
        for change in 0..3 {
            let to = (leader(cluster).await? + 1) % 3;
            cluster.move_leader(to).await?;
            at = next_leader(cluster, at).await?;
            let now = left(&cluster.client(at), id).await?;
            ensure!((200..=330).contains(&now), "{now} s are left after leader change {change}");
        }
        for at in cluster.all() {
            cluster.kill(at).await?;
        }
        let all = cluster.all();
        cluster.start_all_again(&all).await?;
        at = leader(cluster).await?;
        let now = left(&cluster.client(at), id).await?;
        ensure!((200..=330).contains(&now), "{now} s are left after a restart");
        let whole = eventually("a keep-alive", || keep_alive_at(cluster, at, id)).await?;
        ensure!(whole == 600, "a keep-alive grants {whole} s");
        cluster.move_leader((at + 1) % 3).await?;
        at = next_leader(cluster, at).await?;
        let now = left(&cluster.client(at), id).await?;
        ensure!(now > 500, "600 s were granted, and the next leader counts {now}");
        Ok(())
    })
    .await
}

/// As #17132, but after a restart: the only member of a cluster knows which entries of its log are committed
/// only once it is the leader. A checkpoint that it applied then came too late to shorten the lease.
///
/// The member is killed after a checkpoint, and applies its long log again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_gives_the_whole_ttl_again() -> Result<()> {
    let mut shape = one(Program::ours());
    shape.clocks = true;
    shape.args = CHECKPOINTS.map(String::from).into();
    run_once(shape, &async |cluster: &mut Cluster| {
        let client = cluster.client(0);
        for _ in 0..40 {
            try_join_all((0..200).map(|n| client.put(format!("k/{n}"), "x".repeat(500)))).await?;
        }
        let id = grant(&client, 600).await?;
        checkpoint(cluster, 0).await?;
        for restart in 0..3 {
            cluster.kill(0).await?;
            cluster.start_again(0).await?;
            put(&cluster.client(0), "k", "1").await?;
            let now = left(&cluster.client(0), id).await?;
            ensure!((200..=330).contains(&now), "{now} s are left after restart {restart}");
        }
        Ok(())
    })
    .await
}

/// Moves the leader's clock forward until the leader has written a checkpoint and all members have applied it.
///
/// A higher index does not show a checkpoint, because the leader writes other entries too, such as the marker of the
/// data check after a minute.
async fn checkpoint(cluster: &Cluster, at: usize) -> Result<()> {
    // Between two steps the leader must hear from the others; the read waits for that.
    for step in 0.. {
        cluster.with_clock(at, |clock| clock.add_monotonic(Duration::from_secs(2)))??;
        timeout(Duration::from_secs(2), cluster.client(at).get("any")).await.ok();
        if log_count(cluster, "checkpointed leases") > 0 {
            println!("a checkpoint after {step} steps");
            break;
        }
        ensure!(step < 600, "no checkpoint");
        // The leader's timers wake in real time. Until then, each further step makes the checkpoint later.
        if step >= 140 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    // A member answers a linearizable read only after it has applied the checkpoint.
    for member in cluster.all() {
        let client = cluster.client(member);
        eventually("a checkpoint is applied", || value(&client, "any")).await?;
    }
    Ok(())
}

/// etcd #6102, #6093: after a restart, a lease still had keys that had been moved to another lease. The
/// deletion of such a key ended the members.
///
/// One key is moved to another lease, and one is detached. Then the member restarts, and the leases are revoked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_takes_keys_that_are_not_its_own_after_a_restart() -> Result<()> {
    run_scenario(one, async |cluster| {
        let client = cluster.client(0);
        let first = grant(&client, 600).await?;
        let second = grant(&client, 600).await?;
        for key in ["stays", "moved", "free", "deleted"] {
            put_with(&client, key, first).await?;
        }
        put_with(&client, "moved", second).await?;
        put(&client, "free", "1").await?;
        cluster.kill(0).await?;
        cluster.start_again(0).await?;
        eventually("a deletion", || async {
            let request =
                proto::etcdserverpb::DeleteRangeRequest { key: "deleted".into(), ..Default::default() };
            Ok(client.kv.clone().delete_range(request).await?)
        })
        .await?;
        revoke(&client, first).await?;
        let there = async || -> Result<Vec<bool>> {
            let mut there = Vec::new();
            for key in ["stays", "moved", "free", "deleted"] {
                there.push(value(&client, key).await?.is_some());
            }
            Ok(there)
        };
        ensure!(there().await? == [false, true, true, false], "after the first lease: {:?}", there().await?);
        cluster.kill(0).await?;
        cluster.start_again(0).await?;
        ensure!(there().await? == [false, true, true, false], "after a restart: {:?}", there().await?);
        revoke(&client, second).await?;
        ensure!(
            there().await? == [false, false, true, false],
            "after the second lease: {:?}",
            there().await?
        );
        Ok(())
    })
    .await
}
