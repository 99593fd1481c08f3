//! Deliberate bugs, one in each run. The checks must notice them, because otherwise a clean run would prove nothing.

use mutants::{Rule, Simulated};

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Mutant {
    /// The disk of the log reports syncs that it does not do.
    FsyncSkipped,
    /// A vote is sent before it is on disk.
    VoteNotSaved,
    /// After a restart, the first command is not executed.
    CommandSkipped,
    /// One change in 300 is not sent to watchers.
    EventLost,
    /// Linearizable reads do not wait for a read index.
    ReadWithoutIndex,
    /// A write is proposed again after an error, even if its outcome is unknown.
    RetriedBlindly,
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
    /// Members of two histories work together.
    HistoriesMixed,
    /// Newcomers work with members that have begun with other data.
    OriginsMixed,
    /// An emptied or restored member takes part in a history in which it has run.
    PastForgotten,
    /// A forced member takes the members of its former history for mere strangers.
    OldMembersGoOn,
}

impl Mutant {
    /// The bug, if it is in the server's code. The others are in the simulated parts around it.
    pub fn in_server(self) -> Option<Simulated> {
        match self {
            Self::VoteNotSaved => Some(Simulated::VoteNotSaved),
            Self::LateAnswerConfirms => Some(Simulated::LateAnswerConfirms),
            Self::LateAnswerDropped => Some(Simulated::LateAnswerDropped),
            Self::ImpatientCandidate => Some(Simulated::ImpatientCandidate),
            Self::UncommittedReadIndex => Some(Simulated::UncommittedReadIndex),
            Self::LeadsWithoutQuorum => Some(Simulated::LeadsWithoutQuorum),
            Self::TwoChanges => Some(Simulated::TwoChanges),
            Self::LossUnnoticed => Some(Simulated::LossUnnoticed),
            Self::VoteDelayed => Some(Simulated::VoteDelayed),
            Self::HistoriesMixed => Some(Simulated::Breaks(Rule::OneHistory)),
            Self::OriginsMixed => Some(Simulated::Breaks(Rule::OneOrigin)),
            Self::PastForgotten => Some(Simulated::Breaks(Rule::NewcomerHasNotRun)),
            Self::OldMembersGoOn => Some(Simulated::Breaks(Rule::ForceStopsOld)),
            _ => None,
        }
    }
}
