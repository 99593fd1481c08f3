//! The log's interface for its owner.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use numbering::LogPosition;
use parking_lot::{Mutex, MutexGuard};

use crate::index::{Index, Piece, next_of};
use crate::queue::{Op, Queue};
use crate::recovery::Recovered;
use crate::scan::Scan;
use crate::segment::{self, Segment};
use crate::spare::{self, Spares, Task};
use crate::types::{Callback, Observer, Options};
use crate::writer::{Current, TaskRunner, Writer};
use crate::{Disk, Entry, Error, File, Inspection, LogId};

/// A handle to the log; clones use the same log.
#[derive(Clone)]
pub struct Log {
    shared: Arc<Shared>,
}

/// The bounds of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct State {
    /// All entries up to this one were purged.
    pub purged: Option<LogId>,
    /// The last entry, or the last purged one if the log is empty.
    pub last: Option<LogId>,
}

/// The end of the part of a log that survives a power failure.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Synced {
    /// The last vote.
    pub vote: Option<Bytes>,
    /// The bounds.
    pub state: State,
}

struct Shared {
    disk: Arc<dyn Disk>,
    index: Arc<Mutex<Index>>,
    queue: Arc<Queue>,
    spares: Arc<Spares>,
    /// The writer of a log without threads, which runs only on request.
    manual: Option<Manual>,
    threads: Mutex<Option<Threads>>,
}

struct Manual {
    writer: Mutex<Writer>,
    observer: Arc<dyn Observer>,
}

struct Threads {
    flush: JoinHandle<Result<(), Error>>,
    spare: JoinHandle<()>,
}

impl Log {
    /// Opens the log in the directory of `disk`, or creates a new one, and starts its threads. Refuses all damage.
    pub fn open(disk: Arc<dyn Disk>, options: Options, observer: Arc<dyn Observer>) -> Result<Self, Error> {
        Self::open_inspected(without_damage(&disk, &options)?, disk, options, observer)
    }

