//! Gives a stopped member other data, at an operator's command: a restore, or an empty place in a running cluster.
//!
//! ```text
//!   stage the new files ─► note `unfinished-reset` ─► move the old files aside ─► put the new ones in place ─► `last-reset`
//! ```
//!
//! Each folder may be a link or a mount point, so only files move.
//!
//! Invariants
//!  1. No old file is deleted.
//!  2. A start finds the old data, the new data, or the unfinished note, at which it refuses. It never finds an empty directory.
//!  3. A reset that ends before the note leaves the directory as it was.

mod note;
mod owner;

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context;
use durable::Batch;
use snapshot::Buckets;
use snapshot::directory::FIRST;
use tracing::warn;

pub use self::note::Note;
pub use self::owner::Owner;
use crate::files::{entries, files, remove_all};
use crate::layout::{ASIDE_BEFORE, Places};
use crate::moves::aside;
use crate::{DataDir, Disk, Founding, Interrupted, restore};

/// A locked directory that is about to get other data.
#[derive(Debug)]
pub struct Reset {
    dir: DataDir,
    /// The user who gets the files. `None`: they stay with the user of this process.
    owner: Option<Owner>,
    /// The folders above the member's files that did not exist.
    missing: Vec<PathBuf>,
    /// The folders that were created for the staged files, the deepest first.
    staging: Vec<PathBuf>,
}

/// The earlier restores and joins of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Past {
    /// The note of the last reset.
    pub note: Option<Note>,
    /// False only if the files prove that no cluster has formed with the data of that reset.
    pub has_served: bool,
    /// The present content.
    pub disk: Disk,
}

impl Reset {
    /// Locks the directory, and checks that its files can move.
    ///
    /// # Errors
    /// If a member runs on it, or this user may not change it.
    pub fn lock(places: Places, owner: Option<Owner>) -> anyhow::Result<Self> {
        let above = places.data_dir().ancestors().chain(places.wal.ancestors());
        let missing = above.filter(|folder| !folder.exists()).map(Path::to_owned).collect();
        let dir = DataDir::lock(places)?;
        dir.lock_log()?;
        aside::check(dir.places(), ASIDE_BEFORE)?;
        Ok(Self { dir, owner, missing, staging: Vec::new() })
    }

    /// The places of the member's files.
    pub fn places(&self) -> &Places {
        self.dir.places()
    }

    /// Reads the directory.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn past(&self) -> anyhow::Result<Past> {
        let (disk, _) = self.dir.survey()?;
        if let Some(note) = Note::read(&self.places().unfinished_reset())? {
            return Ok(Past { note: Some(note), has_served: false, disk });
        }
        let has_served = match &disk {
            Disk::Restored | Disk::Interrupted(Interrupted::FromEtcd) => false,
            Disk::Own(own) => own.lineage.pedigree.history.is_some(),
            _ => true,
        };
        Ok(Past { note: Note::read(&self.places().last_reset())?, has_served, disk })
    }

    /// A folder for temporary files, on the disk of the data. It is removed with this value.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn scratch(&mut self) -> anyhow::Result<PathBuf> {
        let staged = self.places().staged();
        if self.staging.is_empty() {
            // The files of a killed reset.
            remove_all(std::slice::from_ref(&staged))?;
            self.staging = durable::create_folders(&staged)
                .with_context(|| format!("create directory {}", staged.display()))?;
        }
        Ok(staged)
    }

    /// Makes this the directory of a founder of a restored cluster. `bump` is added to the revision. Returns the folder with
    /// the old files, if there were any.
    ///
    /// # Errors
    /// If the image cannot be read, or the disk fails.
    pub fn restore(
        mut self,
        founding: &Founding,
        image: &dyn Buckets,
        bump: u64,
        note: &Note,
        progress: &mut dyn FnMut(u64, u64),
    ) -> anyhow::Result<Option<PathBuf>> {
        let new = Places::in_folder(self.scratch()?);
        for folder in [new.snap(), new.wal.clone()] {
            durable::create_folders(&folder)
                .with_context(|| format!("create directory {}", folder.display()))?;
        }
        restore::restored(founding).write(image, Some(bump), &new.snap(), &new.wal, progress)?;
        let old_files = self.set_aside(note)?;
        self.dir.change(|places| {
            install(&new, places)
                .with_context(|| format!("move the restored files to {}", places.member.display()))
        })?;
        self.finish()?;
        Ok(old_files)
    }

    /// Makes this the directory of a new member, which gets its data from the cluster. Returns the folder with the old
    /// files, if there were any.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn join(self, founding: Founding, note: &Note) -> anyhow::Result<Option<PathBuf>> {
        let old_files = self.set_aside(note)?;
        self.dir.save_founding(founding)?;
        self.finish()?;
        Ok(old_files)
    }

    fn set_aside(&self, note: &Note) -> anyhow::Result<Option<PathBuf>> {
        self.dir.change(|places| {
            let mut batch = Batch::default();
            self.missing.iter().filter(|folder| folder.exists()).for_each(|folder| batch.include(folder));
            batch.include(&places.member);
            batch.sync().context("sync the new directories")?;
            note.write(&places.unfinished_reset())
        })?;
        self.dir.change(|places| match aside::interrupted(places) {
            Some(name) => aside::move_all(places, &name).map(Some),
            None if aside::has_files(places)? => aside::move_to_new_folder(places).map(Some),
            None => Ok(None),
        })
    }

    fn finish(&self) -> anyhow::Result<()> {
        let places = self.places();
        if let Some(owner) = self.owner {
            owner.take(places, &self.missing)?;
        }
        let mut batch = Batch::default();
        let renamed = batch.rename(&places.unfinished_reset(), &places.last_reset());
        renamed
            .and_then(|()| batch.sync())
            .with_context(|| format!("write {}", places.last_reset().display()))
    }
}

impl Drop for Reset {
    fn drop(&mut self) {
        let Some((staged, above)) = self.staging.split_first() else { return };
        if let Err(error) = fs::remove_dir_all(staged) {
            warn!(path = %staged.display(), %error, "cannot delete the temporary files");
        }
        for folder in above.iter().filter(|folder| entries(folder).is_ok_and(|entries| entries.is_empty())) {
            if let Err(error) = fs::remove_dir(folder) {
                warn!(path = %folder.display(), %error, "cannot delete an empty folder");
            }
        }
    }
}

/// Moves the staged files of a restore to their places.
fn install(new: &Places, places: &Places) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.include(&places.snap());
    batch.create_folder(&places.wal)?;
    let log = new.wal.join(FIRST);
    match batch.move_into(&log, &places.wal) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            batch.replace(&places.wal.join(FIRST), fs::read(log)?)?;
        }
        moved => moved?,
    }
    for path in files(&new.snap(), "")? {
        batch.move_into(&path, &places.snap())?;
    }
    batch.sync()
}
