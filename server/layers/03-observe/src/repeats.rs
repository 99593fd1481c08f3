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

/// Removes the current time from an error message, and the number from an age such as `14 s ago`. Otherwise the same error
/// would be a new line every second.
pub fn without_current_time(reason: &str) -> String {
    let reason = reason.split(" current time ").next().unwrap_or_default();
    let mut words: Vec<&str> = reason.split(' ').collect();
    for at in 2..words.len() {
        if words[at].starts_with("ago") {
            words[at - 2] = "";
        }
    }
    words.join(" ")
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

    /// Regression: a restored member logged the age of a peer's history, and so a new line every second.
    #[test]
    fn an_age_makes_no_new_line() {
        let line = |peer, age| without_current_time(&format!("{peer} began {age} s ago, and c {age} s ago"));
        assert_eq!(line("a", 14), line("a", 15));
        assert_ne!(line("a", 14), line("b", 14));
    }
}
