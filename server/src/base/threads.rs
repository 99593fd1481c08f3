//! Starts threads and runtimes.
//!
//! The long-running parts are futures, and [`start`] runs each on its own
//! thread. A simulation instead runs those of a whole cluster on one thread, in
//! an order that depends on a seed.
//!
//! The system may refuse new threads at any time (`TasksMax`, `podPidsLimit`).
//! A running member continues without them. Indispensable threads start with
//! the member ([`start`], [`runtime`]). Other work then runs on the caller's
//! thread ([`spawn_or_run`]).

use std::io;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Builder, Runtime};

#[cfg(not(feature = "simulation"))]
pub use real::{Running, blocking, simulated_delay, spawn_or_run, start, together};
#[cfg(feature = "simulation")]
pub use simulated::{Running, blocking, simulated_delay, spawn_or_run, start, together};

/// The number of threads for blocking work in a runtime that serves no clients. It is high because each lookup of a
/// name may wait for a name server that hangs.
pub const BLOCKING_MAX: usize = 64;
/// How long an idle thread for blocking work stays: longer than any member runs.
const IDLE_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// The time slice of all threads: how long a thread runs while others wait for its processor. Linux has 3 ms.
const TIME_SLICE: Duration = Duration::from_micros(300);
/// How much lower the priority of long work is. Such a thread gets two thirds of the processor time of other threads: a
/// client waits for it, also on a busy host.
const BACKGROUND_NICE: i32 = 2;
/// The same for long work that no client waits for. It gets a tenth, which still ends it on a busy host.
const UPKEEP_NICE: i32 = 10;
/// The time slice of long work. It is longer than [`TIME_SLICE`], so the other threads interrupt long work when they wake
/// up.
const BACKGROUND_SLICE: Duration = Duration::from_micros(320);
/// How often a long read asks Linux whether its time slice has ended.
pub(super) const SLICE_CHECK: Duration = Duration::from_micros(80);

/// Gives this thread, and all threads that it starts later, a shorter time slice.
///
/// A put needs several threads, one after the other. On a busy host, each of them waits for a processor. Linux wakes a
/// thread with a short slice sooner, because it also runs for less time. Its share of the processor stays the same. Linux
/// before 6.12 ignores this, and so does a thread with a real-time policy (`docs/decisions/0021-time-slices.md`).
pub fn shorten_time_slices() {
    let slice = nanoseconds(TIME_SLICE);
    // An error changes nothing: the threads then have the usual slice.
    scheduling()
        .and_then(|current| set_scheduling(&libc::sched_attr { sched_runtime: slice, ..current }))
        .ok();
}

