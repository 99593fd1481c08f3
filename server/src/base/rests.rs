//! Makes the archive's reads of the whole state rest while they compete with writes (`docs/decisions/0025-preemption-points.md`).
//!
//! Such a read can take minutes. A low priority protects neither the disk nor a quota of CPU time. So the thread measures how
//! long it has waited for a core or for the disk, and sleeps several times as long. On a host with room it hardly waits.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::threads::{SLICE_CHECK, nanoseconds};

/// A rest is this many times as long as the waits before it.
const REST_PER_WAIT: u32 = 4;
/// A shorter rest is put off.
const REST_MIN: Duration = Duration::from_millis(2);
/// The longest rest, as after a disk that hung.
const REST_MAX: Duration = Duration::from_secs(1);
/// A write needs the cores for about this time after its sync.
const WRITE_TAIL: Duration = Duration::from_millis(10);

/// The end of the last write, in nanoseconds of the monotonic clock.
static WRITES_UNTIL: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static ACCOUNT: Cell<Account> = Cell::default();
}

/// The rests of one thread.
#[derive(Clone, Copy, Default)]
struct Account {
    /// Its CPU time at the last preemption point.
    cpu_time: Duration,
    owed: Duration,
    /// The sum of its rests.
    rested: Duration,
}

impl Account {
    /// Adds the work between two preemption points, and returns the rest that is due.
    fn add(&mut self, took: Duration, cpu_time: Duration, competes: bool) -> Duration {
        let waited = took.saturating_sub(cpu_time - std::mem::replace(&mut self.cpu_time, cpu_time));
        if competes {
            self.owed += waited * REST_PER_WAIT;
        }
        if self.owed < REST_MIN {
            return Duration::ZERO;
        }
        let rest = std::mem::take(&mut self.owed).min(REST_MAX);
        self.rested += rest;
        rest
    }
}

/// Notes that a write to the log begins or has ended.
pub fn set_writing(is_writing: bool) {
    let until = if is_writing { Duration::MAX } else { read(ClockId::Monotonic) + WRITE_TAIL };
    WRITES_UNTIL.store(nanoseconds(until), Ordering::Relaxed);
}

/// Makes the long reads of this thread rest.
pub fn begin() {
    state::preemption::check_every(SLICE_CHECK, |took| std::thread::sleep(due(took)));
}

/// Runs a read on a thread that was idle. Also returns the time that it took without its rests.
pub fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    state::preemption::resume();
    let awake = || read(ClockId::Monotonic).saturating_sub(ACCOUNT.get().rested);
    let (began, done) = (awake(), work());
    (done, awake().saturating_sub(began))
}

fn due(took: Duration) -> Duration {
    let (mut account, now) = (ACCOUNT.get(), read(ClockId::Monotonic));
    let competes = nanoseconds(now) < WRITES_UNTIL.load(Ordering::Relaxed);
    // If the time slice has ended, this call waits for a core.
    let cpu_time = read(ClockId::ThreadCPUTime);
    let rest = account.add(took + (read(ClockId::Monotonic) - now), cpu_time, competes);
    ACCOUNT.set(account);
    rest
}

fn read(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().expect("the clock is not negative")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_waits_beside_writes_cause_a_rest() {
        let (mut account, us) = (Account::default(), Duration::from_micros);
        let mut rest = |took, cpu_time, competes| account.add(us(took), us(cpu_time), competes).as_micros();
        assert_eq!(rest(9_000, 9_000, true), 0, "no wait");
        assert_eq!(rest(9_000, 10_000, false), 0, "no write");
        assert_eq!(rest(400, 10_100, true), 0, "too short");
        assert_eq!(rest(400, 10_200, true), 2_400);
        assert_eq!(rest(100, 10_400, true), 0);
        assert_eq!(rest(60_000_000, 10_500, true), 1_000_000);
        assert_eq!(rest(100, 10_600, true), 0);
        assert_eq!(account.rested, us(1_002_400));
    }

    #[test]
    fn the_time_of_a_read_has_no_rests() {
        let rest = || {
            std::thread::sleep(REST_MIN);
            ACCOUNT.set(Account { rested: Duration::from_secs(3600), ..Account::default() });
        };
        assert_eq!(timed(rest).1, Duration::ZERO);
    }
}
