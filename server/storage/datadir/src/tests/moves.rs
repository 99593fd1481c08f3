//! The moves, with a kill at each step.

use durable::killed_after;
use snapshot::directory::FIRST;

use super::*;
use crate::moves::aside;
use crate::record::Record;
use crate::{Interrupted, Rejoin, Repairs};

/// A link counts like a mount point.
fn link_to_new_disk(disk: &Path, link: &Path) {
    fs::create_dir_all(disk).unwrap();
    fs::create_dir_all(link.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink(disk, link).unwrap();
}

#[test]
fn no_folder_with_a_disk_of_its_own_moves_whatever_step_is_killed() {
    let all = ["member", "member/snap", "member/wal"];
    for links in [&[][..], &all[..1], &all[1..2], &all[2..], &all] {
        with_each_kill(7, |changes| {
            let root = tempfile::tempdir().unwrap();
            let data = root.path().join("data");
            for (number, link) in links.iter().enumerate() {
                link_to_new_disk(&root.path().join(format!("disk-{number}")), &data.join(link));
            }
            let places = Places::in_data_dir(&data);
            found(&places, 2);
            put(&places.wal.join(SEGMENT), "entries");
            put(&places.states().join("db.current"), "state");
            let was_killed = killed_after(changes, || drop(aside::move_all(&places, "member.old")));
            if disk(&places) != Disk::Blank {
                assert_eq!(changes, 0);
                return was_killed;
            }
            let aside = aside::folder(&places, "member.old");
            for kept in ["quorate-format", "snap/state/db.current", &format!("wal/{SEGMENT}")] {
                assert!(aside.join(kept).exists() && !places.member.join(kept).exists(), "{kept}, {links:?}");
            }
            assert!(links.iter().all(|link| data.join(link).is_symlink()));
            was_killed
        });
    }
}

/// Regression: the move began again beside `member`, and each further round deleted the files of the one before.
#[test]
fn a_move_that_has_begun_on_a_disk_of_its_own_ends_in_a_copy_of_the_directory() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(root.path());
    found(&places, 2);
    put(&places.wal.join(SEGMENT), "entries");
    fs::create_dir(places.member.join("member.old.moving")).unwrap();
    let dir = DataDir::lock(places.clone()).unwrap();
    dir.finish(&Interrupted::Aside("member.old".to_owned())).unwrap();
    assert_eq!(dir.survey().unwrap().0, Disk::Blank);
    assert!(places.member.join("member.old/wal").join(SEGMENT).exists());
}

#[test]
fn the_files_of_a_restore_that_still_runs_stay() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(root.path());
    let dir = DataDir::lock(places.clone()).unwrap();
    let staging = places.beside(crate::layout::STAGING);
    let _restore = crate::lock::Lock::take(&staging).unwrap();
    let refusal = format!("{:#}", dir.finish(&Interrupted::OldConversion).unwrap_err());
    assert!(refusal.contains("is in use by another process"), "{refusal}");
    assert!(staging.exists());
}

#[test]
fn a_disk_inside_the_state_is_refused_before_anything_moves() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(root.path());
    link_to_new_disk(&root.path().join("disk"), &places.states());
    let refusal = format!("{:#}", aside::move_all(&places, "member.old").unwrap_err());
    assert!(refusal.contains("cannot be moved aside"), "{refusal}");
    assert!(!root.path().join("member.old.moving").exists());
}

#[test]
fn the_files_of_the_last_removed_member_stay_after_a_kill_at_any_step() {
    for (wal, kept) in [("data/member/wal", "data/member.removed/wal"), ("wal", "wal/member.removed")] {
        with_each_kill(7, |changes| {
            let root = tempfile::tempdir().unwrap();
            let places = Places::of(&root.path().join("data"), &root.path().join(wal));
            let mut was_killed = false;
            for round in 0..2 {
                let segment = format!("{round:016x}-{round:016x}.seg");
                let dir = found(&places, round);
                dir.mark_removed().unwrap();
                put(&places.wal.join(&segment), "");
                was_killed |= killed_after(changes, || drop(dir.set_removed_aside()));
                match dir.survey().unwrap() {
                    (Disk::Interrupted(interrupted), _) => dir.finish(&interrupted).unwrap(),
                    (_, marks) if marks.is_removed => dir.set_removed_aside().unwrap(),
                    _ => {}
                }
                let (disk, marks) = dir.survey().unwrap();
                assert!(disk == Disk::Blank && marks.has_set_aside && !places.has_segments());
                assert_eq!(names(&root.path().join(kept)), [segment]);
            }
            was_killed
        });
    }
}

