//! Refuses writes while the disk is full.
//!
//! A start on a full disk frees the disk space that was reserved for it (`datadir/reserve.rs`). The member then answers
//! reads, and accepts deletes, compactions and requests to disarm alarms. It refuses requests that need space, with the
//! error for an exceeded quota. It raises no alarm: the other members continue while their disks have space, and nobody
//! has to disarm the alarm later.
//!
//! The member does the same while RocksDB has no room to merge its files. Each attempt fills the disk for a moment.

use std::time::Duration;

use base::shutdown::{fatal, stopped};
use datadir::Reserve;
use node::Node;
use state::Shortage;
use tokio::sync::watch;
use tracing::{debug, info, warn};

/// The interval between two checks of the free space.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// After a failure of RocksDB, the disk counts as full for this many checks. Its next attempt may take a while to fail.
const CHECKS_AFTER_FAILURE: usize = 3;

/// Refuses requests that need space while the disk has less free space than RocksDB or the next start may need. Reserves the space
/// for the next start again as soon as the disk has enough. The refusal begins at once, and the returned task does the rest.
pub fn refuse_writes(
    mut reserves: Vec<Reserve>,
    node: Node,
    mut stop: watch::Receiver<bool>,
) -> impl Future<Output = ()> {
    reserves.retain(Reserve::is_reduced);
    set_full(&node, reserves.iter().any(Reserve::is_disk_short));
    async move {
        let mut failures = Failures::default();
        loop {
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = stopped(&mut stop) => return,
            }
            let is_failing =
                failures.are_recent(node.reader().shortage().unwrap_or_else(|fault| fatal(&fault)));
            for reserve in &mut reserves {
                if let Err(error) = reserve.restore_size() {
                    debug!(%error, "cannot reserve disk space for the next start");
                }
            }
            reserves.retain(Reserve::is_reduced);
            set_full(&node, is_failing || reserves.iter().any(Reserve::is_disk_short));
        }
    }
}

fn set_full(node: &Node, is_full: bool) {
    match (node.quota().is_disk_full(), is_full) {
        (false, true) => warn!(
            "the disk is full: this member refuses writes with `database space exceeded` until there is space on the disk"
        ),
        (true, false) => info!("the disk has space again: this member accepts all writes"),
        _ => {}
    }
    node.quota().set_disk_full(is_full);
}

/// RocksDB's failures, as of the last check.
#[derive(Default)]
struct Failures {
    count: u64,
    checks_left: usize,
}

impl Failures {
    /// Takes the result of a check. Returns true if the disk counts as full.
    fn are_recent(&mut self, now: Shortage) -> bool {
        let is_new = std::mem::replace(&mut self.count, now.failures) < now.failures;
        self.checks_left = if is_new { CHECKS_AFTER_FAILURE } else { self.checks_left.saturating_sub(1) };
        self.checks_left > 0 || now.fails_writes
    }
}
