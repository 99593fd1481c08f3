//! The real changes of each revision, as far as the history shows them.
//!
//! ```text
//!   answered writes ─┐
//!   observers ───────┼─► revision ─► key ─► the pair after, and before
//!   other watchers ──┘
//! ```
//!
//! Observers are watchers, so they are checked too. The response to a write has
//! priority over them. Other watchers count only for revisions that neither of
//! the two shows completely. A replay of all revisions in order gives the
//! previous pair of each change, and its `created` and `version`. After an
//! incomplete revision these are unknown until they are seen again.

use std::collections::{BTreeMap, HashMap};

use crate::check::compactions::Compactions;
use crate::check::model::covers;
use crate::history::{
    Action, Answer, Body, Delete, Event, History, Keys, Nanos, Notice, Outcome, Pair, Put, Request,
};

/// The revision of an empty key space. The first write creates the next one.
const FIRST: i64 = 1;

/// All known changes.
#[derive(Debug, Default)]
pub(super) struct Truth<'a> {
    revisions: BTreeMap<i64, Revision<'a>>,
    /// The operation that put a value.
    writers: HashMap<&'a str, usize>,
    compactions: Compactions,
}

/// The changes of one revision.
#[derive(Debug, Default)]
pub(super) struct Revision<'a> {
    /// The changes by key. A revision changes each key only once.
    pub(super) changes: BTreeMap<&'a str, Change>,
    /// The write whose response has this revision.
    operation: Option<usize>,
    /// Whether the response to the write shows every change, so there was no other change.
    pub(super) answered: bool,
    /// Whether every change is known.
    complete: bool,
}

/// The change of one key.
#[derive(Debug, Clone, Default)]
pub(super) struct Change {
    /// Whether the key was deleted.
    pub(super) deleted: bool,
    /// The pair after the change. `created` is 0 if `created` and `version` are unknown.
    pub(super) after: Pair,
    /// The previous pair, or `Some(None)` if the key did not exist; `None` if that is unknown.
    pub(super) before: Option<Option<Pair>>,
}

impl<'a> Truth<'a> {
    /// Collects the changes from a history.
    pub(super) fn of(history: &'a History) -> Truth<'a> {
        let mut truth = Truth { compactions: Compactions::of(history), ..Truth::default() };
        truth.add_responses(history);
        for seen in history.watches.iter().filter(|watch| watch.observer).flat_map(|watch| &watch.seen) {
            truth.add_notice(&seen.what, |_| true);
        }
        let complete = truth.revisions.iter().filter(|(_, what)| what.complete);
        let known: Vec<i64> = complete.map(|(&revision, _)| revision).collect();
        for watch in history.watches.iter().filter(|watch| !watch.observer) {
            for seen in &watch.seen {
                truth.add_notice(&seen.what, |revision| known.binary_search(&revision).is_err());
            }
        }
        truth.replay();
        truth
    }

    /// The changes of a revision.
    pub(super) fn at(&self, revision: i64) -> Option<&Revision<'a>> {
        self.revisions.get(&revision)
    }

