//! Estimates how long a thread waits for a core, from the time that committed entries need to reach the apply thread.

use std::time::Duration;

use parking_lot::Mutex;

/// Even a free core may need this long to leave its sleep state. So this time is subtracted from each sample.
const WAKE_UP: Duration = Duration::from_micros(100);
/// The upper limit of a sample. Without it, a single long stall would keep the average high for many samples.
const SAMPLE_MAX: Duration = Duration::from_millis(5);
/// The average covers about this many samples. Most of them are zero, also on a busy host.
const SAMPLES: u32 = 64;

/// A moving average.
#[derive(Debug, Default)]
pub struct CoreWait(Mutex<Duration>);

impl CoreWait {
    /// The apply thread got its work this long after it was queued.
    pub fn add(&self, delay: Duration) {
        let mut usual = self.0.lock();
        *usual = ((SAMPLES - 1) * *usual + delay.saturating_sub(WAKE_UP).min(SAMPLE_MAX)) / SAMPLES;
    }

    pub fn usual(&self) -> Duration {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wake_up_does_not_count_and_a_stall_counts_little() {
        let wait = CoreWait::default();
        let after = |samples, micros| {
            (0..samples).for_each(|_| wait.add(Duration::from_micros(micros)));
            wait.usual().as_micros()
        };
        assert_eq!(after(1000, 100), 0);
        assert_eq!(after(1, 60_000_000), 78);
        assert_eq!(after(1000, 400), 299);
        assert_eq!(after(400, 50), 0);
    }
}
