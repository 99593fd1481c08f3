//! Finds the writer of each revision.
//!
//!  1. A response to a write names its revision.
//!  2. Each value is put only once, so it names its operation.
//!  3. A revision that only deletes is matched with the revocation of a lease, or
//!     with an operation without a response. The operation must delete exactly
//!     these keys. Each operation is used once.
//!  4. If no operation is left and the revision deletes all keys of a lease, the
//!     lease expired.

use std::collections::HashMap;

use super::{Change, Reports, Revision, Timeline, Writer, changed, effect};
use crate::check::Anomaly;
use crate::check::model::{self, Write, covers};
use crate::history::{Action, History, Operation, Outcome, Pair, Put, Request};

impl Timeline {
    /// Several responses may claim the same revision. Finds the operation that made it, and reports the others.
    pub(super) fn choose_writer(
        &mut self,
        history: &History,
        reports: &Reports<'_>,
        number: i64,
    ) -> Option<usize> {
        let claims = reports.answered.get(&number)?;
        let operations = &history.operations;
        let observed = reports.observed.get(&number).map(|observed| sorted(observed.writes()));
        let mut winner = None;
        let mut exact = false;
        match &observed {
            None => winner = claims.iter().copied().max_by_key(|index| operations[*index].invoked),
            Some(observed) => {
                for index in claims {
                    let claimed = sorted(effect(self, &operations[*index], number - 1));
                    if claimed == *observed {
                        winner = Some(*index);
                        exact = true;
                        break;
                    }
                    if claimed.iter().any(|write| observed.contains(write)) {
                        winner.get_or_insert(*index);
                    }
                }
            }
        }
        for index in claims.iter().copied().filter(|index| Some(*index) != winner) {
            self.report_lost(operations, reports, number, index, winner);
        }
        if let (Some(index), Some(observed), false) = (winner, &observed, exact) {
            self.check_effect(&operations[index], index, number, observed);
        }
        winner
    }

    /// Reports an operation that did not make the revision in its response.
    fn report_lost(
        &mut self,
        operations: &[Operation],
        reports: &Reports<'_>,
        number: i64,
        index: usize,
        winner: Option<usize>,
    ) {
        let mut revisions = puts(&operations[index].action)
            .filter_map(|put| reports.revisions_of_value.get(put.value.as_str()));
        if let Some(elsewhere) = revisions.next() {
            let explanation = format!(
                "Operation {index} got a response from revision {number}, but observers received its value at {elsewhere:?}."
            );
            return self.report("wrong-revision", vec![index], explanation);
        }
        let Some(winner) = winner else {
            let explanation = format!(
                "Operation {index} was acknowledged as revision {number}, but that revision has other changes."
            );
            return self.report("lost-write", vec![index], explanation);
        };
        let explanation =
            format!("Operations {index} and {winner} were both acknowledged as revision {number}.");
        let later = operations[index].returned < operations[winner].invoked;
        self.report(if later { "lost-write" } else { "revision-reused" }, vec![index, winner], explanation);
    }

    /// Checks that a revision has exactly the changes that its operation requested.
    fn check_effect(&mut self, operation: &Operation, index: usize, number: i64, happened: &[Write]) {
        let branches: &[Option<bool>] = match (&operation.outcome, &operation.action) {
            (Outcome::Done(_), _) => &[None],
            (_, Action::Txn(_)) => &[Some(true), Some(false)],
            _ => &[None],
        };
        let done = branches.iter().any(|branch| {
            let writes = match branch {
                None => effect(self, operation, number - 1),
                branch => model::writes(self, &operation.action, number - 1, *branch),
            };
            sorted(writes) == happened
        });
        if !done && self.missing.first().is_none_or(|(first, _)| *first >= number) {
            let explanation = format!(
                "Operation {index} made revision {number}, but the changes there are {}.",
                describe(happened)
            );
            self.report("wrong-effect", vec![index], explanation);
        }
    }

    /// Finds the changes of a revision that is known only from reads. If an operation without a response explains the
    /// pairs, its changes are used. Otherwise the pairs are the only known changes, and the revision counts as missing.
    pub(super) fn writes_from_reads(
        &mut self,
        history: &History,
        reports: &Reports<'_>,
        read_pairs: &[&Pair],
        number: i64,
    ) -> Vec<Write> {
        let seen: Vec<_> = read_pairs
            .iter()
            .map(|pair| Write { key: pair.key.clone(), put: Some((pair.value.clone(), pair.lease)) })
            .collect();
        let candidates = reports.values.get(read_pairs[0].value.as_str()).into_iter().flatten();
        for index in candidates {
            let operation = &history.operations[*index];
            if !matches!(operation.outcome, Outcome::Unknown(_)) {
                continue;
            }
            for branch in [true, false] {
                let writes = model::writes(self, &operation.action, number - 1, Some(branch));
                let whole = matches!(operation.action, Action::Put(_)) || self.missing.is_empty();
                if whole && seen.iter().all(|write| writes.contains(write)) {
                    return writes;
                }
            }
        }
        self.missing.push((number, number));
        seen
    }

