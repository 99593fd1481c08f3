//! Chooses the thread for the rows of a short response.
//!
//! The thread that serves the connection is the cheapest, even for rows that only the kernel has cached. But while it waits
//! for the disk, so do all its clients. Nobody can tell beforehand whether a read will wait. So after one has waited, the next
//! reads that miss the row cache use other threads.

use std::cell::Cell;
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};

use crate::node::admission::Connection;

/// After a read from the disk, this many reads use other threads.
const MOVED_READS: usize = 64;
/// After a shorter read, the system call to ask for the reason is not worth its time.
const QUICK: Duration = Duration::from_micros(100);

thread_local! {
    /// The number of reads that this thread still gives to others.
    static TO_MOVE: Cell<usize> = const { Cell::new(0) };
    /// The blocks that this thread had read from a disk when it last asked.
    static BLOCKS: Cell<i64> = const { Cell::new(0) };
}

/// Returns the result of `read` for these rows.
pub async fn run<R: Send + 'static, T: Send + 'static>(
    connection: &Connection,
    rows: R,
    are_cached: fn(&R) -> bool,
    read: impl FnOnce(R) -> T + Send + 'static,
) -> T {
    let is_moved = TO_MOVE.get() > 0 && !are_cached(&rows);
    let read = move || {
        let began = Instant::now();
        let done = read(rows);
        (done, began.elapsed() > QUICK && has_used_disk())
    };
    let (done, has_waited) = if is_moved {
        TO_MOVE.set(TO_MOVE.get() - 1);
        Box::pin(connection.short_read(read)).await
    } else {
        read()
    };
    if has_waited {
        TO_MOVE.set(MOVED_READS);
    }
    done
}

/// True if this thread has read from a disk since the last call. A simulation must not depend on that.
fn has_used_disk() -> bool {
    let blocks = getrusage(UsageWho::RUSAGE_THREAD).map_or(0, |usage| usage.block_reads());
    BLOCKS.replace(blocks) != blocks && !cfg!(feature = "simulation")
}

#[cfg(test)]
mod tests {
    use std::thread::{self, ThreadId};

    use super::*;
    use crate::node::test_member::TestMember;

    /// Takes long, as if the disk or a busy processor had delayed it.
    fn slow_read(uses_disk: bool) -> ThreadId {
        thread::sleep(2 * QUICK);
        // The thread may really have read from a disk.
        has_used_disk();
        BLOCKS.set(BLOCKS.get() - i64::from(uses_disk));
        thread::current().id()
    }

    /// Regression: each get of a row on the disk stopped all clients of its thread.
    #[tokio::test]
    async fn reads_of_uncached_rows_move_while_they_use_the_disk() {
        let member = TestMember::without_leader();
        let moves = async |is_cached: bool, uses_disk| {
            let read = run(member.node.connection(), is_cached, |is| *is, move |_| slow_read(uses_disk));
            read.await != thread::current().id()
        };
        assert!(!moves(false, false).await);
        assert!(!moves(false, true).await, "a slow read without the disk moves no other");
        assert!(!moves(true, false).await);
        assert!(moves(false, true).await);
        for _ in 0..MOVED_READS {
            assert!(moves(false, false).await);
        }
        assert!(!moves(false, false).await);
        member.end().await;
    }
}
