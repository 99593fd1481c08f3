//! Limits how often the same line is logged.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The number of remembered lines. When it is reached, no new line is logged, so that callers from many addresses fill
/// neither the memory nor the log.
const LINES_MAX: usize = 1000;

/// The lines that were logged within the interval.
#[derive(Debug)]
pub struct Repeats {
    interval: Duration,
    logged: Mutex<BTreeMap<String, Instant>>,
}

impl Repeats {
    /// Allows the same line again after this time.
    pub const fn every(interval: Duration) -> Repeats {
        Repeats { interval, logged: Mutex::new(BTreeMap::new()) }
    }

    /// True if the line may be logged now. Then it is remembered.
    pub fn allow(&self, line: &str) -> bool {
        let mut logged = self.logged.lock();
        logged.retain(|_, at| at.elapsed() < self.interval);
        if logged.contains_key(line) || logged.len() >= LINES_MAX {
            return false;
        }
        logged.insert(line.to_owned(), Instant::now());
        true
    }
}

/// Removes the current time from an error message. Otherwise the same error would be a new line every second.
pub fn without_current_time(reason: &str) -> &str {
    reason.split(" current time ").next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_logged_once_and_lines_are_limited() {
        let repeats = Repeats::every(Duration::from_secs(3600));
        assert!(repeats.allow("a"));
        assert!(!repeats.allow("a"));
        assert!(repeats.allow("b"));
        assert_eq!((0..10_000).filter(|number| repeats.allow(&number.to_string())).count(), LINES_MAX - 2);
        let always = Repeats::every(Duration::ZERO);
        assert!(always.allow("a") && always.allow("a"));
    }
}
