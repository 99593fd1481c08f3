//! A page of the index: neighbouring keys and their entries, packed.
//!
//! The common prefix of all keys on a page is stored once. A record is
//! `varint(suffix length) suffix entry` and ends where the next one begins. The
//! first bytes of the suffixes are also in a vector of their own, so that a
//! search reads few records.

use std::ops::Range;

use bytes::{BufMut, Bytes};
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::bounds::shared;
use super::entry::{Entry, has_history, is_tombstone};
use crate::Fault;

/// A page with more keys than this is split …
pub(super) const KEYS_MAX: usize = 128;
/// … and so is one with more bytes than this.
const BYTES_MAX: usize = 32 << 10;

/// True if an import adds a further key to a page with so many keys and bytes. It leaves a quarter free for later keys.
pub(super) fn has_room(keys: usize, bytes: usize) -> bool {
    keys < KEYS_MAX * 3 / 4 && bytes < BYTES_MAX * 3 / 4
}

/// The packed entries of neighbouring keys.
#[derive(Debug, Clone, Default)]
pub(super) struct Page {
    prefix: Vec<u8>,
    starts: Vec<Start>,
    data: Vec<u8>,
}

/// The beginning of a record.
#[derive(Debug, Clone, Copy)]
struct Start {
    /// The first four bytes of the suffix, see [`head`].
    head: u32,
    /// The position in `data`.
    at: u32,
}

/// The first four bytes of a suffix as a number that is ordered like the suffixes. Shorter ones are filled up with
/// zeros, so different suffixes may have the same number.
fn head(suffix: &[u8]) -> u32 {
    let mut bytes = [0; 4];
    let len = suffix.len().min(4);
    bytes[..len].copy_from_slice(&suffix[..len]);
    u32::from_be_bytes(bytes)
}

fn put_record(output: &mut impl BufMut, suffix: &[u8], entry: &[u8]) {
    encode_varint(suffix.len() as u64, output);
    output.put_slice(suffix);
    output.put_slice(entry);
}

impl Page {
    /// The number of keys on the page, including deleted keys that still have history.
    pub(super) fn len(&self) -> usize {
        self.starts.len()
    }