    /// The changes of some keys in the revisions `from` to `to`, as revision and key.
    pub(super) fn of_keys<'b>(
        &'b self,
        keys: &'b Keys,
        from: i64,
        to: i64,
    ) -> impl Iterator<Item = (i64, &'a str)> + 'b {
        let range = (from <= to).then(|| self.revisions.range(from..=to));
        range.into_iter().flatten().flat_map(move |(&revision, what)| {
            what.changes.keys().filter(|key| covers(keys, key)).map(move |&key| (revision, key))
        })
    }

    /// The number of known revisions.
    pub(super) fn len(&self) -> usize {
        self.revisions.len()
    }

    /// The missing revisions between `from` and `to`, as ranges of first and last revision.
    pub(super) fn holes(&self, from: i64, to: i64) -> Vec<(i64, i64)> {
        let mut next = from.max(FIRST + 1);
        let mut holes = Vec::new();
        if next > to {
            return holes;
        }
        for &revision in self.revisions.range(next..=to).map(|(revision, _)| revision) {
            if revision > next {
                holes.push((next, revision - 1));
            }
            next = revision + 1;
        }
        if next <= to {
            holes.push((next, to));
        }
        holes
    }

    /// The operation that made a revision.
    pub(super) fn operation(&self, revision: i64) -> Option<usize> {
        let what = self.at(revision)?;
        what.operation.or_else(|| what.changes.values().find_map(|change| self.writer(&change.after.value)))
    }

    /// The operation that put a value.
    pub(super) fn writer(&self, value: &str) -> Option<usize> {
        self.writers.get(value).copied()
    }

    /// Whether a revision may have been compacted at the time `by`.
    pub(super) fn may_be_compacted(&self, revision: i64, by: Nanos) -> bool {
        self.compactions.may_reach(revision, by)
    }

    fn add_responses(&mut self, history: &'a History) {
        for (number, operation) in history.operations.iter().enumerate() {
            match (&operation.action, &operation.outcome) {
                (_, Outcome::Refused(_)) => continue,
                (Action::Put(put), _) => drop(self.writers.insert(&put.value, number)),
                (Action::Txn(txn), _) => {
                    for request in txn.then.iter().chain(&txn.otherwise) {
                        if let Request::Put(put) = request {
                            self.writers.insert(&put.value, number);
                        }
                    }
                }
                _ => {}
            }
            if let Outcome::Done(answer) = &operation.outcome {
                self.add_response(number, &operation.action, answer);
            }
        }
    }

    fn add_response(&mut self, number: usize, action: &'a Action, answer: &'a Answer) {
        let mut response = Response { revision: answer.revision, changes: Vec::new(), complete: true };
        match (action, &answer.body) {
            (Action::Put(put), _) => response.put(put),
            (Action::Delete(delete), Body::Delete { deleted, previous }) => {
                response.delete(delete, *deleted, previous);
            }
            (Action::Txn(txn), Body::Txn { succeeded, answers }) => {
                let requests = if *succeeded { &txn.then } else { &txn.otherwise };
                for (request, body) in requests.iter().zip(answers) {
                    match (request, body) {
                        (Request::Put(put), _) => response.put(put),
                        (Request::Delete(delete), Body::Delete { deleted, previous }) => {
                            response.delete(delete, *deleted, previous);
                        }
                        _ => {}
                    }
                }
            }
            _ => return,
        }
        if response.changes.is_empty() && response.complete {
            return;
        }
        let revision = self.revisions.entry(answer.revision).or_default();
        let alone = revision.operation.is_none();
        revision.operation.get_or_insert(number);
        revision.answered = alone && response.complete;
        revision.complete = revision.answered;
        for (key, change) in response.changes {
            revision.changes.entry(key).or_insert(change);
        }
    }

    fn add_notice(&mut self, notice: &'a Notice, believed: impl Fn(i64) -> bool) {
        let Notice::Events(events) = notice else { return };
        for event in events.iter().filter(|event| believed(event.pair.modified)) {
            let revision = self.revisions.entry(event.pair.modified).or_default();
            if !revision.answered {
                revision.complete = true;
                revision.changes.entry(&event.pair.key).or_insert_with(|| Change::from(event));
            } else if let Some(change) = revision.changes.get_mut(event.pair.key.as_str()) {
                // The response to the write does not show `created` and `version`.
                if change.after.created == 0 && change.after.value == event.pair.value {
                    change.after = event.pair.clone();
                }
            }
        }
    }

    /// Replays all revisions in order, to find the previous pair, `created` and `version` of each change.
    fn replay(&mut self) {
        let mut pairs: HashMap<&str, Option<Pair>> = HashMap::new();
        let mut all_known = true;
        let mut next = FIRST + 1;
        for (&number, revision) in &mut self.revisions {
            if number != next || !revision.complete {
                pairs.clear();
                all_known = false;
            }
            next = number + 1;
            for (&key, change) in &mut revision.changes {
                change.before = pairs.get(key).cloned().or(all_known.then_some(None));
                let after = &mut change.after;
                match &change.before {
                    _ if change.deleted => {}
                    Some(Some(before)) => {
                        after.created = before.created;
                        after.version = before.version + 1;
                    }
                    Some(None) => {
                        after.created = number;
                        after.version = 1;
                    }
                    None => {}
                }
                if change.deleted {
                    pairs.insert(key, None);
                } else if after.created > 0 {
                    pairs.insert(key, Some(after.clone()));
                } else {
                    pairs.remove(key);
                }
            }
        }
    }
}

impl From<&Event> for Change {
    fn from(event: &Event) -> Change {
        Change { deleted: event.deleted, after: event.pair.clone(), before: None }
    }
}

/// The changes that one response shows.
struct Response<'a> {
    revision: i64,
    changes: Vec<(&'a str, Change)>,
    /// Whether these are all changes of the revision.
    complete: bool,
}

impl<'a> Response<'a> {
    fn put(&mut self, put: &'a Put) {
        let key = put.key.clone();
        let value = put.value.clone();
        let after = Pair { key, value, modified: self.revision, lease: put.lease, ..Pair::default() };
        self.changes.push((&put.key, Change { after, ..Change::default() }));
    }

    fn delete(&mut self, delete: &'a Delete, deleted: i64, previous: &'a [Pair]) {
        let one = delete.keys.end.is_empty() && deleted > 0;
        let keys = one.then_some(delete.keys.key.as_str());
        let others = previous.iter().map(|pair| pair.key.as_str()).filter(|_| !one);
        let before = self.changes.len();
        for key in keys.into_iter().chain(others) {
            let after = Pair { key: key.to_owned(), modified: self.revision, ..Pair::default() };
            self.changes.push((key, Change { deleted: true, after, before: None }));
        }
        self.complete &= self.changes.len() - before == usize::try_from(deleted).unwrap_or(0);
    }
}

/// Whether a range contains all possible keys.
pub(super) fn is_everything(keys: &Keys) -> bool {
    keys.end == "\0" && keys.key.as_str() <= "\0"
}
