//! Leases: their time to live, and the keys attached to them.
//!
//! Expiry is not decided here: this module reads no clock. The table in memory holds a few numbers for each lease. The
//! attached keys are only on disk, because there may be many.
//!
//! ```text
//!   lease column   'l' BE64(id)         ─► leasepb.Lease, as in etcd's lease bucket, and the log index of the grant
//!                  'k' BE64(id) key     ─► empty: the key is attached to the lease
//! ```
//!
//! Invariant: each live key with a lease has exactly one row 'k', and there is no other row 'k'.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use numbering::{LeaseId, LogIndex};
use parking_lot::RwLock;
use prost::Message;
use proto::raftpb::alignment;

use crate::cancel::is_wanted;
use crate::fingerprint::row_hash;
use crate::storage::{Batch, Column, Peeked, Read, Storage};
use crate::{Fault, KeyRange, Refusal};

/// etcd's limit for the time to live, in seconds.
pub const TTL_MAX: i64 = 9_000_000_000;

const RECORD: u8 = b'l';
const ATTACHED: u8 = b'k';
/// A step over so many deleted rows costs about as much as a new search.
const DELETED_ROWS_MAX: u64 = 16;

/// A lease as the log defines it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The id; never 0.
    pub id: LeaseId,
    /// The granted time to live, in seconds.
    pub ttl: i64,
    /// The remaining time at the last checkpoint, in seconds. 0: there was no checkpoint.
    pub remaining: i64,
    /// The log index of the grant. It distinguishes the lease from earlier and later ones with the same id. 0: unknown,
    /// because the lease comes from a snapshot or an older release wrote it.
    pub granted_at: LogIndex,
}

/// The effect of an applied command on a lease, for the lessor, which tracks the expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease was granted.
    Granted {
        /// The id.
        id: LeaseId,
        /// The time to live, in seconds.
        ttl: i64,
        /// The log index of the grant.
        granted_at: LogIndex,
    },
    /// The lease and its keys were deleted.
    Revoked {
        /// The id.
        id: LeaseId,
    },
    /// The remaining time was recorded.
    Checkpointed {
        /// The id.
        id: LeaseId,
        /// The remaining time, in seconds; 0 means the full time to live.
        remaining: i64,
    },
}

/// All leases; clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Table {
    leases: Arc<RwLock<HashMap<LeaseId, Terms>>>,
}

#[derive(Debug, Clone, Copy)]
struct Terms {
    ttl: i64,
    remaining: i64,
    granted_at: LogIndex,
    is_etcds: bool,
}

/// The row of a lease: the fields of `leasepb.Lease` and the log index of the grant. An older release ignores the
/// index, and drops it when it writes the row again. So a stored index always belongs to the current grant.
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl: i64,
    #[prost(int64, tag = "3")]
    remaining: i64,
    #[prost(uint64, tag = "100")]
    granted_at: u64,
    /// True: it was granted by etcd's rules. Each member has then raised the time to its own minimum.
    #[prost(bool, tag = "101")]
    is_etcds: bool,
}

impl Record {
    /// The encoded fields that all members have. Some members lack the index of the grant.
    fn compared(&self) -> Vec<u8> {
        Self { granted_at: 0, ttl: if self.is_etcds { 0 } else { self.ttl }, ..*self }.encode_to_vec()
    }
}

impl Terms {
    fn of(self, id: LeaseId) -> Lease {
        let Self { ttl, remaining, granted_at, .. } = self;
        Lease { id, ttl, remaining, granted_at }
    }
}

impl Table {
    pub(crate) fn load(storage: &Storage) -> Result<Self, Fault> {
        let mut leases = HashMap::new();
        for row in rows(storage) {
            let (_, Record { id, ttl, remaining, granted_at, is_etcds }) = row?;
            let granted_at = LogIndex::new(granted_at);
            leases.insert(LeaseId::new(id), Terms { ttl, remaining, granted_at, is_etcds });
        }
        Ok(Self { leases: Arc::new(RwLock::new(leases)) })
    }

    pub(crate) fn contains(&self, id: LeaseId) -> bool {
        self.leases.read().contains_key(&id)
    }

    pub(crate) fn lookup(&self, id: LeaseId) -> Option<Lease> {
        self.leases.read().get(&id).map(|terms| terms.of(id))
    }

    /// All leases, ordered by id.
    pub(crate) fn list(&self) -> Vec<Lease> {
        let mut all: Vec<_> = self.leases.read().iter().map(|(id, terms)| terms.of(*id)).collect();
        all.sort_unstable_by_key(|lease| lease.id);
        all
    }

