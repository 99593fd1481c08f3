//! Members that execute the same log with different results.

use std::time::Duration;

use anyhow::{Result, ensure};
use jepsen::nemesis::fill_until_snapshot;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use tests::Client;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Status;

use super::{
    all_have, follower, has_all, isolate, leader, put, revision, run_scenario, three, wait_for_snapshot,
    with_short_logs,
};

/// A transaction that puts `key` and reads another key at the revision `at`.
async fn put_and_read(client: &Client, key: &str, at: i64) -> Result<(), Status> {
    let put = PutRequest { key: key.to_owned().into(), value: "1".into(), ..PutRequest::default() };
    let range = RangeRequest { key: "k/0".into(), revision: at, ..RangeRequest::default() };
    let success = vec![
        RequestOp { request: Some(Request::RequestPut(put)) },
        RequestOp { request: Some(Request::RequestRange(range)) },
    ];
    client.kv.clone().txn(TxnRequest { success, ..TxnRequest::default() }).await?;
    Ok(())
}

/// etcd before 3.7 (#18667): a transaction read a compacted or future revision. Only the member that received
/// the request checked the read, and refused the transaction. The others skipped the read and executed the
/// put.
///
/// Each member gets such requests; one of them also while it has not applied the compaction yet. All members
/// must refuse them, and none may execute the put.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_reads_a_compacted_revision_divides_members() -> Result<()> {
    run_scenario(three, async |cluster| {
        let mut last = 0;
        for round in 0..3 {
            for n in 0..20 {
                last = put(&cluster.client(n % 3), &format!("k/{}", n % 5), "1").await?;
            }
            all_have(cluster, last).await?;
            let lagging = follower(cluster).await?;
            let via = leader(cluster).await?;
            // The member checks the transaction before or after it applies the compaction: both wait until it resumes.
            cluster.pause(lagging).await?;
            let compact = CompactionRequest { revision: last, physical: false };
            cluster.client(via).kv.clone().compact(compact).await?;
            let late = cluster.client(lagging);
            let key = format!("x/{round}/late");
            let late = tokio::spawn(async move { put_and_read(&late, &key, last - 3).await });
            sleep(Duration::from_millis(200)).await;
            cluster.resume(lagging)?;
            let refused =
                |answer: Result<(), Status>| answer.is_err_and(|why| why.code() == tonic::Code::OutOfRange);
            let late = late.await?;
            ensure!(late.is_err(), "a member without the compaction accepted the transaction");
            for at in cluster.all() {
                let client = cluster.client(at);
                let compacted = put_and_read(&client, &format!("x/{round}/{at}"), last - 3).await;
                ensure!(refused(compacted.clone()), "member {at} on a compacted revision: {compacted:?}");
                let future = put_and_read(&client, &format!("x/{round}/{at}"), last + 1000).await;
                ensure!(refused(future.clone()), "member {at} on a future revision: {future:?}");
            }
            sleep(Duration::from_millis(100)).await;
            for at in cluster.all() {
                let now = revision(&cluster.client(at)).await?;
                ensure!(now == last, "member {at} is at revision {now} instead of {last}");
                let found = cluster.client(at).get_serializable(format!("x/{round}/{at}")).await?;
                ensure!(found.is_none(), "member {at} executed the put of a refused transaction");
            }
        }
        Ok(())
    })
    .await
}

/// etcd #18055, #20657 (a panic because the file of a received snapshot was gone before it was installed) and #14685
/// (defragmentation): one operation replaces the whole store while another one rewrites it.
///
/// A follower is disconnected until it needs a snapshot. While it receives the snapshot, it is defragmented
/// all the time, and also killed once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_breaks_that_is_defragmented_while_it_is_sent_a_state() -> Result<()> {
    run_scenario(with_short_logs, async |cluster| {
        let at = follower(cluster).await?;
        let via = leader(cluster).await?;
        let text = "x".repeat(20_000);
        isolate(cluster, at)?;
        for n in 0..150 {
            put(&cluster.client(via), &format!("k/{n}"), &text).await?;
        }
        fill_until_snapshot(cluster).await?;
        let last = revision(&cluster.client(via)).await?;
        let (stop, stopped) = watch::channel(false);
        let client = cluster.client(at);
        let defragment = tokio::spawn(async move {
            let mut count = 0;
            while !*stopped.borrow() {
                // This may fail while the member is down or its store is being replaced.
                match client.maintenance.clone().defragment(DefragmentRequest {}).await {
                    Ok(_) => count += 1,
                    Err(_) => sleep(Duration::from_millis(5)).await,
                }
            }
            count
        });
        cluster.heal_network();
        wait_for_snapshot(cluster, 1).await?;
        cluster.kill(at).await?;
        cluster.start_again(at).await?;
        all_have(cluster, last).await?;
        sleep(Duration::from_millis(300)).await;
        stop.send_replace(true);
        ensure!(defragment.await? > 0, "no defragmentation has succeeded");
        has_all(cluster, "k", 150).await
    })
    .await
}
