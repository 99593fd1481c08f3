//! Read access to the state.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use numbering::{LeaseId, LogIndex};
use parking_lot::Mutex;
use proto::command::Archived;
use proto::command::command::Op;
use proto::etcdserverpb as pb;

use crate::auth::{self, Users};
use crate::hash::{self, HashKv};
use crate::lease::{self, Lease};
use crate::mvcc::{self, View, Views};
use crate::snapshot::Image;
use crate::storage::{Column, Storage};
use crate::{
    Checkpoint, Fault, KeyRange, LogId, PinnedRows, Refusal, alarm, archived, members, prefix_quota, quota,
};

/// A flush is repeated up to this many times, with a pause of [`FLUSH_RETRY`] after each: ten seconds in total.
const FLUSH_ATTEMPTS_MAX: u32 = 10_000;
const FLUSH_RETRY: Duration = Duration::from_millis(1);
/// [`Reader::wait_compacted`] checks after this time whether the state was replaced.
const WAIT_STEP: Duration = Duration::from_millis(200);

/// Read access to the state; clones are cheap.
///
/// A [`View`] shows the keys at one revision. The other methods show leases, alarms and members after the last applied
/// command, which may be later than the newest view. After the state of another member is installed, all methods show
/// that state, but existing views do not change.
#[derive(Clone)]
pub struct Reader {
    source: Arc<ArcSwap<Source>>,
}

/// The parts of a database's state that readers share with the writer.
pub(crate) struct Source {
    pub storage: Storage,
    pub views: Views,
    pub leases: lease::Table,
    pub alarms: alarm::Published,
    pub cluster: members::Published,
    pub users: auth::Published,
    pub prefix_quotas: prefix_quota::Table,
    /// The state at the last [marker](PinnedRows::marker), until somebody takes it.
    pub marked: Mutex<Option<PinnedRows>>,
}

/// The size of the state, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// The size on disk, including deleted data that RocksDB has not removed yet. At least `in_use`, because new data
    /// may still be in memory.
    pub total: i64,
    /// The size of the data that is still needed.
    pub in_use: i64,
    /// The part of `in_use` that does not belong to the key space: alarms, members and other metadata.
    pub metadata: i64,
}

/// What RocksDB does in the background.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    /// The size of the changes in memory. They are on disk only after the next flush.
    pub memtable_bytes: u64,
    /// Running flushes.
    pub flushes: u64,
    /// Running compactions of RocksDB's files.
    pub compactions: u64,
    /// The bytes that RocksDB must rewrite before its files have the intended sizes. An estimate.
    pub compaction_pending_bytes: u64,
    /// True: writes wait, because RocksDB's flushes or compactions are behind.
    pub delays_writes: bool,
}

impl Reader {
    pub(crate) fn new(source: Source) -> Self {
        Self { source: Arc::new(ArcSwap::from_pointee(source)) }
    }

    /// Makes this reader and all its clones read the same state as `other`.
    pub(crate) fn switch_to(&self, other: &Self) {
        self.source.store(other.source.load_full());
    }

    /// The parts of the current state.
    pub(crate) fn source(&self) -> Arc<Source> {
        self.source.load_full()
    }

    /// The newest committed state of the key space.
    pub fn view(&self) -> View {
        self.source.load().views.view()
    }

    /// The limits for prefixes that members have published. `None`: there are none.
    pub fn prefix_quotas(&self) -> Option<Arc<prefix_quota::Settings>> {
        let table = &self.source.load().prefix_quotas;
        (!table.is_empty()).then(|| table.settings())
    }

    /// All leases, ordered by id.
    pub fn leases(&self) -> Vec<Lease> {
        self.source.load().leases.list()
    }

