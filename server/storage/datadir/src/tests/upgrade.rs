//! The migrations, with a kill at each step.

use durable::killed_after;

use super::*;
use crate::files::files;
use crate::{Cause, Fence, Format, LOG_END_FILE};

const FORMAT_1: &str = "format 1\ncluster 1234\nmember 2\n";

/// Earlier releases had the state at the path of etcd's database.
#[test]
fn the_state_of_format_1_is_moved() {
    let entries = ["db/CURRENT", "db.3/CURRENT", "db.current", "receive/1.sst", "send/1.sst"];
    let segment = "0000000000000001-0000000000000001.log";
    with_each_kill(5, |changes| {
        let root = tempfile::tempdir().unwrap();
        let places = Places::in_data_dir(root.path());
        put(&places.wal.join(segment), "");
        entries.iter().for_each(|path| put(&places.snap().join(path), path));
        put(&places.record(), FORMAT_1);
        let was_killed = killed_after(changes, || drop(DataDir::open(places.clone())));
        assert_eq!(disk(&places), Disk::Own(founding(2)));
        assert_eq!(names(&places.snap()), ["state"], "{changes}");
        for path in entries {
            assert_eq!(fs::read_to_string(places.states().join(path)).unwrap(), path, "{changes}");
        }
        assert_eq!(names(&places.wal), [segment]);
        assert!(fs::read_to_string(places.record()).unwrap().starts_with("format 2\n"));
        was_killed
    });
}

/// The directory got the new format first. Then the move failed, or the member created an empty state.
#[test]
fn a_state_of_format_1_behind_a_link_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let places = Places::in_data_dir(root.path());
    put(&places.record(), FORMAT_1);
    fs::create_dir(places.snap()).unwrap();
    std::os::unix::fs::symlink("../../not mounted", places.database()).unwrap();
    let refusal = refusal(&places);
    assert!(refusal.contains("snap/db is a link or a mount point"), "{refusal}");
    assert_eq!(fs::read_to_string(places.record()).unwrap(), FORMAT_1);
    assert!(places.awaits_start());
}

#[test]
fn format_6_survives_a_kill_at_any_step_and_each_later_change() {
    with_each_kill(5, |changes| {
        let root = tempfile::tempdir().unwrap();
        let places = Places::in_data_dir(root.path());
        let text = "format 2\ncluster 1234\nmember 2\nfounders []\npeers []\n";
        put(&places.record(), text);
        put(&places.member.join("identity-copy"), crate::record_copy::with_checksum(text));
        put(&places.member.join(LOG_END_FILE), "the end");
        fs::create_dir_all(&places.state).unwrap();
        let format = Format::of(&places.member);
        let was_killed = killed_after(changes, || drop(format.raise_to_newest()));
        assert_eq!(disk(&places), Disk::Own(founding(2)));
        assert_eq!(format.with_records(|dir| fs::read(dir.join(LOG_END_FILE)).unwrap()), b"the end");

        format.raise_to_newest().unwrap();
        let fence = Fence { cause: Cause::Outvoted, reason: "other data".to_owned() };
        format.set_fence(&fence).unwrap();
        // Only `snap` and `wal` are left.
        files(&places.member, "").unwrap().iter().for_each(|file| fs::remove_file(file).unwrap());
        assert_eq!(format.fence().unwrap(), Some(fence));
        assert_eq!(disk(&places), Disk::Own(founding(2)));
        format.lift_fence().unwrap();
        assert_eq!(fs::read_to_string(places.record()).unwrap(), format!("format 6\n{text}"));
        was_killed
    });
}

/// If an earlier release was killed during its first start, the next release refused the directory.
#[test]
fn the_first_start_of_an_earlier_release_is_finished() {
    for (there, kept) in [
        (["member", "member.restoring"], "member"), // killed during the import
        (["member.restoring", "member.taken-over"], "member.restoring"), // killed between the two renames
        (["member", "member.taken-over"], "member"),
    ] {
        with_each_kill(1, |changes| {
            let root = tempfile::tempdir().unwrap();
            let places = Places::in_data_dir(root.path());
            there.iter().for_each(|name| put(&root.path().join(name).join("was"), name));
            let was_killed = killed_after(changes, || drop(DataDir::open(places.clone())));
            disk(&places);
            assert_eq!(names(root.path()), ["member"]);
            assert_eq!(fs::read_to_string(places.member.join("was")).unwrap(), kept);
            was_killed
        });
    }
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("member.restoring")).unwrap();
    let refusal = refusal(&Places::in_data_dir(root.path()));
    assert!(refusal.contains("restore the snapshot again"), "{refusal}");
}
