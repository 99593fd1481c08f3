//! The queue of operations for the flush thread. It has no limit of its own: the callers limit how much they propose.

use parking_lot::{Condvar, Mutex};

use bytes::Bytes;

use crate::{Callback, Entry, LogId};

pub(crate) enum Op {
    Append { entries: Vec<Entry>, done: Callback },
    Vote { vote: Bytes, done: Callback },
    Truncate { after: Option<LogId>, done: Callback },
    Purge { upto: LogId },
}

#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<Waiting>,
    filled: Condvar,
}

#[derive(Default)]
struct Waiting {
    ops: Vec<Op>,
    closed: bool,
}

impl Queue {
    /// Queues an operation. Returns it if the log is closed. The caller must then call [`Queue::wake`].
    pub fn push(&self, op: Op) -> Result<(), Op> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(op);
        }
        state.ops.push(op);
        Ok(())
    }

    /// Wakes the flush thread.
    pub fn wake(&self) {
        self.filled.notify_one();
    }

    /// Waits for operations and takes all of them. False: the queue is closed and empty.
    pub fn drain_wait(&self, into: &mut Vec<Op>) -> bool {
        let mut state = self.state.lock();
        while state.ops.is_empty() && !state.closed {
            self.filled.wait(&mut state);
        }
        std::mem::swap(&mut state.ops, into);
        !into.is_empty()
    }

    /// Takes all queued operations without waiting.
    pub fn drain(&self, into: &mut Vec<Op>) {
        std::mem::swap(&mut self.state.lock().ops, into);
    }

    /// Closes the queue. It accepts no more operations; the queued ones are still written.
    pub fn close(&self) {
        self.state.lock().closed = true;
        self.filled.notify_all();
    }
}
