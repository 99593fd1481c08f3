//! Decides when the leader appends the waiting proposals (`docs/internals/decisions/0022-cpu-of-a-put.md`).
//!
//! Each group costs a sync on each member, and three messages for each follower. In a small group, that is most of the cost of
//! a write. So the leader pauses between groups, in proportion to the time that its threads wait for a core. With free cores
//! there is no pause, however slow the disks and links are.
//!
//! Clients that wait for their responses cannot fill a pause. So it ends when most of the recent writers are in the group.

use std::time::Duration;

use tokio::time::Instant;

/// The pause is a thread's usual wait for a core, times this factor for each recent writer …
const PAUSE_FACTOR: u32 = 12;
/// … up to this many. A slow link has many writes under way, although the load is low.
const WRITERS_MAX: usize = 8;
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// A timer fires about this much too late.
const TIMER_STEP: Duration = Duration::from_millis(1);
/// So many groups count as recent.
const RECENT: usize = 32;
/// If so many groups in a row have the same number of writers, the others have gone. Independent writes vary in number.
const STEADY: usize = 3;

/// A group leaves when it has this size, or at this time.
pub(super) struct Due {
    pub size: usize,
    pub time: Instant,
}

pub(super) struct Grouping {
    /// `--group-commit-interval`. Zero: the load decides.
    interval: Duration,
    /// When the last group left.
    last: Instant,
    /// For each recent group: the writes that were not committed when it had left.
    writers: [usize; RECENT],
}

impl Grouping {
    pub fn new(interval: Duration, now: Instant) -> Self {
        Self { interval, last: now, writers: [0; RECENT] }
    }

    /// When the next group leaves, if a thread usually waits this long for a core.
    pub fn due(&self, core_wait: Duration) -> Due {
        if !self.interval.is_zero() {
            return Due { size: usize::MAX, time: self.last + self.interval };
        }
        let writers = self.writers.into_iter().max().unwrap_or(0);
        let pause = (PAUSE_FACTOR * writers.min(WRITERS_MAX) as u32 * core_wait).min(PAUSE_MAX);
        // Never all of them: such groups would keep the count up, and a quick client would always wait for a rare one.
        let size = writers.saturating_sub((writers / 4).max(1));
        Due { size, time: self.last + pause.saturating_sub(TIMER_STEP) }
    }

    /// A group leaves. With its own, `writers` writes are then not committed.
    pub fn leaves(&mut self, writers: usize, now: Instant) {
        self.last = now;
        self.writers.rotate_right(1);
        self.writers[0] = writers;
        if self.writers[..STEADY] == [writers; STEADY] {
            self.writers.fill(writers);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: Duration = Duration::from_millis(5);

    /// The size and the pause of the next group, after groups with these numbers of writers.
    fn due(interval: Duration, writers: &[usize], core_wait: Duration) -> (usize, Duration) {
        let now = Instant::now();
        let mut grouping = Grouping::new(interval, now);
        writers.iter().for_each(|writers| grouping.leaves(*writers, now));
        let Due { size, time } = grouping.due(core_wait);
        (size, time - now)
    }

    /// On a slow link, many writes are under way.
    #[test]
    fn only_busy_cores_cause_a_pause() {
        let pause = |micros| due(Duration::ZERO, &[1000], Duration::from_micros(micros)).1.as_millis();
        assert_eq!([0, 10, 100, 5000].map(pause), [0, 0, 8, 9]);
    }

    #[test]
    fn a_group_waits_for_fewer_writers_than_there_are() {
        let size = |clients| due(Duration::ZERO, &[1, clients, 1], BUSY).0;
        assert_eq!([1, 2, 4, 16, 100].map(size), [0, 1, 3, 12, 75]);
    }

    /// Regression: after a burst, each of the next 32 writes of a single client waited for a whole pause.
    #[test]
    fn steady_clients_do_not_wait_for_the_writers_of_a_burst() {
        let size = |writers: &[usize]| due(Duration::ZERO, writers, BUSY).0;
        assert_eq!(size(&[8, 1, 1, 1]), 0);
        assert_eq!(size(&[1000, 4, 4, 4]), 3);
        assert_eq!(size(&[8, 3, 5, 4]), 6, "independent writes");
        assert_eq!(size(&[vec![1000], [3, 4].repeat(RECENT / 2)].concat()), 3);
    }

    #[test]
    fn the_flag_sets_a_fixed_pause() {
        let interval = Duration::from_millis(20);
        assert_eq!(due(interval, &[1], Duration::ZERO), (usize::MAX, interval));
    }
}
