//! Restores the records, on three threads.
//!
//! ```text
//!   the caller: reads and checks ─┬─ rows ─► `import-files`: the column `rev`
//!                                 └─ runs ─► `import-index`: sorts them by key
//! ```
//!
//! Then the caller merges the runs, and writes the index and the keys of leases.
//!
//! Records are copied unchanged, so all hashes over them stay the same.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use bytes::Bytes;
use prost::Message;
use proto::mvccpb::KeyValue;
use snapshot::bbolt::Rows;
use snapshot::schema::{Bucket, Malformed, RevisionKey};

use super::{Import, ImportError, Problem, Progress, check_length};
use crate::mvcc::{Run, Runs};
use crate::storage::{Bulk, Column, Read, Storage};
use crate::{Fault, Revision, lease};

/// Rows go to their thread after this many records …
const RECORDS_MAX: u64 = 20_000;
/// … or after this many bytes. A larger group outgrows the processor's cache.
const BYTES_MAX: u64 = 768 << 10;
/// The memory budget is this many times the size of a run. Two runs exist at a time, and sorting needs half of a third one.
const RUNS_IN_BUDGET: usize = 16;

/// Reads the records, and hands them to the other threads.
struct Reading<'a> {
    bulk: &'a mut Bulk,
    runs: SyncSender<Run>,
    run_bytes: usize,
    /// The last row that an interrupted restore wrote.
    written: Revision,
    crc: &'a mut u32,
}

impl Import<'_> {
    /// Restores the records. Returns how many there are, how many of them were already written, and the main revision
    /// of the last one; 0 if there is none.
    pub(super) fn records(
        &mut self,
        memory_budget: usize,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(Progress, u64, i64), ImportError> {
        let Self { image, storage, mvcc, crc } = self;
        let bucket = Bucket::Key;
        let rows = image.bucket(bucket.name().as_bytes())?.ok_or(ImportError::NoBucket { bucket })?.rows();
        *crc = crc32c::crc32c_append(*crc, bucket.name().as_bytes());
        let written = last_written(storage)?;
        // The mark of an incomplete import must be on disk before the first row.
        mvcc.write_imported()?;
        storage.flush()?;
        let mut sorted = Runs::create(storage.dir())?;
        let mut bulk = Bulk::start(storage, Column::Rev)?;
        // The reader waits while the previous run is sorted.
        let (runs, queue) = sync_channel(0);
        let reading =
            Reading { bulk: &mut bulk, runs, run_bytes: memory_budget / RUNS_IN_BUDGET, written, crc };
        let read = thread::scope(|scope| {
            let sort = || queue.into_iter().try_for_each(|run| sorted.add(run));
            let sorting = thread::Builder::new().name("import-index".into()).spawn_scoped(scope, sort);
            let sorting = sorting.map_err(|source| Fault::Io { path: image.path().to_owned(), source })?;
            let read = reading.read(rows, progress);
            sorting.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            read
        })?;
        bulk.finish()?;
        mvcc.import(&sorted, &lease::attach)?;
        Ok(read)
    }
}

impl Reading<'_> {
    /// Ends early if the sorting thread has failed. That thread returns the reason.
    fn read(
        self,
        rows: Rows<'_>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(Progress, u64, i64), ImportError> {
        let mut taken = Progress::default();
        let mut told = Progress::default();
        let mut last = Revision::default();
        let mut group = Vec::new();
        let mut run = Run::default();
        let mut already_written = 0;
        for row in rows {
            let (key, row) = row?;
            *self.crc = crc32c::crc32c_append(crc32c::crc32c_append(*self.crc, &key), &row);
            let wrong = |problem| ImportError::Row { bucket: Bucket::Key, key: key.to_vec(), problem };
            let (revision, tombstone, kv) = record(&key, &row, last).map_err(wrong)?;
            last = revision;
            taken.records += 1;
            taken.bytes += (key.len() + row.len()) as u64;
            run.push(revision, tombstone, &kv);
            if last > self.written {
                group.push((key, row));
            } else {
                already_written += 1;
            }
            if run.bytes() >= self.run_bytes && self.runs.send(std::mem::take(&mut run)).is_err() {
                break;
            }
            if taken.records - told.records >= RECORDS_MAX || taken.bytes - told.bytes >= BYTES_MAX {
                self.bulk.append(std::mem::take(&mut group))?;
                told = taken;
                progress(taken);
            }
        }
        self.bulk.append(group)?;
        self.runs.send(run).ok();
        Ok((taken, already_written, last.main))
    }
}

/// The last record that an interrupted restore wrote. All rows before it are there too. The index may end
/// earlier or later.
fn last_written(storage: &Storage) -> Result<Revision, ImportError> {
    const END: [u8; 1] = [u8::MAX];
    let mut records = storage.cursor(Column::Rev, &[], &END);
    let Some((key, _)) = records.at_or_before(&END)? else { return Ok(Revision::default()) };
    let RevisionKey { main, sub, .. } = RevisionKey::parse(key)
        .map_err(|malformed| Fault::Corrupt { what: "revision key", detail: malformed.to_string() })?;
    Ok(Revision { main, sub })
}

/// Decodes and checks a row of the bucket `key`. It must be newer than `last`. The flag marks a delete.
fn record(key: &[u8], row: &Bytes, last: Revision) -> Result<(Revision, bool, KeyValue), Problem> {
    let RevisionKey { main, sub, tombstone } = RevisionKey::parse(key)?;
    let revision = Revision { main, sub };
    if revision.to_key(tombstone).as_ref() != key {
        return Err(Malformed::RevisionKey.into());
    }
    if main < 1 {
        return Err(Problem::NoRevision(main));
    }
    if revision <= last {
        return Err(Problem::Order(last));
    }
    let kv = KeyValue::decode(row.clone())
        .map_err(|e| Malformed::Protobuf { message: "mvccpb.KeyValue", detail: e.to_string() })?;
    let known = match tombstone {
        true => KeyValue { key: kv.key.clone(), ..KeyValue::default() }.encoded_len(),
        false => kv.encoded_len(),
    };
    if kv.key.is_empty() && (tombstone || !row.is_empty()) {
        return Err(Problem::NoKey);
    }
    check_length(row, known)?;
    if !tombstone && !row.is_empty() {
        if kv.mod_revision != main {
            return Err(Problem::OtherRevision(kv.mod_revision));
        }
        if kv.create_revision < 1 || kv.create_revision > main {
            return Err(Problem::Created(kv.create_revision));
        }
        if kv.version < 1 {
            return Err(Problem::Version(kv.version));
        }
    }
    Ok((revision, tombstone, kv))
}
