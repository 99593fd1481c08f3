//! Runs clusters under faults, and checks the histories that clients record.
//!
//! ```text
//!   workload ─► clients ─┐                       ┌─► checkers ─► anomalies
//!                        ├─► cluster ─► history ─┤
//!   nemesis ─► faults ───┘                       └─► report
//! ```
//!
//! A run is one workload under one nemesis on one cluster, of Quorate or of
//! etcd. One seed decides everything random in it. Clients record their
//! requests and the responses in a [`history::History`]; checkers see nothing
//! else.

pub mod cell;
pub mod check;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod disk;
pub mod driver;
pub mod edn;
pub mod generate;
pub mod history;
pub mod matrix;
pub mod mishaps;
pub mod monitor;
pub mod nemesis;
pub mod net;
pub mod report;
pub mod run;
mod say;
pub mod slowness;
pub mod stopwatch;
mod timing;
pub mod trials;
pub mod watcher;
pub mod wire;
pub mod workload;

pub use say::say;
