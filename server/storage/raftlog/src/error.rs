//! The errors of the log. The member cannot recover from any of them and stops.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use numbering::LogPosition;

/// An error of the log. It can be cloned, because all callers that wait for a flush get it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// A disk operation failed.
    #[error("raft log: cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
    /// Invalid bytes in a place that had been synced.
    #[error("raft log: {} is damaged at offset {offset}: {detail}", path.display())]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// Where the damage begins.
        offset: u64,
        /// The reason why the bytes are invalid.
        detail: String,
    },
    /// The directory contains the log of another program, of a newer version or of another member.
    #[error("raft log: {}: {detail}", path.display())]
    Format {
        /// The file or directory.
        path: PathBuf,
        /// The reason for the refusal.
        detail: String,
    },
    /// An append that would leave a gap or overwrite entries.
    #[error("raft log: entry {found} is out of order, expected entry {expected}")]
    Gap {
        /// The index that must come next.
        expected: LogPosition,
        /// The index of the given entry.
        found: LogPosition,
    },
    /// An entry that is too large: offsets in a segment have 32 bits.
    #[error("raft log: an entry of {bytes} bytes is too large")]
    TooLarge {
        /// The size of the payload.
        bytes: usize,
    },
    /// The log was closed before the operation could be written.
    #[error("raft log: closed")]
    Closed,
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { action, path: path.to_path_buf(), source: Arc::new(source) }
    }

    pub(crate) fn damaged(path: &Path, offset: u64, detail: impl Into<String>) -> Self {
        Self::Damaged { path: path.to_path_buf(), offset, detail: detail.into() }
    }

    /// Converts to an I/O error with the same kind (`StorageFull` for a full disk).
    pub fn into_io(self) -> io::Error {
        let kind = match &self {
            Self::Io { source, .. } => source.kind(),
            Self::Damaged { .. } => io::ErrorKind::InvalidData,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, self)
    }
}
