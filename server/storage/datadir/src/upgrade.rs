//! Migrations from older formats, and from the leftovers of earlier releases. None of them may ever be deleted.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::{fs, io};

use anyhow::{Context, ensure};
use durable::Batch;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use snapshot::directory::{FIRST, is_database};
use tracing::info;

use crate::files::{entries, files, name_of, remove_all};
use crate::layout::{LOG_END_FILE, Places, RECORD_COPY, STAGING};
use crate::lock::Lock;
use crate::record::Record;
use crate::record_copy;

/// The restored files, after an earlier release has replaced them.
const TAKEN_OVER: &str = "member.taken-over";
/// The folder to which an earlier release moved a restored log outside `member`, before it wrote its own.
const MOVED_LOG: &str = "restored";
/// The end of the names of segments before format 6.
const OLD_SEGMENT: &str = ".log";

/// Moves the records that the data needs to `snap`.
pub(crate) fn to_format_6(places: &Places, record: Record) -> anyhow::Result<()> {
    let [log_end, old_log_end] = places.in_any_format(LOG_END_FILE);
    let [_, old_copy] = places.in_any_format(RECORD_COPY);
    if !record.is_newest {
        let mut batch = Batch::default();
        // If the file cannot be read, its copy is empty, which `LogEnd::read` treats as missing.
        let copied = batch.replace(&log_end, fs::read(&old_log_end).unwrap_or_default());
        copied.and_then(|()| batch.sync()).with_context(|| format!("write {}", log_end.display()))?;
        let record = Record { is_newest: true, ..record };
        record_copy::store(places, &record, &mut batch)?;
        announce_format(places, &record);
    }
    remove_all(&[old_copy, old_log_end])
}

pub(crate) fn announce_format(places: &Places, record: &Record) {
    let dir = places.member.display();
    info!(%dir, "the directory now has format {}: earlier releases cannot open it", record.newest_format());
}

/// The files of format 1 in `snap`: the directories of the state, its pointer file, and the states that were being sent
/// to other members or received from them.
pub(crate) fn format_1_files(places: &Places) -> io::Result<Vec<PathBuf>> {
    let mut found = entries(&places.snap())?;
    found.retain(|path| match name_of(path).as_str() {
        "db.current" => path.is_file(),
        "db" | "receive" | "send" => path.is_dir(),
        name => name.strip_prefix("db.").is_some_and(is_number) && path.is_dir(),
    });
    Ok(found)
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns false if the state of format 1 is behind a link or a mount point.
pub(crate) fn is_format_1_movable(places: &Places) -> io::Result<bool> {
    let db = places.database();
    let found = match fs::symlink_metadata(&db) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        found => found?,
    };
    // A bind mount can be on the same device, so comparing the devices is not enough.
    let is_mounted = statx(CWD, &db, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())
        .is_ok_and(|stat| stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    Ok(!found.is_symlink() && !is_mounted && found.dev() == fs::metadata(places.snap())?.dev())
}

/// Returns true if an earlier release was killed during its first start on a restored directory. It took these steps:
///
/// ```text
///   1. fill member.restoring    2. member ─► member.taken-over    3. member.restoring ─► member    4. delete the old one
/// ```
pub(crate) fn has_interrupted_conversion(places: &Places) -> bool {
    places.beside(TAKEN_OVER).exists() || places.beside(STAGING).exists() && places.member.exists()
}

/// Finishes or undoes those steps.
pub(crate) fn finish_conversion(places: &Places) -> anyhow::Result<()> {
    let staging = places.beside(STAGING);
    let taken = Places::in_folder(places.beside(TAKEN_OVER));
    if !places.member.exists() {
        let mut batch = Batch::default();
        let renamed = batch.rename(&staging, &places.member).and_then(|()| batch.sync());
        renamed.with_context(|| format!("rename to {}", places.member.display()))?;
    }
    if staging.exists() {
        // A restore that still runs holds this lock.
        drop(Lock::take(&staging)?);
    }
    // If the path to the directory contained a link, the earlier release wrote the new log there.
    ensure!(
        files(&taken.wal, OLD_SEGMENT)?.is_empty(),
        "{} contains the log of this member: move the files of the log to its directory, and rename this one",
        taken.member.display()
    );
    remove_all(&[staging, taken.member])
}

/// Returns true if an earlier release was killed after it had moved a restored log away.
pub(crate) fn has_moved_log(places: &Places) -> bool {
    places.wal.join(MOVED_LOG).join(FIRST).exists()
        && !places.wal.join(FIRST).exists()
        && is_database(&places.database()).unwrap_or(false)
}

/// Exchanges the unfinished log of that release for the restored one.
pub(crate) fn return_log(places: &Places) -> io::Result<()> {
    let aside = places.wal.join(MOVED_LOG);
    let mut batch = Batch::default();
    for path in files(&places.wal, OLD_SEGMENT)? {
        batch.move_into(&path, &aside)?;
    }
    batch.move_into(&aside.join(FIRST), &places.wal)?;
    batch.sync()
}
