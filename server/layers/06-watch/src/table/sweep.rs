//! One pass through the history, for the watchers that are behind.
//!
//! Most sweeps are shared by the watchers of all streams. A shared sweep never waits: if the queue of a watcher is full,
//! the watcher leaves the sweep and later reads these changes again.
//!
//! With many watchers on one stream, this would read the history once for each queue of responses. So such a stream gets
//! a sweep of its own. It pauses while the queue is full, and keeps the changes that it has read but not queued.

use std::collections::HashMap;
use std::ops::ControlFlow;

use state::{Fault, Revision};

use super::draft::Draft;
use super::listeners::StreamKey;
use super::watcher::Watcher;
use crate::changes::budget::Reserved;
use crate::changes::encoding::key_of;
use crate::changes::matcher::{Matcher, WatcherKey};
use crate::changes::store::{Record, View};
use crate::changes::{Changes, previous};
use crate::settings::{Options, RESPONSE_REVISIONS_MAX};

// These limits are small in tests, so that short histories take many steps.

/// Revisions that one step reads at most. A shared sweep takes over the watchers that wait within this distance.
pub const REVISIONS_PER_STEP: i64 = if cfg!(test) { 13 } else { 10_000 };
/// A step ends early after this many records read, after this many bytes found, or after the revisions of a response.
const RECORDS_PER_STEP_MAX: usize = if cfg!(test) { 10 } else { 20_000 };
const FOUND_BYTES_MAX: usize = if cfg!(test) { 1500 } else { 256 << 10 };
/// It also ends after this many bytes read, because the other sweeps wait meanwhile.
const BYTES_PER_STEP_MAX: usize = if cfg!(test) { 4000 } else { 4 << 20 };

/// The watchers of a sweep, and their position in the history.
pub struct Sweep {
    /// All revisions below it were delivered to the watchers.
    pub position: i64,
    /// The store's revision at the last step.
    pub head: i64,
    pub watchers: Matcher,
    /// The drafts of its watchers. Some of these may be cancelled.
    pub drafts: HashMap<WatcherKey, Draft>,
    /// True if a watcher has joined whose responses need previous records at once. A postponed response reads its own.
    needs_previous: bool,
}

/// One step of a sweep: the changes that it has read, and the next watcher that gets them.
pub struct Step {
    pub changes: Changes,
    /// All revisions below it were read.
    pub end: i64,
    pub cursor: Cursor,
    /// Counts the changes while their sweep pauses.
    pub memory: Option<Reserved>,
}

/// A watcher among those of all matched ranges.
#[derive(Default)]
pub struct Cursor {
    pub matched: usize,
    /// How many watchers of this range have their changes, and stay in the matcher.
    pub served: usize,
}

/// The sweep of one stream.
pub struct OwnSweep {
    pub stream: StreamKey,
    pub sweep: Sweep,
    /// Set if the queue was full before all changes of the last step were queued.
    pub paused: Option<Step>,
    /// The number of events that it has queued.
    pub events: u64,
}

/// The revisions that no sweep can read.
#[derive(Clone, Copy)]
pub struct Gap {
    /// The first revision after them.
    pub end: i64,
    pub cause: Cause,
}

/// The reason for a gap.
#[derive(Clone, Copy)]
pub enum Cause {
    /// The store is compacted up to this revision. The gap ends earlier if a part of that history is kept.
    Compaction(i64),
    Damage,
}

impl Sweep {
    /// A sweep without watchers.
    pub fn new(position: i64) -> Self {
        Self {
            position,
            head: position,
            watchers: Matcher::new(),
            drafts: HashMap::new(),
            needs_previous: false,
        }
    }

    pub fn add(&mut self, key: WatcherKey, watcher: &Watcher) {
        self.watchers.join(&watcher.range, key);
        self.needs_previous |= watcher.form.prev_kv && (watcher.is_live() || !watcher.drafts_positions());
    }

    /// A watcher leaves the sweep before its draft is complete. Lets it continue at the first revision that is not queued.
    pub fn release(&mut self, key: WatcherKey, watcher: &mut Watcher) {
        Draft::abandon(self.drafts.remove(&key), watcher, self.position);
    }

    /// Reads the next part of the history, up to the limits of a step. None if the current position is compacted.
    pub fn read(&mut self, view: &dyn View, options: &Options) -> Result<Option<Step>, Fault> {
        if view.readable_from() > self.position {
            return Ok(None);
        }
        let mut changes = Changes::default();
        let mut end = (self.position + REVISIONS_PER_STEP).min(view.revision() + 1).max(self.position);
        let mut records = 0;
        let mut bytes = 0;
        let mut current = 0;
        let mut last_found = 0;
        let mut revisions = 0;
        let mut fault = None;
        let watchers = &mut self.watchers;
        let mut visit = |record: Record| {
            let revision = record.revision.main;
            if revision >= end {
                return ControlFlow::Break(());
            }
            if revision != current {
                let full = changes.bytes() >= FOUND_BYTES_MAX || revisions >= RESPONSE_REVISIONS_MAX;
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
            if watchers.add_change(&key, changes.len()) {
                revisions += usize::from(revision != last_found);
                last_found = revision;
                changes.push_record(key, record);
            }
            ControlFlow::Continue(())
        };
        view.scan(Revision { main: self.position, sub: 0 }, &mut visit)?;
        fault.map_or(Ok(()), Err)?;
        if self.needs_previous {
            let lacking = changes.lacking_previous().take(previous::CHANGES_MAX).collect();
            previous::read(lacking, view, options.previous_bytes_max())?;
        }
        Ok(Some(Step { changes, end, cursor: Cursor::default(), memory: None }))
    }
}