#[test]
fn after_a_kill_at_any_step_of_a_replacement_the_member_has_one_id_and_its_old_files() {
    let rejoin = Rejoin {
        cluster_id: 1,
        is_learner: false,
        own_urls: Vec::new(),
        peer_urls: Vec::new(),
        reason: "a lost end".to_owned(),
    };
    for (wal, kept) in [("data/member/wal", "data/member/damaged/wal"), ("wal", "wal/member.replaced")] {
        with_each_kill(14, |changes| {
            let root = tempfile::tempdir().unwrap();
            let places = Places::of(&root.path().join("data"), &root.path().join(wal));
            let repairs = || Repairs::open(places.clone(), 3);
            found(&places, 2).mark_replaced(&rejoin).unwrap();
            put(&places.wal.join(SEGMENT), "");
            fs::create_dir(places.member.join("outvoted-1")).unwrap();
            repairs().record(false, "a bad block");
            let start = || {
                let (dir, disk) = DataDir::open(places.clone())?;
                if let Some(replaced) = dir.survey()?.1.replaced {
                    if disk == Disk::Blank {
                        dir.save_founding(founding(3))?;
                    }
                    dir.record_repair(&replaced.rejoin, &repairs())?;
                }
                anyhow::Ok(())
            };
            let was_killed = killed_after(changes, || drop(start()));
            start().unwrap();
            assert_eq!(disk(&places), Disk::Own(founding(3)));
            let kept = root.path().join(kept);
            assert!(kept.join(SEGMENT).exists() && !places.has_segments());
            assert_eq!(repairs().done().iter().map(|it| it.has_new_id).collect::<Vec<_>>(), [false, true]);
            repairs().forget_damaged();
            assert!(!kept.exists() && places.member.join("outvoted-1").exists());
            was_killed
        });
    }
}

/// A restored directory in which all new files exist, and none has been moved.
fn before_moves(root: &Path) -> Places {
    let places = Places::of(root, &root.join("wal"));
    put(&places.database(), database());
    for path in ["0000000000000001-0000000000000001.snap", "taking-over/source"] {
        put(&places.snap().join(path), "");
    }
    put(&places.snap().join("taking-over/db/CURRENT"), "ours");
    for path in [FIRST, &format!("taking-over/{SEGMENT}"), "taking-over/spare-0"] {
        put(&places.wal.join(path), "");
    }
    put(&places.record(), Record { is_taking_over: true, ..Record::new(founding(2)) }.to_string());
    places
}

#[test]
fn the_next_start_finishes_a_conversion_after_a_kill() {
    with_each_kill(9, |changes| {
        let root = tempfile::tempdir().unwrap();
        let places = before_moves(root.path());
        let was_killed = killed_after(changes, || drop(DataDir::open(places.clone())));
        assert_eq!(disk(&places), Disk::Own(founding(2)));
        assert_eq!(names(&places.wal), [SEGMENT, "lock", "spare-0"], "{changes}");
        assert_eq!(names(&places.snap()), ["identity-copy", "state"], "{changes}");
        assert_eq!(names(&places.states()), ["db"], "{changes}");
        assert_eq!(fs::read_to_string(places.state.join("CURRENT")).unwrap(), "ours", "{changes}");
        was_killed
    });
}

#[test]
fn another_wal_dir_is_refused_until_the_moves_are_finished() {
    let root = tempfile::tempdir().unwrap();
    let places = before_moves(root.path());
    let other = places.clone().with_wal(&root.path().join("other"));
    assert!(refusal(&other).contains("--wal-dir"));
    assert!(!other.wal.exists());
    assert_eq!(disk(&places), Disk::Own(founding(2)));
}

/// A new member must not start with files that were made for a restored directory at the same path.
#[test]
fn new_files_are_deleted_if_the_restored_ones_are_gone() {
    let root = tempfile::tempdir().unwrap();
    let places = before_moves(root.path());
    for path in [places.record(), places.database(), places.wal.join(FIRST)] {
        fs::remove_file(path).unwrap();
    }
    found(&places, 2);
    assert_eq!(names(&places.wal), ["lock"]);
    assert!(!places.snap().join("taking-over").exists());
}

/// Another member that was started with the same --wal-dir deleted the log of a member whose first start was
/// interrupted.
#[test]
fn the_new_log_of_another_member_is_kept() {
    let root = tempfile::tempdir().unwrap();
    let places = before_moves(root.path());
    fs::remove_file(places.wal.join(FIRST)).unwrap();
    found(&Places::of(&root.path().join("another"), &places.wal), 3);
    DataDir::lock(places.clone()).unwrap().finish(&Interrupted::FromEtcd).unwrap();
    assert_eq!(names(&places.wal), [SEGMENT, "lock", "spare-0"]);
}
