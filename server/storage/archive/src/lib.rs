//! The continuous archive: the committed entries of the Raft log, and sometimes a whole state, in an object store.
//!
//! ```text
//!   base/BRANCH/…   ●───────────────────────────●──────────────────       states, as snapshot files of etcd
//!   log/BRANCH/…    ├────┼───┼────────┼──┼──────┼─────┼─────┼───┤         log entries
//!                                  ▲
//!                                  a restore: the state before this point, then the entries up to it
//! ```
//!
//! The state machine is deterministic: the same entries give the same state. So a restored state is exactly a state that
//! the cluster had.
//!
//! | module | purpose |
//! |---|---|
//! | [`names`] | the names of the objects. They contain all that a list shows |
//! | [`part`] | the format of the objects with log entries |
//! | [`checksum`] | the format of the hashes that the cluster records |
//! | [`plan`] | all decisions of a leader, as pure functions |
//! | [`catalog`] | lists the archive |
//! | [`inspect`] | reads what a leader must know, and finds damage |
//! | [`mod@expire`] | removes old objects |
//! | [`save`] | writes objects |
//! | [`restore`], `replay` | make a snapshot file of the state at a revision or time |
//! | [`changes`] | reads the changes of keys |
//! | [`verify`] | restores the newest state, and compares its hash with the cluster's |
//! | `clocks` | finds the cases in which a time does not select one state |
//! | [`time`] | times as text |
//!
//! Invariants
//!  1. Objects never change. Two objects may contain the same entries: a committed entry is the same on every member.
//!  2. A branch has one history. A restored cluster begins a new branch, also if it has the same id.
//!  3. The log objects of a branch contain all entries after its first state, unless the log of the members no longer had
//!     some of them. Then a new state follows the gap.

pub mod catalog;
pub mod changes;
pub mod checksum;
mod clocks;
mod error;
pub mod expire;
pub mod inspect;
pub mod names;
pub mod part;
pub mod plan;
mod replay;
mod replayed;
pub mod restore;
pub mod save;
pub mod time;
pub mod verify;

pub use error::Error;
pub use expire::expire;
pub use names::{Base, Branch, Log, Moment};
pub use part::Part;
pub use replayed::Replayed;
