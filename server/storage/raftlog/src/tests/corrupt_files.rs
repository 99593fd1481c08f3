//! Opens directories with corrupt files: changed, cut, mixed up and random ones.
//!
//! Opening must never panic. It either fails with an error that names the file,
//! or returns a log that can be read, written and opened again. Unless a test
//! recomputed the checksums, this log must equal the original one after some
//! number of its steps.
//!
//! [`seeds::run`] prints the seed of a failed run and the command that repeats
//! it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use numbering::LogPosition;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use crate::fake::{End, FakeDisk, Fault};
use crate::fuzz::{Case, Model, OWNER};
use crate::record::{self, HEADER_BYTES, Head, Kind, u32_at};
use crate::segment::{self, Header};
use crate::{Callback, Entry, Error, Log, LogId, NoObserver, Options};

const SEEDS: u64 = 1500;

/// A directory: file names and contents.
type Files = BTreeMap<String, Vec<u8>>;

/// A valid log and its history.
struct History {
    files: Files,
    /// The directory at an earlier time.
    earlier: Files,
    /// The content of the log after each step, beginning with the empty log.
    prefixes: Vec<Model>,
}

impl History {
    fn new(owner: u64, seed: u64) -> Self {
        let mut case = Case::of(owner, seed);
        let files = |case: &Case| -> Files {
            case.disk.files().into_iter().map(|(name, _)| (name.clone(), case.disk.content(&name))).collect()
        };
        let mut earlier = Files::new();
        let count = case.random.random_range(3..90);
        for at in 0..count {
            case.run_random_operation(true).expect("the disk works");
            if at == count * 2 / 3 {
                case.log.run_pending();
                earlier = files(&case);
            }
        }
        case.log.run_pending();
        let mut prefixes = vec![Model::default()];
        for step in &case.steps {
            prefixes.push(prefixes[prefixes.len() - 1].clone().after(step));
        }
        Self { files: files(&case), earlier, prefixes }
    }
}

/// 14 logs of this member, then two logs of another member.
fn histories() -> &'static [History] {
    static HISTORIES: OnceLock<Vec<History>> = OnceLock::new();
    HISTORIES.get_or_init(|| {
        let owner = |seed| if seed < 14 { OWNER } else { OWNER + 1 };
        (0..16).map(|seed| History::new(owner(seed), 1000 + seed)).collect()
    })
}

/// How many directories of one kind were opened and refused.
#[derive(Default)]
struct Counts {
    opened: AtomicU64,
    refused: AtomicU64,
}

impl Counts {
    fn count(&self, opened: bool) {
        if opened { &self.opened } else { &self.refused }.fetch_add(1, Ordering::Relaxed);
    }

    fn print(&self, kind: &str) {
        let [opened, refused] = [&self.opened, &self.refused].map(|count| count.load(Ordering::Relaxed));
        eprintln!("{kind}: {opened} opened, {refused} refused");
    }
}

fn open(disk: &FakeDisk, random: &mut StdRng) -> Result<Log, Error> {
    let ring_bytes = random.random_range(0..4000);
    let options = Options {
        owner: OWNER,
        segment_bytes: 1 << 14,
        first_segment_bytes: 4096,
        ring_bytes,
        ..Options::default()
    };
    Log::open_manual(Arc::new(disk.clone()), options, Arc::new(NoObserver))
}

