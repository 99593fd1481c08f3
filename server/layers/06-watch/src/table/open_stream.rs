//! The state of a stream, as the table stores it.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;

use super::sweep::OwnSweep;
use super::watcher::Watcher;
use crate::changes::matcher::WatcherKey;
use crate::queue::Queue;

/// One gRPC stream.
pub struct OpenStream {
    pub queue: Arc<Queue>,
    pub ids: BTreeMap<i64, WatcherKey>,
    pub next_id: i64,
    pub lagging: Vec<WatcherKey>,
    pub sweeping: Sweeping,
    /// The number of watchers that are not synced.
    pub unsynced: usize,
    /// The floors above `Table::dispatched`, with the number of synced watchers for each. Floors that dispatch has
    /// reached are removed when a progress request is answered.
    pub floors: BTreeMap<i64, usize>,
    /// The watchers with `progress_notify`. Some may be removed already.
    pub notified: Vec<WatcherKey>,
    /// Progress requests without a response: their number, and the latest revision that they need.
    pub progress_requests: Option<(usize, i64)>,
    pub to_be_woken: bool,
}

/// The state of a stream's own sweep.
pub enum Sweeping {
    No,
    /// The stream is in `Table::own_sweeps`. `None`: the sweep begins with the lagging watchers.
    Due(Option<Box<OwnSweep>>),
    /// The thread `watch-catchup` has the sweep.
    Running,
    /// The sweep waits until the queue has space.
    Paused(Box<OwnSweep>),
}

impl OpenStream {
    /// A stream without watches.
    pub fn new(queue: Arc<Queue>) -> Self {
        Self {
            queue,
            ids: BTreeMap::new(),
            next_id: 0,
            lagging: Vec::new(),
            sweeping: Sweeping::No,
            unsynced: 0,
            floors: BTreeMap::new(),
            notified: Vec::new(),
            progress_requests: None,
            to_be_woken: false,
        }
    }

    /// An id for a watch whose client does not choose one. The stream returns each id only once.
    pub fn free_id(&mut self) -> i64 {
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Removes a watcher's floor from `floors`.
    pub fn remove_floor(&mut self, watcher: &mut Watcher) {
        if std::mem::take(&mut watcher.counted)
            && let Entry::Occupied(mut floor) = self.floors.entry(watcher.floor)
        {
            *floor.get_mut() -= 1;
            if *floor.get() == 0 {
                floor.remove();
            }
        }
    }
}
