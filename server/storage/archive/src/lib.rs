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
//! | [`marks`] | the objects that record the origin and the end of a branch |
//! | [`plan`] | the decisions of a leader and of a restore, as pure functions |
//! | [`catalog`] | lists the archive |
//! | [`inspect`] | reads what a leader must know, and finds damage |
//! | [`mod@expire`] | removes old objects |
//! | [`save`] | writes objects |
//! | [`restore`], `replay` | make a snapshot file of the state at a revision or time |
//! | [`changes`] | reads the changes of keys |
//! | [`Refusal`] | a failed restore, with the states that the operator can choose instead |
//! | `clocks` | finds the cases in which a time does not select one state |
//! | [`time`] | times as text |
//!
//! Invariants
//!  1. Objects never change. Two objects may contain the same entries: a committed entry is the same on every member.
//!  2. A branch has one history. A restored cluster begins a new branch, also if it has the same id.
//!  3. The log objects of a branch contain all entries after its first state, unless the log of the members no longer had
//!     some of them. Then a new state follows the gap.
//!  4. A restore gives the requested state, or fails. It never gives another state with a warning.

pub mod catalog;
pub mod changes;
pub mod checksum;
mod clocks;
mod envelope;
mod error;
pub mod expire;
pub mod inspect;
pub mod marks;
pub mod names;
pub mod part;
pub mod plan;
mod refusal;
mod replay;
mod replayed;
pub mod restore;
pub mod save;
pub mod time;

pub use error::Error;
pub use expire::expire;
pub use names::{Base, Branch, Log, Moment, Suffix};
pub use part::Part;
pub use refusal::{Choice, Refusal};
pub use replayed::Replayed;
