//! The hash of the key space up to a revision, as `etcdutl hashkv` computes it.
//!
//! The hash must not depend on how many rows a compaction has deleted so far. So of
//! the rows up to the compacted revision it includes only the newest row of each key
//! as of the requested revision, and that only if it is not a delete.
//! etcd 3.7: `kvHasher`, `keyIndex.keep`.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;

use crate::bbolt::{self, Database};
use crate::fingerprint::{Fingerprint, Fingerprints};
use crate::schema::{
    self, Bucket, FINISHED_COMPACT_REV, KeyValue, RevisionKey, SCHEDULED_COMPACT_REV, revision_from_bytes,
};
use crate::{Buckets, Error};

/// A hash and its revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C of the rows.
    pub hash: u32,
    /// The hash covers the rows up to this revision.
    pub hash_revision: i64,
    /// The revision of the last compaction, -1 if there was none.
    pub compact_revision: i64,
}

/// Rows between two calls of `progress`.
const PROGRESS_EVERY: u64 = 1 << 14;

/// Hashes the rows of the bucket `key` up to a revision; 0 means the newest.
///
/// Calls `progress(done, total)` with numbers of bytes.
///
/// Memory: as [`Bucket::rows`](crate::bbolt::Bucket::rows). After a compaction also at most 96 bytes for each
/// live key, whatever its length.
///
/// # Errors
/// [`Error::Compacted`] and [`Error::FutureRevision`] when the file does not hold that revision;
/// [`Error::Image`], [`Error::BucketMissing`] and [`Error::Row`] when the file is damaged.
pub fn hash_kv(
    database: &Database,
    revision: i64,
    progress: &mut impl FnMut(u64, u64),
) -> Result<HashKv, Error> {
    let compacted = compacted(database)?;
    let of = 2 * database.image_len();
    let mut kept = Kept::default();
    let at = if revision == 0 { i64::MAX } else { revision };
    let mut current = compacted.max(1);
    let mut first = Rows::of(database)?;
    while let Some((key, value)) = first.next(&mut |done| progress(done, of))? {
        current = current.max(key.main);
        if compacted > 0 && key.main <= at {
            let row = KeyValue::parse(value);
            let row = row.map_err(|problem| Error::row(Bucket::Key, key.to_bytes().as_ref(), problem))?;
            kept.add(key, &row.key, first.ordinal);
        }
    }
    if revision > 0 && revision < compacted {
        return Err(Error::Compacted { revision, compacted });
    }
    if revision > current {
        return Err(Error::FutureRevision { revision, current });
    }
    let hash_revision = if revision == 0 { current } else { revision };
    let kept = kept.at(hash_revision);
    let mut hash = crc32c::crc32c(Bucket::Key.name().as_bytes());
    let mut rows = Rows::of(database)?;
    let done = first.rows.bytes_read();
    while let Some((key, value)) = rows.next(&mut |more| progress(done + more, of))? {
        if key.main > hash_revision {
            break;
        }
        let deleted = key.main <= compacted
            && kept.as_ref().is_some_and(|kept| kept.binary_search(&rows.ordinal).is_err());
        // etcd up to 3.5.15 deletes a tombstone at the compacted revision, newer releases keep it. So hashes ignore it.
        if deleted || key.main == compacted && key.tombstone {
            continue;
        }
        hash = crc32c::crc32c_append(hash, &rows.key);
        hash = crc32c::crc32c_append(hash, &value);
    }
    progress(of, of);
    Ok(HashKv { hash, hash_revision, compact_revision: compacted })
}

/// The revision of the last compaction, finished or not; -1 if there was none.
pub(crate) fn compacted(database: &Database) -> Result<i64, Error> {
    schema::bucket(database, Bucket::Meta)?;
    compacted_in(database)
}

/// As [`compacted`]. A missing bucket counts as empty.
pub(crate) fn compacted_in(buckets: &dyn Buckets) -> Result<i64, Error> {
    let mut compacted = -1;
    buckets.copy(Bucket::Meta.name().as_bytes(), &mut |key, value| {
        let is_finished = key == FINISHED_COMPACT_REV.as_bytes();
        if is_finished || key == SCHEDULED_COMPACT_REV.as_bytes() {
            let main =
                revision_from_bytes(value).map_err(|problem| Error::row(Bucket::Meta, key, problem))?;
            // etcd ignores a scheduled compaction of revision 0.
            if is_finished || main > 0 {
                compacted = compacted.max(main);
            }
        }
        Ok(())
    })?;
    Ok(compacted)
}

/// Finds the rows that a compaction keeps: the newest row of each key, unless it is a delete.
#[derive(Default)]
struct Kept {
    fingerprints: Fingerprints,
    /// For each live key the ordinal of its newest row.
    newest: HashMap<Fingerprint, u64>,
    /// The main revision of the last row.
    main: i64,
    /// The keys deleted at this revision.
    deleted: HashSet<Fingerprint>,
    /// The keys deleted and then put again at this revision.
    recreated: HashSet<Fingerprint>,
}

impl Kept {
    fn add(&mut self, revision: RevisionKey, key: &[u8], ordinal: u64) {
        if revision.main != self.main {
            self.main = revision.main;
            self.deleted.clear();
            self.recreated.clear();
        }
        let key = self.fingerprints.of(key);
        if revision.tombstone {
            self.newest.remove(&key);
            self.deleted.insert(key);
        } else {
            self.newest.insert(key, ordinal);
            if self.deleted.contains(&key) {
                self.recreated.insert(key);
            }
        }
    }

