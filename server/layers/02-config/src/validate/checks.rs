//! Refuses flags that are invalid or do not fit together. The messages and their order are etcd's.

use std::time::Duration;

use datadir::url::Urls;

use crate::flags::Flags;
use crate::gates::Gate;
use crate::value::DiscoveryFallback;

const ELECTION_MS_MAX: u64 = 50_000;
const REPLICATION_THREADS_MAX: u64 = 16;

/// The checks that etcd does first.
pub(super) fn verify(flags: &Flags) -> Result<(), String> {
    logging(flags)?;
    if flags.discovery_fallback == DiscoveryFallback::Proxy {
        return Err(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"".to_owned()
        );
    }
    urls(flags)?;
    bootstrap_flags(flags)?;
    timing(flags)?;
    match flags.auto_compaction_mode.as_str() {
        "periodic" | "revision" | "growth" => {}
        "" => return Err("undefined auto-compaction-mode".to_owned()),
        other => return Err(format!("unknown auto-compaction-mode {other:?}")),
    }
    if flags.data_check_rate.0 == 0 {
        return Err(
            "--data-check-rate must be greater than 0: --data-check-interval=0 turns the check off".into()
        );
    }
    tracing(flags)?;
    archive(flags)?;
    gates(flags)
}

/// Refuses values that this server does not support.
pub(super) fn unsupported(flags: &Flags) -> Result<(), String> {
    let token = flags.auth_token.split(',').next().unwrap_or_default();
    if !matches!(token, "" | "simple" | "jwt") {
        return Err("auth: invalid auth options".to_owned());
    }
    if flags.replication_threads > REPLICATION_THREADS_MAX {
        return Err(format!(
            "--replication-threads must be at most {REPLICATION_THREADS_MAX}: use one for each other member"
        ));
    }
    let interval = flags.group_commit_interval;
    let heartbeat = flags.heartbeat_interval;
    // Timers count in milliseconds.
    let allowed = Duration::from_millis(1)..=Duration::from_millis(heartbeat);
    if interval.nanoseconds() != 0 && !allowed.contains(&interval.get()) {
        return Err(format!(
            "--group-commit-interval[{interval}] must be 0, or from 1ms to --heartbeat-interval[{heartbeat}ms]: try 5ms"
        ));
    }
    if flags.serve_as_learner && flags.auto_membership {
        return Err(
            "--auto-membership would promote a member with --serve-as-learner to a voter: remove one of them"
                .into(),
        );
    }
    for (flag, value) in [("--initial-restore", &flags.initial_restore), ("--survivor", &flags.survivor)] {
        if !value.is_empty() && !flags.auto_membership {
            return Err(format!("{flag} needs --auto-membership"));
        }
    }
    if !flags.initial_restore.is_empty() && !flags.wal_dir.is_empty() {
        return Err("--initial-restore does not support --wal-dir: use `etcdutl snapshot restore`".into());
    }
    Ok(())
}

fn archive(flags: &Flags) -> Result<(), String> {
    if flags.archive.is_empty() {
        return Ok(());
    }
    if !objects::is_url(&flags.archive) {
        return Err(format!(
            "--archive needs a URL that begins with s3://, gs://, az:// or file:///, not {:?}",
            flags.archive
        ));
    }
    if flags.archive.ends_with(char::is_whitespace) {
        return Err(format!(
            "--archive ends with a space, which would name another folder: {:?}",
            flags.archive
        ));
    }
    for (flag, interval) in
        [("archive-interval", flags.archive_interval), ("archive-base-interval", flags.archive_base_interval)]
    {
        if interval.get().is_zero() {
            return Err(format!("--{flag} must be greater than 0"));
        }
    }
    Ok(())
}

fn tracing(flags: &Flags) -> Result<(), String> {
    let reason = match flags.distributed_tracing_sampling_rate {
        _ if !flags.enable_distributed_tracing => return Ok(()),
        ..0 => "tracing sampling rate must be positive",
        0..=1_000_000 => return Ok(()),
        _ => "tracing sampling rate must be less than 1000000",
    };
    // The spelling is etcd's.
    Err(format!("distributed tracing configurition is not valid: ({reason})"))
}

