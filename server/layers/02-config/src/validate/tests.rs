//! Tests that command lines are accepted, or refused with the texts of etcd.

use std::collections::BTreeMap;

use super::*;
use crate::gates::Gate;

fn load(line: &str) -> Result<Config, Stop> {
    let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let given = crate::parse::read(&args, &BTreeMap::new())?;
    validate(given, || Some("10.1.2.3".to_owned()))
}

#[test]
fn accepts() {
    let config = load("").unwrap();
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(config.quota_bytes, 2 << 30);
    assert_eq!(config.initial_cluster[0].0, "default");

    let config =
        load("--name=m1 --data-dir=/d --quota-backend-bytes=-1 --auto-compaction-retention=1").unwrap();
    assert_eq!(config.wal_dir, PathBuf::from("/d/member/wal"));
    assert_eq!(config.initial_cluster[0].0, "m1");
    assert_eq!(config.quota_bytes, -1);
    assert_eq!(config.auto_compaction, Some(AutoCompaction::Periodic(Duration::from_secs(3600))));

    let config = load("--auto-compaction-mode=revision --auto-compaction-retention=1000").unwrap();
    assert_eq!(config.auto_compaction, Some(AutoCompaction::Revision(1000)));
    let config = load("--auto-compaction-mode=growth --auto-compaction-retention=50%").unwrap();
    assert_eq!(config.auto_compaction, Some(AutoCompaction::Growth(50)));
    assert!(load("--auto-compaction-mode=growth --auto-compaction-retention=5m").is_err());
    let config = load("--auto-compaction-retention=5m --watch-progress-notify-interval=1ms").unwrap();
    assert_eq!(config.auto_compaction, Some(AutoCompaction::Periodic(Duration::from_secs(300))));
    assert_eq!(config.watch_progress_interval, WATCH_PROGRESS_INTERVAL_MIN);
}

/// Regression: the usual command lines of LND and Vitastor did not start.
#[test]
fn a_request_limit_above_that_of_members_is_lowered() {
    assert_eq!(load("--max-request-bytes=104857600").unwrap().flags.max_request_bytes, 60 << 20);
}

/// GHSA-pm3m-32r3-7mfh: with a negative retention, etcd compacted all the time.
#[test]
fn a_negative_retention_never_compacts() {
    for mode in ["periodic", "revision"] {
        let config = load(&format!("--auto-compaction-mode={mode} --auto-compaction-retention=-1h")).unwrap();
        assert_eq!(config.auto_compaction, None, "{mode}");
    }
    assert!(load("--auto-compaction-retention=-1").is_err());
}

/// OpenShift, k0s and Bitnami's chart set these flags for all members. Once, these members did not start.
#[test]
fn flags_of_distributions_are_accepted() {
    for line in [
        "--enable-pprof",
        "--enable-distributed-tracing",
        "--auth-token=",
        "--log-level=",
        "--log-level=WARNING",
        "--log-format=",
    ] {
        load(line).unwrap();
    }
}

/// A mistyped `ETCD_INITIAL_CLUSTER` must not found a second cluster.
#[test]
fn auto_membership_needs_the_members() {
    let refusal = load("--auto-membership").unwrap_err();
    assert!(matches!(refusal, Stop::Refused(text) if text.contains("needs --initial-cluster")));
    load("--auto-membership --initial-cluster=default=http://localhost:2380").unwrap();
    load("--auto-membership --discovery-srv=example.com").unwrap();
}

/// All flags in kubeadm's static pod are accepted.
#[test]
fn accepts_kubeadms_flags() {
    let config = load(
        "--name=node1 --feature-gates=InitialCorruptCheck=true \
         --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379 --advertise-client-urls=https://10.0.0.1:2379 \
         --listen-peer-urls=https://10.0.0.1:2380 --initial-advertise-peer-urls=https://10.0.0.1:2380 \
         --data-dir=/var/lib/etcd --cert-file=/p/server.crt --key-file=/p/server.key --trusted-ca-file=/p/ca.crt \
         --client-cert-auth=true --peer-cert-file=/p/peer.crt --peer-key-file=/p/peer.key \
         --peer-trusted-ca-file=/p/ca.crt --peer-client-cert-auth=true --snapshot-count=10000 \
         --listen-metrics-urls=http://127.0.0.1:2381 --watch-progress-notify-interval=5s \
         --initial-cluster=node1=https://10.0.0.1:2380",
    )
    .unwrap();
    assert!(config.feature(Gate::InitialCorruptCheck));
    assert_eq!(config.watch_progress_interval, Duration::from_secs(5));
    assert_eq!(config.initial_cluster.len(), 1);
}

