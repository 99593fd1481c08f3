//! The Raft log in segment files. It is the only write-ahead log of a member.
//!
//! A RocksDB column would write each entry two or three times, and stall with the state (decision 0002). TiKV's
//! `raft-engine` blocks the caller during a sync, and needs a second protobuf library.
//!
//! ```text
//!   append, vote, truncate, purge          readers
//!        │ (visible at once)                  ▲
//!        ▼                                    │ recent entries: ring in memory
//!   queue ─► log-flush thread: encodes all, one write, one fdatasync, callbacks in order
//!                 │                           │ older entries: (file, offset)
//!                 ▼                           │
//!        wal/SEQ-FIRST.seg ...  ◄─────────────┘    log-spare thread: allocates the next file, recycles purged ones
//! ```
//!
//! Invariants
//!  1. A callback gets `Ok` only after everything queued before it is on disk.
//!  2. Every record contains the checksum of the record before it, so no record can be lost in the middle.
//!  3. Every segment begins with a summary of all records before it: vote, purged id, last id. So any suffix of the
//!     segments is a complete log, and a purge only removes the oldest files.
//!  4. Every record contains the offset up to which its segment was synced when the record was written. If an invalid
//!     record lies below that offset of a later record, it was durable once: the log is damaged, and opens only if
//!     its owner accepts the [`Damage`]. The same holds for the first record of the only segment, unless the log is new.
//!     Any other invalid record is a torn tail and is cut off, unless a sector is unreadable. So only the owner can notice that the end is lost: see
//!     [`Log::synced`].
//!  5. After a failed write or sync nothing more is written, because the content of the page cache is unknown.

mod disk;
mod error;
#[cfg(any(test, feature = "fake-disk"))]
pub mod fake;
#[cfg(test)]
mod fuzz;
mod index;
mod inspection;
mod log;
mod queue;
mod record;
mod recovery;
mod scan;
mod segment;
mod spare;
#[cfg(test)]
mod tests;
mod types;
mod writer;

pub use disk::{Disk, File, RealDisk};
pub use error::Error;
pub use inspection::Inspection;
pub use log::{Log, State, Synced};
pub use recovery::Damage;
pub use segment::is_segment;
pub use types::{Callback, Entry, LogId, NoObserver, Observer, Options};
