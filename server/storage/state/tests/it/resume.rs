//! Continues a restore whose process was killed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use numbering::LogIndex;
use snapshot::bbolt::{Database, Plan, Source, Unwritable, Visitor};
use snapshot::schema::{Bucket, KeyValue, RevisionKey};
use state::snapshot::{Restore, Restored, restore};
use state::{LogId, Options, State};

const RECORDS: i64 = 100_000;

/// Ten buckets, and many records of a few keys.
struct Rows;

impl Source for Rows {
    type Error = Unwritable;

    fn visit(&self, visitor: &mut dyn Visitor<Unwritable>) -> Result<(), Unwritable> {
        for bucket in Bucket::ALL {
            visitor.bucket(bucket.name().as_bytes())?;
            if bucket != Bucket::Key {
                continue;
            }
            for at in 0..RECORDS {
                // Batches end within a main revision.
                let main = 2 + at / 7;
                let sub = at % 7;
                let kv = KeyValue {
                    key: format!("k{}", at % 1000).into(),
                    create_revision: main,
                    mod_revision: main,
                    version: 1,
                    ..KeyValue::default()
                };
                visitor
                    .row(RevisionKey { main, sub, tombstone: false }.to_bytes().as_ref(), &kv.to_bytes())?;
            }
        }
        Ok(())
    }
}

/// Regression: a supervisor killed a member because its first start took long. Each start began from zero, so none ever
/// finished.
#[test]
fn a_restore_continues_after_a_kill() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("image");
    let mut bytes = Vec::new();
    Plan::of(&Rows)
        .and_then(|plan| {
            plan.write(&Rows, &mut |piece| {
                bytes.extend_from_slice(piece);
                Ok(())
            })
        })
        .expect("an image");
    std::fs::write(&file, bytes).expect("written");
    let image = Database::open(&file).expect("an image");
    let order = Restore {
        applied: LogId { term: 1, index: LogIndex::new(1) },
        membership: "opaque".into(),
        nodes: Vec::new(),
    };
    let make = |name: &str, steps: usize| -> Restored {
        let mut left = steps;
        restore(Options::new(dir.path().join(name)), &image, &order, &mut |_| {
            left = left.checked_sub(1).expect("killed");
        })
        .expect("restored")
    };
    let whole = make("whole", usize::MAX);
    assert_eq!((whole.taken.records, whole.already_written), (RECORDS as u64, 0));
    for steps in [1, 3] {
        assert!(catch_unwind(AssertUnwindSafe(|| make("killed", steps))).is_err());
    }
    let resumed = make("killed", usize::MAX);
    assert!(resumed.already_written > 0 && resumed.already_written < RECORDS as u64, "{resumed:?}");
    assert_eq!(Restored { already_written: 0, ..resumed }, whole);
    // A kill can leave the rows behind the index, or ahead of it.
    for (name, rows) in [("behind", 5_000), ("ahead", 90_000)] {
        assert!(catch_unwind(AssertUnwindSafe(|| make(name, 1))).is_err());
        set_rows(&dir.path().join(name), &image, rows);
        assert_eq!(make(name, usize::MAX), Restored { already_written: rows as u64, ..whole });
    }
    let hashes = ["whole", "killed", "behind", "ahead"].map(|name| {
        let (state, reader) = State::open(Options::new(dir.path().join(name))).expect("open");
        let hash = reader.hash_kv(0).expect("read").expect("the newest").hash;
        (state.applied(), state.entry_hash(), reader.view().keys(), reader.bytes_in_use(), hash)
    });
    assert_eq!(hashes, [hashes[0]; 4]);
}

/// Leaves the first rows of the image in a database.
fn set_rows(dir: &std::path::Path, image: &Database, rows: usize) {
    let options = rocksdb::Options::default();
    let db = rocksdb::DB::open_cf(&options, dir, rocksdb::DB::list_cf(&options, dir).unwrap()).unwrap();
    let column = db.cf_handle("rev").unwrap();
    let mut batch = rocksdb::WriteBatch::default();
    for (at, row) in image.bucket(b"key").unwrap().unwrap().rows().enumerate() {
        let (key, value) = row.unwrap();
        if at < rows { batch.put_cf(column, key, value) } else { batch.delete_cf(column, key) }
    }
    db.write_without_wal(batch).unwrap();
    db.flush_cf(column).unwrap();
}
