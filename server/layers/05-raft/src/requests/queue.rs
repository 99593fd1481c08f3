//! A queue that many threads fill and one task empties. The task says for how many items it waits, and a push wakes it
//! only when the queue reaches that length.

use base::error::Unavailable;
use parking_lot::Mutex;
use tokio::sync::Notify;

pub(super) struct Queue<T> {
    state: Mutex<State<T>>,
    filled: Notify,
}

struct State<T> {
    items: Vec<T>,
    /// The length for which the task waits.
    wanted: usize,
    closed: bool,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let state = State { items: Vec::new(), wanted: 1, closed: false };
        Self { state: Mutex::new(state), filled: Notify::new() }
    }
}

impl<T> Queue<T> {
    /// # Errors
    /// When the queue is closed or full. The item is returned with the error.
    pub fn push(&self, item: T, items_max: usize) -> Result<(), (Unavailable, T)> {
        let mut state = self.state.lock();
        if state.closed {
            return Err((Unavailable::Stopped, item));
        }
        if state.items.len() >= items_max {
            return Err((Unavailable::TooManyRequests, item));
        }
        state.items.push(item);
        let is_filled = state.items.len() == state.wanted;
        drop(state);
        if is_filled {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// Waits until the queue has this many items. Returns `false` when it is closed.
    pub async fn wait_for(&self, wanted: usize) -> bool {
        loop {
            {
                let mut state = self.state.lock();
                state.wanted = wanted;
                if state.closed || state.items.len() >= wanted {
                    return !state.closed;
                }
            }
            self.filled.notified().await;
        }
    }

    /// Takes all items.
    pub fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.state.lock().items)
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.state.lock().items.len()
    }

    /// Drops all items, and refuses further ones.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.items.clear();
        drop(state);
        self.filled.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn the_task_wakes_at_the_length_of_its_last_wait() {
        let queue = Queue::default();
        assert!(poll!(Box::pin(queue.wait_for(100))).is_pending(), "this wait times out");
        let mut waiting = Box::pin(queue.wait_for(3));
        for item in 0..3 {
            assert!(poll!(&mut waiting).is_pending());
            queue.push(item, 3).expect("there is room");
        }
        assert_eq!(poll!(&mut waiting), Poll::Ready(true));
        assert_eq!(queue.push(3, 3), Err((Unavailable::TooManyRequests, 3)));
        assert_eq!(queue.take(), [0, 1, 2]);
        let mut waiting = Box::pin(queue.wait_for(3));
        assert!(poll!(&mut waiting).is_pending());
        queue.close();
        assert_eq!(poll!(&mut waiting), Poll::Ready(false));
    }
}
