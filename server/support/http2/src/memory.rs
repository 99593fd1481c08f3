//! The limit for the memory of all connections, as one connection sees it.

use std::time::Duration;

/// How long a client may take or send nothing while others need its memory. The kernel of a slow reader opens its window only
/// after some hundred kilobytes, and a lost segment on a link of 300 ms costs seconds.
pub const STALL_MAX: Duration = Duration::from_secs(5);
/// A client stalls until it has taken or sent this many more bytes.
pub const PROGRESS_BYTES: usize = 4 << 10;
/// The time between two checks for stalled streams.
pub const STALL_CHECK: Duration = Duration::from_millis(500);

/// Knows the memory of all connections.
pub trait Memory: Send + Sync {
    /// Records how many bytes the streams of this connection need now, and returns whether they may need more.
    fn book(&self, bytes: usize) -> Space;

    /// True if other requests need this connection's memory. The server then resets its streams that stall for [`STALL_MAX`].
    fn is_needed(&self) -> bool;

    /// Counts such a stream.
    fn count_reset(&self);

    /// Counts bytes of requests that have arrived.
    fn count_received(&self, _bytes: usize) {}
}

/// Whether a connection may use more memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Space {
    /// It may.
    Enough,
    /// The client gets small windows. If it has many streams, it is asked to open no further ones.
    Scarce,
    /// In addition, further streams of such a client are refused.
    Exhausted,
}

/// No limit.
#[derive(Debug)]
pub struct Unlimited;

impl Memory for Unlimited {
    fn book(&self, _bytes: usize) -> Space {
        Space::Enough
    }

    fn is_needed(&self) -> bool {
        false
    }

    fn count_reset(&self) {}
}
