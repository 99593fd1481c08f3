//! A file that appears under its name only when it is complete.
//!
//! The data is written to `FILE.part`, which only its owner can read. When all data is on disk, the file is renamed. On
//! an error the partial file is removed. Only a kill or a power failure leaves it behind. Two saves to the same file
//! exclude each other by a lock on the partial file.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use same_file::Handle;

use crate::system;

/// The end of the name of a partial snapshot.
pub const SUFFIX: &str = ".db.part";
/// A partial file counts as abandoned if nobody holds its lock and nobody wrote to it for this time. The lock alone is
/// not enough: hosts that share a file system do not always see each other's locks. Their clocks may differ too.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// The file is synced after this many bytes. A single large sync at the end would delay the log of a member on the same
/// disk.
const SYNC_BYTES: usize = 8 << 20;

/// A partial file.
#[derive(Debug)]
pub struct Part {
    file: File,
    path: PathBuf,
    renamed: bool,
    /// The bytes written since the last sync.
    unsynced: usize,
}

impl Part {
    /// Creates the empty partial file next to `target`.
    ///
    /// # Errors
    /// With etcd's text.
    pub fn create(target: &Path) -> Result<Self, String> {
        let mut path = target.as_os_str().to_owned();
        path.push(".part");
        let path = PathBuf::from(path);
        let shown = path.display().to_string();
        let failed =
            |error: &io::Error| format!("could not open {shown} (open {shown}: {})", gotext::io_error(error));
        loop {
            let file = system::open_private(&path).map_err(|error| failed(&error))?;
            if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
                return Err(format!("could not open {shown}: another process is saving to it"));
            }
            // The previous holder of the lock may have renamed or removed the file. Then opens it again.
            if !is_at(&file, &path).map_err(|error| failed(&error))? {
                continue;
            }
            file.set_len(0).map_err(|error| failed(&error))?;
            return Ok(Self { file, path, renamed: false, unsynced: 0 });
        }
    }

    /// The path of the partial file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Appends data.
    ///
    /// # Errors
    /// With etcd's text.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        let mut written = self.file.write_all(bytes);
        self.unsynced += bytes.len();
        if self.unsynced >= SYNC_BYTES {
            self.unsynced = 0;
            written = written.and_then(|()| self.file.sync_data());
        }
        written.map_err(|error| format!("write {}: {}", self.path.display(), gotext::io_error(&error)))
    }

    /// Syncs the data to disk, renames the file to `target` and syncs the directory.
    ///
    /// # Errors
    /// With etcd's text. If the text says that the directory could not be synced, the file has its name already.
    pub fn finish(mut self, target: &Path) -> Result<(), String> {
        self.file.sync_all().map_err(|error| {
            format!("could not fsync snapshot: sync {}: {}", self.path.display(), gotext::io_error(&error))
        })?;
        fs::rename(&self.path, target).map_err(|error| {
            let from = self.path.display();
            let to = target.display();
            let error = gotext::io_error(&error);
            format!("could not rename {from} to {to} (rename {from} {to}: {error})")
        })?;
        self.renamed = true;
        let directory = durable::parent(target);
        durable::sync_parent(target).map_err(|error| {
            let target = target.display();
            let directory = directory.display();
            format!(
                "saved {target}, but could not fsync its directory: sync {directory}: {}",
                gotext::io_error(&error)
            )
        })
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if self.renamed {
            return;
        }
        if let Err(error) = fs::remove_file(&self.path) {
            crate::log::warn("Failed to cleanup .part file", &[("error", &gotext::io_error(&error))]);
        }
    }
}

/// Removes the partial file of a save that was killed. Returns `false` if the save may still run or has ended.
///
/// # Errors
/// If the file cannot be opened or removed.
pub fn remove_abandoned(path: &Path) -> io::Result<bool> {
    let file = match OpenOptions::new().write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    // While we hold the lock, no save renames or replaces this file.
    if file.try_lock().is_err() || !is_at(&file, path)? {
        return Ok(false);
    }
    let age = file.metadata()?.modified()?.elapsed();
    if age.is_ok_and(|age| age >= ABANDONED_AFTER) { fs::remove_file(path).map(|()| true) } else { Ok(false) }
}

/// Whether the open file still has this path.
fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    match Handle::from_path(path) {
        Ok(current) => Ok(current == Handle::from_file(file.try_clone()?)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.collect()
    }

    #[test]
    fn the_file_is_complete_and_private() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("a.db");
        fs::write(dir.path().join("a.db.part"), "left by a killed save").unwrap();
        let mut part = Part::create(&target).unwrap();
        part.write(b"abc").unwrap();
        assert_eq!(names(dir.path()), ["a.db.part"]);
        part.finish(&target).unwrap();
        assert_eq!(names(dir.path()), ["a.db"]);
        assert_eq!(fs::read(&target).unwrap(), b"abc");
        assert_eq!(fs::metadata(&target).unwrap().permissions().mode() & 0o777, 0o600);

        let mut part = Part::create(&target).unwrap();
        part.write(b"x").unwrap();
        drop(part);
        assert_eq!(names(dir.path()), ["a.db"]);
        assert_eq!(fs::read(&target).unwrap(), b"abc");
    }

    #[test]
    fn refuses_a_second_save_to_the_same_file() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("a.db");
        let first = Part::create(&target).unwrap();
        let refused = Part::create(&target).unwrap_err();
        assert!(refused.ends_with("another process is saving to it"), "{refused}");
        drop(first);
        drop(Part::create(&target).unwrap());
        assert!(names(dir.path()).is_empty());
    }

    #[test]
    fn a_missing_directory_gives_etcds_error() {
        let refused = Part::create(Path::new("/nonexistent/x")).unwrap_err();
        let text = "could not open /nonexistent/x.part (open /nonexistent/x.part: no such file or directory)";
        assert_eq!(refused, text);
    }
}