/// Opens a directory and, if that works, uses the log. Returns the content of the log, or `None` if it was refused.
///
/// With `valid_checksums`, the log may still be refused later: a header is only read once its segment is the oldest.
fn open_and_use(files: &Files, valid_checksums: bool, random: &mut StdRng) -> Option<Model> {
    let disk = FakeDisk::new(1);
    for (name, bytes) in files {
        disk.put(name, bytes.clone());
    }
    let log = match open(&disk, random) {
        Ok(log) => log,
        Err(error) => {
            assert_names_file(&error);
            // A second attempt must not succeed.
            assert!(open(&disk, random).is_err(), "opened at the second attempt, after: {error}");
            return None;
        }
    };
    let held = Model::of(&log);
    assert!(log.committed() <= held.last);
    let next = held.last.map_or(0, |last| (last.position + 1).get());
    if next < u64::MAX {
        let entry = Entry {
            log_id: LogId { term: u64::MAX, position: LogPosition::new(next) },
            tag: 1,
            payload: "more".into(),
        };
        log.append(vec![entry], Box::new(|result| result.expect("the disk works"))).expect("follows on");
        log.run_pending();
    }
    let written = Model::of(&log);
    drop(log);
    match open(&disk.restart(End::PowerCut), random) {
        Ok(log) => {
            assert!(valid_checksums || Model::of(&log) == written, "what was just written is another now")
        }
        Err(error) => {
            assert_names_file(&error);
            assert!(valid_checksums, "what was just written does not open: {error}");
        }
    }
    Some(held)
}

/// Checks that the error names the file.
fn assert_names_file(error: &Error) {
    assert!(matches!(error, Error::Damaged { .. } | Error::Format { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains(".seg") || text.contains(".wal"), "no file in: {text}");
}

fn pick_segment<'a>(files: &'a Files, random: &mut StdRng) -> Option<&'a String> {
    let names: Vec<&String> = files.keys().filter(|name| name.ends_with(".seg")).collect();
    (!names.is_empty()).then(|| names[random.random_range(0..names.len())])
}

/// The history of a random log of this member.
fn random_history(random: &mut StdRng) -> &'static History {
    &histories()[random.random_range(0..14)]
}

/// The offsets of the records in a file, as long as their lengths are plausible.
fn records(file: &[u8]) -> Vec<usize> {
    let mut starts = Vec::new();
    let mut at = 0;
    while at + HEADER_BYTES <= file.len() && u32_at(file, at + 12) != 0 {
        starts.push(at);
        at += record::size(u32_at(file, at) as usize) as usize;
    }
    starts
}

#[test]
fn changed_bytes_do_no_harm() {
    let counts = Counts::default();
    seeds::run(SEEDS, &[], |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        let history = random_history(&mut random);
        let mut files = history.files.clone();
        for _ in 0..random.random_range(1..6) {
            let Some(name) = pick_segment(&files, &mut random).cloned() else { break };
            let file = files.get_mut(&name).expect("picked");
            let starts = records(file);
            // Mostly within the used part of the file.
            let used = starts.last().map_or(file.len(), |last| (last + 400).min(file.len()));
            let within = if random.random_ratio(1, 8) { file.len() } else { used };
            let at = random.random_range(0..within);
            let len = random.random_range(1..600).min(file.len() - at);
            match random.random_range(0..4) {
                0 => file[at] ^= 1 << random.random_range(0..8),
                1 => random.fill_bytes(&mut file[at..at + len]),
                2 => file[at..at + len].fill(0),
                _ => {
                    let from = random.random_range(0..=file.len() - len);
                    file.copy_within(from..from + len, at);
                }
            }
        }
        let held = open_and_use(&files, false, &mut random);
        counts.count(held.is_some());
        assert!(held.is_none_or(|held| history.prefixes.contains(&held)), "it holds what never was");
    });
    counts.print("changed bytes");
}

#[test]
fn cut_files_do_no_harm() {
    let counts = Counts::default();
    seeds::run(SEEDS, &[], |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        let history = random_history(&mut random);
        let mut files = history.files.clone();
        let last = files.keys().rfind(|name| name.ends_with(".seg")).cloned().expect("a segment");
        // A log without its last records is still valid, unless one of them recorded a purge. So half of the runs cut
        // only the last file.
        let only_last = random.random_ratio(1, 2);
        for _ in 0..random.random_range(1..3) {
            let Some(picked) = pick_segment(&files, &mut random).cloned() else { break };
            let name = if only_last { &last } else { &picked };
            let file = files.get_mut(name).expect("picked");
            let starts = records(file);
            if starts.is_empty() {
                continue;
            }
            let len = match random.random_range(0..5) {
                0 => random.random_range(0..=file.len()),
                1 => starts[random.random_range(0..starts.len())],
                2 => (starts[random.random_range(0..starts.len())] + random.random_range(0..48))
                    .min(file.len()),
                3 => 0,
                _ => file.len() + random.random_range(0..9000),
            };
            file.resize(len, 0);
        }
        let held = open_and_use(&files, false, &mut random);
        counts.count(held.is_some());
        assert!(held.is_none_or(|held| history.prefixes.contains(&held)), "it holds what never was");
    });
    counts.print("cut files");
}

