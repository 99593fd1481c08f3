//! All flags, with one field for each flag.
//!
//! With dashes, the name of a field is the name of the flag. In upper case and with the prefix `ETCD_`, it is the name
//! of the environment variable. The key in the configuration file is the flag's name, too. The comment of a field is
//! its help text. To add a flag, add a field. The test of `--help` shows how to update the golden file.

use datadir::url::Urls;

use super::gates::Gates;
use super::units::{Age, MILLISECOND, Period, SECOND, Size};
use super::value::{ClusterState, DiscoveryFallback, GoDuration, Strings, V2Deprecation, Value};
use super::yaml::Yaml;

/// The data about a flag that the parsers and `--help` use.
pub struct Flag {
    /// The heading of its section in `--help`.
    pub section: &'static str,
    field: &'static str,
    help: &'static [&'static str],
    /// The default value, as text.
    pub default: &'static str,
    /// True if the flag can be set without a value.
    pub boolean: bool,
    /// Sets the value from the command line or the environment.
    pub set: fn(&mut Flags, &str) -> Result<(), String>,
    /// Sets the value from the configuration file. False if the file selects the default.
    pub set_yaml: fn(&mut Flags, &Yaml) -> Result<bool, String>,
}

impl Flag {
    /// The name of the flag, without the dashes in front.
    pub fn name(&self) -> String {
        self.field.replace('_', "-")
    }

    /// The name of the environment variable.
    pub fn variable(&self) -> String {
        format!("ETCD_{}", self.field.to_ascii_uppercase())
    }

    /// The lines of the help text.
    pub fn help(&self) -> impl Iterator<Item = &'static str> {
        self.help.iter().map(|line| line.trim())
    }
}

/// Finds a flag by its name.
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| {
        flag.field.len() == name.len()
            && flag
                .field
                .bytes()
                .zip(name.bytes())
                .all(|(a, b)| a == b && b != b'_' || (a == b'_' && b == b'-'))
    })
}

