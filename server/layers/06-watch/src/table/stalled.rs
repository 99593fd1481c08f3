//! Takes back the events of clients that read nothing. Their watchers read these events from the history later.

use std::mem;

use tokio::time::Instant;

use super::Table;
use super::listeners::StreamKey;
use super::open_stream::Sweeping;
use super::watcher::{State, Watcher};

impl Table {
    /// Frees the memory of the stalled streams that have more than `share` bytes. Returns the number of these streams.
    pub fn take_back(&mut self, share: usize, now: Instant) -> usize {
        let mut stalled = 0;
        for stream in Vec::from_iter(self.streams.keys()) {
            let open = &mut self.streams[stream];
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
    fn rewind(&mut self, stream: StreamKey, id: i64, next: i64) {
        let Some(watcher) = self.remove(stream, id) else { return };
        // A watcher that goes back into the history before it was live gets etcd's responses again.
        let live_from = watcher.live_from.filter(|from| *from <= next);
        let key = self.watchers.insert(Watcher { next, live_from, state: State::Lagging, ..watcher });
        let open = &mut self.streams[stream];
        open.ids.insert(id, key);
        open.lagging.push(key);
        open.unsynced += 1;
        self.slow += 1;
        if let Some(listening) = &mut self.watchers[key].listening {
            listening.rewind(key, next - 1);
            open.notified.push(key);
        }
    }
}
