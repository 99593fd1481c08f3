//! The records of a damaged state.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use proto::mvccpb::KeyValue;

use super::{Loss, Remains, STAND_IN};
use crate::Revision;
use crate::mvcc::marks::{self, Indexed, Spilled};
use crate::mvcc::{FIRST_REVISION, Progress, Record};
use crate::snapshot::export::Emit;
use crate::snapshot::{ExportError, Image};
use crate::storage::{Column, Storage};

/// The records that were emitted.
struct Emitted {
    /// The last revision that they know.
    last: i64,
    /// The history is whole only from this revision on. `None`: nothing of it is lost.
    whole_from: Option<i64>,
}

impl Remains {
    /// Emits the records, and fits the image's metadata to them. Returns the leases that they name.
    pub(super) fn records(
        &self,
        image: &mut Image<'_>,
        emit: Emit<'_>,
    ) -> Result<BTreeSet<i64>, ExportError> {
        let progress = self.progress();
        let mut leases = BTreeSet::new();
        let mut emit = |key: &[u8], row: &[u8]| {
            leases.extend(KeyValue::decode(row).ok().map(|record| record.lease).filter(|id| *id != 0));
            emit(key, row)
        };
        let emitted = match self.storage.verify_column(Column::Rev) {
            Ok(()) => self.by_scan(progress, &mut emit)?,
            Err(_) => self.by_index(progress, &mut emit)?,
        };
        if let Some(whole_from) = emitted.whole_from {
            let revision = emitted.last.max(image.progress.revision);
            let compacted = whole_from.min(revision);
            image.progress = Progress { revision, compacted, finished: -1, ..image.progress };
            self.lose(Loss::History(compacted));
        }
        Ok(leases)
    }

    /// Emits all rows of a column without damage. Without a manifest, it may still lack a file.
    fn by_scan(&self, progress: Option<Progress>, emit: Emit<'_>) -> Result<Emitted, ExportError> {
        let (compacted, end) = progress.map_or((i64::MAX, i64::MAX), |it| (it.compacted, it.revision));
        let mut last = FIRST_REVISION;
        let check_gap = |last: i64, next: i64| {
            let first = last.max(compacted).saturating_add(1);
            if first < next {
                self.lose(Loss::Revisions(first, next - 1));
            }
        };
        self.storage.snapshot().for_each_row(Column::Rev, |key, row| {
            let main = Revision::from_key(key)?.0.main;
            if main > end {
                return Ok(());
            }
            check_gap(std::mem::replace(&mut last, main), main);
            emit(key, row)
        })?;
        check_gap(last, end.saturating_add(1));
        // Without a position, the last compaction is unknown.
        Ok(Emitted { last, whole_from: progress.is_none().then_some(i64::MAX) })
    }

    /// Reads each record that the index names. Emits those that a read after the last unreadable one can see.
    fn by_index(&self, progress: Option<Progress>, emit: Emit<'_>) -> Result<Emitted, ExportError> {
        let (mut all, is_whole) = self.indexed();
        all.sort_by_key(|record| record.revision);
        let last = all.last().map_or(FIRST_REVISION, |record| record.revision.main);
        let compacted = progress.filter(|_| is_whole).map(|progress| progress.compacted);
        let mut whole_from = compacted.unwrap_or(i64::MAX);
        for record in all.iter().rev() {
            if is_seen_from(record, whole_from) && whole_from < i64::MAX && self.row(record).is_none() {
                whole_from = record.replaced_at.unwrap_or(i64::MAX);
            }
        }
        for record in all.iter().filter(|record| is_seen_from(record, whole_from)) {
            let row = self.row(record).unwrap_or_else(|| stand_in(record));
            emit(record.revision.to_key(record.is_delete).as_ref(), &row)?;
        }
        Ok(Emitted { last, whole_from: Some(whole_from).filter(|from| Some(*from) != compacted) })
    }

    /// The records that the index names, and whether that is all.
    fn indexed(&self) -> (Vec<Indexed>, bool) {
        let mut all = Vec::new();
        if marks::for_each(&self.storage, Spilled::Included, |record| all.push(record)).is_ok() {
            return (all, true);
        }
        all.clear();
        if marks::for_each(&self.storage, Spilled::Skipped, |record| all.push(record)).is_err() {
            self.lose(Loss::KeysAfter(all.last().map(|record| record.key.clone()).unwrap_or_default()));
        }
        (all, false)
    }

    /// `None`: it is lost. The index alone has all of a delete, and of the empty record that raises the revision.
    fn row(&self, record: &Indexed) -> Option<Bytes> {
        if record.is_delete || record.key.is_empty() {
            return Some(KeyValue { key: record.key.clone(), ..KeyValue::default() }.encode_to_vec().into());
        }
        let read =
            |storage: &Storage| storage.get(Column::Rev, record.revision.to_key(false).as_ref()).ok()?;
        read(&self.storage).or_else(|| read(self.spare.as_ref()?))
    }
}

/// Returns true if a read at this revision or a later one can see the record.
fn is_seen_from(record: &Indexed, revision: i64) -> bool {
    record.replaced_at.is_none_or(|replaced_at| replaced_at > revision)
}

fn stand_in(record: &Indexed) -> Bytes {
    let mod_revision = record.revision.main;
    // An older record gets here only if it was readable a moment ago.
    let fields = |live: Record| (live.created, live.version, live.lease);
    let (create_revision, version, lease) = record.live.map_or((mod_revision, 1, 0), fields);
    let key = record.key.clone();
    KeyValue { key, create_revision, mod_revision, version, value: STAND_IN.into(), lease }
        .encode_to_vec()
        .into()
}
