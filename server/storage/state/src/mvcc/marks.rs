//! Lists the records by the index. With this list, each record is read alone, so a damaged block fails only its own records.

use bytes::Bytes;

use super::entry::Entry;
use super::history;
use super::record::Record;
use crate::storage::{Column, Read};
use crate::{Fault, Revision};

/// A row of the column `rev`, as the index knows it.
pub(crate) struct Indexed {
    pub key: Bytes,
    pub revision: Revision,
    pub is_delete: bool,
    /// The main revision of the key's next change. `None`: this is its newest record.
    pub replaced_at: Option<i64>,
    /// The fields of the newest record, if that is a put.
    pub live: Option<Record>,
}

/// The key's older records, if they do not fit into its index row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spilled {
    Included,
    Skipped,
}

/// Visits the records of one key after the other.
pub(crate) fn for_each(
    from: &impl Read,
    spilled: Spilled,
    mut visit: impl FnMut(Indexed),
) -> Result<(), Fault> {
    let mut blocks = from.cursor_up_to(Column::History, None);
    for row in from.scan(Column::Idx, b"", None) {
        let (key, row) = row?;
        let entry = Entry::decode(&row)?;
        let mut marks = vec![entry.mark(key.len())];
        for mark in entry.older() {
            marks.push(mark?);
        }
        if entry.spilled && spilled == Spilled::Included {
            history::visit_after(&mut blocks, &key, -1, &mut |mark| marks.push(mark))?;
        }
        marks.sort_by_key(|mark| std::cmp::Reverse(mark.revision));
        let mut replaced_at = None;
        for mark in marks {
            let live = entry.record().filter(|_| replaced_at.is_none());
            visit(Indexed {
                key: key.clone(),
                revision: mark.revision,
                is_delete: mark.tombstone,
                replaced_at,
                live,
            });
            replaced_at = Some(mark.revision.main);
        }
    }
    Ok(())
}
