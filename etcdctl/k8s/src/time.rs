//! Formats times.

use chrono::{DateTime, Datelike};

/// The calendar repeats after 400 years, which have this many seconds.
const CYCLE_SECONDS: i64 = 146_097 * 86_400;

/// Formats seconds since 1970 as UTC in RFC 3339 format, with microseconds if they are given.
pub fn rfc3339(seconds: i64, micros: Option<i64>) -> String {
    // A stored time may be any number, and `chrono` ends at the year 262,142. So it gets the same day of the first cycle.
    let time = DateTime::from_timestamp(seconds.rem_euclid(CYCLE_SECONDS), 0).expect("before the year 2370");
    let year = i64::from(time.year()) + 400 * seconds.div_euclid(CYCLE_SECONDS);
    let fraction = micros.map(|micros| format!(".{:06}", micros.rem_euclid(1_000_000))).unwrap_or_default();
    format!("{year:04}-{}{fraction}Z", time.format("%m-%dT%H:%M:%S"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_like_in_go() {
        assert_eq!(rfc3339(0, None), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(-1, None), "1969-12-31T23:59:59Z");
        assert_eq!(rfc3339(1_709_251_199, Some(123_456)), "2024-02-29T23:59:59.123456Z");
        assert_eq!(rfc3339(253_402_300_800, None), "10000-01-01T00:00:00Z");
        assert!(rfc3339(i64::MIN, None).starts_with("-292277022657-"));
    }
}
