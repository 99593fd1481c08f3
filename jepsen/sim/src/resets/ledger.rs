//! The writes of each history, and the checks of its reads.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use histories::{HistoryId, Origin};

use crate::net::Id;

/// The number of a write. Each write has a key of its own.
pub(super) type Write = usize;

#[derive(Default)]
pub(super) struct Ledger {
    /// The history in which each write was sent.
    sent: Vec<HistoryId>,
    /// The acknowledged writes of each history.
    acknowledged: BTreeMap<HistoryId, BTreeSet<Write>>,
    /// The history from which each forced one comes.
    formers: BTreeMap<HistoryId, HistoryId>,
    origins: BTreeMap<HistoryId, Origin>,
    /// The histories that have acknowledged a write lately.
    progress: BTreeSet<HistoryId>,
    violation: Option<String>,
    pub answers: u64,
}

impl Ledger {
    /// A member has this history. All its members must have begun with the same data.
    pub fn begin(&mut self, member: Id, history: HistoryId, origin: Origin) {
        let first = *self.origins.entry(history).or_insert(origin);
        if first != origin {
            self.violation = Some(format!("m{member} has begun with {origin}, and its history with {first}"));
        }
    }

    pub fn fork(&mut self, former: HistoryId, forced: HistoryId) {
        self.formers.insert(forced, former);
    }

    pub fn send(&mut self, history: HistoryId) -> Write {
        self.sent.push(history);
        self.sent.len() - 1
    }

    pub fn acknowledge(&mut self, history: HistoryId, write: Write) {
        self.answers += 1;
        self.acknowledged.entry(history).or_default().insert(write);
        self.progress.insert(history);
    }

    /// The writes that a read must have if it begins now.
    pub fn acknowledged(&self, history: HistoryId) -> BTreeSet<Write> {
        self.acknowledged.get(&history).cloned().unwrap_or_default()
    }

    /// Checks a linearizable read, which has begun after the writes `before`.
    pub fn read(
        &mut self,
        member: Id,
        history: HistoryId,
        before: &BTreeSet<Write>,
        found: &BTreeSet<Write>,
    ) {
        self.answers += 1;
        let line = Vec::from_iter(std::iter::successors(Some(history), |it| self.formers.get(it).copied()));
        if let Some(lost) = before.difference(found).next() {
            self.violation = Some(format!("m{member} reads without the acknowledged write {lost}"));
        } else if let Some(foreign) = found.iter().find(|write| !line.contains(&self.sent[**write])) {
            self.violation = Some(format!("m{member} reads the write {foreign} of another history"));
        }
    }

    pub fn forget_progress(&mut self) {
        self.progress.clear();
    }

    pub fn has_progress(&self, history: HistoryId) -> bool {
        self.progress.contains(&history)
    }

    /// # Errors
    /// The last violation.
    pub fn check(&self) -> anyhow::Result<()> {
        match &self.violation {
            Some(violation) => bail!("{violation}"),
            None => Ok(()),
        }
    }
}