    /// The memory that the page uses, in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.prefix.capacity()
            + self.starts.capacity() * size_of::<Start>()
            + self.data.capacity()
    }

    /// Whether the page exceeds its limits and can be split.
    pub(super) fn is_full(&self) -> bool {
        self.len() > KEYS_MAX || self.data.len() > BYTES_MAX && self.len() > 1
    }

    /// The key at a position.
    pub(super) fn key(&self, at: usize) -> Bytes {
        let (suffix, _) = self.record(at);
        let mut key = Vec::with_capacity(self.prefix.len() + suffix.len());
        key.extend_from_slice(&self.prefix);
        key.extend_from_slice(suffix);
        key.into()
    }

    /// The length of the key at a position.
    pub(super) fn key_len(&self, at: usize) -> usize {
        self.prefix.len() + self.record(at).0.len()
    }

    /// The entry at a position, encoded.
    pub(super) fn entry(&self, at: usize) -> &[u8] {
        self.record(at).1
    }

    /// The keys with records that a compaction at the main revision `to` can delete, and their entries.
    pub(super) fn entries_to_compact(&self, to: i64) -> Result<Vec<(Bytes, Entry)>, Fault> {
        let mut entries = Vec::new();
        for at in (0..self.len()).filter(|at| has_history(self.entry(*at))) {
            let entry = Entry::decode(self.entry(at))?;
            if entry.can_be_compacted(to)? {
                entries.push((self.key(at), entry));
            }
        }
        Ok(entries)
    }

    /// The position of a key, or the position at which it would be inserted.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let shared = &self.prefix[..self.prefix.len().min(key.len())];
        match key[..shared.len()].cmp(shared) {
            std::cmp::Ordering::Less => return Err(0),
            std::cmp::Ordering::Greater => return Err(self.len()),
            std::cmp::Ordering::Equal if key.len() < self.prefix.len() => return Err(0),
            std::cmp::Ordering::Equal => {}
        }
        let suffix = &key[self.prefix.len()..];
        let wanted = head(suffix);
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = (low + high) / 2;
            let order = self.starts[middle].head.cmp(&wanted);
            match order.then_with(|| self.record(middle).0.cmp(suffix)) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    /// The entry of a key, encoded.
    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.search(key).ok().map(|at| self.entry(at))
    }

    /// Sets the entry of a key. Returns true if the key is new on the page.
    pub(super) fn set(&mut self, key: &[u8], entry: &[u8]) -> bool {
        if !key.starts_with(&self.prefix) {
            self.shorten_prefix(key);
        }
        match self.search(key) {
            Ok(at) => {
                let (_, to) = self.bounds(at);
                self.splice(to - self.entry(at).len()..to, entry.len(), at + 1).copy_from_slice(entry);
                false
            }
            Err(at) => {
                if self.starts.is_empty() {
                    self.prefix = key.to_vec();
                }
                let suffix = &key[self.prefix.len()..];
                let len = encoded_len_varint(suffix.len() as u64) + suffix.len() + entry.len();
                let from = self.start(at);
                self.starts.insert(at, Start { head: head(suffix), at: from as u32 });
                put_record(&mut self.splice(from..from, len, at + 1), suffix, entry);
                true
            }
        }
    }

    /// Adds a key that is greater than all others.
    pub(super) fn push(&mut self, key: &[u8], entry: &[u8]) {
        debug_assert_eq!(self.search(key), Err(self.len()), "the keys of a page are sorted");
        if self.starts.is_empty() {
            self.prefix = key.to_vec();
        } else if !key.starts_with(&self.prefix) {
            self.shorten_prefix(key);
        }
        self.push_suffix(&key[self.prefix.len()..], entry);
    }

    fn push_suffix(&mut self, suffix: &[u8], entry: &[u8]) {
        self.starts.push(Start { head: head(suffix), at: self.data.len() as u32 });
        put_record(&mut self.data, suffix, entry);
    }

    /// Removes a key from the page. Returns true if the key was there.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        let Ok(at) = self.search(key) else { return false };
        let (from, to) = self.bounds(at);
        self.starts.remove(at);
        self.splice(from..to, 0, at);
        true
    }

    /// The number of pages into which a full page is split.
    pub(super) fn parts(&self) -> usize {
        let by_keys = self.len().div_ceil(KEYS_MAX * 3 / 4);
        by_keys.max(self.data.len().div_ceil(BYTES_MAX * 3 / 4)).clamp(2, self.len().max(2))
    }

    /// The number of live keys.
    pub(super) fn live(&self) -> u32 {
        (0..self.len()).map(|at| u32::from(!is_tombstone(self.entry(at)))).sum()
    }

    /// Frees memory that was reserved but not used while the page was loaded.
    pub(super) fn shrink(&mut self) {
        self.starts.shrink_to_fit();
        self.data.shrink_to_fit();
    }

    /// A page of the keys at positions `from..to`.
    pub(super) fn slice(&self, from: usize, to: usize) -> Page {
        let mut page = Page::default();
        if from == to {
            return page;
        }
        let first = self.record(from).0;
        let last = self.record(to - 1).0;
        let shared = shared(first, last);
        page.prefix = [&self.prefix, &first[..shared]].concat();
        page.starts.reserve_exact(to - from);
        page.data.reserve_exact(self.start(to) - self.start(from) - shared * (to - from));
        for (suffix, entry) in (from..to).map(|at| self.record(at)) {
            page.push_suffix(&suffix[shared..], entry);
        }
        page
    }

    fn shorten_prefix(&mut self, key: &[u8]) {
        let shared = shared(&self.prefix, key);
        let moved = self.prefix[shared..].to_vec();
        let mut data = Vec::with_capacity(self.data.len() + self.len() * (moved.len() + 1));
        let mut starts = Vec::with_capacity(self.len() + 1);
        for at in 0..self.len() {
            let (suffix, entry) = self.record(at);
            let at = data.len();
            encode_varint((moved.len() + suffix.len()) as u64, &mut data);
            let from = data.len();
            data.extend_from_slice(&moved);
            data.extend_from_slice(suffix);
            starts.push(Start { head: head(&data[from..]), at: at as u32 });
            data.extend_from_slice(entry);
        }
        self.prefix.truncate(shared);
        self.data = data;
        self.starts = starts;
    }

    fn bounds(&self, at: usize) -> (usize, usize) {
        (self.start(at), self.start(at + 1))
    }

    /// The position in `data` of a record, or the end behind the last one.
    fn start(&self, at: usize) -> usize {
        self.starts.get(at).map_or(self.data.len(), |start| start.at as usize)
    }

    fn record(&self, at: usize) -> (&[u8], &[u8]) {
        let (from, to) = self.bounds(at);
        let mut record = &self.data[from..to];
        let suffix = decode_varint(&mut record).expect("set wrote the length") as usize;
        record.split_at(suffix)
    }

    /// Replaces the bytes `old` with `len` bytes, which the caller must fill. Adjusts the starts of all records from
    /// position `behind` on.
    fn splice(&mut self, old: Range<usize>, len: usize, behind: usize) -> &mut [u8] {
        let new = old.start..old.start + len;
        if new != old {
            // `Vec::splice` would copy byte by byte.
            let rest = old.end..self.data.len();
            self.data.resize(rest.end.max(new.end + rest.len()), 0);
            self.data.copy_within(rest.clone(), new.end);
            self.data.truncate(new.end + rest.len());
            for start in &mut self.starts[behind..] {
                start.at = (start.at as usize + new.end - old.end) as u32;
            }
        }
        &mut self.data[new]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn entry(byte: u8, len: usize) -> Vec<u8> {
        vec![byte; len]
    }

    proptest! {
        #[test]
        fn behaves_as_a_map(
            changes in prop::collection::vec(("[ab]{0,5}", any::<u8>(), 0..40usize, any::<bool>()), 1..200),
            cut in 0..100usize,
        ) {
            let mut page = Page::default();
            let mut map = BTreeMap::new();
            for (key, byte, len, keep) in changes {
                if keep {
                    let new = page.set(key.as_bytes(), &entry(byte, len));
                    prop_assert_eq!(new, map.insert(key, entry(byte, len)).is_none());
                } else {
                    prop_assert_eq!(page.remove(key.as_bytes()), map.remove(&key).is_some());
                }
            }
            let read = |page: &Page| -> Vec<_> {
                (0..page.len()).map(|at| (page.key(at).to_vec(), page.entry(at).to_vec())).collect()
            };
            let expected: Vec<_> = map.iter().map(|(k, v)| (k.clone().into_bytes(), v.clone())).collect();
            prop_assert_eq!(read(&page), expected.clone());
            for (key, value) in &map {
                prop_assert_eq!(page.get(key.as_bytes()), Some(&value[..]));
            }
            let cut = cut.min(page.len());
            let low = page.slice(0, cut);
        let high = page.slice(cut, page.len());
            prop_assert_eq!([read(&low), read(&high)].concat(), expected);
        }
    }
}
