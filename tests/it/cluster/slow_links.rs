//! Links that are slow, narrow, or cut only in part.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb as pb;
use tests::{Client, Cluster, LinkFaults, Shape, eventually};
use tokio::time::sleep;
use tonic::{Code, Status};

use super::metrics::metric;
use super::{move_leader, put_eventually, refused, shape, within};

const WORKS: LinkFaults =
    LinkFaults { cut: false, delay: Duration::ZERO, byte_time: Duration::ZERO, drops_large_packets: false };
const CUT: LinkFaults = LinkFaults { cut: true, ..WORKS };

/// Members whose election timeout is long enough for a busy machine.
fn patient(members: usize) -> Shape {
    let mut shape = shape(members).with_network();
    shape.heartbeat_ms = 100;
    shape.election_ms = 2000;
    shape
}

async fn grant(client: &Client, id: i64) -> Result<()> {
    client.lease.clone().lease_grant(pb::LeaseGrantRequest { id, ttl: 600 }).await?;
    Ok(())
}

/// Sends keep-alives on one stream. Returns the id and the time to live of each response.
async fn keep_alive(client: &Client, ids: Vec<i64>) -> Result<Vec<(i64, i64)>, Status> {
    let requests = stream::iter(ids).map(|id| pb::LeaseKeepAliveRequest { id });
    let responses = client.lease.clone().lease_keep_alive(requests).await?.into_inner();
    responses.map_ok(|response| (response.id, response.ttl)).try_collect().await
}

/// With a round trip above the heartbeat interval, every answer was thrown away, and nothing worked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn distant_members_serve_every_call() -> Result<()> {
    let mut cluster = Cluster::prepare(patient(3).with_tls()).await?;
    cluster.network().delay(Duration::from_millis(150));
    let leader = cluster.start_all().await?;
    grant(&cluster.client(leader), 5).await?;
    // Without writes, only heartbeats show the leader that it has a quorum.
    sleep(Duration::from_secs(5)).await;
    for client in cluster.clients() {
        client.get("k").await?;
        let time = pb::LeaseTimeToLiveRequest { id: 5, keys: false };
        ensure!(client.lease.clone().lease_time_to_live(time).await?.get_ref().granted_ttl == 600);
        // One after the other, these would take minutes.
        let ids: Vec<i64> = (0..500).map(|at| 5 + at % 2).collect();
        let expected: Vec<_> = ids.iter().map(|id| (*id, if *id == 5 { 600 } else { 0 })).collect();
        ensure!(within(Duration::from_secs(60), keep_alive(&client, ids)).await? == expected);
        client.put("k", "v").await?;
    }
    let heir = cluster.others(&[leader])[0];
    let request = pb::MoveLeaderRequest { target_id: cluster.id(heir).await? };
    cluster.client(leader).maintenance.move_leader(request).await?;
    ensure!(cluster.leader().await? == heir);
    cluster[heir].kill().await?;
    put_eventually(&cluster, leader, "k", "after").await?;
    cluster.finish().await
}

/// A stream renewed only 128 leases in a round trip, so a client with more leases lost them all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_keep_alives_wait_for_the_same_round_trip() -> Result<()> {
    let mut cluster = Cluster::start(patient(3)).await?;
    let leader = cluster.leader().await?;
    let client = cluster.client(leader);
    grant(&client, 5).await?;
    cluster.others(&[leader]).iter().for_each(|other| cluster.network().set(*other, leader, CUT));
    let waiting = tokio::spawn(async move { keep_alive(&client, vec![5; 2_000]).await });
    let received = r#"grpc_server_msg_received_total{grpc_method="LeaseKeepAlive""#;
    eventually("the leader reads all requests", || async {
        let received = metric(&cluster, leader, received)?;
        ensure!(received == 2_000.0, "{received}");
        Ok(())
    })
    .await?;
    ensure!(metric(&cluster, leader, "etcd_debugging_lease_renewed_total")? == 0.0, "no quorum has answered");
    waiting.abort();
    cluster.network().heal();
    cluster.finish().await
}

