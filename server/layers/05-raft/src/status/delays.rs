//! The long writes of the log and the long applies of the last time. They explain slow requests.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Shorter delays explain nothing.
const LONG: Duration = Duration::from_millis(10);
/// So many delays are remembered. A request that began earlier gets the longest of these.
const KEPT: usize = 256;

/// The delays of one kind of work.
#[derive(Debug, Default)]
pub struct Delays {
    /// When each delay ended, and how long it was, the oldest first.
    ended: Mutex<VecDeque<(Instant, Duration)>>,
}

impl Delays {
    /// Records work that has just ended.
    pub fn add(&self, took: Duration) {
        if took < LONG {
            return;
        }
        let mut ended = self.ended.lock();
        if ended.len() == KEPT {
            ended.pop_front();
        }
        ended.push_back((Instant::now(), took));
    }

    /// The longest delay that ended after `since`. Zero: none was longer than 10 milliseconds.
    pub fn longest_since(&self, since: Instant) -> Duration {
        let ended = self.ended.lock();
        ended
            .iter()
            .rev()
            .take_while(|(end, _)| *end >= since)
            .map(|(_, took)| *took)
            .max()
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_delays_since_the_request_began_count() {
        let delays = Delays::default();
        let ms = Duration::from_millis;
        delays.add(ms(500));
        std::thread::sleep(ms(1));
        let began = Instant::now();
        assert_eq!(delays.longest_since(began), Duration::ZERO);
        for took in [9, 30, 20] {
            delays.add(ms(took));
        }
        assert_eq!(delays.longest_since(began), ms(30));
        (0..KEPT).for_each(|_| delays.add(ms(11)));
        assert_eq!(delays.longest_since(began), ms(11));
    }
}
