//! Tests of the conversion, also with a kill at each of its steps.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use durable::killed_after;
use prost::Message;
use proto::raftpb::Entry;
use snapshot::bbolt::{Plan, Source, Unwritable, Visitor};
use snapshot::directory::{FIRST, HardState, Position, Roster};
use snapshot::schema::{Bucket, KeyValue, RevisionKey};

use super::*;

const MEMORY: usize = 64 << 20;

/// Converts the directory, if it has etcd's format. `adopts`: also if etcd has run on it.
fn take_over(dir: &TestDir, adopts: bool) -> anyhow::Result<()> {
    let Some((dir, files)) = dir.of_etcd(adopts)? else { return Ok(()) };
    let founding = convert(&dir, &files, MEMORY, Standing::default(), &|_, _| {})?;
    dir.take_over(&files, founding)
}

/// The rows of a database: all buckets, and a key at revision 5.
struct Rows;

impl Source for Rows {
    type Error = Unwritable;

    fn visit(&self, visitor: &mut dyn Visitor<Unwritable>) -> Result<(), Unwritable> {
        for bucket in Bucket::ALL {
            visitor.bucket(bucket.name().as_bytes())?;
            if bucket == Bucket::Key {
                let key = "k".into();
                let create_revision = 5;
                let kv =
                    KeyValue { key, create_revision, mod_revision: 5, version: 1, ..KeyValue::default() };
                let at = RevisionKey { main: 5, sub: 0, tombstone: false };
                visitor.row(at.to_bytes().as_ref(), &kv.to_bytes())?;
            }
        }
        Ok(())
    }
}

/// A restored directory.
struct TestDir {
    root: tempfile::TempDir,
    data: PathBuf,
    wal: PathBuf,
    restored: Restored,
}

/// A directory on which etcd has run: its log has a second file.
fn used_dir(outside: bool) -> TestDir {
    let dir = dir_of(outside, &Rows, vec![member(9, "b")]);
    fs::copy(dir.wal.join(FIRST), dir.wal.join("0000000000000001-0000000000000002.wal")).unwrap();
    dir
}

fn restored_dir(outside: bool, rows: &Rows) -> TestDir {
    dir_of(outside, rows, vec![member(4, "a"), member(9, "b")])
}

fn member(id: u64, name: &str) -> snapshot::schema::Member {
    let peer_urls = vec![format!("http://{name}:2380")];
    snapshot::schema::Member { id, name: name.into(), peer_urls, ..Default::default() }
}

fn dir_of(outside: bool, rows: &Rows, members: Vec<snapshot::schema::Member>) -> TestDir {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let snap = data.join("member/snap");
    let inside = data.join("member/wal");
    let wal = if outside { root.path().join("wal") } else { inside };
    fs::create_dir_all(&snap).unwrap();
    fs::create_dir_all(&wal).unwrap();
    let file = root.path().join("file");
    let mut bytes = Vec::new();
    let plan = Plan::of(rows).unwrap();
    plan.write(rows, &mut |piece| {
        bytes.extend_from_slice(piece);
        Ok(())
    })
    .unwrap();
    fs::write(&file, bytes).unwrap();
    let restored = Restored { cluster_id: 0xc1, member_id: 9, members };
    restored.write(&Database::open(&file).unwrap(), None, &snap, &wal, &mut |_, _| {}).unwrap();
    TestDir { root, data, wal, restored }
}

impl TestDir {
    fn open(&self) -> anyhow::Result<(DataDir, Disk)> {
        DataDir::open(Places::of(&self.data, &self.wal))
    }

    fn of_etcd(&self, adopts: bool) -> anyhow::Result<Option<(DataDir, EtcdFiles)>> {
        let (dir, Disk::Restored | Disk::OfEtcd(_)) = self.open()? else { return Ok(None) };
        let files = EtcdFiles::read(dir.places(), adopts)?;
        Ok(Some((dir, files)))
    }

    fn take_over(&self) -> anyhow::Result<()> {
        take_over(self, false)
    }

