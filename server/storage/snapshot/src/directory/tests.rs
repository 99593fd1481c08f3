use super::*;
use crate::schema::Bucket;
use crate::tests::sample::{Compaction, LEASE, OnDisk, Store};

fn member(id: u64, port: u16) -> Member {
    Member {
        id,
        name: format!("m{port}"),
        peer_urls: vec![format!("http://127.0.0.1:{port}")],
        ..Member::default()
    }
}

fn three() -> Restored {
    Restored {
        cluster_id: 0xc0ffee,
        member_id: 7,
        members: vec![member(3, 1), member(7, 2), member(u64::MAX, 3)],
    }
}

/// A snapshot file, and the directories of its restore.
struct TestRestore {
    file: OnDisk,
    snap: PathBuf,
    wal: PathBuf,
}

impl TestRestore {
    fn of(store: &Store, bump: Option<u64>) -> (Self, Result<Option<Bumped>, Error>) {
        let file = OnDisk::new(&store.memory().file());
        let snap = file.dir().join("snap");
        let wal = file.dir().join("wal");
        fs::create_dir(&snap).expect("space");
        fs::create_dir(&wal).expect("space");
        let image = Database::open(&file.path).expect("sound");
        let mut heard = (0, 0);
        let written = three().write(&image, bump, &snap, &wal, &mut |done, of| heard = (done, of));
        assert!(written.is_err() || heard.0 == heard.1 && heard.0 > 0);
        (Self { file, snap, wal }, written)
    }

    fn db(&self) -> PathBuf {
        self.snap.join("db")
    }

    fn read(&self) -> Result<Restored, Refusal> {
        Restored::read(&self.db(), &self.wal)
    }

    fn rows(path: &Path, bucket: Bucket) -> Vec<(Vec<u8>, Vec<u8>)> {
        let database = Database::open(path).expect("sound");
        let Some(bucket) = database.bucket(bucket.name().as_bytes()).expect("sound") else { return vec![] };
        bucket.rows().map(|row| row.expect("sound")).map(|(key, value)| (key.into(), value.into())).collect()
    }
}

#[test]
fn a_restored_directory_is_read_as_written_and_keeps_the_rows() {
    let mut store = Store::random(1, Compaction::Finished);
    store.put(b"leased", b"1", LEASE);
    let (made, bumped) = TestRestore::of(&store, None);
    assert_eq!(bumped.expect("written"), None);
    assert_eq!(made.read().expect("just written"), three());
    assert!(is_database(&made.db()).expect("readable") && !is_database(&made.wal).expect("readable"));
    for bucket in Bucket::ALL {
        let before = TestRestore::rows(&made.file.path, bucket);
        let after = TestRestore::rows(&made.db(), bucket);
        match bucket {
            Bucket::Members => assert_eq!(after.len(), 3),
            Bucket::MembersRemoved => assert_eq!(after, []),
            Bucket::Meta => {
                let meta = Meta::read(&Database::open(&made.db()).expect("sound")).expect("sound");
                assert_eq!((meta.consistent_index, meta.term), (Some(3), Some(1)));
                assert_eq!(meta.conf_state.expect("there").voters, [3, 7, u64::MAX]);
                assert_eq!(meta.finished_compact_rev, store.meta.finished_compact_rev);
            }
            _ => assert_eq!(before, after, "{bucket}"),
        }
    }
}

#[test]
fn a_bump_raises_the_revision_and_compacts_all_older_ones() {
    let store = Store::random(2, Compaction::Never);
    let (made, bumped) = TestRestore::of(&store, Some(1000));
    let raised = store.revision + 1000;
    assert_eq!(bumped.expect("written"), Some(Bumped { latest: store.revision, raised }));
    let rows = TestRestore::rows(&made.db(), Bucket::Key);
    let (key, value) = rows.last().expect("rows");
    assert_eq!(&key[..8], raised.to_be_bytes());
    assert!(value.is_empty());
    let meta = Meta::read(&Database::open(&made.db()).expect("sound")).expect("sound");
    assert_eq!(meta.scheduled_compact_rev, Some(raised));
    for bump in [u64::MAX, i64::MAX as u64, i64::MAX as u64 - store.revision as u64] {
        let refused = TestRestore::of(&store, Some(bump)).1.expect_err("too far");
        assert!(matches!(refused, Error::Bump { latest, .. } if latest == store.revision), "{refused}");
    }
}

