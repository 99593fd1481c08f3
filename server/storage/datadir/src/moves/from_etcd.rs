//! The first start on a directory of etcd's format: replaces etcd's files by files of this server. The directory was
//! restored, or etcd has run on it and the start has the flag `--adopt`.
//!
//! The new files are created next to etcd's, in the existing directories. An existing directory may be a link or a
//! mount point, so it is never renamed or removed.
//!
//! ```text
//!   1. create     member/snap/taking-over/db              WAL/taking-over/*.seg
//!   2. record     member/quorate-format
//!   3. move       member/snap/state/db                    WAL/*.seg
//! ```
//!
//! Before the second step, etcd can still start on the directory. After it, only this server can. If the process is
//! killed, the next start continues the first step or finishes the third. The third step also moves a state of format
//! 1.
//!
//! If the other members go on, the first step only links the database, as `taking-over/etcd/snapshot.db`. No other file of
//! etcd is kept, because an etcd with old votes could elect a second leader. The conversion counts once the marker has
//! replaced `member/snap/db`.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, ensure};
use durable::{Batch, kill_point};
use snapshot::directory::is_database;
use tracing::warn;

use super::{in_place, keeping};
use crate::etcd_files::EtcdFiles;
use crate::files::files;
use crate::founding::Founding;
use crate::layout::{DB, ETCD_LOG, ETCD_SNAPSHOT, NewDirs, Places, TAKING_OVER};
use crate::record::{Record, STATE_IN_SNAP};
use crate::reserve::Reserve;
use crate::{marker, record_copy, upgrade};

/// The file that identifies the database from which the new state is made.
const SOURCE: &str = "source";

/// The first step: creates the directories for the new files. Keeps the state that an earlier start began to import from the
/// same database.
pub(crate) fn create_dirs(places: &Places) -> anyhow::Result<NewDirs> {
    let [snap, wal] = new_folders(places);
    let db = places.database();
    let source = source_id(&db).with_context(|| format!("stat {}", db.display()))?;
    let note = snap.join(SOURCE);
    let mut batch = Batch::default();
    if fs::read_to_string(&note).ok().as_ref() != Some(&source) {
        clear(&snap, &mut batch)?;
        batch.create_folder(&snap).with_context(|| format!("create directory {}", snap.display()))?;
        kill_point()?;
        fs::write(&note, source).with_context(|| format!("write {}", note.display()))?;
    }
    clear(&wal, &mut batch)?;
    let created = batch.create_folder(&wal).and_then(|()| batch.sync());
    created.with_context(|| format!("create directory {}", wal.display()))?;
    Ok(NewDirs { state: snap.join(DB), wal })
}

/// Deletes the new files of an earlier start.
pub(crate) fn delete_new_files(places: &Places, batch: &mut Batch) -> anyhow::Result<()> {
    let [snap, wal] = new_folders(places);
    // If this directory does not exist, the new files in `wal` belong to another member.
    if snap.exists() {
        clear(&wal, batch)?;
        clear(&snap, batch)?;
    }
    Ok(())
}

/// The second and the third step. The new files must be on disk, and `batch` has the changes that come before the record.
pub(crate) fn take_over(
    places: &Places,
    files: &EtcdFiles,
    founding: Founding,
    batch: &mut Batch,
) -> anyhow::Result<()> {
    match files.log_end {
        None => in_place::record_conversion(places, files, batch)?,
        Some(_) if founding.follows_etcd => {}
        Some(_) => keeping::keep(places, batch)?,
    }
    let [new_state, _] = new_folders(places);
    batch.include_folder(&new_state);
    let record = Record { is_taking_over: true, ..Record::new(founding) };
    record_copy::store(places, &record, batch)?;
    finish(places, record)
}