macro_rules! flags {
    ($($section:literal { $($(#[doc = $help:literal])+ $field:ident: $kind:ty = $default:literal,)* })*) => {
        /// The value of every flag.
        #[derive(Clone, Debug)]
        pub struct Flags {
            $($($(#[doc = $help])+ pub $field: $kind,)*)*
        }

        impl Default for Flags {
            fn default() -> Flags {
                Flags {
                    $($($field: <$kind as Value>::parse($default).expect("a default parses"),)*)*
                }
            }
        }

        /// Every flag, in the order of `--help`.
        pub static FLAGS: &[Flag] = &[$($(Flag {
            section: $section,
            field: stringify!($field),
            help: &[$($help),+],
            default: $default,
            boolean: <$kind as Value>::BOOLEAN,
            set: |flags, text| flags.$field.merge(text),
            set_yaml: |flags, value| {
                let given = <$kind as Value>::from_yaml(value)?;
                Ok(given.map(|value| flags.$field = value).is_some())
            },
        },)*)*];
    };
}

flags! {
    "Process" {
        /// Print the version and exit.
        version: bool = "false",
        /// Read the configuration from this YAML or JSON file.
        /// All other flags and the environment are then ignored.
        config_file: String = "",
    }
    "Member" {
        /// Human-readable name of this member.
        name: String = "default",
        /// Directory with all data of this member. Default: '${name}.etcd'.
        data_dir: String = "",
        /// Continue on the data directory of an etcd. If other members run, this one takes its place among them. Otherwise the cluster moves as a whole.
        adopt: bool = "false",
        /// Take the place of an etcd member on its data directory. 'etcdutl undo-adoption' can go back until 'etcdctl finish-adoption'.
        adopt_reversibly: bool = "false",
        /// Directory of the write-ahead log, if it is on a separate disk.
        wal_dir: String = "",
        /// Applied entries after which the state is flushed to disk, so that the log can be purged.
        snapshot_count: u64 = "10000",
        /// Log entries that are kept for members that fell behind (at least 1000).
        snapshot_catchup_entries: u64 = "5000",
        /// Milliseconds between two heartbeats of the leader.
        heartbeat_interval: u64 = "100",
        /// Milliseconds without a heartbeat after which a member starts an election.
        election_timeout: u64 = "1000",
        /// Shorten the wait before the first election after a start.
        initial_election_tick_advance: bool = "true",
        /// URLs to listen on for other members.
        listen_peer_urls: Urls = "http://localhost:2380",
        /// URLs to listen on for clients: gRPC, and also HTTP unless --listen-client-http-urls is set.
        listen_client_urls: Urls = "http://localhost:2379",
        /// URLs to listen on only for HTTP. --listen-client-urls then serve only gRPC.
        listen_client_http_urls: Urls = "",
        /// No effect: the data directory has no snapshot files.
        max_snapshots: u64 = "5",
        /// No effect: the log keeps the files that it needs.
        max_wals: u64 = "5",
        /// Lock the memory of the process, so that it is never swapped out.
        memory_mlock: bool = "false",
        /// Storage quota in bytes. Above it, the NOSPACE alarm is raised (0: 2 GiB, negative: no limit).
        quota_backend_bytes: i64 = "0",
        /// Limits for the keys with a prefix: prefix=size, such as /a/=1GB, separated by commas (0: only measured, for /metrics).
        /// A * stands for any text that does not contain the character after the *. So /registry/*/=0 measures each
        /// kind of object.
        prefix_quotas: String = "",
        /// No effect: this server does not use bbolt.
        backend_bbolt_freelist_type: String = "",
        /// No effect: a batch is committed as soon as it is applied.
        backend_batch_interval: GoDuration = "0s",
        /// No effect: a batch is committed as soon as it is applied.
        backend_batch_limit: i64 = "0",
        /// Maximum number of operations in one transaction.
        max_txn_ops: u64 = "128",
        /// Maximum size of a client request, in bytes.
        max_request_bytes: u64 = "1572864",
        /// Maximum number of open streams on one client connection (0: no limit).
        max_concurrent_streams: u32 = "4294967295",
        /// Minimum interval between two pings of a client.
        grpc_keepalive_min_time: GoDuration = "5s",
        /// Time after which the server pings a silent client (0: 2h).
        grpc_keepalive_interval: GoDuration = "2h",
        /// Time without a response to such a ping after which the connection is closed (0: 20s).
        grpc_keepalive_timeout: GoDuration = "20s",
        /// Set SO_REUSEPORT on listeners.
        socket_reuse_port: bool = "false",
        /// No effect: SO_REUSEADDR is always set on listeners.
        socket_reuse_address: bool = "false",
        /// Serve the API as JSON at /v3/ on the client port.
        enable_grpc_gateway: bool = "true",
        /// Read timeout of connections between members (at least 5s).
        raft_read_timeout: GoDuration = "5s",
        /// Write timeout of connections between members (at least 5s).
        raft_write_timeout: GoDuration = "5s",
        /// Features to enable or disable: name=true|false, separated by commas.
        feature_gates: Gates = "",
    }
    "Clustering" {
        /// Peer URLs at which the other members reach this member.
        initial_advertise_peer_urls: Urls = "http://localhost:2380",
        /// Members of the initial cluster: name=url, separated by commas.
        initial_cluster: String = "default=http://localhost:2380",
        /// 'new' to create a cluster, 'existing' to join one. Ignored if the member already has data.
        initial_cluster_state: ClusterState = "new",
        /// A member without data founds --initial-cluster if no member has data. Otherwise it joins, in place of any
        /// member with its URL. With --initial-cluster-state=existing it only joins. As a learner, it asks for its promotion.
        auto_membership: bool = "false",
        /// With --auto-membership: if no member has data, the cluster begins with this backup, and not empty. The value has
        /// the arguments of 'etcdutl snapshot restore', one on each line.
        initial_restore: String = "",
        /// With --auto-membership: the name of the member from which the cluster is rebuilt, if the voters that still have their
        /// data are no majority. That member does so only once.
        survivor: String = "",
        /// How often within a day this member replaces damaged data by that of the others, without a command. 0 turns that off.
        max_repairs_per_day: u64 = "3",
        /// Serves all calls of clients also while this member is a learner.
        serve_as_learner: bool = "false",
        /// preferred, normal or never. A preferred member takes over from a leader that is not preferred. With never, a
        /// member leads only while no other one can.
        leadership: super::value::Leadership = "normal",
        /// Token that distinguishes clusters with the same URLs.
        initial_cluster_token: String = "etcd-cluster",
        /// Client URLs at which clients reach this member.
        advertise_client_urls: Urls = "http://localhost:2379",
        /// Discovery token of the new cluster.
        discovery_token: String = "",
        /// Endpoints of the cluster that provides the discovery service.
        discovery_endpoints: Strings = "",
        /// Dial timeout for the discovery service.
        discovery_dial_timeout: GoDuration = "2s",
        /// Request timeout for the discovery service.
        discovery_request_timeout: GoDuration = "5s",
        /// Keepalive interval for the discovery service.
        discovery_keepalive_time: GoDuration = "2s",
        /// Keepalive timeout for the discovery service.
        discovery_keepalive_timeout: GoDuration = "6s",
        /// Connect to the discovery service without TLS.
        discovery_insecure_transport: bool = "true",
        /// Do not verify the certificate of the discovery service.
        discovery_insecure_skip_tls_verify: bool = "false",
        /// Client certificate for the discovery service.
        discovery_cert: String = "",
        /// Key of that certificate.
        discovery_key: String = "",
        /// Trusted CA certificates for the discovery service.
        discovery_cacert: String = "",
        /// User for the discovery service, as "name" or "name:password".
        discovery_user: String = "",
        /// Password for the discovery service.
        discovery_password: String = "",
        /// Only 'exit': there is no v2 proxy.
        discovery_fallback: DiscoveryFallback = "exit",
        /// DNS domain with SRV records for the members of the initial cluster.
        discovery_srv: String = "",
        /// Suffix for the service name of these SRV records.
        discovery_srv_name: String = "",
        /// Refuse membership changes that would lose the quorum.
        strict_reconfig_check: bool = "true",
        /// Ask the other members before an election, so that a disconnected member does not disturb the leader.
        pre_vote: bool = "true",
        /// History that automatic compaction keeps: a duration, a number of revisions or a percentage (0: off).
        auto_compaction_retention: String = "0",
        /// 'periodic' (the retention is a duration; a number without a unit means hours), 'revision', or 'growth' (compacts
        /// when old revisions need this percentage of the size of the current keys, and keeps five minutes).
        auto_compaction_mode: String = "periodic",
        /// With 'write-only-drop-data', --adopt moves a directory that has keys of the v2 API, and leaves those keys behind.
        v2_deprecation: V2Deprecation = "write-only",
    }
    "Security" {
        /// Certificate of the client port.
        cert_file: String = "",
        /// Key of that certificate.
        key_file: String = "",
        /// No effect: this server does not connect to its own client port.
        client_cert_file: String = "",
        /// No effect, like --client-cert-file.
        client_key_file: String = "",
        /// Require a certificate from every client.
        client_cert_auth: bool = "false",
        /// Revocation list (DER) for client certificates.
        client_crl_file: String = "",
        /// Allowed host names in client certificates. One of them is enough.
        client_cert_allowed_hostname: Strings = "",
        /// Trusted CA certificates for clients. If set, every client needs a certificate.
        trusted_ca_file: String = "",
        /// Create a self-signed certificate for the client port.
        auto_tls: bool = "false",
        /// Certificate of the peer port.
        peer_cert_file: String = "",
        /// Key of that certificate.
        peer_key_file: String = "",
        /// Certificate for connections to other members, if it is not --peer-cert-file.
        peer_client_cert_file: String = "",
        /// Key of that certificate.
        peer_client_key_file: String = "",
        /// Require a certificate from every peer.
        peer_client_cert_auth: bool = "false",
        /// Revocation list (DER) for peer certificates.
        peer_crl_file: String = "",
        /// Trusted CA certificates for peers. If set, every peer needs a certificate.
        peer_trusted_ca_file: String = "",
        /// Allowed common names in peer certificates. One of them is enough.
        peer_cert_allowed_cn: Strings = "",
        /// Allowed host names in peer certificates. One of them is enough.
        peer_cert_allowed_hostname: Strings = "",
        /// Create a self-signed certificate for the peer port.
        peer_auto_tls: bool = "false",
        /// Do not compare a peer's certificate with the address from which the peer connects.
        peer_skip_client_san_verification: bool = "false",
        /// Validity of self-signed certificates, in years.
        self_signed_cert_validity: u64 = "1",
        /// Allowed cipher suites for TLS 1.2, separated by commas (empty: a safe selection).
        cipher_suites: Strings = "",
        /// Allowed origins of browser requests (empty or *: all).
        cors: Strings = "*",
        /// Allowed host names in HTTP requests without TLS (empty or *: all).
        host_whitelist: Strings = "*",
        /// Minimum TLS version: TLS1.2 or TLS1.3.
        tls_min_version: String = "TLS1.2",
        /// Maximum TLS version: TLS1.2 or TLS1.3 (empty: the newest).
        tls_max_version: String = "",
    }
    "Auth" {
        /// Kind of tokens: 'simple', 'jwt' with options, or empty for none. Example: jwt,priv-key=app.rsa,pub-key=app.rsa.pub,sign-method=RS256,ttl=10m.
        auth_token: String = "simple",
        /// Cost of the bcrypt hashes of new passwords, from 4 to 31. Each step doubles the time.
        bcrypt_cost: u64 = "10",
        /// Seconds that a simple token lives after its last use.
        auth_token_ttl: u64 = "300",
        /// File for the audit log: a JSON line for each request of a client, rotated as in --log-rotation-config-json.
        audit_log: String = "",
        /// File with a password. If authentication is off, the member adds the user root with it, and turns authentication
        /// on before it serves clients. A line break at the end is part of the password.
        root_password_file: String = "",
    }
    "Profiling and Monitoring" {
        /// Serve /debug/pprof/ on the client port: memory by function and CPU time by thread, for `go tool pprof`.
        enable_pprof: bool = "false",
        /// 'basic', or 'extensive' to add latency histograms for each gRPC method.
        metrics: String = "basic",
        /// URLs to listen on only for /metrics, the health endpoints and the page /ui.
        listen_metrics_urls: Urls = "",
        /// Serve /ui on --listen-metrics-urls: a page with the state and the load of the cluster.
        enable_ui: bool = "true",
    }
    "Logging" {
        /// Only 'zap': the format of the log lines.
        logger: String = "zap",
        /// Outputs for log lines: default, stdout, stderr, systemd/journal or file names.
        log_outputs: Strings = "default",
        /// Minimum level of log lines: debug, info, warn, error, panic or fatal.
        log_level: String = "info",
        /// 'json' or 'console'.
        log_format: String = "json",
        /// Rotate the log file. This needs exactly one file in --log-outputs.
        enable_log_rotation: bool = "false",
        /// Rotation settings: maximum megabytes, days and old files, local time, compression.
        log_rotation_config_json: String = "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}",
        /// Duration above which a request is logged as slow.
        warning_unary_request_duration: GoDuration = "300ms",
    }
    "Archive" {
        /// Archive the log continuously to an object store: s3://, gs://, az:// or file:///directory.
        archive: String = "",
        /// Interval between two uploads of log entries.
        archive_interval: Period<SECOND> = "10s",
        /// Interval between two base backups, which contain the whole state.
        archive_base_interval: Period<SECOND> = "24h",
        /// Time that one can go back: a duration, or days such as 30d. Older objects are removed (0: never).
        archive_keep: Age = "30d",
        /// File with the keys that encrypt the archive: a name and 32 bytes per line. The last key encrypts new objects.
        archive_key_file: String = "",
    }
    "Distributed tracing" {
        /// Send traces of requests to an OpenTelemetry collector.
        enable_distributed_tracing: bool = "false",
        /// Address of the collector: host:port of its gRPC receiver, without TLS.
        distributed_tracing_address: String = "localhost:4317",
        /// Name of the service in the traces. Use the same name for all members.
        distributed_tracing_service_name: String = "etcd",
        /// ID of this member in the traces. Each member needs its own ID.
        distributed_tracing_instance_id: String = "",
        /// Number of requests to trace, of each million. If a request has the header traceparent, the client decides.
        distributed_tracing_sampling_rate: i64 = "0",
    }
    "Features" {
        /// Interval at which the data of all members is compared (0: never).
        corrupt_check_time: GoDuration = "0s",
        /// Interval at which hashes are compared after compactions.
        compact_hash_check_time: GoDuration = "1m",
        /// Pause between two rounds of the background check, which compares the stored data of all members (0: this
        /// member takes no part).
        data_check_interval: Age = "1h",
        /// Bytes per second that each member reads for the background check, such as 4MiB. The leader's value counts.
        data_check_rate: Size<u64> = "1048576",
        /// Maximum number of revisions that one step of a compaction deletes (0: 1000).
        compaction_batch_limit: i64 = "0",
        /// Pause between two steps of a compaction (0: 10ms).
        compaction_sleep_interval: GoDuration = "0s",
        /// Interval of progress notifications for watches that request them (0: 10m).
        watch_progress_notify_interval: GoDuration = "0s",
        /// Interval at which a running downgrade is checked.
        downgrade_check_time: GoDuration = "5s",
        /// Duration above which applying commands is logged as slow.
        warning_apply_duration: GoDuration = "100ms",
        /// No effect: this storage engine needs no defragmentation.
        bootstrap_defrag_threshold_megabytes: u64 = "0",
        /// Content of member/snap/db: 'file' keeps a copy of the data in etcd's format. 'text' and 'socket' save that space.
        db_marker: super::value::DbMarker = "file",
        /// Maximum number of learners in the cluster.
        max_learners: i64 = "1",
        /// Memory for caches and write buffers: bytes, or a size such as 512MiB or 1.5GB. The default is at most a quarter
        /// of the machine's or container's memory.
        memory_budget: Size<u64> = "268435456",
        /// Memory for open requests and their responses, such as 1GiB (0: a quarter of the machine's or container's
        /// memory, negative: no limit). Further requests wait.
        request_memory: Size<i64> = "0",
        /// Bytes per second for all writes above 256 KiB, such as 32MiB, while other connections to this member send smaller
        /// ones (0: no limit).
        long_write_rate: Size<u64> = "0",
        /// Compress writes of 2 to 256 KiB in the Raft log and between members, once all members can read them. Releases
        /// without this flag cannot read such a log, or its archive.
        compress_writes: bool = "false",
        /// Store keys and values with Zstandard instead of LZ4. That needs less disk space and more CPU time. Releases without
        /// this flag can then never again open the data directory, or get the state from this member.
        compress_state: bool = "false",
        /// The number of threads that send to other members, from 0 to 16. With 0, the thread for Raft sends and receives, which
        /// needs the least CPU time. If that thread stays above half a core, use one for each other member. The flag has no
        /// effect in a mixed cluster: restart the member after the move from etcd.
        replication_threads: u64 = "0",
        /// The least time between two groups of writes on the leader, from 1ms to --heartbeat-interval. With 0, the leader
        /// chooses that time by its load. A fixed time saves CPU time and disk writes under steady load, but each write waits up
        /// to this long. Only the leader's value counts. In a mixed cluster, it has no effect.
        group_commit_interval: Period<MILLISECOND> = "0s",
    }
    "Unsafe" {
        /// Continue with only this member and its data. All other members are removed.
        force_new_cluster: bool = "false",
        /// Do not sync writes to disk. A crash can lose data.
        unsafe_no_fsync: bool = "false",
    }
}

/// Old flags that are accepted but ignored. They are parsed as booleans.
pub const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

/// The meaning of an alias.
pub enum Alias {
    /// Another name of this flag.
    Flag(&'static str),
    /// Enables or disables this feature gate.
    Gate(&'static str),
}

/// Old names from etcd 3.5 and 3.6, with their meaning now. Many distributions still use them.
pub const ALIASES: &[(&str, Alias)] = &[
    (
        "experimental-bootstrap-defrag-threshold-megabytes",
        Alias::Flag("bootstrap-defrag-threshold-megabytes"),
    ),
    ("experimental-compact-hash-check-enabled", Alias::Gate("CompactHashCheck")),
    ("experimental-compact-hash-check-time", Alias::Flag("compact-hash-check-time")),
    ("experimental-compaction-batch-limit", Alias::Flag("compaction-batch-limit")),
    ("experimental-compaction-sleep-interval", Alias::Flag("compaction-sleep-interval")),
    ("experimental-corrupt-check-time", Alias::Flag("corrupt-check-time")),
    ("experimental-distributed-tracing-address", Alias::Flag("distributed-tracing-address")),
    ("experimental-distributed-tracing-instance-id", Alias::Flag("distributed-tracing-instance-id")),
    ("experimental-distributed-tracing-sampling-rate", Alias::Flag("distributed-tracing-sampling-rate")),
    ("experimental-distributed-tracing-service-name", Alias::Flag("distributed-tracing-service-name")),
    ("experimental-downgrade-check-time", Alias::Flag("downgrade-check-time")),
    ("experimental-enable-distributed-tracing", Alias::Flag("enable-distributed-tracing")),
    ("experimental-enable-lease-checkpoint", Alias::Gate("LeaseCheckpoint")),
    ("experimental-enable-lease-checkpoint-persist", Alias::Gate("LeaseCheckpointPersist")),
    ("experimental-initial-corrupt-check", Alias::Gate("InitialCorruptCheck")),
    ("experimental-max-learners", Alias::Flag("max-learners")),
    ("experimental-memory-mlock", Alias::Flag("memory-mlock")),
    ("experimental-peer-skip-client-san-verification", Alias::Flag("peer-skip-client-san-verification")),
    ("experimental-snapshot-catchup-entries", Alias::Flag("snapshot-catchup-entries")),
    ("experimental-stop-grpc-service-on-defrag", Alias::Gate("StopGRPCServiceOnDefrag")),
    ("experimental-txn-mode-write-with-shared-buffer", Alias::Gate("TxnModeWriteWithSharedBuffer")),
    ("experimental-warning-apply-duration", Alias::Flag("warning-apply-duration")),
    ("experimental-warning-unary-request-duration", Alias::Flag("warning-unary-request-duration")),
    ("experimental-watch-progress-notify-interval", Alias::Flag("watch-progress-notify-interval")),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_needs_the_exact_name() {
        assert_eq!(find("listen-client-urls").unwrap().name(), "listen-client-urls");
        assert_eq!(find("listen-client-urls").unwrap().variable(), "ETCD_LISTEN_CLIENT_URLS");
        assert!(find("listen_client_urls").is_none());
        assert!(find("nope").is_none());
    }

    #[test]
    fn every_alias_has_a_known_meaning() {
        for (alias, meant) in ALIASES {
            let known = match meant {
                Alias::Flag(flag) => find(flag).is_some(),
                Alias::Gate(gate) => Gates::parse(&format!("{gate}=true")).is_ok(),
            };
            assert!(known, "{alias}");
        }
    }

    #[test]
    fn every_default_parses() {
        let flags = Flags::default();
        assert_eq!(flags.max_request_bytes, 1_572_864);
        for flag in FLAGS {
            (flag.set)(&mut Flags::default(), flag.default)
                .unwrap_or_else(|e| panic!("{}: {e}", flag.name()));
        }
    }
}
