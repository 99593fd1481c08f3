//! Preemption points: places at which a long read lets other threads run.
//!
//! The server chooses the threads and the system call (`docs/decisions/0025-preemption-points.md`). On other threads, a
//! preemption point does nothing.

use std::cell::Cell;
use std::time::{Duration, Instant};

#[derive(Clone, Copy)]
struct Check {
    call: fn(Duration),
    interval: Duration,
    last: Instant,
}

thread_local! {
    static CHECK: Cell<Option<Check>> = const { Cell::new(None) };
    static UNCHECKED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// From now on, reads of many rows on this thread run `call` after each `interval`, with the time since the last call.
pub fn check_every(interval: Duration, call: fn(Duration)) {
    CHECK.set(Some(Check { call, interval, last: Instant::now() }));
}

/// Begins a new interval. A read calls this after it has waited for its receiver, or at its start on a thread that was idle.
pub fn resume() {
    CHECK.set(CHECK.get().map(|check| Check { last: Instant::now(), ..check }));
}

/// Returns a function that gives another thread the preemption points of this one.
pub(crate) fn for_helper() -> impl FnOnce() + Send {
    let check = CHECK.get();
    move || check.into_iter().for_each(|check| check_every(check.interval, check.call))
}

/// A preemption point. Loops over many rows call this.
pub fn point() {
    if let Some(Check { call, interval, last }) = CHECK.get()
        && let took = last.elapsed()
        && took >= interval
    {
        call(took);
        resume();
    }
}

/// A preemption point for about each block of a scan. Reading the clock costs as much as passing a small row.
pub(crate) fn after_row(bytes: usize) {
    let unchecked = UNCHECKED_BYTES.take() + bytes.max(256);
    if unchecked < 8 << 10 { UNCHECKED_BYTES.set(unchecked) } else { point() }
}

#[cfg(test)]
mod tests {
    use super::*;

    thread_local! {
        static CALLS: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn a_point_calls_only_after_the_interval() {
        for (interval, expected) in [(Duration::MAX, 0), (Duration::ZERO, 2)] {
            check_every(interval, |_| CALLS.set(CALLS.get() + 1));
            point();
            point();
            assert_eq!(CALLS.get(), expected);
        }
    }

    #[test]
    fn the_time_before_a_read_resumes_does_not_count() {
        let hour = Duration::from_secs(3600);
        let call = |_| CALLS.set(CALLS.get() + 1);
        for (resumes, expected) in [(true, 0), (false, 1)] {
            CHECK.set(Some(Check { call, interval: hour, last: Instant::now() - hour }));
            resumes.then(resume);
            point();
            assert_eq!(CALLS.get(), expected);
        }
    }

    #[test]
    fn a_helper_gets_the_points_of_its_thread() {
        check_every(Duration::ZERO, |_| CALLS.set(CALLS.get() + 1));
        let prepare = for_helper();
        let helper = std::thread::spawn(|| {
            prepare();
            point();
            CALLS.get()
        });
        assert_eq!(helper.join().expect("no panic"), 1);
    }

    /// Regression: snapshots and hashes had no preemption point.
    #[test]
    fn a_read_of_a_whole_column_has_points() {
        use crate::storage::{Column, Memory, Storage};
        let dir = tempfile::tempdir().expect("a folder");
        let storage = Storage::open(dir.path(), true, &Memory::new(&crate::Options::new(""))).expect("open");
        let mut batch = storage.batch();
        (0..10).for_each(|key| batch.put(Column::Rev, &[key], &[0; 8 << 10]));
        storage.write(batch).expect("written");
        check_every(Duration::ZERO, |_| CALLS.set(CALLS.get() + 1));
        storage.snapshot().for_each_row::<crate::Fault>(Column::Rev, |_, _| Ok(())).expect("read");
        assert_eq!(CALLS.get(), 10);
    }
}
