//! Builds a new state from the rows of etcd's buckets.
//!
//! The first invalid row ends the restore, so a state that opens consists of checked rows only.

mod records;

use std::collections::HashSet;

use bytes::Bytes;
use numbering::{LeaseId, LogIndex};
use prost::Message;
use proto::command::MemberAttributes;
use snapshot::bbolt::Database;
use snapshot::directory::Roster;
use snapshot::schema::{self, Alarm, Bucket, Lease, Meta};

use super::{ImportError, Problem, STORAGE_VERSION, version};
use crate::directories::Directories;
use crate::mvcc::{FIRST_REVISION, IMPORTING, ImportedState, Mvcc, applied};
use crate::storage::Storage;
use crate::{EntryHash, Fault, LogId, Node, Options, alarm, archived, auth, lease, members, quota, reader};

/// The parts of the new state that do not come from the snapshot.
#[derive(Debug, Clone)]
pub struct Restore {
    /// The last log entry that the restored state counts as applied. The new log continues after it.
    pub applied: LogId,
    /// The members, as the consensus library encodes them.
    pub membership: Bytes,
    /// The members.
    pub nodes: Vec<Node>,
}

/// The facts that etcd's leader sends beside its database file.
#[derive(Debug, Clone)]
pub struct Sent {
    /// The last entry that the file contains.
    pub applied: LogId,
    /// The members. Those of the file do not count.
    pub roster: Roster,
}

/// The progress of a restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of restored records.
    pub records: u64,
    /// The bytes of their keys and values.
    pub bytes: u64,
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// All restored records.
    pub taken: Progress,
    /// How many of these records an interrupted restore had already written.
    pub already_written: u64,
    /// The current revision.
    pub revision: i64,
    /// The revision of the last compaction; -1 if there was none.
    pub compacted: i64,
    /// The number of keys that are attached to a lease that the snapshot does not contain. No lease deletes these keys.
    pub keys_without_lease: u64,
    /// Whether authentication is enabled.
    pub auth_enabled: bool,
    /// A checksum of all restored data.
    pub checksum: u64,
}

/// Builds a state in `options.dir` from the buckets of a database file. The members and the log position of the file
/// are ignored: they come from `restore`. When the call returns, all files are synced. The caller must sync the parent
/// directory.
///
/// The directory must be missing, or hold an interrupted restore of the same file. Records that are already there are
/// not written again.
///
/// `progress` is called after each batch.
///
/// The restore needs `options.memory_budget`, and the memory that reading the rows of [`Database`] takes.
///
/// # Errors
/// If the file cannot be read, a row is invalid, or the disk fails: rows written until then remain. If the directory
/// holds a complete state.
pub fn restore(
    options: Options,
    image: &Database,
    restore: &Restore,
    progress: &mut dyn FnMut(Progress),
) -> Result<Restored, ImportError> {
    build(options, image, Some(restore), None, progress)
}

/// Builds a state in `options.dir` that continues the log of the file. It has the members and the position
/// of the file. So later entries of that log have the same results as in the cluster that wrote it. The file must come
/// from [`WithGrants`](super::WithGrants).
///
/// # Errors
/// The errors of [`restore`].
pub fn continue_from(options: Options, image: &Database) -> Result<Restored, ImportError> {
    build(options, image, None, None, &mut |_| {})
}

/// Builds a state in `options.dir` that continues etcd's log, for [`State::install`](crate::State::install).
///
/// # Errors
/// The errors of [`restore`].
pub fn follow(options: Options, image: &Database, sent: Sent) -> Result<Restored, ImportError> {
    build(options, image, None, Some(sent), &mut |_| {})
}

