//! A consistent view: the key space at one revision.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::cache::RowCache;
use super::core::{Core, key_cost};
use super::epoch::Epoch;
use super::index::Index;
use super::lookup::{Fields, Lookup};
use super::query::Query;
use super::read_buffer::Room;
use super::rows::{self, Rows};
use super::table::Table;
use super::tail::Tails;
use crate::cancel::is_wanted;
use crate::revision::KEY_LEN;
use crate::storage::{Column, Cursor, Read, Storage};
use crate::{EntryHash, Fault, KeyRange, LogId, Refusal, Revision};

/// The data that the writer, the readers and the compaction worker share.
pub(super) struct Shared {
    pub storage: Storage,
    pub index: Index,
    pub rows: RowCache,
    pub room: Arc<Room>,
    pub current: ArcSwap<Snapshot>,
    /// Locked by each change of the index: by a group of commands until its commit, or by a step of the compaction.
    pub core: Arc<Mutex<Core>>,
    /// The revision up to which superseded rows are deleted.
    pub finished: AtomicI64,
    /// The revision of the last compaction that has stopped at a damaged block.
    pub abandoned: AtomicI64,
    pub finished_changed: (Mutex<()>, Condvar),
    pub tails: Tails,
}

/// The state after one commit.
pub(super) struct Snapshot {
    pub table: Table,
    pub revision: i64,
    pub compacted: i64,
    pub applied: LogId,
    pub entry_hash: EntryHash,
    /// The bytes of records and keys that are still needed.
    pub in_use: i64,
    /// The epoch that all views since the last compaction share. It keeps their rows readable during later compactions.
    pub epoch: Arc<Epoch>,
}

/// Creates views; clones are cheap.
#[derive(Clone)]
pub struct Views {
    pub(super) shared: Arc<Shared>,
}

impl Views {
    /// The newest committed state.
    pub fn view(&self) -> View {
        View::of(self.shared.current.load_full(), &self.shared)
    }

    /// The readers that need each record.
    pub(crate) fn tails(&self) -> &Tails {
        &self.shared.tails
    }

    /// The revision up to which superseded rows have been deleted; -1 before the first compaction.
    pub fn compaction_finished(&self) -> i64 {
        self.shared.finished.load(Ordering::Acquire)
    }

    /// The revision of the last compaction that has stopped at a damaged block; -1 if there is none.
    pub fn compaction_abandoned(&self) -> i64 {
        self.shared.abandoned.load(Ordering::Acquire)
    }

    /// Waits until the rows superseded at `revision` are deleted. False: the timeout passed first.
    pub fn wait_compacted(&self, revision: i64, timeout: Duration) -> bool {
        let (lock, changed) = &self.shared.finished_changed;
        let mut guard = lock.lock();
        !changed
            .wait_while_for(&mut guard, |()| self.shared.finished.load(Ordering::Acquire) < revision, timeout)
            .timed_out()
    }

    /// Runs `read` while no command and no compaction writes to the database.
    pub(crate) fn between_commits<T>(&self, read: impl FnOnce() -> T) -> T {
        let _core = self.shared.core.lock();
        read()
    }

    /// The bytes of records and keys that are still needed.
    pub fn bytes_in_use(&self) -> i64 {
        self.shared.current.load().in_use
    }
}

/// The key space at one revision. It stays readable as long as the view exists.
#[derive(Clone)]
pub struct View {
    snapshot: Arc<Snapshot>,
    pub(super) shared: Arc<Shared>,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the view of revision {}", self.revision())
    }
}

impl View {
    pub(super) fn of(snapshot: Arc<Snapshot>, shared: &Arc<Shared>) -> Self {
        Self { snapshot, shared: Arc::clone(shared) }
    }

    /// The view from [`Applied::uncompacted`](crate::Applied::uncompacted) for this view's last compaction, while somebody holds it.
    pub fn before_compaction(&self) -> Option<Self> {
        let snapshot = self.snapshot.epoch.uncompacted.get()?.upgrade()?;
        Some(Self::of(snapshot, &self.shared))
    }

