//! Reads old revisions while keys are written, compacted, and held by views.

use crate::support;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::digest::Digest;
use crate::support::generate::Generator;
use crate::support::world::{End, World, check_range};
use bytes::Bytes;
use numbering::LogIndex;
use prost::Message;
use proto::command::{Caller, Command, command::Op};
use proto::etcdserverpb::{self as pb, request_op::Request};
use proto::mvccpb::KeyValue;
use rand::RngExt;
use state::{Entry, EntryBody, KeyRange, LogId, Query, Reader, Refusal, View};

/// Longer than any compaction in these tests takes.
const LONG: Duration = Duration::from_secs(300);

/// A command that needs no rights.
fn body(op: Op) -> EntryBody {
    let caller = Some(Caller { member: true, ..Default::default() });
    EntryBody::Command(Command { op: Some(op), caller, ..Default::default() }.encode_to_vec().into())
}

fn put(key: &'static str, value: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: value.to_string().into(), ..Default::default() }
}

fn compaction(revision: i64) -> EntryBody {
    body(Op::Compaction(pb::CompactionRequest { revision, physical: false }))
}

fn txn(requests: impl IntoIterator<Item = Request>) -> EntryBody {
    let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    body(Op::Txn(pb::TxnRequest { success, ..Default::default() }))
}

/// The main revision of a key's record at `revision`.
fn modified(view: &View, key: &'static str, revision: i64) -> Option<i64> {
    let query = Query { revision, ..Query::all(KeyRange::Single(key.into())) };
    let mut rows = view.range(&query).expect("read").expect("a revision there is");
    let row = rows.next_chunk(1).expect("read")?.remove(0);
    Some(KeyValue::decode(row).expect("a record").mod_revision)
}

/// Regression: during a compaction, a read at an old revision missed a key with more than 64 versions, or returned a
/// value that was many versions too old. The read looked at the two possible places of the record one after the other,
/// and the record moved in between.
#[test]
fn a_key_with_many_versions_is_read_correctly_during_compactions() {
    let mut world = World::new(8 << 20);
    // The key changes at every other revision. So half of all revisions lie between two of its records.
    let versions = |from: usize, pairs: usize| {
        (from..from + pairs).flat_map(|n| [body(Op::Put(put("k", n))), body(Op::Put(put("other", n)))])
    };
    world.append(versions(0, 400).collect());
    let stop = AtomicBool::new(false);
    let reader = world.reader().clone();
    let read = |reader: &Reader| {
        let mut revision = 0;
        while !stop.load(Ordering::Relaxed) {
            let view = reader.view();
            let first = view.compacted().max(2);
            for _ in 0..50 {
                revision = if (first..view.revision()).contains(&revision) { revision + 1 } else { first };
                // The key changes at the even revisions.
                assert_eq!(modified(&view, "k", revision), Some(revision & !1), "at {revision}");
            }
        }
    };
    std::thread::scope(|scope| {
        let readers = [scope.spawn(|| read(&reader)), scope.spawn(|| read(&reader))];
        for round in 0..300 {
            let mut bodies: Vec<_> = versions(400 + 4 * round, 4).collect();
            bodies.push(compaction(world.model.compacted.max(1) + 8));
            world.append(bodies);
            if !world.reader().wait_compacted(world.model.compacted, LONG) {
                break;
            }
            if readers.iter().any(|reader| reader.is_finished()) {
                break;
            }
        }
        stop.store(true, Ordering::Relaxed);
    });
    assert_eq!(world.reader().compaction_finished(), world.model.compacted);
    world.check_all(&mut Generator::new(1));
}

