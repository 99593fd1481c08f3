//! The lock, the survey and the identity.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use durable::killed_after;
use snapshot::directory::{FIRST, Position};
use snapshot::marker::{TEXT, is_marker_file};

use super::*;
use crate::{Emptied, Member};

/// Each path below a folder, with the content of the files.
fn tree(dir: &Path) -> Vec<(PathBuf, Option<Vec<u8>>)> {
    let paths = names(dir).into_iter().map(|name| dir.join(name));
    let below = paths.map(|path| if path.is_dir() { (tree(&path), path) } else { (Vec::new(), path) });
    below.flat_map(|(below, path)| [vec![(path.clone(), fs::read(path).ok())], below].concat()).collect()
}

#[test]
fn a_second_process_is_refused_and_the_directory_is_private() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(&root.path().join("data"));
    let first = DataDir::lock(places.clone()).unwrap();
    assert_eq!(fs::metadata(places.data_dir()).unwrap().permissions().mode() & 0o777, 0o700);
    let refusal = refusal(&places);
    assert!(
        refusal.contains(&format!("in use by another process (pid {})", std::process::id())),
        "{refusal}"
    );
    drop(first);
    assert_eq!(disk(&places), Disk::Blank);
}

#[test]
fn a_lock_and_a_survey_leave_no_trace() {
    let files: [&[(&str, &[u8])]; 5] = [
        &[],
        &[("data/member/snap/db", &database()), ("wal/0000000000000001-0000000000000002.wal", b"x")],
        &[("data/member/lock", b"1\n"), ("wal/lock", b"1234567890\n"), ("data/member/quorate-format", b"?")],
        &[("data/member/quorate-format", b"format 1\ncluster 1\nmember 2\n"), ("data/member/removed", b"")],
        &[("data/member.old.moving/file", b""), ("data/member/rejoin", b"")],
    ];
    for files in files {
        let root = tempfile::tempdir().unwrap();
        files.iter().for_each(|(path, content)| put(&root.path().join(path), content));
        let before = tree(root.path());
        let dir = DataDir::lock(Places::of(&root.path().join("data"), &root.path().join("wal"))).unwrap();
        dir.survey().unwrap();
        dir.lock_log().unwrap();
        assert_ne!(tree(root.path()), before);
        drop(dir);
        assert_eq!(tree(root.path()), before);
    }
}

#[test]
fn a_log_outside_the_directory_has_its_own_lock() {
    let root = tempfile::tempdir().unwrap();
    let wal = root.path().join("wal");
    let _first = found(&Places::of(&root.path().join("a"), &wal), 1);
    assert!(refusal(&Places::of(&root.path().join("b"), &wal)).contains("in use"));
}

#[test]
fn a_directory_opens_if_the_disk_refuses_the_pid() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("member")).unwrap();
    std::os::unix::fs::symlink("/dev/full", root.path().join("member/lock")).unwrap();
    assert_eq!(disk(&Places::in_data_dir(root.path())), Disk::Blank);
}

#[test]
fn the_identity_is_stored() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(root.path());
    let member = |id| Member {
        id,
        name: "with space".to_owned(),
        peer_urls: vec!["http://a:1".to_owned()],
        ..Member::default()
    };
    let founding = Founding {
        lineage: Default::default(),
        founders: vec![member(u64::MAX)],
        peers: vec![member(2), member(3)],
        adopted: Some(Position { term: 7, index: u64::MAX }),
        ..founding(u64::MAX)
    };
    DataDir::lock(places.clone()).unwrap().save_founding(founding.clone()).unwrap();
    assert_eq!(disk(&places), Disk::Own(founding));
}

/// A directory that counted as emptied would refuse its next start.
#[test]
fn after_a_kill_in_the_first_start_the_directory_is_blank_or_has_its_identity() {
    with_each_kill(3, |changes| {
        let root = tempfile::tempdir().unwrap();
        let places = Places::in_data_dir(root.path());
        let dir = DataDir::lock(places.clone()).unwrap();
        let was_killed = killed_after(changes, || drop(dir.save_founding(founding(2))));
        drop(dir);
        let disk = disk(&places);
        assert!(disk == Disk::Own(founding(2)) || was_killed && disk == Disk::Blank, "{changes}: {disk:?}");
        was_killed
    });
}

#[test]
fn an_emptied_member_is_known_and_keeps_its_records() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(root.path());
    found(&places, 2);
    fs::remove_dir_all(places.snap()).unwrap();
    assert_eq!(disk(&places), Disk::Emptied(Emptied { former: founding(2), may_be_unmounted: false }));
    found(&places, 3);
    assert_eq!(disk(&places), Disk::Own(founding(3)));
    let old = Places::in_folder(root.path().join(&names(root.path())[1]));
    assert_eq!(old.member_id(), Some(2));
}

