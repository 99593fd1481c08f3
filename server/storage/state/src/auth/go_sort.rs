//! The order in which etcd leaves a role's permissions with the same key.
//!
//! etcd appends a new permission, and sorts by key with Go's `sort.Sort`: a pattern-defeating quicksort, from Go 1.19 on. It is
//! not stable, and a later grant replaces only the first permission with its key. So the order decides about rights, and this
//! module makes the same swaps for a sorted list with one more element.

use bytes::Bytes;
use proto::authpb::Permission;

/// Go sorts a list up to this length by insertion, which is stable.
const SHORT: usize = 12;
/// From this length on, Go notices that only the last element is out of order, and inserts it.
const LONG: usize = 50;

/// Adds a permission to a sorted list.
pub(super) fn append_and_sort(list: &mut Vec<Permission>, new: Permission) {
    list.push(new);
    match list.len() {
        LONG.. => stable_sort(list),
        len => quicksort(list, None, len.ilog2() + 1),
    }
}

fn stable_sort(list: &mut [Permission]) {
    list.sort_by(|one, other| one.key.cmp(&other.key));
}

/// `before` is the key in front of `list`. After `patience` uneven splits, a heapsort does the rest.
fn quicksort(mut list: &mut [Permission], mut before: Option<Bytes>, mut patience: u32) {
    let mut was_even = true;
    let mut had_swaps = false;
    while list.len() > SHORT {
        if patience == 0 {
            return heapsort(list);
        }
        if !was_even {
            scatter(list);
            patience -= 1;
        }
        if was_even && !had_swaps && list.is_sorted_by_key(|one| &one.key) {
            return;
        }
        let mut samples = [1, 2, 3].map(|quarters| list.len() / 4 * quarters);
        samples.sort_by_key(|at| &list[*at].key);
        list.swap(0, samples[1]);
        let pivot = list[0].key.clone();
        let eighth = list.len() / 8;
        if before.as_ref() == Some(&pivot) {
            let (equal, _) = partition(&mut list[1..], |key| *key <= pivot);
            list = &mut list[1 + equal..];
            continue;
        }
        let less;
        (less, had_swaps) = partition(&mut list[1..], |key| *key < pivot);
        list.swap(0, less);
        let (left, right) = list.split_at_mut(less);
        was_even = left.len().min(right.len()) >= eighth;
        if left.len() < right.len() {
            quicksort(left, before.replace(pivot), patience);
            list = &mut right[1..];
        } else {
            quicksort(&mut right[1..], Some(pivot), patience);
            list = left;
        }
    }
    stable_sort(list);
}

/// Swaps elements from both ends until those that belong in front are there. Returns their number, and whether any has moved.
fn partition(list: &mut [Permission], is_front: impl Fn(&Bytes) -> bool) -> (usize, bool) {
    let front = list.iter().filter(|one| is_front(&one.key)).count();
    let (left, right) = list.split_at_mut(front);
    let misplaced = left.iter_mut().filter(|one| !is_front(&one.key));
    let pairs = misplaced.zip(right.iter_mut().rev().filter(|one| is_front(&one.key)));
    (
        front,
        pairs.fold(false, |_, (one, other)| {
            std::mem::swap(one, other);
            true
        }),
    )
}

/// Swaps the three elements in the middle with others, which a xorshift of the length chooses.
fn scatter(list: &mut [Permission]) {
    let len = list.len();
    let mut random = list.len() as u64;
    for at in len / 4 * 2 - 1..=len / 4 * 2 + 1 {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        list.swap(at, (random % (2 << len.ilog2())) as usize % len);
    }
}

fn heapsort(list: &mut [Permission]) {
    let sink = |heap: &mut [Permission], mut at: usize| {
        // Of two equal children, the left one rises.
        while let Some(child) =
            (2 * at + 1..heap.len().min(2 * at + 3)).rev().max_by_key(|child| &heap[*child].key)
            && heap[at].key < heap[child].key
        {
            heap.swap(at, child);
            at = child;
        }
    };
    (0..list.len() / 2).rev().for_each(|at| sink(list, at));
    for last in (1..list.len()).rev() {
        list.swap(0, last);
        sink(&mut list[..last], 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash is the result of the same steps with `sort.Sort` of Go 1.26.
    #[test]
    fn equal_keys_end_up_as_in_go() {
        let mut random = 1_u32;
        let mut hash = 0_u32;
        for keys in (0..3000).map(|round| 1 + round % 40) {
            let mut list = Vec::new();
            for perm_type in 0..55 {
                random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                let key = vec![((random >> 16) % keys) as u8].into();
                append_and_sort(&mut list, Permission { perm_type, key, ..Permission::default() });
                hash = list
                    .iter()
                    .fold(hash, |hash, one| hash.wrapping_mul(31).wrapping_add(one.perm_type as u32));
            }
        }
        assert_eq!(hash, 1426921880);
    }
}
