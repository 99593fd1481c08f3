//! Counts the keys by prefix, without reading all keys.
//!
//! The index counts the keys of a range quickly, however many there are. So the survey first counts each prefix as a
//! whole. Then it divides the largest prefix: it reads a few keys, counts the prefix of the last one as a whole, and
//! continues after that prefix. The number of reads is limited. Prefixes that are not divided by then are reported as
//! `undivided`.

use std::cmp::Reverse;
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
/// The number of prefixes whose bytes are estimated. These are the ones with the most keys.
const ESTIMATES_MAX: usize = 4096;
/// The size of the sample of a divided prefix. Its own keys lie between longer prefixes, so each one needs a read.
const OWN_SAMPLE_MAX: usize = 8;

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

/// The largest prefixes. In each list, the largest one comes first. Each key is counted only once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Largest {
    /// The prefixes with the most keys.
    pub by_keys: Vec<Size>,
    /// The prefixes with the most bytes.
    pub by_bytes: Vec<Size>,
}

/// Finds the `max` largest prefixes.
///
/// # Errors
/// When the disk refuses.
pub fn survey(view: &View, split: &Split, max: usize) -> Result<Largest, Fault> {
    let mut groups = groups(view, split)?;
    groups.retain(|group| group.keys > 0);
    groups.sort_unstable_by(|a, b| b.keys.cmp(&a.keys).then_with(|| a.prefix.cmp(&b.prefix)));
    groups.truncate(ESTIMATES_MAX);
    let mut by_keys = groups.into_iter().map(|group| group.size(view)).collect::<Result<Vec<_>, _>>()?;
    let mut by_bytes = by_keys.clone();
    by_bytes.sort_by_key(|size| Reverse(size.bytes_estimate));
    by_keys.truncate(max);
    by_bytes.truncate(max);
    Ok(Largest { by_keys, by_bytes })
}

/// The keys that count for one prefix.
struct Group {
    prefix: Vec<u8>,
    keys: u64,
    undivided: bool,
    /// The ranges whose first keys stand for all.
    sample: Vec<KeyRange>,
}

impl Group {
    /// All keys with a prefix.
    fn whole(Subtree { keys, prefix, .. }: Subtree, undivided: bool) -> Self {
        Self { sample: vec![range_of(&prefix)], prefix, keys, undivided }
    }

    fn size(self, view: &View) -> Result<Size, Fault> {
        let mut sampled_bytes = 0;
        let mut sampled_keys = 0;
        for range in self.sample {
            let query = Query { limit: KEYS_PER_READ, ..Query::all(range) };
            // The rows are not read, because the index has their lengths.
            let rows = view.range(&query)?.expect("the current revision is never compacted");
            sampled_bytes += rows.encoded_len() as u128;
            sampled_keys += rows.len() as u128;
        }
        let bytes = sampled_bytes * u128::from(self.keys) / sampled_keys.max(1);
        let bytes_estimate = u64::try_from(bytes).unwrap_or(u64::MAX);
        Ok(Size { prefix: self.prefix, keys: self.keys, bytes_estimate, undivided: self.undivided })
    }
}

/// Assigns each key to one prefix.
fn groups(view: &View, split: &Split) -> Result<Vec<Group>, Fault> {
    let mut reads_left = READS_MAX;
    let mut groups = Vec::new();
    let mut subtrees = BinaryHeap::from([Subtree { keys: view.keys(), prefix: Vec::new(), depth: 0 }]);
    while let Some(largest) = subtrees.pop() {
        if largest.keys == 0 {
            continue;
        }
        if largest.depth >= split.depth() {
            groups.push(Group::whole(largest, false));
            continue;
        }
        match divide(view, split, &largest, &mut reads_left)? {
            Some(Parts { own, own_sample, inner }) => {
                groups.push(Group {
                    prefix: largest.prefix,
                    keys: own,
                    undivided: false,
                    sample: own_sample,
                });
                subtrees.extend(inner);
            }
            None => groups.push(Group::whole(largest, true)),
        }
    }
    Ok(groups)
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
    /// The first of these keys.
    own_sample: Vec<KeyRange>,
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
    let mut parts = Parts { own: 0, own_sample: Vec::new(), inner: Vec::<Subtree>::new() };
    let begin = subtree.prefix.len();
    let mut from = subtree.prefix.clone();
    for _ in 0..READS_PER_PREFIX_MAX {
        let Some(left) = reads_left.checked_sub(1) else { return Ok(None) };
        *reads_left = left;
        let (keys, more) = keys_from(view, &subtree.prefix, &from)?;
        for key in &keys {
            let Some(end) = split.part_end(key, begin) else {
                parts.own += 1;
                if parts.own_sample.len() < OWN_SAMPLE_MAX {
                    parts.own_sample.push(KeyRange::Single(key.clone()));
                }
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
            let found = survey(&view, &split, usize::MAX).expect("no fault").by_keys;
            assert!(found.iter().all(|size| !size.undivided), "depth {depth}");
            let as_map: BTreeMap<_, _> = found.iter().map(|size| (size.prefix.clone(), size.keys)).collect();
            assert_eq!(as_map, counted(keys.iter().map(|(key, _)| key), &split), "depth {depth}");
            assert!(found.is_sorted_by(|a, b| a.keys >= b.keys));
        }
        let pods = survey(&view, &Split::new(b"/", 2).expect("within bounds"), 2)
            .expect("no fault")
            .by_keys
            .remove(1);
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
        let found = survey(&view, &Split::new(b"/", 2).expect("within bounds"), 3).expect("no fault").by_keys;
        assert_eq!(&found[0].prefix[..], b"/many/");
        assert_eq!((found[0].keys, found[0].undivided), (130 * prefixes as u64, true));
        assert_eq!((&found[1].prefix[..], found[1].keys, found[1].undivided), (&b"/few/0/"[..], 1, false));
    }

    /// Regression: a prefix with few keys and nearly all bytes was left out. And small keys beside it counted as large.
    #[test]
    fn a_few_large_values_lead_the_list_by_bytes() {
        let small = (0..240).map(|n| (format!("/registry/kind{}/{n}", n % 30), 1));
        let large = (0..5).map(|n| (format!("/registry/a/{n}"), 100_000));
        let beside = (0..9).map(|n| (format!("/registry/z{n}"), 1));
        let (_dir, _state, view) = state(small.chain(large).chain(beside));
        let found = survey(&view, &Split::new(b"/", 2).expect("within bounds"), 3).expect("no fault");
        assert_eq!((&found.by_bytes[0].prefix[..], found.by_bytes[0].keys), (&b"/registry/a/"[..], 5));
        assert_eq!(&found.by_keys[0].prefix[..], b"/registry/");
        assert!(found.by_keys[0].bytes_estimate < 1000, "{found:?}");
    }

    #[test]
    fn an_empty_state_has_no_prefixes() {
        let (_dir, _state, view) = state([]);
        assert_eq!(
            survey(&view, &Split::new(b"/", 2).expect("within bounds"), 9).expect("no fault"),
            Largest::default()
        );
    }
}
