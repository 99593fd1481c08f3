//! A leader that follows the planner in the order of the server's `archiver`. Each of its requests can fail.

use archive::plan::{Entries, Place, Record, Step, Survey};
use archive::{Base, Branch, Log, Suffix};
use rand::RngExt;

use crate::plan::{BASE_INTERVAL, KEEP, World};

/// The state that a leader keeps only in memory.
pub struct Leader {
    place: Place,
    /// The state that is on its way to the store.
    uploading: Option<(Base, u64)>,
}

impl World {
    /// The work of one interval. Returns the branch if the leader finds that the archive is complete.
    pub fn upload(&mut self) -> Option<Branch> {
        let mut leader = self.leader.take().or_else(|| self.resume())?;
        if let Some(base) = leader.place.base()
            && !self.store.bases_of(base.branch).contains(&base)
        {
            return None;
        }
        let is_complete = self.work(&mut leader).is_some();
        Some(self.leader.insert(leader).place.branch()).filter(|_| is_complete)
    }

    fn resume(&mut self) -> Option<Leader> {
        self.answer()?;
        if let Some((branch, record)) = self.last().record {
            let bases = self.store.bases_of(branch);
            let logs = self.store.logs_of(branch);
            let first_in_log = self.purged.max(record.index) + 1;
            let survey = Survey { record, applied: self.now().index, first_in_log, bases, logs };
            let agrees = survey.unrecorded().is_none_or(|log| {
                let theirs = &self.store.logs.iter().find(|(other, _)| other.name == log).expect("listed").1;
                let ours = self.entries(log.first - 1, log.end.index).1;
                !ours.is_empty() && theirs.ends_with(ours)
            });
            if let Ok((place, gap)) = survey.resume(agrees) {
                gap.into_iter().for_each(|gap| self.report(gap.from + 1..=gap.to));
                return Some(Leader { place, uploading: None });
            }
        }
        // The log says that a branch begins.
        self.report(0..=i64::MAX);
        let place = Place::begin(Branch { cluster_id: 1, id: self.rng.random() }, self.now());
        self.record(place.branch(), place.first_record())?;
        Some(Leader { place, uploading: None })
    }

    fn work(&mut self, Leader { place, uploading }: &mut Leader) -> Option<()> {
        let now = self.now();
        let branch = place.branch();
        self.upload_entries(place)?;
        self.check(place)?;
        if self.chance(50)
            && let Some((base, state)) = uploading.take()
        {
            self.answer()?;
            self.store.add_base(base, state, self.store_clock());
            // The answer can get lost, too.
            self.answer()?;
            place.state_saved(base.at);
        }
        if uploading.is_none() && place.is_state_due(now.time, BASE_INTERVAL) {
            *uploading = Some((Base { branch, at: now }, self.last().state));
        }
        if let Some(record) = place.record(now.time) {
            self.record(branch, record)?;
            place.recorded(record);
        }
        place.base()?;
        self.expire(branch)?;
        self.check(place)?;
        place.base().map(drop)
    }

    fn upload_entries(&mut self, place: &mut Place) -> Option<()> {
        let now = self.now();
        loop {
            let after = place.archived().index;
            let last = now.index.min(after + self.rng.random_range(1..20));
            let (first, entries) = self.entries(after, last);
            let entries = entries.to_vec();
            let are_idle = entries.iter().all(|entry| entry.before == entry.state);
            match place.next(now, (!entries.is_empty()).then_some(Entries { first, last, are_idle })) {
                Step::Done => return Some(()),
                Step::Skipped(gap) => self.report(gap.from + 1..=i64::MAX),
                Step::Upload => {
                    let log = Log {
                        branch: place.branch(),
                        base: 0,
                        first,
                        end: self.moment(last),
                        suffix: Suffix::Entries,
                    };
                    self.answer()?;
                    self.store.add_log(log, &entries, self.store_clock());
                    self.answer()?;
                    place.entries_saved(log.end);
                }
            }
        }
    }

    fn check(&mut self, place: &mut Place) -> Option<()> {
        self.answer()?;
        if let Some(base) = place.base().filter(|base| self.store.damaged().contains(base)) {
            place.state_damaged(base.at);
            self.report(base.at.revision..=i64::MAX);
        } else if let Some(hole) = place.first_hole(self.store.logs_of(place.branch())) {
            let gap = place.entries_lost(hole);
            self.report(gap.from + 1..=i64::MAX);
        }
        Some(())
    }

    fn expire(&mut self, branch: Branch) -> Option<()> {
        let expiry = self.store.listing().expiry(branch, KEEP, &self.store.damaged());
        for base in expiry.bases {
            self.answer()?;
            self.store.bases.retain(|(other, _)| other.name != base);
        }
        for log in expiry.logs {
            self.answer()?;
            self.store.logs.retain(|(other, _)| other.name != log);
        }
        Some(())
    }

    fn record(&mut self, branch: Branch, record: Record) -> Option<()> {
        self.answer()?;
        self.append(false).record = Some((branch, record));
        self.answer()
    }
}