    pub(super) fn find_writers(&mut self, history: &History, reports: &Reports<'_>) {
        for (number, one, other) in &reports.disagreed {
            let explanation = format!(
                "Observers received different events for revision {number}: {}; and {}.",
                describe(other),
                describe(one)
            );
            self.report("observers-disagree", Vec::new(), explanation);
        }
        let numbers: Vec<i64> = self.revisions.keys().copied().collect();
        for number in numbers {
            self.find_by_value(history, reports, number);
        }
        self.find_deleters(history);
        self.find_skipped(history);
    }

    fn find_by_value(&mut self, history: &History, reports: &Reports<'_>, number: i64) {
        let revision = &self.revisions[&number];
        let Some(pair) = revision.changes.iter().find_map(|change| change.pair.as_ref()) else { return };
        if revision.writer != Writer::Unknown {
            return;
        }
        let value = pair.value.clone();
        let Some(index) = reports.values.get(value.as_str()).and_then(|all| {
            let unplaced = all.iter().find(|index| !self.made.contains_key(index));
            unplaced.or(all.first()).copied()
        }) else {
            let explanation =
                format!("Revision {number} put {}={value}, but no client requested that.", pair.key);
            return self.report("phantom-write", Vec::new(), explanation);
        };
        let happened = sorted(writes(revision));
        let operation = &history.operations[index];
        if let Some(first) = self.made.get(&index) {
            let explanation =
                format!("Operation {index} took effect at revision {first}, and again at {number}.");
            return self.report("applied-twice", vec![index], explanation);
        }
        self.assign(number, Writer::Operation(index));
        match &operation.outcome {
            Outcome::Refused(reason) => {
                let explanation =
                    format!("Operation {index} was refused ({reason}), but made revision {number}.");
                self.report("refused-happened", vec![index], explanation);
            }
            Outcome::Done(answer) if !changed(&operation.action, &answer.body) => {
                let explanation = format!(
                    "The response to operation {index} says that nothing changed, but it made revision {number}."
                );
                self.report("wrong-branch", vec![index], explanation);
            }
            _ => self.check_effect(operation, index, number, &happened),
        }
    }

    fn find_deleters(&mut self, history: &History) {
        let mut deleters: Vec<usize> = (0..history.operations.len())
            .filter(|index| !self.made.contains_key(index) && may_delete(&history.operations[*index]))
            .collect();
        deleters.sort_by_key(|index| {
            let operation = &history.operations[*index];
            (matches!(operation.outcome, Outcome::Unknown(_)), operation.invoked)
        });
        let unexplained_deletions: Vec<i64> =
            self.unexplained_deletions().map(|revision| revision.number).collect();
        let mut matching = Matching::default();
        for (row, number) in unexplained_deletions.iter().enumerate() {
            let revision = &self.revisions[number];
            let fits = |index: &usize| self.could_have_made(revision, &history.operations[*index]);
            matching.candidates.push(deleters.iter().copied().filter(fits).collect());
            matching.place(row, &mut vec![false; row + 1]);
        }
        for (index, row) in matching.rows {
            self.assign(unexplained_deletions[row], Writer::Operation(index));
        }
        let left: Vec<(i64, Option<i64>)> =
            self.unexplained_deletions().map(|revision| (revision.number, revision.lease)).collect();
        for (number, lease) in left {
            match lease {
                Some(lease) => self.assign(number, Writer::Expiry(lease)),
                None => {
                    let happened = describe(&writes(&self.revisions[&number]));
                    let explanation = format!(
                        "At revision {number}, {happened}. No client requested that, and no lease expired."
                    );
                    self.report("phantom-delete", Vec::new(), explanation);
                }
            }
        }
    }

    fn unexplained_deletions(&self) -> impl Iterator<Item = &Revision> {
        self.revisions.values().filter(|revision| {
            revision.writer == Writer::Unknown && revision.changes.iter().all(|change| change.pair.is_none())
        })
    }

    /// Whether the operation could have made the revision: it would have deleted exactly the same keys.
    fn could_have_made(&self, revision: &Revision, operation: &Operation) -> bool {
        if operation.invoked > revision.known {
            return false;
        }
        let key = &revision.changes[0].key;
        let touches =
            |request: &Request| matches!(request, Request::Delete(delete) if covers(&delete.keys, key));
        let might = match &operation.action {
            Action::LeaseRevoke { id } => return revision.lease == Some(*id),
            Action::Delete(delete) => covers(&delete.keys, key),
            Action::Txn(txn) => txn.then.iter().chain(&txn.otherwise).any(touches),
            _ => false,
        };
        if !might {
            return false;
        }
        let own = model::writes(self, &operation.action, revision.number - 1, None);
        sorted(own) == sorted(writes(revision))
    }

