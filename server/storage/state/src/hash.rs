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
use crate::storage::{Cursor, Storage};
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
/// A step over so many records costs about as much as a new search.
const STEPS_MAX: i64 = 8;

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
    let mut add = |key: &[u8], row: &[u8]| {
        crc = crc32c::crc32c_append(crc, key);
        crc = crc32c::crc32c_append(crc, row);
    };
    if revision > 0 {
        let mut records = view.records_up_to(revision);
        visit_each(&mut records, &kept(view, revision)?, &mut add)?;
        visit_from(&mut records, compacted + 1, &mut add)?;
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

/// The records up to the compacted revision that a hash at `revision` covers, sorted: the newest one of each key, unless it
/// is a delete.
fn kept(view: &View, revision: i64) -> Result<Vec<Revision>, Fault> {
    if view.compacted() <= 0 {
        return Ok(Vec::new());
    }
    // Without a live key, etcd hashes all records that its compaction has not deleted.
    let newest_at = if has_live_key(view, revision)? { revision } else { view.compacted() };
    view.live_since_compaction(newest_at)
}

/// True if a key is live at a revision. For etcd, a key that this revision has deleted and put again is not live.
fn has_live_key(view: &View, revision: i64) -> Result<bool, Fault> {
    let deleted = deleted_at(view, revision)?;
    // The range includes the empty key. Clients cannot write it, but a restore that raises the revision does.
    let everything = Query::all(KeyRange::From(Bytes::new()));
    let query = Query { revision, keys_only: true, limit: deleted.len() as i64 + 1, ..everything };
    let rows = view.range(&query)?.map_err(|refusal| Fault::Corrupt {
        what: "hash",
        detail: format!("revision {revision} is refused: {refusal}"),
    })?;
    Ok(rows.len() > deleted.len() || !keys(rows)?.is_subset(&deleted))
}

/// Visits the puts at these sorted revisions. A missing one changes the hash, so it is no fault here.
///
/// The other records between them are deleted, or will be. RocksDB would step over each deleted one until it has merged it
/// away. So the cursor jumps over large gaps.
fn visit_each(
    records: &mut Cursor<'_>,
    revisions: &[Revision],
    visit: &mut impl FnMut(&[u8], &[u8]),
) -> Result<(), Fault> {
    let mut visited = None;
    for &revision in revisions.iter().take_while(|_| is_wanted()) {
        let wanted = revision.to_key(false);
        let wanted = wanted.as_ref();
        let mut found = match visited.take() {
            Some(before) if are_near(before, revision) => records.next()?,
            _ => records.at_or_after(wanted)?,
        };
        while found.is_some_and(|(key, _)| key < wanted) {
            found = records.next()?;
        }
        if let Some((key, row)) = found.filter(|(key, _)| *key == wanted) {
            visit(key, row);
            visited = Some(revision);
        }
    }
    Ok(())
}

/// True if there seem to be few records between two revisions.
fn are_near(earlier: Revision, later: Revision) -> bool {
    let steps = match later.main - earlier.main {
        0 => later.sub - earlier.sub,
        commands => commands.saturating_add(later.sub),
    };
    steps <= STEPS_MAX
}

/// Visits all records from a main revision on.
fn visit_from(
    records: &mut Cursor<'_>,
    main: i64,
    visit: &mut impl FnMut(&[u8], &[u8]),
) -> Result<(), Fault> {
    let mut found = records.at_or_after(Revision { main, sub: 0 }.to_key(false).as_ref())?;
    while let Some((key, row)) = found.filter(|_| is_wanted()) {
        Revision::from_key(key)?;
        visit(key, row);
        found = records.next()?;
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::sample::Sample;
    use crate::storage::Column;

    /// Regression: a hash read the old rows of all keys that had changed since its revision, only to learn their revisions.
    #[test]
    fn the_index_alone_tells_which_compacted_records_count() {
        let mut sample = Sample::new();
        sample.put(&["a", "b"], 1);
        let compacted = sample.put(&["b"], 1);
        sample.put(&["a", "b"], 1);
        sample.mvcc.compact(compacted).expect("a known revision");
        sample.commit();
        sample.reopen();
        sample.erase(Column::Rev);
        let revisions = sample.view().live_since_compaction(compacted).expect("read");
        assert_eq!(revisions, [2, 3].map(|main| Revision { main, sub: 0 }));
    }

    /// The check for corruption must get a hash from such a member, to compare it.
    #[test]
    fn a_lost_record_changes_only_the_hash() {
        let mut sample = Sample::new();
        let compacted = sample.put(&["a", "b"], 1);
        sample.mvcc.compact(compacted).expect("a known revision");
        sample.commit();
        let hash = || kv(&sample.view(), 0).expect("read").expect("the newest revision").hash;
        let whole = hash();
        sample.erase(Column::Rev);
        assert_ne!(hash(), whole);
    }

    /// Regression: just after a compaction, a hash stepped over all deleted records.
    #[test]
    fn the_cursor_jumps_over_large_gaps() {
        let at = |main, sub| Revision { main, sub };
        for (later, is_near) in
            [(at(2, 21), true), (at(3, 1), true), (at(2, 90), false), (at(3, 90), false), (at(90, 0), false)]
        {
            assert_eq!(are_near(at(2, 20), later), is_near, "{later:?}");
        }
    }
}
