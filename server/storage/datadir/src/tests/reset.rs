//! Resets, with a kill at each step.

use durable::killed_after;
use snapshot::bbolt::Database;

use super::*;
use crate::reset::{Note, Reset};
use crate::url::Url;
use crate::{new_cluster, parse_initial_cluster};

const NEW_MEMBER: u64 = 9;

fn note() -> Note {
    Note { source: "file".into(), generation: 1, generation_before: 0 }
}

fn restore(places: &Places, file: &Path) -> anyhow::Result<()> {
    let members = parse_initial_cluster("a=http://127.0.0.1:1").unwrap();
    let founding = new_cluster(&members, "a", "token", &[Url::parse("http://127.0.0.1:1").unwrap()]).unwrap();
    let image = Database::open(file)?;
    Reset::lock(places.clone(), None)?.restore(&founding, &image, 100, &note(), &mut |_, _| {}).map(drop)
}

fn join(places: &Places, _: &Path) -> anyhow::Result<()> {
    Reset::lock(places.clone(), None)?.join(founding(NEW_MEMBER), &note()).map(drop)
}

/// The usual places, three folders with disks of their own, and `--wal-dir`.
fn layout(root: &Path, kind: usize) -> Places {
    let places = Places::in_data_dir(&root.join("data"));
    if kind == 1 {
        for (number, link) in [&places.member, &places.snap(), &places.wal].into_iter().enumerate() {
            let disk = root.join(format!("disk-{number}"));
            fs::create_dir_all(disk.join("lost+found")).unwrap();
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            std::os::unix::fs::symlink(disk, link).unwrap();
        }
    }
    if kind == 2 { places.with_wal(&root.join("log")) } else { places }
}

/// The number of files below a folder with this content.
fn copies(folder: &Path, content: &[u8]) -> usize {
    let count = |path: std::path::PathBuf| match fs::symlink_metadata(&path).unwrap() {
        entry if entry.is_dir() => copies(&path, content),
        entry if entry.is_file() && entry.len() < 100 => usize::from(fs::read(&path).unwrap() == content),
        _ => 0,
    };
    crate::files::entries(folder).unwrap().into_iter().map(count).sum()
}

fn is_new(disk: &Disk) -> bool {
    *disk == Disk::Restored || matches!(disk, Disk::Own(own) if own.identity.member_id == NEW_MEMBER)
}

#[test]
fn a_killed_reset_keeps_the_old_files_never_looks_empty_and_can_be_repeated() {
    for (kind, reset) in
        [(0, restore as fn(&Places, &Path) -> _), (1, restore), (2, restore), (1, join), (2, join)]
    {
        with_each_kill(7, |changes| {
            let root = tempfile::tempdir().unwrap();
            let file = root.path().join("file");
            crate::restore::tests::file(&file);
            let places = layout(root.path(), kind);
            found(&places, 2);
            put(&places.wal.join(SEGMENT), "entries");
            put(&places.states().join("db/1.sst"), "state");

            let was_killed = killed_after(changes, || drop(reset(&places, &file)));
            let (disk, _) = DataDir::lock(places.clone()).unwrap().survey().unwrap();
            match &disk {
                Disk::Unusable(flaw) => assert!(flaw.0.contains("repeat that command"), "{flaw}"),
                Disk::Own(own) if own.identity.member_id == 2 => assert!(places.has_segments()),
                disk => assert!(is_new(disk), "{disk:?} after {changes} changes"),
            }

            reset(&places, &file).unwrap();
            let past = Reset::lock(places.clone(), None).unwrap().past().unwrap();
            assert!(is_new(&past.disk) && past.note == Some(note()), "{past:?}");
            assert!(!places.has_segments() && !places.staged().exists());
            assert_eq!([copies(root.path(), b"entries"), copies(root.path(), b"state")], [1, 1]);
            was_killed
        });
    }
}

#[test]
fn the_files_of_etcd_move_aside_too() {
    let root = tempfile::tempdir().unwrap();
    let places = layout(root.path(), 0);
    put(&places.database(), database());
    put(&places.wal.join("0000000000000001-0000000000000009.wal"), "entries");
    put(&places.snap().join("0000000000000002-0000000000000009.snap"), "members");
    let old =
        Reset::lock(places.clone(), None).unwrap().join(founding(NEW_MEMBER), &note()).unwrap().unwrap();
    assert!(is_new(&disk(&places)));
    assert_eq!([copies(&old, b"entries"), copies(&old, b"members"), copies(&old, &database())], [1; 3]);
}

#[test]
fn a_reset_that_gives_up_leaves_no_trace() {
    let root = tempfile::tempdir().unwrap();
    let mut reset = Reset::lock(layout(root.path(), 2), None).unwrap();
    put(&reset.scratch().unwrap().join("download"), "half");
    drop(reset);
    assert_eq!(names(root.path()), [""; 0]);
}
