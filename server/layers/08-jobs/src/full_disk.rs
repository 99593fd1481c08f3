//! Makes a nearly full disk last, and refuses writes before it is full.
//!
//! ```text
//!   free space   ample ──────► limited ──────────► short ─────────────────► none
//!                              no longer log for   a short log, without     the reserve is freed,
//!                              absent voters       large spare files; no    and then writes are refused
//!                                                  history for watchers
//! ```
//!
//! Without room, the member answers reads, and accepts deletes, compactions and requests to disarm alarms. It refuses requests that
//! need space, with the error for an exceeded quota. It raises no alarm: the other members continue while their disks have space, and
//! nobody has to disarm the alarm later.
//!
//! The member does the same after a start that has freed the reserve (`datadir/reserve.rs`), and while RocksDB has no room to merge its
//! files. Each attempt fills the disk for a moment.

use std::time::{Duration, Instant};

use base::shutdown::{fatal, stopped};
use base::threads::blocking;
use datadir::Reserve;
use node::Node;
use raft::Room;
use state::Shortage;
use tokio::sync::watch;
use tracing::{debug, info, warn};

/// The interval between two checks of the free space, and the same while space is short.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SHORT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After a failure of RocksDB, the disk counts as full for this time. Its next attempt may take a while to fail.
const FULL_AFTER_FAILURE: Duration = Duration::from_secs(15);
/// A flush leaves this space for the next segment of the log, and for deletes.
const MARGIN_BYTES: u64 = 4 << 20;
/// Space is short if less than this is left after a flush: two usual segments of the log.
const SHORT_BYTES: u64 = 128 << 20;
/// Space is ample if this is left beside a second copy of the state. It is also short until so much is free again, because the log
/// and the reserve then take their usual space.
const AMPLE_BYTES: u64 = 4 * SHORT_BYTES;

/// Checks the free space until `stop` is true. A refusal that the start has caused begins at once, and the returned task does the rest.
pub fn refuse_writes(
    reserves: Vec<Reserve>,
    node: Node,
    mut stop: watch::Receiver<bool>,
) -> impl Future<Output = ()> {
    set_full(&node, reserves.iter().any(Reserve::is_disk_short));
    let in_use = node.reader().bytes_in_use();
    let mut disks = Disks { reserves, node, room: Room::Ample, in_use, failures: Failures::default() };
    async move {
        loop {
            let pause = if disks.room <= Room::Short { SHORT_POLL_INTERVAL } else { POLL_INTERVAL };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = stopped(&mut stop) => return,
            }
            let Ok(checked) = blocking(move || disks.checked()).await else { return };
            disks = checked;
        }
    }
}

/// The disks of the state and of the log.
struct Disks {
    /// One for each disk.
    reserves: Vec<Reserve>,
    node: Node,
    /// The result of the last check.
    room: Room,
    /// The size of the data at the last check.
    in_use: i64,
    failures: Failures,
}

impl Disks {
    /// Frees or reserves space, and decides whether the member accepts writes.
    fn checked(mut self) -> Self {
        let is_failing = self.failures.are_recent(self.shortage());
        let needed = self.needed_bytes();
        // A disk that does not tell its free space is not known to be full.
        let free_of = |reserve: &Reserve| reserve.free_bytes().unwrap_or(u64::MAX);
        for reserve in &mut self.reserves {
            let adjusted = match is_failing || free_of(reserve) < needed {
                true => reserve.release(),
                false if reserve.is_reduced() => reserve.restore_size(),
                false => Ok(()),
            };
            if let Err(error) = adjusted {
                debug!(%error, "cannot change the disk space that is reserved for the next start");
            }
        }
        let least_free = || self.reserves.iter().map(free_of).min().unwrap_or(u64::MAX);
        let state_bytes = u64::try_from(self.in_use).unwrap_or(0);
        self.room = room(self.room, least_free(), needed, state_bytes);
        self.node.raft().set_room(self.room);
        // RocksDB needs the rest of the space to merge that history away.
        let for_watchers = if self.room <= Room::Short { 0 } else { least_free() / 4 };
        self.node.hub().limit_kept_history(for_watchers);
        // The log may just have freed its spare files.
        let lacks_room = least_free() < needed;
        set_full(&self.node, lacks_room || is_failing || self.reserves.iter().any(Reserve::is_disk_short));
        self
    }

    /// The space for a flush, and for the writes until the next check. They go to the log and to the state.
    fn needed_bytes(&mut self) -> u64 {
        let reader = self.node.reader();
        let in_use = reader.bytes_in_use();
        let growth = u64::try_from(in_use - std::mem::replace(&mut self.in_use, in_use)).unwrap_or(0);
        let unflushed = reader.activity().unwrap_or_else(|fault| fatal(&fault)).memtable_bytes;
        unflushed + MARGIN_BYTES + if self.room <= Room::Short { 4 * growth } else { 0 }
    }

    fn shortage(&self) -> Shortage {
        match self.node.reader().shortage() {
            Ok(shortage) => shortage,
            // The state has raised the fence.
            Err(fault) if fault.is_bad_block() => Shortage::default(),
            Err(fault) => fatal(&fault),
        }
    }
}

/// The room on a disk with `free` bytes, of which a flush needs some.
fn room(before: Room, free: u64, needed: u64, state_bytes: u64) -> Room {
    let short_below = if before <= Room::Short { AMPLE_BYTES } else { SHORT_BYTES };
    match free.checked_sub(needed) {
        None => Room::None,
        Some(left) if left < short_below => Room::Short,
        Some(left) if left < AMPLE_BYTES + 2 * state_bytes => Room::Limited,
        Some(_) => Room::Ample,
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
    last: Option<Instant>,
}

impl Failures {
    /// Takes the result of a check. Returns true if the disk counts as full.
    fn are_recent(&mut self, now: Shortage) -> bool {
        if std::mem::replace(&mut self.count, now.failures) < now.failures {
            self.last = Some(Instant::now());
        }
        now.fails_writes || self.last.is_some_and(|last| last.elapsed() < FULL_AFTER_FAILURE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_stays_short_until_the_log_and_the_reserve_fit_again() {
        let after = |before, mebibytes: u64| room(before, mebibytes << 20, 10 << 20, 100 << 20);
        let falling = [800, 700, 140, 130, 9].map(|free| after(Room::Ample, free));
        assert_eq!(falling, [Room::Ample, Room::Limited, Room::Limited, Room::Short, Room::None]);
        assert_eq!(
            [10, 500, 530].map(|free| after(Room::None, free)),
            [Room::Short, Room::Short, Room::Limited]
        );
    }
}
