//! etcd's hashes of the state: HashKV and Hash.
//!
//! [`HashKv`] covers the records up to a revision. For the same history it equals
//! etcd's, bit for bit: records are stored in etcd's encoding, and records that a
//! compaction has yet to delete are left out. The Hash call covers all data, with
//! the names and encoding of etcd's buckets.
//!
//! One difference is deliberate. etcd computes a hash during each compaction,
//! before it deletes. Later it answers HashKV at exactly that revision with this
//! hash, which covers the records since the previous compaction, including
//! deleted ones. Here a compaction does not read the whole database: its cost
//! depends on the number of deleted records. So HashKV at a compacted revision is
//! computed like at any other revision.

use std::collections::HashSet;

use bytes::Bytes;
use snapshot::bbolt::{Source, Visitor};
use snapshot::schema::{Bucket, CONSISTENT_INDEX, QUOTA, STORAGE_VERSION, TERM};

use crate::cancel::is_wanted;
use crate::mvcc::{Query, Rows, View};
use crate::snapshot::{ExportError, Image};
use crate::storage::Storage;
use crate::{Fault, KeyRange, Refusal, Revision};

/// The answer to a HashKV request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C of the records.
    pub hash: u32,
    /// The revision of the last compaction; -1 if there was none.
    pub compact_revision: i64,
    /// The hash covers the records up to this revision.
    pub hash_revision: i64,
    /// The current revision of the store.
    pub current: i64,
}

/// How many bytes of rows are read at once.
const CHUNK: usize = 1 << 20;

/// Hashes the records up to a revision; 0 means the current one.
pub(crate) fn kv(view: &View, revision: i64) -> Result<Result<HashKv, Refusal>, Fault> {
    let compacted = view.compacted();
    let current = view.revision();
    if revision > 0 && revision < compacted {
        return Ok(Err(Refusal::Compacted));
    }
    if revision > current {
        return Ok(Err(Refusal::FutureRevision));
    }
    let revision = if revision == 0 { current } else { revision };
    let mut crc = crc32c::crc32c(b"key");
    let mut add = |(revision, tombstone, row): &Row| {
        crc = crc32c::crc32c_append(crc, revision.to_key(*tombstone).as_ref());
        crc = crc32c::crc32c_append(crc, row);
    };
    let mut rows = view
        .scan_revisions(0)
        .take_while(|row| is_wanted() && !matches!(row, Ok((at, ..)) if at.main > revision));
    let mut next = rows.next().transpose()?;
    if matches!(&next, Some((at, ..)) if at.main <= compacted) {
        let kept = Kept::at(view, revision)?;
        // The records of one command are handled together: it puts a key at most once.
        let mut group: Vec<Row> = Vec::new();
        while let Some(row) = next.take_if(|(at, ..)| at.main <= compacted) {
            if group.first().is_some_and(|first| first.0.main != row.0.main) {
                kept.filter(&std::mem::take(&mut group))?.into_iter().for_each(&mut add);
            }
            group.push(row);
            next = rows.next().transpose()?;
        }
        kept.filter(&group)?.into_iter().for_each(&mut add);
    }
    while let Some(row) = next {
        add(&row);
        next = rows.next().transpose()?;
    }
    Ok(Ok(HashKv { hash: crc, compact_revision: compacted, hash_revision: revision, current }))
}

impl View {
    /// [`Reader::hash_kv`](crate::Reader::hash_kv) of this view, also after a later compaction.
    ///
    /// # Errors
    /// The same.
    pub fn hash_kv(&self, revision: i64) -> Result<Result<HashKv, Refusal>, Fault> {
        kv(self, revision)
    }
}

/// A record: its revision, whether it is a delete, and its encoded form.
type Row = (Revision, bool, Bytes);

/// Decides which records up to the compacted revision are hashed: the newest one of each key, unless it is a delete.
struct Kept<'a> {
    view: &'a View,
    /// "Newest" means the newest one at this revision.
    at: i64,
    /// The main revisions of the hashed records up to the compacted revision, sorted.
    mains: Vec<i64>,
}

