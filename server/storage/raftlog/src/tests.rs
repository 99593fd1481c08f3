//! Tests of the log with its threads, on a real disk.

mod bad_sectors;
mod corrupt_files;
mod renaming;

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc;

use bytes::Bytes;
use numbering::LogPosition;

use crate::fake::FakeDisk;
use crate::{Callback, Entry, Error, Log, LogId, NoObserver, Options, RealDisk};

fn open(dir: &Path, options: Options) -> Result<Log, Error> {
    Log::open(Arc::new(RealDisk::open(dir).expect("a folder")), options, Arc::new(NoObserver))
}

fn small() -> Options {
    Options { segment_bytes: 64 << 10, first_segment_bytes: 4096, ring_bytes: 8 << 10, ..Options::default() }
}

fn entry(term: u64, index: u64) -> Entry {
    let payload = Bytes::from(vec![index as u8; 100 + (index as usize * 37) % 900]);
    Entry { log_id: LogId { term, position: LogPosition::new(index) }, tag: 1, payload }
}

/// A log without threads that has the entries up to `count`, each from a group commit of its own.
fn filled(disk: &FakeDisk, options: Options, count: u64) -> Log {
    let log = Log::open_manual(Arc::new(disk.clone()), options, Arc::new(NoObserver)).expect("opens");
    for index in 0..count {
        log.append(vec![entry(1, index)], Box::new(|result| result.expect("durable"))).expect("accepted");
        log.run_pending();
    }
    log
}

/// A callback, and the receiver of its result.
fn waiter() -> (Callback, mpsc::Receiver<Result<(), Error>>) {
    let (sender, receiver) = mpsc::channel();
    (Box::new(move |result| sender.send(result).expect("the test waits")), receiver)
}

#[test]
fn a_new_log_begins_at_the_segment_it_was_given() {
    let dir = tempfile::tempdir().expect("a folder");
    let names = || -> Vec<String> {
        let names = std::fs::read_dir(dir.path()).expect("a folder");
        let names = names.map(|entry| entry.expect("listed").file_name().into_string().expect("ASCII"));
        names.filter(|name| name.ends_with(".seg")).collect()
    };
    let options = Options { first_segment: 0x7123_4567, ..small() };
    open(dir.path(), options.clone()).expect("opens").close().expect("closes");
    assert_eq!(names(), ["0000000071234567-0000000000000000.seg"]);
    // An existing log keeps its segment numbers.
    let log = open(dir.path(), Options { first_segment: 5, ..options }).expect("opens again");
    let (done, receiver) = waiter();
    log.append((0..3).map(|index| entry(1, index)).collect(), done).expect("accepted");
    receiver.recv().expect("called").expect("durable");
    log.close().expect("closes");
    assert!(names().iter().all(|name| name.starts_with("00000000712345")), "{:?}", names());
}

/// Regression: when a write failed in the middle of a group, the callbacks of the later operations were never called.
#[test]
fn each_callback_of_a_group_learns_of_a_failure() {
    let disk = FakeDisk::new(1);
    let log = filled(&disk, small(), 0);
    // These entries need a second segment, so the first write comes before the vote is encoded.
    log.append((0..40).map(|index| entry(1, index)).collect(), Box::new(drop)).expect("accepted");
    let (done, result) = waiter();
    log.save_vote("vote".into(), done).expect("accepted");
    disk.arm(0, crate::fake::Fault::Death);
    log.run_pending();
    assert!(result.try_recv().expect("called").is_err());
}

/// Regression: after a truncation to an index before the log's first entry, the log accepted entries that no read returned.
#[test]
fn entries_before_the_first_one_are_read_after_a_truncation() {
    let dir = tempfile::tempdir().expect("a folder");
    let log = open(dir.path(), small()).expect("opens");
    log.append(vec![entry(1, 9)], Box::new(drop)).expect("accepted");
    log.truncate_after(Some(LogId { term: 1, position: LogPosition::new(4) }), Box::new(drop))
        .expect("accepted");
    log.append(vec![entry(2, 5)], Box::new(drop)).expect("accepted");
    assert_eq!(log.read(LogPosition::FIRST..LogPosition::new(99), usize::MAX).expect("reads"), [entry(2, 5)]);
    log.close().expect("closes");
    let log = open(dir.path(), small()).expect("opens again");
    assert_eq!(log.read(LogPosition::FIRST..LogPosition::new(99), usize::MAX).expect("reads"), [entry(2, 5)]);
}

