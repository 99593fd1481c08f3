//! Errors for valid requests that this member cannot serve now.

/// The member cannot serve the request now. The client may retry it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// The cluster has no leader.
    #[error("no leader")]
    NoLeader,
    /// Another member is the leader.
    #[error("not leader, member {leader:x} leads")]
    NotLeader {
        /// The leader's member id; 0 if unknown.
        leader: u64,
    },
    /// There was no reply before the timeout. A write may or may not have been applied.
    #[error("request timed out")]
    TimedOut,
    /// The leader changed before the write was committed. The write may or may not have been applied.
    #[error("request timed out, leader changed")]
    LeaderChanged,
    /// Too many committed entries have not been applied yet.
    #[error("too many requests")]
    TooManyRequests,
    /// The member is stopping.
    #[error("server stopped")]
    Stopped,
}
