//! Converts the state to etcd's database file and back.
//!
//! ```text
//!   database ─► snapshot of RocksDB ─► Image: ten buckets in order ─► database file of etcd, Hash call
//!   database ─► the new records of each snapshot ─► Copy: a database file of etcd that follows the state
//!   database file of etcd ─► restore: checks each row ─► a new state, for a new log
//!   file of the archive ─► continue_from ─► the same state, for the entries that follow in the same log
//!   file from etcd's leader ─► follow ─► etcd's state, for the entries that follow in etcd's log
//! ```
//!
//! Invariants
//!  1. All buckets of an [`Image`] show the state after the same batch. So
//!     records match the revision of the last compaction, keys match their
//!     leases, and members match the last log entry.
//!  2. An image taken during a compaction is valid. The remaining records of a
//!     key are always the newest ones, including all that are still needed. etcd
//!     finishes a compaction that was scheduled but not completed.
//!  3. A restored state gives the same image as the one it was restored from,
//!     except for the members and the position in the log.

mod copy;
mod error;
mod export;
mod import;
pub mod salvage;

use snapshot::schema::Version;

pub use copy::{Copy, Resumed};
pub use error::{ExportError, ImportError, Problem};
pub use export::{Image, WithGrants};
pub use import::{Progress, Restore, Restored, Sent, continue_from, follow, restore};

/// The version of etcd that defines these buckets.
const STORAGE_VERSION: &str = "3.7.0";

fn version(text: &str) -> Version {
    text.parse().expect("a version of this release")
}
