//! The survey, compared with sums over all records.

use std::collections::BTreeMap;
use std::time::Duration;

use numbering::LogIndex;
use prost::Message;
use proto::command::{Command, command::Op};
use proto::etcdserverpb as pb;
use proto::insight::Branch;
use proto::mvccpb::KeyValue;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use state::{Entry, EntryBody, LogId, Options, Reader, State};

use super::*;

/// The operations in one transaction.
const OPS_MAX: usize = 128;

struct Store {
    state: State,
    reader: Reader,
    applied: u64,
    dir: tempfile::TempDir,
}

impl Store {
    fn new() -> Self {
        Self::open(tempfile::tempdir().expect("a directory"), 0)
    }

    fn open(dir: tempfile::TempDir, applied: u64) -> Self {
        let (state, reader) = State::open(Options::new(dir.path().join("state"))).expect("a state");
        Self { state, reader, applied, dir }
    }

    /// The sums of the pages are unknown afterwards.
    fn restart(self) -> Self {
        let Self { state, reader, applied, dir } = self;
        reader.flush().expect("flushed");
        drop((state, reader));
        Self::open(dir, applied)
    }

    fn apply(&mut self, ops: impl IntoIterator<Item = Op>) {
        let entry = |op| {
            self.applied += 1;
            let body = EntryBody::Command(Command::from(op).encode_to_vec().into());
            Entry { log_id: LogId { term: 1, index: LogIndex::new(self.applied) }, body }
        };
        let entries: Vec<Entry> = ops.into_iter().map(entry).collect();
        for group in entries.chunks(OPS_MAX) {
            self.state.apply(group.to_vec()).expect("applied");
        }
    }

    fn put(&mut self, keys: impl IntoIterator<Item = String>, length: usize) {
        let value = Bytes::from(vec![0; length]);
        let put = |key: String| {
            Op::Put(pb::PutRequest { key: key.into(), value: value.clone(), ..Default::default() })
        };
        self.apply(keys.into_iter().map(put));
    }

    fn delete(&mut self, prefix: &str) {
        let KeyRange::Span { start, end } = KeyRange::with_prefix(prefix.as_bytes()) else {
            panic!("{prefix}")
        };
        self.apply([Op::DeleteRange(pb::DeleteRangeRequest { key: start, range_end: end, prev_kv: false })]);
    }

    fn compact(&mut self, revision: i64) {
        self.apply([Op::Compaction(pb::CompactionRequest { revision, physical: false })]);
        assert!(self.reader.wait_compacted(revision, Duration::from_secs(120)));
    }

    fn scales(&self) -> Scales {
        self.reader.view().scales().expect("no fault").expect("it is wanted")
    }

    fn survey(&self) -> Sizes {
        survey(&mut self.scales(), &Split::new(b"/", 2).expect("within bounds")).expect("no fault")
    }

    /// The size of each key, from its records instead of the index.
    fn exact(&self) -> BTreeMap<Bytes, Weight> {
        let mut keys: BTreeMap<Bytes, Weight> = BTreeMap::new();
        for record in self.reader.view().scan_revisions(0) {
            let (_, is_delete, row) = record.expect("no fault");
            let bytes = 17 + i64::from(is_delete) + row.len() as i64;
            let key = KeyValue::decode(row).expect("a record").key;
            let index_row = key.len() as i64 + 16;
            let weight = keys.entry(key).or_insert(Weight { keys: 0, current: 0, history: index_row });
            let all = weight.bytes() + bytes;
            let current = if is_delete { 0 } else { bytes + index_row };
            *weight = Weight { keys: i64::from(!is_delete), current, history: all - current };
        }
        keys
    }

    /// Each row is exact, the parts of a row add up to it, and each large prefix has a row.
    fn check(&self) {
        let Sizes { tree, largest, most_bytes, .. } = self.survey();
        let exact = self.exact();
        let split = Split::new(b"/", 2).expect("within bounds");
        let mut prefixes: BTreeMap<&[u8], Weight> = BTreeMap::from([(&b""[..], Weight::default())]);
        for (key, weight) in &exact {
            for end in std::iter::successors(Some(0), |from| split.part_end(key, *from)) {
                *prefixes.entry(&key[..end]).or_default() += *weight;
            }
        }
        let whole = weight_of(&tree[0]);
        assert_eq!(whole.bytes(), self.reader.bytes_in_use());
        for (at, row) in tree.iter().enumerate() {
            match row.kind() {
                Kind::Prefix => {
                    let within = exact.iter().filter(|(key, _)| key.starts_with(&row.name));
                    assert_eq!(weight_of(row), within.map(|(_, weight)| *weight).sum(), "{row:?}");
                }
                Kind::Key => assert_eq!(weight_of(row), exact[&row.name], "{row:?}"),
                Kind::Rest => {}
            }
            let below = tree[at + 1..].iter().take_while(|other| other.level > row.level);
            let parts: Vec<Weight> =
                below.filter(|other| other.level == row.level + 1).map(weight_of).collect();
            assert!(parts.is_empty() || parts.into_iter().sum::<Weight>() == weight_of(row), "{tree:#?}");
        }
        for (prefix, _) in prefixes.iter().filter(|(_, weight)| weight.bytes() * 10 >= whole.bytes()) {
            let is_shown = tree.iter().any(|row| row.kind() == Kind::Prefix && row.name == *prefix);
            assert!(is_shown, "{} is missing: {tree:#?}", prefix.escape_ascii());
        }
        assert_eq!(largest.iter().map(|size| size.keys).sum::<u64>(), tree[0].keys);
        assert_eq!(most_bytes.iter().map(|size| size.bytes_estimate as i64).sum::<i64>(), whole.bytes());
    }
}

