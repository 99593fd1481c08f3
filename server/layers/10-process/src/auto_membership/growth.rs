//! Keeps clients away from the one member that has restored `--initial-restore`, until the others have joined it.

use config::Config;
use node::Node;

use crate::waiting;

/// Returns when a majority of `--initial-cluster` votes. Until then, the loss of one disk would bring the backup back, in place of
/// acknowledged writes.
pub async fn until_grown(config: &Config, node: &Node) {
    let needed = config.initial_cluster.len() / 2 + 1;
    if !config.flags.initial_restore.is_empty() {
        let reason =
            format!("with --initial-restore, this member serves no clients until {needed} members vote");
        waiting::until(|| voters(node) >= needed, &reason).await;
    }
}

fn voters(node: &Node) -> usize {
    node.reader().members().iter().filter(|member| !member.is_learner).count()
}
