//! Caches rows that were read or written recently, by revision.
//!
//! A row never changes, so the cache needs no invalidation. Range reads and
//! watches use it. Written rows leave it after a short time, unless they are read
//! again: a load that only writes needs little memory.
//!
//! The index has only the position and the length of a replaced record. So the cache also keeps the other fields of
//! replaced records that are large or were read, without their values. A list of names at an old revision then need not read those values.

use std::collections::VecDeque;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::{Cache, DefaultLifecycle};

use super::record::Record;
use crate::Revision;

/// The memory that a cached row needs in addition to its own bytes.
pub(super) const OVERHEAD: usize = 96;
/// Written rows may use this part of the cache: one fourth.
const WRITTEN_PART: usize = 4;
/// They also use no more than this part of the size of all data …
const WRITTEN_PART_OF_DATA: usize = 16;
/// … unless this is less than so many bytes.
const WRITTEN_MIN: usize = 2 << 20;
/// A watch caches the rows of changing keys up to this size. Each would cost it a whole block of the database.
const FOLLOWED_BYTES_MAX: usize = 2 << 10;
/// The number of long lists that are remembered.
const LISTS_MAX: usize = 16;
/// A write keeps the fields of the record that it replaces if its value has at least so many bytes. For a smaller value, that
/// would be a noticeable part of a put.
const LARGE_VALUE_BYTES: usize = 4 << 10;
/// These fields may use this part of the cache: one sixteenth.
const REPLACED_PART: usize = 16;
/// The memory for the fields of one record.
const REPLACED_BYTES: usize = size_of::<Record>() + OVERHEAD / 2;

#[derive(Clone)]
struct ByBytes;

impl Weighter<Revision, Bytes> for ByBytes {
    fn weight(&self, _: &Revision, row: &Bytes) -> u64 {
        (row.len() + OVERHEAD) as u64
    }
}

#[derive(Clone)]
struct ByFields;

impl Weighter<Revision, Record> for ByFields {
    fn weight(&self, _: &Revision, _: &Record) -> u64 {
        REPLACED_BYTES as u64
    }
}

/// Hashes revisions. No client chooses them freely, so a fast hash is safe.
#[derive(Default)]
struct RevisionHasher(u64);

impl Hasher for RevisionHasher {
    fn write_i64(&mut self, number: i64) {
        // The golden ratio in 64 bits. The fold also brings the high bits, which the product mixes best, to the low
        // ones.
        let product = u128::from(self.0 ^ number as u64) * 0x9e37_79b9_7f4a_7c15;
        self.0 = (product >> 64) as u64 ^ product as u64;
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_i64(i64::from(*byte)));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Encoded `mvccpb.KeyValue`s, limited in bytes.
pub(super) struct RowCache {
    /// Rows that were read from the database.
    read: Cache<Revision, Bytes, ByBytes, BuildHasherDefault<RevisionHasher>>,
    /// The fields of records that are no longer the newest ones of their keys.
    replaced: Cache<Revision, Record, ByFields, BuildHasherDefault<RevisionHasher>>,
    written: Mutex<Written>,
    /// The main revision of the oldest row in `written`. Most reads of older rows need no lock.
    oldest_written: AtomicI64,
    /// Checksums of the first keys of the last long lists, newest first.
    lists: Mutex<VecDeque<u32>>,
}

/// The rows of the last commits, oldest first. Adding a commit costs nearly nothing, even if nobody reads its rows.
struct Written {
    commits: VecDeque<Commit>,
    bytes: usize,
    bytes_max: usize,
}

struct Commit {
    /// The revision of the first row, so that a search need not read the rows of other commits.
    first: Revision,
    /// In the order of their revisions, and never empty.
    rows: Vec<(Revision, Bytes)>,
    bytes: usize,
}

impl RowCache {
    /// A cache for up to `bytes_max` bytes.
    pub(super) fn new(bytes_max: usize) -> Self {
        let written = bytes_max / WRITTEN_PART;
        let replaced = bytes_max / REPLACED_PART;
        let read = bytes_max - written - replaced;
        // The cache grows with its rows: an idle member does not need memory for a full cache.
        Self {
            read: Cache::with(1024, read as u64, ByBytes, Default::default(), DefaultLifecycle::default()),
            replaced: Cache::with(
                1024,
                replaced as u64,
                ByFields,
                Default::default(),
                DefaultLifecycle::default(),
            ),
            written: Mutex::new(Written { commits: VecDeque::new(), bytes: 0, bytes_max: written }),
            oldest_written: AtomicI64::new(i64::MAX),
            lists: Mutex::default(),
        }
    }

    pub(super) fn get(&self, revision: Revision) -> Option<Bytes> {
        if revision.main >= self.oldest_written.load(Ordering::Relaxed)
            && let Some(row) = self.written.lock().get(revision)
        {
            return Some(row);
        }
        self.read.get(&revision)
    }

    /// Adds a row that was read. `row` must own its bytes: a slice would keep the whole buffer in memory that it
    /// belongs to.
    pub(super) fn insert(&self, revision: Revision, row: Bytes) {
        self.read.insert(revision, row);
    }

    /// The fields of a replaced record.
    pub(super) fn replaced(&self, revision: Revision) -> Option<Record> {
        self.replaced.get(&revision)
    }

    /// Adds the fields of a replaced record.
    pub(super) fn add_replaced(&self, record: Record) {
        self.replaced.insert(record.modified, record);
    }

