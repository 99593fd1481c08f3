//! The storage quota of the cluster. It replaces the quotas with which the members were started.
//!
//! Snapshots have it in a row that etcd ignores, so a restored cluster keeps it.

use crate::Fault;
use crate::storage::{Batch, Column, Read};

/// The key of the row in the meta column. The value is the quota in bytes, big-endian. Negative: no limit.
const KEY: &[u8] = b"quota";

/// Stores the quota. 0 removes it.
pub(crate) fn set(batch: &mut Batch, bytes: i64) {
    match bytes {
        0 => batch.delete(Column::Meta, KEY),
        bytes => batch.put(Column::Meta, KEY, &bytes.to_be_bytes()),
    }
}

/// Reads the quota. `None`: each member has its own.
pub(crate) fn read(from: &impl Read) -> Result<Option<i64>, Fault> {
    let bytes = from.get(Column::Meta, KEY)?.map(|row| <[u8; 8]>::try_from(&row[..])).transpose();
    let bytes = bytes.map_err(|e| Fault::Corrupt { what: "quota", detail: e.to_string() })?;
    Ok(bytes.map(i64::from_be_bytes))
}
