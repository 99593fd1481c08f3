//! Sorts records by their values, without keeping the values in memory.
//!
//! Each value is compared with one of them, the pivot. The place of the first difference and the next bytes decide about most
//! records. The others are sorted in the same way, with a pivot among them.

use std::cmp::{Ordering, Reverse};
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;

use super::bounds::shared;
use super::rows::Hit;
use super::view::decode_row;
use crate::cancel::is_wanted;
use crate::{Fault, Revision};

/// The bytes of a value that are kept, from its first difference on.
const KEPT_BYTES: usize = 14;
/// The bytes of rows that are read at once, unless one row has more.
const READ_BYTES: usize = 256 << 10;

/// Reads the rows at these revisions.
pub(super) type Fetch<'a> = &'a mut dyn FnMut(&[Revision]) -> Result<Vec<Bytes>, Fault>;

/// The place of a value relative to the pivot. A lower rank means a lower value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Below { shared: usize, next: Next },
    Equal,
    Above { shared: Reverse<usize>, next: Next },
}

/// Up to [`KEPT_BYTES`] bytes with zeros after them, and their number.
type Next = ([u8; KEPT_BYTES], u8);

impl Rank {
    fn of(value: &[u8], pivot: &[u8]) -> Self {
        let shared = shared(value, pivot);
        let mut bytes = [0; KEPT_BYTES];
        let len = (value.len() - shared).min(KEPT_BYTES);
        bytes[..len].copy_from_slice(&value[shared..][..len]);
        match value.get(shared).cmp(&pivot.get(shared)) {
            Ordering::Less => Self::Below { shared, next: (bytes, len as u8) },
            Ordering::Equal => Self::Equal,
            Ordering::Greater => Self::Above { shared: Reverse(shared), next: (bytes, len as u8) },
        }
    }

    /// True if different values can have this rank.
    fn is_open(self) -> bool {
        matches!(self, Self::Below { next, .. } | Self::Above { next, .. } if usize::from(next.1) == KEPT_BYTES)
    }
}

/// Sorts the records. Equal values keep their order.
pub(super) fn sort(hits: &mut Vec<Hit>, is_descending: bool, fetch: Fetch<'_>) -> Result<(), Fault> {
    let mut order = Vec::from_iter((0..hits.len()).map(|at| (Rank::Equal, at)));
    let mut unsorted = vec![&mut order[..]];
    // The result does not depend on the pivots. A client that knew them could make the sort quadratic.
    let random = RandomState::new();
    while let Some(part) = unsorted.pop().filter(|part| part.len() > 1 && is_wanted()) {
        let pivot = &hits[part[random.hash_one(part.len()) as usize % part.len()].1];
        let pivot = decode_row(fetch(&[pivot.revision])?.remove(0))?.value;
        rank(part, hits, &pivot, fetch)?;
        part.sort_by(|(a, _), (b, _)| if is_descending { b.cmp(a) } else { a.cmp(b) });
        unsorted
            .extend(part.chunk_by_mut(|a, b| a.0 == b.0).filter(|tie| tie.len() > 1 && tie[0].0.is_open()));
    }
    let mut places = Vec::from_iter(std::mem::take(hits).into_iter().map(Some));
    hits.extend(order.into_iter().filter_map(|(_, at)| places[at].take()));
    Ok(())
}

/// Sets the ranks of these positions in `hits`.
fn rank(part: &mut [(Rank, usize)], hits: &[Hit], pivot: &[u8], fetch: Fetch<'_>) -> Result<(), Fault> {
    let mut rest = part;
    while !rest.is_empty() && is_wanted() {
        let mut revisions = Vec::new();
        let mut bytes = 0;
        while let Some((_, at)) = rest.get(revisions.len()).filter(|_| bytes < READ_BYTES) {
            revisions.push(hits[*at].revision);
            bytes += hits[*at].row_len;
        }
        for ((rank, _), row) in rest.iter_mut().zip(fetch(&revisions)?) {
            *rank = Rank::of(&decode_row(row)?.value, pivot);
        }
        rest = &mut rest[revisions.len()..];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use prost::Message;
    use proto::mvccpb::KeyValue;

    use super::*;

    /// The positions of the sorted values, and the number of rows in each read.
    fn sorted(values: &[Vec<u8>], is_descending: bool) -> (Vec<usize>, Vec<usize>) {
        let row = |at: &Revision| {
            let value = values[at.main as usize].clone().into();
            Bytes::from(KeyValue { value, ..Default::default() }.encode_to_vec())
        };
        let revisions = (0..values.len() as i64).map(|main| Revision { main, sub: 0 });
        let mut hits = revisions.map(|at| Hit::from_row(Bytes::new(), at, row(&at)).unwrap()).collect();
        let mut reads = Vec::new();
        let mut fetch = |revisions: &[Revision]| {
            reads.push(revisions.len());
            Ok(revisions.iter().map(row).collect())
        };
        sort(&mut hits, is_descending, &mut fetch).unwrap();
        (hits.iter().map(|hit| hit.revision.main as usize).collect(), reads)
    }

    #[test]
    fn long_values_with_a_common_beginning_are_read_once_and_singly() {
        let values = [2, 0, 1, 0].map(|last| [vec![7; READ_BYTES], vec![last]].concat());
        assert_eq!(sorted(&values, false), (vec![1, 3, 2, 0], vec![1; 5]));
    }

    proptest! {
        #[test]
        fn the_order_is_that_of_a_stable_sort(runs in vec(vec((0..2_u8, 0..4_usize), 0..5), 0..60), is_descending: bool) {
            let run = |(byte, len): &(u8, usize)| vec![*byte; [1, KEPT_BYTES - 1, KEPT_BYTES, 40][*len]];
            let values: Vec<Vec<u8>> = runs.iter().map(|runs| runs.iter().flat_map(run).collect()).collect();
            let mut expected = Vec::from_iter(0..values.len());
            expected.sort_by(|a, b| if is_descending { values[*b].cmp(&values[*a]) } else { values[*a].cmp(&values[*b]) });
            prop_assert_eq!(sorted(&values, is_descending).0, expected);
        }
    }
}
