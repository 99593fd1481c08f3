//! Runs the same mishaps on etcd and on Quorate, and compares what they cost.
//!
//! ```text
//!                     ┌─► trial on etcd ────► outcome ─┐
//!   seed ─► script ───┤                                ├─► verdict ─► shorter script
//!                     └─► trial on Quorate ─► outcome ─┘
//! ```
//!
//! A [script](script::Script) has the settings of a cluster and a few steps. In a [`trial`], an operator does these
//! steps while clients work. Then all faults end, and the checkers judge the history. The search runs each trial
//! in a process of its own, many at a time. All kinds of steps are in `kinds.rs`. The same scripts also judge the [`doctor`].

pub mod arguments;
mod clients;
pub mod doctor;
mod exceptions;
mod kinds;
mod operator;
pub mod outcome;
pub mod script;
mod search;
mod shrink;
pub mod trial;
mod verdict;
