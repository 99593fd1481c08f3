//! The requests of three API servers for a Kubernetes cluster with 250 nodes and 30 pods on each node.
//!
//! Objects are updated by transactions, and pods are replaced. Events have leases. Each API server watches each
//! resource. One of them lists all pods in pages each minute, and compacts every five minutes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::Client;
use tokio::time::{interval, sleep};

use super::{Background, Recorder};
use crate::cases::{create_watch, update, value};

const API_SERVERS: usize = 3;
const NODES: u64 = 250;
const PAGE: i64 = 500;
const COMPACTION_INTERVAL: Duration = Duration::from_mins(5);
/// Events live for this many seconds. Kubernetes keeps them for an hour: then none would expire during the run.
const EVENT_TTL: i64 = 600;
const EVENTS_PER_SECOND: u32 = 20;

/// A kind of objects.
#[derive(Clone, Copy)]
struct Resource {
    prefix: &'static str,
    objects: u64,
    value_bytes: usize,
    updates_per_second: f64,
}

const PODS: Resource =
    Resource { prefix: "/registry/pods/", objects: 30 * NODES, value_bytes: 5000, updates_per_second: 50.0 };
const RESOURCES: [Resource; 3] = [
    PODS,
    Resource { prefix: "/registry/leases/", objects: NODES, value_bytes: 500, updates_per_second: 25.0 },
    Resource { prefix: "/registry/minions/", objects: NODES, value_bytes: 10_000, updates_per_second: 4.0 },
];

pub(super) async fn run(recorder: &Recorder, url: &str, time: Duration) -> Result<()> {
    let mut clients = Background::default();
    let events = Arc::<AtomicU64>::default();
    for resource in RESOURCES {
        let client = Client::connect(url, None).await?;
        for object in 0..resource.objects {
            client.put(resource.key(object), value(resource.value_bytes)).await?;
        }
        for _ in 0..API_SERVERS {
            clients.add(resource.watch(Client::connect(url, None).await?, Arc::clone(&events)));
        }
        clients.at_rate(resource.updates_per_second, move |number| resource.change(client.clone(), number));
    }
    let client = Client::connect(url, None).await?;
    clients.add(write_events(client.clone()));
    clients.add(compact(client.clone()));
    clients.at_rate(1.0 / 60.0, move |_| PODS.list(client.clone()));
    for quarter in 1..=4 {
        recorder.phase(&format!("quarter {quarter}"));
        clients.run_for(time / 4).await?;
    }
    recorder.note(format!("the watchers received {} events", events.load(Ordering::Relaxed)));
    Ok(())
}

impl Resource {
    fn key(self, object: u64) -> String {
        format!("{}namespace-{}/object-{object}", self.prefix, object % 50)
    }

    fn range_end(self) -> String {
        format!("{}0", self.prefix.trim_end_matches('/'))
    }

    /// Updates a random object. Every fifth change of pods replaces the oldest pod instead.
    async fn change(self, mut client: Client, number: u64) -> Result<()> {
        let has_turnover = self.prefix == PODS.prefix;
        let oldest = if has_turnover { number / 5 } else { 0 };
        let (key, revision) = if has_turnover && number.is_multiple_of(5) {
            let delete = pb::DeleteRangeRequest { key: self.key(oldest).into(), ..Default::default() };
            client.kv.delete_range(delete).await?;
            (self.key(oldest + self.objects), 0)
        } else {
            let key = self.key(oldest + rand::random_range(0..self.objects));
            let Some(object) = client.get(key.as_str()).await? else { return Ok(()) };
            (key, object.mod_revision)
        };
        client.kv.txn(update(key, revision, self.value_bytes)).await?;
        Ok(())
    }

    async fn watch(self, mut client: Client, events: Arc<AtomicU64>) -> Result<()> {
        let request = create_watch(pb::WatchCreateRequest {
            key: self.prefix.into(),
            range_end: self.range_end().into(),
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        });
        let mut responses = client.watch.watch(tokio_stream::once(request)).await?.into_inner();
        loop {
            let response = responses.message().await?.context("a watch has ended")?;
            ensure!(!response.canceled, "a watch was cancelled: {response:?}");
            events.fetch_add(response.events.len() as u64, Ordering::Relaxed);
        }
    }

    async fn list(self, mut client: Client) -> Result<()> {
        let key = self.prefix.into();
        let range_end = self.range_end().into();
        let mut request = pb::RangeRequest { key, range_end, limit: PAGE, ..Default::default() };
        loop {
            let page = client.kv.range(request.clone()).await?.into_inner();
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
            request.key = [&last.key[..], b"\0"].concat().into();
            if request.revision == 0 {
                request.revision = page.header.context("no header")?.revision;
            }
        }
    }
}

/// Writes events. The events of one minute share a lease.
async fn write_events(mut client: Client) -> Result<()> {
    let mut ticks = interval(Duration::from_secs(1) / EVENTS_PER_SECOND);
    loop {
        let grant = pb::LeaseGrantRequest { ttl: EVENT_TTL, id: 0 };
        let lease = client.lease.lease_grant(grant).await?.into_inner().id;
        for _ in 0..60 * EVENTS_PER_SECOND {
            ticks.tick().await;
            let key = format!("/registry/events/{:x}", rand::random::<u64>()).into();
            client.kv.put(pb::PutRequest { key, value: value(700), lease, ..Default::default() }).await?;
        }
    }
}

/// Compacts up to the revision of the last round, as kube-apiserver does.
async fn compact(mut client: Client) -> Result<()> {
    loop {
        let revision = client.status().await?.header.context("no header")?.revision;
        sleep(COMPACTION_INTERVAL).await;
        client.kv.compact(pb::CompactionRequest { revision, physical: false }).await?;
    }
}
