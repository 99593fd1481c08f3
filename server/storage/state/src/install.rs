//! Replaces the state of this member by the state of another one.
//!
//! ```text
//!   files ─► db.<n> ─► opened and loaded, ─► db.current names it ─► readers see the new state;
//!                      later entries applied                        the old database closes
//!                             │ fails                               after its last view
//!                             ▼
//!                      removed, the old state stays
//! ```

use std::path::Path;

use mutants::Mutant;

use crate::{Entry, Fault, LogId, State, directories};

/// A replay drops its replies once they have this many bytes.
const REPLY_BYTES_MAX: usize = 8 << 20;

/// A source of log entries. It gets the last applied entry, and returns the next entries, or an empty list at the end.
pub type Later<'a> = &'a mut dyn FnMut(LogId) -> Result<Vec<Entry>, Fault>;

impl State {
    /// Replaces the state by the one in `files`, which [`Reader::checkpoint`](crate::Reader::checkpoint) collected on
    /// another member. They must be complete, synced, and on the same file system as the state. They are moved away
    /// from `files`, also if the installation then fails. When the call returns, readers see the new state. Existing
    /// views continue to show the old one. After a crash at any point, the state is either the old or the new one.
    ///
    /// # Errors
    /// If `files` contains no valid state, or a state older than the current one: the current state then stays. If a
    /// disk operation fails.
    pub fn install(&mut self, files: &Path) -> Result<(), Fault> {
        self.install_and_replay(files, &mut |_| Ok(Vec::new()))
    }

    /// Like [`State::install`], but the received state first applies the `later` entries. So it may be older than this one.
    ///
    /// # Errors
    /// If `later` fails, or for any reason for which [`State::install`] fails.
    pub fn install_and_replay(&mut self, files: &Path, later: Later<'_>) -> Result<(), Fault> {
        let dir = self.directories.receive(files)?;
        let mut next =
            match self.directories.open_received(&dir).and_then(|s| State::load(self.directories.clone(), s))
            {
                Ok(next) => next,
                Err(fault) => {
                    directories::remove(&dir);
                    return Err(fault);
                }
            };
        if let Err(fault) = next.replay(later) {
            next.retire();
            return Err(fault);
        }
        let ours = self.applied();
        let theirs = next.applied();
        if theirs.index < ours.index {
            next.retire();
            let detail = format!("it ends at entry {}, this state at {}", theirs.index, ours.index);
            return Err(Fault::Corrupt { what: "state received", detail });
        }
        if mutants::on(Mutant::InstallNothing) {
            self.applied = next.applied();
            self.entry_hash = next.entry_hash();
            next.retire();
            return Ok(());
        }
        // After this step, a restart opens the new state. Existing readers then switch to it, and keep their handle.
        self.directories.make_current(&dir)?;
        self.reader.switch_to(&next.reader);
        next.reader = self.reader.clone();
        let old = std::mem::replace(self, next);
        let stood_in = old.storage.dir() == self.directories.stand_in();
        old.retire();
        // The old state was only an empty stand-in, so `retire` has not removed the damaged database.
        // The new state is in use already, so a failure must not make the installation count as failed.
        if stood_in && let Err(fault) = self.directories.remove_others(&dir) {
            tracing::warn!(%fault, "cannot remove the damaged state: the next start removes it");
        }
        Ok(())
    }

    /// After a fault in [`State::apply`]: forgets all changes after the last whole batch, and loads the state again.
    ///
    /// # Errors
    /// If RocksDB takes no more writes, or cannot read. The process must then end.
    pub fn reload(&mut self) -> Result<(), Fault> {
        self.storage.is_writable()?;
        self.stop_writing();
        let mut next = State::load(self.directories.clone(), self.storage.clone())?;
        self.reader.switch_to(&next.reader);
        next.reader = self.reader.clone();
        *self = next;
        Ok(())
    }

    /// Applies entries, and writes the result to disk: the log may drop them once this state is the current one.
    fn replay(&mut self, later: Later<'_>) -> Result<(), Fault> {
        let received = self.applied();
        loop {
            let entries = later(self.applied())?;
            if entries.is_empty() {
                return if self.applied() == received { Ok(()) } else { self.flush().map(drop) };
            }
            let mut entries = entries.into_iter();
            while !entries.as_slice().is_empty() {
                self.apply_some(&mut entries, REPLY_BYTES_MAX, &|_| false)?;
            }
        }
    }

    /// Closes a state that is not current any more. Its files are removed after its last view is dropped.
    fn retire(self) {
        let storage = self.storage.clone();
        drop(self);
        storage.retire();
    }
}
