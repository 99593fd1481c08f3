//! Waits until a large database can be compared without delaying etcd's writes.
//!
//! etcd computes a hash during each compaction, and keeps the last ten. If it lacks the hash of the last compaction, it reads
//! its database. For an earlier one it only refuses. So a hash is requested after the next compaction.

use std::time::Duration;

use node::Node;
use state::HashKv;
use tokio::time::{Instant, sleep};

/// After this time without a write, etcd may read its database.
const QUIET: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(500);

/// Returns this member's hash for a compaction that another one has followed. `None`: nobody writes.
pub(super) async fn stored_hash(node: &Node) -> Option<HashKv> {
    let mut before = node.reader().view();
    let mut written = Instant::now();
    let mut own = None::<HashKv>;
    loop {
        sleep(POLL).await;
        // A member that is cut off sees no writes.
        let is_current = node.linearizable_view().await.is_ok();
        let now = node.reader().view();
        let compacted = now.compacted();
        if !is_current || now.revision() != before.revision() {
            written = Instant::now();
        }
        match &own {
            Some(hash) if compacted > hash.hash_revision => return own,
            _ if written.elapsed() >= QUIET => return None,
            // The hash includes the records that the compaction deletes.
            None if compacted > before.compacted().max(0) => {
                own = node.read_whole(move |_| before.hash_kv(compacted)).await.ok().and_then(Result::ok);
            }
            _ => {}
        }
        before = now;
    }
}
