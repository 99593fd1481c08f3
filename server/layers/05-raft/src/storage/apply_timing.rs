//! Measures how long commands take to apply, by kind of command.

use std::time::Duration;

use observe::metrics::METRICS;
use prometheus::Histogram;
use state::{Reply, Response};

/// The histograms, looked up once.
pub(crate) struct Timing {
    /// Groups that take longer are logged as slow. Zero: none is.
    slow: Duration,
    put: Histogram,
    delete_range: Histogram,
    txn: Histogram,
    compaction: Histogram,
    lease_grant: Histogram,
    lease_revoke: Histogram,
    alarm: Histogram,
}

impl Timing {
    pub fn new(slow: Duration) -> Self {
        let of = |op| METRICS.server.apply_seconds.with_label_values(&["v3", op, "true"]);
        Self {
            slow,
            put: of("Put"),
            delete_range: of("DeleteRange"),
            txn: of("Txn"),
            compaction: of("Compaction"),
            lease_grant: of("LeaseGrant"),
            lease_revoke: of("LeaseRevoke"),
            alarm: of("Alarm"),
        }
    }

    /// Records a group: each of its commands counts with the time of the whole group. Refused commands are not counted,
    /// because a refusal does not say which kind of command it is for.
    pub fn record(&self, replies: &[Reply], took: Duration) {
        let seconds = took.as_secs_f64();
        for reply in replies {
            let histogram = match &reply.result {
                Ok(Response::Put(_)) => &self.put,
                Ok(Response::DeleteRange(_)) => &self.delete_range,
                Ok(Response::Txn(_)) => &self.txn,
                Ok(Response::Compaction) => &self.compaction,
                Ok(Response::LeaseGrant(_)) => &self.lease_grant,
                Ok(Response::LeaseRevoke) => &self.lease_revoke,
                Ok(Response::Alarm(_)) => &self.alarm,
                Ok(Response::Login { .. } | Response::Done) | Err(_) => continue,
            };
            histogram.observe(seconds);
        }
        METRICS.storage.backend_commit_seconds.observe(seconds);
        if took > self.slow && !self.slow.is_zero() {
            METRICS.server.slow_applies.inc();
            tracing::warn!(
                ?took,
                "expected-duration" = ?self.slow,
                commands = replies.len(),
                "apply request took too long"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_counted_by_kind_and_slow_groups_separately() {
        let timing = Timing::new(Duration::from_millis(100));
        let reply = |result| Reply { revision: 1, result };
        let replies =
            [reply(Ok(Response::Done)), reply(Ok(Response::Compaction)), reply(Err(state::Refusal::NoSpace))];
        let slow = METRICS.server.slow_applies.get();
        let compactions = timing.compaction.get_sample_count();
        timing.record(&replies, Duration::from_millis(99));
        assert_eq!(METRICS.server.slow_applies.get(), slow);
        timing.record(&replies, Duration::from_millis(101));
        // Other tests in this process apply commands too.
        assert!(METRICS.server.slow_applies.get() > slow);
        assert!(timing.compaction.get_sample_count() >= compactions + 2);
    }
}
