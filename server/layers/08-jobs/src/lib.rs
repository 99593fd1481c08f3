//! Background jobs. Each one wakes, reads the node, decides, and proposes a command or writes to an object store.
//!
//! `process::tasks` starts them.

pub mod archiver;
pub mod cluster_version;
pub mod compactor;
pub mod database_file;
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

use node::Node;
use tokio::sync::watch;

/// Starts the tasks that need only a node. A simulated member has no others. They end when `stop` is true.
pub fn start_essential(node: &Node, stop: &watch::Receiver<bool>) {
    tokio::spawn(space_alarm::run(node.clone(), stop.clone()));
    tokio::spawn(prefix_sizes::run(node.clone(), stop.clone()));
    tokio::spawn(leader::end_streams(node.clone(), stop.clone()));
    tokio::spawn(expiry::run(node.clone(), stop.clone()));
}