    /// Checks that the directory is the complete data directory of a member, without restored files.
    fn check(&self) {
        let (opened, Disk::Own(found)) = self.open().unwrap() else { panic!("it has no identity") };
        opened.prepare().unwrap();
        // The log of a directory on which etcd has run ends with the entry of its only member.
        let has_run = self.data.with_file_name("data").join("member.etcd").exists();
        assert_eq!(found.adopted, has_run.then_some(Position { term: 1, index: 1 }));
        assert_eq!(
            Founding { adopted: None, lineage: Lineage::default(), ..found },
            founding(self.restored.clone())
        );
        let (state, reader) = state::State::open(state::Options::new(&opened.places().state)).unwrap();
        let members = self.restored.members.len();
        assert_eq!(state.applied(), first_log::begin(members));
        assert_eq!((reader.view().revision(), reader.members().len()), (5, members));
        let names = |dir: &Path| -> Vec<String> {
            let names = fs::read_dir(dir).unwrap();
            names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
        };
        let mut snap = names(&self.data.join("member/snap"));
        snap.retain(|name| name != "identity-copy");
        snap.sort();
        // Only the database of a restore leaves a record of its conversion.
        let expected: &[&str] = if has_run { &["db", "state"] } else { &["converted", "db", "state"] };
        assert_eq!(snap, expected);
        let log = names(&self.wal);
        // A job that clears log files would delete a segment `*.log`.
        assert!(log.iter().any(|name| name.ends_with(".seg")), "{log:?}");
        assert!(!log.iter().any(|name| name.ends_with(".log")), "{log:?}");
        assert!(opened.format().is_newest());
        assert!(!log.iter().any(|name| name.ends_with(".wal") || name == "taking-over"), "{log:?}");
    }
}

#[test]
fn a_restored_directory_becomes_a_data_directory() {
    for outside in [false, true] {
        let dir = restored_dir(outside, &Rows);
        dir.take_over().unwrap();
        dir.check();
        // The next start finds nothing to do.
        dir.take_over().unwrap();
        dir.check();
    }
}

/// Regression: paths were compared as text. With another spelling of the path, or a link in it, the first start
/// removed the new log together with the restored one. Then no start worked.
#[test]
fn other_spellings_and_links_lead_to_the_same_directory() {
    let spelt = restored_dir(false, &Rows);
    let data = spelt.data.parent().unwrap().join(".").join("data/../data");
    let spelt = TestDir { data, ..spelt };

    let linked = restored_dir(false, &Rows);
    let link = linked.root.path().join("link");
    symlink(&linked.data, &link).unwrap();
    let linked = TestDir { data: link, ..linked };

    let moved = |part: &str| {
        let dir = restored_dir(false, &Rows);
        let here = dir.data.join(part);
        let there = dir.root.path().join("another disk");
        fs::rename(&here, &there).unwrap();
        symlink(&there, &here).unwrap();
        dir
    };
    for dir in [spelt, linked, moved("member"), moved("member/snap"), moved("member/wal")] {
        dir.take_over().unwrap();
        dir.check();
    }
}

/// Each function makes the files of a start that was killed before the conversion was complete. `datadir` tests the
/// later steps.
#[test]
fn a_start_continues_after_a_kill() {
    let killed: [&dyn Fn(&TestDir); 3] = [
        &|dir| {
            fs::create_dir_all(dir.data.join("member/snap/taking-over/db")).unwrap();
            fs::create_dir_all(dir.wal.join("taking-over")).unwrap();
            fs::write(dir.wal.join("taking-over/0000000000000001-0000000000000000.log"), "half").unwrap();
        },
        &|dir| {
            let places = dir.open().unwrap().0.create_dirs().unwrap();
            fs::create_dir(&places.state).unwrap();
            fs::write(places.state.join("CURRENT"), "half").unwrap();
        },
        &|dir| {
            let (opened, files) = dir.of_etcd(false).unwrap().unwrap();
            let image = Database::open(&files.db).unwrap();
            let places = opened.create_dirs().unwrap();
            let nodes = founders(&founding(dir.restored.clone()));
            let membership = first_log::membership(&nodes, BTreeSet::from([4, 9])).unwrap();
            let order = Restore { applied: first_log::begin(2), membership, nodes };
            let options = state::Options::new(&places.state);
            state::snapshot::restore(options, &image, &order, &mut |_| {}).unwrap();
        },
    ];
    for outside in [false, true] {
        for kill in killed {
            let dir = restored_dir(outside, &Rows);
            kill(&dir);
            dir.take_over().unwrap();
            dir.check();
        }
    }
}

/// If the log was outside of the member's directory, an earlier release first moved it to `restored/`. Here it was
/// killed while it created the new log.
#[test]
fn a_log_that_an_earlier_release_moved_is_found() {
    let dir = restored_dir(true, &Rows);
    fs::create_dir(dir.wal.join("restored")).unwrap();
    fs::rename(dir.wal.join(FIRST), dir.wal.join("restored").join(FIRST)).unwrap();
    fs::write(dir.wal.join("0000000000000001-0000000000000000.log"), "half").unwrap();
    fs::create_dir(dir.data.join("member.restoring")).unwrap();
    dir.take_over().unwrap();
    dir.check();
    // The new log would not open beside an incomplete other log.
    assert!(!dir.wal.join("0000000000000001-0000000000000000.log").exists());
}

