//! The recovery of our Raft log.
//!
//! Input: one piece for each record: a byte with flags, then the record from its kind on (see `raftlog`'s `record.rs`). The
//! target adds length, checksums and epoch. A flag begins a new segment; others damage the record.
//!
//! Laws
//!  1. A log that is refused stays unchanged.
//!  2. The entries of a log that opens lead to its last id, without a gap.
//!  3. It takes a further entry, shows it, and has the same content after a power failure.

use std::sync::{Arc, mpsc};

use bytes::Bytes;
use numbering::LogPosition;
use raftlog::fake::{End, FakeDisk};
use raftlog::{Entry, Error, Log, LogId, NoObserver, Options, State};

use crate::input::{Input, sample};

// The flags of a piece.
const NEW_SEGMENT: u8 = 1;
const WRONG_CHECKSUM: u8 = 2;
const WRONG_CHAIN: u8 = 4;
const OLD_EPOCH: u8 = 8;
const VERBATIM: u8 = 16;

const SEGMENTS_MAX: usize = 8;
/// The length of a record's head, and of its part that the target computes.
const HEAD_LEN: usize = 40;
const COMPUTED_LEN: usize = 16;

pub fn run(input: &[u8]) {
    let disk = FakeDisk::new(0);
    let files = segments(Input(input));
    files.iter().for_each(|(name, bytes)| disk.put(name, bytes.clone()));
    let Ok(log) = open(&disk) else {
        return assert!(
            files.iter().all(|(name, bytes)| disk.content(name) == *bytes),
            "a refused log changed"
        );
    };
    let (State { purged, last }, vote, mut entries) = content(&log);
    assert!(entries.is_sorted_by(|one, next| one.log_id.position + 1 == next.log_id.position));
    let position = |log_id: Option<LogId>| log_id.map(|log_id| log_id.position);
    assert!(
        entries.last().is_none_or(|entry| Some(entry.log_id.position) == position(last)),
        "entries are missing"
    );

    // The greatest position is not valid.
    let next = position(last).map_or(LogPosition::FIRST, |last| last + 1);
    if next == LogPosition::MAX {
        return;
    }
    let log_id = LogId { term: u64::MAX, position: next };
    entries.push(Entry { log_id, tag: 1, payload: "new".into() });
    let (done, durable) = mpsc::channel();
    let done = Box::new(move |result| done.send(result).expect("the receiver waits"));
    log.append(entries[entries.len() - 1..].to_vec(), done).expect("the next index");
    log.run_pending();
    durable.try_recv().expect("a result").expect("a disk without faults");
    let expected = (State { purged, last: Some(log_id) }, vote, entries);
    assert_eq!(content(&log), expected);
    // The header of a segment is decoded only when it is the oldest. A forged one can contradict the records before it.
    if !disk.files().iter().any(|(name, _)| *name == files[0].0) {
        return;
    }
    let log = open(&disk.restart(End::PowerCut)).expect("the log opened before");
    assert_eq!(content(&log), expected);
}

fn open(disk: &FakeDisk) -> Result<Log, Error> {
    let options =
        Options { segment_bytes: 4096, first_segment_bytes: 4096, ring_bytes: 0, ..Options::default() };
    Log::open_manual(Arc::new(disk.clone()), options, Arc::new(NoObserver))
}

fn content(log: &Log) -> (State, Option<Bytes>, Vec<Entry>) {
    (
        log.state(),
        log.vote(),
        log.read(LogPosition::FIRST..LogPosition::MAX, usize::MAX).expect("recovered entries"),
    )
}

/// The names and contents of the files.
fn segments(input: Input<'_>) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::<Vec<u8>>::new();
    let mut before = 0;
    for mut piece in input.pieces() {
        let flags = piece.byte();
        if files.is_empty() || flags & NEW_SEGMENT != 0 && files.len() < SEGMENTS_MAX {
            files.push(Vec::new());
        }
        let epoch = files.len() as u32 - u32::from(flags & OLD_EPOCH != 0);
        let file = files.last_mut().expect("a segment");
        if flags & VERBATIM != 0 {
            file.extend_from_slice(piece.0);
            continue;
        }
        let given: [u8; HEAD_LEN - COMPUTED_LEN] = piece.array();
        let computed = [piece.0.len() as u32, 0, before ^ u32::from(flags & WRONG_CHAIN), epoch];
        let mut record = [&computed.map(u32::to_le_bytes).concat(), &given[..], piece.0].concat();
        record.resize(record.len().next_multiple_of(8), 0);
        before = crc32fast::hash(&[&record[..4], &record[8..]].concat());
        record[4..8].copy_from_slice(&(before ^ u32::from(flags & WRONG_CHECKSUM)).to_le_bytes());
        file.extend(record);
    }
    // The zeros leave space for the further entry.
    let named =
        |(seq, file): (u64, Vec<u8>)| (format!("{seq:016x}-{:016x}.seg", 0), [file, vec![0; 128]].concat());
    (1..).zip(files).map(named).collect()
}

/// The files of a real log after each of some operations.
pub fn samples() -> Vec<Vec<u8>> {
    let disk = FakeDisk::new(0);
    let log = open(&disk).expect("an empty disk");
    let id = |position| LogId { term: 1, position: LogPosition::new(position) };
    let append = |index, len| {
        log.append(vec![Entry { log_id: id(index), tag: 1, payload: vec![7; len].into() }], Box::new(drop))
    };
    let operations: [&dyn Fn() -> Result<(), Error>; 7] = [
        &|| (1..4).try_for_each(|index| append(index, 3)),
        &|| log.save_vote("vote".into(), Box::new(drop)),
        &|| log.truncate_after(Some(id(2)), Box::new(drop)),
        &|| log.purge(id(1)).inspect(|()| log.hint_committed(Some(id(2)))),
        &|| append(3, 4000),
        &|| append(4, 3),
        &|| log.purge(id(3)),
    ];
    let after = |operation: &dyn Fn() -> Result<(), Error>| {
        operation().expect("a valid operation");
        log.run_pending();
        let names = disk.files().into_iter().map(|(name, _)| name).filter(|name| name.ends_with(".seg"));
        sample(&[], names.flat_map(|name| pieces(Input(&disk.content(&name)))))
    };
    operations.map(after).into()
}

/// The records of a segment as pieces, with short payloads.
fn pieces(mut file: Input<'_>) -> Vec<Vec<u8>> {
    let mut pieces = Vec::new();
    while file.0.get(COMPUTED_LEN).is_some_and(|kind| *kind != 0) {
        let len = u32::from_le_bytes({ file }.array()) as usize;
        let record = file.bytes((HEAD_LEN + len).next_multiple_of(8));
        let flags = if pieces.is_empty() { NEW_SEGMENT } else { 0 };
        pieces.push([&[flags], &record[COMPUTED_LEN..HEAD_LEN + len.min(80)]].concat());
    }
    pieces
}