    /// Like [`Log::open`], for a log that was read already. Accepts a damaged log, unless the damage has destroyed
    /// entries.
    pub fn open_inspected(
        inspection: Inspection,
        disk: Arc<dyn Disk>,
        options: Options,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, Error> {
        let path = disk.path("");
        let (tasks, inbox) = mpsc::channel();
        let mut writer = open_writer(inspection, disk.clone(), options, observer, TaskRunner::Thread(tasks))?;
        let queue = Arc::new(Queue::default());
        let index = writer.index.clone();
        let spares = writer.spares.clone();
        let of_thread = Arc::clone(&spares);
        let spawn = |error| Error::io("start a thread for", &path, error);
        let spare = thread::Builder::new()
            .name("log-spare".into())
            .spawn(move || of_thread.run_all(&inbox))
            .map_err(spawn)?;
        let ops = queue.clone();
        let flush = thread::Builder::new()
            .name("log-flush".into())
            .spawn(move || {
                let mut batch = Vec::new();
                while ops.drain_wait(&mut batch) {
                    writer.flush(&mut batch);
                }
                writer.finish()
            })
            .map_err(spawn)?;
        let threads = Mutex::new(Some(Threads { flush, spare }));
        Ok(Self { shared: Arc::new(Shared { disk, index, queue, spares, manual: None, threads }) })
    }

    /// Like [`Log::open`], but without threads: nothing is written before [`Log::run_pending`]. For deterministic
    /// tests.
    pub fn open_manual(
        disk: Arc<dyn Disk>,
        options: Options,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, Error> {
        Self::open_inspected_manual(without_damage(&disk, &options)?, disk, options, observer)
    }

    /// Like [`Log::open_inspected`], but without threads.
    pub fn open_inspected_manual(
        inspection: Inspection,
        disk: Arc<dyn Disk>,
        options: Options,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, Error> {
        let writer = open_writer(inspection, disk.clone(), options, observer.clone(), TaskRunner::Inline)?;
        let index = writer.index.clone();
        let spares = writer.spares.clone();
        let manual = Some(Manual { writer: Mutex::new(writer), observer });
        let threads = Mutex::new(None);
        Ok(Self { shared: Arc::new(Shared { disk, index, queue: Arc::default(), spares, manual, threads }) })
    }

    /// Writes the queued operations on the caller's thread. Only for a log without threads.
    pub fn run_pending(&self) {
        if let Some(Manual { writer, .. }) = &self.shared.manual {
            let mut batch = Vec::new();
            self.shared.queue.drain(&mut batch);
            writer.lock().flush(&mut batch);
        }
    }

    /// The last purged id and the last id of the log. Both include operations that are not on disk yet.
    pub fn state(&self) -> State {
        let index = self.shared.index.lock();
        State { purged: index.purged, last: index.last }
    }

    /// The last saved vote.
    pub fn vote(&self) -> Option<Bytes> {
        self.shared.index.lock().vote.clone()
    }

    /// The vote and the bounds that are on disk. `None`: [`Options::fsync`] is off.
    pub fn synced(&self) -> Option<Synced> {
        self.shared.index.lock().synced.clone()
    }

    /// The last committed id that the owner reported. After a restart it may be an older one.
    pub fn committed(&self) -> Option<LogId> {
        self.shared.index.lock().committed
    }

    /// Appends entries, which must follow the last one without a gap. Readers see them when the call returns. `done` is
    /// called when they are durable.
    pub fn append(&self, entries: Vec<Entry>, done: Callback) -> Result<(), Error> {
        let mut index = self.usable()?;
        index.append(&entries)?;
        self.queue(index, Op::Append { entries, done })
    }

    /// Saves the owner's vote. The log does not interpret it.
    pub fn save_vote(&self, vote: Bytes, done: Callback) -> Result<(), Error> {
        let mut index = self.usable()?;
        index.vote = Some(vote.clone());
        self.queue(index, Op::Vote { vote, done })
    }

    /// Removes all entries after the id. `None`: removes all entries.
    pub fn truncate_after(&self, after: Option<LogId>, done: Callback) -> Result<(), Error> {
        let mut index = self.usable()?;
        let after = index.truncate(after);
        self.queue(index, Op::Truncate { after, done })
    }

    /// Removes all entries up to the id, which may be later than the last entry. The files are removed once the purge
    /// is durable.
    pub fn purge(&self, upto: LogId) -> Result<(), Error> {
        let mut index = self.usable()?;
        if next_of(index.purged) > upto.position {
            return Ok(());
        }
        index.purge(upto);
        self.queue(index, Op::Purge { upto })
    }

    /// Records that the id is committed. This causes no write of its own: the next group of operations, or `close`,
    /// writes the id. A crash before that loses it.
    pub fn hint_committed(&self, committed: Option<LogId>) {
        let mut index = self.shared.index.lock();
        index.committed = index.committed.max(committed);
    }

    /// The entries of the range that the log contains, in order: up to about `bytes_max` bytes, but at least one entry
    /// if `bytes_max` is not 0. Recent entries come from memory.
    pub fn read(&self, range: Range<LogPosition>, bytes_max: usize) -> Result<Vec<Entry>, Error> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut start = range.start;
        while bytes < bytes_max {
            let piece = {
                let index = self.shared.index.lock();
                if entries.is_empty() {
                    start = start.max(index.first());
                }
                index.piece(start, range.end, bytes_max - bytes, |name| self.shared.disk.path(name))
            };
            let mut found = match piece {
                None => break,
                Some(Piece::Memory(found)) => found,
                Some(Piece::Disk(run)) => match run.read() {
                    Ok(found) => found,
                    // The file may have been recycled during the read. In that case, the entries were purged.
                    Err(_) if next_of(self.state().purged) > start => break,
                    Err(error) => return Err(error),
                },
            };
            debug_assert_eq!(
                found.first().map(|entry| entry.log_id.position),
                Some(start),
                "a read has no gap"
            );
            bytes += found.iter().map(Entry::weight).sum::<usize>();
            start += found.len() as u64;
            if entries.is_empty() {
                entries = found;
            } else {
                entries.append(&mut found);
            }
        }
        Ok(entries)
    }

    /// Like [`Log::read`], but only from memory. `None`: the first entry must be read from disk.
    pub fn read_recent(&self, range: Range<LogPosition>, bytes_max: usize) -> Option<Vec<Entry>> {
        let index = self.shared.index.lock();
        let start = range.start.max(index.first());
        match index.piece(start, range.end, bytes_max, |name| self.shared.disk.path(name)) {
            None => Some(Vec::new()),
            Some(Piece::Memory(entries)) => Some(entries),
            Some(Piece::Disk(_)) => None,
        }
    }

    /// The first entry to keep if the log's files may use `bytes_max` bytes. The newest file is always kept.
    pub fn first_within(&self, bytes_max: u64) -> LogPosition {
        self.shared.index.lock().first_within(bytes_max)
    }

    /// While `saves_space` is true, new segments are small, and the log keeps no large spare file. This waits for the disk.
    pub fn save_space(&self, saves_space: bool) {
        self.shared.spares.save_space(saves_space);
    }

    /// The size of the log's files in bytes, including the unused part of the newest one.
    pub fn size_on_disk(&self) -> u64 {
        self.shared.index.lock().segments.iter().map(|segment| segment.len).sum()
    }

    /// Rejects new operations, writes the queued ones and the last committed id, and ends the threads.
    pub fn close(&self) -> Result<(), Error> {
        self.shared.close()
    }

    /// The number of the current segment and the length written, for tests that damage the bytes before.
    #[cfg(test)]
    pub(crate) fn written(&self) -> (u64, u64) {
        let writer = self.shared.manual.as_ref().expect("a log without threads").writer.lock();
        (writer.current.seq, writer.current.written)
    }

    /// The number of each segment, and the offset after its last record.
    #[cfg(test)]
    pub(crate) fn ends(&self) -> Vec<(u64, u64)> {
        self.shared.index.lock().segments.iter().map(|segment| (segment.seq, segment.end)).collect()
    }

    /// Queues an operation that changed the index. The lock is still held, so the flush thread sees the operations in
    /// the same order as readers.
    fn queue(&self, index: MutexGuard<'_, Index>, op: Op) -> Result<(), Error> {
        let result = self.shared.queue.push(op);
        // Woken only now, because the flush thread needs the lock at once.
        drop(index);
        self.shared.queue.wake();
        if let Some(Manual { observer, .. }) = &self.shared.manual {
            observer.queued();
        }
        result.map_err(|_| Error::Closed)
    }

    fn usable(&self) -> Result<MutexGuard<'_, Index>, Error> {
        let index = self.shared.index.lock();
        match &index.failed {
            Some(error) => Err(error.clone()),
            None => Ok(index),
        }
    }
}

impl Shared {
    fn close(&self) -> Result<(), Error> {
        self.queue.close();
        if let Some(Manual { writer, .. }) = &self.manual {
            let mut batch = Vec::new();
            self.queue.drain(&mut batch);
            let mut writer = writer.lock();
            writer.flush(&mut batch);
            return writer.finish();
        }
        let Some(threads) = self.threads.lock().take() else {
            return Ok(());
        };
        // The flush thread owns the sender of the other thread's tasks. So that thread ends after it.
        let result = threads.flush.join().unwrap_or(Err(Error::Closed));
        if threads.spare.join().is_err() {
            tracing::warn!("the thread for the raft log's spare files panicked");
        }
        result
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if self.manual.is_none()
            && let Err(error) = self.close()
        {
            tracing::warn!(%error, "cannot close the raft log");
        }
    }
}

fn without_damage(disk: &Arc<dyn Disk>, options: &Options) -> Result<Inspection, Error> {
    let inspection = Inspection::read(disk.clone(), Some(options.owner), None)?;
    inspection.damage().map(|damage| damage.error.clone()).map_or(Ok(inspection), Err)
}

/// Makes the records that were read durable, and removes an unused segment.
fn settle(disk: &dyn Disk, recovered: &Recovered, fsync: bool) -> Result<(), Error> {
    if let Some(name) = &recovered.unused {
        let path = disk.path(name);
        tracing::warn!(path = %path.display(), "cut the torn tail of the raft log: its last file has no valid beginning");
        disk.remove(name).map_err(|error| Error::io("remove", &path, error))?;
    }
    let last = recovered.index.segments.back();
    if let Some(last) = last {
        let path = disk.path(&last.name);
        if recovered.is_torn {
            tracing::warn!(path = %path.display(), offset = last.end, "cut the torn tail of the raft log: its last write is incomplete");
        }
        if fsync {
            Scan::new(&*last.file, last.len, path, last.seq).rewrite(recovered.unsynced, last.end)?;
        }
    }
    if recovered.unused.is_some() || fsync && last.is_some() {
        disk.sync_dir().map_err(|error| Error::io("sync the folder of", &disk.path(""), error))?;
    }
    Ok(())
}

fn open_writer(
    Inspection { recovered, has_new_vote, .. }: Inspection,
    disk: Arc<dyn Disk>,
    mut options: Options,
    observer: Arc<dyn Observer>,
    task_runner: TaskRunner,
) -> Result<Writer, Error> {
    options.segment_bytes = options.segment_bytes.min(1 << 30);
    options.first_segment_bytes = options.first_segment_bytes.min(options.segment_bytes);
    let folder: PathBuf = disk.path("");
    if let Some(damage) = recovered.damage.as_ref().filter(|damage| damage.lacks_entries) {
        return Err(damage.error.clone());
    }
    settle(&*disk, &recovered, options.fsync)?;
    let names = disk.list().map_err(|error| Error::io("list", &folder, error))?;
    let Recovered { mut index, summary, crc, is_torn, damage, .. } = recovered;
    index.ring_bytes_max = options.ring_bytes;
    let fresh = index.segments.is_empty();
    let spares = Spares::open(disk.clone(), &names, &options, !fresh)?;
    let unneeded = summary.purged.map(|purged| index.apply_purge(purged.position)).unwrap_or_default();
    let current = match index.segments.back() {
        Some(last) => Current {
            seq: last.seq,
            name: last.name.clone(),
            file: last.file.clone(),
            len: last.len,
            written: last.end,
            filled: last.end,
            synced: if options.fsync { last.end } else { 0 },
            crc,
        },
        None => {
            let (segment, current) = first_segment(&disk, &options)?;
            index.segments.push_back(segment);
            current
        }
    };
    let mut writer = Writer {
        disk,
        options,
        index: Arc::new(Mutex::new(index)),
        spares: Arc::new(spares),
        task_runner,
        observer,
        current,
        summary,
        buffer: Vec::new(),
        usual_write: 0,
        write_time: Duration::ZERO,
        changes: Vec::new(),
        failed: None,
    };
    writer.rename_segments()?;
    // After a torn tail or damage, writing continues in a new segment. Its header stores the summary (the vote and the
    // bounds of the log), so the summary does not depend on the damaged records.
    writer.begin(fresh, is_torn || damage.is_some())?;
    if !unneeded.is_empty() {
        writer.run_task(Task::Retire(unneeded));
    }
    // Recovery takes the summary from the header of the oldest segment, and then follows the records. It reads a later
    // header only after damage that hides the end or the vote. So a vote that was set on the `Inspection` needs a record
    // of its own. After damage, the purge is written again too, which frees the damaged files.
    let vote = writer.summary.vote.clone().filter(|_| has_new_vote);
    let vote = vote.map(|vote| Op::Vote { vote, done: Box::new(drop) });
    let purge = writer.summary.purged.filter(|_| damage.is_some()).map(|upto| Op::Purge { upto });
    writer.flush(&mut vote.into_iter().chain(purge).collect());
    Ok(writer)
}

/// The first segment of a new log.
fn first_segment(disk: &Arc<dyn Disk>, options: &Options) -> Result<(Segment, Current), Error> {
    let seq = options.first_segment;
    let name = segment::name(seq, LogPosition::FIRST);
    let len = options.first_segment_bytes.max(4096);
    let path = disk.path(&name);
    let file: Arc<dyn File> = disk.create(&name).map_err(|error| Error::io("create", &path, error))?;
    spare::allocate(&*file, len, options.fsync).map_err(|error| Error::io("allocate", &path, error))?;
    if options.fsync {
        disk.sync_dir().map_err(|error| Error::io("sync the folder of", &path, error))?;
    }
    let segment = Segment {
        seq,
        name: name.clone(),
        file: file.clone(),
        len,
        first: LogPosition::FIRST,
        offsets: Vec::new(),
        end: 0,
    };
    Ok((segment, Current { seq, name, file, len, written: 0, synced: 0, filled: 0, crc: 0 }))
}
