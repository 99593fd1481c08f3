//! Reads the metrics of a server that has no `quorate.Insight`.

use std::time::UNIX_EPOCH;

use diagnosis::{Clock, Disk, Fact, LeaderChanges, Member};

use crate::client::http_response;
use crate::globals::Settings;

/// Adds the facts from the metrics of a member. They cover the time since its process began.
///
/// # Errors
/// If the endpoint has no metrics. They may be on another port.
pub async fn add(settings: &Settings, member: &mut Member, now: fn() -> f64) -> Result<(), String> {
    let asked = now();
    let response = http_response(settings, &member.endpoint, "/metrics").await?;
    let answered = now();
    if !response.status().is_success() {
        return Err(format!("/metrics answers {}", response.status()));
    }
    let date = response.headers().get(http::header::DATE).and_then(|date| unix_seconds(date.to_str().ok()?));
    // The header has whole seconds, rounded down.
    if let Some(date) = date {
        let clock =
            Clock { ahead: date + 0.5 - (asked + answered) / 2.0, error: 0.5 + (answered - asked) / 2.0 };
        member.clock = Fact::known(clock, answered);
    }
    let text = String::from_utf8_lossy(response.body()).into_owned();
    add_from(&text, member, date.unwrap_or(answered));
    Ok(())
}

fn add_from(text: &str, member: &mut Member, now: f64) {
    let Some(began) = value(text, "process_start_time_seconds") else { return };
    let running = (now - began).max(1.0);
    let log = histogram(text, "etcd_disk_wal_fsync_duration_seconds");
    let state = histogram(text, "etcd_disk_backend_commit_duration_seconds");
    member.disk = Fact::known(Disk::from_histograms(&log, &state, running), now);
    if let Some(seen) = value(text, "etcd_server_leader_changes_seen_total") {
        // The first leader is no change.
        member.leader_changes =
            Fact::known(LeaderChanges { times: (seen - 1.0).max(0.0) as u64, seconds: running }, now);
    }
    let snapshots = value(text, "etcd_disk_backend_snapshot_duration_seconds_count");
    if snapshots == Some(0.0) {
        member.seconds_without_snapshot = Fact::known(running, now);
    }
}

/// The value of a metric without labels.
fn value(text: &str, name: &str) -> Option<f64> {
    let mut values = text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    values.next()?.trim().parse().ok()
}

/// The bounds and the counts of a histogram. The last count is for values above all bounds.
fn histogram(text: &str, name: &str) -> (Vec<f64>, Vec<u64>) {
    let mut bounds = Vec::new();
    let mut counts = Vec::new();
    let mut below = 0;
    for line in text.lines() {
        let bucket = line.strip_prefix(name).and_then(|rest| rest.strip_prefix("_bucket{le=\""));
        let Some((bound, count)) = bucket.and_then(|rest| rest.split_once("\"} ")) else { continue };
        let (Ok(bound), Ok(count)) = (bound.parse::<f64>(), count.trim().parse::<f64>()) else { continue };
        let count = count as u64;
        counts.push(count.saturating_sub(below));
        below = count;
        if bound.is_finite() {
            bounds.push(bound);
        }
    }
    (bounds, counts)
}

/// The time in a `Date` header, in seconds since 1970.
fn unix_seconds(date: &str) -> Option<f64> {
    let date = httpdate::parse_http_date(date).ok()?;
    Some(date.duration_since(UNIX_EPOCH).ok()?.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_from_etcds_metrics() {
        let text = "\
# TYPE etcd_disk_wal_fsync_duration_seconds histogram
etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"} 0
etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.002\"} 100
etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 100
etcd_disk_wal_fsync_duration_seconds_sum 0.15
etcd_disk_wal_fsync_duration_seconds_count 100
etcd_disk_backend_snapshot_duration_seconds_count 0
etcd_server_leader_changes_seen_total 3
process_start_time_seconds 1.5e+09
";
        let mut member = Member::default();
        add_from(text, &mut member, 1_500_000_060.0);
        let disk = Disk { log_sync: Some(0.00199), state_commit: None, hangs: false, seconds: 60.0 };
        assert_eq!(member.disk.value(), Some(&disk));
        assert_eq!(member.leader_changes.value(), Some(&LeaderChanges { times: 2, seconds: 60.0 }));
        assert_eq!(member.seconds_without_snapshot.value(), Some(&60.0));
    }
}
