//! Compares the pieces that members read from the same key, after the same log entry.
//!
//! The pieces have different lengths, because a slow member reads less. Only the rows before the end of the shortest one
//! are compared.

use bytes::Bytes;
use proto::data_check::{Part, Piece};

use super::super::majority::group;

/// The result of a comparison.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The rows before this key are equal. `None`: all rows up to the end of the table.
    Equal { until: Option<Bytes> },
    /// The rows before this key are equal. The next ones need an exact piece.
    Unclear { from: Bytes },
    /// The row with this key differs.
    Differs {
        key: Bytes,
        /// The members, grouped by their rows.
        groups: Vec<Vec<u64>>,
        /// The error of a member that cannot read the row. Each such member is a group of its own.
        damage: Option<String>,
    },
}

/// Compares pieces that begin at `from`.
pub(super) fn compare(pieces: &[(u64, Piece)], from: &Bytes, exact: bool) -> Outcome {
    let until = pieces.iter().filter_map(|(_, piece)| piece.until.clone()).min();
    let mut equal_until = from.clone();
    for at in 0.. {
        let part = |piece| part_before(piece, at, until.as_ref());
        let Some(first) = pieces.iter().filter_map(|(_, piece)| part(piece)).min_by_key(|part| &part.key)
        else {
            break;
        };
        if pieces.iter().all(|(_, piece)| part(piece) == Some(first)) {
            equal_until = [&first.key[..], &[0]].concat().into();
        } else if exact {
            let hash = |piece| part(piece).filter(|part| part.key == first.key).map(|part| part.hash);
            let groups = group(pieces.iter().map(|(id, piece)| (*id, hash(piece))));
            return Outcome::Differs { key: first.key.clone(), groups, damage: None };
        } else {
            return Outcome::Unclear { from: equal_until };
        }
    }
    if until.as_ref() != Some(from) {
        return Outcome::Equal { until };
    }
    // A member has got nowhere. In an exact piece, only damage causes this.
    let damage = |piece: &Piece| piece.damage.clone().filter(|_| exact && piece.until == until);
    match pieces.iter().find_map(|(_, piece)| damage(piece)) {
        None => Outcome::Unclear { from: equal_until },
        first => {
            let groups = group(pieces.iter().map(|(id, piece)| (*id, damage(piece).map(|_| *id))));
            Outcome::Differs { key: equal_until, groups, damage: first }
        }
    }
}

fn part_before<'a>(piece: &'a Piece, at: usize, until: Option<&Bytes>) -> Option<&'a Part> {
    piece.parts.get(at).filter(|part| until.is_none_or(|until| part.key < until))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The pieces of members 1, 2 …. `"a1 b2 c"` has two parts with their hashes, and ends before `c`. A final `!` means
    /// damage.
    pub fn pieces(texts: &[&'static str]) -> Vec<(u64, Piece)> {
        let piece = |text: &'static str| {
            let mut piece = Piece::default();
            for word in text.split_whitespace() {
                match word.split_at(1) {
                    ("!", _) => piece.damage = Some("checksum".to_owned()),
                    (until, "") => piece.until = Some(until.into()),
                    (key, hash) => {
                        piece.parts.push(Part { key: key.into(), hash: hash.parse().expect("a number") })
                    }
                }
            }
            piece
        };
        (1..).zip(texts.iter().copied().map(piece)).collect()
    }

    fn outcome(texts: &[&'static str], exact: bool) -> Outcome {
        compare(&pieces(texts), &"a".into(), exact)
    }

    fn differs(key: &'static str, groups: &[&[u64]], damaged: bool) -> Outcome {
        let groups = groups.iter().map(|group| group.to_vec()).collect();
        Outcome::Differs { key: key.into(), groups, damage: damaged.then(|| "checksum".to_owned()) }
    }

    #[test]
    fn the_shortest_piece_decides_how_much_is_compared() {
        for exact in [false, true] {
            assert_eq!(outcome(&["a1 b2", "a1 b2"], exact), Outcome::Equal { until: None });
            assert_eq!(outcome(&["", ""], exact), Outcome::Equal { until: None });
            assert_eq!(
                outcome(&["a1 b2", "a1 b", "a1 b3 c"], exact),
                Outcome::Equal { until: Some("b".into()) }
            );
        }
    }

    #[test]
    fn coarse_pieces_never_show_a_difference() {
        assert_eq!(outcome(&["a1 b2", "a1 b3"], false), Outcome::Unclear { from: "a\0".into() });
        assert_eq!(outcome(&["a1 b2", "a1"], false), Outcome::Unclear { from: "a\0".into() });
        assert_eq!(outcome(&["a1", "a"], false), Outcome::Unclear { from: "a".into() });
        assert_eq!(outcome(&["a1", "a !"], false), Outcome::Unclear { from: "a".into() });
    }

    #[test]
    fn exact_pieces_name_the_row() {
        assert_eq!(outcome(&["a1 b2", "a1 b3", "a1 b2"], true), differs("b", &[&[1, 3], &[2]], false));
        assert_eq!(outcome(&["a1 c3", "a1 b2 c3", "a1 b2 c3"], true), differs("b", &[&[1], &[2, 3]], false));
        assert_eq!(outcome(&["a1", "a1", "a1 z1"], true), differs("z", &[&[1, 2], &[3]], false));
    }

    #[test]
    fn damaged_members_do_not_agree_with_each_other() {
        assert_eq!(outcome(&["a1 b !", "a1 b2"], true), Outcome::Equal { until: Some("b".into()) });
        assert_eq!(outcome(&["a1", "a !", "a1 b !"], true), differs("a", &[&[1, 3], &[2]], true));
        assert_eq!(outcome(&["a1", "a !", "a !"], true), differs("a", &[&[1], &[2], &[3]], true));
    }
}