    /// The ordinals of the rows, ascending. `None` when no key is live: etcd then includes all rows in the hash.
    ///
    /// In etcd a key that `revision` itself deleted and put again is not live.
    fn at(mut self, revision: i64) -> Option<Vec<u64>> {
        if self.main == revision {
            for key in &self.recreated {
                self.newest.remove(key);
            }
        }
        let mut rows: Vec<u64> = self.newest.into_values().collect();
        rows.sort_unstable();
        Some(rows).filter(|rows| !rows.is_empty())
    }
}

/// The rows of the bucket `key`.
pub(crate) struct Rows<'a> {
    rows: bbolt::Rows<'a>,
    key: Bytes,
    /// The number of the last row, from 1.
    ordinal: u64,
}

impl<'a> Rows<'a> {
    pub(crate) fn of(database: &'a Database) -> Result<Self, Error> {
        let rows = schema::bucket(database, Bucket::Key)?.rows();
        Ok(Self { rows, key: Bytes::new(), ordinal: 0 })
    }

    pub(crate) fn next(
        &mut self,
        progress: &mut impl FnMut(u64),
    ) -> Result<Option<(RevisionKey, Bytes)>, Error> {
        let Some(row) = self.rows.next() else { return Ok(None) };
        let (key, value) = row?;
        self.key = key;
        self.ordinal += 1;
        if self.ordinal.is_multiple_of(PROGRESS_EVERY) {
            progress(self.rows.bytes_read());
        }
        let revision = RevisionKey::parse(&self.key);
        Ok(Some((revision.map_err(|problem| Error::row(Bucket::Key, &self.key, problem))?, value)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::tests::sample::{Compaction, OnDisk, Store};

    /// The rows that etcd's key index would keep. A life of a key is its changes from its creation to its delete.
    fn kept(store: &Store, revision: i64) -> BTreeSet<(i64, i64)> {
        let mut index: BTreeMap<&[u8], Vec<Vec<RevisionKey>>> = BTreeMap::new();
        for (at, kv) in &store.rows {
            let new = !index.contains_key(&kv.key[..]);
            let lives = index.entry(&kv.key).or_insert_with(|| vec![vec![]]);
            let last = lives.last_mut().expect("a life");
            if !at.tombstone {
                last.push(*at);
            } else if new || !last.is_empty() {
                last.push(*at);
                lives.push(vec![]);
            }
        }
        let newest = |lives: &Vec<Vec<RevisionKey>>| {
            let (last, ended) = lives.split_last().expect("a life");
            let life = ended.iter().find(|life| life.last().is_some_and(|end| end.main >= revision));
            let newest = life.unwrap_or(last).iter().rev().find(|at| at.main <= revision)?;
            (!newest.tombstone).then_some((newest.main, newest.sub))
        };
        index.values().filter_map(newest).collect()
    }

    fn naive(store: &Store, revision: i64, compacted: i64) -> u32 {
        let kept = kept(store, revision);
        let mut bytes = b"key".to_vec();
        for (at, kv) in store.rows.iter().filter(|(at, _)| at.main <= revision) {
            let deleted = at.main <= compacted && !kept.is_empty() && !kept.contains(&(at.main, at.sub));
            if deleted || at.main == compacted && at.tombstone {
                continue;
            }
            bytes.extend_from_slice(at.to_bytes().as_ref());
            bytes.extend_from_slice(&kv.to_bytes());
        }
        crc32c::crc32c(&bytes)
    }

    #[test]
    fn hashes_are_those_of_etcds_index() {
        for seed in 0..150 {
            let compaction =
                [Compaction::Never, Compaction::Finished, Compaction::Scheduled][seed as usize % 3];
            let store = Store::random(seed, compaction);
            let file = OnDisk::new(&store.memory().file());
            let database = Database::open(&file.path).expect("sound");
            let compacted = store.meta.scheduled_compact_rev.unwrap_or(-1);
            let hash = |revision| hash_kv(&database, revision, &mut |_, _| {});
            let revisions = compacted.max(1)..=store.revision;
            let step = 1 + (revisions.clone().count() / 8);
            for revision in revisions.step_by(step) {
                let found = hash(revision).expect("held");
                let hash = naive(&store, revision, compacted);
                let expected = HashKv { hash, hash_revision: revision, compact_revision: compacted };
                assert_eq!(found, expected, "seed {seed}, revision {revision}");
            }
            assert_eq!(hash(0).expect("held"), hash(store.revision).expect("held"), "seed {seed}");
            assert!(matches!(hash(store.revision + 1), Err(Error::FutureRevision { .. })));
            if compacted > 1 {
                assert!(matches!(hash(compacted - 1), Err(Error::Compacted { .. })));
            }
        }
    }

    /// Members have the same hash before and after a compaction has deleted its rows.
    #[test]
    fn the_hash_is_the_same_before_and_after_a_compaction_deletes_rows() {
        for seed in 0..60 {
            let hashes = [Compaction::Scheduled, Compaction::Finished].map(|compaction| {
                let mut store = Store::random(seed, compaction);
                // Without a live key etcd's hash includes all rows.
                store.begin();
                store.put(b"live", b"", 0);
                let file = OnDisk::new(&store.memory().file());
                let database = Database::open(&file.path).expect("sound");
                hash_kv(&database, 0, &mut |_, _| {}).expect("held")
            });
            assert_eq!(hashes[0], hashes[1], "seed {seed}");
        }
    }
}
