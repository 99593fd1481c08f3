//! The stored rows after one log entry, hashed in pieces that members compare.
//!
//! A piece is read from the database, not from the caches of rows and index pages. It has one of two forms:
//!
//! ```text
//!   rows     a  b  c  d  e  f  g  h
//!   coarse   └──┴──┤  └──┴──┴──┤      a hash for each run of rows; the rows' own hashes decide where a run ends
//!   exact    │  │  ·  │               a hash for each row, except for records that a compaction deletes anyway
//! ```
//!
//! Invariants, for members with the same data after the same entry
//!  1. Their exact pieces from the same key are equal, up to the end of the shorter one.
//!  2. So are their coarse pieces, unless only some of them have deleted a compacted record in it.
//!
//! Members of different builds compare these hashes. A build that changes them must use another method of the peer port.

use bytes::Bytes;
use numbering::LogIndex;
use parking_lot::Mutex;
use prost::Message;
use proto::command::command::Op;
use proto::data_check::{Part, Piece, Span, Table};
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use proto::raftpb::Alignment;

use crate::fingerprint::{mix, row_hash};
use crate::mvcc::{Progress, compared};
use crate::storage::{Column, Cursor, Storage};
use crate::{Fault, Revision, auth, lease};

/// The bytes that a row counts in addition to its own. So short rows do not take much more CPU time per byte.
const ROW_COST: u64 = 32;
/// The bytes that a row of an exact piece counts in addition: it may need a block of the index.
const EXACT_ROW_COST: u64 = 4 << 10;
/// About how many parts a coarse piece has.
const PARTS: u64 = 32;
/// The cost of the pieces from which a digest is made.
const DIGEST_PIECE_COST: u64 = 16 << 20;

/// The stored rows after one log entry. The files and write buffers of that time stay as long as it exists.
pub struct PinnedRows {
    rows: Mutex<OwnedCursors>,
    applied: LogIndex,
    compacted: i64,
}

/// Cursors that were created between the same two batches. They take the place of a snapshot: after the release of a
/// snapshot, RocksDB rewrites all files of its last level that no compaction has written yet, at full speed.
struct Cursors<'a> {
    /// In the order of [`Table`].
    tables: [Cursor<'a>; 4],
    /// For lookups while a table is read.
    index: Cursor<'a>,
    history: Cursor<'a>,
}

self_cell::self_cell!(
    /// The cursors, together with a handle to their database.
    struct OwnedCursors {
        owner: Storage,
        #[covariant]
        dependent: Cursors,
    }
);

impl PinnedRows {
    /// The command at which every member pins its rows, for [`Reader::take_marked`](crate::Reader::take_marked). It is
    /// a checkpoint of no leases. So it changes nothing, and all releases know it.
    pub fn marker() -> Op {
        Op::LeaseCheckpoint(pb::LeaseCheckpointRequest::default())
    }

    /// Nothing may write to the database during this call.
    pub(crate) fn of(storage: &Storage) -> Result<Self, Fault> {
        let Progress { applied, compacted, .. } = Progress::read(storage)?;
        let rows = OwnedCursors::new(storage.clone(), |storage| Cursors {
            tables: [Column::Rev, Column::Idx, Column::Lease, Column::Auth]
                .map(|column| storage.cursor_over(column)),
            index: storage.cursor_over(Column::Idx),
            history: storage.cursor_over(Column::History),
        });
        Ok(Self { rows: Mutex::new(rows), applied: applied.index, compacted })
    }

