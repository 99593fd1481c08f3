//! Responses whose events are read only when the client takes them. Until then, only their positions need memory.
//!
//! A response is postponed if the budget has no memory for its events, or if its client accepts fragments and it may be large.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::BytesMut;
use state::{Fault, KeyRange, Revision};

use super::revision_count::RevisionCount;
use crate::changes::encoding::key_of;
use crate::changes::matcher::{Form, WatcherKey};
use crate::changes::store::{Record, Store, View};
use crate::changes::{Changes, uncompacted};

/// The usual size of the events of one read, in bytes.
const READ_BYTES: usize = if cfg!(test) { 300 } else { 256 << 10 };
/// A scan steps over the records between two spans, if they are at most this many revisions apart. A new scan costs more …
const GAP_REVISIONS_MAX: i64 = 16;
/// … unless those records have this many bytes.
const GAP_BYTES_MAX: usize = 8 << 10;

/// How the events of a postponed response are divided into messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Division {
    /// The client joins the messages again.
    Fragments,
    /// Each revision is a response of its own.
    EachRevision,
    /// A live watcher gets small responses.
    Small,
    /// A response ends only before it would exceed the size that clients accept.
    Long,
}

/// A response whose events are read when the client takes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Postponed {
    watcher: WatcherKey,
    range: KeyRange,
    form: Form,
    division: Division,
    /// The records that still have to be read.
    spans: VecDeque<Span>,
    /// The revision of the last record that was read.
    last_read: i64,
    revisions: usize,
    events: u32,
    event_bytes: usize,
}

/// Records that follow each other in the store. The watcher wants the first and the last one. It also wants all between
/// them, unless [`Positions::join`] has made the span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Span {
    first: Revision,
    last: Revision,
}

impl Span {
    fn contains(self, record: Revision) -> bool {
        (self.first..=self.last).contains(&record)
    }

    fn begins_soon_after(self, record: Revision) -> bool {
        record < self.first && self.first.main - record.main < GAP_REVISIONS_MAX
    }
}

impl Postponed {
    pub(crate) fn new(
        watcher: WatcherKey,
        range: KeyRange,
        form: Form,
        division: Division,
        positions: Positions,
    ) -> Self {
        let Positions { spans, events, event_bytes, revisions } = positions;
        let revisions = revisions.counted();
        Self { watcher, range, form, division, spans, last_read: 0, revisions, events, event_bytes }
    }

    pub(crate) fn watcher(&self) -> WatcherKey {
        self.watcher
    }

    /// The number of events when the sweep read the history.
    pub fn events(&self) -> u32 {
        self.events
    }

