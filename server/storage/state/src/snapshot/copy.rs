//! A database file of etcd that follows the state (`docs/internals/decisions/0013-place-of-the-database.md`). It only reads the state.
//!
//! Invariants
//!  1. Each commit of the file shows the state after one batch.
//!  2. The file has each record after its first commit, also those that a compaction has deleted since. It marks all later compactions
//!     as unfinished, so a restored member deletes these records again.
//!  3. A commit's pages are on disk before its meta page is written.

use std::fs::File;
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use numbering::LogIndex;
use rustix::fs::{Advice, fadvise};
use snapshot::bbolt::{Appender, Database, Note, Provenance};
use snapshot::marker::provenance;
use snapshot::schema::Bucket;

use super::export::Emit;
use super::{ExportError, Image};
use crate::mvcc::{Progress, Tail};
use crate::reader::Source;
use crate::storage::{Column, DbSnapshot, Read};
use crate::{Fault, Reader, Revision};

/// The file is so much longer than its pages. `tar` takes the length before it reads the metas, and a commit may come in between.
const SLACK_BYTES: u64 = 8 << 20;
/// The file is synced after so many bytes. So a sync of the Raft log never waits for more.
const STEP_BYTES: u64 = 8 << 20;
const BUFFER_BYTES: usize = 256 << 10;
/// The file should be written anew if it is half as large again as a new one, and has so many further bytes.
const WASTE_BYTES_MIN: u64 = 16 << 20;

/// The file, open for more commits.
pub struct Copy {
    output: Output,
    appender: Appender,
    tail: Tail,
    stamp: Stamp,
    /// The number of writes of leases, users and roles that the file has. `None`: it is unknown.
    table_writes: Option<u64>,
    /// The bytes of the rows of leases, users and roles.
    table_bytes: u64,
}

/// The result of an attempt to continue a file.
#[derive(Debug)]
pub enum Resumed {
    /// The file goes on.
    Continued(Box<Copy>),
    /// The file has entries that the state has not applied again yet.
    Ahead,
    /// The state needs a new file.
    Unfit,
}

/// The facts about a commit, which its meta page stores.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Stamp {
    /// The caller's name for the member and its history.
    owner: u64,
    applied: u64,
    revision: i64,
    /// The last compaction that had finished at the first commit.
    finished: i64,
    /// The checksum of the last record.
    last_record: u32,
    /// The bytes of all records, and of their pages.
    record_bytes: u64,
    record_page_bytes: u64,
}

struct Output {
    /// The place of the file, for errors.
    path: PathBuf,
    file: BufWriter<File>,
    unsynced_bytes: u64,
}

impl Copy {
    /// Writes the state to an empty file, which will have this `path`. Calls `goes_on` after each few megabytes.
    ///
    /// # Errors
    /// If the state cannot be read, the disk fails, or `goes_on` returns false.
    pub fn create(
        reader: &Reader,
        file: File,
        path: &Path,
        owner: u64,
        goes_on: &mut dyn FnMut() -> bool,
    ) -> Result<Self, ExportError> {
        let source = reader.source();
        let appender = Appender::new(Bucket::Key.name().as_bytes());
        // The first commit needs no deleted record.
        let tail = source.views.tails().add(i64::MAX);
        let output = Output::at(file, path, appender.len())?;
        let stamp = Stamp { owner, ..Stamp::default() };
        let mut copy = Self { output, appender, tail, stamp, table_writes: None, table_bytes: 0 };
        copy.commit(&source, true, goes_on)?;
        // This one catches up, and fills the second meta page.
        copy.commit(&source, false, goes_on)?;
        Ok(copy)
    }