    /// Grants a lease. `granted_at` is the log index of the entry that does so.
    pub(crate) fn grant(
        &self,
        batch: &mut Batch,
        id: LeaseId,
        ttl: i64,
        granted_at: LogIndex,
        is_etcds: bool,
    ) -> Result<(), Refusal> {
        if id == LeaseId::NONE {
            return Err(Refusal::LeaseNotFound);
        }
        if ttl > TTL_MAX {
            return Err(Refusal::LeaseTtlTooLarge);
        }
        if self.contains(id) {
            return Err(Refusal::LeaseExists);
        }
        self.store(batch, id, Terms { ttl, remaining: 0, granted_at, is_etcds });
        Ok(())
    }

    /// Records the remaining time of a lease. False: the lease does not exist.
    pub(crate) fn checkpoint(&self, batch: &mut Batch, id: LeaseId, remaining: i64) -> bool {
        let Some(terms) = self.leases.read().get(&id).copied() else { return false };
        self.store(batch, id, Terms { remaining, ..terms });
        true
    }

    /// Overwrites the times of a lease. Returns the lease if they were different.
    pub(crate) fn align(&self, batch: &mut Batch, id: LeaseId, ttl: i64, remaining: i64) -> Option<Lease> {
        let old = self.leases.read().get(&id).copied()?;
        let new = Terms { ttl, remaining, ..old };
        self.store(batch, id, new);
        Some(new.of(id)).filter(|new| *new != old.of(id))
    }

    /// Deletes a lease. The caller must delete its keys in the same batch.
    pub(crate) fn remove(&self, batch: &mut Batch, id: LeaseId) {
        self.leases.write().remove(&id);
        batch.delete(Column::Lease, &record_key(id));
    }

    fn store(&self, batch: &mut Batch, id: LeaseId, terms: Terms) {
        self.leases.write().insert(id, terms);
        let Terms { ttl, remaining, granted_at, is_etcds } = terms;
        let record = Record { id: id.get(), ttl, remaining, granted_at: granted_at.get(), is_etcds };
        batch.put_compared_as(Column::Lease, &record_key(id), &record.encode_to_vec(), &record.compared());
    }
}

/// Moves a key from one lease to another.
pub(crate) fn attach(batch: &mut Batch, key: &[u8], from: LeaseId, to: LeaseId) {
    if from == to {
        return;
    }
    if from != LeaseId::NONE {
        batch.delete(Column::Lease, &attached_key(from, key));
    }
    if to != LeaseId::NONE {
        batch.put(Column::Lease, &attached_key(to, key), &[]);
    }
}

/// The keys attached to a lease, in ascending order. Rows that are not committed yet are missing.
pub(crate) fn attached(storage: &Storage, id: LeaseId) -> Result<Vec<Bytes>, Fault> {
    attached_from(storage, id, &[]).take_while(|_| is_wanted()).collect()
}

/// The first key of a range that is attached to a lease. If the range has none, the result is a key behind the range at
/// which a search can continue, or `None` if no later key is attached either. Rows that are not committed yet are missing.
///
/// Each key that a lease has lost leaves a deleted row until RocksDB merges it away. A search steps over only a few such
/// rows behind its range.
pub(crate) fn seek(storage: &Storage, id: LeaseId, keys: &KeyRange) -> Result<Option<Bytes>, Fault> {
    let KeyRange::Span { start, end } = keys else {
        return attached_from(storage, id, keys.start()).next().transpose();
    };
    let first = attached_key(id, start);
    match storage.peek(Column::Lease, &first, &attached_end(id), DELETED_ROWS_MAX)? {
        Peeked::Key(row) => Ok(Some(key_in(&row))),
        Peeked::End => Ok(None),
        Peeked::TooFar => {
            let mut rows = storage.scan(Column::Lease, &first, Some(&attached_key(id, end)));
            let found = rows.next().transpose()?;
            Ok(Some(found.map_or_else(|| end.clone(), |(row, _)| key_in(&row))))
        }
    }
}

fn attached_from(storage: &Storage, id: LeaseId, from: &[u8]) -> impl Iterator<Item = Result<Bytes, Fault>> {
    let rows = storage.scan(Column::Lease, &attached_key(id, from), Some(&attached_end(id)));
    rows.map(|row| Ok(key_in(&row?.0)))
}