/// Builds a state for a new log, or without `restore` for the log of the file.
fn build(
    options: Options,
    image: &Database,
    restore: Option<&Restore>,
    sent: Option<Sent>,
    progress: &mut dyn FnMut(Progress),
) -> Result<Restored, ImportError> {
    let directories = Directories::new(options);
    let storage = directories.open_for_restore()?;
    if ![LogId::default(), IMPORTING].contains(&applied(&storage)?.0) {
        let detail = "it already holds a complete state".to_owned();
        return Err(Fault::Corrupt { what: "directory for a restore", detail }.into());
    }
    let (mvcc, _views) = Mvcc::open(&storage, directories.options())?;
    let mut import = Import { image, storage: &storage, mvcc, crc: 0 };
    let meta = import.meta()?;
    import.cluster(meta.storage_version.as_ref())?;
    import.alarms()?;
    quota::set(import.mvcc.batch(), meta.quota.unwrap_or(0));
    let follows_etcd = sent.is_some();
    if follows_etcd {
        auth::put_defaults(import.mvcc.batch());
    }
    for (bucket, table) in [
        (Bucket::Auth, auth::Table::Store),
        (Bucket::AuthRoles, auth::Table::Roles),
        (Bucket::AuthUsers, auth::Table::Users),
    ] {
        import.for_each_row(bucket, |import, name, value| {
            auth::check(table, &value)?;
            auth::put(import.mvcc.batch(), table, name, &value);
            Ok(())
        })?;
    }
    let leases = import.leases(restore.is_none(), follows_etcd)?;
    let (taken, already_written, latest) = import.records(directories.options().memory_budget, progress)?;
    // etcd 3.7 ignores a compaction to revision 0 that has not finished.
    let counts = |revision: &i64| *revision > 0 || restore.is_none();
    let scheduled = meta.scheduled_compact_rev.filter(counts).unwrap_or(-1);
    let finished = meta.finished_compact_rev.unwrap_or(-1);
    // etcd 3.7: the current revision is at least the compacted one, even if no record that new is left.
    let compacted = scheduled.max(finished);
    let revision = latest.max(compacted).max(FIRST_REVISION);
    let applied = match restore {
        Some(restore) => import.members(restore)?,
        None => import.members_of_file(&meta, sent)?,
    };
    let Import { mut mvcc, crc, .. } = import;
    // Members that were restored from different snapshots have different states. So their fingerprints must differ.
    let value = [revision, compacted, finished]
        .iter()
        .fold(u64::from(crc), |before, number| before.rotate_left(21) ^ number.cast_unsigned());
    // Each of etcd's members has another file for the same state.
    let entry_hash = EntryHash { since: applied.index, value: if follows_etcd { 0 } else { value } };
    mvcc.finish_import(ImportedState { revision, compacted, finished, applied, entry_hash })?;
    reader::flush(&storage, applied)?;
    let keys_without_lease = lease::count_keys_without_lease(&storage, |id| leases.contains(&id.get()))?;
    let auth_enabled = auth::is_enabled(&storage)?;
    Ok(Restored {
        taken,
        already_written,
        revision,
        compacted,
        keys_without_lease,
        auth_enabled,
        checksum: value,
    })
}

struct Import<'a> {
    image: &'a Database,
    storage: &'a Storage,
    mvcc: Mvcc,
    /// The checksum of all restored rows.
    crc: u32,
}

