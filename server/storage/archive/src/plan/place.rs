//! The position of a leader in its branch, and its next step.

use std::time::Duration;

use super::Record;
use crate::catalog::end_without_gap;
use crate::{Base, Branch, Log, Moment};

/// The position at which a leader continues.
///
/// Invariants
///  1. The archive has all entries after `begin` and up to `archived`.
///  2. If there is a `base`, it and these entries restore the state at `archived`. Only then is progress recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    pub(super) branch: Branch,
    /// The newest state of the branch. `None`: the archived entries need a new state.
    pub(super) base: Option<Moment>,
    /// The last archived entry, and the last known revision and time.
    pub(super) archived: Moment,
    pub(super) begin: u64,
    /// The last archived entry that the members know. `None`: they know of no complete state.
    pub(super) recorded: Option<u64>,
}

/// Consecutive entries that the member has read from its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entries {
    /// The index of the first one.
    pub first: u64,
    /// The index of the last one.
    pub last: u64,
    /// True: none of them changes data.
    pub are_idle: bool,
}

/// The result of [`Place::next`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Upload the entries, and then call [`Place::entries_saved`].
    Upload,
    /// The archive has all changes.
    Done,
    /// The log no longer has the next entries. The archive continues with a new state.
    Skipped(Gap),
}

/// The archive lacks the states between two revisions. They are equal if only leases, users or members changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "a gap must be reported"]
pub struct Gap {
    /// The last revision before the gap.
    pub from: i64,
    /// A revision at the end of the gap.
    pub to: i64,
}

impl Place {
    /// The beginning of a new branch. It needs a state.
    pub fn begin(branch: Branch, now: Moment) -> Self {
        Self { branch, base: None, archived: now, begin: now.index, recorded: None }
    }

    /// The branch.
    pub fn branch(&self) -> Branch {
        self.branch
    }

    /// The state from which the last archived entry can be restored.
    pub fn base(&self) -> Option<Base> {
        self.base.map(|at| Base { branch: self.branch, at })
    }

    /// The last archived entry, and the last known revision and time.
    pub fn archived(&self) -> Moment {
        self.archived
    }

    /// Decides about the first entries that the log has after [`Place::archived`] and up to `now`.
    pub fn next(&mut self, now: Moment, entries: Option<Entries>) -> Step {
        if self.archived.index >= now.index {
            return Step::Done;
        }
        match entries.filter(|entries| entries.first == self.archived.index + 1) {
            // Each upload adds an idle entry to the log. So uploads of such entries alone would never end.
            Some(entries) if entries.are_idle && entries.last == now.index => Step::Done,
            Some(_) => Step::Upload,
            None => {
                let gap = Gap { from: self.archived.revision, to: now.revision };
                self.base = None;
                self.archived = now;
                self.begin = now.index;
                Step::Skipped(gap)
            }
        }
    }

    /// The store has the entries up to `end`.
    pub fn entries_saved(&mut self, end: Moment) {
        self.archived = end;
    }

    /// Returns true if it is time to upload the state. `now` is in milliseconds since 1970.
    pub fn is_state_due(&self, now: u64, interval: Duration) -> bool {
        self.base.is_none_or(|base| {
            // If a clock was wrong, the last state can be from the future.
            let age = now.checked_sub(base.time).map(Duration::from_millis);
            age.is_none_or(|age| age >= interval) && self.archived.index > base.index
        })
    }

    /// The store has a new state. It does not count if entries after it were lost during its upload.
    pub fn state_saved(&mut self, at: Moment) {
        if at.index >= self.begin {
            self.base = Some(at);
        }
    }

    /// A state cannot be read. If it is the newest one, a new one is due.
    pub fn state_damaged(&mut self, at: Moment) {
        self.base.take_if(|base| *base == at);
    }

    /// Looks for entries that the store has lost since the newest state. `logs` are readable objects of the branch.
    /// Returns the end of the entries before the first missing one.
    pub fn first_hole(&self, logs: Vec<Log>) -> Option<Moment> {
        Some(end_without_gap(self.base?, logs)).filter(|end| end.index < self.archived.index)
    }

    /// The store has lost entries after `hole`, which an earlier call of [`Place::first_hole`] has found. Only a state
    /// after all archived entries is sure to follow them.
    pub fn entries_lost(&mut self, hole: Moment) -> Gap {
        self.begin = self.archived.index;
        self.base = None;
        Gap { from: hole.revision, to: self.archived.revision }
    }

    /// The first record of a branch. With it, the next leader continues the branch if the state is complete by then.
    pub fn first_record(&self) -> Record {
        Record { index: self.begin, complete_until: Some(0) }
    }

    /// The progress that the members must learn, after an upload of all entries up to the time `now`.
    pub fn record(&self, now: u64) -> Option<Record> {
        let is_due = self.base.is_some() && self.recorded.is_none_or(|index| index < self.archived.index);
        is_due.then_some(Record { index: self.archived.index, complete_until: Some(now.max(1)) })
    }

    /// The members know this record.
    pub fn recorded(&mut self, record: Record) {
        self.recorded = Some(record.index);
    }
}
