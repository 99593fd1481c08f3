//! The reasons why a member stops.

use std::time::Duration;

/// How long open requests may still take when the member stops.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// The reason why a member stops without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The process received this signal.
    Signal(i32),
    /// The member was removed from the cluster, or a peer says so.
    Removed,
    /// The member starts again, to continue the cluster alone.
    Survives,
}

impl std::fmt::Display for End {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            End::Signal(signal) => write!(f, "signal {signal}"),
            End::Removed => f.write_str("removed from the cluster"),
            End::Survives => f.write_str("starting again as the survivor"),
        }
    }
}
