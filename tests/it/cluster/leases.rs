//! Time without a quorum does not count against a lease.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::{Cluster, Options, Shape, eventually};

use super::put_eventually;
use crate::mutant::rules;

/// Regression: the leader waited for a quorum to revoke one lease, and so missed that it had lost that quorum. Then it
/// revoked all leases that had run out meanwhile.
async fn a_lease_outlasts_the_time_without_a_quorum(options: Options) -> Result<()> {
    let shape = Shape { election_ms: 1_000, ..Shape::like(options, 2) };
    let mut cluster = Cluster::start(shape.with_network().without_turn()).await?;
    let leader = cluster.leader().await?;
    let mut leases = cluster.client(leader).lease;
    // The first one runs out before the leader notices the loss, the second one long after that.
    leases.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 2 }).await?;
    leases.lease_grant(pb::LeaseGrantRequest { id: 2, ttl: 7 }).await?;
    let put = pb::PutRequest { key: "lock".into(), lease: 2, ..Default::default() };
    cluster.client(leader).kv.put(put).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.network().refuse(0, 1);
    cluster.network().refuse(1, 0);
    tokio::time::sleep(Duration::from_millis(6_500)).await;
    cluster.network().heal();
    put_eventually(&cluster, leader, "k", "v").await?;
    // A lease whose time had counted would end together with the first one, or before it.
    eventually("the end of the first lease", || async {
        let left =
            leases.clone().lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: false }).await?;
        (left.get_ref().ttl < 0).then_some(()).context("it lives")
    })
    .await?;
    let left =
        leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 2, keys: true }).await?.into_inner();
    ensure!(left.ttl > 0 && left.keys == ["lock"], "{left:?}");
    cluster.finish().await
}

rules! {
    RecountLeases: a_lease_outlasts_the_time_without_a_quorum,
}
