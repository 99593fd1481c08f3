//! Checks the parts of this member's files that the data check does not read: the manifest, and the indexes and filters of the
//! table files. Damage there stops a member only at its next start, which may be the same moment for all.

use std::time::Duration;

use base::shutdown::stopped;
use node::Node;
use node::reads::long_read::blocking;
use tokio::sync::watch;
use tracing::warn;

/// Checks at once, and then after each interval of the data check. A finding raises the fence. Runs until `stop` is true.
pub async fn run(node: Node, interval: Duration, mut stop: watch::Receiver<bool>) {
    let checking = async {
        loop {
            let reader = node.reader().clone();
            // A cluster repairs a damaged index. A lone member must know of it before it logs a write.
            let is_alone = reader.members().len() == 1;
            let check = move || {
                reader.verify_metadata()?;
                if is_alone { reader.verify_index() } else { Ok(()) }
            };
            if !node.reader().is_damaged()
                && let Err(fault) = blocking(check).await
            {
                warn!(%fault, "the check of the state's files has failed");
            }
            node.set_index_checked(true);
            tokio::time::sleep(interval).await;
        }
    };
    tokio::select! {
        () = checking => {}
        () = stopped(&mut stop) => {}
    }
}
