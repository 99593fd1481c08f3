//! A state machine in memory, which loses its unflushed entries in a crash.

use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use numbering::LogIndex;
use parking_lot::Mutex;
use state::{Applied, Awaited, Checkpoint, Entry, EntryBody, Fault, LogId, Reply, Response};

use crate::storage::machine::{Checkpointer, Machine};

/// The machine applies at most this many entries in one call. The real one stops when replies are long.
const ENTRIES_A_CALL: usize = 100;

/// The machine's data: the current one, and the one at the last flush.
#[derive(Default)]
pub(super) struct Disk {
    pub written: Content,
    pub persisted: Content,
    /// The process has ended: no flush has an effect any more.
    pub dead: bool,
}

#[derive(Clone, Default)]
pub(super) struct Content {
    pub applied: LogId,
    pub membership: Option<(LogId, Bytes)>,
    pub commands: Vec<Bytes>,
}

#[derive(Clone, Default)]
pub(crate) struct Memory {
    pub(super) disk: Arc<Mutex<Disk>>,
}

impl Memory {
    /// The machine that a new process finds after a crash.
    pub(super) fn crashed(&self) -> Self {
        let persisted = self.disk.lock().persisted.clone();
        Self { disk: Arc::new(Mutex::new(Disk { written: persisted.clone(), persisted, dead: false })) }
    }

    pub(super) fn commands(&self) -> Vec<Bytes> {
        self.disk.lock().written.commands.clone()
    }
}

impl Machine for Memory {
    fn apply(&mut self, entries: &mut std::vec::IntoIter<Entry>, _: Awaited<'_>) -> Result<Applied, Fault> {
        let content = &mut self.disk.lock().written;
        let mut applied = Applied::default();
        for entry in entries.take(ENTRIES_A_CALL) {
            match entry.body {
                EntryBody::Blank => {}
                EntryBody::Command(command) => content.commands.push(command),
                EntryBody::Membership { opaque, .. } => content.membership = Some((entry.log_id, opaque)),
            }
            content.applied = entry.log_id;
            let revision = content.commands.len() as i64;
            applied.replies.push(Reply { revision, result: Ok(Response::Done) });
        }
        Ok(applied)
    }

    fn applied(&self) -> LogId {
        self.disk.lock().written.applied
    }

    fn membership(&self) -> Option<(LogId, Bytes)> {
        self.disk.lock().written.membership.clone()
    }

    fn persisted(&self) -> Result<LogId, Fault> {
        Ok(self.disk.lock().persisted.applied)
    }

    fn flush(&mut self) -> Result<LogId, Fault> {
        let mut disk = self.disk.lock();
        if !disk.dead {
            disk.persisted = disk.written.clone();
        }
        // A dead process ignores the result.
        Ok(disk.written.applied)
    }

    fn flusher(&self) -> Box<dyn FnOnce() -> Result<LogId, Fault> + Send> {
        let mut beside = self.clone();
        Box::new(move || beside.flush())
    }

    fn checkpointer(&self) -> Checkpointer {
        let disk = self.disk.clone();
        Box::new(move |dir| {
            let Content { applied, membership, commands } = disk.lock().written.clone();
            let mut file = [applied.term, applied.index.get()].map(u64::to_be_bytes).concat();
            let (at, opaque) = membership.clone().unwrap_or_default();
            file.extend([at.term, at.index.get()].map(u64::to_be_bytes).concat());
            for part in std::iter::once(&opaque).chain(&commands) {
                file.extend((part.len() as u64).to_be_bytes());
                file.extend(part);
            }
            let io = |source| Fault::Io { path: dir.to_owned(), source };
            std::fs::create_dir(dir).and_then(|()| std::fs::write(dir.join("content"), file)).map_err(io)?;
            Ok(Checkpoint { applied, membership, ..Checkpoint::default() })
        })
    }

    fn install(&mut self, files: &Path, _: state::Later<'_>) -> Result<(), Fault> {
        let io = |source| Fault::Io { path: files.to_owned(), source };
        let mut file = Bytes::from(std::fs::read(files.join("content")).map_err(io)?);
        let mut log_id = || LogId { term: file.get_u64(), index: LogIndex::new(file.get_u64()) };
        let applied = log_id();
        let at = log_id();
        let mut parts = std::iter::from_fn(|| {
            (!file.is_empty()).then(|| {
                let len = file.get_u64() as usize;
                file.split_to(len)
            })
        });
        let opaque = parts.next().expect("the membership, if only an empty one");
        let membership = (!opaque.is_empty()).then_some((at, opaque));
        let commands = parts.collect();
        let mut disk = self.disk.lock();
        disk.written = Content { applied, membership, commands };
        disk.persisted = disk.written.clone();
        std::fs::remove_dir_all(files).map_err(io)
    }
}
