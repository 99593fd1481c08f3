//! Decides the next step of a starting member. It does no I/O, and reads no clock.
//!
//! ```text
//!   flags ─────► Intent ─┐
//!   directory ─► Survey ─┼─► decide ─► Step ─► the caller takes it, and gathers the facts again
//!   peers ─────► Census ─┘
//! ```
//!
//! `decide.rs` has all rules. The other files have its types, and the texts for the operator.

mod census;
mod decide;
mod facts;
mod matching;
mod refusal;
mod step;
pub mod survivor;
#[cfg(test)]
mod tests;
mod wait;

pub use census::{Census, Cluster, Peer, Question, Until, Vacancy};
pub use decide::{decide, vacancy};
pub use facts::{Data, Facts, Heard, Hold, Intent, List, Memory, Survey, Survival};
pub use refusal::{NoRepair, Refusal};
pub use step::{Application, Move, Run, Step};
pub use wait::{Obstacle, Wait};
