//! Counts the keys by prefix, without reading all keys.
//!
//! The index counts the keys of a range quickly, however many there are. So the survey first counts each prefix as a
//! whole. Then it divides the largest prefix: it reads a few keys, counts the prefix of the last one as a whole, and
//! continues after that prefix. The number of reads is limited. Prefixes that are not divided by then are reported as
//! `undivided`.

use std::collections::BinaryHeap;

use bytes::Bytes;
use prost::Message;
use proto::mvccpb::KeyValue;
use state::mvcc::{Query, View};
use state::{Fault, KeyRange};

use super::split::Split;

/// The number of reads in one survey.
const READS_MAX: usize = 512;
/// The number of reads to divide one prefix.
const READS_PER_PREFIX_MAX: usize = READS_MAX / 4;
/// The number of keys in one read.
const KEYS_PER_READ: i64 = 128;

/// The size of one prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Size {
    /// The prefix.
    pub prefix: Vec<u8>,
    /// The number of keys. Keys with longer prefixes count only if `undivided` is true.
    pub keys: u64,
    /// The estimated size of the keys and their values. It is based on the first keys.
    pub bytes_estimate: u64,
    /// True if longer prefixes are included, because the survey did not divide this one.
    pub undivided: bool,
}

/// The `max` prefixes with the most keys. The largest one comes first. Each key is counted only once.
///
/// # Errors
/// When the disk refuses.
pub fn survey(view: &View, split: &Split, max: usize) -> Result<Vec<Size>, Fault> {
    let mut reads_left = READS_MAX;
    let mut found = Vec::new();
    let mut subtrees = BinaryHeap::from([Subtree { keys: view.keys(), prefix: Vec::new(), depth: 0 }]);
    while let Some(largest) = subtrees.pop() {
        if largest.keys == 0 {
            continue;
        }
        let parts = match largest.depth < split.depth() {
            true => divide(view, split, &largest, &mut reads_left)?,
            false => Some(Parts { own: largest.keys, inner: Vec::new() }),
        };
        match parts {
            Some(Parts { own, inner }) => {
                found.push((own, largest.prefix, false));
                subtrees.extend(inner);
            }
            None => found.push((largest.keys, largest.prefix, true)),
        }
    }
    found.retain(|(keys, ..)| *keys > 0);
    found.sort_unstable_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
    found.truncate(max);
    let size = |(keys, prefix, undivided): (u64, Vec<u8>, bool)| {
        let bytes_estimate = estimate(view, &prefix, keys)?;
        Ok(Size { prefix, keys, bytes_estimate, undivided })
    };
    found.into_iter().map(size).collect()
}

/// All keys with one prefix. They are ordered by the number of keys.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Subtree {
    keys: u64,
    prefix: Vec<u8>,
    depth: usize,
}

/// The result of dividing a prefix.
struct Parts {
    /// The number of keys without a longer prefix.
    own: u64,
    /// The prefixes that are one part longer.
    inner: Vec<Subtree>,
}

/// Divides a prefix into the prefixes that have one more part. `None` if that takes too many reads.
fn divide(
    view: &View,
    split: &Split,
    subtree: &Subtree,
    reads_left: &mut usize,
) -> Result<Option<Parts>, Fault> {
    let mut parts = Parts { own: 0, inner: Vec::<Subtree>::new() };
    let begin = subtree.prefix.len();
    let mut from = subtree.prefix.clone();
    for _ in 0..READS_PER_PREFIX_MAX {
        let Some(left) = reads_left.checked_sub(1) else { return Ok(None) };
        *reads_left = left;
        let (keys, more) = keys_from(view, &subtree.prefix, &from)?;
        for key in &keys {
            let Some(end) = split.part_end(key, begin) else {
                parts.own += 1;
                continue;
            };
            match parts.inner.last_mut() {
                Some(last) if last.prefix == key[..end] => last.keys += 1,
                _ => parts.inner.push(Subtree {
                    keys: 1,
                    prefix: key[..end].to_vec(),
                    depth: subtree.depth + 1,
                }),
            }
        }
        let Some(last_key) = keys.last().filter(|_| more) else { return Ok(Some(parts)) };
        from = match parts.inner.last_mut().filter(|last| last_key.starts_with(&last.prefix)) {
            Some(last) => {
                last.keys = count(view, &last.prefix)?;
                match end_of(&last.prefix) {
                    Some(end) => end,
                    None => return Ok(Some(parts)),
                }
            }
            None => [last_key, &[0][..]].concat(),
        };
    }
    Ok(None)
}

/// The first keys with a prefix from `from` on, at most 128, and whether there are more.
///
/// # Errors
/// When the disk refuses.
pub fn keys_from(view: &View, prefix: &[u8], from: &[u8]) -> Result<(Vec<Bytes>, bool), Fault> {
    let range = match end_of(prefix) {
        Some(end) => KeyRange::Span { start: from.to_vec().into(), end: end.into() },
        None => KeyRange::From(from.to_vec().into()),
    };
    let query = Query { keys_only: true, limit: KEYS_PER_READ, ..Query::all(range) };
    let mut rows = view.range(&query)?.expect("the current revision is never compacted");
    let mut keys = Vec::with_capacity(rows.len());
    while let Some(chunk) = rows.next_chunk(usize::MAX)? {
        for row in chunk {
            let row = KeyValue::decode(row);
            keys.push(row.map_err(|e| Fault::Corrupt { what: "record", detail: e.to_string() })?.key);
        }
    }
    Ok((keys, rows.more))
}

