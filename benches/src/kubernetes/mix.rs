//! The load of a Kubernetes cluster. Calls begin at fixed times, and their latencies count from these times.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::{Cluster, Member, eventually};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::api_server::ApiServer;
use super::objects::Kind;
use crate::cases::put_all;
use crate::load::{Seen, closed_loop};

const API_SERVERS: usize = 6;
/// The stored objects of each [`Kind`] for one node: 100, with 320 KB.
const STORED: [usize; 4] = [1, 15, 0, 84];
/// Each API server lists all objects once in this many seconds.
const LIST_INTERVAL: f64 = 300.0;
/// The writes that replace a pod: mark it, delete it, create it, bind it, and two of its status.
const POD_STEPS: usize = 6;
const POD_DELETED: usize = 1;
/// The number of other pods whose replacement begins between two steps of a pod.
const POD_SPACING: usize = 20;
const LOADED_AT_ONCE: usize = 32;

#[derive(Clone, Copy)]
enum Call {
    Lease,
    Pod,
    Event,
    Read,
    Revision,
}

/// The calls in a second, for each node.
const RATES: [(Call, f64); 5] =
    [(Call::Lease, 0.1), (Call::Pod, 0.05), (Call::Event, 0.01), (Call::Read, 0.01), (Call::Revision, 0.002)];

/// The revision of each stored object, by kind. 0: deleted.
pub type Revisions = [Vec<Mutex<i64>>; 4];

/// Creates `scale` times the objects of these nodes.
pub async fn load(member: &Member, nodes: usize, scale: f64) -> Result<Revisions> {
    let server = ApiServer::connect(member).await?;
    let mut revisions = Revisions::default();
    for kind in Kind::CACHED {
        let count = nodes.max(((nodes * STORED[kind as usize]) as f64 * scale) as usize);
        revisions[kind as usize] = load_kind(&server, kind, count).await?;
    }
    Ok(revisions)
}

/// The API servers of one cluster, and their knowledge.
pub struct Mix {
    nodes: usize,
    servers: Vec<ApiServer>,
    revisions: Revisions,
    /// The number of calls so far, by [`Call`].
    begun: [AtomicUsize; 5],
    /// The writes of this turn whose events each API server must get: their beginnings, by revision.
    watched_writes: parking_lot::Mutex<HashMap<i64, Instant>>,
}

impl Mix {
    /// Connects the API servers to the members in turn.
    pub async fn connect(
        cluster: &Cluster,
        nodes: usize,
        revisions: Revisions,
        prev_kv: bool,
    ) -> Result<Arc<Self>> {
        let mut servers = Vec::new();
        for at in (0..cluster.len()).cycle().take(API_SERVERS) {
            servers.push(ApiServer::connect(&cluster[at]).await?);
        }
        for server in &mut servers {
            server.watch(prev_kv).await?;
        }
        Ok(Arc::new(Self {
            nodes,
            servers,
            revisions,
            begun: Default::default(),
            watched_writes: Default::default(),
        }))
    }