    /// The memory of the positions, in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.spans.capacity() * size_of::<Span>()
    }

    pub(super) fn usual_read_bytes(&self) -> usize {
        self.event_bytes.min(READ_BYTES)
    }

    /// How the events are divided into messages.
    pub fn division(&self) -> Division {
        self.division
    }

    /// The revision of the first event that is not read yet.
    pub fn unread(&self) -> Option<i64> {
        self.spans.front().map(|span| span.first.main)
    }

    /// True if the events have previous records, whose size is unknown until they are read.
    pub fn has_previous(&self) -> bool {
        self.form.prev_kv
    }

    /// An estimate of the memory for one [`Postponed::read`] with this limit, in bytes.
    pub fn read_bytes(&self, limit: usize) -> usize {
        let bytes = self.event_bytes.min(limit).max(self.event_bytes / self.revisions.max(1));
        if self.form.prev_kv { limit.max(2 * bytes) } else { bytes }
    }

    /// True if all events have been read.
    pub fn is_read(&self) -> bool {
        self.spans.is_empty()
    }

    /// Appends events until `events` has this many bytes or all are read. Without fragments, it also completes the
    /// last revision. Returns the compact revision if some of the events may be compacted.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn read(
        &mut self,
        store: &dyn Store,
        events: &mut BytesMut,
        bytes: usize,
    ) -> Result<Option<i64>, Fault> {
        let Some(first) = self.unread() else { return Ok(None) };
        let view = uncompacted::view(store);
        while self.spans.front().is_some_and(|span| self.goes_on(events, bytes, span.first)) {
            self.scan(&*view, events, bytes)?;
        }
        // Checked after the read, because a compaction also deletes records that older views show.
        let newest = uncompacted::view(store);
        Ok((newest.readable_from() > first).then(|| newest.compacted()))
    }

    /// True if a read that has these events must also take the record at `next`.
    fn goes_on(&self, events: &[u8], bytes: usize, next: Revision) -> bool {
        events.len() < bytes || self.division != Division::Fragments && next.main == self.last_read
    }

    /// Appends the events of the next span, and of further spans that follow it closely in the store. Stops when
    /// `events` has this many bytes.
    fn scan(&mut self, view: &dyn View, events: &mut BytesMut, bytes: usize) -> Result<(), Fault> {
        let Some(mut span) = self.spans.pop_front() else { return Ok(()) };
        let from = span.first;
        let mut changes = Changes::default();
        let mut result = Ok(());
        let mut gap_bytes = 0;
        let mut visit = |record: Record| {
            if !span.contains(record.revision) {
                let Some(&next) = self.spans.front() else { return ControlFlow::Break(()) };
                if !next.contains(record.revision) {
                    gap_bytes += record.kv.len();
                    let is_near = gap_bytes < GAP_BYTES_MAX && next.begins_soon_after(record.revision);
                    return if is_near { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
                }
                span = next;
                gap_bytes = 0;
                self.spans.pop_front();
            }
            let key = match key_of(&record.kv) {
                Ok(key) => key,
                Err(corrupt) => {
                    result = Err(corrupt);
                    return ControlFlow::Break(());
                }
            };
            if !self.range.contains(&key) || !self.form.wants(record.tombstone) {
                return ControlFlow::Continue(());
            }
            if !self.goes_on(events, bytes, record.revision) {
                self.spans.push_front(Span { first: record.revision, ..span });
                return ControlFlow::Break(());
            }
            self.last_read = record.revision.main;
            changes.clear();
            changes.push_record(key, record);
            result = changes.encoded(0, self.form.prev_kv, view).map(|event| events.extend_from_slice(event));
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        view.scan(from, &mut visit)?;
        result
    }
}

/// The records that were found for a response so far.
#[derive(Default)]
pub struct Positions {
    revisions: RevisionCount,
    /// The changes that the watcher wants.
    spans: VecDeque<Span>,
    events: u32,
    event_bytes: usize,
}

impl Positions {
    /// The first revision with changes that the watcher wants.
    pub fn first(&self) -> Option<i64> {
        self.spans.front().map(|span| span.first.main)
    }

    /// The last revision with changes in the watcher's range.
    pub fn last(&self) -> i64 {
        self.revisions.last()
    }

    /// The memory of the positions, in bytes.
    pub fn bytes(&self) -> usize {
        self.spans.len() * size_of::<Span>()
    }

    /// Adds changes: the position of each one, and its bytes if the watcher wants it. When the response has all its
    /// revisions, returns the first revision of the next one.
    pub fn add(&mut self, changes: impl Iterator<Item = (Revision, Option<usize>)>) -> Option<i64> {
        for (revision, wanted) in changes {
            if !self.revisions.admits(revision.main, wanted.is_some()) {
                return Some(revision.main);
            }
            let Some(bytes) = wanted else { continue };
            self.events += 1;
            self.event_bytes += bytes;
            let before = Revision { sub: revision.sub - 1, ..revision };
            match self.spans.back_mut() {
                Some(span) if span.last == before => span.last = revision,
                _ => self.spans.push_back(Span { first: revision, last: revision }),
            }
        }
        None
    }

    /// Replaces all spans by one, to save memory. The response then also reads the other records between them, and skips them.
    pub fn join(&mut self) {
        if let (Some(front), Some(back)) = (self.spans.front(), self.spans.back()) {
            self.spans = VecDeque::from([Span { first: front.first, last: back.last }]);
        }
    }

    /// The number of changes that the watcher wants.
    pub fn events(&self) -> u32 {
        self.events
    }
}
