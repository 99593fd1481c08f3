//! The folder for `--initial-restore`. It marks a directory without data as meant for a restore, and has the files of a
//! running one.
//!
//! ```text
//!   initial-restore/ATTEMPT/member ─► member
//! ```

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::{DataDir, holds_files, make_dir, steps, sync_parent};

const FOLDER: &str = "initial-restore";

impl DataDir {
    /// The folder. It may be missing.
    pub fn restore_folder(&self) -> PathBuf {
        self.member.with_file_name(FOLDER)
    }

    /// Marks the directory, and deletes the files of a killed restore.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn await_restore(&self) -> anyhow::Result<()> {
        let folder = self.restore_folder();
        make_dir(&folder)?;
        let clear = || folder.read_dir()?.try_for_each(|entry| steps::clear(&entry?.path()));
        clear().with_context(|| format!("clear {}", folder.display()))
    }

    /// Removes the mark. The member must belong to a cluster.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn stop_awaiting_restore(&self) -> anyhow::Result<()> {
        let folder = self.restore_folder();
        steps::clear(&folder).with_context(|| format!("remove {}", folder.display()))
    }

    /// Replaces the member's empty files by those of the data directory `restored`, and unlocks the directory.
    ///
    /// # Errors
    /// If the member has data, or the disk fails.
    pub fn fill_from(mut self, restored: &Path) -> anyhow::Result<()> {
        self.forget_emptied()?;
        let member = &self.member;
        let has_log =
            holds_files(&member.join("wal")).with_context(|| format!("read {}", member.display()))?;
        ensure!(
            self.founding.is_none() && self.restored.is_none() && !has_log,
            "{} has data: rename it, and start again",
            member.display()
        );
        steps::clear(member)
            .and_then(|()| steps::rename(&restored.join("member"), member))
            .and_then(|()| sync_parent(member))
            .with_context(|| format!("move the restored files to {}", member.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a restore deleted a Raft log that had lost its other files.
    #[test]
    fn a_restore_replaces_no_raft_log() {
        let root = tempfile::tempdir().unwrap();
        let wal = root.path().join("member/wal");
        let restored = root.path().join("restored");
        let dir = DataDir::open(root.path(), &wal).unwrap();
        std::fs::create_dir_all(restored.join("member")).unwrap();
        std::fs::write(wal.join("segment"), "entries").unwrap();
        assert!(dir.fill_from(&restored).unwrap_err().to_string().contains("has data"));
        assert!(wal.join("segment").exists());
    }
}
