//! Calculates the displayed figures from two samples.
//!
//! `--write-out=json` prints [`Figures`] as one line of JSON per interval. Unknown fields are `null`, and `left_out`
//! contains the reason. Most figures are sums over the polled members. But every member applies the same changes, so
//! the rate of changed keys is the highest rate of any member.

#[cfg(test)]
pub mod tests;

use std::collections::{BTreeMap, HashMap};

use diagnosis::histogram::quantile;
use diagnosis::text::{key, time};
use proto::insight;
use serde::Serialize;

use super::sample::{MemberSample, NoLoad, Sample};
use super::sizes::Sizes;

/// Older sizes get a remark, in seconds.
const SIZES_OLD: f64 = 2.0;

/// All figures of one interval.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Figures {
    /// The seconds between the two samples. `None` for the first sample.
    pub seconds: Option<f64>,
    /// The cluster id in hexadecimal. Empty if no member answered.
    pub cluster_id: String,
    /// The highest revision of any member.
    pub revision: i64,
    /// New revisions per second.
    pub revisions_per_second: Option<f64>,
    /// The member behind each endpoint.
    pub members: Vec<Member>,
    /// Calls and events per second.
    pub rates: Option<Rates>,
    /// The latencies between the two samples.
    pub latencies: Vec<Latency>,
    /// The number of keys.
    pub keys: Option<u64>,
    /// The number of leases.
    pub leases: Option<u64>,
    /// The number of watchers on all members.
    pub watchers: Option<u64>,
    /// The number of watchers that lag behind.
    pub slow_watchers: Option<u64>,
    /// The number of watch streams on all members.
    pub watch_streams: Option<u64>,
    /// The prefixes with the most changes.
    pub changed: Vec<Hot>,
    /// The prefixes with the most reads.
    pub read: Vec<Hot>,
    /// The users with the most calls.
    pub users: Vec<Caller>,
    /// The client addresses with the most calls.
    pub addresses: Vec<Caller>,
    /// The largest prefixes.
    #[serde(flatten)]
    pub sizes: Sizes,
    /// The usage of the prefixes in `--prefix-quotas`.
    pub usage: Vec<Usage>,
    /// The reasons for unknown figures.
    pub left_out: Vec<String>,
}

/// A member.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Member {
    /// The endpoint as given by the user.
    pub endpoint: String,
    /// The member id in hexadecimal.
    pub id: String,
    /// The member name.
    pub name: String,
    /// `leader`, `follower` or `learner`.
    pub role: &'static str,
    /// The server version.
    pub version: String,
    /// The size of the database in bytes.
    pub db_size: i64,
    /// The used bytes of the database.
    pub db_size_in_use: i64,
    /// The storage quota in bytes. 0 if the member does not report it.
    pub db_size_quota: i64,
    /// The Raft term.
    pub raft_term: u64,
    /// The index of the last committed entry that the member knows.
    pub raft_index: u64,
    /// The index of the last applied entry.
    pub raft_applied_index: u64,
    /// The difference between the leader's committed index and this member's applied index. `None`: no leader was polled.
    pub lag: Option<u64>,
    /// The errors in the member's status.
    pub errors: Vec<String>,
    /// Why the member did not answer.
    pub error: Option<String>,
}

/// Rates per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Rates {
    /// Calls of Put.
    pub puts: f64,
    /// Calls of Range and RangeStream.
    pub ranges: f64,
    /// Calls of DeleteRange.
    pub deletes: f64,
    /// Calls of Txn.
    pub txns: f64,
    /// Calls of LeaseGrant.
    pub lease_grants: f64,
    /// Leases renewed.
    pub lease_keepalives: f64,
    /// Events sent to watchers.
    pub watch_events: f64,
    /// Failed calls of any kind.
    pub failed: f64,
    /// Changed keys, by any kind of request.
    pub keys_changed: f64,
}

/// The latency of one kind of request.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Latency {
    /// The kind of request.
    pub what: String,
    /// Requests per second.
    pub per_second: f64,
    /// The median.
    pub p50_seconds: f64,
    /// The 99th percentile.
    pub p99_seconds: f64,
}

/// A prefix with many changes or reads.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Hot {
    /// The prefix. Escaped if it is not text.
    pub prefix: String,
    /// Changes or reads per second, at least.
    pub per_second: f64,
    /// Bytes per second, if known.
    pub bytes_per_second: Option<f64>,
}

