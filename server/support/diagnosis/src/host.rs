//! The hosts of the members: clocks and disks.

use crate::text::{size, time};
use crate::{Cluster, Disk, Finding, Member};

/// Clocks may differ by this many seconds. etcd warns above the same limit.
const CLOCK_DIFFERENCE_MAX: f64 = 1.0;
/// From these latencies in seconds on, a disk is slow. etcd recommends less than 0.01 for the log.
const LOG_SYNC_SLOW: f64 = 0.1;
const STATE_COMMIT_SLOW: f64 = 0.25;
/// The latencies of a shorter time say little about a disk.
pub const MEASURED_SECONDS_MIN: f64 = 60.0;
/// With less free space than both limits, a disk is nearly full.
const FREE_PERCENT_MIN: u64 = 10;
const FREE_BYTES_MIN: u64 = 5 << 30;

const NO_SPACE: &str = "server/docs/runbooks.md#a-disk-is-full";
/// The runbook for a member without a copy of its data in etcd's format, below [`GUIDES`](crate::GUIDES).
pub const NO_DATABASE_FILE: &str = "server/docs/runbooks.md#the-database-file-has-no-data";

/// Checks the hosts.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut findings: Vec<Finding> = cluster.members.iter().filter_map(disk).collect();
    findings.extend(cluster.members.iter().filter_map(space));
    findings.extend(cluster.members.iter().filter_map(database_file));
    findings.extend(clocks(cluster));
    findings
}

fn disk(member: &Member) -> Option<Finding> {
    let label = member.label();
    let Disk { log_sync, state_commit, hangs, seconds } = *member.disk.value()?;
    let run = ["journalctl -k -n 50 --no-pager"];
    if hangs {
        let fact = format!("The disk of {label} hangs: a write to the log has taken more than 2 s so far");
        let advice = "Look for errors of the disk in the kernel's log. If it is broken, replace the member.";
        return Some(Finding::fault("disk", fact, advice).of(member).run(run));
    }
    let slow = |measured: Option<f64>, limit: f64| {
        measured.filter(|measured| *measured >= limit && seconds >= MEASURED_SECONDS_MIN)
    };
    let (what, measured) = match (slow(log_sync, LOG_SYNC_SLOW), slow(state_commit, STATE_COMMIT_SLOW)) {
        (Some(log_sync), _) => ("sync of its log", log_sync),
        (None, Some(commit)) => ("commit to its database", commit),
        (None, None) => return None,
    };
    let fact = format!(
        "The disk of {label} is slow: a {what} takes up to {} (last {})",
        time(measured),
        time(seconds)
    );
    let advice = "Each write waits for the disks of a majority. Find out what else uses this disk, or use a \
                  faster one.";
    Some(Finding::warning("disk", fact, advice).of(member).run(run))
}

fn space(member: &Member) -> Option<Finding> {
    let space = member.space()?;
    let label = member.label();
    let [free, total] = [space.free, space.total].map(|bytes| size(i64::try_from(bytes).unwrap_or(i64::MAX)));
    let advice = "Enlarge the disk, or move other files off it. Leave the files of the member as they are.";
    let finding = if space.refuses_writes {
        let fact = format!("{label} refuses writes, because its disk is full: {free} are free");
        Finding::fault("disk-space", fact, advice)
    } else if space.free < FREE_BYTES_MIN && space.free < space.total / 100 * FREE_PERCENT_MIN {
        let fact = format!("The disk of {label} is nearly full: {free} of {total} are free");
        Finding::warning("disk-space", fact, advice)
    } else {
        return None;
    };
    Some(finding.of(member).run(["df -h"]).see(NO_SPACE))
}

fn database_file(member: &Member) -> Option<Finding> {
    let obstacle = Some(&member.health.value()?.database_file_obstacle).filter(|text| !text.is_empty())?;
    let fact = format!("On {}, {obstacle}", member.label());
    let advice = "Clients are not affected. Scripts that copy that file fail, and so does `kubeadm upgrade`.";
    Some(Finding::warning("database-file", fact, advice).of(member).see(NO_DATABASE_FILE))
}

/// Compares the clocks that differ most.
fn clocks(cluster: &Cluster) -> Option<Finding> {
    let mut clocks: Vec<_> =
        cluster.members.iter().filter_map(|member| Some((*member.clock.value()?, member))).collect();
    clocks.sort_by(|(a, _), (b, _)| a.ahead.total_cmp(&b.ahead));
    let (slow, behind) = *clocks.first()?;
    let (fast, ahead) = *clocks.last()?;
    let difference = fast.ahead - slow.ahead;
    if difference - fast.error - slow.error <= CLOCK_DIFFERENCE_MAX {
        return None;
    }
    let fact = format!(
        "The clock of {} is {} ahead of the clock of {}",
        ahead.label(),
        time(difference),
        behind.label()
    );
    let advice = "Check the time service of both hosts. Wrong clocks break signed tokens and certificates, and \
                  mislead in logs.";
    // With three clocks or more, the wrong one differs more from the middle one.
    let middle = clocks[clocks.len() / 2].0.ahead;
    let wrong = if fast.ahead - middle > middle - slow.ahead { ahead } else { behind };
    let finding = Finding::warning("clock", fact, advice).run(["timedatectl"]);
    Some(if clocks.len() > 2 { finding.of(wrong) } else { finding })
}
