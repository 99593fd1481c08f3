//! Moves a member's files aside, so that another member can start in the directory.
//!
//! `member`, `member/snap` and the log's folder may be mount points or links. So they stay, and only their entries move, each
//! within its own disk:
//!
//! ```text
//!   member/*    ─► DATA/NAME/          or member/NAME/, if member has a disk of its own
//!   snap/*      ─► DATA/NAME/snap/     or snap/NAME/, with a link at the first place
//!   the log     ─► DATA/NAME/wal/      or WAL/NAME/
//! ```
//!
//! The folder is called `NAME.moving` until all files are there, and each start first finishes such a move. The files of a
//! restore stay where they are, except during a [reset](crate::reset).

use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use durable::{Batch, kill_point, parent};
use rustix::fs::{Access, access};
use snapshot::directory::is_database;
use tracing::warn;

use crate::disks::is_apart;
use crate::files::{entries, files, is_of_log, name_of, real_path};
use crate::layout::{
    ASIDE_BEFORE, ASIDE_PREFIX, DB, ETCD_LOG, ETCD_SNAPSHOT, LAST_RESET, LOCK, LOST_AND_FOUND, MOVING,
    Places, RECORD, RESERVE, SNAP, UNFINISHED_RESET, WAL,
};

/// The folder with this name for old files. It may be missing.
pub(crate) fn folder(places: &Places, name: &str) -> PathBuf {
    let beside = places.beside(name);
    let inside = places.member.join(name);
    // A move ends where it has begun, also if the directory was copied to other disks since.
    let begun = [&inside, &beside].into_iter().find(|aside| moving(aside).exists());
    let existing = begun.or_else(|| [&inside, &beside].into_iter().find(|aside| aside.exists()));
    let usual = if is_apart(&places.member, places.data_dir()) { &inside } else { &beside };
    existing.unwrap_or(usual).clone()
}

/// The name of the folder `aside` until all files are there.
fn moving(aside: &Path) -> PathBuf {
    aside.with_file_name(format!("{}{MOVING}", name_of(aside)))
}

/// Checks that [`move_all`] can finish.
pub(crate) fn check(places: &Places, name: &str) -> anyhow::Result<()> {
    let snap = places.snap();
    let above = parent(&folder(places, name)).to_owned();
    for dir in [&above, &places.member, &snap, &places.wal].into_iter().filter(|dir| dir.exists()) {
        access(dir, Access::WRITE_OK).with_context(|| format!("{} must be writable", dir.display()))?;
    }
    let moved = [of_member(places)?, of_snap(places)?, entries(&places.states())?].concat();
    for path in moved.iter().filter(|path| path.is_dir()) {
        ensure!(
            !is_apart(path, parent(path)),
            "{} is a link or a mount point, and cannot be moved aside: mount its disk at {} instead",
            path.display(),
            snap.display()
        );
    }
    Ok(())
}

/// Moves the member's files to the folder `name`, in place of earlier ones. Returns that folder.
pub(crate) fn move_all(places: &Places, name: &str) -> anyhow::Result<PathBuf> {
    let aside = folder(places, name);
    move_to(places, name, &aside)
        .with_context(|| format!("move the member's files to {}", aside.display()))?;
    Ok(aside)
}

/// Moves the member's files to a new folder `member.before-TIME`. Returns that folder.
pub(crate) fn move_to_new_folder(places: &Places) -> anyhow::Result<PathBuf> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs());
    let mut names = (now..).map(|second| format!("{ASIDE_BEFORE}{second}"));
    let name = names.find(|name| !folder(places, name).exists()).context("no name is free")?;
    move_all(places, &name)
}

/// Returns true if [`move_all`] would move a file.
pub(crate) fn has_files(places: &Places) -> anyhow::Result<bool> {
    Ok(!(of_member(places)?.is_empty() && of_snap(places)?.is_empty() && of_log(places)?.is_empty()))
}

/// The name of the folder of a [`move_all`] that was interrupted.
pub(crate) fn interrupted(places: &Places) -> Option<String> {
    let all = [&places.member, places.data_dir()].map(|dir| entries(dir).unwrap_or_default()).concat();
    let mut names = all.iter().filter_map(|path| Some(name_of(path).strip_suffix(MOVING)?.to_owned()));
    names.find(|name| name.starts_with(ASIDE_PREFIX))
}

/// Deletes the old files in `aside`, with the parts that have this name on other disks.
pub(crate) fn delete(places: &Places, name: &str, aside: &Path) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.remove(&places.wal.join(name))?;
    batch.remove(&places.snap().join(name))?;
    // While `aside` exists, the next try finds the other parts.
    batch.sync()?;
    batch.remove(aside)?;
    batch.sync()
}

