//! Read indexes, shared by the requests of one thread.
//!
//! A round is one request for a read index. The Raft layer already shares its rounds among all threads, but each call to
//! it costs two switches between threads. So the requests of a thread wait together, and make only one call.
//!
//! A request joins the next round, never the current one: that may have begun
//! before a write that the request must see. The next round does not wait long for
//! the current one. So a round that is slow, or never ends, delays no later request.

pub mod long_read;

use std::sync::Arc;

use base::error::Unavailable;
use parking_lot::Mutex;
use raft::Raft;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::ask;

type Waiter = oneshot::Sender<Result<(), Unavailable>>;

/// The event that a request waits for.
#[derive(Clone, Copy)]
pub(super) enum Until {
    /// A quorum has confirmed the leader after the request began. Without a leader, the request fails at once.
    Confirmed,
    /// This member has applied all writes acknowledged before the request. The caller limits the time.
    Applied,
}

/// The rounds of one thread, for each kind of [`Until`]. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Reads(Arc<[Mutex<Rounds>; 2]>);

#[derive(Default)]
struct Rounds {
    under_way: bool,
    // Limited by the number of waiting requests, each of which has a stream of its own.
    next: Vec<Waiter>,
}

impl Reads {
    /// Waits for the event `until`, in a round that begins after this call. The only member of a cluster needs no round.
    pub(super) async fn wait(&self, raft: &Raft, until: Until) -> Result<(), Unavailable> {
        if let Some(index) = raft.read_index_alone() {
            return raft.wait_applied(index).await;
        }
        let (waiter, answer) = oneshot::channel();
        let first = {
            let mut rounds = self.0[until as usize].lock();
            rounds.next.push(waiter);
            !std::mem::replace(&mut rounds.under_way, true)
        };
        if first {
            // A separate task: if this request is dropped, the round must continue for the others.
            tokio::spawn(self.clone().run(raft.clone(), until));
        }
        answer.await.unwrap_or(Err(Unavailable::TimedOut))
    }

    /// Runs rounds until no request waits. At most one such task runs for each kind of `Until`.
    async fn run(self, raft: Raft, until: Until) {
        let timeouts = raft.timeouts();
        loop {
            let waiting = {
                let mut rounds = self.0[until as usize].lock();
                if rounds.next.is_empty() {
                    rounds.under_way = false;
                    return;
                }
                std::mem::take(&mut rounds.next)
            };
            let mut round = Box::pin(round(raft.clone(), until, waiting));
            if mutants::simulated(mutants::Simulated::UncommittedReadIndex) {
                round.await;
            } else if timeout(timeouts.linger(), &mut round).await.is_err() {
                // The round is slow. It continues in its own task, so that the next round can begin. If it times out
                // there, its waiters are dropped, and `wait` returns `TimedOut`.
                tokio::spawn(timeout(timeouts.request(), round));
            }
        }
    }
}

async fn round(raft: Raft, until: Until, waiting: Vec<Waiter>) {
    let result = match until {
        Until::Confirmed => raft.read_index().await.map(drop),
        Until::Applied => async { raft.wait_applied(ask(&raft, || raft.read_index()).await?).await }.await,
    };
    for waiter in waiting {
        // The request may have been dropped.
        waiter.send(result).ok();
    }
}
