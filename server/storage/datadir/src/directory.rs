//! A locked data directory, and each change that a start can make in it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, bail, ensure};
use durable::Batch;
use tracing::warn;

use crate::database_file::DatabaseFile;
use crate::etcd_files::{self, EtcdFiles};
use crate::files::{entries, holds_files, make_dir, real_path, remove_all, warn_if_open, write, write_at};
use crate::format::Format;
use crate::founding::Founding;
use crate::layout::{ASIDE_REMOVED, ASIDE_REPLACED, LOCK, NewDirs, Places, REJOIN, REMOVED, STAGING};
use crate::lock::Lock;
use crate::marker::Marker;
use crate::moves::replacement::{self, Rejoin};
use crate::moves::{aside, from_etcd, in_place, to_etcd};
use crate::record::Record;
use crate::repairs::Repairs;
use crate::reserve::Reserve;
use crate::survey::{self, Disk, Interrupted, Marks};
use crate::{access, disks, marker, modes, record_copy, upgrade};

/// A locked data directory. Clones share the lock. If no method has changed a file, the last clone leaves no trace.
///
/// Each method that changes files fails if the disk does, or if this user lacks a permission. The next start then continues.
#[derive(Debug, Clone)]
pub struct DataDir {
    places: Places,
    locks: Arc<Mutex<Locks>>,
}

#[derive(Debug)]
struct Locks {
    /// The lock of a log outside the member's directory.
    wal: Option<Lock>,
    member: Lock,
    /// True if this process has made the names of the member's folders durable.
    has_synced_folders: bool,
}

impl DataDir {
    /// Locks the directory.
    ///
    /// # Errors
    /// If another process uses the directory, a restore has not finished it, or this user may not use it.
    pub fn lock(places: Places) -> anyhow::Result<Self> {
        let locks = take_locks(&places).map_err(|error| access::explain(error, &places))?;
        Ok(Self { places, locks: Arc::new(Mutex::new(locks)) })
    }

    /// Locks the directory for a tool, and finishes interrupted moves.
    ///
    /// # Errors
    /// The errors of [`DataDir::lock`], and if the files are unusable or belong to a removed member.
    pub fn open(places: Places) -> anyhow::Result<(Self, Disk)> {
        let dir = Self::lock(places)?;
        loop {
            match dir.survey()? {
                (Disk::Interrupted(interrupted), _) => dir.finish(&interrupted)?,
                (_, Marks { is_removed: true, .. }) => bail!(dir.places.as_removed()),
                (Disk::Unusable(flaw) | Disk::Snapshot(flaw), _) => bail!(flaw),
                (Disk::Format1, _) => dir.finish(&Interrupted::FromEtcd)?,
                (disk, _) => return Ok((dir, disk)),
            }
        }
    }

