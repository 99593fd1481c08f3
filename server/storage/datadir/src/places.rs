//! The places of a member's files, for code that reads them without a [`DataDir`](crate::DataDir).

use std::path::{Path, PathBuf};

use crate::access::quoted;
use crate::from_etcd::files;
use crate::to_etcd::{is_of_log, is_segment};
use crate::{STATE, holds_files, identity_copy};

/// The paths of a member's files.
#[derive(Debug, Clone)]
pub struct Places {
    /// The folder `member` of the data directory.
    pub member: PathBuf,
    /// The directory of the first state.
    pub state: PathBuf,
    /// The directory of the Raft log.
    pub wal: PathBuf,
}

impl Places {
    /// The places for these values of `--data-dir` and `--wal-dir`.
    pub fn of(data_dir: &Path, wal_dir: &Path) -> Self {
        Self::in_folder(data_dir.join("member"), wal_dir)
    }

    /// The places for a folder that is, or once was, the folder `member` of a data directory.
    pub fn in_folder(member: PathBuf, wal_dir: &Path) -> Self {
        Self { state: member.join("snap").join(STATE).join("db"), member, wal: wal_dir.to_owned() }
    }

    /// The folder `snap`.
    pub fn snap(&self) -> PathBuf {
        self.member.join("snap")
    }

    /// The directory for the files of a member that follows etcd.
    pub fn mixed_dir(&self) -> PathBuf {
        self.state.with_file_name("etcd")
    }

    /// The member's id. `None`: its file is missing or damaged.
    pub fn member_id(&self) -> Option<u64> {
        let founding = match identity_copy::replacement(&self.member) {
            Some(copy) => crate::parse_founding(&self.member, &copy).ok(),
            None => crate::read_founding(&self.member).ok().flatten(),
        };
        Some(founding?.identity.member_id)
    }

    /// Returns true if the state's directory has files. Otherwise its disk may not be mounted.
    pub fn has_files_of_state(&self) -> bool {
        // RocksDB creates an empty folder when it looks for a database.
        self.folders_of_state().any(|folder| holds_files(&folder).unwrap_or(false))
    }

    /// Returns true if the log's directory has files of this server. Otherwise its disk may not be mounted.
    pub fn has_files_of_log(&self) -> bool {
        let is_own = |path: &PathBuf| is_of_log(path) || path.ends_with("lock") || path.ends_with("reserve");
        files(&self.wal, "").is_ok_and(|files| files.iter().any(is_own))
    }

    /// Returns true if the log's directory has a segment.
    pub fn has_segments(&self) -> bool {
        files(&self.wal, "").is_ok_and(|files| files.iter().any(|path| is_segment(path)))
    }

    /// Checks that another member's state fits beside this one.
    ///
    /// # Errors
    /// If it probably does not.
    pub fn check_space_for_a_second_state(&self) -> anyhow::Result<()> {
        let tables = self.folders_of_state().flat_map(|folder| files(&folder, ".sst").unwrap_or_default());
        let needed: u64 = tables.filter_map(|table| Some(table.metadata().ok()?.len())).sum();
        let disk = rustix::fs::statvfs(self.snap())?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        anyhow::ensure!(
            needed <= free,
            "a second state needs {needed} bytes on the disk of {}",
            self.snap().display()
        );
        Ok(())
    }

    /// The command that allows one repair of this member.
    pub fn repair_command(&self) -> String {
        format!("etcdutl repair {}", absolute(self.data_dir()))
    }

    /// The command that saves the data of this member.
    pub fn salvage_command(&self) -> String {
        let wal = match self.wal == self.member.join("wal") {
            true => String::new(),
            false => format!(" --wal-dir {}", absolute(&self.wal)),
        };
        format!("etcdutl snapshot salvage {} salvaged.db{wal}", absolute(self.data_dir()))
    }

    /// Advice for a member that cannot trust its own files. Error messages end with it.
    pub fn if_damaged(&self) -> String {
        format!(
            "if a file is damaged or lost, and this is the last copy of the data, keep the directory, stop the member, and save \
             its data with `{}`: see \
             /usr/share/quorate/server/docs/runbooks.md#the-last-copy-is-damaged",
            self.salvage_command()
        )
    }

    fn folders_of_state(&self) -> impl Iterator<Item = PathBuf> {
        let entries = self.state.parent().and_then(|dir| dir.read_dir().ok());
        entries.into_iter().flatten().flatten().map(|entry| entry.path())
    }

    fn data_dir(&self) -> &Path {
        self.member.parent().unwrap_or(&self.member)
    }
}

fn absolute(path: &Path) -> String {
    quoted(&std::path::absolute(path).unwrap_or_else(|_| path.to_owned()))
}
