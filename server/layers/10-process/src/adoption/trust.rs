//! Finds the members of a stopped cluster whose data must not be copied to the others.
//!
//! The hashes decide first: a member is distrusted if a majority agrees on other data. etcd's alarm CORRUPT comes second,
//! because a damaged leader raises it for its sound followers.
//!
//! Fewer members than a majority may be distrusted. Then each acknowledged entry is also in the log of a trusted member.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use snapshot::directory::Digest;

/// The facts about the data of one member. A report may lack any of these fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Evidence {
    pub digest: Option<Digest>,
    /// True: the database is damaged so that it has no digest.
    pub is_unreadable: bool,
    /// The members that an alarm CORRUPT in its data names.
    pub accused: BTreeSet<u64>,
}

impl Evidence {
    /// `None`: the data cannot be compared.
    pub(super) fn agrees_with(&self, other: &Self) -> Option<bool> {
        self.digest.as_ref()?.agrees_with(other.digest.as_ref()?)
    }
}

/// The reason why a member is distrusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Doubt {
    #[error("its database cannot be read")]
    Unreadable,
    #[error("its data differs from that of the majority")]
    Outvoted,
    #[error("etcd's alarm CORRUPT names it")]
    Accused,
}

/// The result of a comparison.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    pub distrusted: BTreeMap<u64, Doubt>,
    /// The members that are damaged or differ, if no majority decides. Then a person must decide.
    pub disputed: BTreeSet<u64>,
}

/// The size of a majority.
pub(super) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Compares the voters that have reported, by their ids. `voters` also counts the others.
pub(super) fn judge(reports: &[(u64, &Evidence)], voters: usize) -> Verdict {
    let differ = |one: &Evidence, other: &Evidence| one.agrees_with(other) == Some(false);
    let mut distrusted = BTreeMap::new();
    for &(id, own) in reports {
        let against: Vec<&Evidence> =
            reports.iter().map(|(_, other)| *other).filter(|other| differ(own, other)).collect();
        let has_majority =
            |one: &&Evidence| against.iter().filter(|other| !differ(one, other)).count() >= quorum(voters);
        if own.is_unreadable {
            distrusted.insert(id, Doubt::Unreadable);
        } else if against.iter().any(has_majority) {
            distrusted.insert(id, Doubt::Outvoted);
        }
    }
    if distrusted.len() >= quorum(voters) {
        return Verdict { disputed: distrusted.keys().copied().collect(), distrusted };
    }
    let is_accused =
        |id: &u64| !distrusted.contains_key(id) && reports.iter().any(|(_, by)| by.accused.contains(id));
    let accused: Vec<u64> = reports.iter().map(|(id, _)| *id).filter(is_accused).collect();
    if distrusted.len() + accused.len() < quorum(voters) {
        distrusted.extend(accused.into_iter().map(|id| (id, Doubt::Accused)));
    }
    let trusted = || reports.iter().filter(|(id, _)| !distrusted.contains_key(id));
    let disputed = trusted().filter(|(_, own)| trusted().any(|(_, other)| differ(own, other)));
    Verdict { disputed: disputed.map(|(id, _)| *id).collect(), distrusted }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Members with the same letter have the same data. `?` cannot be compared, and `!` cannot be read.
    pub fn evidence(data: char, accused: &[u64]) -> Evidence {
        let digest = serde_json::json!({
            "applied": 9, "revision": 5, "compacted": -1, "keys": { "5": { "live": u32::from(data), "history": 0 } },
        });
        let digest = data.is_alphabetic().then(|| serde_json::from_value(digest).expect("a digest"));
        Evidence { digest, is_unreadable: data == '!', accused: accused.iter().copied().collect() }
    }

    #[test]
    fn hashes_decide_before_alarms() {
        use Doubt::{Accused, Outvoted, Unreadable};
        let check = |data: &str, accused: &[u64], distrusted: &[(u64, Doubt)], disputed: &[u64]| {
            let all: Vec<Evidence> = data.chars().map(|data| evidence(data, accused)).collect();
            let verdict = judge(&(1..).zip(&all).collect::<Vec<_>>(), all.len());
            let found = (Vec::from_iter(verdict.distrusted), Vec::from_iter(verdict.disputed));
            assert_eq!(found, (distrusted.to_vec(), disputed.to_vec()), "{data}, alarms for {accused:?}");
        };
        check("aaa", &[], &[], &[]);
        check("aab", &[], &[(3, Outvoted)], &[]);
        check("aa!", &[], &[(3, Unreadable)], &[]);
        check("abaca", &[], &[(2, Outvoted), (4, Outvoted)], &[]);
        // A damaged leader has accused its followers.
        check("aab", &[1, 2], &[(3, Outvoted)], &[]);
        check("aab", &[1], &[(3, Outvoted)], &[]);
        check("???", &[3], &[(3, Accused)], &[]);
        check("ab", &[2], &[(2, Accused)], &[]);
        check("a", &[1], &[], &[]);
        check("ab", &[], &[], &[1, 2]);
        check("a?b", &[], &[], &[1, 3]);
        check("abc", &[3], &[(3, Accused)], &[1, 2]);
        // The two damaged members may have acknowledged writes alone.
        check("a!!", &[], &[(2, Unreadable), (3, Unreadable)], &[2, 3]);
    }
}