/// The upper bound for the rows of a lease's keys. Without it, RocksDB would step over the deleted rows of all later leases.
fn attached_end(id: LeaseId) -> Vec<u8> {
    // The rows of lease -1 are the last ones.
    if id.get() == -1 {
        vec![ATTACHED + 1]
    } else {
        attached_key(LeaseId::new(id.get().wrapping_add(1)), &[])
    }
}

/// The client's key in an [`attached_key`].
fn key_in(row: &Bytes) -> Bytes {
    row.slice(1 + size_of::<i64>()..)
}

/// The rows of etcd's lease bucket, in order: `BE64(id)` and the encoded lease. `with_grants`: also with the log index
/// of the grant, in a field that etcd ignores.
pub(crate) fn records(
    from: &impl Read,
    with_grants: bool,
) -> impl Iterator<Item = Result<(Bytes, Vec<u8>), Fault>> {
    rows(from).map(move |row| {
        let (key, record) = row?;
        let granted_at = if with_grants { record.granted_at } else { 0 };
        Ok((key, Record { granted_at, is_etcds: false, ..record }.encode_to_vec()))
    })
}

/// The encoded lease with this id, with the log index of its grant.
pub(crate) fn record(from: &impl Read, id: LeaseId) -> Result<Option<Vec<u8>>, Fault> {
    Ok(from.get(Column::Lease, &record_key(id))?.map(Vec::from))
}

/// The times in a row of the lease column. `None`: it is no lease.
pub(crate) fn times(key: &[u8], value: &[u8]) -> Option<alignment::Lease> {
    let Record { id, ttl, remaining, .. } =
        Record::decode(value).ok().filter(|_| key.first() == Some(&RECORD))?;
    Some(alignment::Lease { id, ttl, remaining })
}

fn rows(from: &impl Read) -> impl Iterator<Item = Result<(Bytes, Record), Fault>> {
    from.scan(Column::Lease, &[RECORD], Some(&[RECORD + 1])).map(|row| {
        let (key, value) = row?;
        let record =
            Record::decode(value).map_err(|e| Fault::Corrupt { what: "lease", detail: e.to_string() })?;
        Ok((key.slice(1..), record))
    })
}

/// Writes the row of a lease as it is in a snapshot. Only for a restore, which runs before any [`Table`] is loaded.
pub(crate) fn put_record(batch: &mut Batch, id: LeaseId, record: &[u8]) {
    batch.put(Column::Lease, &record_key(id), record);
}

/// Marks an encoded lease as one that etcd has granted.
pub(crate) fn marked_as_etcds(record: &[u8]) -> Bytes {
    [record, &Record { is_etcds: true, ..Record::default() }.encode_to_vec()].concat().into()
}

/// The hash of a row of the lease column, without the parts in which members may differ.
pub(crate) fn compared_hash(key: &[u8], value: &[u8]) -> u64 {
    match Record::decode(value) {
        Ok(record) if key.first() == Some(&RECORD) => row_hash(key, &record.compared()),
        _ => row_hash(key, value),
    }
}

/// Describes a row of the lease column for an operator.
pub(crate) fn describe(row: &[u8]) -> Option<String> {
    let (id, key) = row.get(1..)?.split_first_chunk()?;
    let lease = format!("lease {:016x}", u64::from_be_bytes(*id));
    Some(if key.is_empty() { lease } else { format!("key \"{}\" of {lease}", key.escape_ascii()) })
}

/// Counts the keys that are attached to leases that do not exist.
pub(crate) fn count_keys_without_lease(
    storage: &Storage,
    exists: impl Fn(LeaseId) -> bool,
) -> Result<u64, Fault> {
    let mut count = 0;
    for row in storage.scan(Column::Lease, &[ATTACHED], Some(&[ATTACHED + 1])) {
        let (row, _) = row?;
        let id = row[1..].first_chunk().map(|id| LeaseId::new(i64::from_be_bytes(*id)));
        count += u64::from(!id.is_some_and(&exists));
    }
    Ok(count)
}

fn record_key(id: LeaseId) -> [u8; 9] {
    let mut key = [RECORD; 9];
    key[1..].copy_from_slice(&id.get().to_be_bytes());
    key
}

fn attached_key(id: LeaseId, key: &[u8]) -> Vec<u8> {
    [&[ATTACHED][..], &id.get().to_be_bytes(), key].concat()
}

#[cfg(test)]
mod tests {
    use proto::command::{Command, command::Op};
    use proto::{etcdserverpb as pb, leasepb};

