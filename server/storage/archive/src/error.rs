//! Errors of the archive.

use std::io;
use std::path::PathBuf;

use state::Fault;
use state::snapshot::{ExportError, ImportError};

use crate::marks::Start;
use crate::part::Damage;
use crate::plan::{Rival, Suspect};
use crate::{Branch, Moment, time};

/// The reason why the archive cannot be written, or why a state cannot be restored from it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store refused, or did not answer.
    #[error(transparent)]
    Store(#[from] objects::Error),
    /// There is no state at this URL.
    #[error(
        "{url}: there is no archive, or it has lost its base backups: use the URL of --archive, and check its folder base/"
    )]
    NoArchive {
        /// The URL.
        url: String,
    },
    /// Two branches have entries of the same period, and no branch was chosen.
    #[error(
        "the branch {earlier} went on after {later} had begun: two clusters have written the archive, the members ran on other \
         disks for a while, or a clock was wrong"
    )]
    Overlap {
        /// The branch that began first.
        earlier: Branch,
        /// The other branch.
        later: Branch,
    },
    /// The newest branch may lack data, and no branch was chosen.
    #[error("{0}")]
    Suspect(Suspect),
    /// Another cluster writes the archive too.
    #[error("{0}")]
    Rival(Rival),
    /// The store lacks a branch that is newer than all others.
    #[error(
        "the cluster has archived its data up to {} in the branch {branch}, but this folder has no base backup of it: the \
         backup was deleted, or each host has its own folder at this path", time::show(*time)
    )]
    BranchLost {
        /// The branch.
        branch: Branch,
        /// Its recorded end, in milliseconds since 1970.
        time: u64,
    },
    /// A later branch has had the target, but has no state before it.
    #[error(
        "the cluster went on in the branch {branch} at {}, revision {}, but the base backup that this restore needs there is \
         missing, or not complete yet", time::show(start.time), start.revision
    )]
    StartLost {
        /// The later branch.
        branch: Branch,
        /// Its beginning.
        start: Start,
    },
    /// The branch ends before its recorded end.
    #[error(
        "the archive ends at {}, revision {}, but the cluster has archived later entries: the newest objects are missing",
        time::show(end.time), end.revision
    )]
    EndLost {
        /// The end of the remaining objects.
        end: Moment,
    },
    /// The branch has lost the mark of its end.
    #[error(
        "the archive ends at {}, revision {}, but the object that records its end is missing: newer objects may be missing too",
        time::show(end.time), end.revision
    )]
    EndUnknown {
        /// The end of the remaining objects.
        end: Moment,
    },
    /// The requested time lies after one branch, and before the next one of the same cluster.
    #[error(
        "the archive has nothing between revision {} at {} and revision {} at {}",
        before.revision, time::show(before.time), after.revision, time::show(after.time)
    )]
    BetweenBranches {
        /// The end of the earlier branch.
        before: Moment,
        /// The beginning of the later one.
        after: Moment,
    },
    /// The archive does not know when some entries were applied.
    #[error(
        "the archive does not know the data at {}: the cluster had revision {} at {}, and revision {} at {}; the times of the \
         changes in between were lost, as in a crash or an election",
        time::show(*time), before.revision, time::show(before.time), after.revision, time::show(after.time)
    )]
    TimeUnknown {
        /// The requested time, in milliseconds since 1970.
        time: u64,
        /// The last known state before it.
        before: Moment,
        /// The first known state after it.
        after: Moment,
    },
    /// The archive does not have the chosen branch.
    #[error("the archive has no branch {branch}: `snapshot list` shows all branches")]
    NoBranch {
        /// The chosen branch.
        branch: Branch,
    },
    /// The clock of the archive has reached the requested time more than once.
    #[error(
        "a member's clock was set back, so it passed {} at revision {first} and again at revision {last}", time::show(*time)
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
    #[error("the archive has several clusters")]
    SeveralClusters,
    /// The first state is newer than the target.
    #[error("the archive begins at {}, revision {revision}", time::show(*time))]
    TooEarly {
        /// The revision of the first state.
        revision: i64,
        /// The time of the first state, in milliseconds since 1970.
        time: u64,
    },
    /// The branch ends before the requested revision.
    #[error("this branch of the archive ends at revision {revision}")]
    TooLate {
        /// The last revision.
        revision: i64,
    },
    /// Log entries are missing.
    #[error("the log entries from {from} to {to} are missing")]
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
    /// The hash of the state that was computed differs from the cluster's.
    #[error(
        "the restored state does not have the hash that the cluster recorded at revision {revision}: recorded {recorded}, \
         restored {found}"
    )]
    OtherHash {
        /// The revision of both hashes.
        revision: i64,
        /// The cluster's hash.
        recorded: u32,
        /// The hash of the restored state.
        found: u32,
    },
    /// The rows of the state contradict each other.
    #[error("the restored state has errors ({count}); the first one: {first}")]
    Rows {
        /// The first contradiction.
        first: String,
        /// The number of all.
        count: u64,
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