    /// Adds the fields of a record that a write replaces, if its value is large.
    pub(super) fn add_replaced_if_large(&self, record: Record) {
        if record.value_len as usize >= LARGE_VALUE_BYTES {
            self.add_replaced(record);
        }
    }

    /// Removes the row of a key, and adds its next row if that is small and was just written.
    pub(super) fn follow(&self, old: Revision, new: Revision) {
        self.read.remove(&old);
        let row = self.written.lock().get(new);
        if let Some(row) = row.filter(|row| row.len() <= FOLLOWED_BYTES_MAX) {
            self.insert(new, row);
        }
    }

    /// The bytes that read rows may use, but do not use now.
    pub(super) fn unused_bytes(&self) -> usize {
        self.read.capacity().saturating_sub(self.read.weight()) as usize
    }

    /// The bytes that read rows may use.
    pub(super) fn capacity(&self) -> usize {
        self.read.capacity() as usize
    }

    /// Notes a long list by its first key. Returns true if one of the last lists had the same.
    pub(super) fn is_repeated(&self, start: &[u8]) -> bool {
        let list = crc32c::crc32c(start);
        let mut lists = self.lists.lock();
        let is_repeated = lists.contains(&list);
        lists.push_front(list);
        lists.truncate(LISTS_MAX);
        is_repeated
    }

    /// Adds the rows of a commit, in the order of their revisions. Each one must own its bytes. `data_bytes` is the
    /// size of all data.
    pub(super) fn add_commit(&self, rows: Vec<(Revision, Bytes)>, data_bytes: usize) {
        if rows.is_empty() {
            return;
        }
        let bytes = rows.capacity() * size_of::<(Revision, Bytes)>();
        let bytes = bytes + rows.iter().map(|(_, row)| row.len() + OVERHEAD).sum::<usize>();
        let mut written = self.written.lock();
        written.bytes += bytes;
        written.commits.push_back(Commit { first: rows[0].0, rows, bytes });
        let mut removed = Vec::new();
        let bytes_max = (data_bytes / WRITTEN_PART_OF_DATA).max(WRITTEN_MIN).min(written.bytes_max);
        while written.bytes > bytes_max
            && let Some(commit) = written.commits.pop_front()
        {
            written.bytes -= commit.bytes;
            removed.push(commit);
        }
        let oldest = written.commits.front().map_or(i64::MAX, |commit| commit.first.main);
        self.oldest_written.store(oldest, Ordering::Relaxed);
        // Frees the removed rows only after the lock.
        drop(written);
    }
}

impl Written {
    fn get(&self, revision: Revision) -> Option<Bytes> {
        let until = self.commits.partition_point(|commit| commit.first <= revision);
        let rows = &self.commits[until.checked_sub(1)?].rows;
        let at = rows.binary_search_by_key(&revision, |(revision, _)| *revision).ok()?;
        Some(rows[at].1.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_rows_get_more_memory_when_the_data_grows() {
        let cache = RowCache::new(64 << 20);
        let mut mains = 1..;
        let row = Bytes::from(vec![0; 100_000]);
        for (data_bytes, expected) in [(0, WRITTEN_MIN), (128 << 20, 8 << 20), (1 << 30, 16 << 20)] {
            for main in mains.by_ref().take(200) {
                cache.add_commit(vec![(Revision { main, sub: 0 }, row.clone())], data_bytes);
            }
            let bytes = cache.written.lock().bytes;
            assert!((expected - 2 * row.len()..=expected).contains(&bytes), "{bytes} for {data_bytes}");
        }
    }

    #[test]
    fn keeps_the_rows_of_the_last_commits_and_rows_that_were_read() {
        let cache = RowCache::new(1 << 20);
        let at = |main, sub| Revision { main, sub };
        let row = |main: i64, sub: i64| Bytes::from(format!("{main}.{sub}").repeat(1000));
        // Each commit has two transactions of three puts, and a delete between them.
        for main in (2..2000).step_by(3) {
            let rows = [main, main + 2].into_iter().flat_map(|main| (0..3).map(move |sub| (main, sub)));
            cache.add_commit(rows.map(|(main, sub)| (at(main, sub), row(main, sub))).collect(), usize::MAX);
        }
        assert!(cache.written.lock().bytes <= (1 << 20) / WRITTEN_PART);
        assert_eq!(cache.get(at(2, 0)), None);
        assert_eq!(cache.get(at(1998, 0)), None, "a delete");
        for sub in 0..3 {
            assert_eq!(cache.get(at(1999, sub)), Some(row(1999, sub)));
            assert_eq!(cache.get(at(1997, sub)), Some(row(1997, sub)));
        }
        assert_eq!(cache.get(at(1999, 3)), None);
        cache.insert(at(2, 0), row(2, 0));
        assert_eq!(cache.get(at(2, 0)), Some(row(2, 0)));
    }

    #[test]
    fn only_the_newest_small_row_of_a_watched_key_stays() {
        let cache = RowCache::new(1 << 20);
        let at = |main| Revision { main, sub: 0 };
        for (old, new, len) in [(1, 3, 500), (3, 4, 500), (2, 5, 5_000)] {
            cache.add_commit(vec![(at(new), vec![0; len].into())], 0);
            cache.follow(at(old), at(new));
        }
        // This pushes all written rows out.
        cache.add_commit(vec![(at(6), vec![0; 1 << 20].into())], 0);
        assert_eq!([3, 4, 5].map(|main| cache.get(at(main)).is_some()), [false, true, false]);
    }
}
