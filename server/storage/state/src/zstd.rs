//! Stores records with Zstandard instead of LZ4. Releases without it cannot read such files.
//!
//! Invariants
//!  1. A state with such files has a mark, which is on disk before the first of them. The mark stays for ever, and travels
//!     with the files to other members.
//!  2. The [`Format`] is raised before a state gets the mark, and before a received state with the mark becomes the current one.

use std::fmt::Debug;
use std::io;

use crate::storage::{Column, Storage};
use crate::{Fault, Options};

const MARK: &[u8] = b"zstd";

/// The format of the directory that contains the state.
pub trait Format: Debug + Send + Sync {
    /// Makes releases without Zstandard refuse the directory, durably.
    ///
    /// # Errors
    /// If the disk fails.
    fn raise_for_zstd(&self) -> io::Result<()>;
}

/// Prepares a state that was just opened.
pub(crate) fn prepare(storage: &Storage, options: &Options) -> Result<(), Fault> {
    let was_marked = is_marked(storage)?;
    if let Some(format) = options.format.as_ref().filter(|_| was_marked || options.zstd) {
        format.raise_for_zstd().map_err(|source| Fault::Io { path: options.dir.clone(), source })?;
    }
    if !options.zstd {
        return Ok(());
    }
    if !was_marked {
        let mut batch = storage.batch();
        batch.put(Column::Meta, MARK, &[]);
        storage.write(batch)?;
        storage.flush()?;
    }
    storage.use_zstd()
}

/// Returns true if the state's files may need Zstandard.
pub(crate) fn is_marked(storage: &Storage) -> Result<bool, Fault> {
    Ok(storage.get(Column::Meta, MARK)?.is_some())
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use numbering::LogIndex;

    use super::*;
    use crate::log_version::WITH_ZSTD;
    use crate::{Entry, EntryBody, LogId, Reader, State};

    #[derive(Debug)]
    struct FullDisk;

    impl Format for FullDisk {
        fn raise_for_zstd(&self) -> io::Result<()> {
            Err(io::ErrorKind::StorageFull.into())
        }
    }

    fn open(dir: &Path, zstd: bool, format: Option<Arc<dyn Format>>) -> Result<(State, Reader), Fault> {
        State::open(Options { zstd, format, ..Options::new(dir.join("db")) })
    }

    #[test]
    fn a_defragmentation_shrinks_old_records_and_any_start_reads_them() {
        let dir = tempfile::tempdir().unwrap();
        // LZ4 cannot shorten such digits.
        let digits = |word: u32| format!("{:08x}", crc32c::crc32c(&word.to_be_bytes()));
        let value = |at: u32| String::from_iter((at * 200..at * 200 + 200).map(digits));
        let sizes = [false, true, false].map(|zstd| {
            let (mut state, reader) = open(dir.path(), zstd, None).unwrap();
            state
                .apply(vec![Entry {
                    log_id: LogId { term: 1, index: LogIndex::new(1) },
                    body: EntryBody::Blank,
                }])
                .unwrap();
            let storage = &state.storage;
            if storage.get(Column::Rev, &[0; 4]).unwrap().is_none() {
                let mut batch = storage.batch();
                (0..500_u32).for_each(|at| batch.put(Column::Rev, &at.to_be_bytes(), value(at).as_bytes()));
                storage.write(batch).and_then(|()| storage.flush()).unwrap();
            }
            reader.defragment().unwrap();
            let values = storage.scan(Column::Rev, b"", None).map(|row| row.unwrap().1);
            assert!(values.eq((0..500).map(value)));
            storage.size_on_disk().unwrap()
        });
        assert!(sizes[1] < sizes[0] / 4 * 3, "{sizes:?}");
    }

    #[test]
    fn no_member_has_the_mark_without_the_raised_format() {
        let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let version =
            |reader: &Reader, name| reader.checkpoint(&first.path().join(name)).unwrap().log_version;
        assert!(open(first.path(), true, Some(Arc::new(FullDisk))).is_err());
        assert_eq!(version(&open(first.path(), false, Some(Arc::new(FullDisk))).unwrap().1, "plain"), 0);

        drop(open(first.path(), true, None).unwrap());
        assert_eq!(version(&open(first.path(), false, None).unwrap().1, "marked"), WITH_ZSTD);
        let (mut receiver, reader) = open(second.path(), false, Some(Arc::new(FullDisk))).unwrap();
        assert!(receiver.install(&first.path().join("marked")).is_err());
        assert_eq!(version(&reader, "kept"), 0);
    }
}
