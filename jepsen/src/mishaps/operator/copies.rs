//! Decides whether a script has given up acknowledged writes. If it has not, each violation of safety is the store's fault.

use std::collections::BTreeSet;

/// The harm that a script has done to the copies of the data.
#[derive(Debug, Clone)]
pub struct Copies {
    /// The hosts that have lost their data, and have no complete copy again.
    emptied: BTreeSet<usize>,
    /// The smallest quorum that the cluster may have had. A write may have no more copies than this.
    quorum_min: usize,
    has_given_up_writes: bool,
}

impl Copies {
    /// The state of a healthy cluster.
    pub fn new(voters: usize) -> Copies {
        Copies { emptied: BTreeSet::new(), quorum_min: voters / 2 + 1, has_given_up_writes: false }
    }

    /// A host has lost its data.
    pub fn empty(&mut self, at: usize) {
        self.emptied.insert(at);
        self.has_given_up_writes |= self.emptied.len() >= self.quorum_min;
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
}
