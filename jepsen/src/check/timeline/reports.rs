//! Collects the reports about each revision: from observers, responses and reads.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::changed;
use crate::check::model::Write;
use crate::history::{Action, Body, Event, History, Nanos, Notice, Outcome, Pair, Request, Watch};

/// The ranges of revisions that observers received completely. Adjacent ranges are merged.
pub fn observed_ranges(history: &History) -> Vec<(i64, i64)> {
    let mut spans = Vec::new();
    for watch in history.watches.iter().filter(|watch| watch.observer) {
        let mut from = None;
        for seen in &watch.seen {
            let until = match &seen.what {
                Notice::Created { start: 0 } => {
                    from = Some(seen.revision + 1);
                    continue;
                }
                Notice::Created { start } => {
                    from = Some(*start);
                    continue;
                }
                Notice::Events(events) => events.iter().map(|event| event.pair.modified).max().unwrap_or(0),
                Notice::Progress => seen.revision,
                Notice::Cancelled { .. } | Notice::Lost(_) => {
                    from = None;
                    continue;
                }
            };
            spans.extend(from.filter(|from| *from <= until).map(|from| (from, until)));
        }
    }
    spans.sort_unstable();
    let mut joined: Vec<(i64, i64)> = Vec::new();
    for (from, until) in spans {
        match joined.last_mut() {
            Some(last) if from <= last.1 + 1 => last.1 = last.1.max(until),
            _ => joined.push((from, until)),
        }
    }
    joined
}

/// The events of one revision that observers received.
pub struct Observed<'a> {
    /// The time of the first event.
    pub at: Nanos,
    /// The events in their order.
    pub events: Vec<&'a Event>,
}

impl Observed<'_> {
    fn has(&self, event: &Event) -> bool {
        let same = |own: &&Event| (own.deleted, &own.pair.value) == (event.deleted, &event.pair.value);
        self.events.iter().find(|own| own.pair.key == event.pair.key).is_some_and(same)
    }

    fn within(&self, other: &Self) -> bool {
        self.events.iter().all(|event| other.has(event))
    }

    /// The same changes, in the form of the changes of an operation.
    pub fn writes(&self) -> Vec<Write> {
        let put = |event: &Event| (!event.deleted).then(|| (event.pair.value.clone(), event.pair.lease));
        self.events.iter().map(|event| Write { key: event.pair.key.clone(), put: put(event) }).collect()
    }
}

/// The reports by revision.
#[derive(Default)]
pub struct Reports<'a> {
    /// The events that observers received.
    pub observed: BTreeMap<i64, Observed<'a>>,
    /// The operations whose responses say that they made the revision.
    pub answered: BTreeMap<i64, Vec<usize>>,
    /// Pairs in responses, from revisions that appear neither in `observed` nor in `answered`.
    pub read_pairs: BTreeMap<i64, Vec<&'a Pair>>,
    /// The operations that put or would put a value.
    pub values: HashMap<&'a str, Vec<usize>>,
    /// The time when a client or an observer first received a revision.
    pub first_received: BTreeMap<i64, Nanos>,
    /// Revisions for which observers received different events, with both versions.
    pub disagreed: Vec<(i64, Vec<Write>, Vec<Write>)>,
    /// The revisions at which observers received a value.
    pub revisions_of_value: HashMap<&'a str, Vec<i64>>,
    /// The last revision that anybody received.
    pub last: i64,
}

impl<'a> Reports<'a> {
    /// Collects the reports of a history.
    pub fn of(history: &'a History) -> Self {
        let mut reports = Self { last: 1, ..Self::default() };
        for watch in history.watches.iter().filter(|watch| watch.observer) {
            reports.observe(watch);
        }
        reports.note_revisions_of_values();
        for (index, operation) in history.operations.iter().enumerate() {
            reports.note_values(index, &operation.action);
            let Outcome::Done(answer) = &operation.outcome else { continue };
            reports.receive(answer.revision, operation.returned);
            if changed(&operation.action, &answer.body) {
                reports.answered.entry(answer.revision).or_default().push(index);
            }
        }
        for operation in &history.operations {
            if let Outcome::Done(answer) = &operation.outcome {
                reports.note_reads(&answer.body);
            }
        }
        reports
    }

    /// All revisions with a report.
    pub fn numbers(&self) -> BTreeSet<i64> {
        let read_pairs = self.read_pairs.keys();
        self.observed.keys().chain(self.answered.keys()).chain(read_pairs).copied().collect()
    }

    fn receive(&mut self, revision: i64, at: Nanos) {
        self.last = self.last.max(revision);
        let first = self.first_received.entry(revision).or_insert(at);
        *first = (*first).min(at);
    }

    fn observe(&mut self, watch: &'a Watch) {
        let mut own: BTreeMap<i64, Observed<'a>> = BTreeMap::new();
        for seen in &watch.seen {
            let Notice::Events(events) = &seen.what else { continue };
            for event in events {
                self.receive(event.pair.modified, seen.at);
                let new = || Observed { at: seen.at, events: Vec::new() };
                let received = own.entry(event.pair.modified).or_insert_with(new);
                if received.events.iter().all(|other| other.pair.key != event.pair.key) {
                    received.events.push(event);
                } else if !received.has(event) {
                    let again = Observed { at: seen.at, events: vec![event] };
                    self.disagreed.push((event.pair.modified, again.writes(), received.writes()));
                }
            }
        }
        for (number, received) in own {
            match self.observed.entry(number) {
                Entry::Vacant(free) => drop(free.insert(received)),
                Entry::Occupied(mut other) => {
                    let other = other.get_mut();
                    other.at = other.at.min(received.at);
                    let more = !received.within(other);
                    let less = !other.within(&received);
                    match (more, less) {
                        // The events of one observer are a part of the other's. Keep the longer list.
                        (true, false) => other.events = received.events,
                        (true, true) => self.disagreed.push((number, received.writes(), other.writes())),
                        (false, _) => {}
                    }
                }
            }
        }
    }

    /// Fills `revisions_of_value`, after the events of all observers were merged.
    fn note_revisions_of_values(&mut self) {
        for (number, received) in &self.observed {
            for event in received.events.iter().filter(|event| !event.deleted) {
                self.revisions_of_value.entry(&event.pair.value).or_default().push(*number);
            }
        }
    }

    fn note_values(&mut self, index: usize, action: &'a Action) {
        match action {
            Action::Put(put) => self.values.entry(&put.value).or_default().push(index),
            Action::Txn(txn) => {
                for request in txn.then.iter().chain(&txn.otherwise) {
                    if let Request::Put(put) = request {
                        self.values.entry(&put.value).or_default().push(index);
                    }
                }
            }
            _ => {}
        }
    }

    fn note_reads(&mut self, body: &'a Body) {
        match body {
            Body::Range { pairs, .. } | Body::Delete { previous: pairs, .. } => {
                pairs.iter().for_each(|pair| self.note_read_pair(pair));
            }
            Body::Put { previous } => previous.iter().for_each(|pair| self.note_read_pair(pair)),
            Body::Txn { answers, .. } => answers.iter().for_each(|answer| self.note_reads(answer)),
            Body::Nothing | Body::Token(_) | Body::Lease { .. } => {}
        }
    }

    fn note_read_pair(&mut self, pair: &'a Pair) {
        let known = self.observed.contains_key(&pair.modified) || self.answered.contains_key(&pair.modified);
        if known || pair.modified < 2 {
            return;
        }
        let seen = self.read_pairs.entry(pair.modified).or_default();
        if !seen.iter().any(|other| other.key == pair.key) {
            seen.push(pair);
        }
    }
}