#[test]
fn mixed_up_files_do_no_harm() {
    let counts = Counts::default();
    seeds::run(SEEDS, &[], |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        let history = random_history(&mut random);
        let mut others = vec![history];
        let mut files = history.files.clone();
        for _ in 0..random.random_range(1..4) {
            let Some(name) = pick_segment(&files, &mut random).cloned() else { break };
            let other = pick_segment(&files, &mut random).cloned().expect("there is one");
            match random.random_range(0..7) {
                // Swaps two files, or replaces one by another.
                0 => {
                    let [first, second] = [&name, &other].map(|name| files[name].clone());
                    files.insert(name, second);
                    files.insert(other, first);
                }
                1 => {
                    let copy = files[&other].clone();
                    files.insert(name, copy);
                }
                // Renames a file: to another number, to a number that is in use, or to no segment.
                2 => {
                    let Some(seq) = segment::parse_name(&name) else { continue };
                    let renamed = match random.random_range(0..5) {
                        0 => segment::name(
                            seq.wrapping_add(random.random_range(0..3)),
                            LogPosition::new(random.random_range(0..99)),
                        ),
                        1 => segment::name(seq.wrapping_add(1 << 32), LogPosition::FIRST),
                        2 => segment::name(u64::MAX, LogPosition::FIRST),
                        3 => "0000000000000000-0000000000000000.wal".to_owned(),
                        _ => "spare-0000000000000001".to_owned(),
                    };
                    let file = match random.random() {
                        true => files.remove(&name).expect("picked"),
                        false => files[&name].clone(),
                    };
                    files.insert(renamed, file);
                }
                3 => {
                    files.remove(&name);
                }
                // Restores a file from an older copy.
                4 => match history.earlier.get(&name) {
                    Some(earlier) => {
                        files.insert(name, earlier.clone());
                    }
                    None => files.extend(history.earlier.clone()),
                },
                // Adds files of other logs: one file, with its own name or this one's, or all.
                5 => {
                    let foreign = &histories()[random.random_range(0..histories().len())];
                    let picked = pick_segment(&foreign.files, &mut random).expect("a log has files");
                    let file = foreign.files[picked].clone();
                    files.insert(if random.random() { picked.clone() } else { name }, file);
                    others.push(foreign);
                }
                _ => {
                    let foreign = &histories()[random.random_range(0..histories().len())];
                    files.extend(foreign.files.clone());
                    others.push(foreign);
                }
            }
        }
        let held = open_and_use(&files, false, &mut random);
        counts.count(held.is_some());
        let fits = |held: &Model| others.iter().any(|history| history.prefixes.contains(held));
        assert!(held.as_ref().is_none_or(fits), "it holds what never was: {held:?}");
    });
    counts.print("mixed up files");
}

/// Numbers at the limits of a type or of the file.
fn extreme_number(random: &mut StdRng, file_len: usize) -> u64 {
    match random.random_range(0..7) {
        0 => 0,
        1 => u64::MAX - random.random_range(0..3),
        2 => u64::from(u32::MAX) - random.random_range(0..48),
        3 => (file_len as u64).saturating_sub(random.random_range(0..60)),
        4 => 1 << random.random_range(0..64),
        5 => random.random_range(0..200),
        _ => random.random(),
    }
}

