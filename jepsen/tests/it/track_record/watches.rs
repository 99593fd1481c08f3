//! Watches must deliver every event exactly once and in order.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jepsen::cluster::Cluster;
use jepsen::nemesis::fill_until_snapshot;
use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, WatchCreateRequest};
use tests::{Client, eventually};
use tokio::task::JoinHandle;

use super::stream::{Received, Stream, events, is_progress, watch_prefix};
use super::{
    all_have, follower, isolate, leader, one, put, revision, run_scenario, three, value, wait_for_snapshot,
    with_short_logs,
};

/// Writes `count` revisions, one after the other; gives the last one.
async fn write(client: &Client, count: usize, value: &str) -> Result<i64> {
    let mut last = 0;
    for n in 0..count {
        last = put(client, &format!("k/{}", n % 10), value).await?;
    }
    Ok(last)
}

fn write_meanwhile(cluster: &Cluster, at: usize, count: usize) -> JoinHandle<Result<i64>> {
    let client = cluster.client(at);
    tokio::spawn(async move { write(&client, count, "x").await })
}

/// etcd #17529: if slow watchers fell behind a compaction, events were lost without an error.
///
/// A watcher reads nothing, while clients write more than all buffers hold, and compact all of it. When the
/// watcher reads again, it must receive all events in order, until it is cancelled because the rest was
/// compacted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_watcher_loses_events_to_a_compaction() -> Result<()> {
    run_scenario(one, async |cluster| {
        // This watcher has its own connection, so that its unread data does not block other requests.
        let slow = cluster.member(0).connect().await?;
        let client = cluster.client(0);
        let mut stream = Stream::open(&slow, watch_prefix("k/", 2)).await?;
        ensure!(stream.next().await?.created, "the watch is created");
        let big = "x".repeat(50_000);
        let compacted = write(&client, 600, &big).await?;
        client.kv.clone().compact(CompactionRequest { revision: compacted, physical: false }).await?;
        let last = write(&client, 20, &big).await?;
        let mut received = Received { next: 2 };
        while received.next <= last {
            let answer = stream.next().await?;
            if answer.canceled {
                let lowest = answer.compact_revision;
                ensure!(
                    lowest == compacted && received.next < lowest,
                    "{} was next: {answer:?}",
                    received.next
                );
                println!("received up to {} before the compaction of {compacted}", received.next - 1);
                received.next = lowest;
                stream.create(watch_prefix("k/", lowest)).await?;
                ensure!(stream.next().await?.created, "the watch is created at the compacted revision");
                continue;
            }
            received.check(&answer)?;
        }
        Ok(())
    })
    .await
}

/// A class of bugs in etcd (#4191, #15220 and others): when a watcher had caught up and changed to live
/// events, it missed events or received them twice.
///
/// Forty watchers start at forty past revisions while a client writes. Each must receive every revision once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_lost_between_catching_up_and_now() -> Result<()> {
    run_scenario(one, async |cluster| {
        write(&cluster.client(0), 200, "x").await?;
        let writer = write_meanwhile(cluster, 0, 400);
        let slow = cluster.member(0).connect().await?;
        let starts: Vec<i64> = (0..40).map(|n| 2 + n * 5).collect();
        let mut stream = Stream::open(&slow, watch_prefix("k/", starts[0])).await?;
        for &start in &starts[1..] {
            stream.create(watch_prefix("k/", start)).await?;
            // With pauses, so that some watchers get live events while others still catch up.
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
        let mut received: Vec<Received> = starts.iter().map(|&next| Received { next }).collect();
        let last = 1 + 200 + 400;
        while received.iter().any(|received| received.next <= last) {
            let answer = stream.next().await?;
            ensure!(!answer.canceled, "{answer:?}");
            let at = usize::try_from(answer.watch_id)?;
            received[at].check(&answer).with_context(|| format!("watch {at}"))?;
        }
        ensure!(writer.await?? == last, "each write has one revision");
        let late = stream.soon(Duration::from_millis(300)).await?;
        ensure!(late.is_none(), "an additional response: {late:?}");
        Ok(())
    })
    .await
}

