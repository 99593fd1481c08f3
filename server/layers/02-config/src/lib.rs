//! The configuration of the member, from flags, environment variables or a file.
//!
//! [`load`] reads and checks it once. No other code checks the values again. Errors have the same texts as in etcd,
//! because scripts and people know them.

mod derived;
pub mod flags;
pub mod gates;
pub mod help;
#[cfg(test)]
mod manual;
mod memory;
pub mod parse;
mod sources;
pub mod units;
mod validate;
pub mod value;
pub mod version;
pub mod yaml;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use datadir::url::Url;

use self::flags::Flags;
use self::gates::Gate;
pub use self::parse::{Note, Stop};
pub use self::sources::Sources;
pub use self::validate::{AutoCompaction, TlsVersion};

/// The default storage quota. Above it, the NOSPACE alarm is raised.
pub const DEFAULT_QUOTA_BYTES: i64 = 2 * 1024 * 1024 * 1024;

/// Above this quota, a warning is logged.
const LARGE_QUOTA_BYTES: i64 = 8 * 1024 * 1024 * 1024;

/// A checked configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// All flags. If a field below has the same setting, use that field.
    pub flags: Flags,
    /// The directory with all data of the member.
    pub data_dir: PathBuf,
    /// The directory of the write-ahead log.
    pub wal_dir: PathBuf,
    /// Names and peer URLs of the members in the initial cluster.
    pub initial_cluster: Vec<(String, Vec<Url>)>,
    /// User name and password for the cluster that provides the discovery service.
    pub discovery_login: Option<(String, String)>,
    /// The local address of connections to peers. `None`: the system chooses it.
    pub peer_local_address: Option<IpAddr>,
    /// The history that automatic compaction keeps. `None`: there is no automatic compaction.
    pub auto_compaction: Option<AutoCompaction>,
    /// The storage quota in bytes. Above it, the NOSPACE alarm is raised. Negative: no limit.
    pub quota_bytes: i64,
    /// Prefixes of keys, each with the limit for its size in bytes. 0: no limit.
    pub prefix_quotas: Vec<(String, i64)>,
    /// The memory for open requests and their responses, in bytes.
    pub request_memory: usize,
    /// The minimum TLS version.
    pub tls_min: TlsVersion,
    /// The maximum TLS version.
    pub tls_max: TlsVersion,
    /// The interval of progress notifications for watches that request them.
    pub watch_progress_interval: Duration,
    /// The maximum number of revisions that one step of a compaction deletes.
    pub compaction_batch_limit: usize,
    /// The pause between two steps of a compaction.
    pub compaction_pause: Duration,
    /// Messages about the configuration. They are logged when logging is ready.
    pub notes: Vec<Note>,
}

impl Config {
    /// The timeout of proposals and read indexes: 5 s and two election timeouts.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * Duration::from_millis(self.flags.election_timeout)
    }

    /// True if a feature is enabled.
    pub fn feature(&self, gate: Gate) -> bool {
        self.flags.feature_gates.enabled(gate)
    }

    /// Whether the client port serves `/debug/pprof/`.
    pub fn has_profiles(&self) -> bool {
        self.flags.enable_pprof || self.flags.log_level == "debug"
    }

    /// The peer URLs that this member advertises.
    pub fn peer_urls(&self) -> Vec<String> {
        self.flags.initial_advertise_peer_urls.texts()
    }

    /// The client URLs that this member advertises.
    pub fn client_urls(&self) -> Vec<String> {
        self.flags.advertise_client_urls.texts()
    }
}

/// Reads and checks the configuration. `args` does not contain the name of the program.
pub fn load(args: &[String], environment: &BTreeMap<String, String>) -> Result<Config, Stop> {
    load_with_sources(args, environment, &mut Sources::default())
}

/// As [`load`]. Also fills in where the values come from, even if they are refused.
pub fn load_with_sources(
    args: &[String],
    environment: &BTreeMap<String, String>,
    sources: &mut Sources,
) -> Result<Config, Stop> {
    let mut given = parse::read(args, environment)?;
    let path = std::mem::take(&mut given.flags.config_file);
    if !path.is_empty() {
        *sources = given.sources.only("config-file");
        let file = std::fs::read(&path)
            .map_err(|error| Stop::Refused(format!("open {path}: {}", gotext::io_error(&error))))?;
        // From here on, an error is about the content of the file.
        *sources = Sources::default();
        let in_file = |reason| Stop::Refused(format!("{path}: {reason}"));
        let text = gotext::decode(&file).map_err(|reason| in_file(reason.to_string()))?;
        given = parse::read_file(&text).map_err(in_file)?;
        given.sources.file.clone_from(&path);
        given.flags.config_file = path.clone();
        given.notes.push(Note::info(
            "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided",
            path,
        ));
    }
    *sources = std::mem::take(&mut given.sources);
    validate::validate(given, default_host)
}

/// The address from which this machine would connect to the internet. None without a default route.
fn default_host() -> Option<String> {
    // A UDP socket sends nothing when it connects. It only looks up the route.
    let socket = std::net::UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!address.is_unspecified() && !address.is_loopback()).then(|| address.to_string())
}