#[test]
fn extreme_fields_do_no_harm() {
    let counts = [Counts::default(), Counts::default()];
    seeds::run(SEEDS, &[], |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        let history = random_history(&mut random);
        let mut files = history.files.clone();
        let valid_checksums = random.random_ratio(2, 3);
        for _ in 0..random.random_range(1..3) {
            let Some(name) = pick_segment(&files, &mut random).cloned() else { break };
            let file = files.get_mut(&name).expect("picked");
            let starts = records(file);
            if starts.is_empty() {
                continue;
            }
            // One change in four hits the first record of a file, which would otherwise be rare.
            let which = if random.random_ratio(1, 4) { 0 } else { random.random_range(0..starts.len()) };
            let at = starts[which];
            for _ in 0..random.random_range(1..3) {
                let value = extreme_number(&mut random, file.len()).to_le_bytes();
                let (field, len) = [
                    (0, 4),
                    (0, 4),
                    (0, 4),
                    (8, 4),
                    (12, 4),
                    (16, 1),
                    (17, 1),
                    (20, 4),
                    (24, 8),
                    (32, 8),
                    (41, 8),
                    // Fields in a segment's header: ids, and the vote.
                    (HEADER_BYTES + 4, 8),
                    (HEADER_BYTES + 12 + 17 * random.random_range(0..3), 8),
                    (HEADER_BYTES + 21 + 17 * random.random_range(0..3), 8),
                    (HEADER_BYTES + 63, 1),
                ][random.random_range(0..15)];
                if let Some(bytes) = file.get_mut(at + field..at + field + len) {
                    bytes.copy_from_slice(&value[..len]);
                }
            }
            if valid_checksums {
                recompute_checksums(&mut files, &name, which, &starts);
            }
        }
        let held = open_and_use(&files, valid_checksums, &mut random);
        counts[usize::from(valid_checksums)].count(held.is_some());
        assert!(
            valid_checksums || held.is_none_or(|held| history.prefixes.contains(&held)),
            "it holds what never was"
        );
    });
    counts[0].print("extreme fields");
    counts[1].print("extreme fields with checksums that fit");
}

/// Recomputes the checksums from one record on to the last record of the directory.
fn recompute_checksums(files: &mut Files, from: &str, which: usize, starts: &[usize]) {
    let mut before = None;
    for (name, file) in files.range_mut(from.to_owned()..).filter(|(name, _)| name.ends_with(".seg")) {
        let starts = if name == from { starts[which..].to_vec() } else { records(file) };
        for at in starts {
            if let Some(crc) = before {
                file[at + 8..at + 12].copy_from_slice(&u32::to_le_bytes(crc));
            }
            let len = record::size(u32_at(file, at) as usize) as usize;
            // An incomplete record is the last one.
            let Some(bytes) = file.get_mut(at..at + len) else { break };
            let crc = record::checksum(bytes);
            bytes[4..8].copy_from_slice(&crc.to_le_bytes());
            before = Some(crc);
        }
    }
}

#[test]
fn noise_does_no_harm() {
    let counts = Counts::default();
    seeds::run(SEEDS / 2, &[], |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        let mut files = Files::new();
        for _ in 0..random.random_range(1..4) {
            let seq = random.random_range(0..4_u64);
            let mut file = vec![0; random.random_range(0..9000)];
            match random.random_range(0..3) {
                0 => random.fill_bytes(&mut file),
                1 => file.fill(random.random()),
                // Every 4 bytes can look like the epoch.
                _ => file.chunks_exact_mut(4).for_each(|word| {
                    let value =
                        if random.random_ratio(5, 6) { seq as u32 } else { random.random_range(0..99) };
                    word.copy_from_slice(&value.to_le_bytes());
                }),
            }
            files.insert(segment::name(seq, LogPosition::new(random.random_range(0..9))), file);
        }
        let held = open_and_use(&files, false, &mut random);
        counts.count(held.is_some());
        assert!(held.is_none_or(|held| held == Model::default()), "something in noise");
    });
    counts.print("noise");
}

