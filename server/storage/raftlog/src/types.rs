//! The types of the log's interface.

use std::time::Duration;

use bytes::Bytes;
use numbering::{LogIndex, LogPosition};

use crate::Error;

/// Names an entry of the log. The log compares only positions; it stores the term for its owner.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The position in the log.
    pub position: LogPosition,
}

impl LogId {
    /// The index of this entry, or [`LogIndex::NONE`] without an entry.
    pub fn index_of(id: Option<Self>) -> LogIndex {
        id.map_or(LogIndex::NONE, |id| id.position.log_index())
    }
}

/// One entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its term and position.
    pub log_id: LogId,
    /// The kind of payload, as the owner defines it.
    pub tag: u8,
    /// Opaque to the log.
    pub payload: Bytes,
}

impl Entry {
    /// The bytes that the entry counts in the memory limit and in the limit of a read.
    pub(crate) fn weight(&self) -> usize {
        self.payload.len() + size_of::<Self>()
    }
}

/// Called once, when the operation is durable or has failed. It runs on the flush thread and must not block. It is not
/// called if the method that took it returned an error.
pub type Callback = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// Receives events of the flush thread, for metrics.
pub trait Observer: Send + Sync + 'static {
    /// An operation was queued. Only a log without threads calls this.
    fn queued(&self) {}
    /// A group commit begins. The disk is busy until [`Observer::flushed`].
    fn flushing(&self) {}
    /// A group commit ended: the payload bytes of its entries, and the durations of its writes and of its sync (zero if
    /// fsync is off).
    fn flushed(&self, bytes: usize, write: Duration, sync: Duration);
}

/// An [`Observer`] that ignores all events.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoObserver;

impl Observer for NoObserver {
    fn flushed(&self, _bytes: usize, _write: Duration, _sync: Duration) {}
}

/// Settings of a log.
#[derive(Debug, Clone)]
pub struct Options {
    /// The id of the member that owns the log. The log of another member is refused.
    pub owner: u64,
    /// The size of a full segment. The first segments are smaller, so that a new member starts quickly.
    pub segment_bytes: u64,
    /// The size of the first segment. Each following one is four times as large, up to `segment_bytes`.
    pub first_segment_bytes: u64,
    /// The number of a new log's first segment, from 1 to 2³¹. Choose it at random. In a recycled file, this number
    /// distinguishes the segment's records from old ones. A client that knows it could write a value that looks like a
    /// record.
    pub first_segment: u64,
    /// The memory for recent entries, in bytes.
    pub ring_bytes: usize,
    /// False: never sync. The log then survives a killed process, but not a power failure.
    pub fsync: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            owner: 0,
            segment_bytes: 64 << 20,
            first_segment_bytes: 1 << 20,
            first_segment: 1,
            ring_bytes: 8 << 20,
            fsync: true,
        }
    }
}
