//! The newest live record of a key, as commands see it: all fields but the key and the value.

use super::entry::Entry;
use super::rows::Hit;
use crate::Revision;

/// The index's data about the newest live record of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    /// The revision at which the record was written.
    pub modified: Revision,
    /// The main revision at which the key was created.
    pub created: i64,
    /// The number of puts since then, including the first one.
    pub version: i64,
    /// The lease of the key; 0 for none.
    pub lease: i64,
    /// The length of the value in bytes.
    pub value_len: u32,
}

impl Entry {
    /// The newest record. `None`: the key is not live.
    pub(super) fn record(&self) -> Option<Record> {
        (!self.tombstone && self.modified.main != 0).then_some(Record {
            modified: self.modified,
            created: self.created,
            version: self.version,
            lease: self.lease,
            value_len: self.value_len,
        })
    }
}

impl Hit {
    pub(super) fn record(&self) -> Record {
        Record {
            modified: self.revision,
            created: self.created,
            version: self.version,
            lease: self.lease,
            value_len: self.value_len as u32,
        }
    }
}
