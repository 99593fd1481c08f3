//! The planner under random histories of leaders, restores, clocks and faults of the store.
//!
//! Laws
//!  1. A restorable state stays restorable as long as the cluster had it within `keep`, unless the store loses an object.
//!  2. When a leader finds the archive complete, the newest state is restorable. So is each earlier one within `keep`,
//!     unless a leader has reported its loss, or the store has lost an object that it needs.
//!  3. No branch mixes two histories.
//!
//! `PLAN_HISTORIES=10000` runs more histories.
//!
//! Assumptions: the clocks of member and store are not wrong at the same time, and the store's is never behind. If the
//! members go back to a copy of their disks, the archive has entries after the copy.

mod leader;
mod store;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use archive::{Branch, Moment};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::leader::Leader;
use self::store::{Entry, Store};

const KEEP: Duration = Duration::from_secs(60);
const BASE_INTERVAL: Duration = Duration::from_secs(10);
const STEPS: usize = 300;

/// A state that the cluster has acknowledged.
struct Acknowledged {
    state: u64,
    revision: i64,
    /// The last time at which the cluster had it.
    until: u64,
    /// Law 2 no longer applies: its loss is reported, or its members were lost before an upload.
    is_excused: bool,
}

struct World {
    rng: StdRng,
    /// The true time in milliseconds, and by how much the clocks differ from it.
    time: u64,
    member_skew: i64,
    store_skew: u64,
    /// The share of the requests that fail, in percent.
    failures: u32,
    /// The Raft log. The leader lacks the first `purged` entries.
    log: Vec<Entry>,
    purged: u64,
    leader: Option<Leader>,
    store: Store,
    acknowledged: Vec<Acknowledged>,
    /// Until the archive is complete again, the loss of these revisions counts as reported.
    reported: Vec<RangeInclusive<i64>>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            rng: StdRng::seed_from_u64(seed),
            time: 1 << 40,
            member_skew: 0,
            store_skew: 0,
            failures: 0,
            log: Vec::new(),
            purged: 0,
            leader: None,
            store: Store::default(),
            acknowledged: Vec::new(),
            reported: Vec::new(),
        };
        world.restore(1);
        world
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_ratio(percent, 100)
    }

    /// `None`: a request has failed.
    fn answer(&mut self) -> Option<()> {
        (!self.chance(self.failures)).then_some(())
    }

    fn store_clock(&self) -> u64 {
        self.time + self.store_skew
    }

    fn last(&self) -> Entry {
        self.log[self.log.len() - 1]
    }

    fn moment(&self, index: u64) -> Moment {
        let time = self.time.saturating_add_signed(self.member_skew);
        Moment { index, revision: self.log[index as usize - 1].revision, time }
    }

    fn now(&self) -> Moment {
        self.moment(self.log.len() as u64)
    }

    /// The entries after `after` and up to `last` that the leader has, and the index of the first one.
    fn entries(&self, after: u64, last: u64) -> (u64, &[Entry]) {
        let after = after.max(self.purged);
        let last = last.min(self.log.len() as u64);
        (after + 1, self.log.get(after as usize..last as usize).unwrap_or_default())
    }

    fn append(&mut self, writes: bool) -> &mut Entry {
        let id = self.rng.random();
        let last = self.last();
        let (state, revision) = if writes { (id, last.revision + 1) } else { (last.state, last.revision) };
        if writes {
            self.acknowledged.push(Acknowledged { state, revision, until: self.time, is_excused: false });
        }
        self.log.push(Entry { id, before: last.state, state, revision, ..last });
        self.log.last_mut().expect("the line above adds one")
    }

    fn report(&mut self, revisions: RangeInclusive<i64>) {
        self.reported.push(revisions);
    }

    fn elect(&mut self) {
        self.leader = None;
        // The members keep the entries that are not archived.
        let recorded = self.last().record.map_or(0, |(_, record)| record.index);
        self.purged = self.rng.random_range(0..=recorded);
        self.append(false);
    }

    /// All members are lost, and start with a state of this revision.
    fn restore(&mut self, revision: i64) {
        self.acknowledged.iter_mut().for_each(|state| state.is_excused = true);
        let state = self.rng.random();
        self.log = vec![Entry { id: state, before: state, state, revision, record: None }];
        self.acknowledged.push(Acknowledged { state, revision, until: self.time, is_excused: false });
        self.elect();
    }

    /// All members go back to a copy of their disks.
    fn copy_back(&mut self) {
        let len = self.rng.random_range(1..=self.log.len());
        let logs = self.log[len - 1].record.map(|(branch, _)| self.store.logs_of(branch));
        if logs.is_none_or(|logs| logs.iter().any(|log| log.end.index > len as u64)) {
            self.acknowledged.iter_mut().for_each(|state| state.is_excused = true);
            self.log.truncate(len);
            self.elect();
        }
    }

    /// The store loses or damages an object of the current branch.
    fn harm(&mut self) {
        // After a copy of the disks, only the newest entries tell the two histories apart.
        let (Some((branch, _)), Some(_)) = (self.last().record, &self.leader) else { return };
        let logs = self.store.logs_of(branch);
        let bases = self.store.bases_of(branch);
        let back = self.rng.random_range(0..4);
        match (self.rng.random_range(0..3), bases.iter().nth_back(back / 3), logs.iter().nth_back(back)) {
            (0, Some(base), _) => self.store.bases.retain(|(other, _)| other.name != *base),
            (1, Some(base), _) => {
                self.store
                    .bases
                    .iter_mut()
                    .filter(|(other, _)| other.name == *base)
                    .for_each(|it| it.1 = None);
            }
            (2, _, Some(log)) => self.store.logs.retain(|(other, _)| other.name != *log),
            _ => return,
        }
        // A restore that needs this object reports it.
        self.report(0..=i64::MAX);
    }

    fn set_clocks(&mut self) {
        let skew = self.rng.random_range(1..300_000);
        (self.member_skew, self.store_skew) = match self.rng.random_range(0..6) {
            0 => (skew, 0),
            1 => (-skew, 0),
            2 => (0, skew as u64),
            _ => (0, 0),
        };
        if self.store_skew != 0 {
            // The state that is on its way may have a wrong time of the member.
            self.elect();
        }
    }

    /// Something happens, and then the leader works.
    fn step(&mut self, with_clocks: bool) {
        // A cluster can be quiet for longer than `keep`.
        self.time += if self.chance(3) { self.rng.random_range(10_000..200_000) } else { 1000 };
        let state = self.last().state;
        let time = self.time;
        // A state that comes back from a copy of the disks is not acknowledged again.
        self.acknowledged
            .last_mut()
            .into_iter()
            .filter(|it| it.state == state)
            .for_each(|it| it.until = time);
        match self.rng.random_range(0..100) {
            0..45 => (0..self.rng.random_range(1..5)).for_each(|_| _ = self.append(true)),
            45..53 => self.elect(),
            53..56 => self.purged = self.rng.random_range(self.purged..=self.log.len() as u64),
            56..62 => self.failures = [0, 0, 0, 5, 30, 100][self.rng.random_range(0..6)],
            62..64 => self.harm(),
            64 => self.restore(1),
            65 => {
                let revision = self.rng.random_range(1..=self.last().revision);
                self.restore(revision);
            }
            66 => self.copy_back(),
            67..70 if with_clocks => self.set_clocks(),
            _ => {}
        }
        let before = self.store.restorable();
        let complete = self.upload();
        let after = self.store.restorable();
        for lost in self.within_keep().filter(|it| before.contains(&it.state)) {
            assert!(after.contains(&lost.state), "law 1: revision {} has expired", lost.revision);
        }
        if complete.is_some() {
            self.check_complete(&after);
        }
    }

    fn within_keep(&self) -> impl Iterator<Item = &Acknowledged> {
        self.acknowledged.iter().filter(|state| state.until + KEEP.as_millis() as u64 > self.time)
    }

    fn check_complete(&mut self, restorable: &BTreeSet<u64>) {
        assert!(restorable.contains(&self.last().state), "law 2: the newest state is not restorable");
        for state in self.acknowledged.iter_mut().filter(|state| !restorable.contains(&state.state)) {
            state.is_excused |= self.reported.iter().any(|revisions| revisions.contains(&state.revision));
        }
        self.reported.clear();
        for state in self.within_keep().filter(|state| !state.is_excused) {
            assert!(
                restorable.contains(&state.state),
                "law 2: revision {} is lost in silence",
                state.revision
            );
        }
    }
}

#[test]
fn no_acknowledged_state_is_lost_without_a_report() {
    let count = std::env::var("PLAN_HISTORIES").map_or(100, |count| count.parse().expect("a number"));
    seeds::run(count, &[237_754_722], |seed| {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step(seed % 2 == 0));
        // Without faults, the archive becomes complete, and old objects go.
        world.failures = 0;
        world.member_skew = 0;
        world.store_skew = 0;
        for _ in 0..40 {
            world.time += 20_000;
            world.append(true);
            world.upload();
        }
        assert!((0..64).any(|_| world.upload().is_some()), "the archive does not become complete");
        let branches: BTreeSet<Branch> = world.store.bases.iter().map(|(base, _)| base.name.branch).collect();
        assert_eq!(branches.len(), 1, "earlier branches stay");
    });
}
