//! The values of the facts about a member.

use std::fmt;

use proto::insight::{self, Interval};

use crate::histogram::quantile;

/// The length of an [`Interval`] in seconds.
pub const INTERVAL_SECONDS: u64 = 5;

/// The program of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    /// etcd's own server. Only `etcdctl defrag` shrinks its file.
    Etcd,
    /// Quorate, with its version.
    Quorate(String),
}

/// The values of `--heartbeat-interval` and `--election-timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flags {
    /// The heartbeat interval.
    pub heartbeat_ms: u64,
    /// The election timeout.
    pub election_ms: u64,
}

impl fmt::Display for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--heartbeat-interval={} --election-timeout={}", self.heartbeat_ms, self.election_ms)
    }
}

/// A clock, compared with the observer's.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Clock {
    /// The seconds that it is ahead.
    pub ahead: f64,
    /// The greatest error of `ahead`, in seconds.
    pub error: f64,
}

/// The latencies of slow operations of the disks, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Disk {
    /// Syncs of the log.
    pub log_sync: Option<f64>,
    /// Commits to the storage engine.
    pub state_commit: Option<f64>,
    /// True if a write to the log has not been completed for two seconds.
    pub hangs: bool,
    /// The measured time in seconds.
    pub seconds: f64,
}

/// The space on a disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Free bytes.
    pub free: u64,
    /// All bytes.
    pub total: u64,
    /// True if the member refuses writes because the disk is full.
    pub refuses_writes: bool,
}

/// The changes of the leader.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LeaderChanges {
    /// The number of changes.
    pub times: u64,
    /// The number of seconds in which they were counted.
    pub seconds: f64,
}

/// A certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// The part of the member that uses it, for example `client port`. For a client: its common name.
    pub used_for: String,
    /// Its file. Empty if unknown.
    pub file: String,
    /// The first second of its validity, since 1970.
    pub begin: i64,
    /// The last second of its validity, since 1970.
    pub end: i64,
    /// True for the certificate of a CA.
    pub is_authority: bool,
}

/// The hash of all keys and their history up to a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash {
    /// The hash.
    pub value: u32,
    /// The last hashed revision.
    pub revision: i64,
    /// The last compacted revision. Hashes are equal only if this is equal.
    pub compacted: i64,
}

/// The latencies of a disk vary, and one slow operation does not make a slow disk. So nine tenths of the last intervals
/// were at least as fast as the returned latencies.
pub(crate) fn disk_of(health: &insight::Health) -> Disk {
    let slow = |of: fn(&Interval) -> f64| {
        let mut seconds: Vec<f64> = health.recent.iter().map(of).filter(|seconds| *seconds > 0.0).collect();
        seconds.sort_by(f64::total_cmp);
        seconds.get(seconds.len().saturating_sub(1) * 9 / 10).copied()
    };
    Disk {
        log_sync: slow(|interval| interval.log_sync_seconds),
        state_commit: slow(|interval| interval.state_commit_seconds),
        hangs: health.log_disk_hangs,
        seconds: health.recent.len() as f64 * INTERVAL_SECONDS as f64,
    }
}

impl Disk {
    /// The latencies of histograms that began `seconds` ago. Each has its bounds and its counts.
    pub fn from_histograms(log: &(Vec<f64>, Vec<u64>), state: &(Vec<f64>, Vec<u64>), seconds: f64) -> Self {
        let slow = |(bounds, counts): &(Vec<f64>, Vec<u64>)| quantile(bounds, counts, 0.99);
        Self { log_sync: slow(log), state_commit: slow(state), hangs: false, seconds }
    }
}

impl From<&insight::Certificate> for Certificate {
    fn from(certificate: &insight::Certificate) -> Self {
        Self {
            used_for: certificate.r#use.clone(),
            file: certificate.file.clone(),
            begin: certificate.begin_unix_seconds,
            end: certificate.end_unix_seconds,
            is_authority: certificate.is_authority,
        }
    }
}