/// A log is refused if it has other entries than a restored one, or is damaged.
#[test]
fn other_logs_than_a_restored_one_are_refused() {
    let (made, _) = TestRestore::of(&Store::random(3, Compaction::Never), None);
    let path = made.wal.join(FIRST);
    let whole = fs::read(&path).expect("readable");
    assert_eq!(whole.len() as u64, PREALLOCATED);
    let entry = |kind, term, index, data| raft::Entry { kind, term, index, data }.encode_to_vec();
    let with = |more: &[(Kind, Vec<u8>)]| {
        let mut log = wal::Writer::default();
        let mut records = wal::Reader::new(&whole);
        while let Some((kind, data)) = records.next().expect("sound") {
            log.put(kind, Some(data));
        }
        more.iter().for_each(|(kind, data)| log.put(*kind, Some(data.clone())));
        fs::write(&path, log.finish()).expect("space");
        made.read().expect_err("not a restored log").to_string()
    };
    // The first entry of a leader: the member has run.
    assert!(with(&[(Kind::Entry, entry(Some(0), Some(2), Some(4), None))]).contains("entry 4 of term 2"));
    let change =
        raft::ConfChange { kind: Some(1), node_id: Some(3), context: Some(member(3, 1).to_json().into()) };
    let change = entry(Some(1), Some(1), Some(4), Some(change.encode_to_vec()));
    assert!(with(&[(Kind::Entry, change)]).contains("does not write entry 4"));
    let state = raft::HardState { term: Some(1), vote: Some(3), commit: Some(2) };
    assert!(with(&[(Kind::State, state.encode_to_vec())]).contains("does not end with a snapshot"));
    assert!(with(&[(Kind::Entry, vec![0xff])]).contains("raftpb.Entry"));

    let mut flipped = whole.clone();
    flipped[100] ^= 1;
    fs::write(&path, flipped).expect("space");
    let refusal = made.read().expect_err("a wrong CRC").to_string();
    assert!(refusal.contains("at byte") && refusal.contains("CRC"), "{refusal}");
    // A log of any shorter length is refused, without a panic.
    let end = whole.iter().rposition(|byte| *byte != 0).expect("records") + 1;
    for len in 0..end {
        fs::write(&path, &whole[..len]).expect("space");
        made.read().expect_err("cut");
    }
    fs::write(&path, &whole).expect("space");
    fs::write(made.wal.join("0000000000000001-0000000000000004.wal"), []).expect("space");
    assert!(made.read().expect_err("a second file").to_string().contains("other files than"));
    fs::remove_dir_all(&made.wal).expect("there");
    fs::create_dir(&made.wal).expect("space");
    assert!(made.read().expect_err("no file").to_string().contains("there is no log"));
}

#[test]
fn a_database_with_more_entries_than_the_log_is_refused() {
    let (made, _) = TestRestore::of(&Store::random(4, Compaction::Never), None);
    let refusal = Restored::read(&made.file.path, &made.wal).expect_err("it is at 77").to_string();
    assert!(refusal.contains("up to 77"), "{refusal}");
}