    /// The main revision.
    pub fn revision(&self) -> i64 {
        self.snapshot.revision
    }

    /// The revision of the last compaction, -1 if there was none.
    pub fn compacted(&self) -> i64 {
        self.snapshot.compacted
    }

    /// The last log entry whose changes the view contains.
    pub fn applied(&self) -> LogId {
        self.snapshot.applied
    }

    /// The hash of all entries up to [`View::applied`] and of their results.
    pub fn entry_hash(&self) -> EntryHash {
        self.snapshot.entry_hash
    }

    /// Answers a range. The rows are read later, when the caller asks for them: see [`Rows`].
    ///
    /// # Errors
    /// If RocksDB cannot read. The inner `Result` is an error if the revision is compacted or in the future.
    pub fn range(&self, query: &Query) -> Result<Result<Rows, Refusal>, Fault> {
        self.counted_range(query, None)
    }

    /// Like [`View::range`], for a caller that may know the number of keys in the range.
    ///
    /// # Errors
    /// The errors of [`View::range`].
    pub fn counted_range(&self, query: &Query, count: Option<u64>) -> Result<Result<Rows, Refusal>, Fault> {
        let revision = match check_revision(query.revision, self.revision(), self.compacted()) {
            Ok(revision) => revision,
            Err(refusal) => return Ok(Err(refusal)),
        };
        rows::select(self, query, revision, count).map(Ok)
    }

    /// The record written at a revision, as an encoded `mvccpb.KeyValue`. `None` if it is a delete or was compacted.
    pub fn row(&self, revision: Revision) -> Result<Option<Bytes>, Fault> {
        if let Some(row) = self.shared.rows.get(revision) {
            return Ok(Some(row));
        }
        let key = revision.to_key(false);
        self.snapshot.epoch.read(
            || self.shared.storage.get(Column::Rev, key.as_ref()),
            |before| before.get(Column::Rev, key.as_ref()),
        )
    }

    /// True if [`View::row`] would find this record in memory.
    pub fn is_cached(&self, revision: Revision) -> bool {
        self.shared.rows.get(revision).is_some()
    }

    /// Returns the row at `old`, like [`View::row`], for a watcher that needs the previous record of a key that has
    /// changed at `new`. The next change of the key will need the row at `new`. So the row cache drops the old row, and
    /// takes the new one if that is small and was just written.
    pub fn replaced_row(&self, old: Revision, new: Revision) -> Result<Option<Bytes>, Fault> {
        self.row(old).inspect(|_| self.shared.rows.follow(old, new))
    }

    /// The record that a key had just before the main revision `before`. `None`: the key did not exist then.
    pub fn previous(&self, key: &[u8], before: i64) -> Result<Option<Bytes>, Fault> {
        match self.lookup().find(key, before - 1)? {
            Some(hit) => self.row(hit.revision),
            None => Ok(None),
        }
    }

    /// All records from the main revision `from` on, in order: the revision, whether it is a delete, and the encoded
    /// `mvccpb.KeyValue`. For a delete this contains only the key.
    pub fn scan_revisions(&self, from: i64) -> impl Iterator<Item = Result<(Revision, bool, Bytes), Fault>> {
        self.scan_records(Revision { main: from.max(0), sub: 0 })
    }

    /// Like [`View::scan_revisions`], but may begin within a main revision.
    pub fn scan_records(
        &self,
        from: Revision,
    ) -> impl Iterator<Item = Result<(Revision, bool, Bytes), Fault>> {
        let from = from.to_key(false);
        let to = Revision { main: self.revision() + 1, sub: 0 }.to_key(false);
        let from = from.as_ref();
        let to = Some(to.as_ref());
        let rows = self.snapshot.epoch.read(
            || self.shared.storage.scan(Column::Rev, from, to),
            |before| before.scan(Column::Rev, from, to),
        );
        rows.map(|row| {
            let (key, value) = row?;
            let (revision, tombstone) = Revision::from_key(&key)?;
            Ok((revision, tombstone, value))
        })
    }

