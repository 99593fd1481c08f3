//! Tells clients the revision up to which they have all events: on request, regularly, and after their reads.

use super::listeners::StreamKey;
use super::watcher::{State, Watcher};
use super::{NO_WATCH, Table};
use crate::changes::matcher::WatcherKey;
use crate::queue::Queue;
use crate::queue::item::Item;

impl Table {
    /// Reports the progress of all watches of a stream together. There is no response unless all of them are synced and
    /// started.
    pub fn ask_progress(&mut self, stream: StreamKey, now: i64) {
        let Some(open) = self.streams.get_mut(stream) else { return };
        let started = open.floors.last_key_value().is_none_or(|(floor, _)| *floor <= now);
        if open.ids.is_empty() || open.unsynced > 0 || !started {
            return;
        }
        if open.progress_requests.is_none() {
            self.progress_requests.entry(now).or_default().push(stream);
        }
        let times = open.progress_requests.map_or(0, |(times, _)| times) + 1;
        open.progress_requests = Some((times, now));
        self.answer_progress();
    }

    /// Reports the progress of each watch with `progress_notify` that had no events since the last tick.
    pub fn tick(&mut self, stream: StreamKey) {
        let Self { watchers, streams, dispatched, .. } = self;
        let Some(open) = streams.get_mut(stream) else { return };
        open.notified.retain(|key| {
            let Some(watcher) = watchers.get_mut(*key) else { return false };
            if watcher.quiet {
                report(watcher, &open.queue, *dispatched);
            }
            watcher.quiet = true;
            true
        });
    }

    /// Reports the progress of a watch once this revision is dispatched, unless an event tells its client as much.
    pub fn prompt(&mut self, key: WatcherKey, revision: i64) {
        let Some(listening) = self.watchers.get_mut(key).and_then(|watcher| watcher.listening.as_mut())
        else {
            return;
        };
        if listening.awaited.is_none() {
            self.prompts.insert((revision, key));
        }
        listening.awaited = listening.awaited.max(Some(revision));
        self.answer_progress();
    }

    /// Answers the progress requests whose revisions are dispatched now.
    pub fn answer_progress(&mut self) {
        while let Some(&(revision, key)) = self.prompts.first()
            && revision <= self.dispatched
        {
            self.prompts.pop_first();
            self.answer_prompt(key);
        }
        while let Some(first) = self.progress_requests.first_entry()
            && *first.key() <= self.dispatched
        {
            let streams = first.remove();
            self.answer_progress_of(streams);
        }
    }

    fn answer_prompt(&mut self, key: WatcherKey) {
        let Some(watcher) = self.watchers.get_mut(key) else { return };
        let listening = watcher.listening.as_mut().expect("only a listener is prompted");
        let awaited = listening.awaited.expect("set with the prompt");
        if awaited > self.dispatched {
            // The client has read again, at a revision that is not dispatched yet. That read needs another report.
            self.prompts.insert((awaited, key));
        } else {
            listening.awaited = None;
        }
        if listening.told < awaited.min(self.dispatched) {
            let stream = watcher.stream;
            report(watcher, &self.streams[stream].queue, self.dispatched);
            self.wake_later(stream);
        }
    }

    fn answer_progress_of(&mut self, streams: Vec<StreamKey>) {
        for stream in streams {
            let Some(open) = self.streams.get_mut(stream) else { continue };
            let Some((times, revision)) = open.progress_requests else { continue };
            if revision > self.dispatched {
                // The stream has asked again.
                self.progress_requests.entry(revision).or_default().push(stream);
                continue;
            }
            open.progress_requests = None;
            while let Some(floor) = open.floors.first_entry().filter(|floor| *floor.key() <= self.dispatched)
            {
                floor.remove();
            }
            if open.ids.is_empty() || open.unsynced > 0 || !open.floors.is_empty() {
                continue;
            }
            for _ in 0..times {
                open.queue.push(Item::Progress { id: NO_WATCH, revision: self.dispatched });
            }
            self.wake_later(stream);
        }
    }
}

/// Queues the progress of one watch, if all its events up to `dispatched` are queued.
fn report(watcher: &mut Watcher, queue: &Queue, dispatched: i64) {
    if matches!(watcher.state, State::Synced(_)) && watcher.floor <= dispatched && queue.has_space() {
        debug_assert!(
            watcher.listening.as_ref().is_none_or(|listening| listening.told <= dispatched),
            "progress never goes back"
        );
        queue.push(Item::Progress { id: watcher.id, revision: dispatched });
        watcher.mark_told(dispatched);
    }
}
