//! The load of a member, for monitoring tools: the service `quorate.Insight`. etcd has no such service.

use node::insight::history::latency;
use node::insight::{Counted, INSIGHT, Split, nanos};
use node::{Failure, Invalid, Node, Usage};
use observe::metrics::METRICS;
use proto::insight as pb;
use state::Refusal;

use crate::api::call::{method, timing};

/// The maximum number of prefixes in a list.
const PREFIXES_MAX: u32 = 256;

/// Returns the current counters, and the busiest and largest prefixes.
pub async fn sample(node: Node, request: pb::SampleRequest) -> Result<pb::SampleResponse, Failure> {
    let split = usize::try_from(request.depth).ok().and_then(|depth| Split::new(&request.delimiter, depth));
    let split = split.ok_or(Invalid::Split)?;
    let max = request.prefixes_max.min(PREFIXES_MAX) as usize;
    if max != 0 && node.status().is_fenced {
        return Err(Refusal::Corrupt.into());
    }
    let health = node.tried_health(request.tries_read).await;
    let last_sizes = INSIGHT.counts(&split, max).ok_or(Invalid::TooManyViewers)?.sizes;
    let sizes = if max == 0 { None } else { node.sizes(&last_sizes, split.clone()).await };
    // All counters are read after the waits, so that they fit the time of the sample.
    let counts = INSIGHT.counts(&split, max).ok_or(Invalid::TooManyViewers)?;
    let watchers = node.hub().counts();
    let storage = &METRICS.storage;
    Ok(pb::SampleResponse {
        cluster_id: node.cluster_id(),
        member_id: node.member_id(),
        revision: node.revision(),
        at_nanos: nanos(counts.at),
        methods: method::counted().map(method_of).collect(),
        puts_applied: storage.puts.get(),
        deletes_applied: storage.deletes.get(),
        txns_applied: storage.txns.get(),
        events_sent: storage.events.get(),
        leases_renewed: storage.leases_renewed.get(),
        latencies: latencies(),
        keys: node.serializable_view().keys(),
        leases: node.lessor().count() as u64,
        watchers: watchers.watchers as u64,
        watch_streams: watchers.streams as u64,
        slow_watchers: watchers.slow as u64,
        counting_since_nanos: nanos(counts.since),
        changed: counts.changed.into_iter().map(hot).collect(),
        read: counts.read.into_iter().map(hot).collect(),
        sizes: sizes.map(|sizes| sizes_of(&sizes, max)),
        health: Some(health),
        users: counts.users.into_iter().map(hot).collect(),
        addresses: counts.addresses.into_iter().map(hot).collect(),
        prefixes: node.prefixes().usage().into_iter().map(usage).take(max).collect(),
    })
}

fn method_of((path, series): (&'static str, &observe::metrics::grpc::Method)) -> pb::Method {
    pb::Method {
        path: path.to_owned(),
        started: series.started.get(),
        failed: series.failed(),
        received: series.received.get(),
        sent: series.sent.get(),
    }
}

fn hot(counted: Counted) -> pb::Hot {
    let Counted { item, count, uncertain, bytes } = counted;
    pb::Hot { prefix: item.into(), count, uncertain, bytes }
}

fn usage(usage: Usage) -> pb::PrefixUsage {
    let Usage { prefix, keys, bytes, limit, writes } = usage;
    pb::PrefixUsage { prefix: prefix.into(), keys, bytes, limit_bytes: limit, writes }
}

fn sizes_of(sizes: &pb::Sizes, max: usize) -> pb::Sizes {
    let mut sizes = sizes.clone();
    sizes.largest.truncate(max);
    sizes.most_bytes.truncate(max);
    sizes
}

/// The latencies of requests and of the disk.
fn latencies() -> Vec<pb::Latency> {
    [
        ("Range", timing::RANGE.succeeded()),
        ("Put", timing::PUT.succeeded()),
        ("DeleteRange", timing::DELETE_RANGE.succeeded()),
        ("Txn", timing::TXN.succeeded()),
        ("ReadonlyTxn", timing::READONLY_TXN.succeeded()),
        ("LeaseGrant", timing::LEASE_GRANT.succeeded()),
        ("log sync", &METRICS.storage.wal_fsync_seconds),
        ("state commit", &METRICS.storage.backend_commit_seconds),
    ]
    .map(|(what, histogram)| latency(what, histogram))
    .into()
}
