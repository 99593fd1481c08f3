//! A log that was read, but not opened. Its owner decides whether to open it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use numbering::LogPosition;

use crate::index::Piece;
use crate::recovery::{self, Damage, Recovered};
use crate::{Disk, Entry, Error, LogId, State};

/// The content of a log's directory. Reading it changes nothing.
pub struct Inspection {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) recovered: Recovered,
    pub(crate) has_new_vote: bool,
}

impl Inspection {
    /// Reads all segments. The log must belong to the member `owner`, if one is given. The caller does not need the entries
    /// up to `covered`, usually because its state contains them. If some of those entries are lost, they all count as
    /// purged.
    ///
    /// # Errors
    /// When a file cannot be read, has another format or owner, or has valid records that contradict each other. Invalid
    /// records are no error: [`Inspection::damage`] reports them.
    pub fn read(disk: Arc<dyn Disk>, owner: Option<u64>, covered: Option<LogId>) -> Result<Self, Error> {
        Ok(Self { recovered: recovery::recover(&*disk, owner, covered)?, disk, has_new_vote: false })
    }

    /// Returns true if the directory has a segment.
    pub fn exists(&self) -> bool {
        !self.recovered.index.segments.is_empty()
    }

    /// The member that has written the log, if it [exists](Inspection::exists).
    pub fn owner(&self) -> u64 {
        self.recovered.summary.owner
    }

    /// The ids of the last purged entry and of the last entry.
    pub fn state(&self) -> State {
        State { purged: self.recovered.summary.purged, last: self.recovered.summary.last }
    }

    /// The last entry that the log knows as committed.
    pub fn committed(&self) -> Option<LogId> {
        self.recovered.summary.committed
    }

    /// The last vote that was found.
    pub fn vote(&self) -> Option<Bytes> {
        self.recovered.summary.vote.clone()
    }

    /// The last damage that was found.
    pub fn damage(&self) -> Option<&Damage> {
        self.recovered.damage.as_ref()
    }

    /// Returns true if invalid records follow the last valid one. A crash leaves those, but so does damage to the last writes.
    pub fn is_torn(&self) -> bool {
        self.recovered.is_torn
    }

    /// Replaces the vote by one that the owner knows from elsewhere. The log stores it when it opens.
    pub fn set_vote(&mut self, vote: Bytes) {
        self.recovered.index.vote = Some(vote.clone());
        self.recovered.summary.vote = Some(vote);
        self.has_new_vote = true;
    }

    /// The first entries of a range, with about `bytes_max` bytes. Empty: the log lacks the first one.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn entries(&self, range: Range<LogPosition>, bytes_max: usize) -> Result<Vec<Entry>, Error> {
        match self.recovered.index.piece(range.start, range.end, bytes_max, |name| self.disk.path(name)) {
            Some(Piece::Disk(run)) => run.read(),
            Some(Piece::Memory(entries)) => Ok(entries),
            None => Ok(Vec::new()),
        }
    }
}
