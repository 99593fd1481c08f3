//! The directory of a member that was removed from its cluster. It may have the last copy of the data.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use tracing::warn;

use crate::{DataDir, IF_REMOVED, Places, aside, lock, sync_parent, write};

const REMOVED_FILE: &str = "removed";
/// The folder for the files of a removed member, in the data directory and in a separate directory of the log.
const SET_ASIDE: &str = "member.removed";

impl DataDir {
    /// Records that the member was removed from its cluster. No member starts on this directory again, until
    /// [`DataDir::forget_removal`].
    pub fn mark_removed(&self) -> anyhow::Result<()> {
        self.format().with_records(|folder| write(folder, REMOVED_FILE, ""))
    }

    /// Lets a member start on the directory of a removed one, for `--force-new-cluster`. Does nothing on other
    /// directories.
    ///
    /// # Errors
    /// If the removed member still runs, or this user may not change the directory.
    pub fn forget_removal(data_dir: &Path) -> anyhow::Result<()> {
        let member = data_dir.join("member");
        let Some(mark) = find_mark(&member) else { return Ok(()) };
        let _lock = lock(&member)?;
        fs::remove_file(&mark)
            .and_then(|()| sync_parent(&mark))
            .with_context(|| format!("remove {}", mark.display()))?;
        warn!(
            data_dir = %data_dir.display(),
            "this member was removed from its cluster: the new cluster lacks all writes after the removal"
        );
        Ok(())
    }

    /// Moves the files of a removed member to `member.removed`, so that a new member can start. They replace those of an
    /// earlier removal. Does nothing on other directories.
    ///
    /// # Errors
    /// If the removed member still runs, or the disk fails. The next call continues.
    pub fn set_aside_if_removed(data_dir: &Path, wal_dir: &Path) -> anyhow::Result<()> {
        let places = Places::of(data_dir, wal_dir);
        if find_mark(&places.member).is_none() {
            return Ok(());
        }
        let _lock = lock(&places.member)?;
        let aside = aside::move_all(&places, SET_ASIDE)?;
        warn!(path = %aside.display(), "this member was removed from its cluster: it has set its data aside, and joins as a new one");
        Ok(())
    }

    /// Returns true if the data directory has the folder `member.removed`.
    pub fn has_set_aside(&self) -> bool {
        aside::folder(&self.member, SET_ASIDE).exists()
    }
}

/// The format may have changed since the mark was written.
fn find_mark(member: &Path) -> Option<PathBuf> {
    [member.join("snap"), member.to_owned()]
        .map(|folder| folder.join(REMOVED_FILE))
        .into_iter()
        .find(|mark| mark.exists())
}

pub(super) fn refuse(data_dir: &Path) -> anyhow::Result<()> {
    ensure!(
        find_mark(&data_dir.join("member")).is_none(),
        "{} belongs to a member that has been permanently removed from its cluster: {IF_REMOVED}",
        data_dir.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::from_etcd::files;
    use crate::steps::killed_after;

    #[test]
    fn a_removed_member_does_not_come_back() {
        let root = tempfile::tempdir().unwrap();
        let open = || DataDir::open(root.path(), &root.path().join("member/wal"));
        open().unwrap().mark_removed().unwrap();
        assert!(open().unwrap_err().to_string().contains("permanently removed"));
        DataDir::forget_removal(root.path()).unwrap();
        open().unwrap();
    }

    #[test]
    fn the_files_of_the_last_removed_member_stay_after_a_kill_at_any_step() {
        let segment = |round: usize| format!("{round:016x}-{round:016x}.log");
        for (changes, wal) in (0..9).flat_map(|changes| [(changes, "data/member/wal"), (changes, "wal")]) {
            let root = tempfile::tempdir().unwrap();
            let data = root.path().join("data");
            let wal = root.path().join(wal);
            for round in 0..2 {
                DataDir::open(&data, &wal).unwrap().mark_removed().unwrap();
                fs::write(wal.join(segment(round)), "").unwrap();
                killed_after(changes, || drop(DataDir::set_aside_if_removed(&data, &wal)));
                DataDir::set_aside_if_removed(&data, &wal).unwrap();
                assert!(DataDir::open(&data, &wal).unwrap().has_set_aside());
                assert_eq!(files(&wal, ".log").unwrap(), [] as [std::path::PathBuf; 0]);
                let kept = if wal.starts_with(&data) {
                    data.join(SET_ASIDE).join("wal")
                } else {
                    wal.join(SET_ASIDE)
                };
                assert_eq!(files(&kept, ".log").unwrap(), [kept.join(segment(round))]);
            }
        }
    }
}
