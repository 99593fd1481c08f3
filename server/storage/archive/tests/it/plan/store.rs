//! An object store in memory. Its objects know which states they contain.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use archive::catalog::Listed;
use archive::plan::{Listing, Record};
use archive::{Base, Branch, Log};

/// An entry of the Raft log, with the state after it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Entry {
    /// No other entry has this number.
    pub id: u64,
    /// The state before it: the id of the entry that made that state.
    pub before: u64,
    pub state: u64,
    pub revision: i64,
    pub record: Option<(Branch, Record)>,
}

#[derive(Default)]
pub struct Store {
    /// Each with its state. `None`: it is damaged.
    pub bases: Vec<(Listed<Base>, Option<u64>)>,
    pub logs: Vec<(Listed<Log>, Vec<Entry>)>,
}

impl Store {
    pub fn add_base(&mut self, base: Base, state: u64, now: u64) {
        self.bases.push((listed(base, now), Some(state)));
        self.bases.sort_by_key(|(base, _)| (base.name.branch, base.name.at.index, base.name.at.time));
    }

    pub fn add_log(&mut self, log: Log, entries: &[Entry], now: u64) {
        if self.logs.iter().all(|(other, _)| other.name != log) {
            self.logs.push((listed(log, now), entries.to_vec()));
        }
    }

    pub fn listing(&self) -> Listing {
        let bases = self.bases.iter().map(|(base, _)| *base).collect();
        Listing { bases, logs: self.logs.iter().map(|(log, _)| *log).collect(), ..Listing::default() }
    }

    pub fn bases_of(&self, branch: Branch) -> Vec<Base> {
        self.bases.iter().map(|(base, _)| base.name).filter(|base| base.branch == branch).collect()
    }

    pub fn logs_of(&self, branch: Branch) -> Vec<Log> {
        self.logs.iter().map(|(log, _)| log.name).filter(|log| log.branch == branch).collect()
    }

    pub fn damaged(&self) -> Vec<Base> {
        self.bases.iter().filter(|(_, state)| state.is_none()).map(|(base, _)| base.name).collect()
    }

    /// All states that a whole state and the entries after it give. Panics if a branch mixes two histories.
    pub fn restorable(&self) -> BTreeSet<u64> {
        let mut states = BTreeSet::new();
        for (Listed { name: Base { branch, at }, .. }, state) in &self.bases {
            let (Some(mut state), mut index) = (*state, at.index) else { continue };
            states.insert(state);
            while let Some((log, entries)) = self.logs.iter().find(|(Listed { name: log, .. }, _)| {
                log.branch == *branch && (log.first..=log.end.index).contains(&(index + 1))
            }) {
                for entry in &entries[(index + 1 - log.name.first) as usize..] {
                    assert_eq!(entry.before, state, "{} continues another history", log.name);
                    state = entry.state;
                    states.insert(state);
                }
                index = log.name.end.index;
            }
        }
        states
    }
}

fn listed<T>(name: T, now: u64) -> Listed<T> {
    Listed { name, bytes: 1, written: UNIX_EPOCH + Duration::from_millis(now) }
}