/// Answers to earlier writes confirmed a read and a keep-alive that began after another leader had taken over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_answers_confirm_no_read_and_no_keep_alive() -> Result<()> {
    let mut shape = shape(3).with_network();
    shape.heartbeat_ms = 100;
    shape.election_ms = 1000;
    let mut cluster = Cluster::start(shape).await?;
    let old = cluster.leader().await?;
    let others = cluster.others(&[old]);
    let client = cluster.client(old);
    let network = cluster.network().clone();
    client.put("k", "old").await?;
    grant(&client, 5).await?;
    sleep(Duration::from_millis(500)).await;

    // The answers keep their distances, and those of the second follower come half a second later.
    let late = Duration::from_millis(2500);
    network.set(others[0], old, LinkFaults { delay: late, ..WORKS });
    network.set(others[1], old, LinkFaults { delay: late + Duration::from_millis(500), ..WORKS });
    for key in ["a", "b"] {
        ensure!(within(Duration::from_millis(100), client.put(key, "")).await.is_err());
    }
    others.iter().for_each(|other| network.set(old, *other, CUT));
    let new = cluster.leader_among(&others).await?;
    put_eventually(&cluster, new, "k", "new").await?;
    eventually("the lease is revoked", || async {
        match cluster.client(new).lease.lease_revoke(pb::LeaseRevokeRequest { id: 5 }).await {
            Err(status) if status.code() != Code::NotFound => Err(status.into()),
            _ => Ok(()),
        }
    })
    .await?;

    let limit = late + Duration::from_secs(1);
    let (read, renewed) =
        tokio::join!(within(limit, client.get("k")), within(limit, keep_alive(&client, vec![5])));
    ensure!(read.is_err(), "the old leader answers {read:?}");
    ensure!(renewed.is_err(), "the old leader answers {renewed:?}");
    network.heal();
    cluster.finish().await
}

/// The one follower that heard the leader refused its vote forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_reaches_one_of_five_gives_way() -> Result<()> {
    let mut cluster = Cluster::start(patient(5)).await?;
    let leader = cluster.leader().await?;
    let others = cluster.others(&[leader]);
    cluster[others[3]].kill().await?;
    for other in &others[1..3] {
        cluster.network().set(leader, *other, CUT);
        cluster.network().set(*other, leader, CUT);
    }
    put_eventually(&cluster, others[1], "k", "v").await?;
    cluster.network().heal();
    cluster.finish().await
}

/// Pings waited behind the long message. So each attempt ended with a closed connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_may_take_longer_than_the_read_timeout() -> Result<()> {
    let mut cluster = Cluster::start(patient(3)).await?;
    let leader = cluster.leader().await?;
    let follower = cluster.others(&[leader])[0];
    let narrow = LinkFaults { byte_time: Duration::from_micros(10), ..WORKS };
    cluster.network().set(leader, follower, narrow);
    cluster.client(leader).put("k", "v".repeat(1_000_000)).await?;
    let client = cluster.client(follower);
    eventually("the value on the follower", || async {
        client.get_serializable("k").await?.context("no key")
    })
    .await?;
    cluster.finish().await
}

/// The call reported success when a third member had become the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_does_not_move_to_a_frozen_member() -> Result<()> {
    let mut cluster = Cluster::start(patient(3)).await?;
    move_leader(&mut cluster, 0).await?;
    let request = pb::MoveLeaderRequest { target_id: cluster.id(1).await? };
    let term = cluster.client(0).status().await?.raft_term;
    cluster[1].pause()?;
    let moved = cluster.client(0).maintenance.move_leader(request).await;
    refused(moved, Code::Unknown, "etcdserver: request timed out, leader transfer took too long")?;
    ensure!(cluster.client(0).status().await?.raft_term == term, "the failed transfer caused an election");
    cluster[1].resume()?;
    cluster.finish().await
}

/// The new member had no vote yet, so the cluster would have had no voter. The call timed out at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_is_removed_when_the_new_member_has_its_vote() -> Result<()> {
    let mut cluster = Cluster::start(shape(1).arg("--strict-reconfig-check=false")).await?;
    let request = pb::MemberRemoveRequest { id: cluster.id(0).await? };
    let first = cluster.client(0);
    let second = cluster.create_member().await?;
    cluster.add(second, false, 0).await?;
    let removing = tokio::spawn(async move { first.cluster.clone().member_remove(request).await });
    cluster[second].spawn()?;
    removing.await??;
    put_eventually(&cluster, second, "k", "v").await?;
    ensure!(cluster.client(second).members(true).await?.members.len() == 1);
    cluster[0].wait_exit(Duration::from_secs(60)).await?;
    cluster.finish().await
}
