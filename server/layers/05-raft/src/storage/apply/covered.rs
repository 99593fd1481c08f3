//! Keeps the [record of a covered entry](recovery::Covered) at or after the beginning of the log.
//!
//! The record names an applied entry, and the members at that entry. If the state does not open, a start gives openraft
//! this position instead, so the log must continue from it. Each Raft snapshot and each change of the members updates the
//! record.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use observe::repeats::Repeats;
use parking_lot::Mutex;
use recovery::Covered;
use state::LogId;

use super::Position;

/// Writes the record. Clones share it.
#[derive(Clone)]
pub(crate) struct Record {
    /// The folder of the record. `None`: there is no record.
    dir: Option<PathBuf>,
    member_id: u64,
    written: Arc<Mutex<LogId>>,
}

impl Record {
    pub fn new(dir: Option<PathBuf>, member_id: u64) -> Self {
        Self { dir, member_id, written: Arc::default() }
    }

    /// Stores a position, unless the record has a later one, or the members still come from the entries of etcd. A failed
    /// write is only logged: the old record stays, and a start can notice that it is too old.
    pub fn store(&self, Position { applied, membership, is_native }: Position) {
        static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));
        let mut written = self.written.lock();
        let (Some(dir), Some(membership), true) = (&self.dir, membership, is_native && applied > *written)
        else {
            return;
        };
        match (Covered { last: applied, membership }).write(dir, self.member_id) {
            Ok(()) => *written = applied,
            Err(error) if LOGGED.allow("") => {
                let error = format!("{error:#}");
                tracing::warn!(
                    error,
                    "cannot record the members: a state that does not open would need a new member id"
                );
            }
            Err(_) => {}
        }
    }
}
