//! Selects the rows of a range that is sorted or filtered.
//!
//! The records arrive in key order. A record is kept only while it can still be part of the answer. So with a limit of
//! ten, a range of a million keys needs memory for a few hundred records.

use std::cmp::Ordering;

use bytes::Bytes;

use super::query::{Order, Query, Target};
use super::rows::Hit;
use super::value_order::{self, Fetch};
use crate::cancel::is_wanted;
use crate::{Fault, Revision};

/// The number of records collected beyond the limit before they are sorted.
const BATCH: usize = 256;

/// The rows that a query returns.
pub(super) struct Choice {
    /// The number of keys in the range. `None`: not all of them were visited.
    pub count: Option<u64>,
    /// Whether more rows match than the limit allows.
    pub more: bool,
    /// The rows, in order.
    pub hits: Vec<Hit>,
}

/// Filters, sorts and truncates the records of a range.
///
/// `walk` visits the records in key order until its argument returns false. `fetch` reads rows; only a sort by value
/// calls it.
///
/// # Errors
/// The errors of `walk` and `fetch`, and [`Fault::Corrupt`] if a row cannot be decoded.
pub(super) fn choose(
    query: &Query,
    walk: impl FnOnce(&mut dyn FnMut(Hit) -> Result<bool, Fault>) -> Result<(), Fault>,
    mut fetch: impl FnMut(&[Revision]) -> Result<Vec<Bytes>, Fault>,
) -> Result<Choice, Fault> {
    // Sorting is cheap per record, because at least half of the records are new.
    let mut hits = Vec::new();
    let hits_max = query.limit().map(|limit| limit.saturating_mul(2).saturating_add(BATCH));
    let mut visited = 0;
    let mut matching = 0;
    let mut all = true;
    let candidates_max = query.candidates_max();
    walk(&mut |hit| {
        visited += 1;
        if query.matches(&hit) {
            matching += 1;
            hits.push(hit);
            if Some(hits.len()) == hits_max {
                sort_and_truncate(&mut hits, query, &mut fetch)?;
            }
        }
        all = matching < candidates_max && is_wanted();
        Ok(all)
    })?;
    sort_and_truncate(&mut hits, query, &mut fetch)?;
    let more = query.limit().is_some_and(|limit| matching > limit);
    Ok(Choice { count: all.then_some(visited), more, hits })
}

/// Sorts the records and removes those beyond the limit. Equal records stay in key order.
fn sort_and_truncate(hits: &mut Vec<Hit>, query: &Query, fetch: Fetch<'_>) -> Result<(), Fault> {
    let is_descending = query.sort.order == Order::Descending;
    let mut sort_by = |compare: fn(&Hit, &Hit) -> Ordering| {
        hits.sort_by(|a, b| if is_descending { compare(b, a) } else { compare(a, b) });
    };
    match query.sort.target {
        _ if !query.is_sorted() => {}
        Target::Key => sort_by(|a, b| a.key.cmp(&b.key)),
        Target::Version => sort_by(|a, b| a.version.cmp(&b.version)),
        Target::Create => sort_by(|a, b| a.created.cmp(&b.created)),
        Target::Mod => sort_by(|a, b| a.revision.main.cmp(&b.revision.main)),
        Target::Value => value_order::sort(hits, is_descending, fetch)?,
    }
    hits.truncate(query.limit().unwrap_or(usize::MAX));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyRange;
    use crate::mvcc::Sort;

    fn hit(n: i64) -> Hit {
        let revision = Revision { main: n + 2, sub: 0 };
        Hit {
            key: format!("{n:06}").into(),
            revision,
            created: n + 2,
            version: n % 100,
            lease: 0,
            value_len: 0,
            row_len: 0,
        }
    }

    /// Regression: a sorted list kept all records of its range in memory, even with a small limit.
    #[test]
    fn a_limit_bounds_the_memory_of_a_sorted_list() {
        let sort = Sort { order: Order::Descending, target: Target::Version };
        let query = Query { limit: 10, sort, ..Query::all(KeyRange::From(vec![0].into())) };
        let walk = |visit: &mut dyn FnMut(Hit) -> Result<bool, Fault>| {
            (0..100_000).try_for_each(|n| visit(hit(n)).map(drop))
        };
        let hits = choose(&query, walk, |_| unreachable!("no value")).expect("no row is read").hits;
        assert!(hits.capacity() < 1024, "{}", hits.capacity());
        let first: Vec<_> = hits.into_iter().map(|hit| hit.key).collect();
        let expected: Vec<_> = (0..10).map(|n| hit(99 + 100 * n).key).collect();
        assert_eq!(first, expected, "equal versions stay in key order");
    }

    #[test]
    fn filters_count_all_keys_of_the_range() {
        let query = Query { min_mod: 52, max_mod: 61, ..Query::all(KeyRange::From(vec![0].into())) };
        let choose = |query: &Query| {
            let walk = |visit: &mut dyn FnMut(Hit) -> Result<bool, Fault>| {
                for n in 0..100 {
                    if !visit(hit(n))? {
                        break;
                    }
                }
                Ok(())
            };
            choose(query, walk, |_| unreachable!("no value")).expect("no row is read")
        };
        let choice = choose(&query);
        assert_eq!((choice.count, choice.more, choice.hits.len()), (Some(100), false, 10));
        let choice = choose(&Query { limit: 4, ..query });
        assert_eq!((choice.count, choice.more, choice.hits.len()), (None, true, 4));
    }
}