/// Regression: a transaction read an old revision of a key that the same group of commands had changed often, and got a
/// wrong answer. Members group entries differently, so their states could differ.
#[test]
fn a_transaction_reads_the_past_that_its_own_group_has_written() {
    let mut generator = Generator::new(1);
    let mut world = World::new(8 << 20);
    for _ in 0..3 {
        let mut bodies = Vec::new();
        let mut revision = world.model.revision;
        for n in 0..200 {
            bodies.push(body(Op::Put(put("k", n))));
            revision += 1;
            if n % 5 == 4 {
                let range = |key: &'static str, range_end: &'static str, revision| {
                    let key = key.into();
                    let range_end = range_end.into();
                    Request::RequestRange(pb::RangeRequest { key, range_end, revision, ..Default::default() })
                };
                bodies.push(txn([
                    range("k", "", generator.rng.random_range(1..=revision)),
                    range("a", "z", generator.rng.random_range(1..=revision)),
                    Request::RequestPut(put("other", n)),
                ]));
                revision += 1;
            }
        }
        world.append(bodies);
    }
    let mut one_by_one = World::new(8 << 20);
    for entry in world.log.clone() {
        one_by_one.append(vec![entry.body]);
    }
    assert_eq!(Digest::of(&mut one_by_one), Digest::of(&mut world));
    world.check_all(&mut generator);
}

/// If one command changes a key several times, reads at its revision return the last change, no matter where the
/// history was split.
#[test]
fn a_key_changed_twice_by_one_command_shows_the_second_change() {
    for together in [1, 7, 300] {
        let mut generator = Generator::new(1);
        let mut world = World::new(8 << 20);
        // An open upper bound avoids etcd's check that a transaction changes no key twice.
        let delete = || pb::DeleteRangeRequest {
            key: "k".into(),
            range_end: Bytes::from_static(&[0]),
            ..Default::default()
        };
        let twice = |n| txn([Request::RequestDeleteRange(delete()), Request::RequestPut(put("k", n))]);
        for group in (0..300usize).collect::<Vec<_>>().chunks(together) {
            world.append(group.iter().map(|n| twice(*n)).collect());
        }
        world.check_all(&mut generator);
        world.append(vec![compaction(150)]);
        world.check_all(&mut generator);
    }
}

/// Regression: one client that did not read its answer kept all compacted records on disk.
#[test]
fn a_held_view_delays_no_compaction_and_loses_no_row() {
    let mut generator = Generator::new(1);
    let mut world = World::new(256 << 10);
    let mut held: Vec<(View, support::naive::Naive)> = Vec::new();
    for round in 0..12 {
        for _ in 0..20 {
            let bodies = (0..10).map(|_| generator.entry(&world.model)).collect();
            world.append(bodies);
        }
        world.append((0..100).map(|n| body(Op::Put(put("k", n)))).collect());
        if round % 3 == 0 {
            held.push((world.reader().view(), world.model.clone()));
        }
        world.append(vec![compaction(world.model.revision)]);
        assert!(world.reader().wait_compacted(world.model.compacted, LONG), "held up in round {round}");
        for (view, model) in &held {
            for _ in 0..10 {
                check_range(view, model, &generator.range(model.revision), &mut generator);
            }
            let rows: Vec<_> = view.scan_revisions(0).map(|row| row.expect("read").0).collect();
            assert!(rows.is_sorted());
            for row in model.rows.iter().filter(|row| row.revision.main > model.compacted) {
                assert!(rows.binary_search(&row.revision).is_ok(), "{:?} is missing", row.revision);
            }
        }
    }
    let (view, _) = &held[0];
    assert!(modified(view, "k", view.revision() - 50).is_some(), "long gone for everybody else");
    drop(held);
    world.check_all(&mut generator);
    world.reopen(End::Crash, &mut generator);
    world.check_all(&mut generator);
}

/// The rows of a long answer are replaced and compacted while the client has read only half of them.
#[test]
fn a_half_read_answer_continues_after_compactions() {
    let mut world = World::new(256 << 10);
    let write = |world: &mut World, value: &str| {
        let keys: Vec<Bytes> = (0..4500).map(|n| format!("{n:05}").into()).collect();
        for keys in keys.chunks(1000) {
            let put = |key: &Bytes| pb::PutRequest {
                key: key.clone(),
                value: value.to_owned().into(),
                ..Default::default()
            };
            world.append(keys.iter().map(|key| body(Op::Put(put(key)))).collect());
        }
    };
    write(&mut world, "old");
    let query = Query::all(KeyRange::From(vec![0].into()));
    let mut rows = world.reader().view().range(&query).expect("read").expect("the newest revision");
    let mut taken = rows.next_chunk(1000).expect("read").expect("some rows");
    for round in ["newer", "newest"] {
        write(&mut world, round);
        world.append(vec![compaction(world.model.revision)]);
        assert!(world.reader().wait_compacted(world.model.compacted, LONG), "held up");
        taken.extend(rows.next_chunk(1000).expect("read").expect("some rows"));
    }
    while let Some(chunk) = rows.next_chunk(50_000).expect("read") {
        taken.extend(chunk);
    }
    assert_eq!((taken.len(), rows.len()), (4500, 4500));
    for (n, row) in taken.into_iter().enumerate() {
        let kv = KeyValue::decode(row).expect("a record");
        assert_eq!((kv.key, kv.value), (format!("{n:05}").into(), Bytes::from("old")));
    }
}

