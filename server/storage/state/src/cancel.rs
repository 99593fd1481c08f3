//! Lets a long read end early when its client no longer waits for the answer.
//!
//! A long read runs on a thread of its own. Its client may disconnect or time out before it ends. [`read_while`] gives
//! the thread a flag, which the server clears when the client's call ends. Loops over many keys or records check
//! [`is_wanted`] and stop. The answer is then incomplete, but the read reports no error. No client gets this answer,
//! because the call has ended.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

thread_local! {
    /// The flag of the read that runs on this thread. `None`: the read never ends early.
    static WANTED: RefCell<Option<Arc<AtomicBool>>> = const { RefCell::new(None) };
}

/// Runs `read`, which may end early once `wanted` is false. The caller must then drop the answer.
pub fn read_while<T>(wanted: Arc<AtomicBool>, read: impl FnOnce() -> T) -> T {
    /// Removes the flag when the read ends, also by a panic: the next read on this thread must not see it.
    struct Marked;
    impl Drop for Marked {
        fn drop(&mut self) {
            WANTED.set(None);
        }
    }
    WANTED.set(Some(wanted));
    let _marked = Marked;
    read()
}

/// Whether a client still waits for the answer of the read that runs on this thread.
pub fn is_wanted() -> bool {
    WANTED.with_borrow(|wanted| wanted.as_ref().is_none_or(|wanted| wanted.load(Ordering::Relaxed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_sees_its_flag_and_the_next_read_has_none() {
        assert!(is_wanted());
        let wanted = Arc::new(AtomicBool::new(true));
        let seen = read_while(wanted.clone(), || {
            let before = is_wanted();
            wanted.store(false, Ordering::Relaxed);
            (before, is_wanted())
        });
        assert_eq!(seen, (true, false));
        assert!(is_wanted());
    }
}
