//! The timeline of a history: the changes of each revision and their writers.
//!
//! It combines the reports of the observers with the responses to writes. If
//! neither shows a revision, two other sources fill the gap: the pairs in
//! responses to reads, and the unique values of requests without a response.
//!
//! ```text
//!   observers ────┐
//!   responses ────┼─► revision 7: a=1 by operation 12    a ─► 7, 9, 12
//!   reads ────────┘   revision 8: ?                      b ─► 4
//! ```
//!
//! If the sources contradict each other, the timeline follows the observers, and
//! [`Timeline::anomalies`] reports the contradiction. `created` and `version` are
//! computed here. They come from a source only if an earlier revision is missing.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use super::Anomaly;
use super::model::{self, Write, next};
use crate::history::{Action, Answer, Body, History, Keys, Nanos, Operation, Outcome, Pair, Request};
use reports::{Reports, observed_ranges};

mod reports;
mod writers;

/// The change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: String,
    /// The revision of the change.
    pub revision: i64,
    /// The pair after the change; `None` for a deletion.
    pub pair: Option<Pair>,
    /// Whether `created` and `version` are known. An earlier missing revision can make them unknown.
    pub counts_known: bool,
}

/// The writer of a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// An operation, as an index into the history.
    Operation(usize),
    /// The expiry of a lease.
    Expiry(i64),
    /// No writer was found.
    Unknown,
}

/// The changes of one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revision {
    /// The revision number.
    pub number: i64,
    /// The changes in their order.
    pub changes: Vec<Change>,
    /// The writer.
    pub writer: Writer,
    /// The time when the first observer received it; `None` if no observer did.
    pub observed: Option<Nanos>,
    /// The earliest time when a client or an observer had received this revision or a later one.
    pub known: Nanos,
    /// A lease, if the revision deleted all keys of that lease and no other keys.
    pub lease: Option<i64>,
}

/// The changes of a history by revision and by key.
#[derive(Debug, Default)]
pub struct Timeline {
    revisions: BTreeMap<i64, Revision>,
    keys: BTreeMap<String, Vec<Change>>,
    missing: Vec<(i64, i64)>,
    observed: Vec<(i64, i64)>,
    /// The revision that an operation made.
    made: HashMap<usize, i64>,
    anomalies: Vec<Anomaly>,
}

impl Timeline {
    /// Builds the timeline of a history.
    pub fn of(history: &History) -> Self {
        let reports = Reports::of(history);
        let mut timeline = Self { observed: observed_ranges(history), ..Self::default() };
        let mut attached = Attached::default();
        for number in reports.numbers() {
            timeline.add(history, &reports, &mut attached, number);
        }
        timeline.find_missing(reports.last);
        timeline.set_known(&reports.first_received);
        timeline.find_writers(history, &reports);
        timeline
    }

    /// All known revisions, ascending.
    pub fn revisions(&self) -> impl Iterator<Item = &Revision> {
        self.revisions.values()
    }

    /// A revision, if it is known.
    pub fn revision(&self, number: i64) -> Option<&Revision> {
        self.revisions.get(&number)
    }

    /// The changes of the revisions `after + 1` to `until`, ascending.
    pub fn changes(&self, after: i64, until: i64) -> impl Iterator<Item = &Change> {
        let known = (after < until).then(|| self.revisions.range(after + 1..=until));
        known.into_iter().flatten().flat_map(|(_, revision)| &revision.changes)
    }

    /// All changes of a key, ascending.
    pub fn changes_of(&self, key: &str) -> &[Change] {
        self.keys.get(key).map_or(&[], Vec::as_slice)
    }

