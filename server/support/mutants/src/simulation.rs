//! Deliberate bugs that only the simulation runs. They need faults at exact moments.

/// A deliberate bug of simulated members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Simulated {
    /// A vote is sent before it is on disk.
    VoteNotSaved,
    /// The answer to an old heartbeat counts for the newest one.
    LateAnswerConfirms,
    /// The stream of heartbeats is closed if an answer is late.
    LateAnswerDropped,
    /// A candidate gives up before a slow disk has stored the votes.
    ImpatientCandidate,
    /// A read waits without a limit for an entry that may be lost, and all later reads wait for that read.
    UncommittedReadIndex,
    /// A leader without a quorum goes on sending heartbeats.
    LeadsWithoutQuorum,
    /// In a mixed cluster, a leader appends a change of the members before the last one is in effect.
    TwoChanges,
    /// A start takes a log that has lost its end for a whole one.
    LossUnnoticed,
    /// Each new voter waits for its vote until it has caught up.
    VoteDelayed,
    /// The members break this rule.
    Breaks(crate::Rule),
}

#[cfg(feature = "simulation")]
thread_local! {
    static BUG: std::cell::Cell<Option<Simulated>> = const { std::cell::Cell::new(None) };
}

/// Sets the bug of all members on this thread.
#[cfg(feature = "simulation")]
pub fn set_simulated(bug: Option<Simulated>) {
    BUG.set(bug);
}

/// Whether the members on this thread have the bug.
#[cfg(feature = "simulation")]
#[must_use]
pub fn simulated(bug: Simulated) -> bool {
    BUG.get() == Some(bug)
}

/// Whether the members on this thread have the bug.
#[cfg(not(feature = "simulation"))]
#[must_use]
#[inline(always)]
pub const fn simulated(_bug: Simulated) -> bool {
    false
}