impl Import<'_> {
    /// Calls `take` for each row of a bucket. A missing bucket counts as empty.
    fn for_each_row(
        &mut self,
        bucket: Bucket,
        mut take: impl FnMut(&mut Self, &Bytes, Bytes) -> Result<(), Problem>,
    ) -> Result<(), ImportError> {
        let Some(rows) = self.image.bucket(bucket.name().as_bytes())? else { return Ok(()) };
        self.crc = crc32c::crc32c_append(self.crc, bucket.name().as_bytes());
        for row in rows.rows() {
            let (key, value) = row?;
            self.crc = crc32c::crc32c_append(self.crc, &key);
            self.crc = crc32c::crc32c_append(self.crc, &value);
            take(self, &key, value).map_err(|problem| ImportError::Row {
                bucket,
                key: key.into(),
                problem,
            })?;
        }
        Ok(())
    }

    /// Reads the progress of compactions, the quota and the storage version. The other rows describe the old log and are ignored.
    fn meta(&self) -> Result<Meta, ImportError> {
        let bucket = Bucket::Meta;
        let rows = self.image.bucket(bucket.name().as_bytes())?;
        let rows = rows.ok_or(ImportError::NoBucket { bucket })?;
        let mut meta = Meta::default();
        for row in rows.rows() {
            let (key, value) = row?;
            let wrong = |problem| ImportError::Row { bucket, key: key.to_vec(), problem };
            meta.take(&key, &value).map_err(|malformed| wrong(malformed.into()))?;
            if let Some(version) = &meta.storage_version {
                check_version(version).map_err(wrong)?;
            }
        }
        Ok(meta)
    }

    /// Restores the cluster version, the storage version and the requested downgrade.
    fn cluster(&mut self, storage: Option<&schema::Version>) -> Result<(), ImportError> {
        let mut table = members::Table::load(self.storage)?;
        self.for_each_row(Bucket::Cluster, |import, name, value| {
            if name == schema::CLUSTER_VERSION.as_bytes() {
                let version = schema::Version::from_bytes(&value)?;
                check_version(&version)?;
                table.set_version(import.mvcc.batch(), version.to_string());
            } else if name == schema::DOWNGRADE.as_bytes() {
                let schema::Downgrade { target_version, enabled } = schema::Downgrade::from_json(&value)?;
                let target = if enabled { target_version } else { String::new() };
                table.set_downgrade(import.mvcc.batch(), target);
            }
            Ok(())
        })?;
        if let Some(version) = storage {
            table.set_storage_version(self.mvcc.batch(), version.to_string());
        }
        Ok(())
    }

    fn alarms(&mut self) -> Result<(), ImportError> {
        self.for_each_row(Bucket::Alarm, |import, key, value| {
            let Alarm { member_id, alarm } = Alarm::parse(key)?;
            if !value.is_empty() {
                return Err(Problem::AlarmValue(value.len()));
            }
            let alarm = proto::etcdserverpb::AlarmMember { member_id, alarm };
            check_length(key, alarm.encoded_len())?;
            alarm::put(import.mvcc.batch(), &alarm);
            Ok(())
        })
    }

    /// Restores the leases. Returns their ids. `with_grants`: also the log indexes of their grants, if the file has them.
    fn leases(&mut self, with_grants: bool, follows_etcd: bool) -> Result<HashSet<i64>, ImportError> {
        let mut ids = HashSet::new();
        self.for_each_row(Bucket::Lease, |import, key, value| {
            let id = schema::lease_id(key)?;
            let lease = Lease::parse(&value)?;
            if lease.id != id || id == 0 {
                return Err(Problem::LeaseId(lease.id));
            }
            ids.insert(id);
            let record = if with_grants { value } else { lease.to_bytes().into() };
            let record = if follows_etcd { lease::marked_as_etcds(&record) } else { record };
            lease::put_record(import.mvcc.batch(), LeaseId::new(id), &record);
            Ok(())
        })?;
        Ok(ids)
    }

    /// Sets the members of a new cluster. Returns the last entry that the state counts as applied.
    fn members(&mut self, restore: &Restore) -> Result<LogId, ImportError> {
        let mut table = members::Table::load(self.storage)?;
        let opaque = restore.membership.clone();
        let nodes = restore.nodes.clone();
        table.set(self.mvcc.batch(), restore.applied, opaque, nodes);
        archived::mark_restored(self.mvcc.batch());
        Ok(restore.applied)
    }

    /// Sets the members of the file, also the removed ones. Returns the last entry that the file contains.
    fn members_of_file(&mut self, meta: &Meta, sent: Option<Sent>) -> Result<LogId, ImportError> {
        let index = meta.consistent_index.filter(|index| *index > 0);
        let of_file =
            index.map(|index| LogId { term: meta.term.unwrap_or_default(), index: LogIndex::new(index) });
        let applied = sent.as_ref().map(|sent| sent.applied).or(of_file).ok_or(ImportError::NoPosition)?;
        let mut members = Vec::new();
        let mut removed = Vec::new();
        self.for_each_row(Bucket::Members, |_, _, value| {
            members.push(schema::Member::from_json(&value)?);
            Ok(())
        })?;
        self.for_each_row(Bucket::MembersRemoved, |_, key, _| {
            removed.push(schema::member_id(key)?);
            Ok(())
        })?;
        let (members, removed) =
            sent.map_or((members, removed), |sent| (sent.roster.members, sent.roster.removed_ids));
        let mut table = members::Table::load(self.storage)?;
        let removed = removed.into_iter().map(|id| schema::Member { id, ..Default::default() }.into());
        // A member counts as removed once a later membership lacks it.
        for nodes in [removed.collect(), Vec::new(), members.iter().cloned().map(Into::into).collect()] {
            table.set(self.mvcc.batch(), applied, Bytes::new(), nodes);
        }
        for schema::Member { id: member_id, name, client_urls, .. } in members {
            let attributes = MemberAttributes { member_id, name, client_urls };
            table.set_attributes(self.mvcc.batch(), attributes);
        }
        Ok(applied)
    }
}

/// A range computes the length of its answer from the index, before it reads rows. So a row must have the length that
/// this release would give it.
fn check_length(row: &[u8], expected: usize) -> Result<(), Problem> {
    match row.len() {
        found if found == expected => Ok(()),
        found => Err(Problem::Encoding { found, expected }),
    }
}

fn check_version(found: &schema::Version) -> Result<(), Problem> {
    let known = version(STORAGE_VERSION);
    match (found.major, found.minor) > (known.major, known.minor) {
        true => Err(Problem::Newer { found: found.to_string(), known: STORAGE_VERSION }),
        false => Ok(()),
    }
}