    fn assign(&mut self, number: i64, writer: Writer) {
        if let Writer::Operation(index) = writer {
            self.made.insert(index, number);
        }
        if let Some(revision) = self.revisions.get_mut(&number) {
            revision.writer = writer;
        }
    }

    /// Reports skipped revision numbers. Every revision has a change, so none may be missing inside a range that
    /// observers received completely. Elsewhere, each missing revision needs an operation without a response or a lease
    /// that may have expired.
    fn find_skipped(&mut self, history: &History) {
        let gaps: Vec<(i64, i64)> =
            self.missing.iter().filter(|(from, _)| !self.revisions.contains_key(from)).copied().collect();
        let received =
            |from: &i64, to: &i64| self.observed.iter().any(|(first, last)| first <= from && to <= last);
        let (skipped, open): (Vec<_>, Vec<_>) = gaps.into_iter().partition(|(from, to)| received(from, to));
        for (from, to) in skipped {
            let explanation = format!(
                "Revisions {from} to {to} have no changes, but observers received everything in this range."
            );
            self.report("revision-skipped", Vec::new(), explanation);
        }
        let may_fill = |(index, operation): (usize, &Operation)| match (&operation.action, &operation.outcome)
        {
            (_, Outcome::Refused(_)) => false,
            (Action::LeaseGrant { .. }, _) => true,
            (Action::Put(_) | Action::Delete(_) | Action::Txn(_), Outcome::Unknown(_)) => {
                !self.made.contains_key(&index)
            }
            _ => false,
        };
        let fillers = history.operations.iter().enumerate().filter(|one| may_fill(*one)).count() as i64;
        let many = open.iter().fold(0i64, |many, (from, to)| many.saturating_add(to - from + 1));
        if many > fillers {
            let explanation = format!(
                "{many} revisions have no known change, the first is {}, but only {fillers} operations may have \
                 made any.",
                open[0].0
            );
            self.report("revision-skipped", Vec::new(), explanation);
        }
    }

    fn report(&mut self, name: &str, operations: Vec<usize>, explanation: String) {
        self.anomalies.push(Anomaly::new("timeline", name, operations, explanation));
    }
}

/// A bipartite matching (Kuhn's augmenting paths): each row gets at most one of its candidate columns, and each column
/// at most one row.
#[derive(Default)]
struct Matching {
    candidates: Vec<Vec<usize>>,
    rows: HashMap<usize, usize>,
}

impl Matching {
    fn place(&mut self, row: usize, visited: &mut Vec<bool>) -> bool {
        visited[row] = true;
        for at in 0..self.candidates[row].len() {
            let column = self.candidates[row][at];
            let free = match self.rows.get(&column) {
                None => true,
                Some(other) if visited[*other] => false,
                Some(other) => self.place(*other, visited),
            };
            if free {
                self.rows.insert(column, row);
                return true;
            }
        }
        false
    }
}

fn may_delete(operation: &Operation) -> bool {
    match &operation.action {
        Action::LeaseRevoke { .. } => !matches!(operation.outcome, Outcome::Refused(_)),
        Action::Delete(_) | Action::Txn(_) => matches!(operation.outcome, Outcome::Unknown(_)),
        _ => false,
    }
}

fn puts(action: &Action) -> impl Iterator<Item = &Put> {
    let (one, txn) = match action {
        Action::Put(put) => (Some(put), None),
        Action::Txn(txn) => (None, Some(txn)),
        _ => (None, None),
    };
    let requests = txn.into_iter().flat_map(|txn| txn.then.iter().chain(&txn.otherwise));
    one.into_iter().chain(requests.filter_map(|request| match request {
        Request::Put(put) => Some(put),
        _ => None,
    }))
}

fn writes(revision: &Revision) -> Vec<Write> {
    let put = |change: &Change| change.pair.as_ref().map(|pair| (pair.value.clone(), pair.lease));
    revision.changes.iter().map(|change| Write { key: change.key.clone(), put: put(change) }).collect()
}

fn sorted(mut writes: Vec<Write>) -> Vec<Write> {
    writes.sort_by(|one, other| one.key.cmp(&other.key));
    writes
}

fn describe(writes: &[Write]) -> String {
    let changes: Vec<_> = writes
        .iter()
        .map(|write| match &write.put {
            Some((value, _)) => format!("{}={value}", write.key),
            None => format!("{} was deleted", write.key),
        })
        .collect();
    changes.join(", ")
}
