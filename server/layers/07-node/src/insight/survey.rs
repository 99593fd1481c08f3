//! Finds the prefixes that fill the database, without reading all keys.
//!
//! ```text
//!   all bytes, in key order   ├──────┬──────────────────────────┬───┬────────┤
//!   points                    ·   ·   ·   ·   ·   ·   ·   ·   ·   ·   ·   ·
//! ```
//!
//! The keys of a prefix lie next to each other. So a prefix with more bytes than lie between two points contains a point. The
//! survey looks up the key at each point, and takes the exact size of each prefix of that key from [`Scales`]. Further points
//! are spread over the number of keys. The cost follows the number of points, not that of the keys.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use proto::insight::branch::Kind;
use proto::insight::{Size, Sizes};
use state::mvcc::{Scales, Weight};
use state::{Fault, KeyRange};

use super::split::Split;
use super::tree::Tree;

/// The number of points for the bytes, and for the keys. It must exceed [`SMALL`].
const POINTS: i64 = 128;
/// The tree has each prefix and each key with at least this fraction of the bytes: a tenth.
const LARGE: i64 = 10;
/// It also has the largest prefixes with at least a hundredth …
const SMALL: i64 = 100;
/// … but only this many.
const SMALL_ROWS_MAX: usize = 12;
/// A prefix with more parts counts for its ancestor.
const PARTS_MAX: usize = 16;
/// The same for a prefix or a key with more bytes.
const NAME_BYTES_MAX: usize = 1024;
/// A *stem* is a prefix that ends with one of these bytes. It names many bytes that the delimiter does not divide.
const SEPARATORS: &[u8] = b":-_.|#";

/// The sizes by prefix. The caller sets their time.
///
/// # Errors
/// When the disk refuses.
pub fn survey(scales: &mut Scales, split: &Split) -> Result<Sizes, Fault> {
    let mut found = Found::new(scales.whole());
    let keys = keys_at_points(scales)?;
    for key in &keys {
        found.add(key, scales, split)?;
    }
    let mut tree = found.tree();
    add_stems(&mut tree, &keys, scales)?;
    let mut largest = found.list(split);
    let mut most_bytes = largest.clone();
    largest.retain(|size| size.keys > 0);
    largest.sort_by_key(|size| Reverse(size.keys));
    most_bytes.sort_by_key(|size| Reverse(size.bytes_estimate));
    Ok(Sizes { at_nanos: 0, largest, most_bytes, tree: tree.rows() })
}

fn keys_at_points(scales: &mut Scales) -> Result<BTreeSet<Bytes>, Fault> {
    let measures: [fn(Weight) -> i64; 2] = [Weight::bytes, |weight| weight.keys];
    let mut keys = BTreeSet::new();
    for measure in measures {
        let whole = measure(scales.whole());
        for point in 0..POINTS {
            keys.extend(scales.key_at(measure, whole * point / POINTS)?);
        }
    }
    Ok(keys)
}

/// Adds each stem that has a large share of the bytes beside the rows that lie in it.
fn add_stems(tree: &mut Tree, keys: &BTreeSet<Bytes>, scales: &mut Scales) -> Result<(), Fault> {
    let whole = scales.whole().bytes();
    let mut stems = Vec::new();
    for key in keys {
        let ends = (1..=key.len().min(NAME_BYTES_MAX)).filter(|end| SEPARATORS.contains(&key[end - 1]));
        for stem in ends.take(PARTS_MAX).map(|end| key.slice(..end)) {
            let weight = scales.weigh(&KeyRange::with_prefix(&stem))?;
            if weight.bytes() * LARGE < whole {
                break;
            }
            stems.push((stem, weight));
        }
    }
    // A longer stem says more, and can make a shorter one needless.
    stems.sort_by_key(|(stem, _)| Reverse(stem.len()));
    for (stem, weight) in stems {
        if (weight - tree.weight_within(&stem)).bytes() * LARGE >= whole {
            tree.insert(Kind::Prefix, stem, weight);
        }
    }
    Ok(())
}

/// A prefix or a key whose size is known.
struct Weighed {
    kind: Kind,
    name: Bytes,
    level: usize,
    weight: Weight,
    /// The positions of its parts in [`Found::all`].
    parts: Vec<usize>,
}

