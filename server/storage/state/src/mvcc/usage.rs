//! The number and the size of the keys with some prefixes.
//!
//! The writer counts a prefix when a command first needs it, and then follows each change. So this is only a cache: its
//! content never decides a result.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::rows::Hit;
use super::{Mvcc, View};
use crate::cancel::is_wanted;
use crate::{Fault, KeyRange};

/// The memory of the cache, in bytes. Above it, only the prefixes stay that take long to count.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// The memory of an entry without its prefix, in bytes.
const ENTRY_BYTES: usize = 80;
/// A prefix with fewer keys is counted quickly.
const FEW_KEYS: u64 = 1000;

/// The live keys with a prefix.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Their number.
    pub keys: u64,
    /// The length of the keys and their newest values.
    pub bytes: u64,
}

impl Usage {
    fn add(&mut self, hit: &Hit) {
        self.keys += 1;
        self.bytes += (hit.key.len() + hit.value_len) as u64;
    }
}

/// The usage of the prefixes that commands have needed.
#[derive(Default)]
pub(super) struct Usages {
    by_prefix: BTreeMap<Vec<u8>, Usage>,
    /// The memory of the entries that were added since the last cleanup.
    added_bytes: usize,
}

impl Usages {
    /// Follows the change of a key, with the lengths of its value before and after. `None`: the key does not exist.
    pub fn change(&mut self, key: &[u8], before: Option<u32>, after: Option<u32>) {
        let of = |value: Option<u32>| value.map_or((0, 0), |len| (1, key.len() as u64 + u64::from(len)));
        let before = of(before);
        let after = of(after);
        // All further prefixes of the key are prefixes of `rest`.
        let mut rest = key;
        while let Some((prefix, usage)) =
            self.by_prefix.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(rest))).next_back()
        {
            let mut common = prefix.iter().zip(rest).take_while(|(a, b)| a == b).count();
            if common == prefix.len() {
                *usage =
                    Usage { keys: usage.keys - before.0 + after.0, bytes: usage.bytes - before.1 + after.1 };
                let Some(shorter) = common.checked_sub(1) else { return };
                common = shorter;
            }
            rest = &rest[..common];
        }
    }

    fn insert(&mut self, prefix: &[u8], usage: Usage) {
        self.added_bytes += ENTRY_BYTES + prefix.len();
        if self.added_bytes > CACHE_BYTES_MAX {
            self.by_prefix.retain(|_, usage| usage.keys >= FEW_KEYS);
            self.added_bytes = 0;
        }
        self.by_prefix.insert(prefix.to_vec(), usage);
    }
}

impl Mvcc {
    /// The usage of a prefix, including staged changes. The first call for a prefix reads its part of the index.
    pub(crate) fn usage(&mut self, prefix: &[u8]) -> Result<Usage, Fault> {
        if let Some(usage) = self.usages.by_prefix.get(prefix) {
            return Ok(*usage);
        }
        let mut usage = Usage::default();
        self.batch();
        self.walk(&KeyRange::with_prefix(prefix), i64::MAX, &mut |hit| {
            usage.add(&hit);
            Ok(true)
        })?;
        self.usages.insert(prefix, usage);
        Ok(usage)
    }
}

impl View {
    /// The usage of a prefix. Reads its part of the index. Ends early, with too little, if the result is no longer
    /// [wanted](crate::cancel).
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn usage(&self, prefix: &[u8]) -> Result<Usage, Fault> {
        let mut usage = Usage::default();
        self.lookup().walk(&KeyRange::with_prefix(prefix), self.revision(), &mut |hit| {
            usage.add(&hit);
            Ok(is_wanted())
        })?;
        Ok(usage)
    }
}
