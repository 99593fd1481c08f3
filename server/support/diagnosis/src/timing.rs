//! Whether `--heartbeat-interval` and `--election-timeout` fit the links and the disks.
//!
//! A cluster works while round trips and syncs take up to half an election timeout. Both vary, so the limits here leave a
//! margin.

use std::collections::BTreeMap;

use crate::host::MEASURED_SECONDS_MIN;
use crate::text::{list, time};
use crate::{Cluster, Finding, Flags, Member};

/// The flags fit if the election timeout is at least this many times as long as each round trip and each sync.
const FACTOR_MIN: f64 = 4.0;
/// Suggested flags have this factor, so that they still fit if the times grow a little.
const FACTOR_SUGGESTED: f64 = 5.0;
/// A suggested election timeout is a multiple of this …
const STEP_MS: u64 = 500;
/// … between etcd's default and the most that a member accepts.
const ELECTION_MS: (u64, u64) = (1_000, 50_000);

const SITES: &str = "server/docs/operate.md#choose-the-timeouts";

/// The measured times of a cluster, and the flags that fit them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Timing {
    /// The longest usual round trip between two members, in seconds.
    pub round_trip: f64,
    /// The longest usual sync of a log, in seconds. `None`: no member has written for long enough.
    pub sync: Option<f64>,
    /// The flags of the member with the shortest election timeout.
    pub flags: Flags,
}

impl Timing {
    /// `None`: no member reports a round trip.
    pub fn of(cluster: &Cluster) -> Option<Self> {
        let members = cluster.members.iter();
        let round_trip = members.clone().filter_map(Member::round_trip).reduce(f64::max)?;
        let disks = members.clone().filter_map(|member| member.disk.value());
        let syncs =
            disks.filter(|disk| disk.seconds >= MEASURED_SECONDS_MIN).filter_map(|disk| disk.log_sync);
        let flags = members.filter_map(Member::flags).min_by_key(|flags| flags.election_ms)?;
        Some(Self { round_trip, sync: syncs.reduce(f64::max), flags })
    }

    /// The flags that fit: the current ones if they do.
    pub fn fitting(&self) -> Flags {
        let longest_ms = 1e3 * self.round_trip.max(self.sync.unwrap_or(0.0));
        if FACTOR_MIN * longest_ms <= self.flags.election_ms as f64 {
            return self.flags;
        }
        let election_ms =
            ((FACTOR_SUGGESTED * longest_ms).ceil() as u64).div_ceil(STEP_MS).saturating_mul(STEP_MS);
        let election_ms = election_ms.clamp(ELECTION_MS.0, ELECTION_MS.1);
        Flags { heartbeat_ms: election_ms / 10, election_ms }
    }

    /// The measured times, as a sentence without its period.
    pub fn measured(&self) -> String {
        let sync = self.sync.map(|sync| format!(", and syncs up to {}", time(sync))).unwrap_or_default();
        format!("Round trips between members take up to {}{sync}", time(self.round_trip))
    }
}

/// Checks the flags.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let timing = Timing::of(cluster);
    timing
        .and_then(too_short)
        .into_iter()
        .chain(timing.and_then(|timing| different(cluster, timing)))
        .collect()
}

fn too_short(timing: Timing) -> Option<Finding> {
    let fact =
        format!("{}: that is much for --election-timeout={}", timing.measured(), timing.flags.election_ms);
    let mut advice = format!(
        "From half an election timeout on, the cluster may lose its leader again and again. Restart the members one at a \
         time with {}.",
        timing.fitting()
    );
    if timing.sync.is_some_and(|sync| sync > timing.round_trip) {
        advice.push_str(
            " If only one disk is so slow, fix that disk instead: the loss of a host costs an election timeout.",
        );
    }
    (timing.fitting() != timing.flags).then(|| Finding::warning("timing", fact, &advice).see(SITES))
}

fn different(cluster: &Cluster, timing: Timing) -> Option<Finding> {
    let mut members: BTreeMap<Flags, Vec<String>> = BTreeMap::new();
    for member in &cluster.members {
        if let Some(flags) = member.flags() {
            members.entry(flags).or_default().push(member.label());
        }
    }
    // A follower may wait longer than the others on purpose. It must not give up between two heartbeats.
    let heartbeat_ms = members.keys().map(|flags| flags.heartbeat_ms).max()?;
    if 2 * heartbeat_ms <= timing.flags.election_ms {
        return None;
    }
    let of: Vec<String> =
        members.iter().map(|(flags, members)| format!("{} {flags}", list(members))).collect();
    let fact = format!(
        "The heartbeats of one member are too rare for the election timeout of another: {}",
        of.join("; ")
    );
    Some(Finding::warning("timing", fact, "Give all members the same values.").see(SITES))
}
