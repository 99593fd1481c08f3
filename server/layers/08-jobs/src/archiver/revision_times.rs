//! The revision at each moment, for restores to a time. Each member notes it, because it may be the next leader.
//!
//! A member notes only states that were current: a member that lags or is cut off notes nothing. So a restore can trust each
//! note, and can tell a pause of the clients from a time without notes (`archive::restore`).

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use archive::{Moment, time};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use node::Node;
use parking_lot::Mutex;
use state::View;
use tokio::time::{MissedTickBehavior, timeout};

/// The time between two notes. A restore needs one in each second, also if a busy host delays one.
const INTERVAL: Duration = Duration::from_millis(400);
/// A state that took longer to confirm may be too old for the precision of a restore, which is a second. A follower needs two
/// round trips. On a slow link the election timeout is longer than those, and counts instead.
const CONFIRMATION_MAX: Duration = Duration::from_secs(1);
/// Notes for more than a day. When there are more, the oldest ones are dropped: then one can still go back to each
/// revision, but not to each second.
const MOMENTS_MAX: usize = 250_000;

/// The notes that are not archived yet. An entry has at most two: the first and the last time at which it was the newest.
#[derive(Clone, Default)]
pub(super) struct RevisionTimes(Arc<Mutex<VecDeque<Moment>>>);

impl RevisionTimes {
    /// Notes the cluster's state regularly.
    pub(super) async fn follow(&self, node: &Node) -> Infallible {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let limit = CONFIRMATION_MAX.max(node.settings().timeouts.election);
        // A confirmation can take longer than the interval.
        let mut confirming = FuturesUnordered::new();
        loop {
            tokio::select! {
                _ = ticks.tick() => confirming.push(timeout(limit, node.linearizable_view())),
                Some(confirmed) = confirming.next() => {
                    if let Ok(Ok(view)) = confirmed {
                        self.note(&view);
                    }
                }
            }
        }
    }

    /// The oldest note.
    pub(super) fn first(&self) -> Option<Moment> {
        self.0.lock().front().copied()
    }

    /// The newest note.
    pub(super) fn last(&self) -> Option<Moment> {
        self.0.lock().back().copied()
    }

    /// Notes the revision of a current view, and returns it.
    pub(super) fn note(&self, view: &View) -> Moment {
        // The time is read last: so all entries up to this index were applied before it.
        let now = Moment { index: view.applied().index.get(), revision: view.revision(), time: time::now() };
        self.add(now);
        now
    }

    fn add(&self, now: Moment) {
        let mut all = self.0.lock();
        if all.iter().nth_back(1).is_some_and(|first| first.index == now.index) {
            all.pop_back();
        }
        all.push_back(now);
        if all.len() > MOMENTS_MAX {
            all.pop_front();
        }
    }

    /// Forgets the moments before an entry that is archived.
    pub(super) fn forget(&self, archived: u64) {
        let mut all = self.0.lock();
        while all.front().is_some_and(|moment| moment.index < archived) {
            all.pop_front();
        }
    }

    /// The moments for the entries after `after` and up to `last`, with the end of the pause before them.
    pub(super) fn between(&self, after: u64, last: u64) -> Vec<Moment> {
        let all = self.0.lock();
        all.iter().filter(|moment| (after..=last).contains(&moment.index)).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_keeps_its_first_and_last_moment() {
        let times = RevisionTimes::default();
        for (time, index) in (1..).zip([4, 5, 5, 5, 5, 6, 7, 7]) {
            times.add(Moment { index, revision: 1, time });
        }
        times.forget(5);
        let kept = Vec::from_iter(times.between(5, 6).iter().map(|moment| (moment.index, moment.time)));
        assert_eq!(kept, [(5, 2), (5, 5), (6, 6)]);
    }
}
