//! Tells whether the cores have time for another test.

use std::fs;
use std::time::{Duration, Instant};

/// Long enough for 20 of the kernel's ticks on each core.
const WINDOW: Duration = Duration::from_millis(200);

/// The idle time of all cores since the last look.
#[derive(Debug)]
pub struct Cores {
    looked: Instant,
    ticks: Ticks,
}

impl Cores {
    pub fn new() -> Self {
        Self { looked: Instant::now(), ticks: Ticks::read() }
    }

    /// Returns true if the cores were idle for a third of the last window, at most once in each window.
    pub fn have_time(&mut self) -> bool {
        if self.looked.elapsed() < WINDOW {
            return false;
        }
        let before = std::mem::replace(self, Self::new()).ticks;
        3 * self.ticks.idle.saturating_sub(before.idle) > self.ticks.all.saturating_sub(before.all)
    }
}

#[derive(Debug)]
struct Ticks {
    idle: u64,
    all: u64,
}

impl Ticks {
    fn read() -> Self {
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        let columns: Vec<u64> = stat.split_whitespace().skip(1).map_while(|word| word.parse().ok()).collect();
        // The columns nice, idle and iowait: processes with a low priority make way for tests.
        Self { idle: [1, 3, 4].iter().filter_map(|&at| columns.get(at)).sum(), all: columns.iter().sum() }
    }
}
