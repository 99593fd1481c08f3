//! Finds the ranges that contain a key.
//!
//! Single keys are in a hash map, and in a list that gives one of them without a search. Other ranges are in a treap,
//! ordered by (start, end). Each node knows the farthest end in its subtree, so that a search skips subtrees without a
//! result. It costs O(log n) for each range that it finds.

use std::cmp::Ordering;
use std::collections::HashMap;

use bytes::Bytes;
use state::KeyRange;

/// The number of a range in an [`Index`]. It is used again after the range is removed.
pub type Slot = u32;

const NONE: Slot = Slot::MAX;

/// A map from key ranges to values. It finds all ranges that contain a key.
pub struct Index<T> {
    nodes: Vec<Node<T>>,
    free: Vec<Slot>,
    singles: HashMap<Bytes, Slot>,
    /// The newest single key. `left` and `right` of such a node are the next newer and the next older one.
    newest_single: Slot,
    root: Slot,
    random: u64,
}

struct Node<T> {
    range: KeyRange,
    value: T,
    left: Slot,
    right: Slot,
    /// The node with the farthest end in the subtree of this node.
    farthest: Slot,
    priority: u64,
}

impl<T: Default> Index<T> {
    pub fn new() -> Self {
        Self {
            nodes: Vec::new(),
            free: Vec::new(),
            singles: HashMap::new(),
            newest_single: NONE,
            root: NONE,
            random: 0x9e37_79b9_7f4a_7c15,
        }
    }

    /// The number of ranges.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.nodes.len() - self.free.len()
    }

    pub fn get(&self, slot: Slot) -> &T {
        &self.nodes[slot as usize].value
    }

    pub fn get_mut(&mut self, slot: Slot) -> &mut T {
        &mut self.nodes[slot as usize].value
    }

    /// The slot of a range. A new range is added with a default value.
    pub fn entry(&mut self, range: &KeyRange) -> Slot {
        if let KeyRange::Single(key) = range {
            if let Some(slot) = self.singles.get(&key[..]) {
                return *slot;
            }
            let slot = self.allocate(range);
            self.singles.insert(key.clone(), slot);
            self.link_singles(slot, self.newest_single);
            self.link_singles(NONE, slot);
            return slot;
        }
        let mut at = self.root;
        while at != NONE {
            at = match self.order(range, at) {
                Ordering::Less => self.node(at).left,
                Ordering::Greater => self.node(at).right,
                Ordering::Equal => return at,
            };
        }
        let slot = self.allocate(range);
        let (left, right) = self.split(self.root, range);
        let left = self.merge(left, slot);
        self.root = self.merge(left, right);
        slot
    }

    /// Removes a range and returns its value.
    pub fn remove(&mut self, slot: Slot) -> T {
        let range = self.node(slot).range.clone();
        match &range {
            KeyRange::Single(key) => {
                self.singles.remove(&key[..]);
                self.link_singles(self.node(slot).left, self.node(slot).right);
            }
            _ => self.root = self.unlink(self.root, &range),
        }
        self.free.push(slot);
        let node = &mut self.nodes[slot as usize];
        node.range = KeyRange::Single(Bytes::new());
        std::mem::take(&mut node.value)
    }

    /// Adds the slots of all ranges that contain `key` to `found`, until it has about `max` slots.
    pub fn find_containing(&self, key: &[u8], max: usize, found: &mut Vec<Slot>) {
        if let Some(slot) = self.singles.get(key) {
            found.push(*slot);
        }
        self.descend(self.root, key, max, found);
    }

    /// Any used slot.
    pub fn any(&self) -> Option<Slot> {
        [self.root, self.newest_single].into_iter().find(|slot| *slot != NONE)
    }

    /// Makes two single keys neighbours in their list.
    fn link_singles(&mut self, newer: Slot, older: Slot) {
        match newer {
            NONE => self.newest_single = older,
            _ => self.nodes[newer as usize].right = older,
        }
        if older != NONE {
            self.nodes[older as usize].left = newer;
        }
    }

    fn descend(&self, at: Slot, key: &[u8], max: usize, found: &mut Vec<Slot>) {
        if at == NONE || found.len() >= max || self.node(self.node(at).farthest).range.is_before(key) {
            return;
        }
        let node = self.node(at);
        self.descend(node.left, key, max, found);
        if &node.range.start()[..] <= key {
            if !node.range.is_before(key) {
                found.push(at);
            }
            self.descend(node.right, key, max, found);
        }
    }

    fn node(&self, slot: Slot) -> &Node<T> {
        &self.nodes[slot as usize]
    }

    fn allocate(&mut self, range: &KeyRange) -> Slot {
        // xorshift is random enough: the shape of the tree must only be independent of the order of the ranges.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let node = |slot| Node {
            range: range.clone(),
            value: T::default(),
            left: NONE,
            right: NONE,
            farthest: slot,
            priority: self.random,
        };
        if let Some(slot) = self.free.pop() {
            self.nodes[slot as usize] = node(slot);
            slot
        } else {
            let slot = Slot::try_from(self.nodes.len()).expect("fewer ranges than memory holds");
            self.nodes.push(node(slot));
            slot
        }
    }

    fn order(&self, range: &KeyRange, slot: Slot) -> Ordering {
        let other = &self.node(slot).range;
        range.start().cmp(other.start()).then_with(|| order_ends(range, other))
    }

    /// Splits a tree into the ranges that are less than `range`, and the others.
    fn split(&mut self, at: Slot, range: &KeyRange) -> (Slot, Slot) {
        if at == NONE {
            return (NONE, NONE);
        }
        if self.order(range, at) == Ordering::Greater {
            let (less, rest) = self.split(self.node(at).right, range);
            self.nodes[at as usize].right = less;
            self.refresh(at);
            (at, rest)
        } else {
            let (less, rest) = self.split(self.node(at).left, range);
            self.nodes[at as usize].left = rest;
            self.refresh(at);
            (less, at)
        }
    }

    /// Joins two trees. All ranges in `left` are less than all in `right`.
    fn merge(&mut self, left: Slot, right: Slot) -> Slot {
        if left == NONE || right == NONE {
            return left.min(right);
        }
        if self.node(left).priority > self.node(right).priority {
            let below = self.merge(self.node(left).right, right);
            self.nodes[left as usize].right = below;
            self.refresh(left);
            left
        } else {
            let below = self.merge(left, self.node(right).left);
            self.nodes[right as usize].left = below;
            self.refresh(right);
            right
        }
    }

    fn unlink(&mut self, at: Slot, range: &KeyRange) -> Slot {
        match self.order(range, at) {
            Ordering::Equal => return self.merge(self.node(at).left, self.node(at).right),
            Ordering::Less => {
                let below = self.unlink(self.node(at).left, range);
                self.nodes[at as usize].left = below;
            }
            Ordering::Greater => {
                let below = self.unlink(self.node(at).right, range);
                self.nodes[at as usize].right = below;
            }
        }
        self.refresh(at);
        at
    }

    fn refresh(&mut self, at: Slot) {
        let mut farthest = at;
        for below in [self.node(at).left, self.node(at).right] {
            if below != NONE {
                let candidate = self.node(below).farthest;
                if order_ends(&self.node(candidate).range, &self.node(farthest).range).is_gt() {
                    farthest = candidate;
                }
            }
        }
        self.nodes[at as usize].farthest = farthest;
    }
}