    /// Runs the load for this time, and waits for all events. Returns the latencies of the writes, and the times from a write's
    /// beginning to its events.
    ///
    /// The turn compacts the history before it, and has its share of the lists. So a write causes the same work as in a turn
    /// of five minutes.
    pub async fn turn(self: &Arc<Self>, length: Duration) -> Result<(Seen, Seen)> {
        let mut client = self.servers[0].client(Kind::Event);
        let lease =
            client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 3_660, id: 0 }).await?.into_inner().id;
        let revision = self.servers[0].revision(Kind::Pod).await?;
        let began = Instant::now();
        let compaction = async {
            sleep_until(began + length / 4).await;
            anyhow::Ok(client.kv.compact(pb::CompactionRequest { revision, physical: true }).await?)
        };
        let calls = RATES.map(|(call, rate)| self.repeat(call, rate * self.nodes as f64, length, lease));
        let lists = self.lists(length);
        let (latencies, (), _) = tokio::try_join!(futures::future::try_join_all(calls), lists, compaction)?;
        let wall = began.elapsed();
        let written = std::mem::take(&mut *self.watched_writes.lock());
        let mut delays = Vec::new();
        for server in &self.servers {
            eventually("the watches have all events", || async {
                let seen = server.events.lock().len();
                ensure!(seen == written.len(), "{seen} events for {} writes", written.len());
                Ok(())
            })
            .await?;
            for (revision, arrived) in server.events.lock().drain(..) {
                let began = written.get(&revision).context("an event without a write")?;
                delays.push((arrived - *began).as_micros() as u32);
            }
        }
        Ok((Seen::of(latencies[..Call::Read as usize].concat(), wall), Seen::of(delays, wall)))
    }

    async fn repeat(
        self: &Arc<Self>,
        call: Call,
        rate: f64,
        length: Duration,
        lease: i64,
    ) -> Result<Vec<u32>> {
        let began = Instant::now();
        let mut calls = JoinSet::new();
        let mut latencies = Vec::new();
        for at in 0..(rate * length.as_secs_f64()) as u32 {
            let due = began + Duration::from_secs_f64((f64::from(at) + rand::random::<f64>()) / rate);
            sleep_until(due).await;
            let mix = Arc::clone(self);
            let number = self.begun[call as usize].fetch_add(1, Ordering::Relaxed);
            calls.spawn(async move {
                mix.call(call, number, lease).await.map(|()| due.elapsed().as_micros() as u32)
            });
            // An ended task keeps its memory.
            while let Some(latency) = calls.try_join_next() {
                latencies.push(latency??);
            }
        }
        latencies.into_iter().map(Ok).chain(calls.join_all().await).collect()
    }

    async fn call(&self, call: Call, number: usize, lease: i64) -> Result<()> {
        let server = &self.servers[rand::random_range(0..API_SERVERS)];
        let (kind, object, deletes) = match call {
            Call::Event => return server.write(Kind::Event, number, 0, lease).await.map(drop),
            Call::Read => return server.read(Kind::ConfigMap, self.any(Kind::ConfigMap)).await,
            Call::Revision => return server.revision(Kind::ConfigMap).await.map(drop),
            Call::Lease => (Kind::Lease, number, false),
            Call::Pod => {
                let step = number % POD_STEPS;
                // The prime spreads the pods over the order in which they were loaded.
                (
                    Kind::Pod,
                    (number / POD_STEPS + (POD_STEPS - step) * POD_SPACING) * 1_000_003,
                    step == POD_DELETED,
                )
            }
        };
        let object = object % self.revisions[kind as usize].len();
        let mut revision = self.revisions[kind as usize][object].lock().await;
        let began = Instant::now();
        let deletes = deletes && *revision != 0;
        let written = match deletes {
            true => server.delete(kind, object, *revision).await?,
            false => server.write(kind, object, *revision, 0).await?,
        };
        *revision = if deletes { 0 } else { written };
        self.watched_writes.lock().insert(written, began);
        Ok(())
    }

    async fn lists(&self, length: Duration) -> Result<()> {
        let began = Instant::now();
        for (at, server) in (0..).zip(&self.servers) {
            sleep_until(began + length * at / API_SERVERS as u32).await;
            for kind in Kind::CACHED {
                let count = self.revisions[kind as usize].len() as f64 * length.as_secs_f64() / LIST_INTERVAL;
                server.list(kind, self.any(kind), count as i64).await?;
            }
        }
        Ok(())
    }

    fn any(&self, kind: Kind) -> usize {
        rand::random_range(0..self.revisions[kind as usize].len())
    }
}

/// Creates objects, and returns their revisions.
async fn load_kind(server: &ApiServer, kind: Kind, count: usize) -> Result<Vec<Mutex<i64>>> {
    let revisions = Arc::new(parking_lot::Mutex::new(vec![0; count]));
    let client = server.client(kind).kv;
    let written = Arc::clone(&revisions);
    closed_loop(8, count.div_ceil(LOADED_AT_ONCE) as u64, move |_, batch| {
        let mut client = client.clone();
        let written = Arc::clone(&written);
        let first = batch as usize * LOADED_AT_ONCE;
        let numbers = first..count.min(first + LOADED_AT_ONCE);
        let put = |number| pb::PutRequest {
            key: kind.key(number),
            value: kind.value(number),
            ..Default::default()
        };
        let request = put_all(numbers.clone().map(put));
        async move {
            let header = client.txn(request).await?.into_inner().header.context("a header")?;
            written.lock()[numbers].fill(header.revision);
            Ok(())
        }
    })
    .await?;
    Ok(revisions.lock().iter().copied().map(Mutex::new).collect())
}
