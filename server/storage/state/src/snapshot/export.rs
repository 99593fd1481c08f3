//! Exports the state as the rows of etcd's buckets.

use numbering::EtcdTerm;
use proto::etcdserverpb as pb;
use snapshot::bbolt::{Source, Visitor};
use snapshot::directory::Roster;
use snapshot::schema::{Bucket, ConfState, Downgrade, MEMBER_REMOVED, Member, Meta, member_key};

use super::ExportError;
use crate::members::Cluster;
use crate::mvcc::Progress;
use crate::mvcc::marks::{self, Spilled};
use crate::storage::{Column, DbSnapshot, Read, Storage};
use crate::{Fault, LogId, alarm, auth, lease, quota};

/// The export asks `wanted` again after this many records.
const RECORDS_PER_CHECK: u32 = 1024;

/// The state at one point in time, as the ten buckets of etcd.
///
/// It needs memory for one block of the database and for the members of the cluster. It blocks neither commands nor
/// compactions. Data that is deleted meanwhile stays on disk until the image is dropped.
pub struct Image<'a> {
    pub(super) snapshot: DbSnapshot<'a>,
    pub(super) progress: Progress,
    pub(super) cluster: Cluster,
    pub(super) quota: Option<i64>,
    pub(super) wanted: &'a dyn Fn() -> bool,
}

impl std::fmt::Debug for Image<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Image").field("progress", &self.progress).finish_non_exhaustive()
    }
}

pub(super) type Emit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), ExportError>;

impl<'a> Image<'a> {
    /// An image of the current state. A visit ends early once `wanted` returns false.
    pub(crate) fn of(storage: &'a Storage, wanted: &'a dyn Fn() -> bool) -> Result<Self, Fault> {
        let snapshot = storage.snapshot();
        let progress = Progress::read(&snapshot)?;
        let cluster = Cluster::read(&snapshot)?;
        let quota = quota::read(&snapshot)?;
        Ok(Self { snapshot, progress, cluster, quota, wanted })
    }

