//! Members that are killed or paused, and come back.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, RangeRequest};
use tests::{Cluster, Program, Shape, eventually};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tonic::{Code, Request};

use super::load::Load;
use super::watcher::{Watcher, open};
use super::{REQUEST_MAX, put_eventually, refused, shape, with_leader, within};

/// How much later than its timeout an error may come on a busy machine.
const MARGIN: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_when_the_leader_is_killed() -> Result<()> {
    kill_leaders(shape(3)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_with_replication_threads() -> Result<()> {
    kill_leaders(shape(3).arg("--replication-threads=2")).await
}

async fn kill_leaders(shape: Shape) -> Result<()> {
    let mut cluster = Cluster::start(shape).await?;
    let load = Load::start(cluster.clients(), "load/");
    // One watcher that can use all members, and one watcher for each member.
    let roaming = Watcher::start(cluster.clients(), "load/").await?;
    let mut watchers = Vec::new();
    for client in cluster.clients() {
        watchers.push(Watcher::start(vec![client], "load/").await?);
    }
    let mut killed = Vec::new();
    for _ in 0..2 {
        load.wait_for_writes(150).await?;
        let leader = cluster.leader().await?;
        let before: Vec<usize> = watchers.iter().map(Watcher::breaks).collect();
        cluster[leader].kill().await?;
        let next = cluster.leader().await?;
        ensure!(next != leader);
        load.wait_for_writes(150).await?;
        for at in cluster.others(&[leader]) {
            ensure!(watchers[at].breaks() == before[at], "the watch on survivor {at} ended");
        }
        cluster[leader].start_again().await?;
        killed.push(leader);
    }
    load.wait_for_writes(100).await?;
    let written = load.finish().await?;
    eprintln!(
        "{} writes acknowledged over kills of {killed:?}; longest pause {:?}",
        written.acknowledged.len(),
        written.gap
    );
    let written = written.check(&cluster, &[0, 1, 2]).await?;
    roaming.finish(&written).await?;
    for watcher in watchers {
        watcher.finish(&written).await?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_members_work_without_two() -> Result<()> {
    let mut cluster = Cluster::start(shape(5)).await?;
    let load = Load::start(cluster.clients(), "load/");
    load.wait_for_writes(100).await?;
    let leader = cluster.leader().await?;
    let other = cluster.others(&[leader])[0];
    cluster[leader].kill().await?;
    cluster[other].kill().await?;
    cluster.leader().await?;
    load.wait_for_writes(100).await?;
    cluster[leader].start_again().await?;
    cluster[other].start_again().await?;
    cluster.leader().await?;
    load.finish().await?.check(&cluster, &[0, 1, 2, 3, 4]).await?;
    cluster.finish().await
}

/// A leader that was paused does not know that it was replaced. It must not answer reads with old data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_paused_returns_no_old_data() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let load = Load::start(cluster.clients(), "load/");
    let mut answered = 0;
    for _ in 0..3 {
        let leader = cluster.leader().await?;
        put_eventually(&cluster, leader, "k", "old").await?;
        let others = cluster.others(&[leader]);
        let mut readers = Vec::new();
        for _ in 0..20 {
            readers.push(cluster[leader].connect().await?);
        }
        cluster[leader].pause()?;
        cluster.leader_among(&others).await?;
        let newest = put_eventually(&cluster, others[0], "k", "new").await?;
        // These requests wait in the sockets of the paused member, and are the first that it handles.
        let reads: Vec<_> = readers
            .into_iter()
            .map(|client| tokio::spawn(async move { within(REQUEST_MAX + MARGIN, client.get("k")).await }))
            .collect();
        load.wait_for_writes(100).await?;
        cluster[leader].resume()?;
        for read in reads {
            if let Ok(found) = read.await? {
                let found = found.context("the key is there")?.mod_revision;
                ensure!(found >= newest, "revision {found} after {newest} was acknowledged");
                answered += 1;
            }
        }
        cluster.leader().await?;
        eventually("the resumed member serves", || async { Ok(cluster.client(leader).get("k").await?) })
            .await?;
    }
    ensure!(answered > 0, "no read was answered");
    load.finish().await?.check(&cluster, &[0, 1, 2]).await?;
    cluster.finish().await
}

/// Regression test: a leader that had been paused kept a lease alive, although the lease was revoked in the meantime.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_paused_keeps_no_revoked_lease_alive() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let mut answered = 0;
    for _ in 0..5 {
        let leader = cluster.leader().await?;
        let lease = cluster.client(leader).lease;
        let grant = || async {
            Ok(lease.clone().lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await?.into_inner().id)
        };
        let id = eventually("a lease is granted", grant).await?;
        let mut streams = Vec::new();
        for _ in 0..20 {
            let mut lease = cluster[leader].connect().await?.lease;
            let (sender, receiver) = tokio::sync::mpsc::channel(1);
            sender.send(LeaseKeepAliveRequest { id }).await?;
            let requests = tokio_stream::wrappers::ReceiverStream::new(receiver);
            let opened = within(REQUEST_MAX + MARGIN, async {
                let mut answers = lease.lease_keep_alive(requests).await?.into_inner();
                Ok((answers.message().await?, answers))
            });
            // On a busy machine the leader may change and end this stream. The other streams are enough.
            if let Ok((Some(alive), answers)) = opened.await {
                ensure!(alive.ttl == 600);
                streams.push((sender, answers));
            }
        }
        cluster[leader].pause()?;
        let others = cluster.others(&[leader]);
        cluster.leader_among(&others).await?;
        let lease = cluster.client(others[0]).lease;
        eventually("the lease is revoked", || async {
            match lease.clone().lease_revoke(LeaseRevokeRequest { id }).await {
                // An earlier attempt without a response may have revoked it.
                Err(status) if status.code() != Code::NotFound => Err(status.into()),
                _ => Ok(()),
            }
        })
        .await?;
        // These requests wait in the sockets of the paused member, and are the first that it handles.
        for (sender, _) in &streams {
            sender.send(LeaseKeepAliveRequest { id }).await.ok();
        }
        put_eventually(&cluster, others[0], "k", "v").await?;
        cluster[leader].resume()?;
        for (_sender, mut answers) in streams {
            if let Ok(Some(answer)) = within(REQUEST_MAX + MARGIN, answers.message()).await {
                ensure!(answer.ttl == 0, "a revoked lease was extended by {} s", answer.ttl);
                answered += 1;
            }
        }
    }
    ensure!(answered > 0, "no keep-alive was answered");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_only_serializable_reads_work() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let leader = cluster.leader().await?;
    put_eventually(&cluster, leader, "k", "v").await?;
    // In the first round the leader remains alone, in the second round a follower.
    for round in 0..2 {
        let leader = cluster.leader().await?;
        let left = if round == 0 { leader } else { cluster.others(&[leader])[0] };
        let gone = cluster.others(&[left]);
        let client = cluster.client(left);
        let lease =
            client.lease.clone().lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await?.into_inner();
        let (_watch, mut strict) = open(&client, "k", 0, with_leader).await?;
        let (_watch, mut loose) = open(&client, "k", 0, Request::new).await?;
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        sender.send(LeaseKeepAliveRequest { id: lease.id }).await?;
        let alive = with_leader(tokio_stream::wrappers::ReceiverStream::new(receiver));
        let mut alive = client.lease.clone().lease_keep_alive(alive).await?.into_inner();
        ensure!(within(MARGIN, alive.message()).await?.is_some_and(|alive| alive.ttl == 600));
        for &at in &gone {
            cluster[at].kill().await?;
        }
        // The member needs up to two election timeouts to see that it has no leader.
        eventually("the leader is given up", || async {
            ensure!(client.status().await?.leader == 0);
            Ok(())
        })
        .await?;
        let began = Instant::now();
        let put = within(REQUEST_MAX + MARGIN, client.put("k", "lost?"));
        let get = within(REQUEST_MAX + MARGIN, client.get("k"));
        let list = client.members(true);
        let (put, get, list) = tokio::join!(put, get, within(REQUEST_MAX + MARGIN, list));
        let took = began.elapsed();
        refused(get, Code::Unavailable, "etcdserver: request timed out")?;
        refused(list, Code::Unavailable, "etcdserver: request timed out")?;
        // As in etcd: `context deadline exceeded` if a write found no leader, and `request timed out` if it was already
        // proposed.
        if put.as_ref().is_err_and(|status| status.code() == Code::DeadlineExceeded) {
            refused(put, Code::DeadlineExceeded, "context deadline exceeded")?;
        } else {
            refused(put, Code::Unavailable, "etcdserver: request timed out")?;
        }
        ensure!(took < REQUEST_MAX + MARGIN, "the refusals took {took:?}");
        let no_leader = "etcdserver: no leader";
        let get = RangeRequest { key: "k".into(), ..RangeRequest::default() };
        refused(client.kv.clone().range(with_leader(get.clone())).await, Code::Unavailable, no_leader)?;
        let get = RangeRequest { serializable: true, ..get };
        let old = client.kv.clone().range(get).await?.into_inner();
        ensure!(old.kvs.len() == 1, "a serializable read needs no quorum");
        ensure!(client.status().await?.errors.iter().any(|error| error == no_leader));
        refused(within(MARGIN, strict.message()).await, Code::Unavailable, no_leader)?;
        let ended = loop {
            // Responses from before may still arrive.
            match within(MARGIN, alive.message()).await {
                Ok(Some(_)) => {}
                ended => break ended,
            }
        };
        refused(ended, Code::Unavailable, no_leader)?;
        // One member comes back, so there is a majority again.
        cluster[gone[0]].start_again().await?;
        let revision = put_eventually(&cluster, left, "k", "goes on").await?;
        let seen = loop {
            let answer = within(MARGIN, loose.message())
                .await?
                .context("a watch that requires no leader stays open")?;
            let last =
                answer.events.last().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
            if last >= revision {
                break last;
            }
        };
        ensure!(seen == revision);
        cluster[gone[1]].start_again().await?;
    }
    cluster.finish().await
}

/// Regression test: the write failed with "connection refused", although it was not sent and another endpoint served.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_sends_a_write_to_another_member_if_its_own_has_ended() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    cluster[1].kill().await?;
    put_eventually(&cluster, 0, "k", "first").await?;
    // With a user, the tool connects before it reads the transaction.
    let mut tool = tokio::process::Command::new(Program::etcdctl());
    tool.env_clear().args(["txn", "--interactive", "--user=any:any", "--dial-timeout=60s"]);
    tool.args(["--endpoints", &cluster.endpoints()[..2].join(",")]);
    let mut tool = tool.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(tool.stdout.take().context("no output")?).lines();
    ensure!(lines.next_line().await?.as_deref() == Some("compares:"));

    cluster[0].kill().await?;
    cluster[1].start_again().await?;
    put_eventually(&cluster, 1, "k", "second").await?;
    tool.stdin.take().context("no input")?.write_all(b"\nput written once\n\n\n").await?;
    ensure!(tool.wait().await?.success());
    ensure!(cluster.client(1).count("written").await? == 1);
    cluster.finish().await
}