#[test]
fn a_start_continues_after_a_kill_between_any_two_changes() {
    for outside in [false, true] {
        for changes in 0.. {
            let dir = restored_dir(outside, &Rows);
            let killed = killed_after(changes, || drop(dir.take_over()));
            dir.take_over().unwrap_or_else(|error| panic!("killed after {changes} changes: {error:#}"));
            dir.check();
            if !killed {
                assert!(changes > 9, "only {changes} changes were made");
                break;
            }
        }
    }
}

#[test]
fn an_adopted_directory_keeps_the_files_of_etcd() {
    for changes in 0.. {
        let dir = used_dir(true);
        let adopt = || take_over(&dir, true);
        let killed = killed_after(changes, || drop(adopt()));
        adopt().unwrap_or_else(|error| panic!("killed after {changes} changes: {error:#}"));
        dir.check();
        let kept = dir.data.join("member.etcd");
        Database::open(&kept.join("snap/db")).unwrap();
        assert_eq!(fs::read_dir(kept.join("wal")).unwrap().count(), 2, "killed after {changes} changes");
        if !killed {
            assert!(changes > 9, "only {changes} changes were made");
            break;
        }
    }
}

/// Regression: after a kill, the rest of the old files moved to a second folder.
#[test]
fn the_files_from_before_a_restore_stay_together_after_a_kill() {
    for changes in 0.. {
        let dir = restored_dir(false, &Rows);
        dir.take_over().unwrap();
        dir.check();
        let other = dir_of(false, &Rows, vec![member(9, "b")]);
        fs::remove_file(dir.data.join("member/snap/db")).unwrap();
        fs::copy(other.data.join("member/snap/db"), dir.data.join("member/snap/db")).unwrap();
        fs::copy(other.wal.join(FIRST), dir.wal.join(FIRST)).unwrap();
        let make_way = || match dir.open()? {
            (opened, Disk::RestoreBesideData(None)) => opened.make_way_for_restore(),
            _ => Ok(()),
        };
        let killed = killed_after(changes, || drop(make_way()));
        // The name of the folder has the second of the move.
        for moving in fs::read_dir(&dir.data)
            .unwrap()
            .flatten()
            .filter(|entry| entry.path().extension() == Some("moving".as_ref()))
        {
            fs::rename(moving.path(), dir.data.join("member.before-1.moving")).unwrap();
        }
        make_way().unwrap();
        assert_eq!(fs::read_dir(&dir.data).unwrap().count(), 2, "killed after {changes} changes");
        if !killed {
            break;
        }
    }
}

/// Before the kill, the member had begun to convert its directory itself.
#[test]
fn a_member_that_joins_gives_up_its_data_and_keeps_the_files_of_etcd() {
    let member = Member { id: 4, ..Member::default() };
    let identity = Identity { cluster_id: 0xc1, member_id: 9 };
    let adopted = Some(Position { term: 1, index: 1 });
    let founding = Founding { adopted, ..Founding::of_joiner(identity, vec![member], Pedigree::ZERO) };
    for changes in 0.. {
        let dir = used_dir(true);
        let (opened, files) = dir.of_etcd(true).unwrap().unwrap();
        convert(&opened, &files, MEMORY, Standing::default(), &|_, _| {}).unwrap();
        drop((opened, files));
        let join = || -> anyhow::Result<()> {
            let Some((opened, files)) = dir.of_etcd(true)? else { return Ok(()) };
            opened.recreate_dirs()?;
            opened.take_over(&files, founding.clone())
        };
        let killed = killed_after(changes, || drop(join()));
        join().unwrap();
        let (opened, disk) = dir.open().unwrap();
        assert_eq!(disk, Disk::Own(founding.clone()), "killed after {changes} changes");
        assert!(!opened.places().state.exists(), "killed after {changes} changes");
        assert!(fs::read_dir(&dir.wal).unwrap().all(|entry| entry.unwrap().file_name() == "lock"));
        Database::open(&dir.data.join("member.etcd/snap/db")).unwrap();
        if !killed {
            assert!(changes > 5, "only {changes} changes were made");
            break;
        }
    }
}

