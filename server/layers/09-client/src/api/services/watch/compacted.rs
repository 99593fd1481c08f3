//! Delays the response that a watch needs compacted revisions.
//!
//! Some clients repeat such a watch without a pause. etcd answers at the next tick of its catch-up, and that brakes their
//! loop. Other responses of the stream do not wait.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};
use watch::Item;

/// etcd 3.7: `watchResyncPeriod`.
pub const DELAY: Duration = Duration::from_millis(100);

/// The delayed responses of one stream.
#[derive(Default)]
pub struct Compacted {
    /// The ids of the watches, in the order in which they are due.
    order: VecDeque<(Instant, i64)>,
    /// The compact revision for each watch that is not cancelled.
    revisions: BTreeMap<i64, i64>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Compacted {
    /// Returns the item, unless it has to wait.
    pub fn pass(&mut self, item: Item) -> Option<Item> {
        match item {
            Item::Compacted { id, compact_revision } => {
                self.order.push_back((Instant::now() + DELAY, id));
                self.revisions.insert(id, compact_revision);
                return None;
            }
            // Nothing follows this response, and the client may use the id again.
            Item::Canceled { id, .. } => drop(self.revisions.remove(&id)),
            _ => {}
        }
        Some(item)
    }

    /// The next response whose time has come.
    pub fn poll_due(&mut self, context: &mut Context<'_>) -> Poll<Item> {
        while let Some(&(due, id)) = self.order.front() {
            if due > Instant::now() {
                ready!(self.timer.get_or_insert_with(|| Box::pin(sleep_until(due))).as_mut().poll(context));
            }
            self.timer = None;
            self.order.pop_front();
            if let Some(compact_revision) = self.revisions.remove(&id) {
                return Poll::Ready(Item::Compacted { id, compact_revision });
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_response_waits_unless_its_watch_is_cancelled() {
        let mut compacted = Compacted::default();
        let began = Instant::now();
        let item = |id| Item::Compacted { id, compact_revision: 9 };
        assert_eq!([1, 2].map(|id| compacted.pass(item(id))), [None, None]);
        let canceled = Item::Canceled { id: 1, revision: 10 };
        assert_eq!(compacted.pass(canceled.clone()), Some(canceled));
        assert_eq!(poll_fn(|context| compacted.poll_due(context)).await, item(2));
        assert_eq!(began.elapsed(), DELAY);
    }
}