    /// Reads the directory, and changes nothing.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn survey(&self) -> anyhow::Result<(Disk, Marks)> {
        let disk = survey::disk(&self.places).map_err(|error| access::explain(error, &self.places))?;
        Ok((disk, survey::marks(&self.places)?))
    }

    /// The places of the member's files.
    pub fn places(&self) -> &Places {
        &self.places
    }

    /// The format of the directory.
    pub fn format(&self) -> Format {
        Format::of(&self.places.member)
    }

    /// Finishes an interrupted move.
    pub fn finish(&self, interrupted: &Interrupted) -> anyhow::Result<()> {
        self.change(|places| match interrupted {
            Interrupted::Aside(name) => aside::move_all(places, name).map(drop),
            Interrupted::Replacement => {
                Reserve::free(&places.member);
                aside::move_all(places, ASIDE_REPLACED).map(drop)
            }
            Interrupted::ToEtcd => to_etcd::complete(places)
                .with_context(|| format!("give {} back to etcd", places.data_dir().display())),
            Interrupted::FromEtcd => {
                self.lock_log()?;
                from_etcd::finish(places, record_copy::valid_record(places)?.context("no record")?)
            }
            Interrupted::FromRunningEtcd => remove_all(&[places.record()]),
            Interrupted::Installation => in_place::install(places)
                .with_context(|| format!("move the restored files to {}", places.snap().display())),
            Interrupted::OldConversion => upgrade::finish_conversion(places),
            Interrupted::OldLog => {
                self.lock_log()?;
                upgrade::return_log(places)
                    .with_context(|| format!("move the restored log back to {}", places.wal.display()))
            }
        })
    }

    /// Stores the record of the first start on a blank or emptied directory. The records of an emptied member move aside.
    pub fn save_founding(&self, founding: Founding) -> anyhow::Result<()> {
        self.change(|places| {
            self.lock_log()?;
            self.forget_emptied()?;
            let mut batch = self.begin_member()?;
            from_etcd::delete_new_files(places, &mut batch)?;
            batch.create_folder(&places.states()).context("create the directory of the state")?;
            batch.replace(&places.disks(), disks::describe(places)).context("record the disks")?;
            marker::create_socket(&places.database());
            let record = Record::new(founding);
            record_copy::store(places, &record, &mut batch)?;
            upgrade::announce_format(places, &record);
            Ok(())
        })
    }

    /// Prepares usable files for a run: mends the identity file, and creates what is missing.
    pub fn prepare(&self) -> anyhow::Result<()> {
        self.change(|places| {
            self.lock_log()?;
            // A killed process may have created the folders, and synced nothing.
            let has_synced_folders = self.locks().has_synced_folders;
            let mut batch = if has_synced_folders { Batch::default() } else { self.create_folders()? };
            if !has_synced_folders || !places.states().exists() {
                batch.create_folder(&places.states()).context("create the directory of the state")?;
            }
            batch.remove(&places.initial_restore()).context("remove the mark of --initial-restore")?;
            batch.sync().context("sync the new directories")?;
            record_copy::mend(places)?;
            marker::create_socket(&places.database());
            record_disks(places);
            [places.data_dir(), &places.member, &places.snap(), &places.wal]
                .into_iter()
                .for_each(warn_if_open);
            modes::make_private(places);
            Ok(())
        })
    }

    /// Puts a marker at the path of etcd's database. Must be called after the record of the first start is stored: before that, a
    /// file at this path counts as foreign data.
    pub fn set_marker(&self, marker: Marker) {
        DatabaseFile::of(&self.places).replace_by(marker);
    }

    /// Like [`DataDir::set_marker`], for a member that keeps a copy of its state at that path.
    pub fn database_file(&self) -> DatabaseFile {
        let file = DatabaseFile::of(&self.places);
        file.prepare();
        file
    }

    /// Reserves disk space for the next start, or frees it for this one. Must be called before the log and the state
    /// are opened.
    pub fn reserves(&self) -> Vec<Reserve> {
        let Places { member, wal, .. } = &self.places;
        let mut reserves = vec![Reserve::prepare(member)];
        if self.locks().wal.is_some() || device(wal) != device(member) {
            reserves.push(Reserve::prepare(wal));
        }
        reserves
    }

    /// Locks a log outside the member's directory, and creates its folder. That leaves no trace unless a change follows.
    pub fn lock_log(&self) -> anyhow::Result<()> {
        let mut locks = self.locks();
        if locks.wal.is_none() && is_log_outside(&self.places)? {
            locks.wal = Some(Lock::take(&self.places.wal)?);
        }
        Ok(())
    }

    /// Makes a change, after which the lock files stay.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&Places) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let changed = change(&self.places).map_err(|error| access::explain(error, &self.places))?;
        let mut locks = self.locks();
        locks.member.keep();
        locks.wal.iter_mut().for_each(Lock::keep);
        Ok(changed)
    }

    /// The changes before a new member's record: its folders exist, and the records of an earlier log are gone.
    fn begin_member(&self) -> anyhow::Result<Batch> {
        remove_all(&self.places.records_of_log())?;
        let batch = self.create_folders()?;
        // The record follows only after a sync of this batch.
        self.locks().has_synced_folders = true;
        Ok(batch)
    }

    fn create_folders(&self) -> anyhow::Result<Batch> {
        let places = &self.places;
        let mut batch = Batch::default();
        self.include_new_folders(&mut batch);
        for folder in [places.data_dir(), &places.member, &places.snap(), &places.wal] {
            batch.create_folder(folder).with_context(|| format!("create directory {}", folder.display()))?;
        }
        Ok(batch)
    }

    /// Includes the folders that were created for the locks, once.
    fn include_new_folders(&self, batch: &mut Batch) {
        let Locks { wal, member, .. } = &mut *self.locks();
        for lock in wal.iter_mut().chain([member]) {
            lock.new_folders.drain(..).for_each(|folder| batch.include(&folder));
        }
    }

    fn forget_emptied(&self) -> anyhow::Result<()> {
        if self.places.record().exists() {
            let old_files = aside::move_to_new_folder(&self.places)?.display().to_string();
            warn!(old_files, "snap and wal were emptied: this member starts without data");
        }
        Ok(())
    }

    fn locks(&self) -> MutexGuard<'_, Locks> {
        self.locks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The moves between etcd's format and that of this server.
