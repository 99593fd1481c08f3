//! Writes sorted rows directly into table files, on a second thread. The rows skip the write buffers.
//!
//! Each file is on disk before the database takes the next one. So a crash leaves all rows up to some key, independently of the batches.

use std::panic::resume_unwind;
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, Builder, JoinHandle, ScopedJoinHandle};
use std::{fs, io};

use bytes::Bytes;
use rocksdb::{Cache, IngestExternalFileOptions, SstFileWriter};

use super::{Column, Filters, Storage, column_options, table_options};
use crate::Fault;

/// The size of a file, as RocksDB itself chooses it.
const FILE_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 64 << 20 };
/// The names of the files until the database takes them, in turns.
const UNFINISHED: [&str; 2] = ["bulk.part", "bulk-2.part"];
const THREAD: &str = "import-files";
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
        let (groups, queue) = sync_channel(GROUPS_MAX);
        let shared = storage.clone();
        let write = move || write_files(&shared, column, queue.into_iter().flatten());
        let thread = Builder::new().name(THREAD.into()).spawn(write);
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
        thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Drop for Bulk {
    fn drop(&mut self) {
        // A caller that has not finished has an error of its own.
        self.finish().ok();
    }
}

/// Writes the next file while a further thread waits until the previous one is on disk.
fn write_files(storage: &Storage, column: Column, rows: impl Iterator<Item = Row>) -> Result<(), Fault> {
    let paths = UNFINISHED.map(|name| storage.inner.dir.join(name));
    let options = column_options(column, &table_options(column, &Cache::new_lru_cache(0), Filters::Used));
    let mut rows = rows.peekable();
    let failed = |error| storage.fault(error);
    thread::scope(|scope| {
        let mut previous = None;
        for path in paths.iter().cycle() {
            if rows.peek().is_none() {
                break;
            }
            // After a crash, this may be a second name of a file of the database. So it must not be overwritten.
            remove(path)?;
            let mut file = SstFileWriter::create(&options);
            file.open(path).map_err(failed)?;
            while file.file_size() < FILE_BYTES
                && let Some((key, value)) = rows.next()
            {
                file.put(key, value).map_err(failed)?;
            }
            join(previous)?;
            let add = move || add_file(storage, column, file, path).map_err(failed);
            let adding = Builder::new().name(THREAD.into()).spawn_scoped(scope, add);
            previous = Some(adding.map_err(|source| Fault::Io { path: path.clone(), source })?);
        }
        join(previous)
    })?;
    paths.iter().try_for_each(|path| remove(path))
}

fn add_file(
    storage: &Storage,
    column: Column,
    mut file: SstFileWriter<'_>,
    path: &Path,
) -> Result<(), rocksdb::Error> {
    let mut ingestion = IngestExternalFileOptions::default();
    ingestion.set_move_files(true);
    file.finish()?;
    storage.db().ingest_external_file_cf_opts(storage.handle(column), &ingestion, vec![path])
}

fn join(thread: Option<ScopedJoinHandle<'_, Result<(), Fault>>>) -> Result<(), Fault> {
    thread.map_or(Ok(()), |thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
}

fn remove(path: &Path) -> Result<(), Fault> {
    match fs::remove_file(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(Fault::Io { path: path.into(), source })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use crate::storage::Memory;

    #[test]
    fn many_files_have_all_rows_and_leave_no_other_names() {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::open(dir.path(), true, &Memory::new(&Options::new(""))).unwrap();
        let value = |at: u32| {
            Bytes::from_iter(
                (0..250).flat_map(|word| crc32c::crc32c(&(at * 250 + word).to_be_bytes()).to_be_bytes()),
            )
        };
        let rows =
            Vec::from_iter((0..3_000_u32).map(|at| (Bytes::from(at.to_be_bytes().to_vec()), value(at))));
        fs::write(dir.path().join(UNFINISHED[1]), "left by a crash").unwrap();
        write_files(&storage, Column::Rev, rows.iter().cloned()).unwrap();
        assert!(storage.db().live_files().unwrap().len() > UNFINISHED.len());
        assert!(storage.scan(Column::Rev, b"", None).map(Result::unwrap).eq(rows));
        assert!(UNFINISHED.iter().all(|name| !dir.path().join(name).exists()));
    }
}