    /// The index of the last entry that it contains.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The last key of a table. `None`: the table is empty.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn last_key(&self, table: Table) -> Result<Option<Bytes>, Fault> {
        self.read(|rows| Ok(rows.tables[table as usize].last()?.map(|(key, _)| Bytes::copy_from_slice(key))))
    }

    /// Hashes the rows of a span. The piece ends early once `has_time` returns false, but at least one row is read. It
    /// also ends at damaged data: see [`Piece::damage`].
    ///
    /// # Errors
    /// If RocksDB cannot read for another reason.
    pub fn piece(&self, span: &Span, has_time: impl Fn() -> bool) -> Result<Piece, Fault> {
        let mut piece = Piece::default();
        let mut until = span.from.to_vec();
        match self.read(|rows| self.fill(rows, &mut piece, &mut until, span, has_time)) {
            Ok(true) => return Ok(piece),
            Ok(false) => {}
            Err(fault) if fault.is_damage() => piece.damage = Some(fault.to_string()),
            Err(fault) => return Err(fault),
        }
        Ok(Piece { until: Some(until.into()), ..piece })
    }

    /// A hash of each table, in the order of [`Table`]. It covers all that pieces cover, except for the fields that an
    /// [alignment](crate::etcd_log::alignment) overwrites.
    ///
    /// # Errors
    /// If RocksDB cannot read, or the data is damaged.
    pub fn digest(&self) -> Result<Vec<u64>, Fault> {
        let of_pieces = |table: Table| {
            let mut hash = 0;
            let mut from = Some(Bytes::new());
            while let Some(key) = from {
                let span = Span { table: table.into(), from: key, exact: true, cost_max: DIGEST_PIECE_COST };
                let piece = self.piece(&span, || true)?;
                if let Some(detail) = piece.damage {
                    return Err(Fault::Corrupt { what: "stored data", detail });
                }
                hash = piece.parts.iter().map(|part| part.hash).fold(hash, mix);
                from = piece.until;
            }
            Ok(hash)
        };
        let of_rows = |table: Table, hash_of: fn(&[u8], &[u8]) -> u64| {
            let mut hash = 0;
            let add = |key: &[u8], value: &[u8]| {
                hash = mix(hash, hash_of(key, value));
                Ok(())
            };
            self.for_each_row(table, add).map(|()| hash)
        };
        let leases = of_rows(Table::Leases, |key, _times| row_hash(key, &[]));
        [
            of_pieces(Table::Records),
            of_pieces(Table::Index),
            leases,
            of_rows(Table::Users, auth::comparable_hash),
        ]
        .into_iter()
        .collect()
    }

    /// The values that an [alignment](crate::etcd_log::alignment) overwrites, for a [vote](crate::etcd_log::Corrections).
    ///
    /// # Errors
    /// If RocksDB cannot read, or the data is damaged.
    pub fn alignment(&self) -> Result<Alignment, Fault> {
        let mut alignment = Alignment::default();
        self.for_each_row(Table::Leases, |key, value| {
            alignment.leases.extend(lease::times(key, value));
            Ok(())
        })?;
        self.for_each_row(Table::Users, |key, value| {
            let corrupt = |error: prost::DecodeError| Fault::Corrupt {
                what: "user or role",
                detail: error.to_string(),
            };
            auth::add_row(&mut alignment, key, value).map_err(corrupt)
        })?;
        Ok(alignment)
    }

    fn for_each_row(
        &self,
        table: Table,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.read(|cursors| {
            let rows = &mut cursors.tables[table as usize];
            let mut next = rows.at_or_after(&[])?;
            while let Some((key, value)) = next {
                visit(key, value)?;
                next = rows.next()?;
            }
            Ok(())
        })
    }

    /// Describes a row for an operator.
    pub fn describe(&self, table: Table, key: &[u8]) -> String {
        let text = |key: &[u8]| format!("\"{}\"", key.escape_ascii());
        let described = match table {
            Table::Records => Revision::from_key(key).ok().map(|(Revision { main, sub }, _)| {
                // This member may lack the row, or have the damaged one.
                let record = self.read(|rows| {
                    let (found, row) = rows.tables[table as usize].at_or_after(key).ok()??;
                    KeyValue::decode(row).ok().filter(|_| found == key)
                });
                let of_key = record.map(|record| format!(" of key {}", text(&record.key)));
                format!("revision {main}.{sub}{}", of_key.unwrap_or_default())
            }),
            Table::Index => Some(format!("index of key {}", text(key))),
            Table::Leases => lease::describe(key),
            Table::Users => key.get(1..).map(|name| format!("user, role or setting {}", text(name))),
        };
        described.unwrap_or_else(|| format!("row {} of the table {}", text(key), table.as_str_name()))
    }

    fn read<T>(&self, read: impl FnOnce(&mut Cursors<'_>) -> T) -> T {
        self.rows.lock().with_dependent_mut(|_, rows| read(rows))
    }

    /// Adds parts to the piece, and moves `until` behind the rows that they cover. True: the table has ended.
    fn fill(
        &self,
        Cursors { tables, index, history }: &mut Cursors<'_>,
        piece: &mut Piece,
        until: &mut Vec<u8>,
        span: &Span,
        has_time: impl Fn() -> bool,
    ) -> Result<bool, Fault> {
        let table = span.table();
        let part_cost = (span.cost_max / PARTS).max(1);
        let rows = &mut tables[table as usize];
        let mut next = rows.at_or_after(&span.from)?;
        // The hash and the last key of the rows that no part covers yet.
        let mut run = None;
        let mut last = Vec::new();
        while let Some((key, value)) = next {
            if piece.cost > 0 && (piece.cost >= span.cost_max || !has_time()) {
                return Ok(false);
            }
            let (hash, more_bytes) = match table {
                Table::Records
                    if span.exact && !compared::stays(index, history, key, value, self.compacted)? =>
                {
                    (None, 0)
                }
                Table::Records | Table::Users => (Some(row_hash(key, value)), 0),
                Table::Index => compared::index_hash(history, key, value, self.compacted)?,
                Table::Leases => (Some(lease::compared_hash(key, value)), 0),
            };
            piece.cost += (key.len() + value.len() + more_bytes) as u64;
            piece.cost += if span.exact { EXACT_ROW_COST } else { ROW_COST };
            if let Some(hash) = hash {
                run = Some(mix(run.unwrap_or(0), hash));
                key.clone_into(&mut last);
            }
            // Only records have the same length on all members.
            let weight =
                ROW_COST + (key.len() + if table == Table::Records { value.len() } else { 0 }) as u64;
            if span.exact || hash.is_some_and(|hash| hash % part_cost < weight) {
                piece.parts.extend(run.take().map(|hash| Part { key: Bytes::copy_from_slice(key), hash }));
                *until = [key, &[0]].concat();
            }
            next = rows.next()?;
        }
        piece.parts.extend(run.map(|hash| Part { key: last.into(), hash }));
        Ok(true)
    }
}

