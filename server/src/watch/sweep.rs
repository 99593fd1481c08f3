//! One pass through the history, for the watchers that are behind.
//!
//! Most sweeps are shared by the watchers of all streams. A shared sweep never waits: if the queue of a watcher is full,
//! the watcher leaves the sweep and later reads these changes again.
//!
//! With many watchers on one stream, this would read the history once for each queue of responses. So such a stream gets
//! a sweep of its own. It pauses while the queue is full, and keeps the changes that it has read but not queued.

use std::ops::ControlFlow;

use state::{Fault, Revision};

use super::matcher::{Cursor, Matcher};
use super::queue::Reserved;
use super::slab::Key;
use super::slice::{Slice, key_of};
use super::store::{Record, View};
use super::watcher::Watcher;
use super::{Options, previous};

// These limits are small in tests, so that short histories take many steps.

/// Revisions that one step reads at most. A shared sweep takes over the watchers that wait within this distance.
pub(super) const REVISIONS_PER_STEP: i64 = if cfg!(test) { 13 } else { 10_000 };
/// A step ends early after this many records read, or after this many revisions (etcd's limit) or bytes found.
const RECORDS_PER_STEP_MAX: usize = if cfg!(test) { 10 } else { 20_000 };
pub(super) const REVISIONS_PER_RESPONSE_MAX: usize = if cfg!(test) { 7 } else { 1000 };
const BYTES_PER_RESPONSE_MAX: usize = if cfg!(test) { 1500 } else { 256 << 10 };
/// It also ends after this many bytes read, because the other sweeps wait meanwhile.
const BYTES_PER_STEP_MAX: usize = if cfg!(test) { 4000 } else { 4 << 20 };

/// The watchers of a sweep, and their position in the history.
pub(super) struct Sweep {
    /// All revisions below it were offered to the watchers.
    pub(super) position: i64,
    /// The newest revision that the headers of responses have shown so far.
    pub(super) head: i64,
    pub(super) watchers: Matcher,
    /// True if a watcher has joined whose responses need previous records at once. A batch reads its own later.
    needs_previous: bool,
}

/// The result of one step of a sweep.
pub(super) struct Found {
    pub(super) slice: Slice,
    /// All revisions below it were read.
    pub(super) position: i64,
}

/// The sweep of one stream.
pub(super) struct OwnSweep {
    pub(super) stream: Key,
    pub(super) sweep: Sweep,
    /// Set if the queue was full before all changes of the last step were queued.
    pub(super) rest: Option<Rest>,
    /// The number of events that it has queued.
    pub(super) events: u64,
}

/// Changes that some watchers of a stream have not got yet.
pub(super) struct Rest {
    pub(super) found: Found,
    /// The next watcher that gets them.
    pub(super) cursor: Cursor,
    /// Counts their memory like that of queued responses.
    pub(super) memory: Option<Reserved>,
}

/// The revisions that no sweep can read.
#[derive(Clone, Copy)]
pub(super) struct Gap {
    /// The first revision after them.
    pub(super) end: i64,
    /// False: they are compacted.
    pub(super) is_damage: bool,
}

impl Sweep {
    /// A sweep without watchers.
    pub(super) fn new(position: i64) -> Self {
        Self { position, head: position, watchers: Matcher::new(), needs_previous: false }
    }

    pub(super) fn add(&mut self, key: Key, watcher: &Watcher) {
        self.watchers.join(&watcher.range, key);
        self.needs_previous |= watcher.form.prev_kv && !watcher.fragment;
    }

    /// Reads the next part of the history, up to the limits of a step. None if the current position is compacted.
    pub(super) fn read(&mut self, view: &dyn View, options: &Options) -> Result<Option<Found>, Fault> {
        if view.compacted() > self.position {
            return Ok(None);
        }
        let mut slice = Slice::default();
        let mut end = (self.position + REVISIONS_PER_STEP).min(view.revision() + 1).max(self.position);
        let (mut records, mut bytes) = (0, 0);
        let (mut current, mut last_found, mut revisions) = (0, 0, 0);
        let mut fault = None;
        let watchers = &mut self.watchers;
        let mut visit = |record: Record| {
            let revision = record.revision.main;
            if revision >= end {
                return ControlFlow::Break(());
            }
            if revision != current {
                let full = slice.bytes() >= BYTES_PER_RESPONSE_MAX || revisions >= REVISIONS_PER_RESPONSE_MAX;
                if full || records >= RECORDS_PER_STEP_MAX || bytes >= BYTES_PER_STEP_MAX {
                    end = revision;
                    return ControlFlow::Break(());
                }
                current = revision;
            }
            records += 1;
            bytes += record.kv.len();
            let key = match key_of(&record.kv) {
                Ok(key) => key,
                Err(corrupt) => {
                    fault = Some(corrupt);
                    return ControlFlow::Break(());
                }
            };
            if watchers.add_change(&key, slice.len()) {
                revisions += usize::from(revision != last_found);
                last_found = revision;
                slice.push_record(key, record);
            }
            ControlFlow::Continue(())
        };
        view.scan(Revision { main: self.position, sub: 0 }, &mut visit)?;
        fault.map_or(Ok(()), Err)?;
        if self.needs_previous {
            let changes = slice.lacking_previous().take(previous::CHANGES_MAX).collect();
            previous::read(changes, view, options.previous_bytes_max())?;
        }
        Ok(Some(Found { slice, position: end }))
    }
}