fn logging(flags: &Flags) -> Result<(), String> {
    match flags.logger.as_str() {
        "zap" => {}
        "capnslog" => return Err("--logger=capnslog is removed in v3.5".to_owned()),
        other => return Err(format!("unknown logger option {other:?}")),
    }
    let outputs = &flags.log_outputs.0;
    if outputs.len() > 1 && outputs.iter().any(|output| output == "default") {
        return Err("multi logoutput for \"default\" is not supported yet".to_owned());
    }
    let files = outputs
        .iter()
        .filter(|output| !matches!(output.as_str(), "default" | "stderr" | "stdout" | "systemd/journal"))
        .count();
    if flags.enable_log_rotation && files != 1 {
        return Err(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined".to_owned()
        );
    }
    if outputs.len() > 1 && outputs.iter().any(|output| output == "systemd/journal") {
        return Err(format!(
            "running with systemd/journal but other '--log-outputs' values ({outputs:?}) are configured with 'default'; override 'default' value with something else"
        ));
    }
    match flags.log_level.to_ascii_lowercase().as_str() {
        "" | "debug" | "info" | "warn" | "warning" | "error" | "dpanic" | "panic" | "fatal" => {}
        other => return Err(format!("unrecognized level: {other:?}")),
    }
    match flags.log_format.as_str() {
        "" | "json" | "console" => Ok(()),
        other => Err(format!("unknown log format: {other}, supported values json, console")),
    }
}

fn urls(flags: &Flags) -> Result<(), String> {
    let listening = [
        &flags.listen_peer_urls,
        &flags.listen_client_urls,
        &flags.listen_client_http_urls,
        &flags.listen_metrics_urls,
    ];
    for url in listening.iter().flat_map(|urls| &urls.0) {
        url.check_bind()?;
    }
    let hostless = |urls: &Urls| {
        urls.0
            .iter()
            .find(|url| !url.is_unix() && url.host().is_empty())
            .map(|url| format!("unexpected empty host ({url})"))
    };
    if let Some(reason) = hostless(&flags.initial_advertise_peer_urls) {
        return Err(format!(
            "--initial-advertise-peer-urls {:?} must be \"host:port\" ({reason})",
            flags.initial_advertise_peer_urls.to_string()
        ));
    }
    if let Some(reason) = hostless(&flags.advertise_client_urls) {
        return Err(format!(
            "--advertise-client-urls {:?} must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" ({reason})",
            flags.advertise_client_urls.to_string()
        ));
    }
    Ok(())
}

fn bootstrap_flags(flags: &Flags) -> Result<(), String> {
    let endpoints = &flags.discovery_endpoints.0;
    let methods = [!flags.initial_cluster.is_empty(), !flags.discovery_srv.is_empty(), !endpoints.is_empty()];
    if methods.iter().filter(|set| **set).count() > 1 {
        return Err("multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"".to_owned());
    }
    if flags.discovery_token.is_empty() != endpoints.is_empty() {
        return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
    }
    if endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
        return Err("--discovery-endpoints must not contain empty endpoints".to_owned());
    }
    Ok(())
}

fn timing(flags: &Flags) -> Result<(), String> {
    let heartbeat = flags.heartbeat_interval;
    let election = flags.election_timeout;
    if heartbeat == 0 {
        return Err(format!("--heartbeat-interval must be >0 (set to {heartbeat}ms)"));
    }
    if election == 0 {
        return Err(format!("--election-timeout must be >0 (set to {election}ms)"));
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > ELECTION_MS_MAX {
        return Err(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
        ));
    }
    Ok(())
}

fn gates(flags: &Flags) -> Result<(), String> {
    let on = |gate| flags.feature_gates.enabled(gate);
    if on(Gate::LeaseCheckpointPersist) && !on(Gate::LeaseCheckpoint) {
        return Err(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
                .to_owned(),
        );
    }
    if flags.compact_hash_check_time.nanoseconds() <= 0 {
        return Err(format!(
            "--compact-hash-check-time must be >0 (set to {})",
            flags.compact_hash_check_time
        ));
    }
    Ok(())
}