/// Segments with valid checksums and random records. Most entries follow the previous one, because otherwise the log
/// would always be refused at once.
fn random_records(random: &mut StdRng) -> Files {
    let id = |random: &mut StdRng, near: u64| {
        let index = match random.random_range(0..40) {
            0 => extreme_number(random, 4096),
            1..8 => random.random_range(0..40),
            _ => near,
        };
        LogId {
            term: if random.random_ratio(1, 8) { random.random() } else { 1 },
            position: LogPosition::new(index),
        }
    };
    let mut files = Files::new();
    let mut crc = random.random();
    // The index of the next entry.
    let mut next = random.random_range(0..20_u64);
    let first = if random.random_ratio(1, 20) { (1 << 63) - 2 } else { random.random_range(0..9) };
    for seq in (first..=u64::MAX).take(random.random_range(1..4)) {
        let mut file = Vec::new();
        let at = LogId { term: 1, position: LogPosition::new(next.wrapping_sub(1)) };
        let maybe = |random: &mut StdRng| random.random_ratio(3, 4).then(|| id(random, at.position.get()));
        let header = Header {
            owner: if random.random_ratio(1, 40) { random.random() } else { OWNER },
            vote: random.random_ratio(1, 2).then(|| Bytes::from_static(b"a vote")),
            purged: maybe(random),
            last: maybe(random),
            committed: maybe(random),
        };
        let mut put = |random: &mut StdRng, file: &mut Vec<u8>, kind, log_id, payload: &[u8]| {
            let tag = random.random_range(0..3);
            let synced = random.random_range(0..=file.len() as u32);
            let prev = if random.random_ratio(1, 200) { random.random() } else { crc };
            let epoch = segment::epoch(seq);
            crc = record::encode(
                file,
                Head { len: 0, crc: 0, prev, epoch, kind, tag, synced, log_id },
                payload,
            );
            tag
        };
        let mut payload = header.encode();
        if random.random_ratio(1, 40) {
            payload.truncate(random.random_range(0..payload.len()));
        }
        put(random, &mut file, Kind::Header, LogId::default(), &payload);
        if seq == first {
            let counts = header.last.or(header.purged);
            next = counts.map_or(next, |last| last.position.get().wrapping_add(1));
        }
        for _ in 0..random.random_range(0..40) {
            let kind = match random.random_range(0..20) {
                0 => Kind::Vote,
                1 => Kind::Truncate,
                2 => Kind::Purged,
                3 => Kind::Committed,
                4 if random.random_ratio(1, 20) => Kind::Header,
                _ => Kind::Entry,
            };
            let mut log_id = id(random, next.wrapping_sub(1));
            if kind == Kind::Entry && !random.random_ratio(1, 60) {
                log_id.position = LogPosition::new(next);
            }
            let payload = vec![7; random.random_range(0..60)];
            let tag = put(random, &mut file, kind, log_id, &payload);
            let behind = log_id.position.get().wrapping_add(1);
            next = match kind {
                Kind::Entry => behind,
                Kind::Truncate if tag == 1 => next.min(behind),
                Kind::Purged => next.max(behind),
                _ => next,
            };
        }
        let padding = random.random_range(0..3000);
        file.resize(file.len() + padding, 0);
        files.insert(segment::name(seq, LogPosition::FIRST), file);
    }
    files
}

#[test]
fn random_records_do_no_harm() {
    let counts = Counts::default();
    seeds::run(SEEDS, &[], |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        let files = random_records(&mut random);
        counts.count(open_and_use(&files, true, &mut random).is_some());
    });
    counts.print("random records with valid checksums");
}

/// Regression: the last segment was removed if its first record was invalid, before the other segments were checked.
/// With two damaged segments, the first attempt to open the log removed one and failed; the second one removed the
/// other and succeeded.
#[test]
fn a_folder_that_is_refused_stays_as_it_is() {
    let mut files = histories()[0].files.clone();
    let names: Vec<String> =
        files.keys().rev().filter(|name| name.ends_with(".seg")).take(2).cloned().collect();
    assert_eq!(names.len(), 2);
    for name in &names {
        files.insert(name.clone(), vec![0; 4096]);
    }
    let disk = FakeDisk::new(1);
    files.iter().for_each(|(name, bytes)| disk.put(name, bytes.clone()));
    let random = &mut StdRng::seed_from_u64(1);
    for _ in 0..3 {
        assert_names_file(&open(&disk, random).err().expect("refused"));
        assert_eq!(disk.files().len(), files.len());
    }
}