impl DataDir {
    /// Creates the directories for the member's new files. Keeps the state that an earlier start began to import from
    /// the same database.
    pub fn create_dirs(&self) -> anyhow::Result<NewDirs> {
        self.change(|places| self.lock_log().and_then(|()| from_etcd::create_dirs(places)))
    }

    /// Like [`DataDir::create_dirs`], but deletes all files of an earlier start.
    pub fn recreate_dirs(&self) -> anyhow::Result<NewDirs> {
        self.lock_log()?;
        self.change(|places| from_etcd::delete_new_files(places, &mut Batch::default()))?;
        self.create_dirs()
    }

    /// Replaces etcd's files by the new ones, which must be on disk already. Without new files, the member gets the state
    /// from its cluster.
    pub fn take_over(&self, files: &EtcdFiles, founding: Founding) -> anyhow::Result<()> {
        self.change(|places| {
            from_etcd::take_over(places, files, founding, &mut self.begin_member()?)?;
            marker::create_socket(&places.database());
            Ok(())
        })
    }

    /// Makes this a directory of etcd. `create` writes and syncs etcd's files in empty directories.
    pub fn give_back(&self, create: impl FnOnce(&NewDirs) -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.change(|places| to_etcd::give_back(places, create))
    }
}

/// Restores into the directory.
impl DataDir {
    /// Moves the member's own files to `member.before-TIME`, so that only the restore beside them is left.
    pub fn make_way_for_restore(&self) -> anyhow::Result<()> {
        let old_files = self.change(aside::move_to_new_folder)?.display().to_string();
        warn!(old_files, "snap and wal have a restore: it replaces the data of this member");
        Ok(())
    }

    /// Deletes the files of an earlier try to restore the snapshot in `snap`.
    pub fn clear_snapshot_scratch(&self) -> anyhow::Result<()> {
        remove_all(&[self.places.snapshot_scratch()])
    }

    /// Marks the directory as meant for `--initial-restore`, and deletes the files of a killed restore.
    pub fn await_backup(&self) -> anyhow::Result<()> {
        self.change(|places| {
            let folder = places.initial_restore();
            let mut batch = Batch::default();
            self.include_new_folders(&mut batch);
            batch.sync().context("sync the new directories")?;
            make_dir(&folder)?;
            remove_all(&entries(&folder)?)
        })
    }

    /// Replaces the member's empty files by those of the data directory `restored`.
    pub fn fill_from(&self, restored: &Path) -> anyhow::Result<()> {
        self.change(|places| {
            let member = &places.member;
            self.forget_emptied()?;
            let mut batch = Batch::default();
            from_etcd::delete_new_files(places, &mut batch)?;
            let has_log =
                holds_files(&places.usual_wal()).with_context(|| format!("read {}", member.display()))?;
            ensure!(!has_log, "{} has data: rename it, and start again", member.display());
            self.locks().member.keep();
            batch
                .remove(member)
                .and_then(|()| batch.rename(&Places::in_data_dir(restored).member, member))
                .and_then(|()| batch.sync())
                .with_context(|| format!("move the restored files to {}", member.display()))?;
            // The locked file is gone with its folder.
            self.locks().member = Lock::take(member)?;
            Ok(())
        })
    }
}

