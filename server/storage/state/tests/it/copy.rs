//! The copy of the state in etcd's format: each reader of the file gets the state after one batch, however slow it is.

use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use prost::Message;
use proto::command::{Command, command::Op};
use proto::etcdserverpb as pb;
use rand::RngExt;
use snapshot::bbolt::{Database, PAGE_SIZE};
use state::EntryBody;
use state::snapshot::{Copy, ExportError, Resumed};

use crate::restore::restored_as;
use crate::support::generate::Generator;
use crate::support::naive::Naive;
use crate::support::world::{End, World};

const OWNER: u64 = 7;

/// A state with its copy.
struct Pair {
    world: World,
    dir: tempfile::TempDir,
    copy: Option<Copy>,
}

/// A reader that has taken the length of the file and its metas, as `tar` does, when the file had this model.
struct SlowReader {
    file: File,
    len: u64,
    bytes: Vec<u8>,
    model: Naive,
}

impl Pair {
    fn new() -> Self {
        let mut world = World::with_pause(8 << 20, Duration::ZERO);
        world.append(vec![EntryBody::Blank]);
        let mut pair = Self { world, dir: tempfile::tempdir().expect("a folder"), copy: None };
        pair.rewrite();
        pair
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("db")
    }

    fn rewrite(&mut self) {
        let new = self.dir.path().join("new");
        let file = File::create(&new).expect("created");
        self.copy =
            Some(Copy::create(self.world.reader(), file, &new, OWNER, &mut || true).expect("written"));
        fs::rename(new, self.path()).expect("renamed");
    }

    fn append(&mut self) -> Result<(), ExportError> {
        self.copy = Some(self.copy.take().expect("a copy").append(self.world.reader())?);
        Ok(())
    }

    /// Returns false if the file does not fit the state.
    fn resume(&mut self) -> bool {
        match Copy::resume(self.world.reader(), &self.path(), OWNER).expect("read") {
            Resumed::Continued(copy) => self.copy = Some(*copy),
            Resumed::Ahead | Resumed::Unfit => self.copy = None,
        }
        self.copy.is_some()
    }

    fn apply(&mut self, ops: impl IntoIterator<Item = Op>) {
        let body = |op| EntryBody::Command(Command::from(op).encode_to_vec().into());
        self.world.append(ops.into_iter().map(body).collect());
    }

    fn await_compaction(&self) {
        assert!(self.world.reader().wait_compacted(self.world.model.compacted, Duration::from_secs(60)));
    }

    fn begin_to_read(&self) -> SlowReader {
        let mut file = File::open(self.path()).expect("there");
        let len = file.metadata().expect("a length").len();
        let mut bytes = vec![0; 2 * PAGE_SIZE];
        file.read_exact(&mut bytes).expect("the metas");
        SlowReader { file, len, bytes, model: self.world.model.clone() }
    }

    fn pages_len(&self) -> u64 {
        Database::open(&self.path()).expect("an image").image_len()
    }
}

impl SlowReader {
    /// Reads the rest, restores it, and compares the result with the model.
    fn finish(mut self, generator: &mut Generator) {
        self.file.take(self.len - self.bytes.len() as u64).read_to_end(&mut self.bytes).expect("read");
        let copy = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&copy, self.bytes).expect("written");
        let problems = Database::open(copy.path()).expect("an image").check(&mut |_, _| {}).expect("read");
        assert!(problems.is_empty(), "{problems:?}");
        let (world, _) = restored_as(copy.path(), self.model, None);
        world.check(generator);
    }
}

fn put(key: String, bytes: usize) -> Op {
    Op::Put(pb::PutRequest { key: key.into(), value: vec![b'v'; bytes].into(), ..Default::default() })
}

fn compaction(revision: i64) -> Op {
    Op::Compaction(pb::CompactionRequest { revision, physical: false })
}