    /// All keys that ever existed, in order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.keys().map(String::as_str)
    }

    /// The pair of a key at a revision.
    pub fn at(&self, key: &str, revision: i64) -> Option<&Pair> {
        last_until(self.changes_of(key), revision).and_then(|change| change.pair.as_ref())
    }

    /// The pairs of a range at a revision, in key order.
    pub fn range(&self, keys: &Keys, revision: i64) -> Vec<&Pair> {
        self.changes_at(keys, revision).filter_map(|change| change.pair.as_ref()).collect()
    }

    /// Whether the state of a range at a revision is completely known.
    pub fn certain(&self, keys: &Keys, revision: i64) -> bool {
        if self.missing.first().is_none_or(|(first, _)| *first > revision) {
            return true;
        }
        if !keys.end.is_empty() {
            return false;
        }
        last_until(self.changes_of(&keys.key), revision)
            .is_some_and(|change| change.counts_known && self.is_complete(change.revision, revision))
    }

    /// Whether all revisions from `from` to `to` are completely known.
    pub fn is_complete(&self, from: i64, to: i64) -> bool {
        let next = self.missing.partition_point(|(_, last)| *last < from);
        self.missing.get(next).is_none_or(|(first, _)| *first > to)
    }

    /// Ranges of revisions whose changes are unknown or incomplete: first and last revision, ascending.
    pub fn missing(&self) -> &[(i64, i64)] {
        &self.missing
    }

    /// Ranges of revisions that observers received completely: first and last revision, ascending.
    pub fn observed(&self) -> &[(i64, i64)] {
        &self.observed
    }

    /// The last known revision.
    pub fn last(&self) -> i64 {
        self.revisions.last_key_value().map_or(1, |(number, _)| *number)
    }

    /// The revision that an operation made, if any.
    pub fn revision_of(&self, operation: usize) -> Option<i64> {
        self.made.get(&operation).copied()
    }

    /// Contradictions between the sources, and changes that no request explains.
    pub fn anomalies(&self) -> &[Anomaly] {
        &self.anomalies
    }

    fn changes_at(&self, keys: &Keys, revision: i64) -> impl Iterator<Item = &Change> {
        let from = keys.key.as_str();
        let end = keys.end.as_str();
        self.keys
            .range::<str, _>((Bound::Included(from), Bound::Unbounded))
            .take_while(move |(key, _)| match end {
                "" => key.as_str() == from,
                "\0" => true,
                end => key.as_str() < end,
            })
            .filter_map(move |(_, changes)| last_until(changes, revision))
    }

    /// Adds the next revision: from the observers, else from a response to its writer, else from reads.
    fn add(&mut self, history: &History, reports: &Reports<'_>, attached: &mut Attached, number: i64) {
        let observed = reports.observed.get(&number);
        let claim = self.choose_writer(history, reports, number);
        let before = self.last();
        if number > before + 1 {
            self.missing.push((before + 1, number - 1));
        }
        let (writes, pairs) = match (observed, claim) {
            (Some(observed), _) => {
                (observed.writes(), observed.events.iter().map(|event| &event.pair).collect())
            }
            (None, Some(index)) => (effect(self, &history.operations[index], number - 1), Vec::new()),
            (None, None) => {
                let pairs = reports.read_pairs.get(&number).map_or(&[][..], Vec::as_slice);
                (self.writes_from_reads(history, reports, pairs, number), pairs.to_vec())
            }
        };
        let counts_known = self.missing.is_empty();
        let lease = attached.lease_of(&writes);
        let changes: Vec<_> = writes
            .into_iter()
            .map(|write| {
                let reported = pairs.iter().find(|pair| pair.key == write.key).copied();
                self.change(write, number, counts_known, reported)
            })
            .collect();
        for change in &changes {
            attached.note(change);
            self.keys.entry(change.key.clone()).or_default().push(change.clone());
        }
        let writer = claim.map_or(Writer::Unknown, Writer::Operation);
        let observed = observed.map(|observed| observed.at);
        if let Some(index) = claim {
            self.made.insert(index, number);
        }
        let revision = Revision { number, changes, writer, observed, known: Nanos::MAX, lease };
        self.revisions.insert(number, revision);
    }

    fn change(&self, write: Write, revision: i64, counts_known: bool, reported: Option<&Pair>) -> Change {
        let Write { key, put } = write;
        let Some((value, lease)) = put else {
            return Change { key, revision, pair: None, counts_known: true };
        };
        let last = self.changes_of(&key).last();
        let counts_known = counts_known
            || last.is_some_and(|last| last.counts_known && self.is_complete(last.revision, revision));
        let pair = next(last.and_then(|last| last.pair.as_ref()), &key, &value, lease, revision);
        match reported {
            Some(reported) if !counts_known && reported.version > 0 => {
                Change { key, revision, pair: Some(reported.clone()), counts_known: true }
            }
            _ => Change { key, revision, pair: Some(pair), counts_known },
        }
    }

    /// Marks the revisions after the last known one as missing, up to the last one that anybody received.
    fn find_missing(&mut self, last: i64) {
        let known = self.last();
        if last > known {
            self.missing.push((known + 1, last));
        }
    }

    /// Sets [`Revision::known`] of all revisions.
    fn set_known(&mut self, first_received: &BTreeMap<i64, Nanos>) {
        let mut first_received = first_received.iter().rev().peekable();
        let mut known = Nanos::MAX;
        for (number, revision) in self.revisions.iter_mut().rev() {
            while let Some((_, at)) = first_received.next_if(|(of, _)| *of >= number) {
                known = known.min(*at);
            }
            revision.known = known;
        }
    }
}

