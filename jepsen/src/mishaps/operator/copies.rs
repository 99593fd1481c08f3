//! Decides whether a script has given up acknowledged writes. If it has not, each violation of safety is the store's fault.

use std::collections::BTreeSet;

use crate::history::Nanos;

/// The harm that a script has done to the copies of the data.
#[derive(Debug, Clone)]
pub struct Copies {
    /// The hosts that have lost their data, and have no complete copy again.
    emptied: BTreeSet<usize>,
    /// The smallest quorum that the cluster may have had. A write may have no more copies than this.
    quorum_min: usize,
    has_given_up_writes: bool,
    /// The time from which a new history is the only one, and has kept a copy of each write.
    whole_since: Option<Nanos>,
}

impl Copies {
    /// The state of a healthy cluster.
    pub fn new(voters: usize) -> Copies {
        Copies {
            emptied: BTreeSet::new(),
            quorum_min: voters / 2 + 1,
            has_given_up_writes: false,
            whole_since: None,
        }
    }

    /// A host has lost its data.
    pub fn empty(&mut self, at: usize) {
        self.emptied.insert(at);
        if self.emptied.len() >= self.quorum_min {
            self.fork();
        }
    }

    /// A new member on this host has caught up.
    pub fn refill(&mut self, at: usize) {
        self.emptied.remove(&at);
    }

    /// The cluster may now have as few voters as this.
    pub fn shrink_to(&mut self, voters: usize) {
        self.quorum_min = self.quorum_min.min(voters / 2 + 1);
    }

    /// A step has begun a second history.
    pub fn fork(&mut self) {
        self.has_given_up_writes = true;
        self.whole_since = None;
    }

    /// All members of the old history have ended for good, and this number of voters begins a new one.
    pub fn begin_anew(&mut self, voters: usize, now: Nanos) {
        *self = Copies { has_given_up_writes: true, whole_since: Some(now), ..Copies::new(voters) };
    }

    /// The beginning of the last history, if it has replaced another one, and the steps have given up none of its writes.
    pub fn whole_since(&self) -> Option<Nanos> {
        self.whole_since
    }

    pub fn is_emptied(&self, at: usize) -> bool {
        self.emptied.contains(&at)
    }

    /// Returns true if the steps have forced a second history, or may have destroyed every copy of a write.
    pub fn has_given_up_writes(&self) -> bool {
        self.has_given_up_writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quorum_that_is_empty_at_one_time_gives_up_writes() {
        let mut copies = Copies::new(3);
        copies.empty(1);
        copies.refill(1);
        copies.empty(2);
        copies.empty(2);
        assert!(!copies.has_given_up_writes());
        copies.empty(0);
        copies.refill(0);
        assert!(copies.has_given_up_writes());

        let mut copies = Copies::new(3);
        copies.shrink_to(1);
        copies.shrink_to(3);
        copies.empty(0);
        assert!(copies.has_given_up_writes());
    }

    #[test]
    fn a_new_history_is_whole_until_it_loses_a_quorum() {
        let mut copies = Copies::new(3);
        copies.empty(0);
        copies.begin_anew(3, 7);
        copies.empty(1);
        assert_eq!(copies.whole_since(), Some(7));
        copies.empty(2);
        assert_eq!(copies.whole_since(), None);
    }
}
