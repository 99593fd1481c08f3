//! A key space for the unit tests that count reads.

use bytes::Bytes;

use super::{Mvcc, View, Views};
use crate::Options;
use crate::storage::{Column, Memory, Storage};

/// A key space in a temporary directory.
pub(crate) struct Sample {
    pub mvcc: Mvcc,
    views: Views,
    pub storage: Storage,
    _dir: tempfile::TempDir,
}

impl Sample {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let options = Options::new(dir.path().join("db"));
        let storage = Storage::open(&options.dir, true, &Memory::new(&options)).expect("open");
        let (mvcc, views) = Mvcc::open(&storage, &options).expect("open");
        Self { mvcc, views, storage, _dir: dir }
    }

    /// Empties the caches and the index in memory.
    pub(crate) fn reopen(&mut self) {
        self.mvcc.stop();
        (self.mvcc, self.views) = Mvcc::open(&self.storage, &Options::new("")).expect("open");
    }

    pub(crate) fn view(&self) -> View {
        self.views.view()
    }

    /// Commits one command that puts a value of this length under each key. Returns its revision.
    pub(crate) fn put(&mut self, keys: &[&'static str], value_len: usize) -> i64 {
        for key in keys {
            self.mvcc.put(Bytes::from(*key), vec![b'v'; value_len].into(), 7).expect("put");
        }
        self.commit()
    }

    /// Ends a command, and commits it. Returns the revision.
    pub(crate) fn commit(&mut self) -> i64 {
        self.mvcc.end_command();
        self.mvcc.commit(Default::default(), Default::default()).expect("written");
        self.mvcc.revision()
    }

    /// Deletes all rows of a column. A read that still gives the right answer has needed none of them.
    pub(crate) fn erase(&self, column: Column) {
        let mut batch = self.storage.batch();
        for row in self.storage.scan(column, b"", None) {
            batch.delete(column, &row.expect("read").0);
        }
        self.storage.write(batch).expect("written");
    }
}
