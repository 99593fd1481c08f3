//! Writes sorted rows directly into table files, on a second thread. The rows skip the write buffers.
//!
//! Each file is on disk before the next one begins. So a crash leaves all rows up to some key, independently of the batches.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle};
use std::{fs, io};

use bytes::Bytes;
use rocksdb::{Cache, IngestExternalFileOptions, SstFileWriter};

use super::{Column, Storage, column_options};
use crate::Fault;

/// The size of a file, as RocksDB itself chooses it.
const FILE_BYTES: u64 = 64 << 20;
/// The name of the file until the database takes it.
const UNFINISHED: &str = "bulk.part";
/// The groups of rows that wait for the thread. When the queue is full, the caller waits.
const GROUPS_MAX: usize = 8;

type Row = (Bytes, Bytes);

/// Appends rows to a column. Dropping it waits for the thread.
pub(crate) struct Bulk(Option<Writer>);

struct Writer {
    groups: SyncSender<Vec<Row>>,
    thread: JoinHandle<Result<(), Fault>>,
}

impl Bulk {
    pub(crate) fn start(storage: &Storage, column: Column) -> Result<Self, Fault> {
        let ((groups, queue), shared) = (sync_channel(GROUPS_MAX), storage.clone());
        let write = move || write_files(&shared, column, queue.into_iter().flatten());
        let thread = Builder::new().name("import-files".into()).spawn(write);
        let thread = thread.map_err(|source| Fault::Io { path: storage.inner.dir.clone(), source })?;
        Ok(Self(Some(Writer { groups, thread })))
    }

    /// Queues rows. Their keys must ascend, also from call to call.
    pub(crate) fn append(&mut self, rows: Vec<Row>) -> Result<(), Fault> {
        let writer = self.0.as_ref().expect("no rows follow an error or the end");
        // If the thread has ended, it returns the reason.
        writer.groups.send(rows).or_else(|_| self.finish())
    }

    /// Returns when all rows are on disk.
    pub(crate) fn finish(&mut self) -> Result<(), Fault> {
        let Some(Writer { groups, thread }) = self.0.take() else { return Ok(()) };
        drop(groups);
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Drop for Bulk {
    fn drop(&mut self) {
        // A caller that has not finished has an error of its own.
        self.finish().ok();
    }
}

fn write_files(storage: &Storage, column: Column, rows: impl Iterator<Item = Row>) -> Result<(), Fault> {
    let path = storage.inner.dir.join(UNFINISHED);
    let options = column_options(column, &Cache::new_lru_cache(0));
    let mut ingestion = IngestExternalFileOptions::default();
    ingestion.set_move_files(true);
    let (mut rows, failed) = (rows.peekable(), |error| storage.fault(error));
    loop {
        // After a crash, this may be a second name of a file of the database. So it must not be overwritten.
        if let Err(source) = fs::remove_file(&path)
            && source.kind() != io::ErrorKind::NotFound
        {
            return Err(Fault::Io { path, source });
        }
        if rows.peek().is_none() {
            return Ok(());
        }
        let mut file = SstFileWriter::create(&options);
        file.open(&path).map_err(failed)?;
        while file.file_size() < FILE_BYTES
            && let Some((key, value)) = rows.next()
        {
            file.put(key, value).map_err(failed)?;
        }
        file.finish().map_err(failed)?;
        storage
            .db()
            .ingest_external_file_cf_opts(storage.handle(column), &ingestion, vec![&path])
            .map_err(failed)?;
    }
}
