//! Reads and formats wall-clock time. Deadlines use monotonic time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat, Utc};

/// The time by the clock of this host, since 1970.
pub fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Formats a time as in log lines: RFC 3339, in UTC, with microseconds.
pub fn timestamp(moment: SystemTime) -> String {
    DateTime::<Utc>::from(moment.max(UNIX_EPOCH)).to_rfc3339_opts(SecondsFormat::Micros, true)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_timestamp_has_microseconds() {
        let moment = UNIX_EPOCH + Duration::from_micros(1_795_246_562_994_491);
        assert_eq!(timestamp(moment), "2026-11-21T07:36:02.994491Z");
    }
}
