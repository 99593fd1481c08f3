//! The cost of a mishap for one cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Two runs acknowledge different numbers of writes. So a loss is larger only if it exceeds twice the other one by this number.
const LOST_SLACK: u64 = 5;

/// The result of one trial.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// Each kind of cost that occurred, with a description for people.
    pub costs: BTreeMap<Cost, String>,
    /// The number of members that should serve at the end, and do not.
    pub stuck: usize,
    /// The number of acknowledged writes that a later read lacks.
    pub lost: u64,
    /// The changes of the members and of the leader that the script has asked for.
    pub changes: Vec<AskedChange>,
    /// The longest time between two acknowledged writes.
    pub without_writes: Duration,
    /// The listed exception that Quorate has claimed, if its advice made all members serve again.
    pub exception: Option<String>,
    /// True if a member of Quorate has refused writes for a full disk.
    pub has_refused_for_space: bool,
}

/// A change that the operator has asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AskedChange {
    /// The change and its member.
    pub words: String,
    /// The cluster's reply.
    pub reply: Reply,
    /// True if the cluster has made the change, and accepts no writes afterwards.
    pub has_cost_the_quorum: bool,
}

/// The result of a change, after all repetitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The cluster has acknowledged it.
    Done,
    /// It has certainly had no effect.
    Refused,
    /// A call got no answer. It may take effect at any time.
    Unknown,
}

/// A kind of cost. The worst kind comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cost {
    /// The checkers have found an anomaly that the script does not explain.
    Violation,
    /// No member accepts writes after the faults have ended.
    Standstill,
    /// Writes are lost, after a step that may have destroyed every copy or has forced a second history.
    LostWrites,
    /// The list of members is not the one that the operator has asked for.
    WrongList,
    /// One member is stuck for a listed exception, and its advice does not help.
    FailedAdvice,
    /// A watcher does not get the last events.
    StarvedWatcher,
    /// The cluster accepts writes, but a member does not serve again.
    StuckMember,
    /// A member has ended by a panic or a signal of its own.
    Crash,
    /// The cluster has refused a change of the members or of the leader.
    RefusedChange,
    /// No member accepts writes while the faults of the script last.
    StandstillDuringFaults,
    /// A lease has ended, although its client tried to renew it all the time.
    LostSession,
}

impl Cost {
    /// Returns true if the cluster or a member serves nobody. Leaders and timing alone can cause that on either side.
    pub fn is_standstill(self) -> bool {
        matches!(self, Cost::Standstill | Cost::StandstillDuringFaults | Cost::StuckMember)
    }
}

impl Outcome {
    /// Returns true if this outcome has the cost, and the other outcome has neither this cost nor a larger one.
    pub fn is_worse_by(&self, cost: Cost, other: &Outcome) -> bool {
        if !self.costs.contains_key(&cost) {
            return false;
        }
        if cost == Cost::Violation {
            return true;
        }
        if cost == Cost::Crash {
            return !other.has(cost);
        }
        // A cluster that stands still or has broken its guarantees cannot show that it has avoided a smaller cost.
        // Nor can one that has lost writes which this one has kept.
        let has_lost_alone = other.has(Cost::LostWrites) && !self.has(Cost::LostWrites);
        if other.has(Cost::Violation) || other.has(Cost::Standstill) || has_lost_alone {
            return false;
        }
        match cost {
            Cost::StuckMember => self.stuck > other.stuck,
            Cost::LostWrites if other.has(cost) => self.lost > 2 * other.lost + LOST_SLACK,
            Cost::RefusedChange => {
                // After their first difference, the two clusters are in different states.
                let mut pairs = self.changes.iter().zip(&other.changes);
                let difference =
                    pairs.find(|(own, other)| own.words != other.words || own.reply != other.reply);
                difference.is_some_and(|(own, other)| {
                    let has_done_well = other.reply == Reply::Done && !other.has_cost_the_quorum;
                    own.words == other.words && own.reply == Reply::Refused && has_done_well
                })
            }
            _ => !other.has(cost),
        }
    }

    /// The costs by which this outcome is worse than the other, with the worst one first.
    pub fn worse_than(&self, other: &Outcome) -> Vec<Cost> {
        self.costs.keys().copied().filter(|cost| self.is_worse_by(*cost, other)).collect()
    }

    /// Returns true if the cluster has kept its guarantees, and accepts writes again with the right members.
    pub fn is_well(&self) -> bool {
        ![Cost::Violation, Cost::Standstill, Cost::WrongList].into_iter().any(|cost| self.has(cost))
    }

    /// Returns true if this cost has occurred.
    pub fn has(&self, cost: Cost) -> bool {
        self.costs.contains_key(&cost)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for description in self.costs.values() {
            write!(f, "{description}; ")?;
        }
        if let Some(exception) = &self.exception {
            write!(f, "the advice for \"{exception}\" works; ")?;
        }
        write!(f, "{:.1} s without writes", self.without_writes.as_secs_f64())
    }
}
