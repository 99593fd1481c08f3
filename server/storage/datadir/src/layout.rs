//! Each name and path in a data directory.
//!
//! ```text
//!   <data-dir>/                 0700
//!     member/
//!       covered                 a log entry that the state has, and the members at that entry
//!       damaged/, outvoted-*/   the files from before a repair
//!       data-check              the progress of the background check of the data; it may be missing
//!       disks                   whether snap or the log had a disk of its own
//!       last-reset              the last `etcdutl restore` or `etcdctl member join`; `unfinished-reset` while it runs
//!       lock                    locked while the process lives
//!       peer-addresses          the addresses from which peers with host names have called; it may be missing
//!       quorate-format          format, ids, the members at the first start, the end of etcd's log, and a fence
//!       repair, repairs         the request for a repair, and the list of the last ones
//!       reserve                 reserved disk space; a start on a full disk frees it
//!       survived                exists once `--survivor` has acted
//!       wal/                    the Raft log (or --wal-dir, with a lock of its own)
//!       snap/identity-copy      a copy of quorate-format, with a checksum           ┐ before format 6,
//!       snap/log-end            how far the Raft log was on disk, a second ago      │ these three lie
//!       snap/removed            exists once the member was removed from its cluster ┘ in member
//!       snap/converted          the checksum of the restored database from which the state was made
//!       snap/state/db/          the storage engine's files
//!       snap/state/etcd/        only in a mixed cluster: its database during an import, and the stage of the move
//!       snap/taking-over/db/    the same files, while the first start creates them from a restored database
//!       snap/db                 a copy of the state in etcd's format, or a marker (`docs/internals/decisions/0013-place-of-the-database.md`)
//!       snap/next-copy          such a copy, until it is whole
//!       snap/member.staged/     the new files of `etcdutl restore`, until they are whole
//!       snap/last-copy.db       the last one, while the member cannot keep it up to date
//!     initial-restore/          the directory waits for `--initial-restore`; the files of a running restore
//!     member.before-TIME/       the files from before a restore into snap and wal, or from before both were emptied
//!     member.removed/           the files of a removed member, after a start with `--auto-membership`
//!     member.replaced/          the files of a member with a damaged log, until it has a new id
//!     member.restoring/         an unfinished restore; no member starts on it
//!     member.etcd/              the files of the etcd that used the directory before, after a start with `--adopt`
//! ```

use std::path::{Path, PathBuf};

// In the data directory.
const MEMBER: &str = "member";
pub(crate) const STAGING: &str = "member.restoring";
pub(crate) const KEPT: &str = "member.etcd";
pub(crate) const KEPT_UNFINISHED: &str = "member.etcd.new";

// The folders for old files. Each may lie on several disks.
pub(crate) const ASIDE_PREFIX: &str = "member.";
pub(crate) const ASIDE_BEFORE: &str = "member.before-";
pub(crate) const ASIDE_REMOVED: &str = "member.removed";
pub(crate) const ASIDE_REPLACED: &str = "member.replaced";
/// The end of such a name until all files are there.
pub(crate) const MOVING: &str = ".moving";

// In `member`.
pub(crate) const SNAP: &str = "snap";
pub(crate) const WAL: &str = "wal";
pub(crate) const RECORD: &str = "quorate-format";
pub(crate) const LOCK: &str = "lock";
pub(crate) const RESERVE: &str = "reserve";
pub(crate) const REJOIN: &str = "rejoin";
pub(crate) const LAST_RESET: &str = "last-reset";
pub(crate) const UNFINISHED_RESET: &str = "unfinished-reset";
pub(crate) const DAMAGED: &str = "damaged";
pub(crate) const OUTVOTED: &str = "outvoted-";
/// The file that records a position in the Raft log with its members, in `member`.
pub const COVERED_FILE: &str = "covered";

// In `snap` from format 6 on, and in `member` before.
pub(crate) const RECORD_COPY: &str = "identity-copy";
pub(crate) const REMOVED: &str = "removed";
/// The file that records how far the Raft log is on disk. [`Format::with_records`](crate::Format::with_records) has its folder.
pub const LOG_END_FILE: &str = "log-end";

// In `snap`, and in the folder of the log.
pub(crate) const DB: &str = "db";
pub(crate) const STATE: &str = "state";
pub(crate) const TAKING_OVER: &str = "taking-over";
pub(crate) const GIVING_BACK: &str = "giving-back";
/// The end of the names of etcd's log files.
pub(crate) const ETCD_LOG: &str = ".wal";
/// The end of the names of etcd's Raft snapshots.
pub(crate) const ETCD_SNAPSHOT: &str = ".snap";
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// The paths of a member's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Places {
    /// The folder `member` of the data directory.
    pub member: PathBuf,
    /// The directory of the first state.
    pub state: PathBuf,
    /// The directory of the Raft log.
    pub wal: PathBuf,
}