    /// The last log entry in the image.
    pub fn applied(&self) -> LogId {
        self.progress.applied
    }

    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.progress.revision
    }

    /// The version of etcd that can read the image. As in etcd, empty before the members have agreed on a cluster
    /// version.
    pub fn storage_version(&self) -> &str {
        self.cluster.storage_version.as_deref().unwrap_or_default()
    }

    /// The members and the version of the cluster.
    pub fn roster(&self) -> Roster {
        let Cluster { members, removed, version, .. } = &self.cluster;
        let members = members.values().map(to_etcd_member).collect();
        let removed_ids = removed.keys().copied().collect();
        Roster { members, removed_ids, version: version.clone() }
    }

    /// Makes this the database of an etcd that continues the same log. [`Image::applied`] then has etcd's term.
    pub(crate) fn for_etcd(mut self) -> Self {
        self.progress.applied.term = EtcdTerm::from_consensus(self.progress.applied.term).get();
        // Later releases know a database of etcd 3.5 by its lack of a version.
        self.cluster.storage_version.take_if(|version| version.starts_with("3.5."));
        self
    }

    /// Passes the rows of a bucket to `emit`. `with_grants`: see [`WithGrants`].
    ///
    /// # Errors
    /// If the state cannot be read, and the first one of `emit`.
    pub fn rows(&self, bucket: Bucket, with_grants: bool, emit: Emit<'_>) -> Result<(), ExportError> {
        match bucket {
            Bucket::Alarm => {
                for alarm in alarm::rows(&self.snapshot) {
                    emit(&alarm?, &[])?;
                }
            }
            Bucket::Auth => {
                for (name, value) in auth::store(&self.snapshot)? {
                    emit(&name, &value)?;
                }
            }
            Bucket::AuthRoles => self.auth(auth::Table::Roles, emit)?,
            Bucket::AuthUsers => self.auth(auth::Table::Users, emit)?,
            Bucket::Cluster => {
                if let Some(version) = &self.cluster.version {
                    emit(snapshot::schema::CLUSTER_VERSION.as_bytes(), version.as_bytes())?;
                }
                if let Some(pb::DowngradeInfo { enabled, target_version }) = self.cluster.downgrade.clone() {
                    let downgrade = Downgrade { target_version, enabled };
                    emit(snapshot::schema::DOWNGRADE.as_bytes(), downgrade.to_json().as_bytes())?;
                }
            }
            Bucket::Key => self.records(emit)?,
            Bucket::Lease => {
                for row in lease::records(&self.snapshot, with_grants) {
                    let (id, record) = row?;
                    emit(&id, &record)?;
                }
            }
            Bucket::Members => {
                for (id, member) in sorted_by_id_text(self.cluster.members.iter()) {
                    emit(id.as_bytes(), to_etcd_member(member).to_json().as_bytes())?;
                }
            }
            Bucket::MembersRemoved => {
                for (id, ()) in sorted_by_id_text(self.cluster.removed.keys().map(|id| (id, ()))) {
                    emit(id.as_bytes(), MEMBER_REMOVED.as_bytes())?;
                }
            }
            Bucket::Meta => {
                for (name, value) in self.meta().rows() {
                    emit(name.as_bytes(), &value)?;
                }
            }
        }
        Ok(())
    }

    fn visit_all(
        &self,
        with_grants: bool,
        visitor: &mut dyn Visitor<ExportError>,
    ) -> Result<(), ExportError> {
        for bucket in Bucket::ALL {
            visitor.bucket(bucket.name().as_bytes())?;
            self.rows(bucket, with_grants, &mut |key, value| visitor.row(key, value))?;
        }
        Ok(())
    }

    fn auth(&self, table: auth::Table, emit: Emit<'_>) -> Result<(), ExportError> {
        for row in auth::rows(&self.snapshot, table) {
            let (name, value) = row?;
            emit(&name, &value)?;
        }
        Ok(())
    }

    fn records(&self, emit: Emit<'_>) -> Result<(), ExportError> {
        let mut unchecked = 0;
        let mut last = Vec::new();
        let mut emit = |key: &[u8], row: &[u8]| {
            unchecked += 1;
            if unchecked == RECORDS_PER_CHECK {
                unchecked = 0;
                if !(self.wanted)() {
                    return Err(ExportError::Unwanted);
                }
            }
            emit(key, row)
        };
        let scanned = self.snapshot.for_each_row(Column::Rev, |key, row| {
            key.clone_into(&mut last);
            emit(key, row)
        });
        match scanned {
            // A scan also reads the blocks whose records are all deleted.
            Err(ExportError::Fault(fault)) if fault.is_bad_block() => self.records_after(&last, &mut emit),
            scanned => scanned,
        }
    }

    /// Emits the records after the row `last` one by one.
    fn records_after(&self, last: &[u8], emit: Emit<'_>) -> Result<(), ExportError> {
        let mut later = Vec::new();
        marks::for_each(&self.snapshot, Spilled::Included, |record| {
            if record.revision.to_key(record.is_delete).as_ref() > last {
                later.push((record.revision, record.is_delete));
            }
        })?;
        later.sort_unstable();
        for (revision, is_delete) in later {
            let key = revision.to_key(is_delete);
            let missing =
                || Fault::IncompleteAnswer { detail: format!("the record of {revision:?} is missing") };
            emit(key.as_ref(), &self.snapshot.get(Column::Rev, key.as_ref())?.ok_or_else(missing)?)?;
        }
        Ok(())
    }

    fn meta(&self) -> Meta {
        let Progress { applied, compacted, mut finished, .. } = self.progress;
        if compacted == 0 {
            // A compaction to revision 0 deletes nothing. It counts as finished, because etcd ignores an unfinished
            // one.
            finished = 0;
        }
        let ids = |learner: bool| {
            let members = self.cluster.members.values().filter(|member| member.is_learner == learner);
            members.map(|member| member.id).collect()
        };
        Meta {
            conf_state: Some(ConfState { voters: ids(false), learners: ids(true), ..ConfState::default() }),
            consistent_index: Some(applied.index.get()),
            // etcd finishes a compaction that was scheduled but not completed.
            finished_compact_rev: Some(finished).filter(|revision| *revision >= 0),
            scheduled_compact_rev: Some(compacted).filter(|revision| *revision >= 0),
            // etcd ignores a storage version that it cannot parse.
            storage_version: self.cluster.storage_version.as_deref().and_then(|text| text.parse().ok()),
            term: Some(applied.term),
            quota: self.quota,
        }
    }
}

impl Source for Image<'_> {
    type Error = ExportError;

    fn visit(&self, visitor: &mut dyn Visitor<ExportError>) -> Result<(), ExportError> {
        self.visit_all(false, visitor)
    }
}

/// An image for [`continue_from`](super::continue_from). Each lease also has the log index of its grant, in a field that
/// etcd ignores: later entries of the same log refer to it.
#[derive(Debug)]
pub struct WithGrants<'a>(pub &'a Image<'a>);

impl Source for WithGrants<'_> {
    type Error = ExportError;

    fn visit(&self, visitor: &mut dyn Visitor<ExportError>) -> Result<(), ExportError> {
        self.0.visit_all(true, visitor)
    }
}

/// Sorts by the ids as text, which is not their order as numbers.
fn sorted_by_id_text<'i, T>(by_id: impl Iterator<Item = (&'i u64, T)>) -> Vec<(String, T)> {
    let mut by_text: Vec<_> = by_id.map(|(id, of)| (member_key(*id), of)).collect();
    by_text.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    by_text
}

fn to_etcd_member(member: &pb::Member) -> Member {
    Member {
        id: member.id,
        peer_urls: member.peer_ur_ls.clone(),
        is_learner: member.is_learner,
        name: member.name.clone(),
        client_urls: member.client_ur_ls.clone(),
    }
}