/// When a watcher ends and starts again after its last event, it must miss nothing. Clients rely on this when they
/// reconnect.
///
/// A watch is cancelled after a few responses and created again, eighty times, while a client writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_lost_or_repeated_where_a_watch_goes_on() -> Result<()> {
    run_scenario(one, async |cluster| {
        let writer = write_meanwhile(cluster, 0, 500);
        let client = cluster.client(0);
        let mut received = Received { next: 2 };
        let mut stream = Stream::open(&client, watch_prefix("k/", received.next)).await?;
        for round in 0..80 {
            let id = stream.next().await?.watch_id;
            for _ in 0..round % 4 {
                if let Some(answer) = stream.soon(Duration::from_millis(100)).await? {
                    received.check(&answer)?;
                }
            }
            stream.cancel(id).await?;
            loop {
                let answer = stream.next().await?;
                received.check(&answer)?;
                if answer.canceled {
                    break;
                }
            }
            stream.create(watch_prefix("k/", received.next)).await?;
        }
        let last = writer.await??;
        while received.next <= last {
            received.check(&stream.next().await?)?;
        }
        Ok(())
    })
    .await
}

/// etcd #20221: after a member had installed a snapshot, all its watchers started to catch up from the
/// current revision. So a watch from a future revision received earlier events, or progress notifications
/// before its start.
///
/// A member is disconnected until it needs a snapshot. It has two watchers: one from the current revision and
/// one from a future revision.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_of_the_future_is_told_of_the_past() -> Result<()> {
    run_scenario(with_short_logs, async |cluster| {
        let at = follower(cluster).await?;
        let other = leader(cluster).await?;
        let now = write(&cluster.client(other), 10, "x").await?;
        all_have(cluster, now).await?;
        let future = now + 60;
        let watch = WatchCreateRequest { progress_notify: true, ..watch_prefix("k/", future) };
        let mut ahead = Stream::open(&cluster.client(at), watch).await?;
        let mut present = Stream::open(&cluster.client(at), watch_prefix("k/", now + 1)).await?;
        ensure!(ahead.next().await?.created && present.next().await?.created, "both watches are created");
        isolate(cluster, at)?;
        let missed = write(&cluster.client(other), 20, "x").await?;
        fill_until_snapshot(cluster).await?;
        cluster.heal_network();
        all_have(cluster, missed).await?;
        wait_for_snapshot(cluster, 1).await?;
        for _ in 0..20 {
            ahead.ask_progress().await?;
            write(&cluster.client(at), 1, "x").await?;
        }
        let last = write(&cluster.client(at), 40, "x").await?;
        let mut received = Received { next: now + 1 };
        while received.next <= last {
            received.check(&present.next().await?)?;
        }
        let mut received = Received { next: future };
        while received.next <= last {
            let answer = ahead.next().await?;
            let revision = answer.header.as_ref().map_or(0, |header| header.revision);
            ensure!(!is_progress(&answer) || revision >= future, "progress {revision} before {future}");
            received.check(&answer)?;
        }
        Ok(())
    })
    .await
}

/// etcd #15220: requested progress notifications overtook queued events, so that clients believed that they
/// had received these events. After the fix (#15237), a new watch of keys without changes got no progress
/// notifications (#17507).
///
/// The test requests progress after each response while a client writes, and then for a watch without events.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_overtakes_events() -> Result<()> {
    run_scenario(one, async |cluster| {
        let writer = write_meanwhile(cluster, 0, 500);
        let client = cluster.client(0);
        let mut stream = Stream::open(&client, watch_prefix("k/", 2)).await?;
        let mut received = Received { next: 2 };
        let mut progress = 0;
        while received.next <= 501 {
            let answer = stream.next().await?;
            received.check(&answer)?;
            if is_progress(&answer) {
                progress += 1;
            } else {
                stream.ask_progress().await?;
            }
        }
        let last = writer.await??;
        ensure!(progress > 0, "there was no progress notification");
        let mut quiet = Stream::open(&client, watch_prefix("quiet/", 2)).await?;
        ensure!(quiet.next().await?.created, "the watch is created");
        for _ in 0..50 {
            quiet.ask_progress().await?;
            // There is no response while the watch is still catching up.
            if let Some(answer) = quiet.soon(Duration::from_millis(200)).await? {
                let revision = answer.header.as_ref().map_or(0, |header| header.revision);
                ensure!(is_progress(&answer) && revision == last, "{answer:?} where {last} is the last");
                return Ok(());
            }
        }
        bail!("a watch without events gets no progress notifications")
    })
    .await
}