/// A user or an address with many calls.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Caller {
    /// The name of the user, or the IP address.
    pub name: String,
    /// Calls per second, at least.
    pub per_second: f64,
}

/// The usage of a configured prefix.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Usage {
    /// The prefix. Escaped if it is not text.
    pub prefix: String,
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys and their newest values, in bytes.
    pub bytes: u64,
    /// The limit for this size, in bytes. 0: there is none.
    pub limit_bytes: u64,
    /// Changed keys per second. `None` for the first sample.
    pub writes_per_second: Option<f64>,
}

/// Two samples of the load of one member.
struct Pair<'a> {
    before: &'a insight::SampleResponse,
    now: &'a insight::SampleResponse,
    seconds: f64,
}

impl Figures {
    /// Compares two samples. Without a first sample, rates and latencies are unknown.
    pub fn between(before: Option<&Sample>, now: &Sample) -> Self {
        let pairs = pairs(before, now);
        let loads: Vec<_> = now.members.iter().filter_map(|member| member.load.as_ref().ok()).collect();
        let sum = |of: fn(&insight::SampleResponse) -> u64| {
            (!loads.is_empty()).then(|| loads.iter().map(|load| of(load)).sum())
        };
        let most = |of: fn(&insight::SampleResponse) -> u64| loads.iter().map(|load| of(load)).max();
        let seconds = before.map(|before| now.at.duration_since(before.at).as_secs_f64());
        let header = now.members.iter().find_map(|member| member.status.as_ref().ok()?.header);
        let revision = revision(now);
        let grown = before.map(self::revision).filter(|before| *before > 0 && revision >= *before);
        Self {
            seconds,
            cluster_id: header.map(|header| format!("{:x}", header.cluster_id)).unwrap_or_default(),
            revision,
            revisions_per_second: grown
                .zip(seconds)
                .map(|(before, seconds)| (revision - before) as f64 / seconds),
            members: members(now),
            rates: (!pairs.is_empty()).then(|| rates(&pairs)),
            latencies: latencies(&pairs),
            keys: most(|load| load.keys),
            leases: most(|load| load.leases),
            watchers: sum(|load| load.watchers),
            slow_watchers: sum(|load| load.slow_watchers),
            watch_streams: sum(|load| load.watch_streams),
            changed: hot(&pairs, |load| &load.changed, f64::max, true),
            read: hot(&pairs, |load| &load.read, |a, b| a + b, false),
            users: callers(&pairs, |load| &load.users),
            addresses: callers(&pairs, |load| &load.addresses),
            sizes: Sizes::of(&loads),
            usage: usage(&loads, &pairs),
            left_out: left_out(now),
        }
    }
}

fn revision(sample: &Sample) -> i64 {
    let statuses = sample.members.iter().filter_map(|member| member.status.as_ref().ok());
    statuses.filter_map(|status| status.header).map(|header| header.revision).max().unwrap_or(0)
}

/// The members with two samples, except those that restarted in between: their counters began again at zero.
fn pairs<'a>(before: Option<&'a Sample>, now: &'a Sample) -> Vec<Pair<'a>> {
    let Some(before) = before else { return Vec::new() };
    let both = before.members.iter().zip(&now.members);
    both.filter_map(|(before, now)| {
        let before = before.load.as_ref().ok()?;
        let now = now.load.as_ref().ok()?;
        let nanos = now.at_nanos.checked_sub(before.at_nanos).filter(|nanos| *nanos > 0)?;
        (before.member_id == now.member_id).then_some(Pair { before, now, seconds: nanos as f64 / 1e9 })
    })
    .collect()
}

