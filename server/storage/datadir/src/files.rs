//! Lists folders, and writes small files.

use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use anyhow::Context;
use durable::Batch;
use tracing::warn;

/// Writes a file in a directory of the member, durably and atomically.
///
/// # Errors
/// If the disk fails.
pub fn write(folder: &Path, name: &str, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
    write_at(&folder.join(name), content)
}

pub(crate) fn write_at(path: &Path, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
    durable::replace(path, content).with_context(|| format!("write {}", path.display()))
}

/// Creates a private directory if it is missing, and makes its name durable.
///
/// # Errors
/// If the disk fails.
pub fn make_dir(dir: &Path) -> anyhow::Result<()> {
    let mut batch = Batch::default();
    let created = batch.create_folder(dir).and_then(|()| batch.sync());
    created.with_context(|| format!("create directory {}", dir.display()))
}

/// Removes files and folders durably, as far as they exist.
pub(crate) fn remove_all(paths: &[PathBuf]) -> anyhow::Result<()> {
    let mut batch = Batch::default();
    for path in paths {
        batch.remove(path).with_context(|| format!("remove {}", path.display()))?;
    }
    batch.sync().with_context(|| format!("sync after the removal of {paths:?}"))
}

/// Logs a warning if other users may enter the directory.
pub(crate) fn warn_if_open(dir: &Path) {
    let mode = fs::metadata(dir).map_or(0, |metadata| metadata.permissions().mode() & 0o777);
    if mode & 0o077 != 0 {
        warn!(
            dir = %dir.display(),
            permission = %format!("{mode:o}"),
            "check file permission: a directory with data is open to others; 700 is recommended"
        );
    }
}

/// The entries of a folder. A missing folder has none.
pub(crate) fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// The regular files in a folder whose names end with `suffix`.
pub(crate) fn files(dir: &Path, suffix: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for path in entries(dir)? {
        if name_of(&path).ends_with(suffix) && fs::symlink_metadata(&path)?.is_file() {
            found.push(path);
        }
    }
    Ok(found)
}

pub(crate) fn holds_files(dir: &Path) -> io::Result<bool> {
    Ok(!entries(dir)?.is_empty())
}

pub(crate) fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// True if a file belongs to the log of this server.
pub(crate) fn is_of_log(path: &Path) -> bool {
    let name = name_of(path);
    is_segment(path) || name.starts_with("spare-") || name == "zeroing.tmp" || name == snapshot::marker::GUARD
}

pub(crate) fn is_segment(path: &Path) -> bool {
    raftlog::is_segment(&name_of(path))
}

/// The absolute path without symbolic links. The path need not exist.
///
/// # Errors
/// If the working directory is gone.
pub fn real_path(path: &Path) -> anyhow::Result<PathBuf> {
    let here = std::path::absolute(path)?;
    let there = here.ancestors().find_map(|above| Some((above, fs::canonicalize(above).ok()?)));
    let (above, mut real) = there.with_context(|| format!("no directory is above {}", path.display()))?;
    for component in here.strip_prefix(above)?.components() {
        match component {
            // The directory before `..` does not exist, so it is not a link.
            Component::ParentDir => drop(real.pop()),
            component => real.push(component),
        }
    }
    Ok(real)
}
