//! Tells clusters apart that have the same visible IDs (`server/docs/internals/decisions/0035-histories.md`).
//!
//! Those IDs follow from flags, as in etcd. So a restore, a second founding and a forced cluster look like the old cluster.
//! Each of them begins a new *history*, with a random ID that every call between members carries.
//!
//! ```text
//!   Lineage ──► own Claim ─┐
//!                          ├─► meet ─► Meeting
//!   the peer's Claim ──────┘
//! ```
//!
//! This crate does no I/O. `meeting.rs` has the rules for two members, and `lone.rs` those for a cluster of one.

mod lineage;
mod lone;
mod meeting;
#[cfg(test)]
mod tests;

pub use lineage::{History, HistoryId, Lineage, Origin, Pedigree, unix_seconds};
pub use lone::{Call, LoneMember, TIMEOUTS_OF_SILENCE};
pub use meeting::{Claim, Meeting, Need, Standing, meet};

/// The runbook for members of different histories, below [`diagnosis::GUIDES`].
pub const RUNBOOK: &str = diagnosis::OTHER_HISTORY;