#[test]
fn advertises_the_default_route_when_listening_everywhere() {
    let config = load("--listen-peer-urls=http://0.0.0.0:2380").unwrap();
    assert_eq!(config.peer_urls(), ["http://10.1.2.3:2380"]);
    assert_eq!(config.initial_cluster[0].1[0].to_string(), "http://10.1.2.3:2380");
}

#[test]
fn refuses_with_etcds_texts() {
    for (line, text) in [
        (
            "--listen-client-urls=http://example.com:1 --advertise-client-urls=http://a:1",
            "expected IP in URL for binding (http://example.com:1)",
        ),
        (
            "--listen-client-urls=http://127.0.0.1:1",
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            "--advertise-client-urls=http://:1",
            "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host (http://:1))",
        ),
        ("--heartbeat-interval=0", "--heartbeat-interval must be >0 (set to 0ms)"),
        ("--election-timeout=0", "--election-timeout must be >0 (set to 0ms)"),
        (
            "--heartbeat-interval=300",
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
        ),
        (
            "--election-timeout=60000",
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        ("--auto-compaction-mode=x", "unknown auto-compaction-mode \"x\""),
        ("--auto-compaction-mode=", "undefined auto-compaction-mode"),
        ("--auto-compaction-retention=x", "error parsing CompactionRetention: time: invalid duration \"x\""),
        ("--compact-hash-check-time=0s", "--compact-hash-check-time must be >0 (set to 0s)"),
        (
            "--enable-distributed-tracing --distributed-tracing-sampling-rate=-1",
            "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
        ),
        (
            "--enable-distributed-tracing --distributed-tracing-sampling-rate=1000001",
            "distributed tracing configurition is not valid: (tracing sampling rate must be less than 1000000)",
        ),
        (
            "--replication-threads=17",
            "--replication-threads must be at most 16: use one for each other member",
        ),
        (
            "--group-commit-interval=5s",
            "--group-commit-interval[5s] must be 0, or from 1ms to --heartbeat-interval[100ms]: try 5ms",
        ),
        (
            "--group-commit-interval=-5ms",
            "--group-commit-interval[-5ms] must be 0, or from 1ms to --heartbeat-interval[100ms]: try 5ms",
        ),
        (
            "--group-commit-interval=5ns",
            "--group-commit-interval[5ns] must be 0, or from 1ms to --heartbeat-interval[100ms]: try 5ms",
        ),
        (
            "--serve-as-learner --auto-membership --initial-cluster=default=http://localhost:2380",
            "--auto-membership would promote a member with --serve-as-learner to a voter: remove one of them",
        ),
        (
            "--data-check-rate=0",
            "--data-check-rate must be greater than 0: --data-check-interval=0 turns the check off",
        ),
        (
            "--feature-gates=LeaseCheckpointPersist=true",
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ),
        (
            "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2",
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        ("--tls-min-version=TLS1.1", "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"),
        ("--cipher-suites=X", "unexpected TLS cipher suite \"X\""),
        (
            "--tls-min-version=TLS1.3 --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (
            "--discovery-srv=a --initial-cluster=a=http://b:1",
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
        ),
        (
            "--discovery-endpoints=a:1 --discovery-token=b --initial-cluster=a=http://b:1",
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
        ),
        (
            "--discovery-endpoints=a:1 --discovery-token=b --discovery-srv=c",
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
        ),
        ("--discovery-endpoints=a:1", "both --discovery-token and --discovery-endpoints must be set"),
        (
            "--discovery-endpoints=a:1,,b:1 --discovery-token=a",
            "--discovery-endpoints must not contain empty endpoints",
        ),
        ("--discovery-token=a", "both --discovery-token and --discovery-endpoints must be set"),
        (
            "--discovery-fallback=proxy",
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        ),
        (
            "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1",
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            "--cert-file=a --listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1",
            "KeyFile and CertFile must both be present[key: , cert: a]",
        ),
        (
            "--listen-peer-urls=https://127.0.0.1:1",
            "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented",
        ),
        (
            "--initial-cluster=a",
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ",
        ),
        (
            "--listen-client-http-urls=http://localhost:2379",
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url http://localhost:2379",
        ),
        ("--logger=capnslog", "--logger=capnslog is removed in v3.5"),
        ("--log-outputs=default,stdout", "multi logoutput for \"default\" is not supported yet"),
        ("--auth-token=magic", "auth: invalid auth options"),
    ] {
        match load(line) {
            Err(Stop::Refused(refusal) | Stop::Fatal { value: refusal, .. }) => {
                assert_eq!(refusal, text, "{line}");
            }
            other => panic!("{line}: {other:?}"),
        }
    }
}