fn count(view: &View, prefix: &[u8]) -> Result<u64, Fault> {
    let query = Query { count_only: true, ..Query::all(range_of(prefix)) };
    let rows = view.range(&query)?.expect("the current revision is never compacted");
    Ok(rows.count.unsigned_abs())
}

/// The estimated size of `keys` keys with a prefix, if all are as long as the first ones.
fn estimate(view: &View, prefix: &[u8], keys: u64) -> Result<u64, Fault> {
    let query = Query { limit: KEYS_PER_READ, ..Query::all(range_of(prefix)) };
    // The rows are not read, because the index has their lengths.
    let rows = view.range(&query)?.expect("the current revision is never compacted");
    let bytes = rows.encoded_len() as u128;
    let sample = rows.len().max(1) as u128;
    Ok(u64::try_from(bytes * u128::from(keys) / sample).unwrap_or(u64::MAX))
}

fn range_of(prefix: &[u8]) -> KeyRange {
    match end_of(prefix) {
        Some(end) => KeyRange::Span { start: prefix.to_vec().into(), end: end.into() },
        None => KeyRange::From(prefix.to_vec().into()),
    }
}

/// The first key after all keys with this prefix. `None` if there is no such key.
pub fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use numbering::LogIndex;
    use proto::command::{Command, command::Op};
    use proto::etcdserverpb as pb;
    use state::{Entry, EntryBody, LogId, Options, State};

    use super::*;

    /// A state with these keys, and values of these lengths.
    fn state(keys: impl IntoIterator<Item = (String, usize)>) -> (tempfile::TempDir, State, View) {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut state, reader) = State::open(Options::new(dir.path().join("state"))).expect("a state");
        let put = |(index, (key, length)): (usize, (String, usize))| {
            let request =
                pb::PutRequest { key: key.into(), value: vec![0; length].into(), ..Default::default() };
            let body = EntryBody::Command(Command::from(Op::Put(request)).encode_to_vec().into());
            Entry { log_id: LogId { term: 1, index: LogIndex::new(index as u64 + 1) }, body }
        };
        state.apply(keys.into_iter().enumerate().map(put).collect()).expect("applied");
        let view = reader.view();
        (dir, state, view)
    }

    /// The sizes, by counting every key.
    fn counted<'a>(keys: impl Iterator<Item = &'a String>, split: &Split) -> BTreeMap<Vec<u8>, u64> {
        let mut sizes = BTreeMap::new();
        keys.for_each(|key| *sizes.entry(split.prefix(key.as_bytes()).to_vec()).or_default() += 1);
        sizes
    }

    #[test]
    fn a_survey_agrees_with_counting_every_key() {
        let mut keys: Vec<(String, usize)> = Vec::new();
        for (kind, namespaces, names) in
            [("pods", 3, 300), ("leases", 40, 7), ("events", 1, 1000), ("nodes", 150, 1)]
        {
            for namespace in 0..namespaces {
                keys.extend((0..names).map(|name| (format!("/registry/{kind}/ns{namespace}/{name}"), 100)));
            }
        }
        keys.extend((0..300).map(|n| (format!("/registry/m{n}"), 10)));
        keys.extend([("/registry/".to_owned(), 1), ("plain".to_owned(), 1), ("\u{fffd}/a".to_owned(), 1)]);
        let (_dir, _state, view) = state(keys.clone());
        for depth in 1..=5 {
            let split = Split::new(b"/", depth).expect("within bounds");
            let found = survey(&view, &split, usize::MAX).expect("no fault");
            assert!(found.iter().all(|size| !size.undivided), "depth {depth}");
            let as_map: BTreeMap<_, _> = found.iter().map(|size| (size.prefix.clone(), size.keys)).collect();
            assert_eq!(as_map, counted(keys.iter().map(|(key, _)| key), &split), "depth {depth}");
            assert!(found.is_sorted_by(|a, b| a.keys >= b.keys));
        }
        let pods =
            survey(&view, &Split::new(b"/", 2).expect("within bounds"), 2).expect("no fault").remove(1);
        assert_eq!((&pods.prefix[..], pods.keys), (&b"/registry/pods/"[..], 900));
        // Each row has 100 bytes of value, about 22 of key, and about 10 of revisions.
        assert!((900 * 120..900 * 150).contains(&pods.bytes_estimate), "{pods:?}");
    }

    #[test]
    fn a_prefix_with_too_many_parts_is_undivided() {
        // There are more prefixes than reads, and each has more keys than one read returns.
        let prefixes = 2 * READS_PER_PREFIX_MAX;
        let keys = (0..prefixes).flat_map(|n| (0..130).map(move |m| (format!("/many/{n}/{m}"), 1)));
        let few = (0..10).map(|n| (format!("/few/{n}/x"), 1));
        let (_dir, _state, view) = state(keys.chain(few));
        let found = survey(&view, &Split::new(b"/", 2).expect("within bounds"), 3).expect("no fault");
        assert_eq!(&found[0].prefix[..], b"/many/");
        assert_eq!((found[0].keys, found[0].undivided), (130 * prefixes as u64, true));
        assert_eq!((&found[1].prefix[..], found[1].keys, found[1].undivided), (&b"/few/0/"[..], 1, false));
    }

    #[test]
    fn an_empty_state_has_no_prefixes() {
        let (_dir, _state, view) = state([]);
        assert_eq!(survey(&view, &Split::new(b"/", 2).expect("within bounds"), 9).expect("no fault"), []);
    }
}
