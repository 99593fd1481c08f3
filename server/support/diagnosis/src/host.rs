//! The hosts of the members: clocks, disks, certificates.

use gotext::shell_word;

use crate::text::{size, time};
use crate::{Certificate, Cluster, Disk, Finding, Member, Severity};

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

const DAY: i64 = 86_400;
/// A certificate ends soon if it ends within this time, or within a fifth of its whole validity if that is shorter.
const CERTIFICATE_ENDS_SOON: i64 = 30 * DAY;
/// A certificate that ends within this time, or within a fiftieth of its whole validity, is a fault.
const CERTIFICATE_ENDS_NOW: i64 = 2 * DAY;

const NO_SPACE: &str = "server/docs/runbooks.md#a-disk-is-full";
/// The runbook for a member without a copy of its data in etcd's format, below [`GUIDES`](crate::GUIDES).
pub const NO_DATABASE_FILE: &str = "server/docs/runbooks.md#the-database-file-has-no-data";
const CERTIFICATES: &str = "server/docs/security.md#renew-the-certificates";

/// Checks the hosts.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut findings: Vec<Finding> = cluster.members.iter().filter_map(disk).collect();
    findings.extend(cluster.members.iter().filter_map(space));
    findings.extend(cluster.members.iter().filter_map(database_file));
    findings.extend(clocks(cluster));
    let certificates = cluster.members.iter().flat_map(|member| {
        member
            .certificates
            .iter()
            .filter_map(|certificate| ends(Some(member), certificate, cluster.unix_seconds))
    });
    findings.extend(certificates);
    let own = cluster.certificates.iter().filter(|certificate| certificate.end >= cluster.unix_seconds);
    findings.extend(own.filter_map(|certificate| ends(None, certificate, cluster.unix_seconds)));
    findings
}

/// Reports the observer's certificate if it has ended. That explains why members do not answer, so it comes first.
pub fn ended_own_certificate(cluster: &Cluster) -> Vec<Finding> {
    let ended = cluster.certificates.iter().filter(|certificate| certificate.end < cluster.unix_seconds);
    ended.filter_map(|certificate| ends(None, certificate, cluster.unix_seconds)).collect()
}

fn disk(member: &Member) -> Option<Finding> {
    let label = member.label();
    let Disk { log_sync, state_commit, hangs, seconds } = member.disk?;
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
    let space = member.space?;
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
    let obstacle = Some(&member.database_file_obstacle).filter(|text| !text.is_empty())?;
    let fact = format!("On {}, {obstacle}", member.label());
    let advice = "Clients are not affected. Scripts that copy that file fail, and so does `kubeadm upgrade`.";
    Some(Finding::warning("database-file", fact, advice).of(member).see(NO_DATABASE_FILE))
}

/// Compares the clocks that differ most.
fn clocks(cluster: &Cluster) -> Option<Finding> {
    let mut clocks: Vec<_> =
        cluster.members.iter().filter_map(|member| Some((member.clock?, member))).collect();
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

/// A certificate that ends soon, or has ended. `member`: the member that uses it; `None`: the observer.
fn ends(member: Option<&Member>, certificate: &Certificate, now: i64) -> Option<Finding> {
    let Certificate { used_for, file, begin, end } = certificate;
    let left = end - now;
    let validity = end.saturating_sub(*begin);
    if left > CERTIFICATE_ENDS_SOON.min(validity / 5) {
        return None;
    }
    let shown = if file.is_empty() { String::new() } else { format!(" ({file})") };
    let whose = match member {
        Some(member) => format!("The certificate of {} for the {used_for}", member.label()),
        None => "The certificate of this client".to_owned(),
    };
    let when = match left {
        ..0 => format!("ended {} ago", time(-left as f64)),
        _ => format!("ends in {}", time(left as f64)),
    };
    let advice = match member {
        Some(_) => "Copy new certificates to its host. The member reads them without a restart.",
        None => "Make a new certificate for this client.",
    };
    let ends_now = left <= CERTIFICATE_ENDS_NOW.min(validity / 50);
    let severity = if ends_now { Severity::Fault } else { Severity::Warning };
    let fact = format!("{whose}{shown} {when}");
    let mut finding = Finding::new(severity, "certificate", fact, advice).see(CERTIFICATES);
    if !file.is_empty() {
        finding.commands.push(format!("openssl x509 -noout -subject -dates -in {}", shell_word(file)));
    }
    Some(match member {
        Some(member) => finding.of(member),
        None => finding,
    })
}