#[test]
fn newer_formats_and_foreign_files_are_refused() {
    let other = b"this is a file of somebody else";
    for (place, content, expected) in [
        ("quorate-format", &b"format 8\ncluster 1\nmember 1\n"[..], "newer release"),
        ("snap/state/db/CURRENT", other, "not a data directory of this server"),
        ("snap/db/CURRENT", other, "not a data directory of this server"),
        ("snap/db.3/CURRENT", other, "not a data directory of this server"),
        ("snap/db", other, "not a data directory of this server"),
        ("snap/db", TEXT.as_bytes(), "only a marker"),
        ("snap/db", &database(), "snapshot save"),
        (&format!("wal/{FIRST}"), b"x", "data directory of etcd"),
    ] {
        let root = tempfile::tempdir().unwrap();
        let places = Places::in_data_dir(root.path());
        put(&places.member.join(place), content);
        let refusal = refusal(&places);
        assert!(refusal.contains(expected), "{place}: {refusal}");
    }
}

/// The error advised to salvage the file.
#[test]
fn a_file_is_refused_as_a_data_directory() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let refusal = refusal(&Places::in_data_dir(file.path()));
    assert!(refusal.ends_with("is not a directory"), "{refusal}");
}

/// k0s expects a file at this path. It took a directory for a missing database, and let the member join again at
/// each start.
#[test]
fn the_path_of_etcds_database_is_a_socket() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(root.path());
    let open = || DataDir::open(places.clone()).unwrap().0;
    let place = places.database();
    found(&places, 2);
    assert!(!fs::metadata(&place).unwrap().is_dir());
    assert!(fs::copy(&place, root.path().join("copy")).is_err());
    fs::remove_file(&place).unwrap();
    open().prepare().unwrap();
    assert!(place.exists());
    fs::remove_file(&place).unwrap();
    fs::write(&place, "").unwrap();
    for is_file in [true, true, false, true] {
        open().set_marker(if is_file { crate::Marker::Text } else { crate::Marker::Socket });
        assert_eq!((place.exists(), place.is_file(), is_marker_file(&place)), (true, is_file, is_file));
    }
    // A marker that was cut before bbolt's magic number counted as etcd's database, and stopped each start.
    for len in [1, 15, 19, 20, 100] {
        fs::write(&place, &TEXT[..len]).unwrap();
        open().set_marker(crate::Marker::Text);
        assert!(is_marker_file(&place), "{len} bytes");
    }
}

#[test]
fn each_cut_and_each_wrong_bit_is_repaired_but_no_other_identity_is_replaced() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(root.path());
    let text = "format 2\ncluster 1234\nmember 5678\nfounders []\npeers []\n";
    put(&places.member.join("identity-copy"), crate::record_copy::with_checksum(text));
    fs::create_dir_all(&places.state).unwrap();
    let bytes = text.as_bytes();
    for at in 0..bytes.len() {
        let flipped = (0..8).map(|bit| [&bytes[..at], &[bytes[at] ^ 1 << bit], &bytes[at + 1..]].concat());
        for damaged in flipped.chain([bytes[..at].to_vec()]) {
            fs::write(places.record(), &damaged).unwrap();
            assert_eq!(disk(&places), Disk::Own(founding(0x5678)), "{}", damaged.escape_ascii());
        }
    }
    let prepared = || {
        DataDir::open(places.clone()).unwrap().0.prepare().unwrap();
        fs::read_to_string(places.record()).unwrap()
    };
    assert_eq!(prepared(), text);
    for other in [text.replace("format 2", "format 4"), text.replace("5678", "9abc")] {
        fs::write(places.record(), &other).unwrap();
        assert_eq!(prepared(), other);
    }
    fs::write(places.record(), "format 8\n").unwrap();
    assert!(refusal(&places).contains("newer release"));
}

#[test]
fn a_removed_member_does_not_come_back() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(root.path());
    found(&places, 2).mark_removed().unwrap();
    assert!(refusal(&places).contains("permanently removed"));
    DataDir::lock(places.clone()).unwrap().forget_removal().unwrap();
    assert_eq!(disk(&places), Disk::Own(founding(2)));
}

/// Regression: a restore deleted a Raft log that had lost its other files.
#[test]
fn a_restore_replaces_no_raft_log() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(root.path());
    let restored = root.path().join("restored");
    fs::create_dir_all(restored.join("member")).unwrap();
    put(&places.wal.join(SEGMENT), "entries");
    let dir = DataDir::lock(places.clone()).unwrap();
    assert!(dir.fill_from(&restored).unwrap_err().to_string().contains("has data"));
    assert!(places.has_segments());
}
