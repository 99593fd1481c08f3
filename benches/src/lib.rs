//! Measures our server and etcd under the same load, in the same run.
//!
//! Machines are shared and noisy, so only the ratio of two measurements that
//! follow each other is reliable. So each case runs on both servers
//! alternately. The report shows the median of each server, and the median
//! ratio of the pairs. Results go to the standard output as Markdown, for `benches/measure`. Details go to the standard
//! error.

pub mod accounts;
pub mod archive;
pub mod backup;
pub mod breadth;
pub mod cases;
pub mod cluster;
pub mod compaction;
pub mod comparison;
pub mod database_file;
pub mod drill;
pub mod failover;
pub mod growth;
pub mod kubernetes;
pub mod load;
pub mod mixed;
pub mod plot;
pub mod process;
pub mod repair;
pub mod report;
pub mod stress;
pub mod tool;
pub mod uptime;
