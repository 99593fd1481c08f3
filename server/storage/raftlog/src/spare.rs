//! Spare files: the next segment, allocated before it is needed, and purged segments to use again.
//!
//! Spare files that are not needed are removed one at a time. A file system with the option `discard` reports the blocks
//! of a removed file to the disk, and the log's syncs wait for that.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use parking_lot::Mutex;

use crate::segment::Segment;
use crate::{Disk, Error, File, Options};

/// The name of a spare file until its space is reserved.
const UNFINISHED: &str = "zeroing.tmp";
const PREFIX: &str = "spare-";
/// The number of spare files that are not removed.
const SPARES_KEPT: usize = 2;
/// One further spare file is removed each time that no task arrives for this long.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(1);
/// The size of new segments while the disk is short of space.
const SHORT_SEGMENT_BYTES: u64 = 4 << 20;
/// Files are zeroed in writes of this size. Linux caches the bytes of one large write as one large folio, and then
/// counts the whole folio as written for each small write to it.
pub(crate) const PAGE: usize = 4096;

/// A file of zeros or old records that is ready for use.
pub(crate) struct Spare {
    pub name: String,
    pub file: Arc<dyn File>,
    pub len: u64,
    /// True if its blocks are known to have been written.
    pub is_recycled: bool,
}

pub(crate) struct Spares {
    disk: Arc<dyn Disk>,
    fsync: bool,
    segment_bytes: u64,
    /// True while the disk is short of space.
    saves_space: AtomicBool,
    ready: Mutex<Ready>,
    retiring: Mutex<Retiring>,
}

/// Segments to be removed, oldest first. If one cannot be removed, the later ones must wait: the remaining segments
/// must be a suffix of the log.
#[derive(Default)]
struct Retiring {
    segments: VecDeque<Segment>,
    /// Whether the last removal is not durable yet.
    sync_due: bool,
}

#[derive(Default)]
struct Ready {
    spares: Vec<Spare>,
    serial: u64,
}

pub(crate) enum Task {
    /// Make sure that a file of at least this length is ready. Shorter files are not needed any more.
    Prepare(u64),
    /// Remove or recycle these segments, oldest first.
    Retire(Vec<Segment>),
}

