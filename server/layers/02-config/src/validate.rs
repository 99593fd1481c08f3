//! Makes a [`Config`] from the given flags: runs the checks in etcd's order, fills in defaults, and collects warnings.

mod checks;
mod compaction;
mod tls;
mod warnings;

use std::path::PathBuf;
use std::time::Duration;

use datadir::parse_initial_cluster;
use datadir::url::{Url, Urls};

pub use self::compaction::AutoCompaction;
use self::compaction::auto_compaction;
pub use self::tls::TlsVersion;
use super::flags::{Flags, find};
use super::parse::{Given, Note, Stop};
use super::{Config, DEFAULT_QUOTA_BYTES, derived, memory};

const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
const WATCH_PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Checks the flags and calculates the settings that depend on them.
pub fn validate(given: Given, default_host: impl FnOnce() -> Option<String>) -> Result<Config, Stop> {
    let Given { mut flags, set, mut notes, .. } = given;
    let is_set = |name: &str| set.contains(name);

    let uses_discovery = !flags.discovery_endpoints.0.is_empty()
        || !flags.discovery_srv.is_empty()
        || !flags.discovery_srv_name.is_empty();
    if uses_discovery && !is_set("initial-cluster") {
        flags.initial_cluster.clear();
    }
    if !flags.discovery_endpoints.0.is_empty() {
        flags.initial_cluster_token = flags.discovery_token.clone();
    }
    let derives_cluster = !uses_discovery && !is_set("initial-cluster");

    checks::verify(&flags).map_err(Stop::Refused)?;
    if is_set("listen-client-urls") && !is_set("advertise-client-urls") {
        return Err(Stop::Refused(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly".to_owned(),
        ));
    }
    if flags.auto_membership && derives_cluster {
        return Err(Stop::Refused(
            "--auto-membership needs --initial-cluster: without it, this member would found a cluster of its own"
                .to_owned(),
        ));
    }
    if !is_set("memory-budget") {
        flags.memory_budget.0 = memory::for_caches(flags.memory_budget.0);
    }
    let auto_compaction = auto_compaction(&flags.auto_compaction_mode, &flags.auto_compaction_retention)
        .map_err(Stop::at_start)?;
    let (tls_min, tls_max) =
        TlsVersion::limits(&flags.tls_min_version, &flags.tls_max_version, &flags.cipher_suites.0)
            .map_err(Stop::Refused)?;
    checks::unsupported(&flags).map_err(Stop::Refused)?;
    tls::certificates(&flags).map_err(Stop::at_start)?;

    warnings::of_combinations(&flags, &mut notes);
    adopt_default_host(&mut flags, &mut notes, default_host);
    if derives_cluster {
        let urls = flags.initial_advertise_peer_urls.texts();
        flags.initial_cluster =
            urls.iter().map(|url| format!("{}={url}", flags.name)).collect::<Vec<_>>().join(",");
    }
    let initial_cluster = parse_initial_cluster(&flags.initial_cluster)
        .map_err(|reason| Stop::at_start(format!("error setting up initial cluster: {reason}")))?;
    let has_survivor = initial_cluster.iter().any(|(name, _)| *name == flags.survivor);
    if !flags.survivor.is_empty() && !uses_discovery && !has_survivor {
        let text = "--survivor names no member of --initial-cluster";
        notes.push(Note::warning(text, flags.survivor.clone()));
    }
    warnings::of_values(&mut flags, &set, &mut notes);
    let discovery_login = derived::discovery_login(&flags, &mut notes);
    let peer_local_address = derived::peer_local_address(&flags, &mut notes);

    let data_dir = if flags.data_dir.is_empty() {
        let default = format!("{}.etcd", flags.name);
        notes.push(Note::warning("'data-dir' was empty; using default", default.clone()));
        PathBuf::from(default)
    } else {
        PathBuf::from(&flags.data_dir)
    };
    let wal_dir = if flags.wal_dir.is_empty() {
        data_dir.join("member").join("wal")
    } else {
        PathBuf::from(&flags.wal_dir)
    };
    let quota_bytes = match flags.quota_backend_bytes {
        0 => DEFAULT_QUOTA_BYTES,
        bytes => bytes,
    };
    let prefix_quotas = derived::prefix_quotas(&flags.prefix_quotas).map_err(Stop::Refused)?;
    Ok(Config {
        data_dir,
        wal_dir,
        initial_cluster,
        discovery_login,
        peer_local_address,
        auto_compaction,
        quota_bytes,
        prefix_quotas,
        request_memory: memory::for_requests(flags.request_memory.0),
        tls_min,
        tls_max,
        watch_progress_interval: match flags.watch_progress_notify_interval.get() {
            Duration::ZERO => WATCH_PROGRESS_INTERVAL,
            interval => interval.max(WATCH_PROGRESS_INTERVAL_MIN),
        },
        compaction_batch_limit: match flags.compaction_batch_limit {
            ..=0 => 1000,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        },
        compaction_pause: match flags.compaction_sleep_interval.get() {
            Duration::ZERO => Duration::from_millis(10),
            pause => pause,
        },
        flags,
        notes,
    })
}

/// A member that listens on 0.0.0.0 must not advertise the default `localhost`. It advertises the address of its
/// default route instead.
fn adopt_default_host(
    flags: &mut Flags,
    notes: &mut Vec<Note>,
    default_host: impl FnOnce() -> Option<String>,
) {
    let wildcard = |urls: &Urls| urls.0.first().is_some_and(|url| url.host() == "0.0.0.0");
    let is_default = |urls: &Urls, flag: &str| {
        find(flag).is_some_and(|flag| Urls::parse(flag.default).is_ok_and(|default| *urls == default))
    };
    let peer = wildcard(&flags.listen_peer_urls)
        && is_default(&flags.initial_advertise_peer_urls, "initial-advertise-peer-urls");
    let client = wildcard(&flags.listen_client_urls)
        && is_default(&flags.advertise_client_urls, "advertise-client-urls");
    if !peer && !client {
        return;
    }
    let Some(host) = default_host() else {
        notes.push(Note::info("failed to detect default host", ""));
        return;
    };
    let advertise = |listening: &Urls, advertised: &Urls| {
        let port = listening.0[0].port();
        Urls(vec![Url::parse(&format!("http://{host}:{port}")).unwrap_or_else(|_| advertised.0[0].clone())])
    };
    if peer {
        flags.initial_advertise_peer_urls =
            advertise(&flags.listen_peer_urls, &flags.initial_advertise_peer_urls);
    }
    if client {
        flags.advertise_client_urls = advertise(&flags.listen_client_urls, &flags.advertise_client_urls);
    }
    notes.push(Note::info("detected default host for advertise", host));
}

#[cfg(test)]
mod tests;
