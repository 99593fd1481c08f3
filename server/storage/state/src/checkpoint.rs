//! Copies the files of a state, so that another member can install them.
//!
//! The state applies further entries while the files are collected. So only the
//! files themselves tell which entry is the last one in them:
//! [`Checkpoint::read`] reads it from there.

use std::path::Path;

use bytes::Bytes;

use crate::storage::{Filters, Storage};
use crate::{EntryHash, Fault, LogId, members, mvcc};

/// The member's own database is open too.
pub(crate) const OPEN_FILES_MAX: i32 = 16;

/// Describes the files of a state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last entry applied.
    pub applied: LogId,
    /// The hash of all entries up to `applied` and of their results.
    pub entry_hash: EntryHash,
    /// The last membership entry: its position in the log, and the membership as the consensus library encodes it.
    pub membership: Option<(LogId, Bytes)>,
}

impl Checkpoint {
    /// Collects the files of a state in `dir`, a new directory on the same file system. Most files are hard links, a
    /// few small ones are copies. Commands are applied meanwhile.
    pub(crate) fn take(storage: &Storage, dir: &Path) -> Result<Self, Fault> {
        storage.checkpoint(dir)?;
        Self::read(dir)
    }

    /// Reads all blocks of the files in a directory, and compares them with the checksums that they got when they were written.
    ///
    /// # Errors
    /// If a file is damaged or missing.
    pub fn verify(dir: &Path) -> Result<(), Fault> {
        Storage::verify_files(dir, OPEN_FILES_MAX)
    }

    /// Reads from the files in a directory which state they contain.
    ///
    /// # Errors
    /// If the files are damaged or do not belong to a state.
    pub fn read(dir: &Path) -> Result<Self, Fault> {
        let storage = Storage::open_read_only(dir, OPEN_FILES_MAX, Filters::Used)?;
        let (applied, entry_hash) = mvcc::applied(&storage)?;
        Ok(Self { applied, entry_hash, membership: members::membership(&storage)? })
    }
}