#[test]
fn everything_comes_back_after_a_restart() {
    let dir = tempfile::tempdir().expect("a folder");
    let log = open(dir.path(), small()).expect("opens");
    let mut waiting = Vec::new();
    for first in (0..1000).step_by(10) {
        let (done, receiver) = waiter();
        log.append((first..first + 10).map(|index| entry(1, index)).collect(), done).expect("accepted");
        waiting.push(receiver);
    }
    let (done, receiver) = waiter();
    log.save_vote(Bytes::from_static(b"me"), done).expect("accepted");
    waiting.push(receiver);
    for receiver in waiting {
        receiver.recv().expect("called").expect("durable");
    }
    let expected: Vec<Entry> = (0..1000).map(|index| entry(1, index)).collect();
    assert_eq!(log.read(LogPosition::FIRST..LogPosition::new(2000), usize::MAX).expect("reads"), expected);
    let (done, receiver) = waiter();
    log.truncate_after(Some(LogId { term: 1, position: LogPosition::new(899) }), done).expect("accepted");
    receiver.recv().expect("called").expect("durable");
    log.purge(LogId { term: 1, position: LogPosition::new(499) }).expect("accepted");
    log.hint_committed(Some(LogId { term: 1, position: LogPosition::new(700) }));
    log.close().expect("closes");

    let log = open(dir.path(), small()).expect("opens again");
    assert_eq!(log.state().purged, Some(LogId { term: 1, position: LogPosition::new(499) }));
    assert_eq!(log.state().last, Some(LogId { term: 1, position: LogPosition::new(899) }));
    assert_eq!(log.vote().as_deref(), Some(&b"me"[..]));
    assert_eq!(log.committed(), Some(LogId { term: 1, position: LogPosition::new(700) }));
    assert_eq!(
        log.read(LogPosition::FIRST..LogPosition::new(2000), usize::MAX).expect("reads"),
        expected[500..900]
    );
    assert_eq!(
        log.read(LogPosition::new(600)..LogPosition::new(700), 1).expect("reads"),
        expected[600..601],
        "never empty where there is an entry"
    );
    let (done, receiver) = waiter();
    log.append(vec![entry(2, 900)], done).expect("accepted");
    receiver.recv().expect("called").expect("durable");
    assert!(matches!(
        log.append(vec![entry(2, 950)], Box::new(|_| {})),
        Err(Error::Gap { expected, .. }) if expected.get() == 901
    ));
}

#[test]
fn purged_segments_leave_the_disk() {
    let dir = tempfile::tempdir().expect("a folder");
    let segments = || {
        let names = std::fs::read_dir(dir.path())
            .expect("a folder")
            .map(|entry| entry.expect("an entry").file_name());
        names.filter(|name| name.to_string_lossy().ends_with(".seg")).count()
    };
    let log = open(dir.path(), small()).expect("opens");
    let (done, receiver) = waiter();
    log.append((0..2000).map(|index| entry(1, index)).collect(), done).expect("accepted");
    receiver.recv().expect("called").expect("durable");
    assert!(segments() > 10);
    log.purge(LogId { term: 1, position: LogPosition::new(1999) }).expect("accepted");
    log.close().expect("closes");
    assert_eq!(segments(), 1);
    let files = std::fs::read_dir(dir.path()).expect("a folder").count();
    assert!(files <= 3, "only two spare files stay, but there are {files} files");
}

/// Regression: only a spare file was left of a removed log. A new log used the file for a segment with the same number,
/// and read the old records in it as its own.
#[test]
fn a_new_log_ignores_old_records_in_spare_files() {
    let dir = tempfile::tempdir().expect("a folder");
    let files = || std::fs::read_dir(dir.path()).expect("a folder").map(|file| file.expect("listed").path());
    let append = |log: &Log, term, count| {
        for index in 0..count {
            let (done, receiver) = waiter();
            log.append(vec![entry(term, index)], done).expect("accepted");
            receiver.recv().expect("called").expect("durable");
        }
    };
    // All segments are long enough to be recycled, so the first one is.
    let options =
        Options { first_segment: 7, segment_bytes: 32 << 10, first_segment_bytes: 32 << 10, ..small() };
    let log = open(dir.path(), options.clone()).expect("opens");
    append(&log, 1, 200);
    log.purge(LogId { term: 1, position: LogPosition::new(199) }).expect("accepted");
    log.close().expect("closes");
    for segment in files().filter(|path| path.extension().is_some_and(|extension| extension == "seg")) {
        std::fs::remove_file(segment).expect("removed");
    }
    assert!(files().count() > 0, "a file is kept to be used again");

    // The third segment would use the old file and has its old number. The second one uses the file that was prepared.
    let options = Options { first_segment: 5, ..options };
    let log = open(dir.path(), options.clone()).expect("begins anew");
    append(&log, 2, 140);
    log.close().expect("closes");
    let log = open(dir.path(), options).expect("opens again");
    let expected: Vec<Entry> = (0..140).map(|index| entry(2, index)).collect();
    assert_eq!(log.read(LogPosition::FIRST..LogPosition::new(2000), usize::MAX).expect("reads"), expected);
    log.close().expect("closes");
}

