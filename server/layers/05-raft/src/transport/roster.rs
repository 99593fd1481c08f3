//! Decides which peers this member has, and their URLs. The other parts only report facts, so their order does not matter.
//!
//! A new member replays old memberships, which may lack the current leader or have its old URL. If the leader cannot
//! connect to the new member, that link is the only way to the rest of the log. So the peers that a member learned before
//! its first start stay until it has caught up.

use std::collections::BTreeMap;

use numbering::LogIndex;

/// The peer URLs of some members, by id.
pub(crate) type Urls = BTreeMap<u64, Vec<String>>;

/// A fact about the members.
#[derive(Debug, Clone)]
pub(crate) enum Fact {
    /// The cluster had these members when this one joined it.
    Joined(Urls),
    /// The state has all entries from before this member's first start.
    CaughtUp,
    /// The log has a membership at this index.
    Appended(LogIndex, Urls),
    /// The log has dropped the entries after this index.
    Truncated(LogIndex),
    /// The state has these members after the entry at this index.
    Applied(LogIndex, Urls),
}

/// The facts that still matter.
#[derive(Debug, Default)]
pub(super) struct Roster {
    joined: Urls,
    applied_index: LogIndex,
    applied: Urls,
    /// The memberships after `applied_index`, by index.
    appended: BTreeMap<LogIndex, Urls>,
}

impl Roster {
    pub fn learn(&mut self, fact: Fact) {
        match fact {
            Fact::Joined(members) => self.joined = members,
            Fact::CaughtUp => self.joined.clear(),
            Fact::Appended(index, members) => drop(self.appended.insert(index, members)),
            Fact::Truncated(last) => self.appended.retain(|index, _| *index <= last),
            Fact::Applied(index, _) if index < self.applied_index => {}
            Fact::Applied(index, members) => {
                let is_removed = |id: &u64| self.applied.contains_key(id) && !members.contains_key(id);
                self.joined.retain(|id, _| !is_removed(id));
                self.applied_index = index;
                self.applied = members;
            }
        }
        self.appended.retain(|index, _| *index > self.applied_index);
    }

    /// The members that need a link. Raft uses a membership once it is appended, but a removal may still be dropped.
    pub fn members(&self) -> Urls {
        let mut members = self.applied.clone();
        members.extend(self.appended.values().flat_map(Urls::clone));
        for (id, first_urls) in &self.joined {
            let urls = members.entry(*id).or_default();
            let missing: Vec<String> = first_urls.iter().filter(|url| !urls.contains(url)).cloned().collect();
            urls.extend(missing);
        }
        members.retain(|_, urls| !urls.is_empty());
        members
    }
}

#[cfg(test)]
mod tests {
    use super::Fact::{Appended, Applied, CaughtUp, Joined, Truncated};
    use super::*;

    /// Each word is a member: one digit for its id, and one letter for each URL.
    fn urls(words: &str) -> Urls {
        let member = |word: &str| (word[..1].parse().unwrap(), word[1..].chars().map(String::from).collect());
        words.split_whitespace().map(member).collect()
    }

    fn check(steps: impl IntoIterator<Item = (Fact, &'static str)>) {
        let mut roster = Roster::default();
        for (fact, expected) in steps {
            roster.learn(fact.clone());
            assert_eq!(roster.members(), urls(expected), "after {fact:?}");
        }
    }

    /// Regression: the founders' membership dropped the link to a leader that had joined later.
    #[test]
    fn a_new_member_keeps_its_first_peers_until_it_has_caught_up() {
        check([
            (Joined(urls("2x 3c 4d")), "2x 3c 4d"),
            (Applied(LogIndex::new(1), urls("1a 2b 3c")), "1a 2bx 3c 4d"),
            (Applied(LogIndex::new(5), urls("2x 4d")), "2x 4d"),
            (Applied(LogIndex::new(6), urls("2x 4y")), "2x 4yd"),
            (CaughtUp, "2x 4y"),
        ]);
    }

    #[test]
    fn an_appended_membership_adds_at_once_and_removes_when_it_is_applied() {
        check([
            (Applied(LogIndex::new(1), urls("1a 2b")), "1a 2b"),
            (Appended(LogIndex::new(2), urls("1x 3c")), "1x 2b 3c"),
            (Truncated(LogIndex::new(1)), "1a 2b"),
            (Appended(LogIndex::new(2), urls("1x 3c")), "1x 2b 3c"),
            (Appended(LogIndex::new(3), urls("1y 3c")), "1y 2b 3c"),
            (Applied(LogIndex::new(2), urls("1x 3c")), "1y 3c"),
            (Applied(LogIndex::new(1), urls("1a 2b")), "1y 3c"),
            (Appended(LogIndex::new(1), urls("1a 2b")), "1y 3c"),
        ]);
    }
}
