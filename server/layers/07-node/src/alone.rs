//! Keeps a member without peers from logging a command that it cannot apply. No other member could repair it.

use std::sync::atomic::Ordering;

use prost::Message;
use proto::command::Command;
use state::{Refusal, rehearsal};

use super::{Encoded, Failure, Node, read_failure};

impl Node {
    /// Records whether the index was read since the start, and so is known to be whole.
    pub fn set_index_checked(&self, is_checked: bool) {
        self.shared.is_index_checked.store(is_checked, Ordering::Relaxed);
    }

    /// Refuses a request that needs all committed entries, if this member cannot apply them.
    ///
    /// # Errors
    /// If an entry needs a damaged block.
    pub fn check_not_stuck(&self) -> Result<(), Refusal> {
        if self.raft().fence().is_stuck() { Err(Refusal::Corrupt) } else { Ok(()) }
    }

    /// Returns true if the command needs [`Node::rehearse`]. A plain put to a sound member needs none.
    pub(super) fn needs_rehearsal(&self, command: &Encoded) -> bool {
        let is_index_sound =
            || self.shared.is_index_checked.load(Ordering::Relaxed) && !self.reader().is_damaged();
        self.raft().fence().is_alone() && (command.reads_values || !is_index_sound())
    }

    /// Makes the reads of a command, on a thread that may wait for the disk.
    pub(super) async fn rehearse(&self, command: &Encoded) -> Result<(), Failure> {
        self.check_not_stuck()?;
        let Ok(Command { op: Some(op), .. }) = Command::decode(command.clone().into_bytes()) else {
            return Ok(());
        };
        let reader = self.reader().clone();
        self.connection().short_read(move || rehearsal::rehearse(&reader, op)).await.map_err(read_failure)
    }
}