fn order_ends(a: &KeyRange, b: &KeyRange) -> Ordering {
    match (a, b) {
        (KeyRange::Span { end: a, .. }, KeyRange::Span { end: b, .. }) => a.cmp(b),
        (KeyRange::Span { .. }, _) => Ordering::Less,
        (_, KeyRange::Span { .. }) => Ordering::Greater,
        _ => Ordering::Equal,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn some_key(rng: &mut StdRng) -> Bytes {
        let len = rng.random_range(0..4);
        (0..len).map(|_| rng.random_range(b'a'..b'e')).collect()
    }

    fn some_range(rng: &mut StdRng) -> KeyRange {
        loop {
            let key = some_key(rng);
            let end = some_key(rng);
            match rng.random_range(0..10) {
                0..3 => return KeyRange::Single(key),
                3 => return KeyRange::From(key),
                _ if key < end => return KeyRange::Span { start: key, end },
                _ => {}
            }
        }
    }

    /// Regression: `any` searched the hash map from its beginning. Emptying an index needed quadratic time.
    #[test]
    fn single_keys_are_taken_from_their_list() {
        let mut index = Index::<u32>::new();
        let mut slots: Vec<Slot> =
            (0..100).map(|number| index.entry(&KeyRange::Single(number.to_string().into()))).collect();
        for at in [99, 50, 0] {
            index.remove(slots.remove(at));
        }
        while let Some(slot) = index.any() {
            assert_eq!(Some(slot), slots.pop());
            index.remove(slot);
        }
        assert!(slots.is_empty());
    }

    #[test]
    fn finds_the_same_ranges_as_a_list() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut index = Index::<u32>::new();
            let mut list: BTreeMap<Slot, KeyRange> = BTreeMap::new();
            for step in 0..300 {
                if rng.random_bool(0.6) {
                    let range = some_range(&mut rng);
                    let slot = index.entry(&range);
                    match list.get(&slot) {
                        Some(known) => assert_eq!(*known, range, "seed {seed} step {step}"),
                        None => assert!(!list.values().any(|r| *r == range), "seed {seed} step {step}"),
                    }
                    list.insert(slot, range);
                } else if let Some(slot) = list.keys().nth(rng.random_range(0..list.len().max(1))).copied() {
                    index.remove(slot);
                    list.remove(&slot);
                }
                assert_eq!(index.len(), list.len());
                assert!(index.any().map_or(list.is_empty(), |slot| list.contains_key(&slot)));
                let key = some_key(&mut rng);
                let mut found = Vec::new();
                index.find_containing(&key, usize::MAX, &mut found);
                found.sort_unstable();
                let expected: Vec<Slot> =
                    list.iter().filter(|(_, r)| r.contains(&key)).map(|(slot, _)| *slot).collect();
                assert_eq!(found, expected, "seed {seed} step {step} key {key:?}");
            }
        }
    }
}
