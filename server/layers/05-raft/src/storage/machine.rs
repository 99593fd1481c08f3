//! The interface of the state machine. Tests implement it in memory.

use std::path::Path;
use std::vec;

use bytes::Bytes;
use recovery::Covered;
use state::{Applied, Awaited, Checkpoint, Fault, Later, LogId};

/// Creates a checkpoint: collects the files of the state in a new directory, and describes them.
pub type Checkpointer = Box<dyn Fn(&Path) -> Result<Checkpoint, Fault> + Send + Sync>;

/// Compares the files of a checkpoint with their checksums.
pub type Verifier = fn(&Path) -> Result<(), Fault>;

/// No further entry is applied once the replies together have this many bytes. This limits memory, also on followers,
/// which produce the same replies.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// The replicated state, owned by the apply thread.
pub trait Machine: Send + 'static {
    /// Applies entries in the order of the log: at least one, and further ones until the replies are too long. The rest
    /// stays in `entries`. When the call returns, readers see the applied entries.
    fn apply(
        &mut self,
        entries: &mut vec::IntoIter<state::Entry>,
        awaited: Awaited<'_>,
    ) -> Result<Applied, Fault>;
    /// After a fault of [`Machine::apply`]: goes back to the last entry that readers have seen. False: the process must end.
    fn reload(&mut self) -> bool {
        false
    }
    /// After such a fault: writes nothing more, until [`Machine::install`] has replaced the state.
    fn stop_writing(&mut self) {}
    /// The last entry applied.
    fn applied(&self) -> LogId;
    /// The last membership applied, and its log id.
    fn membership(&self) -> Option<(LogId, Bytes)>;
    /// False while the members come from etcd's entries, or there are none.
    fn is_native(&self) -> bool {
        true
    }
    /// True: a database of etcd will replace the state, so the log does not continue it.
    fn awaits_import(&self) -> bool {
        false
    }
    /// The reader of the state, if it has one.
    fn reader(&self) -> Option<state::Reader> {
        None
    }
    /// The last entry whose effects would survive a crash.
    fn persisted(&self) -> Result<LogId, Fault>;
    /// The approximate size of the state in bytes. 0: unknown.
    fn bytes(&self) -> u64 {
        0
    }
    /// Writes the state to disk, so that all applied entries survive a crash.
    fn flush(&mut self) -> Result<LogId, Fault>;
    /// Returns a function that does the same on another thread, while the machine continues. It covers at least the
    /// entries applied so far.
    fn flusher(&self) -> Box<dyn FnOnce() -> Result<LogId, Fault> + Send>;
    /// Returns a function that creates checkpoints for other members on another thread, while the machine continues. A
    /// checkpoint covers the entries applied when it is made.
    fn checkpointer(&self) -> Checkpointer;
    /// Returns the function that checks the files of a checkpoint.
    fn verifier(&self) -> Verifier {
        |_| Ok(())
    }
    /// Replaces the state by the one in `files`. These must be synced, and on the same file system, because they are
    /// moved. The new state first applies the `later` entries. If it is invalid, the current state stays.
    fn install(&mut self, files: &Path, later: Later<'_>) -> Result<(), Fault>;
}

/// The state machine of the crate [`state`], with its data on disk.
pub struct Persistent {
    state: state::State,
    reader: state::Reader,
    awaits_import: bool,
    /// While `state` is empty, and stands in for a damaged one: the position that consensus sees.
    stands_in: Option<Covered>,
}

/// A state that was just opened.
pub struct Opened {
    /// The state.
    pub state: state::State,
    /// Its reader.
    pub reader: state::Reader,
    /// See [`recovery::Usable::stands_in`].
    pub stands_in: Option<Covered>,
}

impl Persistent {
    /// `awaits_import`: a database of etcd will replace the state.
    pub fn new(Opened { state, reader, stands_in }: Opened, awaits_import: bool) -> Self {
        Self { state, reader, awaits_import, stands_in }
    }
}

impl Machine for Persistent {
    fn apply(
        &mut self,
        entries: &mut vec::IntoIter<state::Entry>,
        awaited: Awaited<'_>,
    ) -> Result<Applied, Fault> {
        // Also in a release build: after a gap, this member would store other data than the others.
        let next = self.state.applied().index + 1;
        let first = entries.as_slice().first().map_or(next, |entry| entry.log_id.index);
        assert!(first <= next, "entry {first} arrives before entry {next} is applied");
        self.state.apply_some(entries, REPLY_BYTES_MAX, awaited)
    }

    fn reload(&mut self) -> bool {
        self.state
            .reload()
            .inspect_err(|fault| tracing::error!(%fault, "cannot load the state again"))
            .is_ok()
    }

    fn stop_writing(&mut self) {
        self.state.stop_writing();
    }

    fn applied(&self) -> LogId {
        self.stands_in.as_ref().map_or_else(|| self.state.applied(), |covered| covered.last)
    }

    fn membership(&self) -> Option<(LogId, Bytes)> {
        let covered = self.stands_in.as_ref().map(|covered| covered.membership.clone());
        let (at, opaque) = covered.or_else(|| self.state.membership())?;
        if !opaque.is_empty() {
            return Some((at, opaque));
        }
        let nodes = self.reader.members().into_iter().map(Into::into);
        Some((at, raftformat::encode_roles(nodes.collect())))
    }

    fn is_native(&self) -> bool {
        self.stands_in.is_some() || self.state.membership().is_some_and(|(_, opaque)| !opaque.is_empty())
    }

    fn awaits_import(&self) -> bool {
        self.awaits_import
    }

    fn reader(&self) -> Option<state::Reader> {
        Some(self.reader.clone())
    }

    fn persisted(&self) -> Result<LogId, Fault> {
        self.stands_in.as_ref().map_or_else(|| self.reader.persisted_applied(), |covered| Ok(covered.last))
    }

    fn bytes(&self) -> u64 {
        u64::try_from(self.reader.bytes_in_use()).unwrap_or(0)
    }

    fn flush(&mut self) -> Result<LogId, Fault> {
        self.state.flush()
    }

    fn flusher(&self) -> Box<dyn FnOnce() -> Result<LogId, Fault> + Send> {
        let reader = self.reader.clone();
        Box::new(move || reader.flush())
    }

    fn checkpointer(&self) -> Checkpointer {
        let reader = self.reader.clone();
        Box::new(move |dir| reader.checkpoint(dir))
    }

    fn verifier(&self) -> Verifier {
        |dir| if mutants::breaks(mutants::Rule::VerifyCopies) { Ok(()) } else { Checkpoint::verify(dir) }
    }

    fn install(&mut self, files: &Path, later: Later<'_>) -> Result<(), Fault> {
        self.state.install_and_replay(files, later)?;
        self.stands_in = None;
        Ok(())
    }
}