impl<'a> Kept<'a> {
    fn at(view: &'a View, revision: i64) -> Result<Self, Fault> {
        // The range includes the empty key. Clients cannot write it, but a restore that raises the revision does.
        let everything = || KeyRange::From(Bytes::new());
        let range = |at| {
            let query = Query { revision: at, keys_only: true, ..Query::all(everything()) };
            view.range(&query)?.map_err(|refusal| Fault::Corrupt {
                what: "hash",
                detail: format!("revision {at} is refused: {refusal}"),
            })
        };
        let mut at = revision;
        let mut rows = range(at)?;
        // Without a live key, etcd hashes all records that its compaction has not deleted. For this rule, a key that
        // was deleted and put again in the requested revision is not live.
        let deleted = deleted_at(view, revision)?;
        if rows.count <= deleted.len() as i64 && keys(range(at)?)?.is_subset(&deleted) {
            at = view.compacted();
            rows = range(at)?;
        }
        let mut mains = Vec::new();
        while is_wanted()
            && let Some(chunk) = rows.next_chunk(CHUNK)?
        {
            for row in chunk {
                mains.extend(Some(mod_revision(row)?).filter(|main| *main <= view.compacted()));
            }
        }
        mains.sort_unstable();
        Ok(Self { view, at, mains })
    }

    /// Returns the hashed records among the records of one command.
    fn filter<'r>(&self, group: &'r [Row]) -> Result<Vec<&'r Row>, Fault> {
        let Some((first, ..)) = group.first() else { return Ok(vec![]) };
        let from = self.mains.partition_point(|main| *main < first.main);
        let to = self.mains.partition_point(|main| *main <= first.main);
        let puts = group.iter().filter(|(_, tombstone, _)| !tombstone);
        if to - from == puts.clone().count() {
            return Ok(puts.collect());
        }
        let mut counting = Vec::with_capacity(to - from);
        if to > from {
            for row in puts {
                if self.is_newest(row)? {
                    counting.push(row);
                }
            }
        }
        Ok(counting)
    }

    fn is_newest(&self, (revision, _, row): &Row) -> Result<bool, Fault> {
        let kv = decode(row.clone())?;
        let query = Query { revision: self.at, keys_only: true, ..Query::all(KeyRange::Single(kv.key)) };
        let Ok(mut rows) = self.view.range(&query)? else { return Ok(false) };
        let newest = rows.next_chunk(CHUNK)?.and_then(|chunk| chunk.into_iter().next());
        Ok(newest.map(mod_revision).transpose()? == Some(revision.main))
    }
}

/// The keys that a revision deleted, including keys that it put again afterwards.
fn deleted_at(view: &View, revision: i64) -> Result<HashSet<Bytes>, Fault> {
    let rows = view.scan_revisions(revision);
    rows.take_while(|row| !matches!(row, Ok((at, ..)) if at.main > revision))
        .filter(|row| !matches!(row, Ok((_, false, _))))
        .map(|row| Ok(decode(row?.2)?.key))
        .collect()
}

fn keys(mut rows: Rows) -> Result<HashSet<Bytes>, Fault> {
    let mut keys = HashSet::new();
    while is_wanted()
        && let Some(chunk) = rows.next_chunk(CHUNK)?
    {
        for row in chunk {
            keys.insert(decode(row)?.key);
        }
    }
    Ok(keys)
}

fn decode(row: Bytes) -> Result<proto::mvccpb::KeyValue, Fault> {
    prost::Message::decode(row)
        .map_err(|e: prost::DecodeError| Fault::Corrupt { what: "record", detail: e.to_string() })
}

fn mod_revision(row: Bytes) -> Result<i64, Fault> {
    Ok(decode(row)?.mod_revision)
}

/// Hashes all rows of etcd's buckets, except for `consistent_index`, `term` and `storageVersion`: these differ between
/// members at the same revision. Our row for the quota is left out too.
pub(crate) fn all(storage: &Storage) -> Result<u32, Fault> {
    let image = Image::of(storage, &is_wanted)?;
    let mut hasher = Hasher::default();
    match image.visit(&mut hasher) {
        Ok(()) | Err(ExportError::Unwanted) => Ok(hasher.crc),
        Err(ExportError::Fault(fault)) => Err(fault),
        Err(other) => Err(Fault::Corrupt { what: "hash", detail: other.to_string() }),
    }
}

#[derive(Default)]
struct Hasher {
    crc: u32,
    in_meta: bool,
}

impl Visitor<ExportError> for Hasher {
    fn bucket(&mut self, name: &[u8]) -> Result<(), ExportError> {
        self.in_meta = name == Bucket::Meta.name().as_bytes();
        self.crc = crc32c::crc32c_append(self.crc, name);
        Ok(())
    }

    fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), ExportError> {
        let left_out = [CONSISTENT_INDEX, TERM, STORAGE_VERSION, QUOTA];
        if !(self.in_meta && left_out.iter().any(|name| key == name.as_bytes())) {
            self.crc = crc32c::crc32c_append(self.crc, key);
            self.crc = crc32c::crc32c_append(self.crc, value);
        }
        Ok(())
    }
}
