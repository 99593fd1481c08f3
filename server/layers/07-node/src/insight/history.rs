//! Records the load and the latencies of this member every five seconds, for ten minutes.
//!
//! The intervals of all members end at the same times, so that their log positions can be compared.

use std::collections::VecDeque;

pub use diagnosis::INTERVAL_SECONDS;
use diagnosis::histogram::quantile;
use observe::metrics::METRICS;
use parking_lot::Mutex;
use prometheus::Histogram;
use prometheus::core::Metric;
use proto::insight::{Interval, Latency};
use raft::Status;

/// The number of recorded intervals.
const INTERVALS_MAX: usize = 120;

/// The last intervals.
#[derive(Default)]
pub struct History(Mutex<Records>);

#[derive(Default)]
struct Records {
    /// The histograms at the end of the last interval.
    before: Totals,
    intervals: VecDeque<Interval>,
}

/// Histograms of all operations since the process began.
#[derive(Default)]
struct Totals {
    writes: Latency,
    reads: Latency,
    log_syncs: Latency,
    state_commits: Latency,
}

impl History {
    /// Adds the interval that ends now. `status`: this member's log position and leader.
    pub fn record(&self, end_unix_seconds: u64, status: &Status) {
        let now = Totals::read();
        let mut records = self.0.lock();
        let before = &records.before;
        let (writes, write_seconds) = between(&before.writes, &now.writes);
        let (reads, read_seconds) = between(&before.reads, &now.reads);
        let interval = Interval {
            end_unix_seconds,
            writes,
            reads,
            write_seconds,
            read_seconds,
            log_sync_seconds: between(&before.log_syncs, &now.log_syncs).1,
            state_commit_seconds: between(&before.state_commits, &now.state_commits).1,
            applied: status.applied.get(),
            leader: status.leader,
            leader_changes: METRICS.server.leader_changes.get(),
        };
        records.before = now;
        if records.intervals.len() == INTERVALS_MAX {
            records.intervals.pop_front();
        }
        records.intervals.push_back(interval);
    }

    /// The recorded intervals, the oldest first.
    pub fn intervals(&self) -> Vec<Interval> {
        self.0.lock().intervals.iter().copied().collect()
    }
}

impl Totals {
    fn read() -> Self {
        let requests = |kinds: &[&str]| {
            let mut all = Latency::default();
            for kind in kinds {
                let one = latency("", &METRICS.server.request_seconds.with_label_values(&[kind, "true"]));
                all.counts.resize(one.counts.len(), 0);
                all.counts.iter_mut().zip(&one.counts).for_each(|(all, one)| *all += one);
                all.bounds = one.bounds;
            }
            all
        };
        Self {
            writes: requests(&["Put", "DeleteRange", "Txn", "LeaseGrant", "LeaseRevoke"]),
            reads: requests(&["Range", "ReadonlyTxn"]),
            log_syncs: latency("", &METRICS.storage.wal_fsync_seconds),
            state_commits: latency("", &METRICS.storage.backend_commit_seconds),
        }
    }
}

/// The number of operations between two samples of a histogram, and the 99th percentile of their latencies in seconds.
fn between(before: &Latency, now: &Latency) -> (u64, f64) {
    let before = before.counts.iter().copied().chain(std::iter::repeat(0));
    let counts: Vec<u64> =
        now.counts.iter().zip(before).map(|(now, before)| now.saturating_sub(before)).collect();
    (counts.iter().sum(), quantile(&now.bounds, &counts, 0.99).unwrap_or(0.0))
}

/// A histogram as it is now. `what`: the name of the operation.
pub fn latency(what: &str, histogram: &Histogram) -> Latency {
    let metric = histogram.metric();
    let histogram = metric.get_histogram();
    let mut counts = Vec::with_capacity(histogram.get_bucket().len() + 1);
    let mut below = 0;
    for bucket in histogram.get_bucket() {
        counts.push(bucket.cumulative_count().saturating_sub(below));
        below = bucket.cumulative_count();
    }
    counts.push(histogram.get_sample_count().saturating_sub(below));
    Latency {
        what: what.to_owned(),
        bounds: histogram.get_bucket().iter().map(prometheus::proto::Bucket::upper_bound).collect(),
        counts,
        seconds_sum: histogram.get_sample_sum(),
    }
}

#[cfg(test)]
mod tests {
    use numbering::LogIndex;

    use super::*;

    #[test]
    fn an_interval_has_only_its_own_operations() {
        let histogram =
            |counts: &[u64]| Latency { bounds: vec![1.0, 2.0], counts: counts.into(), ..Default::default() };
        assert_eq!(between(&Latency::default(), &histogram(&[0, 0, 0])), (0, 0.0));
        assert_eq!(between(&Latency::default(), &histogram(&[100, 0, 0])), (100, 0.99));
        assert_eq!(between(&histogram(&[100, 0, 0]), &histogram(&[100, 100, 0])), (100, 1.99));
    }

    #[test]
    fn old_intervals_are_dropped() {
        let history = History::default();
        for end in 0..=INTERVALS_MAX as u64 {
            history.record(end, &Status { applied: LogIndex::new(end), ..Status::default() });
        }
        let intervals = history.intervals();
        assert_eq!((intervals.len(), intervals[0].applied), (INTERVALS_MAX, 1));
    }
}
