//! How the history of a state began. A restore with the old cluster's token gives a member its old ids. Only the origin then
//! tells that member from those of the old cluster.

use numbering::LogIndex;

use crate::Fault;
use crate::storage::{Batch, Column, Read};

/// The key of the row in the meta column. Only a restored state has it. A release that does not know the row keeps it.
const KEY: &[u8] = b"restored_from";

/// The beginning of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    /// The index after which the [hash of the entries](crate::EntryHash) begins. After a restore, it is the number of members.
    pub since: LogIndex,
    /// The hash of the restored snapshot. `None`: there was no restore, or its release stored no hash.
    pub snapshot: Option<u64>,
}

impl Origin {
    /// Returns true if the two histories cannot have begun with the same restore.
    pub fn differs(self, other: Self) -> bool {
        let snapshots = self.snapshot.zip(other.snapshot);
        self.since != other.since || snapshots.is_some_and(|(own, other)| own != other)
    }
}

/// Stores the hash of the restored snapshot.
pub(crate) fn put_snapshot(batch: &mut Batch, hash: u64) {
    batch.put(Column::Meta, KEY, &hash.to_be_bytes());
}

/// Reads the hash of the restored snapshot.
pub(crate) fn snapshot(from: &impl Read) -> Result<Option<u64>, Fault> {
    let bytes = from.get(Column::Meta, KEY)?.map(|row| <[u8; 8]>::try_from(&row[..])).transpose();
    let bytes = bytes.map_err(|e| Fault::Corrupt { what: "hash of the restore", detail: e.to_string() })?;
    Ok(bytes.map(u64::from_be_bytes))
}
