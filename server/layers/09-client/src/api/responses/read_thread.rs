//! Chooses the thread that reads the rows of a response.
//!
//! A read that may touch many rows always runs on a thread for blocking work. A short read normally runs on the
//! connection's thread, which is the cheapest, even for rows that only the kernel has cached. But while that thread waits
//! for the disk, all its clients wait too, and a read cannot know beforehand whether it will wait. So after one short read
//! has waited for the disk, the next short reads that miss the row cache run on other threads.

use std::cell::Cell;
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use node::admission::Connection;
use node::{Failure, read_failure};
use state::KeyRange;
use state::mvcc::{Query, View};

/// A read of up to this many rows is short.
const SHORT_ROWS_MAX: i64 = 128;
/// After a read from the disk, this many reads use other threads.
const MOVED_READS: usize = 64;
/// Only a read that takes longer than this calls `getrusage` to learn whether it has used the disk. For a faster read, the
/// system call would cost too much.
const QUICK: Duration = Duration::from_micros(100);

thread_local! {
    /// How many more reads that miss the row cache this thread passes to other threads.
    static TO_MOVE: Cell<usize> = const { Cell::new(0) };
    /// The blocks that this thread had read from a disk when it last asked.
    static BLOCKS: Cell<i64> = const { Cell::new(0) };
}

/// The thread that selects the rows of a range.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Thread {
    /// The thread that serves the connection, for a short read.
    Connection,
    /// A thread that may wait for the disk.
    Blocking,
}

impl Thread {
    /// The thread for this query. If the query does not show its size, the keys are counted first, which is cheap at the newest
    /// revision.
    pub fn of(view: &View, query: &Query) -> Result<Self, Failure> {
        if is_surely_short(query, view.revision()) {
            return Ok(Self::Connection);
        }
        if is_past(query, view.revision()) {
            return Ok(Self::Blocking);
        }
        let count = Query { count_only: true, ..query.clone() };
        let rows = view.range(&count).map_err(read_failure)??;
        Ok(if rows.count <= SHORT_ROWS_MAX { Self::Connection } else { Self::Blocking })
    }

    /// Runs `read` on the thread that `self` names.
    pub async fn run<T: Send + 'static>(
        self,
        connection: &Connection,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        match self {
            Self::Connection => read(),
            // Boxed, so that the future of a short read stays small.
            Self::Blocking => Box::pin(connection.blocking(read)).await,
        }
    }
}

/// Returns true if the query alone shows that the read is short. `now` is the revision of the view.
pub fn is_surely_short(query: &Query, now: i64) -> bool {
    let few = (1..=SHORT_ROWS_MAX).contains(&query.limit) && !query.reads_all_keys();
    matches!(query.range, KeyRange::Single(_)) || (query.count_only || few) && !is_past(query, now)
}

/// Returns true if the query reads an old revision. A count at such a revision reads each index page that has changed
/// since, perhaps from disk.
pub fn is_past(query: &Query, now: i64) -> bool {
    (1..now).contains(&query.revision)
}

/// Reads the values of a short read: on this thread, unless it has lately waited for the disk.
pub async fn read_values<R: Send + 'static, T: Send + 'static>(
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

/// True if this thread has read from a disk since the last call. Always false in a simulation, which must be
/// deterministic.
fn has_used_disk() -> bool {
    let blocks = getrusage(UsageWho::RUSAGE_THREAD).map_or(0, |usage| usage.block_reads());
    BLOCKS.replace(blocks) != blocks && !cfg!(feature = "simulation")
}

#[cfg(test)]
mod tests {
    use std::thread::{self, ThreadId};

    use node::test_member::TestMember;
    use state::mvcc::{Sort, Target};

    use super::*;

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
            let read =
                read_values(member.node.connection(), is_cached, |is| *is, move |_| slow_read(uses_disk));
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

    #[test]
    fn sorting_and_filters_read_all_keys() {
        let ten = Query { limit: 10, ..Query::all(KeyRange::parse("a".into(), "b".into())) };
        assert!(is_surely_short(&ten, 9));
        assert!(!is_surely_short(&Query { limit: 0, ..ten.clone() }, 9));
        let sort = Sort { target: Target::Mod, ..Sort::default() };
        assert!(!is_surely_short(&Query { sort, ..ten.clone() }, 9));
        assert!(!is_surely_short(&Query { min_mod: 3, ..ten }, 9));
        assert!(is_surely_short(&Query::all(KeyRange::Single("a".into())), 9));
    }

    /// Regression: a count at an old revision read each page that had changed since, on a thread that serves clients.
    #[test]
    fn counting_at_an_old_revision_may_take_long() {
        let count = Query { count_only: true, ..Query::all(KeyRange::parse("a".into(), "b".into())) };
        let at = |revision| Query { revision, ..count.clone() };
        assert!(is_surely_short(&at(0), 9) && is_surely_short(&at(9), 9));
        assert!(!is_surely_short(&at(8), 9));
        assert!(!is_surely_short(&Query { count_only: false, limit: 1, ..at(8) }, 9));
        assert!(is_surely_short(&Query { range: KeyRange::Single("a".into()), ..at(8) }, 9), "of one key");
    }
}