/// A purge in the first group of a segment removes all older segments. Regression: if the first record of this segment
/// was damaged, recovery treated the segment as unused, and began a new log without the vote and the entries.
#[test]
fn the_only_segment_is_never_treated_as_unused() {
    let disk = FakeDisk::new(1);
    let random = &mut StdRng::seed_from_u64(1);
    let log = open(&disk, random).expect("a new log opens");
    let durable = || -> Callback { Box::new(|result| result.expect("the disk works")) };
    log.save_vote(Bytes::from_static(b"a vote"), durable()).expect("accepted");
    for index in 0..2 {
        // The second entry does not fit into the first segment.
        let entry = Entry {
            log_id: LogId { term: 1, position: LogPosition::new(index) },
            tag: 0,
            payload: vec![7; 3000].into(),
        };
        log.append(vec![entry], durable()).expect("accepted");
    }
    log.purge(LogId { term: 1, position: LogPosition::FIRST }).expect("accepted");
    log.run_pending();
    drop(log);
    let names = disk.files().into_iter().map(|(name, _)| name);
    let segments: Vec<String> = names.filter(|name| name.ends_with(".seg")).collect();
    assert_eq!(segments, [segment::name(2, LogPosition::new(1))]);

    let whole = disk.content(&segments[0]);
    let mut changed = whole.clone();
    changed[77] ^= 1;
    for damaged in [changed, vec![0; whole.len()]] {
        let disk = FakeDisk::new(1);
        disk.put(&segments[0], damaged);
        assert_names_file(&open(&disk, random).err().expect("refused"));
    }
}

/// The first segment of a new log is unused until its first record is durable.
#[test]
fn a_log_opens_after_a_crash_during_its_creation() {
    let mut died = 0;
    for seed in 0..400 {
        let disk = FakeDisk::new(seed);
        let random = &mut StdRng::seed_from_u64(seed);
        disk.arm(seed % 20, [Fault::Death, Fault::Io][random.random_range(0..2)]);
        died += u64::from(open(&disk, random).is_err());
        let end = if random.random() { End::Kill } else { End::PowerCut };
        let log = open(&disk.restart(end), random).expect("opens after a crash");
        assert_eq!(Model::of(&log), Model::default());
    }
    assert!(died > 0);
}

/// Regression: the length of a record was used to allocate memory before its checksum was verified.
#[test]
fn a_length_takes_no_memory_before_it_checks() {
    let mut file = Vec::new();
    let head = |kind, prev| Head {
        len: 0,
        crc: 0,
        prev,
        epoch: 1,
        kind,
        tag: 0,
        synced: 0,
        log_id: LogId { term: 1, position: LogPosition::FIRST },
    };
    let header = Header { owner: OWNER, ..Header::default() }.encode();
    let crc = record::encode(&mut file, head(Kind::Header, 0), &header);
    let start = file.len();
    record::encode(&mut file, head(Kind::Entry, crc), &vec![3; 5 << 20]);
    file[start + 4] ^= 1;
    for (damaged, last) in [(true, None), (false, Some(LogId { term: 1, position: LogPosition::FIRST }))] {
        let disk = FakeDisk::new(1);
        disk.put(&segment::name(1, LogPosition::FIRST), file.clone());
        let log = open(&disk, &mut StdRng::seed_from_u64(1)).expect("a torn tail at most");
        assert_eq!(log.state().last, last);
        assert!(disk.read_max() <= 1 << 20, "{} bytes at once, damaged: {damaged}", disk.read_max());
        assert_eq!(
            log.read(LogPosition::FIRST..LogPosition::new(9), usize::MAX).expect("reads").len(),
            usize::from(!damaged)
        );
        file[start + 4] ^= 1;
    }
}