/// After a purge up to this entry, the log uses at most the given space on disk.
#[test]
fn first_within_limits_the_size_of_the_log() {
    let dir = tempfile::tempdir().expect("a folder");
    let log = open(dir.path(), small()).expect("opens");
    assert_eq!(log.first_within(0), LogPosition::FIRST);
    for first in (0..2000).step_by(10) {
        let (done, receiver) = waiter();
        log.append((first..first + 10).map(|index| entry(1, index)).collect(), done).expect("accepted");
        receiver.recv().expect("called").expect("durable");
    }
    assert_eq!(log.first_within(u64::MAX), LogPosition::FIRST);
    let limit = 256 << 10;
    let first = log.first_within(limit);
    let bytes = |range| -> usize {
        let entries = log.read(range, usize::MAX).expect("reads");
        entries.iter().map(|entry| entry.payload.len()).sum()
    };
    let left = bytes(first..LogPosition::new(2000)) as u64;
    assert!((limit / 2..limit).contains(&left), "{left} bytes are left");
    assert!((1..2000).contains(&log.first_within(0).get()), "the newest file is kept");
    log.purge(LogId { term: 1, position: first - 1 }).expect("accepted");
    assert_eq!(log.first_within(limit), first);
    assert_eq!(log.first_within(u64::MAX), first);
    log.close().expect("closes");
}

#[test]
fn recent_entries_are_read_without_the_disk() {
    let dir = tempfile::tempdir().expect("a folder");
    let log = open(dir.path(), small()).expect("opens");
    let (done, receiver) = waiter();
    log.append((0..2000).map(|index| entry(1, index)).collect(), done).expect("accepted");
    receiver.recv().expect("called").expect("durable");
    log.purge(LogId { term: 1, position: LogPosition::new(9) }).expect("accepted");
    let expected: Vec<Entry> = (1999..2000).map(|index| entry(1, index)).collect();
    assert_eq!(log.read_recent(LogPosition::new(1999)..LogPosition::new(2100), usize::MAX), Some(expected));
    assert_eq!(
        log.read_recent(LogPosition::new(5)..LogPosition::new(10), usize::MAX),
        Some(Vec::new()),
        "purged"
    );
    assert_eq!(
        log.read_recent(LogPosition::new(2000)..LogPosition::new(2100), usize::MAX),
        Some(Vec::new()),
        "not there yet"
    );
    assert_eq!(log.read_recent(LogPosition::new(10)..LogPosition::new(2000), usize::MAX), None);
    log.close().expect("closes");
}

#[test]
fn a_log_of_another_member_is_refused() {
    let dir = tempfile::tempdir().expect("a folder");
    drop(open(dir.path(), small()).expect("opens"));
    let Err(error) = open(dir.path(), Options { owner: 5, ..small() }) else {
        panic!("opened another member's log");
    };
    assert!(matches!(error, Error::Format { .. }), "{error}");

    std::fs::write(dir.path().join("0000000000000000-0000000000000000.wal"), b"etcd").expect("writes");
    let Err(error) = open(dir.path(), small()) else {
        panic!("opened a log of etcd");
    };
    assert!(error.to_string().contains("a log of etcd"), "{error}");
}

/// Zeros ahead of large entries doubled the bytes that a growing log wrote.
#[test]
fn only_small_writes_are_followed_by_zeros() {
    const MARK: usize = 240 << 10;
    for (len, expected) in [(100, 0), (100 << 10, 1)] {
        let disk = crate::fake::FakeDisk::new(0);
        let log = Log::open_manual(Arc::new(disk.clone()), Options::default(), Arc::new(NoObserver))
            .expect("opens");
        let (name, _) = disk.files().into_iter().find(|(name, _)| name.ends_with(".seg")).expect("a segment");
        // After the records, and after the zeros that follow the header.
        disk.flip(&name, MARK, 1);
        for index in 0..(MARK / (len + 100)) as u64 {
            log.append(vec![Entry { payload: vec![7; len].into(), ..entry(1, index) }], Box::new(drop))
                .expect("accepted");
            log.run_pending();
        }
        assert_eq!(disk.content(&name)[MARK], expected, "entries of {len} bytes");
    }
}
