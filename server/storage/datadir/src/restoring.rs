//! Fills a data directory during a restore.
//!
//! The restore writes to a temporary directory and renames it at the end. The
//! temporary directory is inside the data directory, because the data directory
//! may be a separate file system.
//!
//! ```text
//!   member.restoring ─► member
//! ```
//!
//! If a restore is killed, no member starts on the temporary directory. The next
//! restore deletes its files.
//!
//! Earlier releases used the same name at their first start on a restored directory.
//! This release finishes such a start:
//!
//! ```text
//!   1. member ─► member.taken-over    2. member.restoring ─► member    3. member.taken-over deleted
//! ```

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use snapshot::directory::{FIRST, is_database};

use super::from_etcd::files;
use super::{lock, make_dir, real_path, steps, sync_parent};

const MEMBER: &str = "member";
const RESTORING: &str = "member.restoring";

/// The restored files, after an earlier release has replaced them.
const TAKEN_OVER: &str = "member.taken-over";

/// Refuses a directory with an unfinished restore. Finishes the first start of an earlier release.
pub(super) fn finish_interrupted(data_dir: &Path) -> anyhow::Result<()> {
    let member = data_dir.join(MEMBER);
    let unfinished = data_dir.join(RESTORING);
    let taken = data_dir.join(TAKEN_OVER);
    if !unfinished.exists() && !taken.exists() {
        return Ok(());
    }
    if !member.exists() && !taken.exists() {
        bail!("the restore to {} has not finished: restore the snapshot again", unfinished.display());
    }
    let lock = if unfinished.exists() { Some(lock(&unfinished)?) } else { None };
    if !member.exists() {
        steps::rename(&unfinished, &member).with_context(|| format!("rename to {}", member.display()))?;
        sync_parent(&member).with_context(|| format!("sync {}", data_dir.display()))?;
    }
    drop(lock);
    // If the path to the directory contained a link, the earlier release wrote the new log there.
    ensure!(
        !taken.join("wal").exists() || files(&taken.join("wal"), ".log")?.is_empty(),
        "{} contains the log of this member: move the files of the log to its directory, and rename this one",
        taken.display()
    );
    for left in [unfinished, taken] {
        steps::clear(&left).with_context(|| format!("remove {}", left.display()))?;
    }
    Ok(())
}

/// Moves a restored log back to its place. If the log was outside the member's directory, an earlier release moved it
/// to `restored` before it wrote its own log, and may have been interrupted. The unfinished log is moved to `restored`.
pub(super) fn return_log(member: &Path, wal_dir: &Path) -> anyhow::Result<()> {
    let aside = wal_dir.join("restored");
    let place = wal_dir.join(FIRST);
    let moved = aside.join(FIRST);
    if !moved.exists() || place.exists() || !is_database(&member.join("snap").join("db"))? {
        return Ok(());
    }
    let _lock = lock(wal_dir)?;
    let exchange = || -> io::Result<()> {
        for path in files(wal_dir, ".log")? {
            steps::rename(&path, &aside.join(path.file_name().unwrap_or_default()))?;
        }
        steps::rename(&moved, &place)
    };
    exchange().with_context(|| format!("move the log in {} back", aside.display()))
}

