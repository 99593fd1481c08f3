//! The errors of the state machine: refusals of commands, and faults of the
//! member.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use numbering::LogIndex;

use crate::auth::AuthError;

/// The operating system's text for `EIO`. RocksDB reports it as corruption too, if it happens while a database opens.
const EIO: &str = "Input/output error";

/// True if the error reports a full disk. RocksDB's errors have no code for that, only the operating system's text.
pub fn is_full_disk(error: &dyn Display) -> bool {
    error.to_string().contains("No space left on device")
}

/// The reason why a command was refused. It is part of the reply and the same on every member. `server::api::status`
/// turns it into etcd's code and text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The requested revision is older than the last compaction.
    #[error("required revision has been compacted")]
    Compacted,
    /// The requested revision does not exist yet.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// A put with `ignore_value` or `ignore_lease` on a key that does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The lease does not exist.
    #[error("lease not found")]
    LeaseNotFound,
    /// A lease with this id exists already.
    #[error("lease already exists")]
    LeaseExists,
    /// The time to live exceeds etcd's limit of 9,000,000,000 seconds.
    #[error("lease ttl too large")]
    LeaseTtlTooLarge,
    /// The answer would exceed the largest message that gRPC can send.
    #[error("the answer would be too long, ask for less at once")]
    AnswerTooLong,
    /// The keys with a prefix would exceed their limit.
    #[error("the keys with the prefix {prefix:?} would exceed {limit} bytes")]
    PrefixFull {
        /// The prefix.
        prefix: bytes::Bytes,
        /// Its limit in bytes.
        limit: u64,
    },
    /// In a mixed cluster, or at a damaged block: the writes of the command were executed, but its reads failed. This is the only
    /// refusal after a change.
    #[error("the write was executed, but its response is lost")]
    ResponseLost,
    /// In a mixed cluster: a change of the members does not fit the current members.
    #[error("invalid change of the members")]
    MemberChange,
    /// The NOSPACE alarm is active.
    #[error("no space")]
    NoSpace,
    /// The CORRUPT alarm is active.
    #[error("corrupt cluster")]
    Corrupt,
    /// The caller may not do this, or users and roles cannot be changed in this way.
    #[error(transparent)]
    Auth(#[from] AuthError),
}

/// A failure of this member's storage or log. The member cannot trust or reach its state any more: it logs the fault
/// and stops. Only [`Fault::IncompleteAnswer`] and a [bad block](Fault::is_bad_block) in a read are different: they
/// end one answer, and the member continues.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// RocksDB failed to read or write.
    #[error("storage in {}: {source}", path.display())]
    Storage {
        /// The data directory.
        path: PathBuf,
        /// The error of RocksDB.
        source: rocksdb::Error,
    },
    /// A sector of a file stays unreadable, although its disk works.
    #[error("{} has an unreadable sector: {detail}", path.display())]
    BadSector {
        /// The file.
        path: PathBuf,
        /// The error of the read.
        detail: String,
    },
    /// A file operation outside RocksDB failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// Bytes on disk or in the log that this release cannot have written.
    #[error("corrupt {what}: {detail}")]
    Corrupt {
        /// The kind of record.
        what: &'static str,
        /// The reason why it is invalid.
        detail: String,
    },
    /// An entry of etcd's log has no known meaning.
    #[error("cannot follow etcd at entry {index}, after revision {revision}: {reason}")]
    EtcdEntry {
        /// The entry's index.
        index: LogIndex,
        /// The revision before the entry.
        revision: i64,
        /// The cause, and the next step.
        reason: crate::etcd_log::Foreign,
    },
    /// A read failed after its answer was started. The answer ends with this error, and the member continues.
    #[error("the answer broke off: {detail}")]
    IncompleteAnswer {
        /// The inconsistency.
        detail: String,
    },
    /// `db.current` does not name a state directory.
    #[error("{}: {detail}", path.display())]
    Pointer {
        /// The path of `db.current`.
        path: PathBuf,
        /// The content of the file.
        detail: String,
    },
}

impl Fault {
    /// An error of RocksDB for the database in `dir`. For `EIO`, this examines the disk.
    pub(crate) fn of_storage(dir: &Path, source: rocksdb::Error) -> Self {
        Self::Storage { path: dir.to_owned(), source }.or_bad_sector(dir)
    }

    /// Becomes [`Fault::BadSector`] if it is `EIO` for a file in `dir` that has one.
    pub(crate) fn or_bad_sector(self, dir: &Path) -> Self {
        let detail = self.to_string();
        if !detail.contains(EIO) {
            return self;
        }
        let number_after =
            |word: &str| detail.split_once(word)?.1.split([' ', ':']).next()?.parse::<u64>().ok();
        // RocksDB's text is "While pread offset 0 len 10: FILE".
        let part = number_after(" offset ").zip(number_after(" len "));
        let part = part.map_or(0..u64::MAX, |(offset, len)| offset..offset.saturating_add(len));
        let mut files = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        let is_named = |file: &PathBuf| {
            file.file_name().is_some_and(|name| detail.contains(&format!("/{}:", name.display())))
        };
        match files.find(|file| is_named(file) && badsector::is_in(file, part.clone())) {
            Some(path) => Self::BadSector { path, detail },
            None => self,
        }
    }

    /// True if a read has failed with `EIO`, and no sector is to blame.
    pub(crate) fn is_outage(&self) -> bool {
        !matches!(self, Self::BadSector { .. }) && self.to_string().contains(EIO)
    }

    /// True if the stored data is corrupt. Other faults can be temporary, such as a lack of file descriptors.
    pub fn is_damage(&self) -> bool {
        self.is_bad_block() || matches!(self, Self::Corrupt { .. })
    }

    /// True if a file of the state is damaged or lost. A lack of permissions, space, descriptors or memory is no damage.
    pub fn is_damaged_file(&self) -> bool {
        // RocksDB reports some of these as corruption, with the operating system's text.
        const OF_THE_HOST: [&str; 6] = [
            "Permission denied",
            "Operation not permitted",
            "Read-only file system",
            "No space left on device",
            "Too many open files",
            "Cannot allocate memory",
        ];
        let text = self.to_string();
        let is_lost = text.contains("No such file or directory") || matches!(self, Self::Pointer { .. });
        // A manifest that has lost its end can lack a column.
        let lacks_column = text.contains("Column family not found");
        (self.is_damage() || is_lost || lacks_column) && !OF_THE_HOST.iter().any(|cause| text.contains(cause))
    }

    /// True if a file differs from the one that RocksDB wrote, or has an unreadable sector.
    pub fn is_bad_block(&self) -> bool {
        match self {
            Self::Storage { source, .. } => {
                source.kind() == rocksdb::ErrorKind::Corruption && !source.as_ref().contains(EIO)
            }
            other => matches!(other, Self::BadSector { .. }),
        }
    }
}

/// The reason why a command ended early.
pub(crate) enum Stop {
    Refused(Refusal),
    Failed(Fault),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<AuthError> for Stop {
    fn from(error: AuthError) -> Self {
        Self::Refused(error.into())
    }
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        Self::Failed(fault)
    }
}
