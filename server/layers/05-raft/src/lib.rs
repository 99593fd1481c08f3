//! Consensus: the Raft log, elections and membership. No other module uses
//! openraft.
//!
//! ```text
//!   propose ─► queue ─► proposer ─► openraft ─► raftlog (fsync on its thread)
//!                                      │ committed
//!   read_index ─► queue ─► one round   ▼
//!                             apply thread ─► state ─► sink ─► applied ─► replies
//! ```
//!
//! The thread `raft` has a runtime of its own, so that nothing delays a
//! heartbeat. `log-flush` and `log-spare` belong to the log. `apply` applies
//! committed entries.
//!
//! Each module uses only those before it: `types`, `status`, `lineage`, `transport`, `storage`, `replication`, `consensus`, `election`,
//! `requests`, the protocols `grpc` and [`etcd`], and `member`.
//!
//! Invariants
//!  1. A reply is sent only after readers see the entry and its watchers were notified.
//!  2. The log is purged only up to the last entry whose effects are on disk.
//!  3. A fault in any thread is logged in one line and ends the process.

mod consensus;
mod election;
pub mod etcd;
mod grpc;
mod lineage;
mod member;
mod replication;
mod requests;
mod status;
mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod test_raft;
#[cfg(test)]
mod tests;
pub mod transport;
mod types;

pub use consensus::config::RaftConfig;
pub use grpc::keepalive::pulses;
pub use grpc::service::Service;
pub use lineage::claims::{call_of, headers_of};
pub use lineage::{Ancestry, Pass};
pub use member::{Contact, LogSummary, Raft};
pub use requests::membership::Turn as MembershipTurn;
pub use status::Status;
pub use status::divergence::Divergence;
pub use status::fence::Fence;
pub use storage::apply::ApplySink;
pub use storage::machine::Opened;
#[cfg(feature = "simulation")]
pub use storage::machine::{Checkpointer, Machine, Persistent, Verifier};
pub use storage::retention::Room;
pub use transport::peers::{
    HEARTBEATS_HEADER, OMITS_RESPONSES_HEADER, is_refusal_of_removed, refusal_of_removed,
};
pub use types::Change;
pub use types::preference::{Candidacy, Preference};
pub use types::timeouts::Timeouts;