/// The third step.
pub(crate) fn finish(places: &Places, mut record: Record) -> anyhow::Result<()> {
    let Places { member, wal, .. } = places;
    let mut batch = Batch::default();
    Reserve::free(member);
    if record.files == STATE_IN_SNAP {
        // The new format is written before any move, so that an earlier release refuses the directory. It would not
        // find the state, and would create an empty one.
        record = Record { is_newest: false, is_taking_over: true, ..Record::new(record.founding) };
        record_copy::store(places, &record, &mut batch)?;
    }
    // Before etcd's files are removed.
    match record.founding.follows_etcd {
        true => block_etcd(&places.database(), &mut batch)?,
        false => keeping::complete(places, &mut batch)?,
    }
    batch.sync().with_context(|| format!("sync the folders of {}", member.display()))?;
    // The log is moved before the state. So if the state is in its place, the log is too.
    move_log(places).with_context(|| format!("take over the log in {}", wal.display()))?;
    let [new_state, _] = new_folders(places);
    let needs_log = record.founding.follows_etcd || new_state.join(DB).exists();
    ensure!(
        !needs_log || places.has_segments(),
        "{} does not contain the log of {}, whose first start was interrupted: use the same --wal-dir as at that start",
        wal.display(),
        member.display()
    );
    move_state(places, &mut batch)
        .with_context(|| format!("take over the state in {}", places.snap().display()))?;
    record_copy::store(places, &Record { is_taking_over: false, ..record }, &mut batch)
}

/// The folders of the new state and of the new log.
fn new_folders(places: &Places) -> [PathBuf; 2] {
    [places.snap().join(TAKING_OVER), places.wal.join(TAKING_OVER)]
}

/// Replaces etcd's database by the marker, in one step.
fn block_etcd(db: &Path, batch: &mut Batch) -> anyhow::Result<()> {
    kill_point()?;
    marker::set(db, marker::Marker::Text);
    ensure!(!is_database(db)?, "cannot replace {}: the warning above has the cause", db.display());
    batch.include(db);
    Ok(())
}

/// Identifies a database file by its inode, length and modification time.
fn source_id(db: &Path) -> io::Result<String> {
    let file = fs::metadata(db)?;
    Ok(format!("{} {} {}.{:09}\n", file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
}

/// Deletes new files. The file [`SOURCE`] is deleted first, so that no start continues with a partly deleted state.
fn clear(new_files: &Path, batch: &mut Batch) -> anyhow::Result<()> {
    let cleared = batch.remove(&new_files.join(SOURCE)).and_then(|()| batch.remove(new_files));
    cleared.with_context(|| format!("clear {}", new_files.display()))
}

/// Replaces etcd's log by the new one.
fn move_log(places: &Places) -> io::Result<()> {
    let [_, new_log] = new_folders(places);
    if !new_log.exists() {
        return Ok(());
    }
    let mut batch = Batch::default();
    // The new log is complete, so etcd's log is deleted first. The directory never contains both.
    for path in [files(&places.wal, ETCD_LOG)?, files(&places.wal, ".tmp")?].concat() {
        batch.remove(&path)?;
    }
    for path in files(&new_log, "")? {
        batch.move_into(&path, &places.wal)?;
    }
    batch.include(&new_log);
    batch.sync()?;
    // A power cut may bring the empty folder back, which does no harm.
    remove_leftover(&new_log, &mut batch)
}

/// Moves the state to its place, and deletes etcd's database. The deletions stay in the batch.
fn move_state(places: &Places, batch: &mut Batch) -> io::Result<()> {
    let [new_state, _] = new_folders(places);
    let states = places.states();
    batch.create_folder(&states)?;
    let format_1 = upgrade::format_1_files(places)?;
    if !format_1.is_empty() {
        // A power cut must not lose the folder, with the files in it.
        batch.sync()?;
    }
    for path in format_1 {
        batch.move_into(&path, &states)?;
    }
    if new_state.exists() {
        batch.rename(&new_state, &states)?;
    }
    // The moves must be durable before the database is deleted.
    batch.include_folder(&states);
    batch.include(&states);
    batch.sync()?;
    if is_database(&places.database())? {
        batch.remove(&places.database())?;
    }
    let snapshots = [files(&places.snap(), ETCD_SNAPSHOT)?, files(&places.snap(), ".snap.db")?].concat();
    snapshots.iter().chain([&states.join(SOURCE)]).try_for_each(|path| remove_leftover(path, batch))
}

/// The member works beside such a file. So only an error of the disk stops it.
fn remove_leftover(path: &Path, batch: &mut Batch) -> io::Result<()> {
    match batch.remove(path) {
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ResourceBusy) => {
            warn!(path = %path.display(), %error, "cannot remove a file that is no longer needed");
            Ok(())
        }
        removed => removed,
    }
}