/// Returns true if a restore may fill the directory. The directory must be missing or empty. The files of a killed restore
/// and `lost+found` do not count.
///
/// # Errors
/// If the directory cannot be read.
pub fn is_free(data_dir: &Path) -> io::Result<bool> {
    match fs::read_dir(data_dir) {
        Ok(entries) => {
            for entry in entries {
                if ![RESTORING, "lost+found"].map(OsString::from).contains(&entry?.file_name()) {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// A data directory during a restore. If the value is dropped before [`Restoring::complete`], the files are deleted.
#[derive(Debug)]
pub struct Restoring {
    data_dir: PathBuf,
    member: PathBuf,
    wal: PathBuf,
    /// Whether this restore created the directory of the log, outside the member's directory.
    wal_created: bool,
    /// Whether this restore created the data directory.
    created: bool,
    complete: bool,
    /// Keeps other restores and members out.
    _lock: File,
}

impl Restoring {
    /// Prepares the temporary directory. Creates the data directory if it is missing.
    ///
    /// # Errors
    /// If the disk fails, or another restore uses the directory.
    pub fn begin(data_dir: &Path, wal_dir: &Path) -> anyhow::Result<Self> {
        let created = !data_dir.exists();
        make_dir(data_dir)?;
        let member = data_dir.join(RESTORING);
        make_dir(&member)?;
        let lock = lock(&member)?;
        let (wal, wal_created) = match real_path(wal_dir)?.strip_prefix(real_path(data_dir)?.join(MEMBER)) {
            Ok(inside) => (member.join(inside), false),
            Err(_) => (wal_dir.to_owned(), !wal_dir.exists()),
        };
        let data_dir = data_dir.to_owned();
        let restoring = Self { data_dir, member, wal, wal_created, created, complete: false, _lock: lock };
        restoring.clear().with_context(|| format!("clear {}", restoring.member.display()))?;
        make_dir(&restoring.snap())?;
        Ok(restoring)
    }

    /// Deletes the files of a killed restore.
    fn clear(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.member)? {
            let entry = entry?;
            match entry.file_name() {
                name if name == "lock" => {}
                _ if entry.file_type()?.is_dir() => fs::remove_dir_all(entry.path())?,
                _ => fs::remove_file(entry.path())?,
            }
        }
        Ok(())
    }

    /// The directory for the state. It is empty at the beginning.
    pub fn snap(&self) -> PathBuf {
        self.member.join("snap")
    }

    /// The directory for the Raft log. The log must be written last: outside the member's directory, it has its final
    /// path at once.
    pub fn wal(&self) -> &Path {
        &self.wal
    }

    /// Renames the temporary directory, durably. From then on, the member can start.
    ///
    /// # Errors
    /// If the disk fails. If only the last sync fails, the directory already has its new name.
    pub fn complete(mut self) -> anyhow::Result<()> {
        self.sync()?;
        let member = self.data_dir.join(MEMBER);
        fs::rename(&self.member, &member).with_context(|| format!("rename to {}", member.display()))?;
        self.complete = true;
        sync_parent(&member).with_context(|| format!("sync {}", self.data_dir.display()))
    }

    fn sync(&self) -> anyhow::Result<()> {
        for dir in [&self.snap(), &self.member, &self.wal] {
            sync_parent(&dir.join("any")).with_context(|| format!("sync {}", dir.display()))?;
        }
        sync_parent(&self.wal).with_context(|| format!("sync the directory of {}", self.wal.display()))
    }
}

impl Drop for Restoring {
    fn drop(&mut self) {
        if self.complete {
            return;
        }
        let mut left = vec![fs::remove_dir_all(&self.member)];
        if self.wal_created {
            // Deletes only the file of this restore.
            left.push(fs::remove_file(self.wal.join(FIRST)));
            left.push(fs::remove_dir(&self.wal));
        }
        if self.created {
            left.push(fs::remove_dir(&self.data_dir));
        }
        for error in left.into_iter().filter_map(Result::err) {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(data_dir = %self.data_dir.display(), %error, "cannot delete the files of the failed restore");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If an earlier release was killed during its first start, the next release refused the directory.
    #[test]
    fn the_first_start_of_an_earlier_release_is_finished() {
        let whole = [MEMBER, RESTORING, TAKEN_OVER];
        for (there, kept) in [
            (&whole[..2], MEMBER),    // killed during the import
            (&whole[1..], RESTORING), // killed between the two renames
            (&[MEMBER, TAKEN_OVER][..], MEMBER),
        ] {
            for killed in 0..4 {
                let root = tempfile::tempdir().unwrap();
                for name in there {
                    fs::create_dir(root.path().join(name)).unwrap();
                    fs::write(root.path().join(name).join("was"), name).unwrap();
                }
                steps::killed_after(killed, || drop(finish_interrupted(root.path())));
                finish_interrupted(root.path()).unwrap();
                assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
                assert_eq!(fs::read_to_string(root.path().join("member/was")).unwrap(), kept);
            }
        }
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join(RESTORING)).unwrap();
        let refusal = finish_interrupted(root.path()).unwrap_err().to_string();
        assert!(refusal.contains("restore the snapshot again"), "{refusal}");
    }
}
