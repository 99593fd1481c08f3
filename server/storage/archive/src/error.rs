//! Errors of the archive.

use std::io;
use std::path::PathBuf;

use state::Fault;
use state::snapshot::{ExportError, ImportError};

use crate::part::Damage;
use crate::{Branch, time};

/// The reason why the archive cannot be written, or why a state cannot be restored from it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store refused, or did not answer.
    #[error(transparent)]
    Store(#[from] objects::Error),
    /// There is no state at this URL.
    #[error(
        "{url}: there is no archive: use the URL of --archive, and check that its folder base/ has a state"
    )]
    NoArchive {
        /// The URL.
        url: String,
    },
    /// Two branches have entries of the same period, and no branch was chosen.
    #[error(
        "the branches {earlier} and {later} were written at the same time, or a clock was wrong: choose one with --branch"
    )]
    Overlap {
        /// The branch that began first.
        earlier: Branch,
        /// The other branch.
        later: Branch,
    },
    /// The archive does not have the chosen branch.
    #[error("the archive has no branch {branch}: `snapshot list` shows all branches")]
    NoBranch {
        /// The chosen branch.
        branch: Branch,
    },
    /// The clock of the archive has reached the requested time more than once.
    #[error(
        "a member's clock was set back, so it passed {} at revision {first} and again at revision {last}: choose one \
         with --to-revision", time::show(*time)
    )]
    ClockSetBack {
        /// The requested time, in milliseconds since 1970.
        time: u64,
        /// The revision when the clock first reached this time.
        first: i64,
        /// The revision when the clock last reached it.
        last: i64,
    },
    /// The archive has several clusters, and no branch was chosen.
    #[error("the archive has several clusters: choose a branch with --branch: {}", list(branches))]
    SeveralClusters {
        /// The branches of these clusters.
        branches: Vec<Branch>,
    },
    /// The first state is newer than the target.
    #[error("the archive begins at {}, revision {revision}: `snapshot list` shows all periods", time::show(*time))]
    TooEarly {
        /// The revision of the first state.
        revision: i64,
        /// The time of the first state, in milliseconds since 1970.
        time: u64,
    },
    /// The branch ends before the requested revision.
    #[error(
        "this branch of the archive ends at revision {revision}: `snapshot list` shows all branches, --branch selects one"
    )]
    TooLate {
        /// The last revision.
        revision: i64,
    },
    /// Log entries are missing.
    #[error(
        "the log entries from {from} to {to} are missing: `snapshot list` shows to which times one can go back"
    )]
    Gap {
        /// The first missing entry.
        from: u64,
        /// The last missing entry.
        to: u64,
    },
    /// An object is cut off or damaged.
    #[error("{url}: {damage}")]
    Damaged {
        /// The URL of the object.
        url: String,
        /// The damage.
        damage: Damage,
    },
    /// The state that was computed differs from the cluster's.
    #[error(
        "after the log entry {index}, the restored state has revision {found}, but the cluster had {expected}: the \
         archive was written by another version of the server, or an object is damaged"
    )]
    Differs {
        /// The log entry.
        index: u64,
        /// The revision in the archive.
        expected: i64,
        /// The revision of the restored state.
        found: i64,
    },
    /// The snapshot in the archive is damaged.
    #[error("{url} is damaged or cannot be read: {error}")]
    Base {
        /// The URL of the object.
        url: String,
        /// The reason.
        error: BaseError,
    },
    /// The state cannot be written as a snapshot.
    #[error(transparent)]
    Export(#[from] ExportError),
    /// The state cannot be read or written.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// A local file cannot be written.
    #[error("{path}: {error}", path = path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// A thread panicked.
    #[error("a thread of the archive failed: {0}")]
    Thread(#[from] tokio::task::JoinError),
}

impl Error {
    /// Returns true if a temporary file failed, for example on a full disk. The archive may be sound.
    pub fn is_local(&self) -> bool {
        matches!(self, Self::File { .. } | Self::Fault(Fault::Storage { .. } | Fault::Io { .. }))
    }

    /// Returns true if an object is gone or damaged. Another try would fail again, but another object may help.
    pub fn is_damage(&self) -> bool {
        use objects::Error::{Missing, NotEncrypted, Undecryptable};
        match self {
            Self::Store(error) => {
                matches!(error, Missing { .. } | NotEncrypted { .. } | Undecryptable { .. })
            }
            Self::Damaged { .. } | Self::Base { .. } => true,
            _ => false,
        }
    }
}

/// The reason why a state in the archive cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BaseError {
    /// The file is cut off or damaged.
    #[error(transparent)]
    File(#[from] snapshot::Error),
    /// It is not a snapshot file.
    #[error(transparent)]
    Image(#[from] snapshot::bbolt::Error),
    /// A row is invalid.
    #[error(transparent)]
    Import(#[from] ImportError),
}

fn list(branches: &[Branch]) -> String {
    branches.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
