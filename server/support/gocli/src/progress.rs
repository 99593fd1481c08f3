//! A progress bar for long operations: how much is done, how fast, and how long the rest takes.
//!
//! It appears only if stderr is a terminal and the operation takes longer than 300 ms. It disappears at the end of the
//! operation, also after an error.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// Operations that end earlier have no progress bar.
const SHOWN_AFTER: Duration = Duration::from_millis(300);

/// The layout: `checking 1.2 GB of 2.0 GB [=====> ] 310 MB/s, 3s left`.
const TEMPLATE: &str = "{msg} [{wide_bar}] {prefix}";

/// The progress of one operation.
#[derive(Debug)]
pub struct Progress {
    label: &'static str,
    /// The name of the counted things. `None`: bytes.
    things: Option<&'static str>,
    start: Instant,
    bar: Option<ProgressBar>,
}

impl Progress {
    /// Starts the clock. `label` is the text before the bar.
    pub fn new(label: &'static str) -> Self {
        Self { label, things: None, start: Instant::now(), bar: None }
    }

    /// The same for other things than bytes, such as `entries`.
    pub fn counting(label: &'static str, things: &'static str) -> Self {
        Self { things: Some(things), ..Self::new(label) }
    }

    /// Reports `done` of `total`. The bar disappears when all are done.
    pub fn set(&mut self, done: u64, total: u64) {
        if done >= total {
            self.start = Instant::now();
            self.bar = None;
            return;
        }
        if self.bar.is_none() && self.start.elapsed() < SHOWN_AFTER {
            return;
        }
        let bar = self.bar.get_or_insert_with(bar);
        let [first, all] = [done, total].map(|number| amount(number, self.things));
        bar.set_length(total);
        bar.set_message(format!("{}  {first} of {all}", self.label));
        bar.set_prefix(speed(done, total, self.start.elapsed(), self.things));
        bar.set_position(done);
    }
}

fn amount(number: u64, things: Option<&str>) -> String {
    things.map_or_else(|| gotext::size(number), |things| format!("{number} {things}"))
}

/// The average speed so far, and the remaining time at this speed.
fn speed(done: u64, total: u64, elapsed: Duration, things: Option<&str>) -> String {
    let rate = done as f64 / elapsed.as_secs_f64().max(f64::MIN_POSITIVE);
    let left = (total.saturating_sub(done) as f64 / rate.max(1.0)).ceil().min(f64::from(u32::MAX));
    format!("{}/s, {} left", amount(rate as u64, things), gotext::duration(Duration::from_secs(left as u64)))
}

fn bar() -> ProgressBar {
    let style = ProgressStyle::with_template(TEMPLATE).expect("the template above is well formed");
    ProgressBar::new(0).with_style(style.progress_chars("=> ")).with_finish(ProgressFinish::AndClear)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speed_and_remaining_time() {
        let second = Duration::from_secs(1);
        assert_eq!(speed(50_000_000, 200_000_000, second, None), "50 MB/s, 3s left");
        assert_eq!(speed(10_000_000, 1_000_000_000, second, None), "10 MB/s, 1m39s left");
        assert_eq!(speed(15, 60, second, Some("entries")), "15 entries/s, 3s left");
        assert_eq!(speed(0, 1_000, second, None), "0 B/s, 16m40s left");
        assert_eq!(speed(1_000, 1_000, Duration::ZERO, None).split(", ").nth(1), Some("0s left"));
    }

    #[test]
    fn the_bar_appears_late_and_disappears() {
        let mut progress = Progress::new("checking");
        progress.set(1, 10);
        assert!(progress.bar.is_none());
        progress.start -= SHOWN_AFTER;
        progress.set(9, 10);
        let bar = progress.bar.as_ref().unwrap();
        assert_eq!((bar.position(), bar.length()), (9, Some(10)));
        progress.set(10, 10);
        assert!(progress.bar.is_none());
    }
}
