//! Tests [`Options::zstd`].

use numbering::LogIndex;

use crate::storage::Column;
use crate::{Entry, EntryBody, LogId, Options, State};

#[test]
fn a_defragmentation_shrinks_old_records_and_any_start_reads_them() {
    let dir = tempfile::tempdir().unwrap();
    // LZ4 cannot shorten such digits.
    let digits = |word: u32| format!("{:08x}", crc32c::crc32c(&word.to_be_bytes()));
    let value = |at: u32| String::from_iter((at * 200..at * 200 + 200).map(digits));
    let sizes = [false, true, false].map(|zstd| {
        let (mut state, reader) =
            State::open(Options { zstd, ..Options::new(dir.path().join("db")) }).unwrap();
        state
            .apply(vec![Entry { log_id: LogId { term: 1, index: LogIndex::new(1) }, body: EntryBody::Blank }])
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
