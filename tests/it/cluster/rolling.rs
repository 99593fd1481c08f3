//! A rolling upgrade from the last release, under load, with TLS and users.
//!
//! `RELEASED_ETCD_BIN` names the server of that release. `tests/run upgrade` builds it and runs this test.

use std::time::Duration;

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use tests::{Cluster, Shape, eventually};

use super::catch_up::ENTRIES;
use super::load::Load;
use super::move_leader;
use super::watcher::Watcher;
use crate::program;
use crate::script::{grant, three_members};
use crate::upgrade::{add_root, enable_authentication, repeated};

const LEASE: i64 = 7;
const FILLERS: usize = 100;

#[ignore = "needs the server of the last release, named by RELEASED_ETCD_BIN"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_release_is_upgraded_under_load() -> Result<()> {
    let released = super::released()?;
    let shape = Shape { program: released.clone(), ..three_members() }.with_tls();
    let shape = shape.arg("--bcrypt-cost=4").arg("--snapshot-count=100").arg("--snapshot-catchup-entries=10");
    let mut cluster = Cluster::start(shape).await?;
    // The clients are the users that their certificates name.
    for user in ["root", "m0", "m1", "m2"] {
        add_root(&cluster.client(0), user).await?;
    }
    enable_authentication(&cluster.client(0)).await?;
    grant(&cluster.client(0), &[LEASE]).await?;
    let load = Load::start(cluster.clients(), "load/");
    let mut watchers = vec![Watcher::start(cluster.clients(), "load/").await?];
    for client in cluster.clients() {
        watchers.push(Watcher::start(vec![client], "load/").await?);
    }

    // Member 0 has the new build. The leadership goes from the old build to the new one, and back.
    move_leader(&mut cluster, 0).await?;
    cluster[0].terminate().await?;
    upgrade(&mut cluster, 0).await?;
    for leader in [1, 0, 2] {
        serves_under(&mut cluster, leader, &load).await?;
    }
    // A state goes from the old build to the new one, and then the other way.
    for (from, to) in [(2, 0), (0, 1)] {
        transfer_state(&mut cluster, from, to).await?;
        serves_under(&mut cluster, from, &load).await?;
    }
    // Only member 2 has the old build. It follows, it leads, and it dies as the leader.
    cluster[1].kill().await?;
    upgrade(&mut cluster, 1).await?;
    for leader in [1, 2] {
        serves_under(&mut cluster, leader, &load).await?;
    }
    // The upgrade is half done, so a member can go back.
    cluster[1].terminate().await?;
    cluster[1].options_mut().program = released;
    cluster[1].start_again().await?;
    serves_under(&mut cluster, 1, &load).await?;
    // Member 2 has sent a state before, and still keeps its whole log for that.
    cluster[2].terminate().await?;
    cluster[2].start_again().await?;
    transfer_state(&mut cluster, 2, 1).await?;
    cluster[1].kill().await?;
    upgrade(&mut cluster, 1).await?;
    serves_under(&mut cluster, 2, &load).await?;
    cluster[2].kill().await?;
    load.wait_for_writes(50).await?;
    upgrade(&mut cluster, 2).await?;
    serves_under(&mut cluster, 2, &load).await?;

    let written = load.finish().await?.check(&cluster, &[0, 1, 2]).await?;
    for watcher in watchers {
        watcher.finish(&written).await?;
    }
    cluster.finish().await
}

/// Starts a stopped member with the new build.
async fn upgrade(cluster: &mut Cluster, at: usize) -> Result<()> {
    cluster[at].options_mut().program = program();
    cluster[at].start_again().await
}

/// Moves the leadership to a member. Then each member must serve each kind of call, and must have no alarm.
async fn serves_under(cluster: &mut Cluster, leader: usize, load: &Load) -> Result<()> {
    move_leader(cluster, leader).await?;
    load.wait_for_writes(50).await?;
    for at in 0..cluster.len() {
        let client = cluster.client(at);
        let next = cluster.client((at + 1) % cluster.len());
        let place = format!("member {at} serves under member {leader}");
        let calls = || async {
            let user = client.log_in("root", "pw").await?;
            let put = pb::PutRequest { key: "probe".into(), lease: LEASE, ..Default::default() };
            let written = client.kv.clone().put(user.request(put)).await?.into_inner().header;
            let read = next.get("probe").await?.map(|pair| pair.mod_revision);
            let keep_alive = tokio_stream::once(pb::LeaseKeepAliveRequest { id: LEASE });
            let renewed =
                client.lease.clone().lease_keep_alive(keep_alive).await?.into_inner().message().await?;
            let request = pb::LeaseTimeToLiveRequest { id: LEASE, keys: false };
            let left = client.lease.clone().lease_time_to_live(request).await?.into_inner().ttl;
            let alarms =
                client.maintenance.clone().alarm(pb::AlarmRequest::default()).await?.into_inner().alarms;
            Ok((written.map(|header| header.revision), read, renewed.map(|it| it.ttl), left, alarms))
        };
        let (written, read, renewed, left, alarms) = eventually(&place, calls).await?;
        ensure!(read >= written, "{place}: revision {read:?} was read after {written:?} was written");
        ensure!(renewed > Some(0) && left > 0, "{place}: the lease has {renewed:?} s and {left} s");
        ensure!(alarms.is_empty(), "{place}: {alarms:?}");
        let refused = client.log_in("root", "wrong").await.is_err();
        ensure!(refused, "{place}: it accepts a wrong password");
    }
    Ok(())
}

/// Keeps the member `to` down until it needs the whole state, and lets the member `from` send it. A process
/// can do this only once: after a transfer, it keeps its whole log for 30 s.
async fn transfer_state(cluster: &mut Cluster, from: usize, to: usize) -> Result<()> {
    let sent = |cluster: &Cluster| cluster[from].log().matches("sending database snapshot").count();
    // On a busy machine another member may lead at the decisive moment, or the log may not be purged yet.
    for _ in 0..3 {
        move_leader(cluster, from).await?;
        let before = sent(cluster);
        let client = cluster.client(from);
        cluster[to].kill().await?;
        for round in 0..ENTRIES / FILLERS {
            let put = |filler| {
                let client = &client;
                let key = format!("fill/{round}/{filler}");
                async move { repeated("", async || client.put(key.clone(), "v").await).await }
            };
            futures::future::try_join_all((0..FILLERS).map(put)).await?;
        }
        // The leader purges in the background, while the load continues.
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster[to].start_again().await?;
        let client = cluster.client(to);
        let count =
            eventually("the member catches up", || async { Ok(client.count("fill/").await?) }).await?;
        ensure!(count as usize == ENTRIES, "member {to} has {count} of {ENTRIES} keys");
        if sent(cluster) > before {
            return Ok(());
        }
    }
    anyhow::bail!("member {from} sent no state to member {to}")
}
