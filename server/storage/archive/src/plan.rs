//! The decisions about an archive. This module has no clock, no store and no task: callers pass in what they have seen.
//!
//! | item | decides |
//! |---|---|
//! | [`access`] | whether a leader's keys fit a branch |
//! | [`Survey`] | where a new leader continues, or that it begins a branch |
//! | [`Place`] | the next upload, the time for a state, and what a gap or a damage needs |
//! | [`Listing::expiry`] | which objects are removed |
//! | [`Listing::suspect`] | whether a branch may lack data of an earlier one |
//! | [`Listing::rival`] | whether another cluster writes the archive too |
//! | [`Listing::select`] | the branch and the state from which a restore begins |
//! | [`Age`] | the newest second that can be restored, as each member sees it |
//!
//! The law: no acknowledged state within `--archive-keep` becomes unrestorable without a report. `tests/plan` checks it
//! under random leaders, restores, clocks and faults of the store, and names its assumptions.

mod age;
mod keys;
mod lineage;
mod listing;
mod place;
mod resume;
mod select;

pub use age::Age;
pub use keys::{Access, access};
pub use lineage::{Cause, Rival, Suspect};
pub use listing::{Expiry, Listing};
pub use place::{Entries, Gap, Place, Step};
pub use resume::{Break, Record, Survey};
pub use select::Selected;
