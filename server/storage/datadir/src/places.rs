//! The places of a member's files, for code that reads them without a [`DataDir`](crate::DataDir).

use std::path::{Path, PathBuf};

use crate::STATE;
use crate::access::quoted;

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
        let member = data_dir.join("member");
        Self { state: member.join("snap").join(STATE).join("db"), member, wal: wal_dir.to_owned() }
    }

    /// The directory for the files of a member that follows etcd.
    pub fn beside_etcd(&self) -> PathBuf {
        self.state.with_file_name("etcd")
    }

    /// The member's id. `None`: its file is missing or damaged.
    pub fn member_id(&self) -> Option<u64> {
        Some(crate::read_founding(&self.member).ok()??.identity.member_id)
    }

    /// Advice for a member that cannot trust its own files. Error messages end with it.
    pub fn if_damaged(&self) -> String {
        let absolute = |path: &Path| quoted(&std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
        let data_dir = absolute(self.member.parent().unwrap_or(&self.member));
        let wal = match self.wal == self.member.join("wal") {
            true => String::new(),
            false => format!(" --wal-dir {}", absolute(&self.wal)),
        };
        format!(
            "if a file is damaged or lost, and the other members have a leader, remove this member from the cluster, rename \
             its directory and add it as a new one; otherwise keep the directory, stop the member, and save its data with \
             `etcdutl snapshot salvage {data_dir} salvaged.db{wal}`: see \
             /usr/share/quorate/server/docs/emergencies.md#a-file-is-damaged"
        )
    }
}
