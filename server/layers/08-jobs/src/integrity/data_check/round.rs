//! One round over all tables: decides from the members' pieces how it continues, and which members are wrong.

use bytes::Bytes;
use proto::data_check::{Piece, Round, Table};

use super::super::majority::{self, Ruling};
use super::pieces::{Outcome, compare};

/// The effect of a piece on its round.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Members that the piece needs did not answer. It must be repeated.
    Waits,
    /// The round has another piece.
    Continues,
    /// All tables are compared.
    Ends,
    /// A row differs. The round stays at this row.
    Differs(Difference),
}

/// A row that differs between members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Difference {
    pub key: Bytes,
    /// The members that answered, grouped by their rows.
    pub groups: Vec<Vec<u64>>,
    /// The error of a member that cannot read the row.
    pub damage: Option<String>,
    pub ruling: Ruling,
}

/// A new round.
pub(super) fn begin(members: &[u64]) -> Round {
    Round { compared: members.to_vec(), ..Round::default() }
}

/// Moves a round on by the pieces of the members that answered. The first one is the leader's. `members` has no
/// fenced ones. `voters` has all voters, and then the fenced ones among them.
pub(super) fn advance(
    round: &mut Round,
    pieces: &[(u64, Piece)],
    members: &[u64],
    (voters, fenced): (&[u64], &[u64]),
) -> Step {
    let answered = |id: &u64| pieces.iter().any(|(other, _)| other == id);
    // A lone member compares nothing, but its read checks the checksums.
    let Some((_, own)) = pieces.first().filter(|_| pieces.len() >= members.len().min(2)) else {
        return Step::Waits;
    };
    let until = match compare(pieces, &round.from, round.exact) {
        Outcome::Differs { key, groups, damage } => {
            let ruling = majority::rule(&groups, voters, fenced);
            let others = match &ruling {
                Ruling::Outvoted(wrong) => wrong.clone(),
                Ruling::Split | Ruling::Open => groups.concat(),
            };
            round.compared.retain(answered);
            round.suspects.retain(|id| members.contains(id) && !answered(id));
            round.suspects.extend(others);
            round.from = key.clone();
            return Step::Differs(Difference { key, groups, damage, ruling });
        }
        // Otherwise a member with wrong data would be forgotten during its restart.
        _ if round.suspects.iter().any(|id| members.contains(id) && !answered(id)) => return Step::Waits,
        Outcome::Unclear { from } => {
            round.compared.retain(answered);
            round.from = from;
            round.exact = true;
            return Step::Continues;
        }
        Outcome::Equal { until } => until,
    };
    round.compared.retain(answered);
    round.suspects.clear();
    round.cost += if round.exact { 0 } else { own.cost };
    round.exact = false;
    // If the leader has no further rows, the round continues: another member may have some.
    let only_new_rows =
        |until: &Bytes| own.until.is_some() && round.last.as_ref().is_some_and(|last| until > last);
    match (until.filter(|until| !only_new_rows(until)), Table::try_from(round.table + 1)) {
        (Some(until), _) => round.from = until,
        (None, Ok(next)) => {
            round.table = next.into();
            round.from = Bytes::new();
            round.last = None;
        }
        (None, Err(_)) => return Step::Ends,
    }
    Step::Continues
}

#[cfg(test)]
mod tests {
    use super::super::pieces::tests::pieces;
    use super::*;

    const THREE: &[u64] = &[1, 2, 3];

    fn exact() -> Round {
        Round { exact: true, ..begin(THREE) }
    }

    #[test]
    fn a_round_continues_without_an_absent_member_and_remembers_it() {
        let mut round = begin(THREE);
        assert_eq!(advance(&mut round, &pieces(&["a1"]), THREE, (THREE, &[])), Step::Waits);
        assert_eq!(advance(&mut round, &pieces(&["a1", "a1"]), THREE, (THREE, &[])), Step::Continues);
        let steps = [(); 3].map(|()| advance(&mut round, &pieces(&["", "", ""]), THREE, (THREE, &[])));
        assert_eq!(steps, [Step::Continues, Step::Continues, Step::Ends]);
        assert_eq!(round.compared, [1, 2]);
    }

    #[test]
    fn a_round_stays_at_a_difference_until_the_member_agrees_or_is_fenced() {
        let mut round = exact();
        advance(&mut round, &pieces(&["a1 b1", "a1 b1", "a1 b2"]), THREE, (THREE, &[]));
        assert_eq!((&round.from[..], &round.suspects[..]), (&b"b"[..], &[3][..]));
        let two = pieces(&["b1", "b1"]);
        assert_eq!(advance(&mut round, &two, THREE, (THREE, &[])), Step::Waits);
        assert_eq!(advance(&mut round.clone(), &two, &[1, 2], (THREE, &[3])), Step::Continues);
        assert_eq!(advance(&mut round, &pieces(&["b1", "b1", "b1"]), THREE, (THREE, &[])), Step::Continues);
        assert!(round.suspects.is_empty());
    }

    #[test]
    fn rows_behind_the_last_key_wait_for_the_next_round() {
        for (texts, table) in [(["b1 c", "b1 c"], Table::Index), (["b1", "b1 c"], Table::Records)] {
            let mut round = Round { last: Some("b".into()), ..begin(THREE) };
            advance(&mut round, &pieces(&texts), THREE, (THREE, &[]));
            assert_eq!(round.table(), table, "{texts:?}");
        }
    }
}
