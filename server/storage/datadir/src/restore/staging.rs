//! The temporary folder of a restore. It lies inside the data directory, which may be a separate file system.
//!
//! ```text
//!   member.restoring ─► member
//! ```
//!
//! If a restore is killed, no member starts on the temporary folder. The next restore deletes its files.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context;
use durable::Batch;
use snapshot::directory::FIRST;

use crate::files::{entries, real_path};
use crate::layout::{LOCK, LOST_AND_FOUND, Places, STAGING};
use crate::lock::Lock;

/// Returns true if a restore may fill the directory. The directory must be missing or empty. The files of a killed restore
/// and `lost+found` do not count.
pub(super) fn is_free(data_dir: &Path) -> io::Result<bool> {
    Ok(entries(data_dir)?.iter().all(|path| path.ends_with(STAGING) || path.ends_with(LOST_AND_FOUND)))
}

/// A data directory during a restore. If the value is dropped before [`Staging::complete`], the files are deleted.
#[derive(Debug)]
pub(super) struct Staging {
    /// The places for the new files. The log must be written last: outside the member's directory, it has its final path
    /// at once.
    pub new: Places,
    member: PathBuf,
    /// The folders that this restore has created, the deepest first.
    created: Vec<PathBuf>,
    is_complete: bool,
    /// Keeps other restores and members out.
    lock: Option<Lock>,
}

impl Staging {
    /// Prepares the temporary folder. Creates the data directory if it is missing.
    pub fn begin(places: &Places) -> anyhow::Result<Self> {
        let folder = places.beside(STAGING);
        let wal = match real_path(&places.wal)?.strip_prefix(real_path(&places.member)?) {
            Ok(inside) => folder.join(inside),
            Err(_) => places.wal.clone(),
        };
        let mut lock = Lock::take(&folder)?;
        lock.keep();
        let mut staging = Self {
            new: Places::in_folder(folder.clone()).with_wal(&wal),
            member: places.member.clone(),
            created: lock.new_folders.clone(),
            is_complete: false,
            lock: Some(lock),
        };
        staging.create_folders().with_context(|| format!("prepare {}", folder.display()))?;
        Ok(staging)
    }

    /// Renames the temporary folder, durably. From then on, the member can start. If only the last sync fails, the folder
    /// already has its new name.
    pub fn complete(mut self) -> anyhow::Result<()> {
        let member = self.member.clone();
        let mut batch = Batch::default();
        [&self.new.snap(), &self.new.wal, &self.new.member]
            .into_iter()
            .for_each(|it| batch.include_folder(it));
        self.created.iter().filter(|folder| **folder != self.new.member).for_each(|it| batch.include(it));
        batch.sync().with_context(|| format!("sync {}", self.new.member.display()))?;
        durable::rename_folder(&self.new.member, &member, self.lock.take())
            .with_context(|| format!("rename to {}", member.display()))?;
        self.is_complete = true;
        durable::sync_parent(&member).with_context(|| format!("sync the directory of {}", member.display()))
    }

    fn create_folders(&mut self) -> io::Result<()> {
        // The files of a killed restore.
        for path in entries(&self.new.member)?.iter().filter(|path| !path.ends_with(LOCK)) {
            Batch::default().remove(path)?;
        }
        for folder in [self.new.snap(), self.new.wal.clone()] {
            self.created.splice(0..0, durable::create_folders(&folder)?);
        }
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        let mut removals = vec![fs::remove_dir_all(&self.new.member)];
        if self.created.contains(&self.new.wal) {
            removals.push(fs::remove_file(self.new.wal.join(FIRST)));
        }
        removals.extend(self.created.iter().map(fs::remove_dir));
        for error in removals.into_iter().filter_map(Result::err) {
            if error.kind() != io::ErrorKind::NotFound {
                let data_dir = self.new.data_dir().display();
                tracing::warn!(%data_dir, %error, "cannot delete the files of the failed restore");
            }
        }
    }
}