/// An old log may be left in the data directory although etcd has used another --wal-dir since. If it were
/// accepted, the last writes would be lost.
#[test]
fn a_log_that_does_not_fit_the_database_is_refused() {
    let refused = |dir: &TestDir| {
        let refusal = dir.of_etcd(true).unwrap_err().to_string();
        assert!(refusal.contains("does not fit its database") && refusal.contains("--wal-dir"), "{refusal}");
    };
    let begins_later = used_dir(false);
    fs::remove_file(begins_later.wal.join(FIRST)).unwrap();
    let second = begins_later.wal.join("0000000000000001-0000000000000002.wal");
    fs::rename(second, begins_later.wal.join("0000000000000001-0000000000000005.wal")).unwrap();
    refused(&begins_later);

    let ends_earlier = restored_dir(false, &Rows);
    fs::copy(used_dir(false).wal.join(FIRST), ends_earlier.wal.join(FIRST)).unwrap();
    refused(&ends_earlier);
}

#[test]
fn a_refused_directory_stays_unchanged() {
    let used = restored_dir(false, &Rows);
    fs::write(used.wal.join("0000000000000001-0000000000000003.wal"), "").unwrap();
    let refusal = used.take_over().unwrap_err().to_string();
    assert!(refusal.contains("take a snapshot of that member"), "{refusal}");
    let held = restored_dir(false, &Rows);
    let _other_process = held.open().unwrap();
    let refusal = format!("{:#}", held.take_over().unwrap_err());
    assert!(refusal.contains("in use by another process"), "{refusal}");
    for dir in [used, held] {
        assert!(dir.data.join("member/snap/db").is_file());
        assert!(dir.wal.join(FIRST).is_file());
        assert_eq!(fs::read_dir(dir.data.join("member/snap")).unwrap().count(), 2);
    }
}

/// A stopped member of a running cluster, with a vote, a committed entry and an uncommitted one.
fn seated_dir(outside: bool) -> (TestDir, HardState) {
    let dir = restored_dir(outside, &Rows);
    let entry = |index| Entry { term: 3, index, ..Entry::default() }.encode_to_vec();
    let roster = Roster { members: dir.restored.members.clone(), ..Roster::default() };
    let hard_state = HardState {
        applied: Position { term: 1, index: 2 },
        roster,
        entries: vec![entry(3), entry(4)],
        term: 4,
        vote: 4,
        commit: 3,
    };
    dir.write_seat(&hard_state);
    (dir, hard_state)
}

impl TestDir {
    fn write_seat(&self, hard_state: &HardState) {
        fs::remove_file(self.wal.join(FIRST)).unwrap();
        hard_state.clone().write(0xc1, 9, tempfile::tempdir().unwrap().path(), &self.wal).unwrap();
    }

    /// `None`: etcd cannot start.
    fn hard_state(&self) -> Option<HardState> {
        let image = Database::open(&self.data.join("member/snap/db")).ok()?;
        Some(HardState::read(&image, &self.wal, &self.restored).unwrap())
    }

    fn replace(&self) -> anyhow::Result<()> {
        let Some((dir, files)) = self.of_etcd(true)? else { return Ok(()) };
        crate::replace(&dir, &files, &Default::default())
    }
}

#[test]
fn a_killed_replacement_forgets_nothing_even_if_etcd_runs_again() {
    for outside in [false, true] {
        for changes in 0.. {
            let (dir, mut hard_state) = seated_dir(outside);
            let was_killed = killed_after(changes, || drop(dir.replace()));
            if let Some(found) = dir.hard_state() {
                assert!(was_killed && found == hard_state, "after {changes} changes");
                hard_state.term += 1;
                dir.write_seat(&hard_state);
            }
            dir.replace().unwrap();
            assert!(dir.hard_state().is_none() && !dir.data.join("member.etcd").exists());
            crate::undo(&dir.data, &dir.wal).unwrap();
            assert_eq!(dir.hard_state(), Some(hard_state), "after {changes} changes");
            if !was_killed {
                break;
            }
        }
    }
}

#[test]
fn a_killed_way_back_forgets_nothing() {
    for (outside, returns) in [(false, true), (true, false)] {
        for changes in 0.. {
            let (dir, hard_state) = seated_dir(outside);
            dir.replace().unwrap();
            let was_killed = killed_after(changes, || drop(crate::undo(&dir.data, &dir.wal)));
            assert!(dir.hard_state().is_none_or(|found| found == hard_state), "after {changes} changes");
            if returns {
                dir.replace().unwrap();
            }
            crate::undo(&dir.data, &dir.wal).unwrap();
            assert_eq!(dir.hard_state(), Some(hard_state), "after {changes} changes");
            assert!(!dir.data.join("member/snap/state").exists());
            if !was_killed {
                break;
            }
        }
    }
}
