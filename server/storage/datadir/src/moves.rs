//! The steps that move a member's files. They decide nothing, and need the lock. After a kill at any point, the next
//! process finishes or repeats the step.

pub(crate) mod aside;
pub(crate) mod from_etcd;
pub(crate) mod in_place;
mod keeping;
pub(crate) mod replacement;
pub(crate) mod to_etcd;