    /// Opens the file of an earlier process.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn resume(reader: &Reader, path: &Path, owner: u64) -> Result<Resumed, Fault> {
        let Some(stamp) = Stamp::of_file(path).filter(|stamp| stamp.owner == owner) else {
            return Ok(Resumed::Unfit);
        };
        let source = reader.source();
        let tail = source.views.tails().add(stamp.revision);
        let snapshot = source.storage.snapshot();
        let progress = Progress::read(&snapshot)?;
        if progress.applied.index.get() < stamp.applied {
            return Ok(Resumed::Ahead);
        }
        // A lone member that has lost the end of its log gives the same revisions to other writes.
        if progress.compacted > stamp.revision || last_record(&snapshot, stamp.revision)? != stamp.last_record
        {
            return Ok(Resumed::Unfit);
        }
        let Some((output, appender)) = open(path) else { return Ok(Resumed::Unfit) };
        Ok(Resumed::Continued(Box::new(Self {
            output,
            appender,
            tail,
            stamp,
            table_writes: None,
            table_bytes: 0,
        })))
    }

    /// Adds all that the state has applied since the last commit. Writes nothing if that is nothing.
    ///
    /// # Errors
    /// [`ExportError::Unwanted`] if the state was replaced, or too many compactions have passed the file. Otherwise as for
    /// [`Copy::create`]. The file keeps its last commit.
    pub fn append(mut self, reader: &Reader) -> Result<Self, ExportError> {
        let source = reader.source();
        if !source.views.tails().has(&self.tail) {
            return Err(ExportError::Unwanted);
        }
        if source.views.view().applied().index > self.applied() {
            self.commit(&source, false, &mut || true)?;
        }
        Ok(self)
    }

    /// Makes the last commit durable. Otherwise a power cut leaves the one before it.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn sync(&mut self) -> Result<(), Fault> {
        self.output.sync()
    }

    /// The last entry in the file.
    pub fn applied(&self) -> LogIndex {
        LogIndex::new(self.stamp.applied)
    }

    /// Returns false if somebody has removed, cut or replaced the file at this path.
    pub fn is_at(&self, path: &Path) -> bool {
        let is_whole = path.metadata().is_ok_and(|file| file.len() >= self.appender.len());
        is_whole && Stamp::of_file(path).as_ref() == Some(&self.stamp)
    }

    /// Returns true if a new file would be much smaller.
    pub fn is_wasteful(&self, reader: &Reader) -> bool {
        self.appender.len() > self.needed_bytes(reader) / 2 * 3 + WASTE_BYTES_MIN
    }

    /// An estimate of the size of a new file.
    pub fn needed_bytes(&self, reader: &Reader) -> u64 {
        let Stamp { record_bytes, record_page_bytes, .. } = self.stamp;
        let live_part = reader.bytes_in_use() as f64 / record_bytes.max(1) as f64;
        (record_page_bytes as f64 * live_part.min(1.0)) as u64 + 3 * self.table_bytes
    }

    /// The revision of a file. `None`: it is no such copy.
    pub fn revision_of(path: &Path) -> Option<i64> {
        Stamp::of_file(path).map(|stamp| stamp.revision)
    }

    fn commit(
        &mut self,
        source: &Source,
        is_first: bool,
        goes_on: &mut dyn FnMut() -> bool,
    ) -> Result<(), ExportError> {
        let table_writes = source.storage.table_writes_ended();
        let newest = || Image::of(&source.storage, &|| true);
        let (mut image, older) = self.tail.advance(newest, Image::revision)?.ok_or(ExportError::Unwanted)?;
        let has_tables = self.table_writes == Some(source.storage.table_writes_begun());
        if is_first {
            self.stamp.finished = image.progress.finished;
        }
        image.progress.finished = self.stamp.finished;
        for snapshot in older {
            self.add_records(snapshot.snapshot(), goes_on)?;
        }
        self.add_records(&image.snapshot, goes_on)?;
        self.replace_other_buckets(&image, has_tables)?;
        self.table_writes = Some(table_writes);
        self.stamp.applied = image.applied().index.get();
        drop(image);

        let output = &mut self.output;
        let (meta, offset) = self.appender.commit(&self.stamp.to_note(), &mut |bytes| output.write(bytes))?;
        Ok(output.publish(self.appender.len(), &meta, offset)?)
    }

    /// Adds the records of a snapshot that the file lacks.
    fn add_records(
        &mut self,
        snapshot: &DbSnapshot<'_>,
        goes_on: &mut dyn FnMut() -> bool,
    ) -> Result<(), ExportError> {
        let Self { output, appender, stamp, .. } = self;
        let revision = Progress::read(snapshot)?.revision;
        let len_before = appender.len();
        let mut out = |bytes: &[u8]| {
            output.write(bytes)?;
            if output.unsynced_bytes < STEP_BYTES {
                return Ok(());
            }
            output.sync()?;
            if goes_on() { Ok(()) } else { Err(ExportError::Unwanted) }
        };
        let from = first_key(stamp.revision + 1);
        appender.extend(&mut out, |add| {
            let mut cursor = snapshot.cursor_once(Column::Rev, &from, &first_key(revision + 1));
            let mut row = cursor.at_or_after(&from)?;
            while let Some((key, value)) = row {
                stamp.record_bytes += (key.len() + value.len()) as u64;
                add(key, value)?;
                row = cursor.next()?;
            }
            Ok(())
        })?;
        if revision > stamp.revision {
            stamp.last_record = last_record(snapshot, revision)?;
            stamp.revision = revision;
        }
        stamp.record_page_bytes += appender.len() - len_before;
        Ok(())
    }

    /// Writes all buckets but the records. `has_tables`: the file has the leases, users and roles already.
    fn replace_other_buckets(&mut self, image: &Image<'_>, has_tables: bool) -> Result<(), ExportError> {
        let mut table_bytes = 0;
        for bucket in Bucket::ALL {
            let is_table = matches!(bucket, Bucket::Lease | Bucket::AuthRoles | Bucket::AuthUsers);
            if bucket == Bucket::Key || is_table && has_tables {
                continue;
            }
            let rows = |add: Emit<'_>| {
                image.rows(bucket, false, &mut |key, value| {
                    table_bytes += (key.len() + value.len()) as u64;
                    add(key, value)
                })
            };
            self.appender.replace(bucket.name().as_bytes(), &mut |bytes| self.output.write(bytes), rows)?;
        }
        if !has_tables {
            self.table_bytes = table_bytes;
        }
        Ok(())
    }
}

