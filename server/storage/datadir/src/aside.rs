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
//! restore stay where they are.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use rustix::fs::{Access, access};
use snapshot::directory::is_database;
use tracing::warn;

use crate::disks::is_apart;
use crate::from_etcd::files;
use crate::to_etcd::is_of_log;
use crate::{IDENTITY_FILE, Places, STATE, lock, make_dir, real_path, steps, sync_parent};

/// The name of each folder with old files begins with this.
const PREFIX: &str = "member.";
const MOVING: &str = ".moving";

/// The folder with this name for old files. It may be missing.
pub(crate) fn folder(member: &Path, name: &str) -> PathBuf {
    let beside = member.with_file_name(name);
    let inside = member.join(name);
    let is_inside = inside.exists() || !beside.exists() && is_apart(member, &parent(member));
    if is_inside { inside } else { beside }
}

/// Checks that [`move_all`] can finish.
pub(crate) fn check(places: &Places, name: &str) -> anyhow::Result<()> {
    let snap = places.snap();
    let above = parent(&folder(&places.member, name));
    for dir in [&above, &places.member, &snap, &places.wal].into_iter().filter(|dir| dir.exists()) {
        access(dir, Access::WRITE_OK).with_context(|| format!("{} must be writable", dir.display()))?;
    }
    let moved = [of_member(places)?, of_snap(&snap)?, entries(&snap.join(STATE))?].concat();
    for path in moved.iter().filter(|path| path.is_dir()) {
        ensure!(
            !is_apart(path, &parent(path)),
            "{} is a link or a mount point, and cannot be moved aside: mount its disk at {} instead",
            path.display(),
            snap.display()
        );
    }
    Ok(())
}

/// Moves the member's files to the folder `name`, in place of earlier ones. Returns that folder. The caller has the lock.
pub(crate) fn move_all(places: &Places, name: &str) -> anyhow::Result<PathBuf> {
    let aside = folder(&places.member, name);
    let moving = aside.with_file_name(format!("{name}{MOVING}"));
    let moved = || -> anyhow::Result<()> {
        if !moving.exists() {
            check(places, name)?;
            if aside.exists() {
                warn!(path = %aside.display(), "deleting the data of an earlier removal");
            }
            delete(places, name, &aside)?;
            steps::begin()?;
            make_dir(&moving)?;
        }
        move_log(places, name, &moving)?;
        move_entries(&of_snap(&places.snap())?, &snap_folder(places, name, &moving)?)?;
        move_entries(&of_member(places)?, &moving)?;
        Ok(steps::rename(&moving, &aside).and_then(|()| sync_parent(&aside))?)
    };
    moved().with_context(|| format!("move the member's files to {}", aside.display()))?;
    Ok(aside)
}

/// Finishes a [`move_all`] that was interrupted.
pub(crate) fn finish_interrupted(places: &Places) -> anyhow::Result<()> {
    let folders = [&places.member, &parent(&places.member)].map(|dir| entries(dir).unwrap_or_default());
    for path in folders.concat() {
        if let Some(name) = name_of(&path).strip_suffix(MOVING).filter(|name| name.starts_with(PREFIX)) {
            let _lock = lock(&places.member)?;
            move_all(places, name)?;
        }
    }
    Ok(())
}

/// Deletes the old files in `aside`, with the parts that have this name on other disks.
pub(crate) fn delete(places: &Places, name: &str, aside: &Path) -> io::Result<()> {
    for old in [&places.wal.join(name), &places.snap().join(name), aside] {
        if old.exists() {
            steps::clear(old).and_then(|()| sync_parent(old))?;
        }
    }
    Ok(())
}

/// Creates the folder for the old files of `snap`. `aside/snap` leads there.
pub(crate) fn snap_folder(places: &Places, name: &str, aside: &Path) -> anyhow::Result<PathBuf> {
    let usual = aside.join("snap");
    if is_apart(&places.snap(), &places.member) {
        return linked(&places.snap().join(name), &usual);
    }
    make_dir(&usual).map(|()| usual)
}

fn move_log(places: &Places, name: &str, aside: &Path) -> anyhow::Result<()> {
    let Places { member, wal, .. } = places;
    if !wal.exists() {
        return Ok(());
    }
    let is_inside = wal.starts_with(member) || real_path(wal)?.starts_with(real_path(member)?);
    let to = match (is_inside, is_apart(wal, member)) {
        (true, false) => aside.join("wal"),
        (true, true) => linked(&wal.join(name), &aside.join("wal"))?,
        (false, _) => wal.join(name),
    };
    make_dir(&to)?;
    let log: Vec<PathBuf> = files(wal, "")?.into_iter().filter(|path| is_of_log(path)).collect();
    Ok(move_entries(&log, &to)?)
}