fn weight_of(row: &Branch) -> Weight {
    Weight { keys: row.keys as i64, current: row.current_bytes as i64, history: row.history_bytes as i64 }
}

/// Adds a part of a layout, deletes one, compacts, or restarts.
fn change(mut store: Store, rng: &mut StdRng) -> Store {
    let folder = ["/registry/a", "/registry/b", "/jobs", "/a/b/c/d", "flat", "/", "a:b-c", "/jobs/x-1"]
        [rng.random_range(0..8)];
    let many = rng.random_range(1..1500);
    match rng.random_range(0..9) {
        0 => store.put((0..many).map(|n| format!("{folder}/{n}")), rng.random_range(0..200)),
        1 => {
            store.put((0..many).map(|n| format!("{folder}/{:x}/result", n * 7919)), rng.random_range(0..900))
        }
        2 => store.put((0..many % 5 + 1).map(|n| format!("{folder}/z{n}")), rng.random_range(0..300_000)),
        3 => store.put((0..many).map(|n| format!("{folder}/hot/{}", n % 2)), rng.random_range(0..900)),
        4 => store.put((0..many).map(|n| format!("{folder}{}", n % 300)), rng.random_range(0..50)),
        5 => store.delete(&format!("{folder}/{}", rng.random_range(1..4))),
        6 => store.delete(folder),
        7 => {
            let view = store.reader.view();
            let revision = rng.random_range(view.compacted().max(0)..=view.revision());
            if revision > view.compacted().max(0) {
                drop(view);
                store.compact(revision);
            }
        }
        _ => return store.restart(),
    }
    store
}

#[test]
fn the_tree_equals_the_sums_of_random_layouts_and_histories() {
    seeds::run(12, &[], |seed| {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut store = Store::new();
        for _ in 0..14 {
            store = change(store, &mut rng);
            // Some pages change before they are first weighed, and others afterwards.
            if rng.random_bool(0.3) {
                store.check();
            }
        }
        store.check();
    });
}

/// Regression: each of these layouts hid the large prefix.
#[test]
fn the_large_prefix_comes_first_whatever_the_layout() {
    let layouts: [fn(&mut Store); 4] = [
        |store| {
            store.put((0..200).map(|n| format!("/large/a{n}")), 1);
            store.put((0..4).map(|n| format!("/large/z{n}")), 1_000_000);
        },
        |store| store.put((0..2000).map(|n| format!("/large/{n:x}/result")), 2_000),
        |store| {
            store.put((0..4500).map(|n| format!("/small{n}/key")), 1);
            store.put((0..4).map(|n| format!("/large/{n}")), 1_000_000);
        },
        |store| store.put((0..400).map(|_| "/large/one".to_owned()), 10_000),
    ];
    for layout in layouts {
        let mut store = Store::new();
        store.put((0..15).map(|n| format!("/innocent{n}/key")), 40_000);
        layout(&mut store);
        store.check();
        assert_eq!(store.survey().tree[1].name, "/large/");
    }
}

#[test]
fn keys_without_the_delimiter_are_named_by_their_stem() {
    let mut store = Store::new();
    store.put((0..300).map(|n| format!("app:big:{n}")), 5_000);
    store.put((0..1000).map(|n| format!("user:{n}/profile")), 500);
    store.check();
    let sizes = store.survey();
    let names: Vec<_> = sizes.tree.iter().map(|row| row.name.escape_ascii().to_string()).collect();
    assert_eq!(names, ["", "app:big:", "user:"]);
    assert_eq!(sizes.largest.len(), 1, "no small prefix is listed by chance: {:?}", sizes.largest);
}

#[test]
fn a_survey_reads_a_bounded_number_of_pages() {
    let mut store = Store::new();
    store.put((0..80_000).map(|n| format!("/registry/kind{}/{n}", n % 3)), 1);
    let mut scales = store.scales();
    survey(&mut scales, &Split::new(b"/", 2).expect("within bounds")).expect("no fault");
    assert!(scales.pages_read() <= 2 * POINTS as usize + 8, "{} of more than 600", scales.pages_read());
}

#[test]
fn an_empty_state_has_only_the_whole() {
    let sizes = Store::new().survey();
    assert_eq!((sizes.tree, sizes.largest), (vec![Branch::default()], vec![]));
}