pub(super) fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the scheduling attributes of this thread. Fails if it has a real-time policy.
#[expect(unsafe_code, reason = "no library has a safe function for this system call")]
fn scheduling() -> io::Result<libc::sched_attr> {
    let len = size_of::<libc::sched_attr>() as libc::c_uint;
    // SAFETY: all fields are numbers.
    let mut found: libc::sched_attr = unsafe { std::mem::zeroed() };
    // SAFETY: the system writes at most `len` bytes.
    match unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut found, len, 0) } {
        0 if [libc::SCHED_OTHER, libc::SCHED_BATCH].contains(&(found.sched_policy as libc::c_int)) => {
            Ok(found)
        }
        0 => Err(io::ErrorKind::Unsupported.into()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sets the scheduling attributes of this thread.
#[expect(unsafe_code, reason = "no library has a safe function for this system call")]
fn set_scheduling(attributes: &libc::sched_attr) -> io::Result<()> {
    // SAFETY: the system only reads the attributes, whose field `size` has their length.
    match unsafe { libc::syscall(libc::SYS_sched_setattr, 0, std::ptr::from_ref(attributes), 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Creates a runtime that runs on the caller's thread. Up to `blocking_max` threads with this name do blocking work.
///
/// The first of them starts now and stays. tokio panics when there is no thread for blocking work, and the system
/// refuses a new one.
///
/// # Errors
/// When the system provides no file descriptors.
pub fn runtime(name: &str, blocking_max: usize) -> io::Result<Runtime> {
    build(Builder::new_current_thread().on_thread_start(end_slices_on_time), name, blocking_max)
}

/// Like [`runtime`], but the threads for blocking work have a lower priority than the other threads of the member.
///
/// # Errors
/// When the system provides no file descriptors.
pub fn runtime_with_background_work(name: &str, blocking_max: usize) -> io::Result<Runtime> {
    build(Builder::new_current_thread().on_thread_start(lower_priority), name, blocking_max)
}

/// Creates a runtime with a thread of its own, for long work that no client waits for. All its threads have a low priority,
/// and begin with `prepare`.
///
/// # Errors
/// When the system provides no file descriptors.
pub fn runtime_for_upkeep(name: &str, prepare: fn()) -> io::Result<Runtime> {
    // A new thread inherits a priority that may be lowered already. So all threads start from the caller's priority.
    let usual = scheduling().ok();
    let lower = move || {
        lower_from(usual, UPKEEP_NICE);
        prepare();
    };
    build(Builder::new_multi_thread().worker_threads(1).on_thread_start(lower), name, BLOCKING_MAX)
}

/// Lowers the priority of this thread, for long work that must not delay short requests. The thread interrupts no other
/// thread when it wakes up, and its time slices end on time (`docs/decisions/0025-preemption-points.md`).
pub fn lower_priority() {
    lower_from(scheduling().ok(), BACKGROUND_NICE);
}

fn lower_from(usual: Option<libc::sched_attr>, nice: i32) {
    let lowered = usual.map(|usual| libc::sched_attr {
        sched_policy: libc::SCHED_BATCH.cast_unsigned(),
        sched_nice: (usual.sched_nice + nice).min(19),
        sched_runtime: nanoseconds(BACKGROUND_SLICE),
        ..usual
    });
    // After an error, the thread keeps its priority.
    lowered.and_then(|lowered| set_scheduling(&lowered).ok());
    end_slices_on_time();
}

/// Makes the long reads of this thread give way when its time slice has ended.
pub fn end_slices_on_time() {
    state::preemption::check_every(SLICE_CHECK, |_| check_time_slice());
}

/// Lets a waiting thread run if the time slice of this thread has ended.
///
/// Linux checks this at each tick of its clock, often only every 4 ms. It also checks when a thread asks for its CPU
/// time. `sched_yield` would give up the rest of the slice, too. Then lists would be very slow on a busy host.
fn check_time_slice() {
    let _cpu_time = clock_gettime(ClockId::ThreadCPUTime);
}

fn build(builder: &mut Builder, name: &str, blocking_max: usize) -> io::Result<Runtime> {
    let runtime = builder
        .enable_all()
        .max_blocking_threads(blocking_max)
        .thread_keep_alive(IDLE_MAX)
        .thread_name(name)
        .build()?;
    drop(runtime.spawn_blocking(|| ()));
    Ok(runtime)
}

#[cfg(not(feature = "simulation"))]
mod real {
    use std::future::Future;
    use std::io;
    use std::sync::Arc;
    use std::thread::{self, Builder, JoinHandle};

    use parking_lot::Mutex;
    pub use state::helpers::together;
    use tokio::task::JoinError;
    use tracing::warn;

    /// A running thread.
    pub struct Running<T>(JoinHandle<T>);

    impl<T> Running<T> {
        /// Waits until the thread ends.
        ///
        /// # Errors
        /// The value with which the thread panicked.
        pub fn join(self) -> thread::Result<T> {
            self.0.join()
        }
    }

    /// Runs the work on a new thread.
    ///
    /// # Errors
    /// When the system refuses a new thread.
    pub fn start<F>(name: &str, work: F) -> io::Result<Running<F::Output>>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let thread = Builder::new().name(name.into());
        Ok(Running(thread.spawn(move || futures::executor::block_on(work))?))
    }

    /// Runs slow work on a new thread, or on the caller's thread if the system refuses a new one.
    pub fn spawn_or_run(name: &str, work: impl FnOnce() + Send + 'static) {
        // Shared, because a thread that does not start drops its closure.
        let work = Arc::new(Mutex::new(Some(work)));
        let in_thread = Arc::clone(&work);
        if let Err(error) = Builder::new().name(name.into()).spawn(move || run_once(&in_thread)) {
            warn!(thread = name, %error, "cannot start a thread, so its work runs on the caller's thread");
            run_once(&work);
        }
    }

    fn run_once(work: &Mutex<Option<impl FnOnce()>>) {
        let work = work.lock().take();
        work.expect("it is done in one place")();
    }

    /// Runs slow work on one of the runtime's threads for blocking work.
    ///
    /// # Errors
    /// When the work panicked.
    pub async fn blocking<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        tokio::task::spawn_blocking(work).await
    }

    /// Called before each piece of work. It waits only in a simulation: here the system schedules the threads.
    pub async fn simulated_delay() {}
}

#[cfg(feature = "simulation")]
mod simulated {
    use std::future::Future;
    use std::io;

    use tokio::task::{JoinError, JoinHandle};

    use crate::base::simulation;

    /// A running task, in place of a thread.
    pub struct Running<T>(JoinHandle<T>);

    impl<T> Running<T> {
        /// Waits until the task ends. For callers outside of a runtime.
        ///
        /// # Errors
        /// The value with which the task panicked.
        pub fn join(self) -> std::thread::Result<T> {
            futures::executor::block_on(self.0).map_err(JoinError::into_panic)
        }

        /// Waits until the task ends.
        ///
        /// # Errors
        /// When the task panicked.
        pub async fn ended(self) -> Result<T, JoinError> {
            self.0.await
        }
    }

    /// Runs the work as a task of the current runtime.
    ///
    /// # Errors
    /// Never.
    pub fn start<F>(_name: &str, work: F) -> io::Result<Running<F::Output>>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        Ok(Running(tokio::spawn(work)))
    }

    /// Runs the work later, or at once if there is no runtime.
    pub fn spawn_or_run(_name: &str, work: impl FnOnce() + Send + 'static) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return work() };
        runtime.spawn(async move {
            simulated_delay().await;
            work();
        });
    }

    /// Runs the work once.
    ///
    /// # Errors
    /// That of the work.
    pub fn together<E>(_name: &str, _further: usize, work: impl Fn() -> Result<(), E>) -> Result<(), E> {
        work()
    }

    /// Runs the work later, and waits for it.
    ///
    /// # Errors
    /// Never.
    pub async fn blocking<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        simulated_delay().await;
        Ok(work())
    }

    /// Called before each piece of work. Waits as long as the simulation decides.
    pub async fn simulated_delay() {
        simulation::wait(simulation::Work::Thread).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};
    use std::thread;

    use futures::future::join_all;
    use tokio::task::spawn_blocking;

    use super::*;

    #[test]
    fn new_threads_inherit_the_time_slice_and_keep_their_priority() {
        let before = scheduling().expect("a usual policy");
        let after = thread::spawn(|| {
            shorten_time_slices();
            thread::spawn(|| scheduling().expect("a usual policy")).join().expect("ends")
        });
        let after = after.join().expect("ends");
        assert_eq!((after.sched_policy, after.sched_nice), (before.sched_policy, before.sched_nice));
        // Linux before 6.12 reports no slice.
        if before.sched_runtime != 0 {
            assert_eq!(u128::from(after.sched_runtime), TIME_SLICE.as_nanos());
        }
    }

    #[test]
    fn threads_for_background_work_have_a_lower_priority() {
        let before = scheduling().expect("a usual policy");
        let runtime = runtime_with_background_work("read", 1).expect("a runtime");
        let after =
            runtime.block_on(runtime.spawn_blocking(scheduling)).expect("ends").expect("a usual policy");
        assert_eq!(after.sched_policy, libc::SCHED_BATCH.cast_unsigned());
        assert_eq!(after.sched_nice, (before.sched_nice + BACKGROUND_NICE).min(19));
        if before.sched_runtime != 0 {
            assert_eq!(after.sched_runtime, nanoseconds(BACKGROUND_SLICE));
        }
    }

    #[test]
    fn threads_for_upkeep_have_the_same_low_priority_whichever_thread_starts_them() {
        let expected = (scheduling().expect("a usual policy").sched_nice + UPKEEP_NICE).min(19);
        let (runtime, barrier) = (runtime_for_upkeep("upkeep", || ()).unwrap(), Arc::new(Barrier::new(3)));
        let nice = move || (barrier.wait(), scheduling().unwrap().sched_nice).1;
        let others = async move { join_all([(); 3].map(|()| spawn_blocking(nice.clone()))).await };
        let found = runtime.block_on(runtime.spawn(others)).unwrap();
        assert_eq!(Vec::from_iter(found.into_iter().flatten()), [expected; 3]);
    }
}
