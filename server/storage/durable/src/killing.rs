//! The points at which a test ends the changes, as a kill would.

use std::io;

/// Comes before each change. It fails only in `killed_after`.
///
/// # Errors
/// If the test allows no further change.
pub fn kill_point() -> io::Result<()> {
    #[cfg(any(test, feature = "killing"))]
    counting::take_one()?;
    Ok(())
}

#[cfg(any(test, feature = "killing"))]
pub use counting::killed_after;

#[cfg(any(test, feature = "killing"))]
mod counting {
    use std::cell::Cell;
    use std::io;

    thread_local! {
        /// The changes that this thread may still make; `None`: no limit.
        static LEFT: Cell<Option<usize>> = const { Cell::new(None) };
        static KILLED: Cell<bool> = const { Cell::new(false) };
    }

    pub(super) fn take_one() -> io::Result<()> {
        let left = LEFT.get();
        if left == Some(0) {
            KILLED.set(true);
            return Err(io::Error::other("killed"));
        }
        LEFT.set(left.map(|left| left - 1));
        Ok(())
    }

    /// Runs an action that can make only `changes` changes. All later changes fail, as if the process had been killed.
    /// Returns whether any change failed.
    pub fn killed_after(changes: usize, run: impl FnOnce()) -> bool {
        LEFT.set(Some(changes));
        run();
        LEFT.set(None);
        KILLED.take()
    }
}