/// The end of a member's id.
impl DataDir {
    /// Records that the member was removed from its cluster. No member starts on this directory again, until
    /// [`DataDir::forget_removal`].
    pub fn mark_removed(&self) -> anyhow::Result<()> {
        self.change(|_| self.format().with_records(|folder| write(folder, REMOVED, "")))
    }

    /// Deletes that mark, for `--force-new-cluster`.
    pub fn forget_removal(&self) -> anyhow::Result<()> {
        self.change(|places| remove_all(&places.in_any_format(REMOVED)))
    }

    /// Moves the files of a removed member to `member.removed`, in place of those of an earlier removal.
    pub fn set_removed_aside(&self) -> anyhow::Result<()> {
        let aside = self.change(|places| aside::move_all(places, ASIDE_REMOVED))?;
        warn!(path = %aside.display(), "this member was removed from its cluster: it has set its data aside, and joins as a new one");
        Ok(())
    }

    /// Writes or removes the mark that lets `--survivor` act only once.
    pub fn set_survived(&self, has_survived: bool) -> anyhow::Result<()> {
        self.change(|places| match has_survived {
            true => write_at(&places.survived(), ""),
            false => remove_all(&[places.survived()]),
        })
    }

    /// Checks that the member's files can be moved aside, and that a new state fits beside them.
    pub fn check_replaceable(&self) -> anyhow::Result<()> {
        aside::check(&self.places, ASIDE_REPLACED)?;
        self.places.check_space_for_a_second_state()
    }

    /// Records that the cluster has removed this member for its damaged log.
    pub fn mark_replaced(&self, rejoin: &Rejoin) -> anyhow::Result<()> {
        self.change(|places| write(&places.member, REJOIN, serde_json::to_string(rejoin)?))
    }

    /// Records the repair, and moves the old files to `member/damaged`. Returns that folder. The member must already have its
    /// new id.
    pub fn record_repair(&self, rejoin: &Rejoin, repairs: &Repairs) -> anyhow::Result<PathBuf> {
        // Start from the list of the old member each time, so that a call that is repeated after a crash counts the
        // repair once.
        repairs.continue_list(&Places::in_folder(aside::folder(&self.places, ASIDE_REPLACED)));
        repairs.record(true, &rejoin.reason);
        self.change(replacement::take_in_old_files)
    }
}

fn take_locks(places: &Places) -> anyhow::Result<Locks> {
    let staging = places.beside(STAGING);
    let member = if places.member.exists() || !staging.exists() {
        Lock::take(&places.member)?
    } else if upgrade::has_interrupted_conversion(places) {
        // That folder is about to become `member`.
        Lock::take(&staging)?
    } else {
        bail!("the restore to {} has not finished: restore the snapshot again", staging.display());
    };
    etcd_files::check_stopped(places)?;
    // A folder without this file may be that of a log whose disk is not mounted.
    let is_log_known = places.wal.join(LOCK).exists() && is_log_outside(places)?;
    let wal = is_log_known.then(|| Lock::take(&places.wal)).transpose()?;
    Ok(Locks { wal, member, has_synced_folders: false })
}

fn is_log_outside(places: &Places) -> anyhow::Result<bool> {
    Ok(!real_path(&places.wal)?.starts_with(real_path(&places.member)?))
}

fn device(dir: &Path) -> Option<u64> {
    fs::metadata(dir).map(|metadata| metadata.dev()).ok()
}

/// A failure only makes a start on emptied folders refuse.
fn record_disks(places: &Places) {
    let text = disks::describe(places);
    if fs::read_to_string(places.disks()).ok().as_deref() != Some(text)
        && let Err(error) = write_at(&places.disks(), text)
    {
        warn!(error = format!("{error:#}"), "cannot record the disks of the data directory");
    }
}
