//! Gives the content of a file a second name.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::Path;

/// Creates or empties a file that only its owner can read.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
}

/// Copies the content of a file to a private one, and syncs that. `fs::copy` would also set its mode.
///
/// # Errors
/// If the disk fails.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let mut source = File::open(from)?;
    let mut target = create_private(to)?;
    io::copy(&mut source, &mut target)?;
    target.sync_all()
}

/// Makes a hard link, or a [`copy`] if no link is possible. The content is then on disk, but not the new name.
///
/// # Errors
/// If the disk fails.
pub fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(fs::canonicalize(from)?, to) {
        Ok(()) => File::open(to)?.sync_all(),
        Err(error) if allows_no_link(&error) => copy(from, to),
        Err(error) => Err(error),
    }
}

/// Makes a symbolic link, or a [`copy`] if no link is possible.
///
/// # Errors
/// If the disk fails.
#[cfg(unix)]
pub fn symlink_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    match std::os::unix::fs::symlink(std::path::absolute(from)?, to) {
        Err(error) if allows_no_link(&error) => copy(from, to),
        linked => linked,
    }
}

fn allows_no_link(error: &io::Error) -> bool {
    use ErrorKind::{CrossesDevices, InvalidInput, PermissionDenied, TooManyLinks, Unsupported};
    matches!(error.kind(), CrossesDevices | InvalidInput | PermissionDenied | TooManyLinks | Unsupported)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_file_on_another_disk_is_copied_and_no_file_is_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let copied = folder.path().join("copied");
        link_or_copy(Path::new("/proc/version"), &copied).unwrap();
        assert_eq!(fs::read(&copied).unwrap(), fs::read("/proc/version").unwrap());
        let linked = folder.path().join("linked");
        link_or_copy(&copied, &linked).unwrap();
        assert_eq!(link_or_copy(&copied, &linked).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&linked).unwrap(), fs::read("/proc/version").unwrap());
    }
}