/// etcd before 3.6.6 (#20693): if there had been no compaction yet, a watch from revision -1 was accepted.
/// When it caught up together with other watches, none of them received its past events.
///
/// Such a watch is created several times together with a watch from a past revision.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_from_minus_one_takes_others_their_events() -> Result<()> {
    run_scenario(one, async |cluster| {
        let client = cluster.client(0);
        let last = write(&client, 30, "x").await?;
        for _ in 0..20 {
            // Both requests arrive together, so both watches catch up together if the first one is accepted.
            let mut stream = Stream::open(&client, watch_prefix("k/", -1)).await?;
            stream.create(watch_prefix("k/", 2)).await?;
            let mut received = Received { next: 2 };
            let mut second = None;
            let mut created = 0;
            while received.next <= last {
                let answer = stream.next().await?;
                if answer.created {
                    created += 1;
                    if created == 2 {
                        second = Some(answer.watch_id);
                    }
                } else if Some(answer.watch_id) == second {
                    received.check(&answer)?;
                }
            }
        }
        Ok(())
    })
    .await
}

/// etcd #18089: a compaction at the revision of a deletion removed the tombstone, and a watch from that
/// revision on did not receive the deletion.
///
/// The test uses the writes of the issue, and watches at every member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deletion_at_the_compacted_revision_is_lost() -> Result<()> {
    run_scenario(three, async |cluster| {
        let client = cluster.client(0);
        for text in ["2", "3", "4"] {
            put(&client, "k/0", text).await?;
        }
        let deleted = delete(&client, "k/0").await?;
        let again = put(&client, "k/0", "6").await?;
        client.kv.clone().compact(CompactionRequest { revision: deleted, physical: true }).await?;
        all_have(cluster, again).await?;
        for at in cluster.all() {
            let mut stream = Stream::open(&cluster.client(at), watch_prefix("k/", deleted)).await?;
            let mut seen = Vec::new();
            while seen.len() < 2 {
                seen.extend(events(&stream.next().await?));
            }
            let wanted = [(deleted, "k/0".to_owned(), true), (again, "k/0".to_owned(), false)];
            ensure!(seen == wanted, "member {at}: {seen:?}");
        }
        Ok(())
    })
    .await
}

/// etcd #19179: if only the tombstone of a key was left, it was missing in the index after a restart. A watch from the
/// compacted revision on then did not receive the deletion.
///
/// The deleted keys must not exist again, and the hash must be the same before and after the restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deletion_at_the_compacted_revision_is_lost_in_a_restart() -> Result<()> {
    run_scenario(three, async |cluster| {
        let client = cluster.client(0);
        for key in ["k/a", "k/b", "k/c", "k/gone"] {
            put(&client, key, "1").await?;
        }
        delete(&client, "k/gone").await?;
        let deleted = delete(&client, "k/a").await?;
        client.kv.clone().compact(CompactionRequest { revision: deleted, physical: true }).await?;
        // etcd has two hashes of the compacted revision itself: one from the compaction, and later another one. So the
        // test hashes a later revision.
        let last = put(&client, "other", "1").await?;
        all_have(cluster, last).await?;
        let mut hashes = Vec::new();
        for restart in [false, true] {
            if restart {
                for at in cluster.all() {
                    cluster.kill(at).await?;
                }
                let all = cluster.all();
                cluster.start_all_again(&all).await?;
            }
            for at in cluster.all() {
                let client = cluster.client(at);
                for key in ["k/a", "k/gone"] {
                    ensure!(value(&client, key).await?.is_none(), "member {at} has {key} again");
                }
                ensure!(revision(&client).await? == last, "member {at} has another revision");
                let mut stream = Stream::open(&client, watch_prefix("k/", deleted)).await?;
                ensure!(stream.next().await?.created, "the watch is created");
                let seen = events(&stream.next().await?);
                ensure!(seen == [(deleted, "k/a".to_owned(), true)], "member {at}: {seen:?}");
                let compacted = || async {
                    let hash = client.hash_kv(last).await?;
                    ensure!(hash.compact_revision == deleted, "not compacted yet");
                    Ok(hash.hash)
                };
                hashes.push(eventually("a hash", compacted).await?);
            }
        }
        ensure!(hashes.iter().all(|hash| *hash == hashes[0]), "hashes differ: {hashes:?}");
        Ok(())
    })
    .await
}

async fn delete(client: &Client, key: &str) -> Result<i64> {
    let request = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
    let answer = client.kv.clone().delete_range(request).await?.into_inner();
    ensure!(answer.deleted == 1, "{key} does not exist");
    Ok(answer.header.unwrap_or_default().revision)
}
