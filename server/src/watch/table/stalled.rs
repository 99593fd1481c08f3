//! Takes back the events of clients that read nothing. Their watchers read these events from the history later.

use std::mem;

use tokio::time::Instant;

use super::Table;
use crate::watch::slab::Key;
use crate::watch::watcher::{State, Sweeping, Watcher};

impl Table {
    /// Frees the memory of the stalled streams that have more than `share` bytes. Returns the number of these streams.
    pub(in crate::watch) fn take_back(&mut self, share: usize, now: Instant) -> usize {
        let mut stalled = 0;
        for stream in self.streams.keys() {
            let open = self.streams.get_mut(stream).expect("listed above");
            // A paused sweep has memory, too.
            let is_paused = matches!(open.sweeping, Sweeping::Paused(_));
            if !open.queue.is_stalled(if is_paused { 0 } else { share }, now) {
                continue;
            }
            stalled += 1;
            let positions = open.queue.take_back(now);
            if is_paused && let Sweeping::Paused(mut own) = mem::replace(&mut open.sweeping, Sweeping::No) {
                self.dissolve(&mut own.sweep);
            }
            for (id, next) in positions {
                self.rewind(stream, id, next);
            }
            self.wake_later(stream);
        }
        stalled
    }

    /// Lets a watcher lag from an earlier revision on. The watcher gets a new key, so a running sweep treats it as cancelled.
    fn rewind(&mut self, stream: Key, id: i64, next: i64) {
        let Some(watcher) = self.remove(stream, id) else { return };
        let key = self.watchers.insert(Watcher { next, state: State::Lagging, ..watcher });
        let open = self.streams.get_mut(stream).expect("a stream with watchers exists");
        open.ids.insert(id, key);
        open.lagging.push(key);
        open.unsynced += 1;
        self.slow += 1;
        if let Some(listening) = &mut self.watchers.get_mut(key).expect("inserted above").listening {
            listening.rewind(key, next - 1);
            open.notified.push(key);
        }
    }
}
