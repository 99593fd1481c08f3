//! Writes queued operations as records: one write and one sync for all that are queued.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mutants::Mutant;
use numbering::LogPosition;
use parking_lot::Mutex;

use crate::index::{Index, next_of};
use crate::queue::Op;
use crate::record::{self, Head, Kind};
use crate::segment::{self, Header, Segment};
use crate::spare::{PAGE, Spares, Task};
use crate::types::{Callback, Observer, Options};
use crate::{Disk, Error, File, LogId, State, Synced};

/// The size of the write buffer in bytes. A larger group is written in several parts.
const BUFFER_BYTES: usize = 4 << 20;
/// When small writes reach blocks that were never written, this many zeros are written after them. The first write to a
/// block changes the file's metadata, so its sync must wait for the file system's journal, which is most of the time of a
/// small sync. The next records overwrite the zeros, and their syncs avoid that wait.
const ZEROED_AHEAD: u64 = 128 << 10;
/// If the average write has at least this many bytes, no zeros are written ahead: they would cost more than the journal.
const LARGE_WRITE: u64 = 8 << 10;

/// Runs tasks for the spare files: on their own thread, or directly in a log without threads.
pub(crate) enum TaskRunner {
    Thread(mpsc::Sender<Task>),
    Inline,
}

pub(crate) struct Writer {
    pub disk: Arc<dyn Disk>,
    pub options: Options,
    pub index: Arc<Mutex<Index>>,
    pub spares: Arc<Spares>,
    pub task_runner: TaskRunner,
    pub observer: Arc<dyn Observer>,
    pub current: Current,
    /// A summary of all records so far, for the header of the next segment.
    pub summary: Header,
    pub buffer: Vec<u8>,
    /// The time that the writes of the current group have taken.
    pub write_time: Duration,
    /// A moving average of the bytes in a write.
    pub usual_write: u64,
    pub changes: Vec<Change>,
    pub failed: Option<Error>,
}

/// The segment to which records are written.
pub(crate) struct Current {
    pub seq: u64,
    pub name: String,
    pub file: Arc<dyn File>,
    pub len: u64,
    /// The offset for the first byte of the buffer.
    pub written: u64,
    pub synced: u64,
    /// The blocks before this offset have been written, with records or with zeros.
    pub filled: u64,
    /// The checksum of the last record.
    pub crc: u32,
}

/// Changes for the index, applied in order once a group is durable.
pub(crate) enum Change {
    Entry { position: LogPosition, offset: u32 },
    Truncated { keep: LogPosition },
    Purged { upto: LogPosition },
    End { seq: u64, end: u64 },
    NewSegment(Segment),
}

impl Writer {
    /// Writes all operations, makes them durable and calls their callbacks, in order.
    pub fn flush(&mut self, ops: &mut Vec<Op>) {
        let mut waiting: Vec<Callback> = Vec::with_capacity(ops.len());
        let mut result = self.failed.clone().map_or(Ok(()), Err);
        let mut ops = ops.drain(..);
        if result.is_ok() && !ops.as_slice().is_empty() {
            result = self.write_all(&mut ops, &mut waiting);
            debug_assert!(
                result.is_err() || !self.options.fsync || self.current.synced == self.current.written,
                "a callback gets `Ok` only after the sync"
            );
        }
        for op in ops {
            match op {
                Op::Append { done, .. } | Op::Vote { done, .. } | Op::Truncate { done, .. } => {
                    waiting.push(done)
                }
                Op::Purge { .. } => {}
            }
        }
        if let Err(error) = &result
            && self.failed.is_none()
        {
            self.failed = Some(error.clone());
            self.index.lock().failed = Some(error.clone());
        }
        for done in waiting {
            done(result.clone());
        }
    }

    fn write_all(
        &mut self,
        ops: &mut impl Iterator<Item = Op>,
        waiting: &mut Vec<Callback>,
    ) -> Result<(), Error> {
        debug_assert!(self.failed.is_none(), "nothing is written after a failure");
        self.observer.flushing();
        self.changes.clear();
        self.write_time = Duration::ZERO;
        let hint = self.index.lock().committed;
        let mut bytes = 0;
        for op in ops {
            match op {
                Op::Append { entries, done } => {
                    waiting.push(done);
                    for entry in entries {
                        debug_assert!(
                            self.summary.last.is_none_or(|last| entry.log_id.position == last.position + 1),
                            "the files have no gap"
                        );
                        bytes += entry.payload.len();
                        let offset = self.record(Kind::Entry, entry.tag, entry.log_id, &entry.payload)?;
                        self.summary.last = Some(entry.log_id);
                        self.changes.push(Change::Entry { position: entry.log_id.position, offset });
                    }
                }
                Op::Vote { vote, done } => {
                    waiting.push(done);
                    self.record(Kind::Vote, 0, LogId::default(), &vote)?;
                    self.summary.vote = Some(vote);
                }
                Op::Truncate { after, done } => {
                    waiting.push(done);
                    self.record(Kind::Truncate, u8::from(after.is_some()), after.unwrap_or_default(), &[])?;
                    self.summary.last = after;
                    self.changes.push(Change::Truncated { keep: next_of(after) });
                }
                Op::Purge { upto } => {
                    self.record(Kind::Purged, 0, upto, &[])?;
                    self.summary.purge(upto);
                    self.changes.push(Change::Purged { upto: upto.position });
                }
            }
        }
        if hint > self.summary.committed {
            self.write_committed(hint)?;
        }
        self.write_buffer()?;
        let sync = self.sync()?;
        // Publish before the observer is called, because the observer may call `Log::synced`, and must then see this
        // group.
        self.publish();
        self.observer.flushed(bytes, self.write_time, sync);
        Ok(())
    }

