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

#[cfg(not(feature = "simulation"))]
pub use real::{Running, blocking, simulated_delay, spawn_or_run, start, together};
#[cfg(feature = "simulation")]
pub use simulated::{Running, blocking, simulated_delay, spawn_or_run, start, together};
use tokio::runtime::{Builder, Runtime};

/// The number of threads for blocking work in a runtime that serves no clients. It is high because each lookup of a
/// name may wait for a name server that hangs.
pub const BLOCKING_MAX: usize = 64;
/// How long an idle thread for blocking work stays: longer than any member runs.
const IDLE_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Creates a runtime that runs on the caller's thread. Up to `blocking_max` threads with this name do blocking work.
///
/// The first of them starts now and stays. tokio panics when there is no thread for blocking work, and the system
/// refuses a new one.
///
/// # Errors
/// When the system provides no file descriptors.
pub fn runtime(name: &str, blocking_max: usize) -> io::Result<Runtime> {
    build(&mut Builder::new_current_thread(), name, blocking_max)
}

/// Like [`runtime`], but the runtime has a thread of its own.
///
/// # Errors
/// When the system provides no file descriptors.
pub fn runtime_with_thread(name: &str) -> io::Result<Runtime> {
    build(Builder::new_multi_thread().worker_threads(1), name, BLOCKING_MAX)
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

    use crate::simulation;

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
