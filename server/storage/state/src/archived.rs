//! The progress of the archive: which log entries the object store has.
//!
//! The state contains it, so that each new leader continues where the last one ended. Snapshots do not contain it: a
//! restored cluster has another history, and begins a new branch of the archive.

use prost::Message;
use proto::command::Archived;

use crate::Fault;
use crate::storage::{Batch, Column, Read};

/// The key of the row in the meta column. The value is an encoded [`Archived`].
const KEY: &[u8] = b"archived";
/// The key of an empty row in the meta column. Only a state that began with a snapshot or with etcd's data has it.
const RESTORED: &[u8] = b"restored";

/// Records that the state began with a restore. The archive tells that from a start without data.
pub(crate) fn mark_restored(batch: &mut Batch) {
    batch.put(Column::Meta, RESTORED, &[]);
}

/// Returns true after [`mark_restored`].
pub(crate) fn is_restored(from: &impl Read) -> Result<bool, Fault> {
    Ok(from.get(Column::Meta, RESTORED)?.is_some())
}

/// Stores the progress.
pub(crate) fn put(batch: &mut Batch, progress: &Archived) {
    batch.put(Column::Meta, KEY, &progress.encode_to_vec());
}

/// Reads the progress. `None`: nothing was archived.
pub(crate) fn read(from: &impl Read) -> Result<Option<Archived>, Fault> {
    let row = from.get(Column::Meta, KEY)?.map(Archived::decode).transpose();
    row.map_err(|e| Fault::Corrupt { what: "progress of the archive", detail: e.to_string() })
}
