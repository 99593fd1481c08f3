//! openraft's storage: the log, the apply thread, and snapshots of the state.

pub(super) mod apply;
pub(super) mod apply_timing;
pub(super) mod codec;
pub(super) mod force_new_cluster;
pub(super) mod log_end;
pub(super) mod log_store;
pub(super) mod machine;
pub(super) mod open_log;
pub(super) mod receive_snapshot;
pub(super) mod retention;
pub(super) mod send_snapshot;
pub(super) mod state_machine;

use std::io;

use datadir::mixed::Waiting;
use numbering::LogIndex;

/// Gives committed entries and snapshots to the state in openraft's place. It serves a protocol whose changes of the members
/// are ordinary entries, and whose snapshots need an import.
#[tonic::async_trait]
pub(crate) trait Feed: Send + Sync {
    /// openraft appends a membership. Returns true if the log must store a blank entry in its place.
    fn conceals_membership(&self) -> bool;
    /// The log has got these entries.
    fn appended(&self, entries: &[raftlog::Entry]);
    /// The log keeps only the entries up to `kept`.
    fn truncated(&self, kept: LogIndex);
    /// The log is committed up to this entry.
    fn committed(&self, index: LogIndex);
    /// Makes a received database count as the state, also after a crash.
    async fn install(&self, database: Waiting) -> io::Result<()>;
    /// Whether the state still lacks such a database.
    fn is_importing(&self) -> bool;
}