/// Creates the folder for the old files of `snap`. `aside/snap` leads there.
pub(crate) fn snap_folder(
    places: &Places,
    name: &str,
    aside: &Path,
    batch: &mut Batch,
) -> io::Result<PathBuf> {
    let usual = aside.join(SNAP);
    if is_apart(&places.snap(), &places.member) {
        return linked(&places.snap().join(name), &usual, batch);
    }
    batch.create_folder(&usual)?;
    Ok(usual)
}

fn move_to(places: &Places, name: &str, aside: &Path) -> anyhow::Result<()> {
    let moving = moving(aside);
    if !moving.exists() {
        check(places, name)?;
        if aside.exists() {
            warn!(path = %aside.display(), "deleting the data of an earlier removal");
        }
        delete(places, name, aside)?;
        kill_point()?;
    }
    let mut batch = Batch::default();
    batch.create_folder(&moving)?;
    let for_log = log_folder(places, name, &moving, &mut batch)?;
    let for_snap = snap_folder(places, name, &moving, &mut batch)?;
    // A power cut must not lose the folders, with the files in them.
    batch.sync()?;
    for path in of_log(places)? {
        batch.move_into(&path, &for_log)?;
    }
    for path in of_snap(places)? {
        batch.move_into(&path, &for_snap)?;
    }
    for path in of_member(places)? {
        batch.move_into(&path, &moving)?;
    }
    // A killed process may have moved the files, and synced nothing.
    let changed = [&for_log, &for_snap, &moving, &places.wal, &places.snap(), &places.member];
    changed.into_iter().filter(|dir| dir.exists()).for_each(|dir| batch.include_folder(dir));
    batch.sync()?;
    batch.rename(&moving, aside)?;
    Ok(batch.sync()?)
}

/// Creates the folder for the old log, if there is a log.
fn log_folder(places: &Places, name: &str, aside: &Path, batch: &mut Batch) -> anyhow::Result<PathBuf> {
    let Places { member, wal, .. } = places;
    if !wal.exists() {
        return Ok(aside.join(WAL));
    }
    let is_inside = wal.starts_with(member) || real_path(wal)?.starts_with(real_path(member)?);
    let to = match (is_inside, is_apart(wal, member)) {
        (true, false) => aside.join(WAL),
        (true, true) => linked(&wal.join(name), &aside.join(WAL), batch)?,
        (false, _) => wal.join(name),
    };
    batch.create_folder(&to)?;
    Ok(to)
}

/// Creates a folder, and a link to it.
fn linked(folder: &Path, link: &Path, batch: &mut Batch) -> io::Result<PathBuf> {
    batch.create_folder(folder)?;
    batch.create_folder(parent(link))?;
    if !link.is_symlink() {
        symlink(std::path::absolute(folder)?, link)?;
    }
    batch.include(link);
    Ok(folder.to_owned())
}

/// The entries of `member` that move. The identity is the last one, so that earlier releases refuse a half-moved directory.
fn of_member(places: &Places) -> anyhow::Result<Vec<PathBuf>> {
    let wal = real_path(&places.wal)?;
    let mut paths = entries(&places.member)?;
    let kept = [SNAP, LOCK, RESERVE, LAST_RESET, UNFINISHED_RESET];
    paths.retain(|path| !stays(path) && !kept.contains(&&*name_of(path)));
    paths.retain(|path| !real_path(path).is_ok_and(|path| wal.starts_with(path)));
    paths.sort_by_key(|path| path.ends_with(RECORD));
    Ok(paths)
}

fn of_snap(places: &Places) -> io::Result<Vec<PathBuf>> {
    let mut paths = entries(&places.snap())?;
    let is_reset = places.unfinished_reset().exists();
    paths.retain(|path| !stays(path) && (is_reset || !is_restored(path)));
    Ok(paths)
}

fn of_log(places: &Places) -> io::Result<Vec<PathBuf>> {
    let mut paths = files(&places.wal, "")?;
    let is_reset = places.unfinished_reset().exists();
    paths.retain(|path| is_of_log(path) || is_reset && name_of(path).ends_with(ETCD_LOG));
    Ok(paths)
}

fn is_restored(path: &Path) -> bool {
    name_of(path).ends_with(ETCD_SNAPSHOT) || path.ends_with(DB) && is_database(path).unwrap_or(false)
}

fn stays(path: &Path) -> bool {
    name_of(path).starts_with(ASIDE_PREFIX) || path.ends_with(LOST_AND_FOUND)
}