impl Spares {
    /// Takes over the spare files of an earlier run; `names` lists the directory. With `adopt` = false, for a new log,
    /// it removes them: their old records could have a segment number that the new log uses again.
    pub fn open(
        disk: Arc<dyn Disk>,
        names: &[String],
        options: &Options,
        adopt: bool,
    ) -> Result<Self, Error> {
        let mut ready = Ready::default();
        for name in names {
            let serial = name.strip_prefix(PREFIX).and_then(|serial| u64::from_str_radix(serial, 16).ok());
            if name == UNFINISHED || (serial.is_some() && !adopt) {
                disk.remove(name).map_err(|error| Error::io("remove", &disk.path(name), error))?;
                continue;
            }
            let Some(serial) = serial else {
                continue;
            };
            let file = disk.open(name).map_err(|error| Error::io("open", &disk.path(name), error))?;
            let len = file.len().map_err(|error| Error::io("open", &disk.path(name), error))?;
            ready.serial = ready.serial.max(serial + 1);
            ready.spares.push(Spare { name: name.clone(), file, len, is_recycled: false });
        }
        ready.spares.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Self {
            disk,
            fsync: options.fsync,
            segment_bytes: options.segment_bytes,
            saves_space: AtomicBool::new(false),
            ready: Mutex::new(ready),
            retiring: Mutex::default(),
        })
    }

    /// The usual size of a new segment.
    pub fn segment_bytes(&self) -> u64 {
        match self.saves_space.load(Ordering::Relaxed) {
            true => self.segment_bytes.min(SHORT_SEGMENT_BYTES),
            false => self.segment_bytes,
        }
    }

    /// While `saves_space` is true, new segments are small, and no larger file is kept.
    pub fn save_space(&self, saves_space: bool) {
        self.saves_space.store(saves_space, Ordering::Relaxed);
        if saves_space {
            let len_max = self.segment_bytes();
            let long: Vec<_> = self.ready.lock().spares.extract_if(.., |spare| spare.len > len_max).collect();
            warn_on_error(long.iter().try_for_each(|spare| self.remove(&spare.name)));
        }
    }

    /// Takes a spare file of at least this length, if one is ready.
    pub fn take(&self, len: u64) -> Option<Spare> {
        let mut ready = self.ready.lock();
        let at = ready.spares.iter().position(|spare| spare.len >= len)?;
        Some(ready.spares.remove(at))
    }

    /// Runs a task, and removes all spare files that are not needed. For a log without threads.
    pub fn run_now(&self, task: Task) {
        self.run(task);
        self.remove_surplus();
    }

    /// Runs tasks until the sender is dropped. No client waits at the start and at the end, and the disk may be full. So
    /// the surplus is removed at once there.
    pub fn run_all(&self, tasks: &mpsc::Receiver<Task>) {
        self.remove_surplus();
        loop {
            let patience = if self.has_surplus() { REMOVAL_INTERVAL } else { Duration::MAX };
            match tasks.recv_timeout(patience) {
                Ok(task) => self.run(task),
                Err(RecvTimeoutError::Timeout) => warn_on_error(self.remove_last()),
                Err(RecvTimeoutError::Disconnected) => return self.remove_surplus(),
            }
        }
    }

    fn run(&self, task: Task) {
        warn_on_error(match task {
            Task::Prepare(len) => self.prepare(len),
            Task::Retire(segments) => self.retire(segments),
        });
    }

    fn has_surplus(&self) -> bool {
        self.ready.lock().spares.len() > SPARES_KEPT
    }

    fn remove_surplus(&self) {
        while self.has_surplus() {
            warn_on_error(self.remove_last());
        }
    }

    /// Removes the newest spare file, unless the log has used the surplus meanwhile.
    fn remove_last(&self) -> Result<(), Error> {
        let last = {
            let spares = &mut self.ready.lock().spares;
            if spares.len() > SPARES_KEPT { spares.pop() } else { None }
        };
        last.map_or(Ok(()), |spare| self.remove(&spare.name))
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        self.disk.remove(name).map_err(|error| Error::io("remove", &self.disk.path(name), error))
    }

    fn prepare(&self, len: u64) -> Result<(), Error> {
        // A short file stays unused if the log needed its segment before the file was ready.
        let short: Vec<_> = self.ready.lock().spares.extract_if(.., |spare| spare.len < len).collect();
        short.iter().try_for_each(|spare| self.remove(&spare.name))?;
        if !self.ready.lock().spares.is_empty() {
            return Ok(());
        }
        let path = self.disk.path(UNFINISHED);
        let io = |action| move |error| Error::io(action, &self.disk.path(UNFINISHED), error);
        if self.disk.list().map_err(io("list the folder of"))?.iter().any(|name| name == UNFINISHED) {
            self.remove(UNFINISHED)?;
        }
        let file = self.disk.create(UNFINISHED).map_err(io("create"))?;
        if let Err(error) = allocate(&*file, len, self.fsync) {
            // Frees the space, in case the disk is full.
            if let Err(error) = self.disk.remove(UNFINISHED) {
                tracing::warn!(%error, path = %path.display(), "cannot remove a file");
            }
            return Err(Error::io("allocate", &path, error));
        }
        let name = self.next_name();
        self.disk.rename(UNFINISHED, &name).map_err(io("rename"))?;
        self.disk.sync_dir().map_err(io("sync the folder of"))?;
        self.ready.lock().spares.push(Spare { name, file, len, is_recycled: false });
        Ok(())
    }

    fn retire(&self, segments: Vec<Segment>) -> Result<(), Error> {
        let mut retiring = self.retiring.lock();
        retiring.segments.extend(segments);
        loop {
            if retiring.sync_due {
                let folder = self.disk.path("");
                self.disk.sync_dir().map_err(|error| Error::io("sync the folder", &folder, error))?;
                retiring.sync_due = false;
            }
            let Some(segment) = retiring.segments.front() else {
                return Ok(());
            };
            let path = self.disk.path(&segment.name);
            if segment.len >= self.segment_bytes && self.segment_bytes() == self.segment_bytes {
                // Large writes may have left large folios: see `PAGE`. After an error, small writes only take longer.
                segment.file.drop_cache().ok();
                let name = self.next_name();
                self.disk.rename(&segment.name, &name).map_err(|error| Error::io("rename", &path, error))?;
                let file = segment.file.clone();
                let len = segment.len;
                self.ready.lock().spares.push(Spare { name, file, len, is_recycled: true });
            } else {
                self.remove(&segment.name)?;
            }
            retiring.segments.pop_front();
            retiring.sync_due = true;
        }
    }

    fn next_name(&self) -> String {
        let mut ready = self.ready.lock();
        ready.serial += 1;
        format!("{PREFIX}{:016x}", ready.serial)
    }
}