    /// Renames the segments with the old suffix. After an error, the next start continues.
    pub fn rename_segments(&mut self) -> Result<(), Error> {
        let names: Vec<String> = self.index.lock().segments.iter().map(|it| it.name.clone()).collect();
        // Only this thread adds and removes segments, so each keeps its position.
        let old = names.iter().enumerate().filter(|(_, name)| segment::renamed(name) != **name);
        for (position, name) in old {
            let new = segment::renamed(name);
            self.disk
                .rename(name, &new)
                .map_err(|error| Error::io("rename", &self.disk.path(name), error))?;
            if self.current.name == *name {
                self.current.name.clone_from(&new);
            }
            self.index.lock().segments[position].name = new;
            self.disk
                .sync_dir()
                .map_err(|error| Error::io("sync the folder of", &self.disk.path(name), error))?;
        }
        Ok(())
    }

    /// Writes the last committed id, so that the next start knows how many entries it can apply.
    pub fn finish(&mut self) -> Result<(), Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let hint = self.index.lock().committed;
        if hint > self.summary.committed {
            self.write_committed(hint)?;
            self.write_buffer()?;
            self.sync()?;
        }
        Ok(())
    }

    fn write_committed(&mut self, hint: Option<LogId>) -> Result<(), Error> {
        self.record(Kind::Committed, 0, hint.unwrap_or_default(), &[])?;
        self.summary.committed = hint;
        Ok(())
    }

    /// Encodes a record, in a new segment if the current one is full. Returns its offset.
    fn record(&mut self, kind: Kind, tag: u8, log_id: LogId, payload: &[u8]) -> Result<u32, Error> {
        let size = record::size(payload.len());
        if self.current.written + self.buffer.len() as u64 + size > self.current.len {
            self.rotate(size)?;
        }
        let offset = self.current.written + self.buffer.len() as u64;
        self.encode(kind, tag, log_id, payload);
        if self.buffer.len() >= BUFFER_BYTES {
            self.write_buffer()?;
        }
        Ok(offset as u32)
    }

    fn encode(&mut self, kind: Kind, tag: u8, log_id: LogId, payload: &[u8]) {
        let head = Head {
            len: payload.len() as u32,
            crc: 0,
            prev: self.current.crc,
            epoch: segment::epoch(self.current.seq),
            kind,
            tag,
            synced: self.current.synced as u32,
            log_id,
        };
        self.current.crc = record::encode(&mut self.buffer, head, payload);
    }

    fn write_buffer(&mut self) -> Result<(), Error> {
        let current = &mut self.current;
        if !self.buffer.is_empty() {
            let begin = Instant::now();
            let end = current.written + self.buffer.len() as u64;
            // Zeros fill the rest of a new page. Otherwise Linux first reads that page of a recycled file from the disk.
            let page_end = end.next_multiple_of(PAGE as u64).min(current.len).max(end);
            if page_end > current.written.next_multiple_of(PAGE as u64) {
                self.buffer.resize((page_end - current.written) as usize, 0);
            }
            current
                .file
                .write_at(&self.buffer, current.written)
                .map_err(|error| Error::io("write", &self.disk.path(&current.name), error))?;
            self.usual_write = (7 * self.usual_write + end - current.written) / 8;
            if page_end > current.filled {
                let zeros =
                    if self.usual_write < LARGE_WRITE && self.options.fsync { ZEROED_AHEAD } else { 0 };
                current.filled = (page_end + zeros).min(current.len);
                zero(&*current.file, page_end..current.filled)
                    .map_err(|error| Error::io("write", &self.disk.path(&current.name), error))?;
            }
            self.write_time += begin.elapsed();
            current.written = end;
            self.buffer.clear();
            // A single huge group must not keep its memory forever.
            self.buffer.shrink_to(BUFFER_BYTES);
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<Duration, Error> {
        self.changes.push(Change::End { seq: self.current.seq, end: self.current.written });
        if !self.options.fsync {
            return Ok(Duration::ZERO);
        }
        let begin = Instant::now();
        if mutants::on(Mutant::SkipFsync) {
            return Ok(Duration::ZERO);
        }
        if mutants::on(Mutant::AcknowledgeBeforeFsync)
            && !mutants::sometimes(Mutant::AcknowledgeBeforeFsync, 100)
        {
            return Ok(Duration::ZERO);
        }
        self.current
            .file
            .sync()
            .map_err(|error| Error::io("sync", &self.disk.path(&self.current.name), error))?;
        self.current.synced = self.current.written;
        Ok(begin.elapsed())
    }

    /// Starts a new segment with space for at least this many bytes. The old segment is synced before the new one gets
    /// its name. So an invalid record is a torn tail only in the last segment.
    pub fn rotate(&mut self, room: u64) -> Result<(), Error> {
        self.write_buffer()?;
        self.sync()?;
        let header = self.summary.encode();
        let wanted = (self.current.len * 4)
            .max(self.options.first_segment_bytes)
            .min(self.spares.segment_bytes())
            .max(record::size(header.len()) + room);
        self.start_segment(self.current.seq + 1, self.current.crc, wanted, &header)?;
        self.run_task(Task::Prepare((wanted * 4).min(self.spares.segment_bytes())));
        Ok(())
    }

    fn start_segment(&mut self, seq: u64, crc: u32, len: u64, header: &[u8]) -> Result<(), Error> {
        let name = segment::name(seq, next_of(self.summary.last));
        let path = self.disk.path(&name);
        let (file, len, filled) = match self.spares.take(len) {
            Some(spare) => {
                self.disk.rename(&spare.name, &name).map_err(|error| Error::io("create", &path, error))?;
                (spare.file, spare.len, if spare.is_recycled { spare.len } else { 0 })
            }
            None => {
                let file = self.disk.create(&name).map_err(|error| Error::io("create", &path, error))?;
                file.allocate(len).map_err(|error| Error::io("allocate", &path, error))?;
                (file, len, 0)
            }
        };
        if self.options.fsync {
            // The length of a new file must be durable before its records are.
            file.sync().map_err(|error| Error::io("sync", &path, error))?;
            self.disk.sync_dir().map_err(|error| Error::io("sync the folder of", &path, error))?;
        }
        self.changes.push(Change::NewSegment(Segment {
            seq,
            name: name.clone(),
            file: file.clone(),
            len,
            first: LogPosition::FIRST,
            offsets: Vec::new(),
            end: 0,
        }));
        self.current = Current { seq, name, file, len, written: 0, synced: 0, filled, crc };
        self.encode(Kind::Header, 0, LogId::default(), header);
        Ok(())
    }

    /// Prepares an opened log for new records: a new log gets its first header, and after a torn tail or damage a new
    /// segment begins.
    pub fn begin(&mut self, fresh: bool, torn: bool) -> Result<(), Error> {
        if fresh {
            let header = self.summary.encode();
            self.encode(Kind::Header, 0, LogId::default(), &header);
        } else if torn {
            self.rotate(0)?;
        } else {
            self.publish();
            return Ok(());
        }
        self.write_buffer()?;
        self.sync()?;
        self.publish();
        self.run_task(Task::Prepare((self.current.len * 4).min(self.spares.segment_bytes())));
        Ok(())
    }

    /// Records the written changes in the index: the offsets of entries, new segments, and how far the log is synced.
    /// Readers have seen the entries in memory since `Log::append`. From now on they can be read from the files, so the
    /// index may drop them from memory. Segments that a purge has freed are retired.
    pub fn publish(&mut self) {
        let mut unneeded = Vec::new();
        let mut index = self.index.lock();
        for change in self.changes.drain(..) {
            match change {
                Change::Entry { position, offset } => index.set_entry_offset(position, offset),
                Change::Truncated { keep } => index.apply_truncation(keep),
                Change::Purged { upto } => unneeded.append(&mut index.apply_purge(upto)),
                Change::NewSegment(segment) => index.segments.push_back(segment),
                Change::End { seq, end } => {
                    if let Some(segment) = index.segments.iter_mut().rev().find(|segment| segment.seq == seq)
                    {
                        segment.end = end;
                    }
                }
            }
        }
        debug_assert!(
            next_of(self.summary.purged) <= next_of(self.summary.last),
            "a log ends at or after its purged entries"
        );
        index.shrink_ring();
        if self.options.fsync {
            let Header { vote, purged, last, .. } = self.summary.clone();
            index.synced = Some(Synced { vote, state: State { purged, last } });
        }
        drop(index);
        if !unneeded.is_empty() {
            self.run_task(Task::Retire(unneeded));
        }
    }

    pub fn run_task(&self, task: Task) {
        match &self.task_runner {
            TaskRunner::Inline => self.spares.run_now(task),
            TaskRunner::Thread(tasks) => {
                if tasks.send(task).is_err() {
                    tracing::warn!("the thread for the raft log's spare files has ended");
                }
            }
        }
    }
}

impl Header {
    pub fn purge(&mut self, upto: LogId) {
        if next_of(self.purged) > upto.position {
            return;
        }
        self.purged = Some(upto);
        if next_of(self.last) <= upto.position {
            self.last = Some(upto);
        }
    }

    pub fn set_vote(&mut self, vote: &[u8]) {
        self.vote = Some(Bytes::copy_from_slice(vote));
    }
}

/// Fills a part of a file with zeros.
fn zero(file: &dyn File, part: Range<u64>) -> std::io::Result<()> {
    let zeros = [0; PAGE];
    let end = part.end;
    part.step_by(PAGE).try_for_each(|at| file.write_at(&zeros[..PAGE.min((end - at) as usize)], at))
}
