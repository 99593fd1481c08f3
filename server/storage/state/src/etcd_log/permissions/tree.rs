//! etcd's search in a user's permissions, for the cases in which it does not follow from the sets of keys.
//!
//! etcd keeps the permissions in a red-black tree of intervals. Its search assumes that no interval ends before its start. But
//! a request may have such a range, and so may a permission from before 3.5.8. The search can then miss a permission, and
//! refuse a whole transaction. Whether it does depends on the shape of the tree.

use std::cmp::Ordering;

use proto::authpb::Permission;

use crate::etcd_log::rules::Rules;

/// A key, or with `true` the end of all keys.
type Bound = (bool, Vec<u8>);
type Tree = Option<Box<Node>>;

struct Node {
    start: Bound,
    end: Bound,
    /// The greatest end in the subtree.
    end_max: Bound,
    is_red: bool,
    /// Left and right.
    children: [Tree; 2],
}

/// The permissions of a user for one kind of access.
pub(super) struct Permissions(Tree);

impl Permissions {
    /// `permissions` are in the order in which etcd inserts them.
    pub(super) fn new<'a>(rules: Rules, permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let mut tree = None;
        for Permission { key, range_end, .. } in permissions {
            let (start, end) = interval(key, range_end);
            let node = Node { start, end_max: end.clone(), end, is_red: true, children: [None, None] };
            insert(&mut tree, node, rules);
            paint(&mut tree, false);
        }
        set_end_max(&mut tree);
        Self(tree)
    }

    /// Whether etcd finds permissions for the key or range.
    pub(super) fn allow(&self, key: &[u8], range_end: &[u8]) -> bool {
        let (start, end) = interval(key, range_end);
        if range_end.is_empty() {
            return has_key(&self.0, &start, &end);
        }
        let mut found = Vec::new();
        visit(&self.0, &start, &end, &mut found);
        let Some(first) = found.first() else { return false };
        let reached = found[1..]
            .iter()
            .try_fold(&first.end, |reached, node| (node.start <= *reached).then(|| reached.max(&node.end)));
        first.start <= start && reached.is_some_and(|reached| end <= *reached)
    }
}

/// Returns true if the key or range ends before its start, or has no key.
pub(super) fn is_backward(key: &[u8], range_end: &[u8]) -> bool {
    key.is_empty() || !matches!(range_end, [] | [0]) && range_end <= key
}

fn interval(key: &[u8], range_end: &[u8]) -> (Bound, Bound) {
    let bound = |key: &[u8]| (key.is_empty(), key.to_vec());
    let end = match range_end {
        [] => bound(&[key, &[0]].concat()),
        [0] => bound(&[]),
        end => bound(end),
    };
    (bound(key), end)
}

/// The place of the first interval: before the second one, after it, or overlapping it.
fn compare((start, end): (&Bound, &Bound), (other_start, other_end): (&Bound, &Bound)) -> Ordering {
    if start < other_start && end <= other_start {
        Ordering::Less
    } else if start >= other_end {
        Ordering::Greater
    } else {
        Ordering::Equal
    }
}

/// The search for a single key follows one path.
fn has_key(tree: &Tree, start: &Bound, end: &Bound) -> bool {
    tree.as_ref().is_some_and(|node| {
        let goes_left = node.children[0].as_ref().is_some_and(|left| left.end_max > *start);
        compare((start, end), (&node.start, &node.end)).is_eq()
            || has_key(&node.children[usize::from(!goes_left)], start, end)
    })
}

/// Collects the permissions that the search for a range meets, in order.
fn visit<'a>(tree: &'a Tree, start: &Bound, end: &Bound, found: &mut Vec<&'a Node>) {
    let Some(node) = tree else { return };
    let place = compare((start, end), (&node.start, &node.end));
    if place.is_gt() && compare((&node.start, &node.end_max), (start, end)).is_ne() {
        return;
    }
    visit(&node.children[0], start, end, found);
    if place.is_eq() {
        found.push(node);
    }
    if place.is_ge() {
        visit(&node.children[1], start, end, found);
    }
}

fn set_end_max(tree: &mut Tree) -> Option<Bound> {
    let node = tree.as_mut()?;
    node.end_max = node.children.iter_mut().filter_map(set_end_max).fold(node.end.clone(), Bound::max);
    Some(node.end_max.clone())
}

/// The textbook's insertion: a red uncle changes colours, and a black one leads to rotations.
fn insert(tree: &mut Tree, new: Node, rules: Rules) {
    let Some(node) = tree else { return *tree = Some(Box::new(new)) };
    let is_less =
        new.start < node.start || rules.orders_by_end() && new.start == node.start && new.end < node.end;
    let side = usize::from(!is_less);
    insert(&mut node.children[side], new, rules);
    let red_child = node.children[side].as_ref().filter(|child| child.is_red);
    let Some(red_grandchild) = red_child.and_then(|child| child.children.iter().position(is_red)) else {
        return;
    };
    node.is_red = true;
    if is_red(&node.children[1 - side]) {
        return node.children.iter_mut().for_each(|child| paint(child, false));
    }
    if red_grandchild != side {
        lift(&mut node.children[side], red_grandchild);
    }
    lift(tree, side);
    paint(tree, false);
}

/// Rotates the child on this side to the top.
fn lift(tree: &mut Tree, side: usize) {
    let mut top = tree.take().expect("a rotation has a parent");
    let mut child = top.children[side].take().expect("a rotation has a child");
    top.children[side] = child.children[1 - side].take();
    child.children[1 - side] = Some(top);
    *tree = Some(child);
}

fn is_red(tree: &Tree) -> bool {
    tree.as_ref().is_some_and(|node| node.is_red)
}

fn paint(tree: &mut Tree, is_red: bool) {
    tree.iter_mut().for_each(|node| node.is_red = is_red);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes are the results of the same steps with the trees of etcd 3.6.4 and 3.7.5.
    #[test]
    fn the_search_ends_where_etcds_does() {
        for (minor, expected) in [(6, 806499969), (7, 3704917327)] {
            let mut random = 1_u32;
            let mut hash = 0_u32;
            let mut next = |below| {
                random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                ((random >> 16) % below) as u8
            };
            for round in 0..2000 {
                let permission = |_| {
                    let key = 4 + next(12);
                    Permission {
                        perm_type: 0,
                        key: vec![key].into(),
                        range_end: vec![key - 3 + next(9)].into(),
                    }
                };
                let permissions: Vec<_> = (0..=round % 20).map(permission).collect();
                let permissions = Permissions::new(Rules { minor, patch: 4 }, permissions.iter());
                for (start, end) in (1..20).flat_map(|start| (0..20).map(move |end| (start, end))) {
                    let is_found = permissions.allow(&[start], &[end][..usize::from(end > 0)]);
                    hash = hash.wrapping_mul(31).wrapping_add(is_found.into());
                }
            }
            assert_eq!(hash, expected);
        }
    }
}