fn members(sample: &Sample) -> Vec<Member> {
    let names: HashMap<u64, &str> = sample.names.iter().map(|(id, name)| (*id, name.as_str())).collect();
    let statuses = sample.members.iter().filter_map(|member| member.status.as_ref().ok());
    let leaders =
        statuses.filter(|status| status.header.is_some_and(|header| header.member_id == status.leader));
    let committed = leaders.map(|status| status.raft_index).max();
    let member = |member: &MemberSample| {
        let endpoint = member.endpoint.clone();
        let status = match &member.status {
            Ok(status) => status,
            Err(error) => return Member { endpoint, error: Some(error.clone()), ..Member::default() },
        };
        let id = status.header.map_or(0, |header| header.member_id);
        Member {
            endpoint,
            id: format!("{id:x}"),
            name: names.get(&id).copied().unwrap_or_default().to_owned(),
            role: match status.leader == id {
                true => "leader",
                false if status.is_learner => "learner",
                false => "follower",
            },
            version: status.version.clone(),
            db_size: status.db_size,
            db_size_in_use: status.db_size_in_use,
            db_size_quota: status.db_size_quota,
            raft_term: status.raft_term,
            raft_index: status.raft_index,
            raft_applied_index: status.raft_applied_index,
            lag: committed.map(|committed| committed.saturating_sub(status.raft_applied_index)),
            errors: status.errors.clone(),
            error: None,
        }
    };
    sample.members.iter().map(member).collect()
}

