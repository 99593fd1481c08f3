//! Members that missed more entries than the log keeps, and get a snapshot.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::{Client, Cluster, Shape, eventually, http};

use super::shape;
use super::watcher::Watcher;

/// More than the 1,000 entries that a member's log always keeps, and the few hundred that may not be on disk yet.
pub const ENTRIES: usize = 2_500;
const WRITERS: usize = 100;

/// The members purge their logs early, and log it.
pub fn with_short_logs(shape: Shape) -> Shape {
    shape.arg("--snapshot-count=100").arg("--snapshot-catchup-entries=200").arg("--log-level=debug")
}

/// Waits until these members have purged their first 500 entries. They purge in the background, so a member that starts
/// earlier may still get entries instead of a snapshot.
pub async fn await_purge(cluster: &Cluster, members: &[usize]) -> Result<()> {
    let purged = |at: usize| {
        let log = cluster[at].log();
        let line = log.lines().rfind(|line| line.contains("compacted Raft logs"))?;
        serde_json::from_str::<serde_json::Value>(line).ok()?["compact-index"].as_u64()
    };
    eventually("the logs are purged", || async {
        members.iter().try_for_each(|&at| {
            ensure!(purged(at) > Some(500), "member {at} has purged {:?}", purged(at));
            Ok(())
        })
    })
    .await
}

/// Puts `count` keys with values of `value` bytes. Returns their revisions in order, with the keys.
pub async fn fill(clients: &[Client], from: usize, count: usize, value: usize) -> Result<Vec<(i64, String)>> {
    let each = count / WRITERS;
    let tasks: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let client = clients[writer % clients.len()].clone();
            tokio::spawn(async move {
                let mut written = Vec::with_capacity(each);
                for number in 0..each {
                    let key = format!("fill/{:06}", from + writer * each + number);
                    let header = client.put(key.clone(), vec![b'v'; value]).await?;
                    written.push((header.revision, key));
                }
                Ok::<_, anyhow::Error>(written)
            })
        })
        .collect();
    let mut written = Vec::with_capacity(count);
    for task in tasks {
        written.extend(task.await??);
    }
    written.sort_unstable();
    Ok(written)
}

/// The sum of a counter's or gauge's series on these members.
fn metric(cluster: &Cluster, members: &[usize], name: &str) -> Result<f64> {
    let mut sum = 0.0;
    for &at in members {
        let (_, _, body) = http(cluster[at].client_port(), "GET", "/metrics")?;
        let values = body
            .lines()
            .filter(|line| line.starts_with(name))
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        sum += values.sum::<f64>();
    }
    Ok(sum)
}

/// How many snapshots these members are sending.
fn snapshots_under_way(cluster: &Cluster, members: &[usize]) -> Result<f64> {
    metric(cluster, members, "etcd_network_snapshot_send_inflights_total")
}

/// How many snapshots these members have sent since they were started.
pub fn snapshots_sent(cluster: &Cluster, members: &[usize]) -> Result<f64> {
    metric(cluster, members, "etcd_network_snapshot_send_success")
}

