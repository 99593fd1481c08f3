//! Lists and copies the files of a stopped member.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The paths of all regular files below `dir`, relative to it and sorted.
pub fn list(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let entry = entry?;
        let name = PathBuf::from(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => found.extend(list(&entry.path())?.iter().map(|below| name.join(below))),
            false => found.extend(entry.file_type()?.is_file().then_some(name)),
        }
    }
    found.sort();
    Ok(found)
}

/// Replaces the directory `to` by a durable copy of `from`. Leaves out sockets, and the reserved space, which is large.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    fs::create_dir(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &to)?;
        } else if entry.file_type()?.is_file() && entry.file_name() != "reserve" {
            fs::copy(entry.path(), &to)?;
            File::open(to)?.sync_all()?;
        }
    }
    [to, to.parent().context("a parent")?].iter().try_for_each(|dir| Ok(File::open(dir)?.sync_all()?))
}
