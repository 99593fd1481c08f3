//! Changes whose order on disk does not matter. They share one sync of each folder.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use crate::files::create_private;
use crate::folders::{create_folders, parent, sync_if_readable};
use crate::killing::kill_point;

/// Makes each change at once. A power cut can undo any of them until [`Batch::sync`] has returned.
///
/// Each method returns the system's error if the disk fails.
#[derive(Debug, Default)]
#[must_use = "the changes are not on disk before `sync`"]
pub struct Batch {
    folders: BTreeSet<PathBuf>,
}

impl Batch {
    /// Includes the name of `path`, which other code or an earlier process has changed.
    pub fn include(&mut self, path: &Path) {
        self.include_folder(parent(path));
    }

    /// Includes all names in a folder.
    pub fn include_folder(&mut self, folder: &Path) {
        self.folders.insert(folder.to_owned());
    }

    /// Creates a private folder with its ancestors. An existing one is included too: a killed process may have created it.
    pub fn create_folder(&mut self, folder: &Path) -> io::Result<()> {
        self.include(folder);
        for new in create_folders(folder)? {
            self.include(&new);
        }
        Ok(())
    }

    /// Replaces the content of a private file. After a power cut, it has the old content or the new one.
    pub fn replace(&mut self, path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
        let unfinished = path.with_added_extension("new");
        let mut file = create_private(&unfinished)?;
        file.write_all(content.as_ref())?;
        file.sync_all()?;
        drop(file);
        self.rename(&unfinished, path)
    }

    /// Renames a file, or a folder without open files.
    pub fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        kill_point()?;
        fs::rename(from, to)?;
        self.include(from);
        self.include(to);
        Ok(())
    }

    /// Moves a file or a folder into another folder.
    pub fn move_into(&mut self, path: &Path, folder: &Path) -> io::Result<()> {
        self.rename(path, &folder.join(path.file_name().unwrap_or_default()))
    }

    /// Removes a file, or a folder with its content, if it exists.
    pub fn remove(&mut self, path: &Path) -> io::Result<()> {
        let found = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            found => found?,
        };
        kill_point()?;
        if found.is_dir() {
            fs::remove_dir_all(path)?;
        } else {
            fs::remove_file(path)?;
        }
        self.folders.retain(|folder| !folder.starts_with(path));
        self.include(path);
        Ok(())
    }

    /// Writes the changes to disk. Later changes then reach the disk after these.
    pub fn sync(&mut self) -> io::Result<()> {
        std::mem::take(&mut self.folders).iter().try_for_each(|folder| sync_if_readable(folder))
    }
}

/// Replaces the content of a private file, in one step and durably.
///
/// # Errors
/// If the disk fails.
pub fn replace(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.replace(path, content)?;
    batch.sync()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::killed_after;

    #[test]
    fn each_changed_folder_is_synced_once() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        let mut batch = Batch::default();
        batch.create_folder(&at("a/b")).unwrap();
        batch.create_folder(&at("gone/inner")).unwrap();
        batch.replace(&at("a/b/one"), "1").unwrap();
        batch.replace(&at("a/b/two"), "2").unwrap();
        batch.move_into(&at("a/b/two"), &at("a")).unwrap();
        batch.remove(&at("gone")).unwrap();
        batch.remove(&at("missing/file")).unwrap();
        assert_eq!(batch.folders, BTreeSet::from([root.path().to_owned(), at("a"), at("a/b")]));
        batch.sync().unwrap();
        assert!(batch.folders.is_empty());
    }

    #[test]
    fn a_killed_replacement_leaves_the_old_content() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        replace(&path, "old").unwrap();
        assert!(killed_after(0, || drop(replace(&path, "new"))));
        assert_eq!(fs::read(&path).unwrap(), b"old");
        replace(&path, "new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }
}