#[test]
fn each_slow_copy_has_the_state_of_the_commit_at_which_it_began() {
    seeds::run(4, &[], |seed| {
        let mut generator = Generator::new(seed);
        let mut pair = Pair::new();
        let mut readers = Vec::new();
        for _ in 0..30 {
            for _ in 0..generator.rng.random_range(0..4) {
                let bodies =
                    (0..generator.rng.random_range(1..8)).map(|_| generator.entry(&pair.world.model));
                let bodies = bodies.collect();
                pair.world.append(bodies);
                if generator.chance(50) {
                    pair.await_compaction();
                }
            }
            match generator.rng.random_range(0..10) {
                0 => pair.rewrite(),
                1 | 2 => {
                    pair.copy = None;
                    let end = [End::Clean, End::Crash][generator.rng.random_range(0..2)];
                    pair.world.reopen(end, &mut generator);
                    if !pair.resume() {
                        pair.rewrite();
                    }
                }
                _ => {}
            }
            pair.append().expect("appended");
            if generator.chance(25) {
                readers.push(pair.begin_to_read());
            }
        }
        readers.push(pair.begin_to_read());
        readers.into_iter().for_each(|reader| reader.finish(&mut generator));
    });
}

/// The tree gets three levels, and each restart finds another right edge.
#[test]
fn a_deep_tree_goes_on_after_each_restart() {
    seeds::run(1, &[], |seed| {
        let mut generator = Generator::new(seed);
        let mut pair = Pair::new();
        for round in 0..40 {
            let count = generator.rng.random_range(1..20);
            let bytes = [2_000, 2_000, 5_000, 70_000][generator.rng.random_range(0..4)];
            pair.apply((0..count).map(|at| put(format!("{round}/{at}"), bytes)));
            pair.append().expect("appended");
            assert!(pair.resume(), "round {round}");
        }
        pair.begin_to_read().finish(&mut generator);
    });
}

#[test]
fn a_key_stays_deleted_if_a_compaction_removes_its_tombstone_before_the_next_commit() {
    let mut pair = Pair::new();
    pair.apply([put("deleted".into(), 5_000)]);
    pair.append().expect("appended");
    let delete = pb::DeleteRangeRequest { key: "deleted".into(), ..Default::default() };
    pair.apply([Op::DeleteRange(delete), put("later".into(), 1), compaction(4)]);
    pair.await_compaction();
    let is_fit = matches!(Copy::resume(pair.world.reader(), &pair.path(), OWNER), Ok(Resumed::Continued(_)));
    assert!(!is_fit, "nothing has kept the tombstone for another process");
    pair.append().expect("appended");
    pair.begin_to_read().finish(&mut Generator::new(0));
}

#[test]
fn a_file_is_continued_only_for_its_own_state() {
    let [mut pair, mut other] = [Pair::new(), Pair::new()];
    pair.apply([put("key".into(), 5_000)]);
    pair.append().expect("appended");
    let resume = |world: &World, owner| Copy::resume(world.reader(), &pair.path(), owner).expect("read");
    assert!(matches!(resume(&pair.world, OWNER), Resumed::Continued(_)));
    assert!(matches!(resume(&pair.world, OWNER + 1), Resumed::Unfit));
    assert!(matches!(resume(&other.world, OWNER), Resumed::Ahead));
    other.apply([put("key".into(), 5_001)]);
    assert!(matches!(resume(&other.world, OWNER), Resumed::Unfit), "another write has that revision");

    pair.world.install(&other.world);
    assert!(matches!(pair.append(), Err(ExportError::Unwanted)));
}

#[test]
fn a_commit_writes_only_the_changed_leases_and_an_idle_state_writes_nothing() {
    let grant = |id| Op::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 60 });
    let mut pair = Pair::new();
    pair.apply((1..=10_000).map(|id| grant(2 * id)));
    pair.append().expect("appended");
    let before = pair.pages_len();
    pair.append().expect("appended");
    assert_eq!(pair.pages_len(), before);
    pair.apply([grant(1_001)]);
    pair.append().expect("appended");
    let pages = (pair.pages_len() - before) / PAGE_SIZE as u64;
    assert!(pages <= 10 && before > 70 * PAGE_SIZE as u64, "{pages} pages after {before} bytes");
    pair.begin_to_read().finish(&mut Generator::new(0));
}

#[test]
fn a_file_is_wasteful_once_a_compaction_has_freed_most_of_it() {
    let mut pair = Pair::new();
    pair.apply((0..30).map(|_| put("key".into(), 1 << 20)));
    pair.append().expect("appended");
    let is_wasteful = |pair: &Pair| pair.copy.as_ref().expect("a copy").is_wasteful(pair.world.reader());
    assert!(!is_wasteful(&pair));
    pair.apply([compaction(31)]);
    pair.await_compaction();
    assert!(is_wasteful(&pair));
    pair.rewrite();
    assert!(!is_wasteful(&pair) && pair.pages_len() < 2 << 20);
}
