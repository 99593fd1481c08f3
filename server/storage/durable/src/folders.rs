//! Creates, syncs and renames folders.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::killing::kill_point;

/// The folder that contains `path`. For a bare name, that is the working directory.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Writes the names in a folder to disk, if its file system can do that.
///
/// # Errors
/// If the folder cannot be opened, or the disk fails.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    // Windows cannot open a folder like a file.
    if cfg!(windows) {
        return Ok(());
    }
    unless_unsupported(File::open(folder)?.sync_all())
}

/// Returns false if the file system of this folder lacks the sync of folders. RocksDB cannot write there.
pub fn can_sync(folder: &Path) -> bool {
    !File::open(folder).and_then(|folder| folder.sync_all()).is_err_and(|error| is_unsupported(&error))
}

/// Writes the name of `path` to disk.
///
/// # Errors
/// If the disk fails.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_if_readable(parent(path))
}

/// A process may be allowed to use a name in a folder that it may not read. Then it has no way to sync that folder.
pub(crate) fn sync_if_readable(folder: &Path) -> io::Result<()> {
    match File::open(folder) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        opened => unless_unsupported(opened?.sync_all()),
    }
}

fn unless_unsupported(synced: io::Result<()>) -> io::Result<()> {
    match synced {
        Err(error) if is_unsupported(&error) => Ok(()),
        synced => synced,
    }
}

fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported)
}

/// Creates a private folder and its missing ancestors, and syncs nothing. Returns the new folders, the deepest first.
///
/// # Errors
/// If the disk fails, or a file is in the way.
pub fn create_folders(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let missing = folder.ancestors().take_while(|above| !above.as_os_str().is_empty() && !above.exists());
    let missing: Vec<PathBuf> = missing.map(Path::to_owned).collect();
    let mut builder = DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(folder)?;
    Ok(missing)
}

/// Renames a folder, and syncs nothing. `lock` is an open file in it. It stays open until the folder has its new name,
/// unless the file system refuses that.
///
/// # Errors
/// If the disk fails.
pub fn rename_folder<Lock>(from: &Path, to: &Path, lock: Lock) -> io::Result<()> {
    kill_point()?;
    match fs::rename(from, to) {
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ResourceBusy) => {
            drop(lock);
            fs::rename(from, to)
        }
        renamed => renamed,
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// A member did not start on a disk that was mounted in squashfs. procfs answers a sync in the same way.
    #[test]
    fn only_a_missing_feature_is_no_error() {
        assert_eq!(File::open("/proc").unwrap().sync_all().unwrap_err().kind(), ErrorKind::InvalidInput);
        sync_folder(Path::new("/proc")).unwrap();
        sync_parent(Path::new("/proc/self")).unwrap();
        assert!(!can_sync(Path::new("/proc")) && can_sync(&std::env::temp_dir()));
        let [eio, einval, enospc, erofs, enosys, eopnotsupp] = [5, 22, 28, 30, 38, 95];
        let is_accepted = |code| unless_unsupported(Err(io::Error::from_raw_os_error(code))).is_ok();
        assert_eq!([einval, enosys, eopnotsupp].map(is_accepted), [true; 3]);
        assert_eq!([eio, enospc, erofs].map(is_accepted), [false; 3]);
        sync_folder(Path::new("/proc/missing")).unwrap_err();
    }
}