/// The directories for new files, which later replace the member's.
#[derive(Debug)]
pub struct NewDirs {
    /// For the state. An earlier start may have imported a part of the database already.
    pub state: PathBuf,
    /// For the Raft log. This directory is empty.
    pub wal: PathBuf,
}

impl Places {
    /// The places for these values of `--data-dir` and `--wal-dir`.
    pub fn of(data_dir: &Path, wal_dir: &Path) -> Self {
        Self::in_folder(data_dir.join(MEMBER)).with_wal(wal_dir)
    }

    /// The places for this value of `--data-dir`, without `--wal-dir`.
    pub fn in_data_dir(data_dir: &Path) -> Self {
        Self::in_folder(data_dir.join(MEMBER))
    }

    /// The places for a folder that is, or once was, the folder `member` of a data directory.
    pub fn in_folder(member: PathBuf) -> Self {
        Self { state: member.join(SNAP).join(STATE).join(DB), wal: member.join(WAL), member }
    }

    /// The same places with this value of `--wal-dir`.
    #[must_use]
    pub fn with_wal(self, wal_dir: &Path) -> Self {
        Self { wal: wal_dir.to_owned(), ..self }
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        durable::parent(&self.member)
    }

    /// The folder `snap`.
    pub fn snap(&self) -> PathBuf {
        self.member.join(SNAP)
    }

    /// The path of etcd's database.
    pub fn database(&self) -> PathBuf {
        self.snap().join(DB)
    }

    /// The place of the last copy of the state in etcd's format, while the member cannot keep it up to date.
    pub fn last_copy(&self) -> PathBuf {
        self.snap().join("last-copy.db")
    }

    /// The place of a new copy, until it is whole.
    pub(crate) fn unfinished_copy(&self) -> PathBuf {
        self.snap().join("next-copy")
    }

    /// The folder that contains the directories of the state.
    pub fn states(&self) -> PathBuf {
        self.snap().join(STATE)
    }

    /// The directory for the files of a member that follows etcd.
    pub fn mixed_dir(&self) -> PathBuf {
        self.state.with_file_name("etcd")
    }

    /// The identity file.
    pub fn record(&self) -> PathBuf {
        self.member.join(RECORD)
    }

    /// The file that is locked while a process uses the directory.
    pub fn lock(&self) -> PathBuf {
        self.member.join(LOCK)
    }

    /// The file with the progress of the background check of the data.
    pub fn data_check(&self) -> PathBuf {
        self.member.join("data-check")
    }

    /// The folder that marks a directory as meant for `--initial-restore`, and has the files of a running one.
    pub fn initial_restore(&self) -> PathBuf {
        self.beside("initial-restore")
    }

    /// The data directory into which a snapshot at the path of etcd's database is restored.
    pub fn snapshot_scratch(&self) -> PathBuf {
        self.snap().join(STAGING)
    }

    /// The folder for the new files of a reset, on the disk of `snap`.
    pub(crate) fn staged(&self) -> PathBuf {
        self.snap().join("member.staged")
    }

    /// The note of the last finished reset.
    pub(crate) fn last_reset(&self) -> PathBuf {
        self.member.join(LAST_RESET)
    }

    /// The note of a reset that has begun to move files.
    pub(crate) fn unfinished_reset(&self) -> PathBuf {
        self.member.join(UNFINISHED_RESET)
    }

    /// The place of the log without `--wal-dir`.
    pub(crate) fn usual_wal(&self) -> PathBuf {
        self.member.join(WAL)
    }

    /// The record of the disks at the last start.
    pub(crate) fn disks(&self) -> PathBuf {
        self.member.join("disks")
    }

    /// The mark that `--survivor` has acted.
    pub(crate) fn survived(&self) -> PathBuf {
        self.member.join("survived")
    }

    /// The operator's request for a repair.
    pub(crate) fn repair_request(&self) -> PathBuf {
        self.member.join("repair")
    }

    /// The list of the last repairs.
    pub(crate) fn repair_list(&self) -> PathBuf {
        self.member.join("repairs")
    }

    /// The checksum of the restored database from which the state was made.
    pub(crate) fn converted(&self) -> PathBuf {
        self.snap().join("converted")
    }

    /// An entry of the data directory.
    pub(crate) fn beside(&self, name: &str) -> PathBuf {
        self.member.with_file_name(name)
    }

    /// The records that describe one log and its member. They go when that log is replaced.
    pub(crate) fn records_of_log(&self) -> Vec<PathBuf> {
        [RECORD_COPY, COVERED_FILE, LOG_END_FILE].map(|name| self.in_any_format(name)).concat()
    }

    /// The places of a record that format 6 has moved: the new one, and the old one.
    pub(crate) fn in_any_format(&self, name: &str) -> [PathBuf; 2] {
        [self.snap().join(name), self.member.join(name)]
    }
}