/// Starts a member, and kills it `delay` after another member began to send it a snapshot. Returns whether there was a
/// snapshot.
async fn kill_while_it_receives(cluster: &mut Cluster, at: usize, delay: Duration) -> Result<bool> {
    let others = cluster.others(&[at]);
    cluster[at].spawn()?;
    let deadline = Instant::now() + Duration::from_secs(60);
    // Not `eventually`: between two of its attempts a short transfer may begin and end.
    let seen = loop {
        if snapshots_under_way(cluster, &others)? > 0.0 {
            break true;
        }
        // A member is ready once it has caught up.
        if cluster[at].is_ready() {
            break false;
        }
        ensure!(Instant::now() < deadline, "no snapshot is sent, and the member is not ready");
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    tokio::time::sleep(delay).await;
    cluster[at].kill().await?;
    Ok(seen)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_down_for_long_gets_a_snapshot() -> Result<()> {
    let mut cluster = Cluster::start(with_short_logs(shape(3))).await?;
    let leader = cluster.leader().await?;
    let others = cluster.others(&[leader]);
    let away = others[0];
    let other = others[1];
    let lives = [cluster.client(leader), cluster.client(other)];
    let mut written = fill(&lives, 0, 100, 100).await?;
    // This watcher uses only the member that is killed, and must continue after the last event.
    let watcher = Watcher::start(vec![cluster.client(away)], "fill/").await?;
    eventually("the watcher is up to date", || async {
        ensure!(watcher.count() == 100);
        Ok(())
    })
    .await?;
    cluster[away].kill().await?;
    written.extend(fill(&lives, 1_000_000, ENTRIES, 5000).await?);
    await_purge(&cluster, &[leader, other]).await?;
    // The member must still start after it was killed at several points of the transfer.
    let mut seen = false;
    for delay in [0, 30, 100] {
        let delay = Duration::from_millis(delay);
        seen |= kill_while_it_receives(&mut cluster, away, delay).await?;
    }
    ensure!(seen, "no kill came while a snapshot was being sent");
    cluster[away].start_again().await?;
    let client = cluster.client(away);
    let count = eventually("a linearizable count", || async { Ok(client.count("fill/").await?) }).await?;
    ensure!(count as usize == written.len(), "{count} of {} keys", written.len());
    let sent = snapshots_sent(&cluster, &others[1..])? + snapshots_sent(&cluster, &[leader])?;
    ensure!(sent >= 1.0, "{sent} snapshots were sent");
    written.extend(fill(&cluster.clients(), 2_000_000, 300, 100).await?);
    watcher.finish(&written).await?;
    let last = written.last().context("something was written")?;
    let found = client.get(last.1.clone()).await?.context("the last key")?;
    ensure!(found.mod_revision == last.0);
    cluster.leader().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_gets_a_snapshot() -> Result<()> {
    let mut cluster = Cluster::start(with_short_logs(shape(1))).await?;
    let written = fill(&[cluster.client(0)], 0, ENTRIES, 200).await?;
    await_purge(&cluster, &[0]).await?;
    let at = cluster.create_member().await?;
    cluster.add(at, false, 0).await?;
    cluster[at].start_again().await?;
    let client = cluster.client(at);
    let count = eventually("a linearizable count", || async { Ok(client.count("fill/").await?) }).await?;
    ensure!(count as usize == written.len(), "{count} of {} keys", written.len());
    let sent = snapshots_sent(&cluster, &[0])?;
    ensure!(sent >= 1.0, "{sent} snapshots were sent");
    cluster.leader().await?;
    cluster.finish().await
}

/// Older releases cannot read such a state. So they must refuse the receiver's directory too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_the_flag_reads_a_compressed_state() -> Result<()> {
    if !crate::program().is_ours() {
        return Ok(());
    }
    let mut cluster = Cluster::prepare(with_short_logs(shape(1))).await?;
    cluster[0].options_mut().args.push("--compress-state".to_owned());
    cluster[0].start_again().await?;
    let (revision, _) = fill(&[cluster.client(0)], 0, ENTRIES, 200).await?.pop().context("a put")?;
    await_purge(&cluster, &[0]).await?;
    let at = cluster.create_member().await?;
    cluster.add(at, false, 0).await?;
    ensure!(!cluster[at].options().args.iter().any(|flag| flag == "--compress-state"));
    for _ in 0..2 {
        cluster[at].start_again().await?;
        let hash = async |at| anyhow::Ok(cluster.client(at).hash_kv(revision).await?.hash);
        ensure!(eventually("a hash", || hash(at)).await? == hash(0).await?);
        cluster[at].kill().await?;
    }
    Ok(())
}

/// Regression test: a member that joined a large cluster under load got one snapshot after the other, because the
/// leader purged its log while it sent one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_receives_slowly_gets_only_one_snapshot() -> Result<()> {
    let mut cluster = Cluster::start(with_short_logs(shape(1))).await?;
    let clients = [cluster.client(0)];
    fill(&clients, 0, ENTRIES, 5000).await?;
    await_purge(&cluster, &[0]).await?;
    let at = cluster.create_member().await?;
    cluster.add(at, true, 0).await?;
    cluster[at].spawn()?;
    eventually("a snapshot is being sent", || async {
        ensure!(snapshots_under_way(&cluster, &[0])? > 0.0);
        Ok(())
    })
    .await?;
    cluster[at].pause()?;
    fill(&clients, 1_000_000, ENTRIES, 100).await?;
    cluster[at].resume()?;
    cluster[at].ready().await?;
    let sent = snapshots_sent(&cluster, &[0])?;
    ensure!(sent == 1.0, "{sent} snapshots were sent");
    cluster.finish().await
}

/// Regression: with default flags, 22,000 small writes were too many, and a damaged leader had no state to send.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_default_flags_each_member_keeps_its_log_for_a_voter_that_is_down() -> Result<()> {
    let mut cluster = Cluster::start(shape(3).arg("--snapshot-count=1000").arg("--log-level=debug")).await?;
    cluster[2].terminate().await?;
    super::put_eventually(&cluster, 0, "k", "v").await?;
    fill(&[cluster.client(0)], 0, 12_000, 10).await?;
    for at in [0, 1] {
        cluster[at].terminate().await?;
        cluster[at].spawn()?;
    }
    super::put_eventually(&cluster, 0, "k", "v").await?;
    // A member checks its log twice a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster[2].start_again().await?;
    ensure!(cluster.client(2).count("fill/").await? == 12_000);
    ensure!(!cluster[2].log().contains("received and applied a database snapshot"));
    await_purge(&cluster, &[0, 1]).await
}
