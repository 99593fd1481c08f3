//! Mutants that break one rule about damaged files, members or links. The tests in `tests/it` must notice them.

use crate::{Simulated, simulated};

/// A rule of the decisions 0007 and 0030 to 0037 in `server/docs/internals/decisions`. The variable [`VARIABLE`](crate::VARIABLE) has its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// A start opens the state for writing only after it has read the log.
    JudgeFirst,
    /// A start compares the log with the record of its end.
    NoticeLoss,
    /// A copy of the state is compared with its checksums.
    VerifyCopies,
    /// Damage fences its own member, and raises no alarm.
    FenceAlone,
    /// Damage that costs nothing blocks no start.
    IgnoreHarmless,
    /// A repair compares the other member's state with its checksums.
    VerifyRepair,
    /// A member gives up its id and its files only after a majority has removed it.
    RetireFirst,
    /// A repair takes no data from another history.
    SameHistory,
    /// A member marks itself as removed only on its own evidence.
    OwnEvidence,
    /// A new voter waits for its vote only if the quorum would grow.
    VoteAtOnce,
    /// A change of the members is checked against those that are not applied yet.
    CheckPendingChanges,
    /// Each kind of connection can ask for a tunnel.
    TunnelForEachKind,
    /// A leader that has lost its quorum counts all leases again.
    RecountLeases,
    /// A fence is lifted only if the filters of the table files are right too.
    VerifyFilters,
    /// A salvage applies no log entries to rows that are newer than the state's position.
    OnePosition,
    /// A salvage does not take a closed log for proof that the state has all its entries.
    LogBeyondState,
    /// A salvage names lost leases.
    NameEachLoss,
    /// Members of two histories do not work together.
    OneHistory,
    /// A newcomer works only with members that have begun with the same data.
    OneOrigin,
    /// A newcomer takes no part in a history in which it has run.
    NewcomerHasNotRun,
    /// A forced cluster stops the members of its former histories.
    ForceStopsOld,
    /// A member refuses clients if its voters are no majority without those of other histories.
    OutnumberedCloses,
    /// A young cluster of one refuses clients if another cluster misses a member at its URLs.
    LoneGivesWay,
    /// A repeated `--force-new-cluster` is ignored beside a majority.
    ForceOnce,
    /// A voter gives up a leader that it hears only on its own evidence, and not on a candidate's word.
    OwnRefusal,
}

/// Returns true if this process runs the mutant for this rule.
#[must_use]
pub fn breaks(rule: Rule) -> bool {
    let in_simulation = match rule {
        Rule::NoticeLoss => simulated(Simulated::LossUnnoticed),
        Rule::VoteAtOnce => simulated(Simulated::VoteDelayed),
        _ => simulated(Simulated::Breaks(rule)),
    };
    in_simulation
        || cfg!(feature = "armed")
            && std::env::var(crate::VARIABLE).is_ok_and(|name| name == format!("{rule:?}"))
}
