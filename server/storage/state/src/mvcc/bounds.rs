//! Finds a key between the lower bounds of neighbouring parts.
//!
//! The bounds themselves are in different places of the memory. So this keeps
//! eight bytes of each one in a single vector: those behind the prefix that all
//! of them share. Most comparisons need no more.

use std::cmp::Ordering;

/// The beginnings of ascending keys.
#[derive(Debug)]
pub(super) struct Bounds {
    /// The common prefix of all keys but the first. The first one is less than any key that is searched, and often
    /// empty.
    prefix: Box<[u8]>,
    /// The next eight bytes of these keys.
    heads: Box<[u64]>,
}

impl Bounds {
    /// Remembers the beginnings of keys, which must be in ascending order.
    pub(super) fn new<'a>(keys: impl DoubleEndedIterator<Item = &'a [u8]> + Clone) -> Self {
        let keys = keys.skip(1);
        // Between two keys with the same prefix, all keys have this prefix.
        let prefix = match (keys.clone().next(), keys.clone().last()) {
            (Some(first), Some(last)) => &first[..shared(first, last)],
            _ => &[],
        };
        let heads = keys.map(|key| head(&key[prefix.len()..])).collect();
        Self { prefix: prefix.into(), heads }
    }

    /// The position of the last key that is not greater than `key`. `full` returns the key at a position.
    pub(super) fn last_up_to<'a>(&self, key: &[u8], full: impl Fn(usize) -> &'a [u8]) -> usize {
        let len = self.prefix.len().min(key.len());
        match key[..len].cmp(&self.prefix[..len]) {
            Ordering::Less => return 0,
            Ordering::Greater => return self.heads.len(),
            Ordering::Equal if key.len() < self.prefix.len() => return 0,
            Ordering::Equal => {}
        }
        let wanted = head(&key[len..]);
        let mut at = self.heads.partition_point(|head| *head < wanted);
        // Only keys with the same head need a full comparison.
        let equal = self.heads[at..].partition_point(|head| *head == wanted);
        let mut low = 0;
        let mut high = equal;
        while low < high {
            let middle = (low + high) / 2;
            if full(at + middle + 1) <= key { low = middle + 1 } else { high = middle }
        }
        at += low;
        at
    }
}

/// The number of bytes that two keys share at their beginning.
pub(super) fn shared(a: &[u8], b: &[u8]) -> usize {
    let whole =
        16 * a.as_chunks::<16>().0.iter().zip(b.as_chunks::<16>().0).take_while(|(a, b)| a == b).count();
    whole + a[whole..].iter().zip(&b[whole..]).take_while(|(a, b)| a == b).count()
}

/// The shortest lower bound for a page that begins with `key`, after a page that ends with `before`. Each change of a page's counts
/// writes its bound, and the table keeps it twice in memory.
pub(super) fn between<'a>(before: &[u8], key: &'a [u8]) -> &'a [u8] {
    debug_assert!(before < key, "the keys of the index are sorted");
    &key[..=shared(before, key)]
}

/// The first eight bytes as a number that is ordered like the keys. Shorter keys are filled up with zeros.
fn head(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    let len = key.len().min(8);
    bytes[..len].copy_from_slice(&key[..len]);
    u64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        // Long common prefixes and zeros: heads are often equal although the keys differ.
        ("(aaaa){0,3}", prop::collection::vec(0..3u8, 0..10))
            .prop_map(|(prefix, end)| [prefix.as_bytes(), &end].concat())
    }

    proptest! {
        #[test]
        fn a_bound_separates_two_keys_and_no_shorter_one_does(keys in prop::collection::btree_set(key(), 2)) {
            let keys = Vec::from_iter(keys);
            let bound = between(&keys[0], &keys[1]);
            prop_assert!(*keys[0] < *bound && *bound <= *keys[1]);
            prop_assert!(bound[..bound.len() - 1] <= *keys[0]);
        }

        #[test]
        fn finds_the_last_key_up_to_another(
            keys in prop::collection::btree_set(key(), 0..20),
            searched in prop::collection::vec(key(), 1..20),
        ) {
            let keys: BTreeSet<Vec<u8>> = keys.into_iter().chain([Vec::new()]).collect();
            let keys: Vec<_> = keys.into_iter().collect();
            let bounds = Bounds::new(keys.iter().map(|key| &key[..]));
            for key in searched {
                let expected = keys.partition_point(|other| *other <= key) - 1;
                prop_assert_eq!(bounds.last_up_to(&key, |at| &keys[at][..]), expected);
            }
        }
    }
}