/// The prefixes of the keys at the points.
struct Found {
    /// The whole comes first.
    all: Vec<Weighed>,
    positions: HashMap<(Kind, Bytes), usize>,
}

impl Found {
    fn new(whole: Weight) -> Self {
        let root =
            Weighed { kind: Kind::Prefix, name: Bytes::new(), level: 0, weight: whole, parts: Vec::new() };
        Self { all: vec![root], positions: HashMap::new() }
    }

    /// Weighs the prefixes of a key, from the shortest one on, until they are too small to be shown.
    fn add(&mut self, key: &Bytes, scales: &mut Scales, split: &Split) -> Result<(), Fault> {
        let mut at = 0;
        loop {
            let Weighed { name, level, .. } = &self.all[at];
            if *level >= split.depth() && !self.has_share(at, SMALL) {
                return Ok(());
            }
            let end = split.part_end(key, name.len());
            let Some(end) = end.filter(|end| *level < PARTS_MAX && *end <= NAME_BYTES_MAX) else { break };
            at = self.part_of(at, Kind::Prefix, key.slice(..end), scales)?;
        }
        if self.has_share(at, LARGE) && key.len() <= NAME_BYTES_MAX {
            self.part_of(at, Kind::Key, key.clone(), scales)?;
        }
        Ok(())
    }

    /// The position of a part of `parent`. Weighs it if it is new.
    fn part_of(
        &mut self,
        parent: usize,
        kind: Kind,
        name: Bytes,
        scales: &mut Scales,
    ) -> Result<usize, Fault> {
        if let Some(known) = self.positions.get(&(kind, name.clone())) {
            return Ok(*known);
        }
        let range =
            if kind == Kind::Key { KeyRange::Single(name.clone()) } else { KeyRange::with_prefix(&name) };
        let weight = scales.weigh(&range)?;
        let at = self.all.len();
        let level = self.all[parent].level + 1;
        self.positions.insert((kind, name.clone()), at);
        self.all.push(Weighed { kind, name, level, weight, parts: Vec::new() });
        self.all[parent].parts.push(at);
        Ok(at)
    }

    fn has_share(&self, at: usize, fraction: i64) -> bool {
        self.all[at].weight.bytes() * fraction >= self.all[0].weight.bytes()
    }

    /// The prefixes down to the depth of the split. Each key counts for only one of them.
    fn list(&self, split: &Split) -> Vec<Size> {
        let whole = self.all[0].weight;
        // A smaller prefix has only met a point by chance.
        let is_certain = |it: Weight| it.keys * POINTS >= whole.keys || it.bytes() * POINTS >= whole.bytes();
        let is_listed =
            |it: &&Weighed| it.kind == Kind::Prefix && it.level <= split.depth() && is_certain(it.weight);
        let has_seen_each_key = whole.keys <= POINTS;
        let size = |prefix: &Weighed| {
            let parts = prefix.parts.iter().map(|at| &self.all[*at]).filter(is_listed);
            let own = prefix.weight - parts.map(|part| part.weight).sum();
            Size {
                prefix: prefix.name.clone(),
                keys: own.keys.unsigned_abs(),
                bytes_estimate: own.bytes().unsigned_abs(),
                undivided: prefix.level < split.depth() && !has_seen_each_key,
            }
        };
        self.all.iter().filter(is_listed).map(size).filter(|size| size.bytes_estimate > 0).collect()
    }

    fn tree(&self) -> Tree {
        let (mut shown, mut small): (Vec<usize>, Vec<usize>) =
            (0..self.all.len()).partition(|at| self.has_share(*at, LARGE));
        small.retain(|at| self.all[*at].kind == Kind::Prefix && self.has_share(*at, SMALL));
        // A prefix comes before its parts, so no part is shown without it.
        small.sort_by_key(|at| (Reverse(self.all[*at].weight.bytes()), self.all[*at].level));
        shown.extend(small.into_iter().take(SMALL_ROWS_MAX));
        let mut tree = Tree::default();
        for Weighed { kind, name, weight, .. } in shown.into_iter().map(|at| &self.all[at]) {
            tree.insert(*kind, name.clone(), *weight);
        }
        tree
    }
}

#[cfg(test)]
mod tests;
