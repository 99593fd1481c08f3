//! The clock and the faults that a simulation gives to the low parts of its members.
//!
//! All members of a simulated cluster run on one thread. `process::simulated` starts them.

use std::cell::RefCell;
use std::fmt::Display;
use std::time::Duration;

/// The kinds of work that the simulation delays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// A group commit of the log.
    Disk,
    /// Work that normally has a thread of its own.
    Thread,
}

/// Returns how long a piece of work waits.
pub type Delays = Box<dyn FnMut(Work) -> Duration>;

/// Returns the delay of each copy of a message in etcd's protocol. Without a copy it is lost. `None`: it arrives as usual.
pub type LateCopies = Box<dyn FnMut() -> Option<Vec<Duration>>>;

thread_local! {
    static LATE_COPIES: RefCell<Option<LateCopies>> = const { RefCell::new(None) };
    static DELAYS: RefCell<Option<Delays>> = const { RefCell::new(None) };
    static ENDED: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Sets how long members on this thread wait before each piece of work.
pub fn set_delays(delays: Delays) {
    DELAYS.set(Some(delays));
}

/// Sets the faults of the messages that members on this thread receive. `None` ends them.
pub fn set_late_copies(faults: Option<LateCopies>) {
    LATE_COPIES.set(faults);
}

/// The result of [`LateCopies`] for the next message.
pub fn late_copies() -> Option<Vec<Duration>> {
    LATE_COPIES.with_borrow_mut(|faults| faults.as_mut()?())
}

/// Waits before a piece of work, as the simulation decides.
pub async fn wait(work: Work) {
    let delay = DELAYS.with_borrow_mut(|delays| delays.as_mut().map(|delays| delays(work)));
    match delay {
        Some(delay) if !delay.is_zero() => tokio::time::sleep(delay).await,
        _ => {}
    }
}

/// Ends a member after a fault, as a process would end. Its task panics, and [`ended`] returns the reason.
pub fn end_member(what: &dyn Display) -> ! {
    ENDED.with_borrow_mut(|ended| ended.get_or_insert_with(|| what.to_string()).clone());
    std::panic::resume_unwind(Box::new("the member has ended"))
}

/// The reason why a member on this thread has ended, since the last call.
pub fn ended() -> Option<String> {
    ENDED.take()
}
