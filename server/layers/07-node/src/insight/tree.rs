//! Arranges prefixes and keys as a tree in which the parts of each row add up to it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use proto::insight::Branch;
use proto::insight::branch::Kind;
use state::mvcc::Weight;

/// Prefixes and keys with their sizes. In the order of the map, a prefix comes just before all that it contains.
#[derive(Default)]
pub struct Tree(BTreeMap<(Bytes, Kind), Weight>);

type Node<'a> = (&'a (Bytes, Kind), &'a Weight);

impl Tree {
    /// Adds a prefix or a key. The empty prefix is the whole.
    pub fn insert(&mut self, kind: Kind, name: Bytes, weight: Weight) {
        self.0.insert((name, kind), weight);
    }

    /// The size that the tree shows of the keys with a prefix.
    pub fn weight_within(&self, prefix: &[u8]) -> Weight {
        outermost(self.0.iter().filter(|((name, _), _)| name.starts_with(prefix)))
            .map(|(_, weight)| *weight)
            .sum()
    }

    /// Each row is followed by those of its parts, with the largest one first, and by one for the rest.
    pub fn rows(&self) -> Vec<Branch> {
        let mut rows = Vec::new();
        for whole in outermost(self.0.iter()) {
            self.add_rows(whole, 0, &mut rows);
        }
        rows
    }

    fn add_rows(&self, (id, weight): Node<'_>, level: u32, rows: &mut Vec<Branch>) {
        let (name, kind) = id;
        rows.push(branch(*kind, name, level, *weight));
        let later = self.0.range(id..).skip(1);
        let mut parts: Vec<Node<'_>> =
            outermost(later.take_while(|(other, _)| contains(id, other))).collect();
        parts.sort_by_key(|(_, weight)| Reverse(weight.bytes()));
        for part in &parts {
            self.add_rows(*part, level + 1, rows);
        }
        let rest = *weight - parts.iter().map(|(_, weight)| **weight).sum();
        if !parts.is_empty() && rest != Weight::default() {
            rows.push(branch(Kind::Rest, name, level + 1, rest));
        }
    }
}

fn contains((name, kind): &(Bytes, Kind), (other, _): &(Bytes, Kind)) -> bool {
    *kind == Kind::Prefix && other.starts_with(name)
}

/// Leaves out the nodes that an earlier one contains.
fn outermost<'a>(nodes: impl Iterator<Item = Node<'a>>) -> impl Iterator<Item = Node<'a>> {
    let mut last = None;
    nodes.filter(move |(id, _)| {
        let is_outermost = last.is_none_or(|last| !contains(last, id));
        if is_outermost {
            last = Some(*id);
        }
        is_outermost
    })
}

fn branch(kind: Kind, name: &Bytes, level: u32, weight: Weight) -> Branch {
    Branch {
        kind: kind.into(),
        name: name.clone(),
        level,
        keys: weight.keys.unsigned_abs(),
        current_bytes: weight.current.unsigned_abs(),
        history_bytes: weight.history.unsigned_abs(),
    }
}