/// Creates a folder, and a link to it.
fn linked(folder: &Path, link: &Path) -> anyhow::Result<PathBuf> {
    make_dir(folder)?;
    if !link.is_symlink() {
        make_dir(&parent(link))?;
        symlink(std::path::absolute(folder)?, link).and_then(|()| sync_parent(link))?;
    }
    Ok(folder.to_owned())
}

/// `paths` lie in one folder.
fn move_entries(paths: &[PathBuf], to: &Path) -> io::Result<()> {
    for path in paths {
        steps::rename(path, &to.join(name_of(path)))?;
    }
    sync_parent(&to.join("file"))?;
    paths.first().map_or(Ok(()), |path| sync_parent(path))
}

/// The entries of `member` that move. The identity is the last one, so that earlier releases refuse a half-moved directory.
fn of_member(places: &Places) -> anyhow::Result<Vec<PathBuf>> {
    let wal = real_path(&places.wal)?;
    let mut paths = entries(&places.member)?;
    let has_log = |path: &Path| real_path(path).is_ok_and(|path| wal.starts_with(path));
    paths.retain(|path| {
        !stays(path) && !has_log(path) && !["snap", "lock", "reserve"].contains(&&*name_of(path))
    });
    paths.sort_by_key(|path| path.ends_with(IDENTITY_FILE));
    Ok(paths)
}

fn of_snap(snap: &Path) -> io::Result<Vec<PathBuf>> {
    let is_restored = |path: &Path| {
        name_of(path).ends_with(".snap") || path.ends_with("db") && is_database(path).unwrap_or(false)
    };
    Ok(entries(snap)?.into_iter().filter(|path| !stays(path) && !is_restored(path)).collect())
}

fn stays(path: &Path) -> bool {
    name_of(path).starts_with(PREFIX) || path.ends_with("lost+found")
}

/// A missing folder has none.
fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn parent(path: &Path) -> PathBuf {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steps::killed_after;
    use crate::{DataDir, Founding};

    const SEGMENT: &str = "0000000000000001-0000000000000001.seg";

    /// A link counts like a mount point.
    #[test]
    fn no_folder_with_a_disk_of_its_own_moves_whatever_step_is_killed() {
        let layouts = [
            &[][..],
            &["member"],
            &["member/snap"],
            &["member/wal"],
            &["member", "member/snap", "member/wal"],
        ];
        for (changes, links) in (0..12).flat_map(|changes| layouts.map(|links| (changes, links))) {
            let root = tempfile::tempdir().unwrap();
            let data = root.path().join("data");
            for (number, link) in links.iter().enumerate() {
                linked(&root.path().join(format!("disk-{number}")), &data.join(link)).unwrap();
            }
            let places = Places::of(&data, &data.join("member/wal"));
            DataDir::open(&data, &places.wal).unwrap().save_founding(Founding::of_test(2)).unwrap();
            fs::write(places.wal.join(SEGMENT), "entries").unwrap();
            fs::write(places.snap().join("state/db.current"), "state").unwrap();
            let was_killed = killed_after(changes, || drop(move_all(&places, "member.old")));
            assert!(changes < 11 || !was_killed, "there are more steps");
            if DataDir::open(&data, &places.wal).unwrap().founding().is_some() {
                assert_eq!(changes, 0);
                continue;
            }
            let aside = folder(&places.member, "member.old");
            for kept in [IDENTITY_FILE, "snap/state/db.current", &format!("wal/{SEGMENT}")] {
                assert!(aside.join(kept).exists() && !places.member.join(kept).exists(), "{kept}, {links:?}");
            }
            assert!(links.iter().all(|link| data.join(link).is_symlink()));
        }
    }

    #[test]
    fn a_disk_inside_the_state_is_refused_before_anything_moves() {
        let root = tempfile::tempdir().unwrap();
        let places = Places::of(root.path(), &root.path().join("wal"));
        linked(&root.path().join("disk"), &places.snap().join(STATE)).unwrap();
        let refusal = format!("{:#}", move_all(&places, "member.old").unwrap_err());
        assert!(refusal.contains("cannot be moved aside"), "{refusal}");
        assert!(!root.path().join("member.old.moving").exists());
    }
}
