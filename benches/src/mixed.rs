//! Measures our members in a cluster of etcd.

pub mod replace;

use std::time::Duration;

use anyhow::{Result, ensure};
use rand::RngExt;
use tests::{Cluster, Member, Program, Shape, eventually};

use crate::load::closed_loop;

/// The puts that load the keys have this many bytes under way.
const LOADING_BYTES: usize = 4 << 20;

/// Starts three members of this program, and loads this many keys with random values of this length.
pub(crate) async fn loaded(program: Program, keys: u64, value_bytes: usize) -> Result<Cluster> {
    let shape = Shape { heartbeat_ms: 100, election_ms: 1000, ..Shape::new(program, 3) };
    let mut cluster = Cluster::start(shape.arg("--quota-backend-bytes=17179869184")).await?;
    let leader = cluster.leader().await?;
    let loader = cluster.client(leader);
    let load = move |_, number| {
        let client = loader.clone();
        let value = random_bytes(value_bytes);
        async move {
            let put =
                || async { Ok(client.put(format!("data/{number:09}"), value.clone()).await.map(drop)?) };
            eventually("a put", put).await
        }
    };
    closed_loop((LOADING_BYTES / value_bytes.max(1)).clamp(1, 64), keys, load).await?;
    eprintln!("the database has {} MB", cluster.client(leader).status().await?.db_size / 1_000_000);
    Ok(cluster)
}

/// Waits for a condition as long as the member runs. The time of an import depends on the data.
pub(crate) async fn until(member: &mut Member, holds: impl Fn(&Member) -> bool) -> Result<()> {
    while !holds(member) {
        ensure!(member.runs(), "{}", member.log_tail());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn random_bytes(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    rand::rng().fill(&mut bytes[..]);
    bytes
}
