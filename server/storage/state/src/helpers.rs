//! Shares work between the caller's thread and threads that exist only for it.

use std::thread::{self, Builder};

/// Runs the work on the caller's thread, and on as many of the further threads as the system gives.
///
/// # Errors
/// One of the errors of the work.
pub fn together<E: Send>(
    name: &str,
    further: usize,
    work: impl Fn() -> Result<(), E> + Sync,
) -> Result<(), E> {
    let work = &work;
    thread::scope(|scope| {
        let start = |_| Builder::new().name(name.into()).spawn_scoped(scope, work).ok();
        let threads: Vec<_> = (0..further).map_while(start).collect();
        work()?;
        threads.into_iter().try_for_each(|thread| thread.join().expect("a panic ends the process"))
    })
}