/// A failure is only logged: the files that it leaves behind do no harm. On a full disk, the next new segment reports the
/// error.
fn warn_on_error(result: Result<(), Error>) {
    if let Err(error) = result {
        tracing::warn!(%error, "cannot prepare or recycle the raft log's spare files");
    }
}

/// Reserves the space of a new file. Its length must be durable before its records are.
pub(crate) fn allocate(file: &dyn File, len: u64, fsync: bool) -> std::io::Result<()> {
    file.allocate(len)?;
    if fsync { file.sync() } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use numbering::LogPosition;

    use super::*;
    use crate::fake::FakeDisk;

    const FULL: u64 = 16 << 10;

    fn spares(disk: &FakeDisk) -> Spares {
        let options = Options { segment_bytes: FULL, ..Options::default() };
        Spares::open(Arc::new(disk.clone()), &[], &options, true).expect("opens")
    }

    /// The task for this number of purged segments. Their bytes are ones.
    fn retire(disk: &FakeDisk, count: u64) -> Task {
        let segment = |seq| {
            let name = crate::segment::name(seq, LogPosition::FIRST);
            disk.put(&name, vec![1; FULL as usize]);
            let file = disk.open(&name).expect("opens");
            Segment { seq, name, file, len: FULL, first: LogPosition::FIRST, offsets: Vec::new(), end: 0 }
        };
        Task::Retire((1..=count).map(segment).collect())
    }

    /// Regression: two short files took the places of the spare files for ever. So the log zeroed each new segment, and
    /// removed each purged one.
    #[test]
    fn unused_short_files_do_not_prevent_recycling() {
        let disk = FakeDisk::new(0);
        let spares = spares(&disk);
        for len in [FULL / 4, FULL / 2, FULL] {
            spares.run_now(Task::Prepare(len));
        }
        assert_eq!(disk.files().len(), 1, "{:?}", disk.files());
        spares.take(FULL).expect("a zeroed file");
        spares.run_now(retire(&disk, 1));
        spares.run_now(Task::Prepare(FULL));
        let next = spares.take(FULL).expect("a recycled file");
        assert_eq!(disk.content(&next.name), vec![1; FULL as usize]);
    }

    #[test]
    fn a_log_that_saves_space_keeps_no_large_file() {
        let disk = FakeDisk::new(0);
        let options = Options { segment_bytes: 2 * SHORT_SEGMENT_BYTES, ..Options::default() };
        let spares = Spares::open(Arc::new(disk.clone()), &[], &options, true).expect("opens");
        spares.run_now(Task::Prepare(spares.segment_bytes()));
        spares.save_space(false);
        assert_eq!(disk.files().len(), 1);
        spares.save_space(true);
        assert_eq!((disk.files().len(), spares.segment_bytes()), (0, SHORT_SEGMENT_BYTES));
    }

    #[test]
    fn a_large_purge_is_removed_one_file_at_a_time() {
        let disk = FakeDisk::new(0);
        let spares = spares(&disk);
        spares.run(retire(&disk, 4));
        assert_eq!(disk.files().len(), 4);
        for left in [3, SPARES_KEPT, SPARES_KEPT] {
            spares.remove_last().expect("removed");
            assert_eq!(disk.files().len(), left);
        }
    }
}