impl std::fmt::Debug for Copy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copy").field("stamp", &self.stamp).finish_non_exhaustive()
    }
}

impl Stamp {
    fn of_file(path: &Path) -> Option<Self> {
        let Provenance::Appended(note) = provenance(path) else { return None };
        let [owner, applied, revision, finished, last_record, record_bytes, record_page_bytes, _] = note;
        Some(Self {
            owner,
            applied,
            revision: revision as i64,
            finished: finished as i64,
            last_record: last_record as u32,
            record_bytes,
            record_page_bytes,
        })
    }

    fn to_note(&self) -> Note {
        let &Self { owner, applied, revision, finished, last_record, record_bytes, record_page_bytes } = self;
        [
            owner,
            applied,
            revision as u64,
            finished as u64,
            last_record.into(),
            record_bytes,
            record_page_bytes,
            0,
        ]
    }
}

impl Output {
    fn at(mut file: File, path: &Path, offset: u64) -> Result<Self, Fault> {
        let found = file.seek(SeekFrom::Start(offset));
        let file = BufWriter::with_capacity(BUFFER_BYTES, file);
        let output = Self { path: path.to_owned(), file, unsynced_bytes: 0 };
        found.map_err(|error| output.fault(error))?;
        Ok(output)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), ExportError> {
        self.unsynced_bytes += bytes.len() as u64;
        Ok(self.file.write_all(bytes).map_err(|error| self.fault(error))?)
    }

    fn sync(&mut self) -> Result<(), Fault> {
        self.unsynced_bytes = 0;
        self.file
            .flush()
            .and_then(|()| self.file.get_ref().sync_data())
            .map_err(|error| self.fault(error))?;
        // The member never reads these pages, so they need not push others out of memory.
        fadvise(self.file.get_ref(), 2 * snapshot::bbolt::PAGE_SIZE as u64, None, Advice::DontNeed).ok();
        Ok(())
    }

    /// Makes a commit visible, whose pages end at `len`.
    fn publish(&mut self, len: u64, meta: &[u8], offset: u64) -> Result<(), Fault> {
        let file = self.file.get_ref();
        let grow = |now: u64| if now < len + SLACK_BYTES { file.set_len(len + SLACK_BYTES) } else { Ok(()) };
        file.metadata().and_then(|now| grow(now.len())).map_err(|error| self.fault(error))?;
        self.sync()?;
        self.file.get_ref().write_all_at(meta, offset).map_err(|error| self.fault(error))
    }

    fn fault(&self, source: io::Error) -> Fault {
        Fault::Io { path: self.path.clone(), source }
    }
}

/// Opens a file at the end of its last commit. `None`: that fails, so a new file must replace it.
fn open(path: &Path) -> Option<(Output, Appender)> {
    let appender = Appender::resume(&Database::open(path).ok()?, Bucket::Key.name().as_bytes()).ok()??;
    let file = File::options().write(true).open(path).ok()?;
    Some((Output::at(file, path, appender.len()).ok()?, appender))
}

/// The key before all records of a revision.
fn first_key(main: i64) -> Vec<u8> {
    Revision { main, sub: 0 }.to_key(false).as_ref().to_vec()
}

/// The checksum of the last record of a revision. No compaction up to that revision deletes it. 0: there is none.
fn last_record(snapshot: &DbSnapshot<'_>, main: i64) -> Result<u32, Fault> {
    let mut cursor = snapshot.cursor_once(Column::Rev, &first_key(main), &first_key(main + 1));
    Ok(cursor.last()?.map_or(0, |(key, value)| crc32c::crc32c_append(crc32c::crc32c(key), value)))
}