/// Regression: all versions of a key were deleted in one step, while commands waited.
#[test]
fn a_long_history_is_deleted_in_steps() {
    let mut generator = Generator::new(1);
    let mut world = World::new(8 << 20);
    for from in (0..6000).step_by(1500) {
        world.append((from..from + 1500).map(|n| body(Op::Put(put("k", n)))).collect());
    }
    world.flush();
    for revision in [3000, 3001, 5990] {
        world.append(vec![compaction(revision)]);
        assert!(world.reader().wait_compacted(revision, LONG));
        let view = world.reader().view();
        assert_eq!(modified(&view, "k", revision), Some(revision));
        assert_eq!(view.scan_revisions(0).count() as i64, world.model.revision - revision + 1);
    }
    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    let behind = world.model.revision + 2;
    world.append(vec![body(Op::DeleteRange(delete)), body(Op::Put(put("other", 1))), compaction(behind)]);
    world.check_all(&mut generator);
    world.reopen(End::Crash, &mut generator);
    world.check_all(&mut generator);
    let sizes = world.reader().sizes().expect("read");
    assert!(sizes.in_use < 1000, "{sizes:?}");
}

/// Regression: 30 KB of range operations in one transaction made a member build an answer of many gigabytes. With a put
/// among them, every member did so.
#[test]
fn a_command_with_too_long_an_answer_is_refused_before_it_writes() {
    let mut world = World::new(8 << 20);
    let large = pb::PutRequest { key: "k".into(), value: vec![b'v'; 1 << 20].into(), ..Default::default() };
    world.append(vec![body(Op::Put(large))]);
    let revision = world.model.revision;
    let index = world.log.len() as u64;
    let request = |ranges: usize| {
        let range = pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
        let ranges = (0..ranges).map(|_| Request::RequestRange(range.clone()));
        txn(ranges.chain([Request::RequestPut(put("other", 1))]))
    };
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let reads = |ranges: usize| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(Request::RequestRange(range.clone())) }; ranges],
        ..Default::default()
    };
    let read = |ranges| state::txn::read(&world.reader().view(), &reads(ranges)).expect("read");
    assert_eq!(read(2048), Err(Refusal::AnswerTooLong));
    assert!(read(3).is_ok());
    let entry = |index, body| Entry { log_id: LogId { term: 1, index }, body };
    let entries =
        vec![entry(LogIndex::new(index + 1), request(2048)), entry(LogIndex::new(index + 2), request(3))];
    let replies = world.state().apply(entries).expect("apply").replies;
    assert_eq!(replies[0].result, Err(Refusal::AnswerTooLong));
    assert_eq!(replies[0].revision, revision);
    assert!(replies[1].result.is_ok());
    assert_eq!(replies[1].revision, revision + 1);
}

/// Regression: followers kept the long replies of thousands of commands in memory until all of them were applied.
#[test]
fn long_replies_end_a_call() {
    let mut world = World::new(8 << 20);
    let long = pb::PutRequest { key: "k".into(), value: vec![b'v'; 1000].into(), ..Default::default() };
    world.append(vec![body(Op::Put(long))]);
    let revision = world.model.revision;
    let index = world.log.len() as u64;
    let mut entries = (1..=5).map(|number| {
        let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
        let body = txn([Request::RequestRange(range), Request::RequestPut(put("other", 1))]);
        Entry { log_id: LogId { term: 1, index: LogIndex::new(index + number) }, body }
    });
    let calls = [(); 4]
        .map(|()| world.state().apply_some(&mut entries, 1500, &|_| true).expect("apply").replies.len());
    assert_eq!(calls, [2, 2, 1, 0]);
    assert_eq!(world.reader().view().revision(), revision + 5);
}
