//! The directory of a member that gets a new id, because its log is damaged. After a crash at any of these steps, the
//! next start continues the replacement.
//!
//! ```text
//!   member/rejoin          the cluster has removed the old id
//!   member.replaced/       the old files; the member may only join their cluster
//!   member/damaged/        the same files, once the member has its new id
//! ```

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::repairs::{DAMAGED, OUTVOTED};
use crate::{DataDir, Places, Repairs, Reserve, aside, lock, steps, sync_parent, write};

const MARK: &str = "rejoin";
/// The folder of the old files, in the data directory and in a separate directory of the log.
pub(crate) const REPLACED: &str = "member.replaced";

/// The facts that a member needs to join its cluster again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejoin {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// True if the old member was a learner.
    pub is_learner: bool,
    /// Its peer URLs.
    pub own_urls: Vec<String>,
    /// The peer URLs of the other members.
    pub peer_urls: Vec<String>,
    /// The finding that ended the old member.
    pub reason: String,
}

impl DataDir {
    /// Checks that the member's files can be moved aside, and that a new state fits beside them.
    ///
    /// # Errors
    /// The obstacle.
    pub fn check_replaceable(&self) -> anyhow::Result<()> {
        aside::check(&self.places(), REPLACED)?;
        self.places().check_space_for_a_second_state()
    }

    /// Records that the cluster has removed this member, and unlocks the directory.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn mark_replaced(self, rejoin: &Rejoin) -> anyhow::Result<()> {
        write(&self.member, MARK, serde_json::to_string(rejoin)?)
    }

    /// Moves the files of a marked member aside. Does nothing on other directories.
    ///
    /// # Errors
    /// If the member still runs, or the disk fails. The next call continues.
    pub fn set_aside_if_replaced(data_dir: &Path, wal_dir: &Path) -> anyhow::Result<()> {
        let member = data_dir.join("member");
        if !member.join(MARK).exists() {
            return Ok(());
        }
        let _lock = lock(&member)?;
        Reserve::free(&member);
        aside::move_all(&Places::of(data_dir, wal_dir), REPLACED).map(drop)
    }

    /// The folder with the old files, until the member has its new id.
    pub fn replaced(&self) -> PathBuf {
        aside::folder(&self.member, REPLACED)
    }

    /// The record of an unfinished replacement.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn rejoin(&self) -> anyhow::Result<Option<Rejoin>> {
        let path = self.replaced().join(MARK);
        let read = || anyhow::Ok(serde_json::from_slice(&fs::read(&path)?)?);
        self.replaced().exists().then(read).transpose().with_context(|| format!("read {}", path.display()))
    }

    /// Records the repair, and moves the old files from `member.replaced` to `member/damaged`. Returns that folder. The
    /// member must already have its new id.
    ///
    /// # Errors
    /// If the disk fails. The next call continues.
    pub fn finish_replacement(&self, rejoin: &Rejoin, repairs: &Repairs) -> anyhow::Result<PathBuf> {
        let old = self.replaced();
        let kept = self.member.join(DAMAGED);
        // Start from the list of the old member each time, so that a call that is repeated after a crash counts the
        // repair once.
        repairs.continue_list(&old);
        repairs.record(true, &rejoin.reason);
        let take_in = || {
            // Drop the files of an earlier repair. Move outvoted states out of the old files: `member/damaged` is deleted
            // after the data check, but only the operator may delete an outvoted state.
            steps::clear(&old.join(DAMAGED))?;
            for entry in fs::read_dir(&old)? {
                let name = entry?.file_name();
                if name.to_string_lossy().starts_with(OUTVOTED) {
                    steps::rename(&old.join(&name), &self.member.join(&name))?;
                }
            }
            steps::rename(&old, &kept).and_then(|()| sync_parent(&kept)).and_then(|()| sync_parent(&old))
        };
        take_in().with_context(|| format!("move {} to {}", old.display(), kept.display())).map(|()| kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steps::killed_after;
    use crate::{Founding, Identity};

    #[test]
    fn after_a_kill_at_any_step_the_member_has_one_id_and_its_old_files() {
        const SEGMENT: &str = "0000000000000001-0000000000000001.log";
        let rejoin = Rejoin {
            cluster_id: 1,
            is_learner: false,
            own_urls: Vec::new(),
            peer_urls: Vec::new(),
            reason: "a lost end".to_owned(),
        };
        let founding = |member_id| Founding {
            identity: Identity { cluster_id: 1, member_id },
            founders: Vec::new(),
            peers: Vec::new(),
            adopted: None,
            follows_etcd: false,
        };
        for (changes, wal) in (0..18).flat_map(|changes| [(changes, "data/member/wal"), (changes, "wal")]) {
            let root = tempfile::tempdir().unwrap();
            let data = root.path().join("data");
            let wal = root.path().join(wal);
            let repairs = || Repairs::open(Places::of(&data, &wal), 3);
            let mut dir = DataDir::open(&data, &wal).unwrap();
            dir.save_founding(founding(2)).unwrap();
            fs::write(wal.join(SEGMENT), "").unwrap();
            fs::create_dir(data.join("member/outvoted-1")).unwrap();
            repairs().record(false, "a bad block");
            dir.mark_replaced(&rejoin).unwrap();
            let start = || {
                DataDir::set_aside_if_replaced(&data, &wal)?;
                let mut dir = DataDir::open(&data, &wal)?;
                if let Some(rejoin) = dir.rejoin()? {
                    if dir.founding().is_none() {
                        dir.save_founding(founding(3))?;
                    }
                    dir.finish_replacement(&rejoin, &repairs())?;
                }
                anyhow::Ok(dir.founding().cloned())
            };
            let was_killed = killed_after(changes, || drop(start()));
            assert!(changes < 17 || !was_killed, "there are more steps");
            assert_eq!(start().unwrap(), Some(founding(3)));
            let kept =
                if wal.starts_with(&data) { data.join("member/damaged/wal") } else { wal.join(REPLACED) };
            assert!(kept.join(SEGMENT).exists() && !wal.join(SEGMENT).exists());
            assert_eq!(repairs().done().iter().map(|it| it.has_new_id).collect::<Vec<_>>(), [false, true]);
            repairs().forget_damaged();
            assert!(!kept.exists() && data.join("member/outvoted-1").exists());
        }
    }
}