#[test]
fn the_end_of_a_used_log_has_the_requests_that_the_database_lacks() {
    let (made, _) = TestRestore::of(&Store::random(5, Compaction::Never), None);
    let path = made.wal.join(FIRST);
    let restored = fs::read(&path).expect("readable");
    let read_with = |more: &[(Kind, Vec<u8>)]| {
        let mut log = wal::Writer::default();
        let mut records = wal::Reader::new(&restored);
        while let Some((kind, data)) = records.next().expect("sound") {
            log.put(kind, Some(data));
        }
        more.iter().for_each(|(kind, data)| log.put(*kind, Some(data.clone())));
        fs::write(&path, log.finish()).expect("space");
        Restored::read_stopped(&made.db(), &made.wal)
    };
    let entry = |kind, term, index, data: &[u8]| {
        let entry =
            raft::Entry { kind: Some(kind), term: Some(term), index: Some(index), data: Some(data.into()) };
        (Kind::Entry, entry.encode_to_vec())
    };
    let change = |index, kind, member: &Member| {
        let context = Some(member.to_json().into());
        let change = raft::ConfChange { kind: Some(kind), node_id: Some(member.id), context };
        entry(raft::ENTRY_CONF_CHANGE, 3, index, &change.encode_to_vec())
    };
    let removes = raft::ConfChange { kind: Some(raft::CHANGE_REMOVE_NODE), node_id: Some(3), context: None }
        .encode_to_vec();
    let entries = [
        entry(raft::ENTRY_NORMAL, 2, 4, b"replaced by the next leader"),
        entry(raft::ENTRY_NORMAL, 2, 5, b"replaced too"),
        entry(raft::ENTRY_NORMAL, 3, 4, b""),
        entry(raft::ENTRY_NORMAL, 3, 5, b"request"),
        entry(raft::ENTRY_CONF_CHANGE, 3, 6, &removes),
        // etcd ignores these: the URL belongs to another member, the members are unknown or were removed.
        change(7, raft::CHANGE_ADD_NODE, &member(9, 2)),
        change(8, raft::CHANGE_UPDATE_NODE, &member(11, 5)),
        change(9, raft::CHANGE_ADD_NODE, &member(3, 1)),
    ];
    let (read, end) = read_with(&entries).expect("sound");
    let last = Position { term: 3, index: 9 };
    let expected = LogEnd {
        last,
        requests: vec![b"request".to_vec()],
        removed: vec![member(3, 1)],
        v2_keys: Vec::new(),
    };
    assert_eq!(end, expected);
    assert_eq!(read, Restored { members: vec![member(7, 2), member(u64::MAX, 3)], ..three() });

    // Once the removal is committed, the removed member does not count.
    let committed = raft::HardState { term: Some(3), vote: Some(7), commit: Some(6) };
    let committed = (Kind::State, committed.encode_to_vec());
    let (_, end) = read_with(&[&entries[..], &[committed]].concat()).expect("sound");
    assert_eq!(end.removed, []);

    // The leader replaced the entries 4 and 5 by its state up to entry 3.
    let received = |term, index| {
        let state = raft::WalSnapshot { index: Some(index), term: Some(term), conf_state: None };
        (Kind::Snapshot, state.encode_to_vec())
    };
    let (_, end) = read_with(&[&entries[..2], &[received(4, 3)]].concat()).expect("sound");
    assert_eq!(end, LogEnd { last: Position { term: 4, index: 3 }, ..LogEnd::default() });

    for (record, reason) in [
        (received(4, 9), "lacks the state up to entry 9"),
        (entry(raft::ENTRY_NORMAL, 2, 9, b"request"), "lacks the entry 4"),
    ] {
        let refusal = read_with(&[record]).expect_err("something is missing").to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
}

/// Regression: etcd 3.5.1 to 3.5.19 did not store in the row of a learner that it got its vote. A member that did not
/// count such voters continued without them.
#[test]
fn raft_decides_which_members_have_a_vote() {
    let (made, _) = TestRestore::of(&Store::random(6, Compaction::Never), None);
    let snap = made.file.dir().join("other-snap");
    let wal = made.file.dir().join("other-wal");
    fs::create_dir(&snap).expect("space");
    fs::create_dir(&wal).expect("space");
    let mut wrong = three();
    wrong.members[0].is_learner = true;
    let image = Database::open(&made.file.path).expect("sound");
    wrong.write(&image, None, &snap, &wal, &mut |_, _| {}).expect("written");
    let (read, _) = Restored::read_stopped(&snap.join("db"), &wal).expect("sound");
    assert_eq!(read, three());
}

/// Regression: after a restore by etcd 3.4, the database has the members of the old cluster. A member waited for them.
#[test]
fn without_a_list_of_voters_in_the_database_the_v2_store_has_the_members() {
    let mut store = Store::random(7, Compaction::Never);
    let (made, _) = TestRestore::of(&store, None);
    store.meta.conf_state = None;
    store.meta.consistent_index = Some(3);
    fs::write(made.db(), store.memory().file()).expect("space");
    let ids = || {
        let (read, _) = Restored::read_stopped(&made.db(), &made.wal).expect("sound");
        read.members.into_iter().map(|member| (member.id, member.peer_urls)).collect::<Vec<_>>()
    };
    let expected: Vec<_> = three().members.into_iter().map(|member| (member.id, member.peer_urls)).collect();
    assert_eq!(ids(), expected);
    // Without a readable snapshot, the whole log is read.
    fs::write(made.snap.join("0000000000000001-0000000000000003.snap"), "damaged").expect("space");
    assert_eq!(ids(), expected);
}
