//! Finds resources that grow with the uptime alone.
//!
//! The data stays the same, while the events of months follow each other in minutes. Disk, memory and descriptors must be
//! level in the second half.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use proto::etcdserverpb as pb;
use tests::{Client, Cluster, Shape};

use crate::cases::{create_watch, value};
use crate::process::{bytes_below, pid, usage};

/// The clients of a round. Each one has a new connection, and its own keys.
const CLIENTS: usize = 8;
/// The keys of a client.
const KEYS: usize = 8;
/// RocksDB's records of its files contain keys. So long keys stand for many more files. They also fill the write
/// buffers every few rounds.
const KEY_BYTES: usize = 8000;
/// The leader changes after this number of rounds.
const ROUNDS_OF_A_TERM: usize = 5;
/// The name of each resource, its unit, and the growth in this unit that counts as noise in addition to [`TOLERANCE`].
const RESOURCES: [(&str, f64, f64); 4] = [
    ("state on disk, MiB", MIB, 3.0),
    ("all files, MiB", MIB, 3.0),
    ("memory, MiB", MIB, 3.0),
    ("descriptors", 1.0, 3.0),
];
const MIB: f64 = (1 << 20) as f64;
/// The share by which the last quarter may exceed the third one.
const TOLERANCE: f64 = 0.05;

/// The use of `RESOURCES` by all members together, after each term.
#[derive(Debug)]
pub struct Uptime {
    samples: Vec<[f64; RESOURCES.len()]>,
}

impl Uptime {
    /// Runs the load on a new cluster for this time.
    ///
    /// # Errors
    /// When a request fails.
    pub async fn measure(shape: Shape, time: Duration) -> Result<Self> {
        let mut cluster = Cluster::start(shape.arg("--snapshot-count=1000")).await?;
        let began = Instant::now();
        let mut samples = Vec::new();
        while began.elapsed() < time || samples.len() < 4 {
            for _ in 0..ROUNDS_OF_A_TERM {
                round(&cluster).await?;
            }
            let leader = cluster.leader().await?;
            let target_id = cluster.id((leader + 1) % cluster.len()).await?;
            cluster.client(leader).maintenance.move_leader(pb::MoveLeaderRequest { target_id }).await?;
            cluster.leader().await?;
            samples.push(sample(&cluster)?);
        }
        cluster.finish().await?;
        Ok(Self { samples })
    }

    /// The names of the resources that grow in the second half.
    pub fn growing(&self) -> Vec<&'static str> {
        let grows = |at: usize| {
            let [_, _, third, last] = self.quarters(at);
            last > third * (1.0 + TOLERANCE) + RESOURCES[at].2
        };
        (0..RESOURCES.len()).filter(|at| grows(*at)).map(|at| RESOURCES[at].0).collect()
    }

    /// The mean use of a resource in each quarter of the terms.
    fn quarters(&self, at: usize) -> [f64; 4] {
        let len = self.samples.len();
        [0, 1, 2, 3].map(|quarter| {
            let samples = &self.samples[quarter * len / 4..(quarter + 1) * len / 4];
            samples.iter().map(|sample| sample[at]).sum::<f64>() / samples.len() as f64 / RESOURCES[at].1
        })
    }
}

impl fmt::Display for Uptime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let terms = self.samples.len();
        writeln!(
            f,
            "{terms} elections, {} compactions, {} connections\n",
            terms * ROUNDS_OF_A_TERM,
            terms * ROUNDS_OF_A_TERM * CLIENTS
        )?;
        writeln!(f, "| mean of the quarter | 1 | 2 | 3 | 4 | |\n|---|---|---|---|---|---|")?;
        for (at, (name, ..)) in RESOURCES.iter().enumerate() {
            let [a, b, c, d] = self.quarters(at);
            let verdict = if self.growing().contains(name) { "**grows**" } else { "level" };
            writeln!(f, "| {name} | {a:.1} | {b:.1} | {c:.1} | {d:.1} | {verdict} |")?;
        }
        Ok(())
    }
}

/// New clients overwrite all keys, with a watch and a lease each. A compaction then removes the old values.
async fn round(cluster: &Cluster) -> Result<()> {
    let urls = cluster.endpoints();
    let clients = (0..CLIENTS).map(async |number| {
        let mut client = Client::connect(&urls[number % urls.len()], None).await?;
        let key = format!("{number}/").into();
        let range_end = format!("{number}0").into();
        let create = create_watch(pb::WatchCreateRequest { key, range_end, ..Default::default() });
        let _watch = client.watch.watch(tokio_stream::once(create)).await?;
        let id =
            client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 86_400, id: 0 }).await?.into_inner().id;
        let mut revision = 0;
        for key in 0..KEYS {
            revision = client.put(format!("{number}/{key:k<KEY_BYTES$}"), value(1024)).await?.revision;
        }
        client.lease.lease_revoke(pb::LeaseRevokeRequest { id }).await?;
        anyhow::Ok(revision)
    });
    let revision = try_join_all(clients).await?.into_iter().max().unwrap_or_default();
    cluster.client(0).kv.compact(pb::CompactionRequest { revision, physical: true }).await?;
    Ok(())
}

fn sample(cluster: &Cluster) -> Result<[f64; RESOURCES.len()]> {
    let mut sum = [0.0; RESOURCES.len()];
    for member in (0..cluster.len()).map(|at| &cluster[at]) {
        let pid = pid(member)?;
        let dir = member.data_dir();
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64;
        let used =
            [bytes_below(&dir.join("member/snap"))?, bytes_below(&dir)?, usage(pid)?.allocated, descriptors];
        sum.iter_mut().zip(used).for_each(|(sum, used)| *sum += used as f64);
    }
    Ok(sum)
}