impl std::fmt::Debug for PinnedRows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PinnedRows").field("applied", &self.applied).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proto::command::Command;

    use super::*;
    use crate::{Entry, EntryBody, LogId, Options, State};

    /// Each byte of each row is compared, except for the index of a lease's grant.
    #[test]
    fn every_changed_byte_and_every_missing_row_changes_a_piece() {
        let dir = tempfile::tempdir().expect("a folder");
        let (mut state, reader) = State::open(Options::new(dir.path().join("db"))).expect("open");
        let put =
            Op::Put(pb::PutRequest { key: "k".into(), value: "v".into(), lease: 7, ..Default::default() });
        let grant = Op::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 });
        let entries = (1..).zip([grant].into_iter().chain(vec![put; 70])).map(|(index, op)| Entry {
            log_id: LogId { term: 1, index: LogIndex::new(index) },
            body: EntryBody::Command(Command::from(op).encode_to_vec().into()),
        });
        state.apply(entries.collect()).expect("applied");
        let write = |column, key: &[u8], value: Option<&[u8]>| {
            let mut batch = state.storage.batch();
            match value {
                Some(value) => batch.put(column, key, value),
                None => batch.delete(column, key),
            }
            state.storage.write(batch).expect("written");
        };
        write(Column::Auth, b"uroot", Some(b"user"));
        // The index of the grant has a tag of two bytes and a value of one. The first byte of an index row also has the
        // number of older marks, which depends on the member.
        for (table, column, skipped, ignored) in [
            (Table::Records, Column::Rev, 0, 0),
            (Table::Index, Column::Idx, 2, 0),
            (Table::Index, Column::History, 0, 0),
            (Table::Leases, Column::Lease, 0, 3),
            (Table::Users, Column::Auth, 0, 0),
        ] {
            let parts = || {
                [false, true].map(|exact| {
                    let span = Span { table: table.into(), from: Bytes::new(), exact, cost_max: 1 << 20 };
                    reader.pin_rows().expect("read").piece(&span, || true).expect("read").parts
                })
            };
            let right = parts();
            let rows: Vec<_> = state.storage.scan(column, b"", None).map(|row| row.expect("read")).collect();
            assert!(!rows.is_empty(), "{column:?}");
            for (key, value) in rows.iter().take(3) {
                let changed = (skipped..value.len().saturating_sub(ignored)).map(|at| {
                    let mut changed = value.to_vec();
                    changed[at] ^= 4;
                    Some(changed)
                });
                for wrong in changed.chain([None]) {
                    write(column, key, wrong.as_deref());
                    assert!(parts().iter().zip(&right).all(|(a, b)| a != b), "{column:?} {key:?} {wrong:?}");
                }
                write(column, key, Some(value));
            }
        }
    }
}
