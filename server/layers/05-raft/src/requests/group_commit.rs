//! Decides when the leader appends the waiting proposals (`docs/internals/decisions/0022-cpu-of-a-put.md`).
//!
//! Each group costs a sync on each member, and three messages for each follower. In a small group, that is most of the cost of
//! a write. So the leader pauses between groups, in proportion to the time that its threads wait for a core. With free cores
//! there is no pause, however slow the disks and links are.
//!
//! A client that waits for its response sends no further write. So once most clients have a write in the group, a longer
//! pause would only delay them. The pause therefore ends early when the group has about three quarters of the recent
//! writers. The number of writers is estimated as the number of uncommitted writes.

use std::time::Duration;

use tokio::time::Instant;

/// The pause is a thread's usual wait for a core, times this factor for each recent writer …
const PAUSE_FACTOR: u32 = 12;
/// … but at most this many writers count. On a slow link, many writes are uncommitted even at a low load.
const WRITERS_MAX: usize = 8;
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// A timer fires about this much too late.
const TIMER_STEP: Duration = Duration::from_millis(1);
/// So many groups count as recent.
const RECENT: usize = 32;
/// If this many groups in a row see the same number of writers, the older counts are forgotten. A constant count suggests
/// a fixed set of clients that each wait for their response, so the other writers of an earlier burst have gone. With
/// independent writes, the count would vary.
const STEADY: usize = 3;

/// The leader appends the next group as soon as `size` proposals wait, and at `time` at the latest.
pub(super) struct Due {
    pub size: usize,
    pub time: Instant,
}

pub(super) struct GroupCommit {
    /// `--group-commit-interval`. Zero: the load decides.
    interval: Duration,
    /// When the leader took the last group from the queue.
    last: Instant,
    /// The `writers` argument of `record` for each recent group, newest first.
    writers: [usize; RECENT],
}

impl GroupCommit {
    pub fn new(interval: Duration, now: Instant) -> Self {
        Self { interval, last: now, writers: [0; RECENT] }
    }

    /// Decides when the leader appends the next group. `core_wait` is the time that a thread usually waits for a core.
    pub fn due(&self, core_wait: Duration) -> Due {
        if !self.interval.is_zero() {
            return Due { size: usize::MAX, time: self.last + self.interval };
        }
        let writers = self.writers.into_iter().max().unwrap_or(0);
        let pause = (PAUSE_FACTOR * writers.min(WRITERS_MAX) as u32 * core_wait).min(PAUSE_MAX);
        // Wait for a quarter fewer writers than were seen, and at least one fewer. Suppose that one client writes all the
        // time, and another one rarely. If a group waited for both, each group that got both would record two writers
        // again. The count would stay at two, and the frequent client would always wait for the rare one.
        let size = writers.saturating_sub((writers / 4).max(1));
        Due { size, time: self.last + pause.saturating_sub(TIMER_STEP) }
    }

    /// Records that the leader has taken a group from the queue, to append it. `writers` is the number of uncommitted
    /// writes at that time: the proposals of this group, plus the earlier log entries that are not committed yet.
    pub fn record(&mut self, writers: usize, now: Instant) {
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
        let mut group_commit = GroupCommit::new(interval, now);
        writers.iter().for_each(|writers| group_commit.record(*writers, now));
        let Due { size, time } = group_commit.due(core_wait);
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