/// The last change up to a revision.
fn last_until(changes: &[Change], revision: i64) -> Option<&Change> {
    let after = changes.partition_point(|change| change.revision <= revision);
    after.checked_sub(1).map(|index| &changes[index])
}

/// The changes of an answered operation. The response decides the branch of a transaction.
fn effect(timeline: &Timeline, operation: &Operation, base: i64) -> Vec<Write> {
    let branch = match &operation.outcome {
        Outcome::Done(Answer { body: Body::Txn { succeeded, .. }, .. }) => Some(*succeeded),
        _ => None,
    };
    model::writes(timeline, &operation.action, base, branch)
}

/// Whether the response shows that the action changed keys.
pub fn changed(action: &Action, body: &Body) -> bool {
    match (action, body) {
        (Action::Put(_), _) => true,
        (Action::Delete(_), Body::Delete { deleted, .. }) => *deleted > 0,
        (Action::Txn(txn), Body::Txn { succeeded, answers }) => {
            let requests = if *succeeded { &txn.then } else { &txn.otherwise };
            requests.iter().any(|request| matches!(request, Request::Put(_)))
                || answers.iter().any(|answer| matches!(answer, Body::Delete { deleted, .. } if *deleted > 0))
        }
        _ => false,
    }
}

/// The keys of each lease at the current revision, while the revisions are replayed.
#[derive(Default)]
struct Attached {
    keys: HashMap<i64, BTreeSet<String>>,
    leases: HashMap<String, i64>,
}

impl Attached {
    /// The lease with exactly the keys that these writes delete.
    fn lease_of(&self, writes: &[Write]) -> Option<i64> {
        let lease = *self.leases.get(&writes.first()?.key)?;
        let all = self.keys[&lease].len() == writes.len()
            && writes.iter().all(|write| write.put.is_none() && self.leases.get(&write.key) == Some(&lease));
        all.then_some(lease)
    }

    fn note(&mut self, change: &Change) {
        if let Some(lease) = self.leases.remove(&change.key) {
            self.keys.entry(lease).or_default().remove(&change.key);
        }
        if let Some(lease) = change.pair.as_ref().map(|pair| pair.lease).filter(|lease| *lease != 0) {
            self.leases.insert(change.key.clone(), lease);
            self.keys.entry(lease).or_default().insert(change.key.clone());
        }
    }
}

#[cfg(test)]
mod tests;
