//! Processes that are killed, and machines that crash, at critical moments.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use jepsen::disk::Loss;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, Compare, DefragmentRequest, DeleteRangeRequest, RequestOp, TxnRequest,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::{Client, Program};
use tokio::time::{sleep, timeout};

use super::load::Load;
use super::{follower, leader, one, put, revision, run_scenario, three, value, with_disks};

/// etcd 3.5.0 to 3.5.2 (#13766): the applied index could be stored before the data. After a `kill -9` under load the
/// member then skipped these entries, and the members differed permanently.
///
/// Members are killed one after the other at random moments, while clients send puts, puts with leases, transactions
/// that can fail, and compactions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_differ_after_kills_under_load() -> Result<()> {
    run_scenario(three, async |cluster| {
        let mut rng = StdRng::seed_from_u64(13_766);
        let load = Load::start(cluster, "load").await?;
        for round in 0..12 {
            let at = if round % 3 == 0 { leader(cluster).await? } else { rng.random_range(0..3) };
            sleep(Duration::from_millis(rng.random_range(0..400))).await;
            cluster.kill(at).await?;
            cluster.start_again(at).await?;
        }
        let done = load.stop().await?;
        println!("{} acknowledged writes", done.len());
        ensure!(done.len() > 100, "only {} writes succeeded", done.len());
        done.check_kept(cluster, "load").await
    })
    .await
}

/// etcd 3.5.0 to 3.5.4 (#14370): a cluster with one member acknowledged a write before its log entry was
/// synced. A crash of the machine then lost acknowledged writes.
///
/// While the disk hangs, no write may be acknowledged. And acknowledged writes must survive a crash of the machine.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_alone_acknowledges_what_is_not_synced() -> Result<()> {
    run_scenario(
        |program: Program| with_disks(program, 1),
        async |cluster| {
            put(&cluster.client(0), "first", "1").await?;
            cluster.with_disk(0, |disk| disk.set_hanging(true))?;
            let early = timeout(Duration::from_millis(1500), cluster.client(0).put("early", "1")).await;
            ensure!(!matches!(early, Ok(Ok(_))), "a write is acknowledged while the disk hangs");
            cluster.with_disk(0, |disk| disk.heal())?;
            let mut rng = StdRng::seed_from_u64(14_370);
            for round in 0..6 {
                put(&cluster.client(0), "round", &round.to_string()).await?;
                let client = cluster.client(0);
                let puts = (0..10).map(|n| client.put(format!("k{round}/{n}"), "1"));
                for answer in join_all(puts).await {
                    answer.context("a write failed without a fault")?;
                }
                let loss = if round % 2 == 0 { Loss::All } else { Loss::Torn };
                cluster.crash(&[0], loss, &mut rng).await?;
                cluster.start_again(0).await?;
                let found = value(&cluster.client(0), "round").await?;
                ensure!(found == Some(round.to_string()), "round {round} is {found:?} after the crash");
                let kept = cluster.client(0).count(&format!("k{round}/")).await?;
                ensure!(kept == 10, "{kept} of 10 acknowledged writes of round {round} are there");
            }
            Ok(())
        },
    )
    .await
}

/// etcd #17780, #16693: a compaction up to the last revision also removed the tombstones there. After a crash
/// before the compaction was recorded as finished, the store ended at an earlier revision, and revisions were
/// assigned twice.
///
/// The last revisions are deletions. The compaction runs in small steps, and the member is killed after some of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_revision_goes_back_after_a_crash_in_a_compaction() -> Result<()> {
    let shape = |program: Program| {
        let mut shape = one(program);
        shape.args =
            ["--compaction-batch-limit=5", "--compaction-sleep-interval=5ms"].map(str::to_owned).to_vec();
        shape
    };
    run_scenario(shape, async |cluster| {
        for (round, delay) in [0, 3, 10, 30, 60, 100, 150, 250, 600].into_iter().enumerate() {
            let client = cluster.client(0);
            for n in 0..40 {
                put(&client, &format!("k{round}/{n}"), "1").await?;
            }
            for n in 0..40 {
                put(&client, &format!("k{round}/{n}"), "2").await?;
            }
            let mut last = 0;
            for n in 0..10 {
                last = delete_if_there(&client, &format!("k{round}/{n}")).await?;
            }
            let compact = CompactionRequest { revision: last, physical: false };
            client.kv.clone().compact(compact).await?;
            sleep(Duration::from_millis(delay)).await;
            if round % 2 == 1 {
                // A graceful stop: all data is on the disk, and no log entry is applied again.
                cluster.may_die(0);
                cluster.member_mut(0).terminate().await?;
            }
            cluster.kill(0).await?;
            cluster.start_again(0).await?;
            let now = revision(&client).await?;
            ensure!(now == last, "revision {last} was acknowledged, but after the crash it is {now}");
            let next = put(&client, "next", "1").await?;
            ensure!(next == last + 1, "revision {next} follows {last}");
            let left = client.count(&format!("k{round}/")).await?;
            ensure!(left == 30, "{left} keys exist after a compaction, not 30");
        }
        Ok(())
    })
    .await
}

/// Deletes a key like Kubernetes: in a transaction that requires the known version of the key.
async fn delete_if_there(client: &Client, key: &str) -> Result<i64> {
    let compare = Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Version as i32,
        key: key.to_owned().into(),
        target_union: Some(TargetUnion::Version(2)),
        ..Compare::default()
    };
    let delete = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestDeleteRange(delete)) }];
    let txn = TxnRequest { compare: vec![compare], success, ..TxnRequest::default() };
    let answer = client.kv.clone().txn(txn).await?.into_inner();
    ensure!(answer.succeeded, "{key} does not have the expected version");
    Ok(answer.header.unwrap_or_default().revision)
}

/// etcd 3.5 before 3.5.6 (#14685): a member that was killed during a defragmentation applied log entries twice, and its
/// revision was ahead of the others.
///
/// Under load, a follower is killed several times, each time a few milliseconds after a defragmentation began.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_differ_after_a_kill_in_a_defragmentation() -> Result<()> {
    run_scenario(three, async |cluster| {
        let value = "x".repeat(10_000);
        for n in 0..300 {
            put(&cluster.client(n % 3), &format!("big/{}", n % 100), &value).await?;
        }
        let load = Load::start(cluster, "load").await?;
        for delay in [1, 3, 8, 15, 30, 60] {
            let at = follower(cluster).await?;
            let client = cluster.client(at);
            let defragment =
                tokio::spawn(
                    async move { client.maintenance.clone().defragment(DefragmentRequest {}).await },
                );
            sleep(Duration::from_millis(delay)).await;
            cluster.kill(at).await?;
            // The defragmentation may have succeeded or failed.
            defragment.await?.ok();
            cluster.start_again(at).await?;
        }
        load.stop().await?.check_kept(cluster, "load").await
    })
    .await
}
