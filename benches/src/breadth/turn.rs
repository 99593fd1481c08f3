//! Lets the members of a case prepare at the same time, and gives each the machine for its measurement.

use std::cell::Cell;
use std::sync::Arc;

use tokio::sync::{OnceCell, OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

/// Preparations share this lock. A measurement holds it alone.
pub(super) type Queue = Arc<RwLock<()>>;

/// The place of one member in the queue. The turn ends when this is dropped.
pub(super) struct Turn {
    queue: Queue,
    preparing: Cell<Option<OwnedRwLockReadGuard<()>>>,
    measuring: OnceCell<OwnedRwLockWriteGuard<()>>,
}

impl Turn {
    pub(super) fn queue() -> Queue {
        Queue::default()
    }

    /// Begins the preparation.
    pub(super) async fn join(queue: &Queue) -> Self {
        let preparing = queue.clone().read_owned().await;
        Self { queue: queue.clone(), preparing: Cell::new(Some(preparing)), measuring: OnceCell::new() }
    }

    /// Ends the preparation, and waits until no other member prepares or is measured. A second call returns at once.
    pub(super) async fn take(&self) {
        drop(self.preparing.take());
        self.measuring.get_or_init(|| self.queue.clone().write_owned()).await;
    }
}