    use super::*;
    use crate::{Entry, EntryBody, LogId, Options, State};

    /// During a rolling upgrade, members with an older release do not store the log index of a grant.
    #[test]
    fn an_expiry_has_the_same_result_without_a_grant_index() {
        let entry = |index, op, lease_granted_at| {
            let command = Command { op: Some(op), lease_granted_at, ..Default::default() }.encode_to_vec();
            Entry { log_id: LogId { term: 1, index }, body: EntryBody::Command(command.into()) }
        };
        let fingerprints = [false, true].map(|older_release| {
            let dir = tempfile::tempdir().expect("a folder");
            let options = Options::new(dir.path().join("db"));
            let (mut state, reader) = State::open(options.clone()).expect("open");
            let put = pb::PutRequest { key: "k".into(), lease: 7, ..Default::default() };
            let grant = Op::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 });
            state
                .apply(vec![entry(LogIndex::new(1), grant, 0), entry(LogIndex::new(2), Op::Put(put), 0)])
                .expect("applied");
            if older_release {
                let mut batch = state.storage.batch();
                let record = leasepb::Lease { id: 7, ttl: 60, remaining_ttl: 0 };
                put_record(&mut batch, LeaseId::new(7), &record.encode_to_vec());
                state.storage.write(batch).expect("written");
            }
            state.flush().expect("written");
            drop((state, reader));

            let (mut state, reader) = State::open(options).expect("open");
            let lease = Lease {
                id: LeaseId::new(7),
                ttl: 60,
                remaining: 0,
                granted_at: if older_release { LogIndex::NONE } else { LogIndex::new(1) },
            };
            assert_eq!(reader.leases(), [lease]);
            let revoke = Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 });
            let checkpoints = vec![pb::LeaseCheckpoint { id: 7, remaining_ttl: 30 }];
            let checkpoint = Op::LeaseCheckpoint(pb::LeaseCheckpointRequest { checkpoints });
            state
                .apply(vec![entry(LogIndex::new(3), checkpoint, 0), entry(LogIndex::new(4), revoke, 1)])
                .expect("applied");
            assert_eq!((reader.leases().len(), reader.view().keys()), (0, 0));
            // The fingerprint also covers the reply and the rows.
            state.fingerprint()
        });
        assert_eq!(fingerprints[0], fingerprints[1]);
    }

    /// The rows are ordered by unsigned ids, so -1 is the last lease and `i64::MIN` follows `i64::MAX`.
    #[test]
    fn a_lease_has_only_its_own_keys() {
        let dir = tempfile::tempdir().expect("a folder");
        let (state, _reader) = State::open(Options::new(dir.path().join("db"))).expect("open");
        let ids = [1, 2, i64::MAX, i64::MIN, -2, -1];
        let mut batch = state.storage.batch();
        for id in ids {
            put_record(&mut batch, LeaseId::new(id), &[]);
            attach(&mut batch, id.to_string().as_bytes(), LeaseId::NONE, LeaseId::new(id));
        }
        state.storage.write(batch).expect("written");
        for id in ids {
            assert_eq!(attached(&state.storage, LeaseId::new(id)).expect("read"), [id.to_string()]);
            assert_eq!(
                seek(&state.storage, LeaseId::new(id), &KeyRange::From("z".into())).expect("read"),
                None
            );
        }
    }

    /// Regression: each check of a user's rights stepped over the rows of all keys that the lease had ever had.
    #[test]
    fn a_search_does_not_step_over_many_deleted_rows_behind_its_range() {
        let dir = tempfile::tempdir().expect("a folder");
        let (state, _reader) = State::open(Options::new(dir.path().join("db"))).expect("open");
        let id = LeaseId::new(7);
        let mut batch = state.storage.batch();
        for number in 0..100 {
            attach(&mut batch, format!("c{number}").as_bytes(), id, LeaseId::NONE);
        }
        attach(&mut batch, b"f", LeaseId::NONE, id);
        state.storage.write(batch).expect("written");
        for (start, end, expected) in [
            ("a", "b", Some("b")),
            ("a", "g", Some("f")),
            ("a", "\0", Some("f")),
            ("d", "e", Some("f")),
            ("g", "h", None),
        ] {
            let keys = KeyRange::parse(start.into(), end.into());
            assert_eq!(seek(&state.storage, id, &keys).expect("read"), expected.map(Bytes::from), "{keys:?}");
        }
    }
}
