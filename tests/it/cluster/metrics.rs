//! The metrics of the members of a cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, HashKvRequest, HashRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest,
};
use tests::{Cluster, eventually, http};

use super::shape;

/// The sum of a metric's series on one member. `name` may include labels.
pub fn metric(cluster: &Cluster, at: usize, name: &str) -> Result<f64> {
    let (_, _, body) = http(cluster[at].client_port(), "GET", "/metrics")?;
    let is_it = |line: &&str| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' ', ',']));
    let values = body.lines().filter(is_it).filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    Ok(values.sum())
}

/// The metrics that are above 0 on every member of a working cluster.
const ABOVE_ZERO: &[&str] = &[
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_client_requests_total",
    "etcd_server_request_duration_seconds_count{success=\"true\",type=\"Put\"}",
    "etcd_server_apply_duration_seconds_count{op=\"Put\",success=\"true\",version=\"v3\"}",
    "etcd_server_range_duration_seconds_count",
    "etcd_disk_wal_fsync_duration_seconds_count",
    "etcd_disk_backend_commit_duration_seconds_count",
    "etcd_mvcc_put_total",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    "etcd_disk_wal_write_duration_seconds_count",
    "quorate_log_size_in_bytes",
    "quorate_rocksdb_memtable_size_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_count",
    "etcd_network_active_peers",
    "etcd_network_known_peers",
];

/// The metrics that are above 0 on a member after a compaction, a defragmentation and requests for hashes.
const AFTER_MAINTENANCE: &[&str] = &[
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_db_compaction_last",
    "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds_count",
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count",
    "etcd_disk_backend_defrag_duration_seconds_count",
    "etcd_mvcc_hash_duration_seconds_count",
    "etcd_mvcc_hash_rev_duration_seconds_count",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metrics_of_a_cluster_are_counted() -> Result<()> {
    let mut steady = shape(3);
    steady.heartbeat_ms = 100;
    steady.election_ms = 5_000;
    let mut cluster = Cluster::start(steady).await?;
    let leader = cluster.leader().await?;
    for at in 0..3 {
        for number in 0..10 {
            cluster.client(at).put(format!("k{number}"), "v").await?;
        }
        cluster.client(at).get("k1").await?;
    }
    let lease = cluster.client(0).lease.clone().lease_grant(LeaseGrantRequest { ttl: 1, id: 7 }).await?;
    let leased = PutRequest { key: "leased".into(), lease: lease.into_inner().id, ..Default::default() };
    cluster.client(0).kv.clone().put(leased).await?;
    eventually("a lease ends", || async {
        ensure!(cluster.client(0).get("leased").await?.is_none());
        Ok(())
    })
    .await?;
    let sum = |name: &str| (0..3).map(|at| metric(&cluster, at, name)).sum::<Result<f64>>();
    ensure!(metric(&cluster, leader, "etcd_debugging_server_lease_expired_total")? >= 1.0);
    ensure!(sum("etcd_server_is_leader")? == 1.0);
    for at in 0..3 {
        for name in ABOVE_ZERO {
            ensure!(metric(&cluster, at, name)? > 0.0, "{name} of member {at} is 0");
        }
        ensure!(metric(&cluster, at, "etcd_network_active_peers")? == 2.0);
        ensure!(metric(&cluster, at, "etcd_network_known_peers")? == 3.0);
        // Dashboards subtract the series of one member from those of another. So each member must have one series for
        // each peer.
        let (_, _, body) = http(cluster[at].client_port(), "GET", "/metrics")?;
        for name in ["etcd_network_peer_sent_bytes_total{", "etcd_network_peer_received_bytes_total{"] {
            let series = body.lines().filter(|line| line.starts_with(name)).count();
            ensure!(series == 2, "member {at} has {series} series {name}");
        }
    }

    let client = cluster.client(0);
    let revision = client.get("k1").await?.map_or(0, |kv| kv.mod_revision);
    client.kv.clone().compact(CompactionRequest { revision, physical: false }).await?;
    let mut maintenance = client.maintenance.clone();
    maintenance.defragment(DefragmentRequest {}).await?;
    maintenance.hash(HashRequest {}).await?;
    maintenance.hash_kv(HashKvRequest { revision: 0 }).await?;
    eventually("maintenance is counted", || async {
        for name in AFTER_MAINTENANCE {
            ensure!(metric(&cluster, 0, name)? > 0.0, "{name} is 0");
        }
        Ok(())
    })
    .await?;

    let gone = cluster.others(&[leader])[0];
    let disconnected = "etcd_network_disconnected_peers_total";
    let failures = "etcd_network_peer_sent_failures_total";
    let before = (metric(&cluster, leader, disconnected)?, metric(&cluster, leader, failures)?);
    cluster[gone].kill().await?;
    eventually("a peer's end is counted", || async {
        ensure!(metric(&cluster, leader, disconnected)? > before.0);
        ensure!(metric(&cluster, leader, failures)? > before.1);
        ensure!(metric(&cluster, leader, "etcd_network_active_peers")? == 1.0);
        Ok(())
    })
    .await?;
    cluster[gone].start_again().await?;
    cluster.finish().await
}

/// The leader is paused, but not so long that it is replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_that_come_late_are_counted() -> Result<()> {
    let mut slow = shape(3);
    slow.heartbeat_ms = 100;
    slow.election_ms = 10_000;
    let mut cluster = Cluster::start(slow).await?;
    let leader = cluster.leader().await?;
    let name = "etcd_server_heartbeat_send_failures_total";
    let before = metric(&cluster, leader, name)?;
    cluster[leader].pause()?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster[leader].resume()?;
    eventually("late heartbeats are counted", || async {
        ensure!(metric(&cluster, leader, name)? >= before + 2.0);
        Ok(())
    })
    .await?;
    ensure!(cluster[leader].log().contains("leader failed to send out heartbeat on time"));
    ensure!(cluster.leader().await? == leader, "it is still the leader");
    cluster.finish().await
}

/// Regression: the metric counted keys. etcd counts each `DeleteRange`, and each key of a revoked lease.
#[tokio::test]
async fn deletes_are_counted_as_operations() -> Result<()> {
    let member = tests::Member::start(tests::Program::ours()).await?;
    let mut client = member.connect().await?;
    client.lease.lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await?;
    for (key, lease) in [("a1", 0), ("a2", 0), ("a3", 0), ("a4", 0), ("b1", 7), ("b2", 7)] {
        client.kv.put(PutRequest { key: key.into(), lease, ..Default::default() }).await?;
    }
    for deleted in [4, 0] {
        let request = DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: false };
        assert_eq!(client.kv.delete_range(request).await?.get_ref().deleted, deleted);
    }
    client.lease.lease_revoke(LeaseRevokeRequest { id: 7 }).await?;
    assert_eq!(member.metric("etcd_mvcc_delete_total")? as u64, 4);
    Ok(())
}
