//! Gives the files that root has made to the member's user.

use std::io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem, Unsupported};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context;
use tracing::warn;

use crate::files::{entries, name_of};
use crate::layout::{ASIDE_PREFIX, LOST_AND_FOUND, Places};

/// A user and a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    /// The id of the user.
    pub user: u32,
    /// The id of the group.
    pub group: u32,
}

impl Owner {
    /// Takes the member's files, and the folders that were `created` above them. Old files keep their owner.
    pub(super) fn take(self, places: &Places, created: &[PathBuf]) -> anyhow::Result<()> {
        let above = created.iter().map(PathBuf::as_path).chain([places.data_dir()]);
        for folder in above.filter(|folder| folder.exists()) {
            self.check_link(folder).with_context(|| self.failure(folder))?;
            self.take_one(&fs::canonicalize(folder)?).with_context(|| self.failure(folder))?;
        }
        for folder in [&places.member, &places.snap(), &places.wal] {
            self.check_link(folder).with_context(|| self.failure(folder))?;
            self.take_all(&fs::canonicalize(folder)?).with_context(|| self.failure(folder))?;
        }
        Ok(())
    }

    /// The member can write to its directory. A link of its own must not gain it a folder of another user.
    fn check_link(self, folder: &Path) -> io::Result<()> {
        let entry = fs::symlink_metadata(folder)?;
        if !entry.is_symlink() || entry.uid() == 0 || fs::metadata(folder)?.uid() == self.user {
            return Ok(());
        }
        Err(io::Error::other(
            "it is a link to a folder of another user: change that folder's owner, and repeat the command",
        ))
    }

    fn take_all(self, path: &Path) -> io::Result<()> {
        let entry = fs::symlink_metadata(path)?;
        if entry.is_symlink() {
            return Ok(());
        }
        if entry.is_dir() {
            for inner in entries(path)? {
                let name = name_of(&inner);
                if !name.starts_with(ASIDE_PREFIX) && name != LOST_AND_FOUND {
                    self.take_all(&inner)?;
                }
            }
        }
        self.take_one(path)
    }

    /// Some file systems have no owners, and let the member use all files. Otherwise its start names the file.
    fn take_one(self, path: &Path) -> io::Result<()> {
        if fs::symlink_metadata(path)?.uid() == self.user {
            return Ok(());
        }
        match lchown(path, Some(self.user), Some(self.group)) {
            Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | Unsupported) => {
                warn!(path = %path.display(), %error, "cannot give a file to the member's user");
                Ok(())
            }
            changed => changed,
        }
    }

    fn failure(self, folder: &Path) -> String {
        format!("give {} to the user {}", folder.display(), self.user)
    }
}
