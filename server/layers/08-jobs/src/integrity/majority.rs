//! The rule of all comparisons: a majority of the voters is right.

use std::collections::BTreeMap;

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Ruling {
    /// A majority agrees. These members, perhaps none, have other data.
    Outvoted(Vec<u64>),
    /// No majority agrees, and no further voter can answer.
    Split,
    /// Voters that have not answered may decide.
    Open,
}

/// Groups members by a value.
pub(super) fn group<T: Ord>(values: impl IntoIterator<Item = (u64, T)>) -> Vec<Vec<u64>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (id, value) in values {
        groups.entry(value).or_default().push(id);
    }
    groups.into_values().collect()
}

/// Decides between groups of members with the same data. The `fenced` voters will not answer.
pub(super) fn rule(groups: &[Vec<u64>], voters: &[u64], fenced: &[u64]) -> Ruling {
    let is_majority =
        |group: &&Vec<u64>| group.iter().filter(|id| voters.contains(id)).count() > voters.len() / 2;
    let has_answered = |id: &u64| fenced.contains(id) || groups.iter().flatten().any(|other| other == id);
    match groups.iter().find(is_majority) {
        Some(right) => {
            Ruling::Outvoted(groups.iter().filter(|group| *group != right).flatten().copied().collect())
        }
        None if groups.len() > 1 && voters.iter().all(has_answered) => Ruling::Split,
        None => Ruling::Open,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members 1, 2 … with their data. `-`: it does not answer. `!`: it is fenced.
    fn ruling(data: &str, voters: u64) -> Ruling {
        let members = || (1..).zip(data.chars());
        let fenced: Vec<u64> = members().filter(|(_, data)| *data == '!').map(|(id, _)| id).collect();
        rule(&group(members().filter(|(_, data)| data.is_alphabetic())), &Vec::from_iter(1..=voters), &fenced)
    }

    #[test]
    fn the_majority_of_the_voters_is_right() {
        assert_eq!(ruling("aab", 3), Ruling::Outvoted(vec![3]));
        assert_eq!(ruling("baa", 3), Ruling::Outvoted(vec![1]));
        assert_eq!(ruling("aa-", 3), Ruling::Outvoted(vec![]));
        assert_eq!(ruling("abb", 1), Ruling::Outvoted(vec![2, 3]), "learners have no vote");
    }

    #[test]
    fn voters_are_split_only_if_none_is_left_to_decide() {
        for (data, voters) in [("abc", 3), ("ab", 2), ("ab!", 3)] {
            assert_eq!(ruling(data, voters), Ruling::Split, "{data}");
        }
        for (data, voters) in [("ab-", 3), ("aab--", 5), ("a!", 2)] {
            assert_eq!(ruling(data, voters), Ruling::Open, "{data}");
        }
    }
}
