//! The figures of made-up samples.

use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use proto::insight::branch::Kind;

use super::*;

/// Two samples, two seconds apart: one member of ours that leads, one member of etcd, and one endpoint that does
/// not answer.
pub fn samples() -> (Sample, Sample) {
    let began = Instant::now();
    let sample = |later: u64| {
        let n = later * 100;
        let method = |path: &str, started| insight::Method {
            path: path.into(),
            started,
            failed: later,
            ..Default::default()
        };
        let hot = |prefix: &'static str, count, uncertain| insight::Hot {
            prefix: prefix.into(),
            count,
            uncertain,
            bytes: 10 * count,
        };
        let branch = |kind: Kind, name: &'static str, level, keys| insight::Branch {
            kind: kind.into(),
            name: name.into(),
            level,
            keys,
            current_bytes: keys * 1000,
            history_bytes: keys * 3000,
        };
        let load = insight::SampleResponse {
            member_id: 0xa,
            at_nanos: 7_000_000_000 + later * 2_000_000_000,
            methods: vec![
                method("/etcdserverpb.KV/Put", 10 + n),
                method("/etcdserverpb.KV/Range", 5 + 3 * n),
                method("/etcdserverpb.KV/RangeStream", n),
            ],
            puts_applied: 10 + n,
            events_sent: 4 * n,
            leases_renewed: 6,
            latencies: vec![insight::Latency {
                what: "Put".into(),
                bounds: vec![0.001, 0.002, 0.004],
                counts: vec![1 + n, n / 2, n / 2, 0],
                seconds_sum: 1.0,
            }],
            keys: 1_234_567,
            leases: 3,
            watchers: 20,
            watch_streams: 2,
            slow_watchers: 1,
            counting_since_nanos: 6_000_000_000,
            changed: vec![
                hot("/registry/leases/", 50 + n, 0),
                hot("/registry/events/", 100 + later, 90),
                hot("idle", 9, 0),
            ],
            read: vec![hot("/registry/pods/", n, 0)],
            users: vec![hot("apiserver", 4 * n, 0)],
            addresses: vec![hot("10.0.0.7", 4 * n, 0)],
            sizes: Some(insight::Sizes {
                at_nanos: 7_000_000_000 + later * 2_000_000_000,
                largest: vec![insight::Size {
                    prefix: "/registry/pods/".into(),
                    keys: 1_000_000,
                    bytes_estimate: 3 << 30,
                    undivided: true,
                }],
                most_bytes: Vec::new(),
                tree: vec![
                    branch(Kind::Prefix, "", 0, 5000),
                    branch(Kind::Prefix, "/registry/", 1, 4000),
                    branch(Kind::Rest, "", 1, 1000),
                ],
            }),
            prefixes: vec![insight::PrefixUsage {
                prefix: "/tenants/a/".into(),
                keys: 12,
                bytes: 1 << 20,
                limit_bytes: 1 << 30,
                writes: 7 + n,
            }],
            ..Default::default()
        };
        let status = |id: u64, applied| pb::StatusResponse {
            header: Some(pb::ResponseHeader {
                cluster_id: 0xc0ffee,
                member_id: id,
                revision: 1000 + n as i64,
                raft_term: 2,
            }),
            version: "3.7.3".into(),
            db_size: 3 << 20,
            db_size_in_use: 1 << 20,
            db_size_quota: 2 << 30,
            leader: 0xa,
            raft_index: 500 + n,
            raft_applied_index: applied,
            raft_term: 2,
            ..Default::default()
        };
        let members = vec![
            MemberSample {
                endpoint: "127.0.0.1:2379".into(),
                status: Ok(status(0xa, 500 + n)),
                load: Ok(load),
            },
            MemberSample {
                endpoint: "127.0.0.1:22379".into(),
                status: Ok(status(0xb, 490 + n)),
                load: Err(NoLoad::NotServed),
            },
            MemberSample {
                endpoint: "127.0.0.1:32379".into(),
                status: Err("context deadline exceeded".into()),
                load: Err(NoLoad::Failed("context deadline exceeded".into())),
            },
        ];
        Sample {
            at: began + Duration::from_secs(2 * later),
            members,
            names: vec![(0xa, "one".into()), (0xb, "two".into())],
        }
    };
    (sample(0), sample(1))
}

#[test]
fn rates_are_differences_per_second() {
    let (before, now) = samples();
    let figures = Figures::between(Some(&before), &now);
    assert_eq!(
        (figures.seconds, figures.revision, figures.revisions_per_second),
        (Some(2.0), 1100, Some(50.0))
    );
    let rates = figures.rates.expect("two samples");
    assert_eq!((rates.puts, rates.ranges, rates.txns), (50.0, 200.0, 0.0));
    assert_eq!(
        (rates.watch_events, rates.lease_keepalives, rates.failed, rates.keys_changed),
        (200.0, 0.0, 1.5, 50.0)
    );
    let [put] = &figures.latencies[..] else { panic!("{:?}", figures.latencies) };
    assert_eq!((put.per_second, put.p50_seconds), (100.0, 0.001));
    assert!((put.p99_seconds - 0.00392).abs() < 1e-9, "{put:?}");
    let changed: Vec<_> = figures.changed.iter().map(|hot| (hot.prefix.as_str(), hot.per_second)).collect();
    assert_eq!(changed, [("/registry/leases/", 50.0), ("/registry/events/", 0.5)]);
    assert_eq!(figures.read[0].per_second, 50.0);
    assert_eq!(figures.left_out.len(), 1);
}

#[test]
fn members_from_their_status() {
    let (_, now) = samples();
    let figures = Figures::between(None, &now);
    let [one, two, three] = &figures.members[..] else { panic!("{:?}", figures.members) };
    assert_eq!((one.id.as_str(), one.name.as_str(), one.role, one.lag), ("a", "one", "leader", Some(0)));
    assert_eq!((two.role, two.lag), ("follower", Some(10)));
    assert_eq!(three.error.as_deref(), Some("context deadline exceeded"));
    assert_eq!((figures.rates, figures.seconds, figures.keys), (None, None, Some(1_234_567)));
    assert!(figures.latencies.is_empty() && figures.changed.is_empty() && figures.sizes.largest.len() == 1);
}

/// Regression: a lagging member that ran alone had the lag 0.
#[test]
fn the_lag_needs_the_leader() {
    let (_, mut now) = samples();
    now.members.remove(0);
    let figures = Figures::between(None, &now);
    assert_eq!(figures.members[0].lag, None);
    assert!(figures.left_out.iter().any(|reason| reason.starts_with("the lag is unknown")));
}

/// The counters of a restarted member begin at zero, so there is no rate yet.
#[test]
fn a_restarted_member_has_no_rates_yet() {
    let (mut before, now) = samples();
    before.members[0].load.as_mut().expect("told").at_nanos = 60_000_000_000;
    assert_eq!(Figures::between(Some(&before), &now).rates, None);
}

/// The member began to count another prefix depth between the samples.
#[test]
fn counts_after_a_reset() {
    let (mut before, now) = samples();
    before.members[0].load.as_mut().expect("told").counting_since_nanos = 1;
    let changed = Figures::between(Some(&before), &now).changed;
    assert_eq!(changed[0].per_second, 75.0);
}