    /// One lease.
    pub fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.source.load().leases.lookup(id)
    }

    /// The keys attached to a lease, in order.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, Fault> {
        lease::attached(&self.source.load_full().storage, id)
    }

    /// The first key of a range that is attached to a lease. If the range has none, the result is a key behind the range at
    /// which a search can continue, or `None` if no later key is attached either.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn seek_lease_key(&self, id: LeaseId, keys: &KeyRange) -> Result<Option<Bytes>, Fault> {
        lease::seek(&self.source.load_full().storage, id, keys)
    }

    /// The active alarms.
    pub fn alarms(&self) -> Vec<pb::AlarmMember> {
        self.source.load().alarms.load().to_vec()
    }

    /// Checks whether an active alarm forbids a command.
    ///
    /// # Errors
    /// The refusal that the command would get.
    pub fn check_alarms(&self, op: &Op) -> Result<(), Refusal> {
        alarm::check(&self.source.load().alarms.load(), op)
    }

    /// The members of the cluster, ordered by id.
    pub fn members(&self) -> Vec<pb::Member> {
        self.source.load().cluster.load().members.values().cloned().collect()
    }

    /// Returns true if this member has published its client URLs, which each member does before it serves clients.
    pub fn has_published(&self, id: u64) -> bool {
        let cluster = self.source.load().cluster.load();
        cluster.members.get(&id).is_some_and(|member| !member.client_ur_ls.is_empty())
    }

    /// The first client URL that this member has published.
    pub fn client_url(&self, id: u64) -> Option<String> {
        self.source.load().cluster.load().members.get(&id)?.client_ur_ls.first().cloned()
    }

    /// The history in which the log has begun. It is 0 if a member has published its URLs without a `Begin`. `None`: the state has
    /// applied neither.
    pub fn first_history(&self) -> Option<u64> {
        let cluster = self.source.load().cluster.load();
        let has_served = cluster.members.values().any(|member| !member.client_ur_ls.is_empty());
        cluster.begun.or(has_served.then_some(0))
    }

    /// Returns true if this entry has removed a member.
    pub fn has_removed_at(&self, entry: LogId) -> bool {
        self.source.load().cluster.load().removed.values().flatten().any(|removal| removal.entry == entry)
    }

    /// Whether the member with this id was removed from the cluster. Such an id is never used again.
    pub fn removed(&self, id: u64) -> bool {
        self.source.load().cluster.load().removed.contains_key(&id)
    }

    /// The entry that has removed a member. `None`: it was not removed, or the entry is not recorded.
    pub fn removal(&self, id: u64) -> Option<crate::Removal> {
        *self.source.load().cluster.load().removed.get(&id)?
    }

    /// The cluster version. `None` until the members have agreed on one.
    pub fn cluster_version(&self) -> Option<String> {
        self.source.load().cluster.load().version.clone()
    }

    /// The version of etcd that can read a snapshot of this state. It follows the cluster version. `None` in a new
    /// state.
    pub fn storage_version(&self) -> Option<String> {
        self.source.load().cluster.load().storage_version.clone()
    }

    /// The downgrade that was requested: whether it is enabled, and the target version.
    pub fn downgrade(&self) -> pb::DowngradeInfo {
        self.source.load().cluster.load().downgrade.clone().unwrap_or_default()
    }

    /// The branch of the archive, and the last log entry that it contains. `None`: nothing was archived.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn archived(&self) -> Result<Option<Archived>, Fault> {
        archived::read(&self.source.load_full().storage)
    }

    /// Returns true if the cluster began with a snapshot or with the data of a stopped etcd, and not without data.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn is_restored(&self) -> Result<bool, Fault> {
        archived::is_restored(&self.source.load_full().storage)
    }

    /// The storage quota of the cluster in bytes. Negative: no limit. `None`: each member has its own.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn quota(&self) -> Result<Option<i64>, Fault> {
        quota::read(&self.source.load_full().storage)
    }

    /// The size of the state.
    ///
    /// # Errors
    /// If RocksDB cannot tell its size or cannot read.
    pub fn sizes(&self) -> Result<Sizes, Fault> {
        let source = self.source.load_full();
        let mut beside = 0;
        for row in source.storage.scan(Column::Meta, b"", None) {
            let (key, value) = row?;
            beside += (key.len() + value.len()) as i64;
        }
        let in_use = source.views.bytes_in_use() + beside;
        let on_disk = i64::try_from(source.storage.size_on_disk()?).unwrap_or(i64::MAX);
        Ok(Sizes { total: on_disk.max(in_use), in_use, metadata: beside })
    }

    /// What RocksDB does in the background.
    ///
    /// # Errors
    /// If RocksDB cannot tell.
    pub fn activity(&self) -> Result<Activity, Fault> {
        self.source.load_full().storage.activity()
    }

    /// Tells whether RocksDB lacks disk space for its work in the background.
    ///
    /// # Errors
    /// If that work has failed for another reason.
    pub fn shortage(&self) -> Result<crate::Shortage, Fault> {
        self.source.load_full().storage.shortage()
    }

    /// The bytes of the key space that are still needed, after the last commit. This reads one number from memory.
    pub fn bytes_in_use(&self) -> i64 {
        self.source.load().views.bytes_in_use()
    }

    /// etcd's HashKV at a revision; 0 means the current one. Reads all records up to that revision.
    ///
    /// # Errors
    /// If RocksDB cannot read. The inner `Result` is an error if the revision is compacted or in the future.
    pub fn hash_kv(&self, revision: i64) -> Result<Result<HashKv, Refusal>, Fault> {
        hash::kv(&self.view(), revision)
    }

    /// etcd's Hash over all data.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn hash(&self) -> Result<u32, Fault> {
        hash::all(&self.source.load_full().storage)
    }

    /// Takes a snapshot of the state and passes it to `take` as the buckets of etcd. Commands are applied meanwhile.
    /// Reading the image ends early once `wanted` returns false.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn image<R>(
        &self,
        wanted: &dyn Fn() -> bool,
        take: impl FnOnce(&Image<'_>) -> R,
    ) -> Result<R, Fault> {
        let source = self.source.load_full();
        Ok(take(&Image::of(&source.storage, wanted)?))
    }

    /// Like [`Reader::image`], for an etcd that continues the same log. The image has etcd's term.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn image_for_etcd<R>(
        &self,
        wanted: &dyn Fn() -> bool,
        take: impl FnOnce(&Image<'_>) -> R,
    ) -> Result<R, Fault> {
        let source = self.source.load_full();
        Ok(take(&Image::of(&source.storage, wanted)?.for_etcd()))
    }

    /// The stored rows as they are now.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn pin_rows(&self) -> Result<PinnedRows, Fault> {
        let source = self.source.load_full();
        source.views.between_commits(|| PinnedRows::of(&source.storage))
    }

    /// Takes the stored rows as they were at the last [marker](PinnedRows::marker). Only one caller gets them. A member must
    /// call this regularly, because they keep old files and write buffers.
    pub fn take_marked(&self) -> Option<PinnedRows> {
        self.source.load().marked.lock().take()
    }

    /// Frees the rows of a marker that nobody has taken, if its index is not higher than this one.
    pub fn drop_marked_until(&self, index: LogIndex) {
        self.source.load().marked.lock().take_if(|pinned| pinned.applied() <= index);
    }

    /// Keeps the stored rows as they are now for [`Reader::take_marked`].
    pub(crate) fn mark(&self) -> Result<(), Fault> {
        *self.source.load().marked.lock() = Some(self.pin_rows()?);
        Ok(())
    }

    /// The users and roles.
    pub fn users(&self) -> Arc<Users> {
        self.source.load().users.load_full()
    }

    /// Whether authentication is enabled. This is cheaper than [`Self::users`].
    pub fn auth_enabled(&self) -> bool {
        self.source.load().users.load().is_enabled()
    }

    /// The revision up to which superseded records have been deleted; -1 before the first compaction.
    pub fn compaction_finished(&self) -> i64 {
        self.source.load().views.compaction_finished()
    }

    /// The revision of the last compaction that has stopped at a damaged block; -1 if there is none.
    pub fn compaction_abandoned(&self) -> i64 {
        self.source.load().views.compaction_abandoned()
    }

    /// Returns true if a damaged block of this state is known. RocksDB then merges no files.
    pub fn is_damaged(&self) -> bool {
        self.source.load().storage.is_given_up()
    }

    /// Reads the parts of the files that no scan of the rows needs: the manifest, and the indexes and filters of the table files.
    ///
    /// # Errors
    /// If they cannot be read. The observer learns of damage.
    pub fn verify_metadata(&self) -> Result<(), Fault> {
        self.source.load_full().storage.verify_metadata()
    }

    /// Reads all rows that a command needs unless it [reads values](crate::rehearsal::reads_values).
    ///
    /// # Errors
    /// The same.
    pub fn verify_index(&self) -> Result<(), Fault> {
        let storage = &self.source.load_full().storage;
        [Column::Idx, Column::Lease].into_iter().try_for_each(|column| storage.verify_column(column))
    }

    /// Waits until the records superseded at `revision` are deleted. False: the timeout passed first.
    pub fn wait_compacted(&self, revision: i64, timeout: Duration) -> bool {
        let mut left = timeout;
        loop {
            // In steps: if the state is replaced meanwhile, the old one may never finish its compaction.
            let step = left.min(WAIT_STEP);
            let done = self.source.load_full().views.wait_compacted(revision, step);
            left -= step;
            if done || left.is_zero() {
                return done;
            }
        }
    }

    /// The last entry that would survive a crash.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn persisted_applied(&self) -> Result<LogId, Fault> {
        mvcc::persisted_applied(&self.source.load().storage)
    }

    /// Writes all entries applied so far to disk, while commands continue. Returns the last entry that would survive a
    /// crash.
    ///
    /// # Errors
    /// If RocksDB cannot write or read.
    pub fn flush(&self) -> Result<LogId, Fault> {
        let source = self.source.load_full();
        flush(&source.storage, source.views.view().applied())
    }

    /// Leaves the files as they are, after the last flush of a stop. Otherwise the end of a later read would start a merge
    /// of the files that this flush has written.
    pub fn end_background_work(&self) {
        self.source.load().storage.end_background_work();
    }

    /// Collects the files of the state in `dir` and returns which state they contain: all entries applied so far, and
    /// perhaps later ones. `dir` must not exist, and its parent must be on the same file system. Commands are applied
    /// meanwhile. The call includes a flush.
    ///
    /// # Errors
    /// If a disk operation fails. Files collected until then may remain.
    pub fn checkpoint(&self, dir: &Path) -> Result<Checkpoint, Fault> {
        let source = self.source.load_full();
        // The checkpoint flushes too, but that flush may return too early: see [`flush`].
        flush(&source.storage, source.views.view().applied())?;
        Checkpoint::take(&source.storage, dir)
    }

    /// Merges the small files that the flushes of a quiet member leave. Blocks only the caller.
    ///
    /// # Errors
    /// If RocksDB cannot list its files.
    pub fn merge_small_files(&self) -> Result<(), Fault> {
        self.source.load_full().storage.merge_small_files()
    }

    /// Makes RocksDB rewrite its files without deleted data. Blocks only the caller.
    ///
    /// # Errors
    /// If the disk is full, or a file is damaged.
    pub fn defragment(&self) -> Result<(), Fault> {
        let source = self.source.load_full();
        let ended = source.storage.defragment();
        // The files of a replaced state are deleted, so their faults do not matter.
        let is_replaced = !Arc::ptr_eq(&source, &self.source.load());
        if is_replaced { Ok(()) } else { ended }
    }
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader").finish_non_exhaustive()
    }
}

/// Flushes until `applied` is on disk, for ten seconds at most. Returns the last entry on disk.
pub(crate) fn flush(storage: &Storage, applied: LogId) -> Result<LogId, Fault> {
    // RocksDB 11.8 can return from a flush too early while it also flushes for reasons of its own:
    // `AtomicFlushMemTables` pairs the memtables to wait for by the order of a hash map. So the loop checks which entry
    // is on disk.
    let mut attempts_left = FLUSH_ATTEMPTS_MAX;
    loop {
        storage.flush()?;
        let persisted = mvcc::persisted_applied(storage)?;
        attempts_left -= 1;
        if persisted >= applied || attempts_left == 0 {
            return Ok(persisted);
        }
        std::thread::sleep(FLUSH_RETRY);
    }
}
