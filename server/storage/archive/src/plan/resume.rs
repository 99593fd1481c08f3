//! Where a new leader continues.

use super::{Gap, Place};
use crate::catalog::end_without_gap;
use crate::{Base, Log, Moment};

/// The progress in a branch, as the replicated state has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    /// The last archived entry.
    pub index: u64,
    /// The archive can restore all seconds until this time, in milliseconds since 1970. 0: its first state is not
    /// complete. `None`: a leader of an earlier release wrote the record.
    pub complete_until: Option<u64>,
}

impl Record {
    /// Returns false if the branch has only begun.
    pub fn has_state(&self) -> bool {
        self.complete_until != Some(0)
    }
}

/// The reason why a leader cannot continue the recorded branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Break {
    /// The store has no state of the branch.
    #[error(
        "the store has no base backup of it: the first one was never complete, it was deleted, or --archive has changed"
    )]
    NoState,
    /// The archive has entries that the member's log lacks.
    #[error(
        "this member's log lacks its newest entries: the data was copied back, the log was purged before the archive \
         was complete, or the newest object is damaged"
    )]
    OtherHistory,
    /// The members have got keys.
    #[error("it is not encrypted, and this member has keys")]
    Plain,
    /// The newest objects cannot be read.
    #[error("a lifecycle rule has moved its newest objects to cold storage")]
    Cold,
    /// The cluster may be a copy of the one that wrote the branch.
    #[error("it was written at other peer URLs: this is a copy of the cluster, or the cluster has moved")]
    Elsewhere,
}

/// The facts that a new leader has collected about the recorded branch.
#[derive(Debug, Clone)]
pub struct Survey {
    /// The progress in the member's state.
    pub record: Record,
    /// The last entry that the member has applied.
    pub applied: u64,
    /// The first entry in the member's log that follows the recorded one. Above `applied`: there is none.
    pub first_in_log: u64,
    /// The states of the branch, ordered by index.
    pub bases: Vec<Base>,
    /// The newest objects with entries, in any order.
    pub logs: Vec<Log>,
}

impl Survey {
    /// The object whose entries must be compared with the member's log. The last leader may have ended before it recorded
    /// them. But the members may also have gone back to an earlier time.
    pub fn unrecorded(&self) -> Option<Log> {
        self.logs
            .iter()
            .max_by_key(|log| log.end.index)
            .filter(|log| log.end.index > self.record.index)
            .copied()
    }

    /// The position at which the leader continues, and the gap before it. `agrees`: the member's log has the entries
    /// of [`Survey::unrecorded`], or there is no such object.
    ///
    /// # Errors
    /// If the leader must begin a new branch.
    pub fn resume(&self, agrees: bool) -> Result<(Place, Option<Gap>), Break> {
        let &Base { branch, at: base } = self.bases.last().ok_or(Break::NoState)?;
        if !agrees || base.index > self.applied {
            return Err(Break::OtherHistory);
        }
        let recorded = self.record.index;
        let known = self.logs.iter().map(|log| log.end).filter(|end| end.index <= recorded);
        let known = known.max_by_key(|end| end.index).unwrap_or(base);
        let mut archived = end_without_gap(Moment { index: recorded, ..known }, self.logs.clone());
        let mut gap = None;
        if archived.index < base.index && self.first_in_log > archived.index + 1 {
            // The entries up to the newest state are gone. So the archive continues after it.
            gap = Some(Gap { from: archived.revision, to: base.revision });
            archived = end_without_gap(base, self.logs.clone());
        }
        let place = Place {
            branch,
            base: Some(base),
            archived,
            begin: recorded,
            recorded: self.record.has_state().then_some(recorded),
        };
        Ok((place, gap))
    }
}
