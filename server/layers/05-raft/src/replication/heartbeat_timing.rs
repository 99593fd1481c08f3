//! Checks whether a leader sends its heartbeats in time.

use std::time::{Duration, Instant};

use observe::metrics::METRICS;
use observe::repeats::Repeats;

/// An overloaded leader is late repeatedly. Each late heartbeat is counted, but for each follower at most one is logged
/// in this time.
static LOGGED: Repeats = Repeats::every(Duration::from_secs(10));

/// The heartbeats of one leader to one follower.
#[derive(Default)]
pub(crate) struct HeartbeatTiming {
    last: Option<Instant>,
}

impl HeartbeatTiming {
    /// Records that a heartbeat is sent now. If it is late by more than one interval, it is counted and logged:
    /// followers may have started an election.
    pub fn record(&mut self, now: Instant, interval: Duration, to: u64) {
        let expected = 2 * interval;
        let gap = self.last.replace(now).map(|last| now.duration_since(last));
        if let Some(late) = gap.and_then(|gap| gap.checked_sub(expected))
            && !late.is_zero()
        {
            METRICS.server.heartbeat_send_failures.inc();
            let to = format!("{to:x}");
            if LOGGED.allow(&to) {
                tracing::warn!(
                    to,
                    "heartbeat-interval" = ?interval,
                    "expected-duration" = ?expected,
                    "exceeded-duration" = ?late,
                    "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_that_come_late_are_counted() {
        let interval = Duration::from_millis(100);
        let began = Instant::now();
        let mut timing = HeartbeatTiming::default();
        let mut beat = |at_ms: u64| {
            let before = METRICS.server.heartbeat_send_failures.get();
            timing.record(began + Duration::from_millis(at_ms), interval, 7);
            METRICS.server.heartbeat_send_failures.get() > before
        };
        assert!(!beat(0));
        assert!(!beat(120));
        assert!(!beat(320));
        assert!(beat(521));
    }
}