fn rates(pairs: &[Pair<'_>]) -> Rates {
    let grown = |of: &dyn Fn(&insight::SampleResponse) -> u64| -> Vec<f64> {
        let grown = |pair: &Pair<'_>| of(pair.now).saturating_sub(of(pair.before)) as f64 / pair.seconds;
        pairs.iter().map(grown).collect()
    };
    let calls = |names: &[&str]| -> f64 {
        let started = |load: &insight::SampleResponse| -> u64 {
            let methods = load.methods.iter().filter(|method| names.contains(&method.path.as_str()));
            methods.map(|method| method.started).sum()
        };
        grown(&started).iter().sum()
    };
    let failed =
        |load: &insight::SampleResponse| -> u64 { load.methods.iter().map(|method| method.failed).sum() };
    let changed = |load: &insight::SampleResponse| load.puts_applied + load.deletes_applied;
    Rates {
        puts: calls(&["/etcdserverpb.KV/Put"]),
        ranges: calls(&["/etcdserverpb.KV/Range", "/etcdserverpb.KV/RangeStream"]),
        deletes: calls(&["/etcdserverpb.KV/DeleteRange"]),
        txns: calls(&["/etcdserverpb.KV/Txn"]),
        lease_grants: calls(&["/etcdserverpb.Lease/LeaseGrant"]),
        lease_keepalives: grown(&|load| load.leases_renewed).iter().sum(),
        watch_events: grown(&|load| load.events_sent).iter().sum(),
        failed: grown(&failed).iter().sum(),
        keys_changed: grown(&changed).into_iter().fold(0.0, f64::max),
    }
}

/// The latencies over all members. Leaves out kinds without requests.
fn latencies(pairs: &[Pair<'_>]) -> Vec<Latency> {
    let Some(first) = pairs.first() else { return Vec::new() };
    let of = |load: &insight::SampleResponse, what: &str| {
        load.latencies.iter().find(|latency| latency.what == what).cloned().unwrap_or_default()
    };
    let together = |kind: &insight::Latency| {
        let mut counts = vec![0; kind.bounds.len() + 1];
        let mut per_second = 0.0;
        for pair in pairs {
            let before = of(pair.before, &kind.what);
            let now = of(pair.now, &kind.what);
            if now.bounds != kind.bounds {
                continue;
            }
            for (index, count) in now.counts.iter().enumerate().take(counts.len()) {
                let grown = count.saturating_sub(before.counts.get(index).copied().unwrap_or(0));
                counts[index] += grown;
                per_second += grown as f64 / pair.seconds;
            }
        }
        let p50_seconds = quantile(&kind.bounds, &counts, 0.5)?;
        let p99_seconds = quantile(&kind.bounds, &counts, 0.99)?;
        Some(Latency { what: kind.what.clone(), per_second, p50_seconds, p99_seconds })
    };
    first.now.latencies.iter().filter_map(together).collect()
}

/// The busiest prefixes between the samples, by the certain part of their counts.
fn hot(
    pairs: &[Pair<'_>],
    of: fn(&insight::SampleResponse) -> &Vec<insight::Hot>,
    join: fn(f64, f64) -> f64,
    with_bytes: bool,
) -> Vec<Hot> {
    let mut found: BTreeMap<&[u8], (f64, f64)> = BTreeMap::new();
    for Pair { before, now, seconds } in pairs {
        // If the member began to count again between the samples, the new counts have no earlier values.
        let same = before.counting_since_nanos == now.counting_since_nanos;
        let known: HashMap<&[u8], &insight::Hot> = match same {
            true => of(before).iter().map(|hot| (&hot.prefix[..], hot)).collect(),
            false => HashMap::new(),
        };
        for hot in of(now) {
            let certain = |hot: &insight::Hot| hot.count.saturating_sub(hot.uncertain);
            // If another prefix displaced this one in between, its count also began again.
            let before = known.get(&hot.prefix[..]).filter(|known| known.uncertain == hot.uncertain);
            let times = certain(hot).saturating_sub(before.map_or(0, |known| certain(known)));
            let bytes = hot.bytes.saturating_sub(before.map_or(0, |known| known.bytes));
            if times > 0 {
                let rate = (times as f64 / seconds, bytes as f64 / seconds);
                let sum = found.entry(&hot.prefix[..]).or_insert((0.0, 0.0));
                *sum = (join(sum.0, rate.0), join(sum.1, rate.1));
            }
        }
    }
    let mut list: Vec<Hot> = found
        .into_iter()
        .map(|(prefix, (per_second, bytes))| Hot {
            prefix: key(prefix),
            per_second,
            bytes_per_second: with_bytes.then_some(bytes),
        })
        .collect();
    list.sort_by(|a, b| b.per_second.total_cmp(&a.per_second));
    list
}

/// The busiest users or addresses between the samples, over all members.
fn callers(pairs: &[Pair<'_>], of: fn(&insight::SampleResponse) -> &Vec<insight::Hot>) -> Vec<Caller> {
    let busiest = hot(pairs, of, |a, b| a + b, false);
    busiest.into_iter().map(|hot| Caller { name: hot.prefix, per_second: hot.per_second }).collect()
}

/// The usage from the member with the most keys, because all members have the same data. Its writes, too.
fn usage(loads: &[&insight::SampleResponse], pairs: &[Pair<'_>]) -> Vec<Usage> {
    let Some(most) = loads.iter().max_by_key(|load| load.keys) else { return Vec::new() };
    let pair = pairs.iter().find(|pair| pair.now.member_id == most.member_id);
    let usage = |now: &insight::PrefixUsage| Usage {
        prefix: key(&now.prefix),
        keys: now.keys,
        bytes: now.bytes,
        limit_bytes: now.limit_bytes,
        writes_per_second: pair.map(|pair| {
            let before = pair.before.prefixes.iter().find(|before| before.prefix == now.prefix);
            now.writes.saturating_sub(before.map_or(0, |before| before.writes)) as f64 / pair.seconds
        }),
    };
    most.prefixes.iter().map(usage).collect()
}

fn left_out(sample: &Sample) -> Vec<String> {
    let mut reasons = Vec::new();
    for member in sample.members.iter().filter(|member| member.status.is_ok()) {
        match &member.load {
            Err(NoLoad::NotServed) => reasons.push(format!(
                "{} is a server without quorate.Insight: its rates, latencies, watchers, leases and prefixes are unknown",
                member.endpoint
            )),
            Err(NoLoad::Failed(error)) => reasons.push(format!("{} did not report its load: {error}", member.endpoint)),
            Ok(load) if load.sizes.as_ref().is_some_and(|sizes| sizes.tree.is_empty()) => reasons.push(format!(
                "{} runs an earlier release: it has no tree of sizes, and counts no users or addresses",
                member.endpoint
            )),
            Ok(load) => {
                let age = load.sizes.as_ref().map_or(0, |sizes| load.at_nanos.saturating_sub(sizes.at_nanos)) as f64 / 1e9;
                if age > SIZES_OLD {
                    reasons.push(format!("{} still measures: its sizes are {} old", member.endpoint, time(age)));
                }
            }
        }
    }
    if sample.names.len() > sample.members.len() {
        reasons.push("calls to the other members are not counted: add --cluster".to_owned());
    }
    if sample.waits_for_sizes() {
        reasons.push(
            "the sizes by prefix are not measured yet: after its start, a member first reads its index"
                .to_owned(),
        );
    }
    if members(sample).iter().any(|member| member.error.is_none() && member.lag.is_none()) {
        reasons.push("the lag is unknown, because no leader is among the endpoints that answer".to_owned());
    }
    reasons
}