    /// A cursor over the stored records up to the main revision `last`, which the view must contain.
    pub(crate) fn records_up_to(&self, last: i64) -> Cursor<'_> {
        let end = Revision { main: last + 1, sub: 0 }.to_key(false);
        let end = Some(end.as_ref());
        self.snapshot.epoch.read(
            || self.shared.storage.cursor_up_to(Column::Rev, end),
            |before| before.cursor_up_to(Column::Rev, end),
        )
    }

    /// The revisions of the records that are live at the main revision `at` and not newer than the last compaction, sorted.
    /// Reads no record. Ends early if the result is no longer [wanted](crate::cancel::is_wanted).
    pub(crate) fn live_since_compaction(&self, at: i64) -> Result<Vec<Revision>, Fault> {
        let mut revisions = Vec::new();
        self.lookup().walk_for(Fields::Position, &KeyRange::From(Bytes::new()), at, &mut |hit| {
            if hit.revision.main <= self.compacted() {
                revisions.push(hit.revision);
            }
            Ok(is_wanted())
        })?;
        revisions.sort_unstable();
        Ok(revisions)
    }

    /// Makes the index reads that a write to these keys would make: their pages, and the `idx` row of a single key. The
    /// results are dropped. The caller only learns whether the reads fail.
    pub(crate) fn read_index_for_change(&self, range: &KeyRange) -> Result<(), Fault> {
        let table = &self.snapshot.table;
        let index = &self.shared.index;
        if let KeyRange::Single(key) = range {
            self.shared.storage.get(Column::Idx, key)?;
        }
        let mut place = Some(table.locate(range.start()));
        while let Some(at) = place.filter(|at| !range.is_before(&table.page(*at).slot.first)) {
            index.page(table.page(at).slot)?;
            place = table.next(at);
        }
        Ok(())
    }

    /// The number of live keys.
    pub fn keys(&self) -> u64 {
        self.snapshot.table.live()
    }

    /// The length of a key's value in bytes, from the index. `None`: the key does not exist.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn value_len(&self, key: &[u8]) -> Result<Option<usize>, Fault> {
        Ok(self.lookup().find(key, self.revision())?.map(|hit| hit.value_len))
    }

    /// Divides the bytes in use into those of the current records, and those that a compaction at this revision would
    /// free. Reads the whole index. Ends early, with too few live bytes, if the result is no longer
    /// [wanted](crate::cancel::is_wanted).
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn live_and_superseded_bytes(&self) -> Result<(i64, i64), Fault> {
        let mut live = 0;
        self.lookup().walk(&KeyRange::From(Bytes::new()), self.revision(), &mut |hit| {
            live += (KEY_LEN + hit.row_len) as i64 + key_cost(&hit.key);
            Ok(is_wanted())
        })?;
        Ok((live, self.snapshot.in_use - live))
    }

    pub(super) fn lookup(&self) -> Lookup<'_> {
        let Snapshot { table, revision, epoch, .. } = &*self.snapshot;
        Lookup { shared: &self.shared, table, revision: *revision, epoch }
    }
}

/// The revision at which a range reads, or the reason why it cannot.
pub(super) fn check_revision(asked: i64, current: i64, compacted: i64) -> Result<i64, Refusal> {
    if asked > current {
        return Err(Refusal::FutureRevision);
    }
    if asked > 0 && asked < compacted {
        return Err(Refusal::Compacted);
    }
    Ok(if asked <= 0 { current } else { asked })
}

pub(super) fn decode_row(row: Bytes) -> Result<proto::mvccpb::KeyValue, Fault> {
    prost::Message::decode(row).map_err(|e| Fault::Corrupt { what: "record", detail: e.to_string() })
}
