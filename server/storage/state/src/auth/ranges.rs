//! The keys that a user may read or write.

use bytes::Bytes;
use proto::authpb::Permission;

use crate::KeyRange;

/// A set of keys, as ranges in ascending order. Ranges that overlap or touch are merged into one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Ranges(Vec<Range>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Range {
    start: Bytes,
    /// `None`: no upper bound.
    end: Option<Bytes>,
}

impl Range {
    fn of(permission: &Permission) -> Self {
        match KeyRange::parse(permission.key.clone(), permission.range_end.clone()) {
            KeyRange::Single(key) => Self { end: Some([&key, &[0][..]].concat().into()), start: key },
            KeyRange::Span { start, end } => Self { start, end: Some(end) },
            KeyRange::From(start) => Self { start, end: None },
        }
    }

    fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| end <= &self.start)
    }

    /// Whether `start` is in this range or directly after it. Then a range that begins at `start` can be merged.
    fn reaches(&self, start: &Bytes) -> bool {
        self.end.as_ref().is_none_or(|end| start <= end)
    }
}

impl Ranges {
    /// Merges the ranges of permissions. Before 3.5.8, etcd stored permissions without a key, which give no right.
    pub(super) fn merge<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let mut ranges: Vec<_> = permissions
            .filter(|one| !one.key.is_empty())
            .map(Range::of)
            .filter(|range| !range.is_empty())
            .collect();
        ranges.sort_unstable();
        let mut merged: Vec<Range> = Vec::with_capacity(ranges.len());
        for range in ranges {
            match merged.last_mut().filter(|last| last.reaches(&range.start)) {
                Some(last) if last.end.is_some() && (range.end.is_none() || range.end > last.end) => {
                    last.end = range.end;
                }
                Some(_) => {}
                None => merged.push(range),
            }
        }
        Self(merged)
    }

    /// Whether all keys of a range are in the set. As in etcd, an empty range must begin inside the set.
    pub(super) fn contain(&self, asked: &KeyRange) -> bool {
        let after = self.0.partition_point(|range| range.start <= *asked.start());
        let Some(range) = after.checked_sub(1).map(|at| &self.0[at]) else { return false };
        let Some(limit) = &range.end else { return true };
        match asked {
            KeyRange::Single(key) => key < limit,
            KeyRange::Span { start, end } => start < limit && end <= limit,
            KeyRange::From(_) => false,
        }
    }

    /// The first keys from `from` on that are not in the set. `None`: the set contains all keys from there on.
    pub(super) fn gap_from(&self, from: Bytes) -> Option<KeyRange> {
        let after = self.0.partition_point(|range| range.start <= from);
        let start = match self.0[..after].last() {
            Some(before) => before.end.clone()?.max(from),
            None => from,
        };
        Some(match self.0.get(after) {
            Some(next) => KeyRange::Span { start, end: next.start.clone() },
            None => KeyRange::From(start),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range(key: &str, end: &str) -> KeyRange {
        KeyRange::parse(Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(end.as_bytes()))
    }

    fn ranges(of: &[(&str, &str)]) -> Ranges {
        let permissions: Vec<_> = of
            .iter()
            .map(|(key, end)| Permission {
                key: Bytes::copy_from_slice(key.as_bytes()),
                range_end: Bytes::copy_from_slice(end.as_bytes()),
                ..Default::default()
            })
            .collect();
        Ranges::merge(permissions.iter())
    }

    #[test]
    fn ranges_that_touch_are_merged() {
        assert!(ranges(&[("b", "c"), ("a", "b")]).contain(&range("a", "c")));
        assert!(ranges(&[("a", "b"), ("b", ""), ("b\0", "c")]).contain(&range("a", "c")));
        assert!(!ranges(&[("a", "b"), ("ba", "c")]).contain(&range("a", "c")));
        assert!(ranges(&[("a", "z"), ("b", "c")]).contain(&range("a", "y")));
    }

    #[test]
    fn only_an_open_range_contains_an_open_range() {
        assert!(ranges(&[("a", "\0")]).contain(&range("b", "\0")));
        assert!(ranges(&[("a", "c"), ("b", "\0")]).contain(&range("a", "\0")));
        assert!(!ranges(&[("a", "\u{ff}")]).contain(&range("b", "\0")));
        assert!(!ranges(&[("b", "\0")]).contain(&range("a", "\0")));
    }

    #[test]
    fn a_gap_lies_between_two_ranges() {
        let set = ranges(&[("b", "d"), ("f", ""), ("h", "\0")]);
        let gaps = ["a", "b", "e", "f", "h"].map(|from| set.gap_from(from.into()));
        let expected = [range("a", "b"), range("d", "f"), range("e", "f"), range("f\0", "h")].map(Some);
        assert_eq!(gaps[..4], expected);
        assert_eq!(gaps[4], None);
        assert_eq!(ranges(&[("b", "d")]).gap_from("c".into()), Some(range("d", "\0")));
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0..3_u8, 0..4)
    }

    proptest! {
        /// A naive check: every key with up to four bytes of the asked range is in one of the permissions.
        #[test]
        fn a_range_is_allowed_if_all_its_keys_are(
            given in prop::collection::vec((key(), key()), 0..6),
            (start, end) in (key(), key()),
        ) {
            let permissions: Vec<_> = given
                .iter()
                .map(|(key, end)| Permission {
                    key: key.clone().into(), range_end: end.clone().into(), ..Default::default()
                })
                .collect();
            let asked = KeyRange::parse(start.into(), end.into());
            let allowed = Ranges::merge(permissions.iter()).contain(&asked);
            let mut keys = vec![vec![]];
            for len in 0..5 {
                let longer: Vec<_> = keys
                    .iter()
                    .filter(|key| key.len() == len)
                    .flat_map(|key| (0..4).map(|byte| [&key[..], &[byte]].concat()))
                    .collect();
                keys.extend(longer);
            }
            let holds = |key: &[u8]| {
                permissions.iter().any(|one| {
                    !one.key.is_empty() && KeyRange::parse(one.key.clone(), one.range_end.clone()).contains(key)
                })
            };
            let mut inside = keys.iter().filter(|key| asked.contains(key)).peekable();
            if inside.peek().is_some() {
                prop_assert_eq!(allowed, inside.all(|key| holds(key)));
            }
        }
    }
}
