//! The law of a start: after a power cut it succeeds, and after damage it is refused or loses nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use numbering::LogPosition;
use raftlog::fake::{End, FakeDisk, Fault};
use raftlog::{Disk, Entry, Log, NoObserver, Options};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn options() -> Options {
    Options { segment_bytes: 16 << 10, first_segment_bytes: 4096, ring_bytes: 0, ..Options::default() }
}

/// A follower, with its log, its record and the position of its state.
struct Member {
    disk: FakeDisk,
    log: Log,
    end: LogEnd,
    applied: state::LogId,
    term: u64,
}

impl Member {
    fn new(seed: u64) -> Self {
        let disk = FakeDisk::new(seed);
        let log =
            Log::open_manual(Arc::new(disk.clone()), options(), Arc::new(NoObserver)).expect("a new log");
        let end = LogEnd { synced: log.synced().expect("it syncs"), is_closed: false };
        Self { disk, log, end, applied: state::LogId::default(), term: 0 }
    }

    /// A new leader, entries, a flush of the state, a purge or a new record. Writes fail after a fault of the disk.
    fn step(&mut self, random: &mut StdRng) {
        let log = &self.log;
        let done = || Box::new(drop);
        let last = log.state().last;
        let synced = log.synced().expect("it syncs");
        let next = LogId::index_of(last).get();
        let applied = self.applied.index.get();
        let entry_at = |at| log.read(LogPosition::new(at)..LogPosition::new(at + 1), 1).ok()?.pop();
        match random.random_range(0..10) {
            kind if kind == 0 || self.term == 0 => {
                self.term += 1;
                let vote = VoteRecord { term: self.term, voted_for: 9, committed: true };
                log.save_vote(vote.encode_to_vec().into(), done()).ok();
                if let Some(kept) = entry_at(random.random_range(applied..=next)) {
                    log.truncate_after(Some(kept.log_id), done()).ok();
                }
            }
            1 => {
                let flushed = entry_at(random.random_range(applied..=next)).map(|entry| entry.log_id);
                self.applied = flushed.map_or(self.applied, raftformat::state_id);
                log.hint_committed(flushed);
            }
            2 => {
                let purged = entry_at(random.random_range(0..=applied)).map(|entry| entry.log_id);
                purged
                    .filter(|id| id.position.log_index() <= self.applied.index)
                    .map(|id| log.purge(id).ok());
            }
            3 => self.end.synced = synced,
            _ => {
                let entry = |index| Entry {
                    log_id: LogId { term: self.term, position: LogPosition::new(index) },
                    tag: 1,
                    payload: vec![index as u8; 300].into(),
                };
                log.append((next..next + random.random_range(1..6)).map(entry).collect(), done()).ok();
            }
        }
        log.run_pending();
    }

    fn start(&self, disk: &FakeDisk) -> Result<Log, String> {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let mut log = Inspection::read(disk.clone(), Some(0), raftformat::log_id(self.applied))
            .map_err(|error| error.to_string())?;
        judge(&mut log, Some(&self.end), self.applied).map_err(|lack| lack.to_string())?;
        Ok(Log::open_inspected_manual(log, disk, options(), Arc::new(NoObserver))
            .expect("a usable log opens"))
    }

    /// The term, and the entries that the state lacks.
    fn needed(&self, log: &Log) -> (u64, Vec<Entry>) {
        (
            term_of(log.vote().as_ref()),
            log.read(self.applied.index.next_position()..LogPosition::MAX, usize::MAX).expect("read"),
        )
    }
}

fn files(disk: &FakeDisk) -> Vec<(String, Vec<u8>)> {
    disk.files().into_iter().map(|(name, _)| (name.clone(), disk.content(&name))).collect()
}

#[test]
fn a_power_cut_never_refuses_a_start() {
    seeds::run(1000, &[], |seed| {
        let mut member = Member::new(seed);
        let random = &mut StdRng::seed_from_u64(seed);
        member.disk.arm(random.random_range(0..300), Fault::Death);
        (0..80).for_each(|_| member.step(random));
        // The state of a follower is flushed only after its vote is on disk.
        if member.log.synced().is_some_and(|synced| synced.vote.is_some()) {
            member.start(&member.disk.restart(End::PowerCut)).expect("no entry that was synced is lost");
        }
    });
}

#[test]
fn after_damage_a_start_is_refused_or_has_all_that_was_recorded() {
    let [refused, harmless] = [0; 2].map(AtomicU64::new);
    seeds::run(3000, &[], |seed| {
        let mut member = Member::new(seed);
        let random = &mut StdRng::seed_from_u64(seed);
        (0..random.random_range(2..80)).for_each(|_| member.step(random));
        // A leader's first entry follows its vote at once.
        let next = LogId::index_of(member.log.state().last).get();
        let first = Entry {
            log_id: LogId { term: member.term, position: LogPosition::new(next) },
            tag: 0,
            payload: Bytes::new(),
        };
        member.log.append(vec![first], Box::new(drop)).expect("accepted");
        member.log.close().expect("closes");
        member.end = LogEnd { synced: member.log.synced().expect("it syncs"), is_closed: random.random() };
        let needed = member.needed(&member.log);

        let disk = member.disk.restart(End::Kill);
        let segments: Vec<_> = files(&disk).into_iter().filter(|(name, _)| name.ends_with(".seg")).collect();
        let (name, mut bytes) = segments[random.random_range(0..segments.len())].clone();
        let at = random.random_range(0..=bytes.iter().rposition(|byte| *byte != 0).expect("a header"));
        match random.random_range(0..5) {
            0 => bytes[at] ^= 1 << random.random_range(0..8),
            1 => bytes.iter_mut().skip(at).take(512).for_each(|byte| *byte = 0),
            2 => bytes.truncate(at),
            _ => bytes.clear(),
        }
        disk.put(&name, bytes);
        if random.random_ratio(1, 6) {
            disk.remove(&name).expect("removed");
        }
        let before = files(&disk);
        let Ok(log) = member.start(&disk) else {
            assert!(files(&disk) == before, "a refusal has changed a file");
            refused.fetch_add(1, Ordering::Relaxed);
            return;
        };
        assert_eq!(member.needed(&log), needed);
        harmless.fetch_add(1, Ordering::Relaxed);
        member.end = LogEnd { synced: log.synced().expect("it syncs"), is_closed: false };
        let again = member.start(&disk.restart(End::PowerCut)).expect("the next start succeeds too");
        assert_eq!(member.needed(&again), needed);
    });
    assert!([refused, harmless].iter().all(|count| count.load(Ordering::Relaxed) > 0));
}

/// The terms were one lower than those of `endpoint status`, with which an operator chooses the last copy.
#[test]
fn a_lost_end_is_reported_in_the_terms_of_the_status() {
    let mut member = Member::new(0);
    member.step(&mut StdRng::seed_from_u64(0));
    let first =
        Entry { log_id: LogId { term: 1, position: LogPosition::FIRST }, tag: 0, payload: Bytes::new() };
    member.log.append(vec![first], Box::new(drop)).expect("accepted");
    member.log.run_pending();
    member.end.synced = member.log.synced().expect("it syncs");
    member.end.synced.state.last = Some(LogId { term: 1, position: LogPosition::new(4) });
    let refusal = member.start(&member.disk.restart(End::Kill)).map(drop).expect_err("entries are missing");
    assert!(refusal.ends_with("at entry 1 and term 2, but it had reached entry 5 and term 2"), "{refusal}");
}
