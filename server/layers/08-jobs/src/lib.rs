//! Background jobs. Each one wakes, reads the node, decides, and proposes a command or writes to an object store.
//!
//! `process/tasks.rs` starts them.

pub mod archiver;
pub mod cluster_version;
pub mod compactor;
pub mod expiry;
pub mod flush;
pub mod format;
pub mod full_disk;
pub mod host;
pub mod integrity;
pub mod leader;
pub mod prefix_sizes;
pub mod promotion;
pub mod space_alarm;
