//! The next response of a watcher that is not live, while a sweep collects it.

use bytes::Bytes;
use state::Revision;

use super::watcher::Watcher;
use crate::changes::budget::Reserved;
use crate::changes::encoding::{Prefix, first_revision, whole_revisions};
use crate::changes::matcher::Body;
use crate::queue::postponed::Positions;
use crate::queue::revision_count::RevisionCount;
use crate::settings::RESPONSE_BYTES_MAX;

/// An unfinished response.
pub struct Draft {
    pub content: Content,
    /// The memory of the draft itself. Its events count by themselves, because other watchers share them.
    pub memory: Reserved,
}

pub enum Content {
    Events(Events),
    Positions(Positions),
}

/// The encoded events of a draft.
#[derive(Default)]
pub struct Events {
    pub parts: Vec<Bytes>,
    pub first: i64,
    pub count: u32,
    revisions: RevisionCount,
    bytes: usize,
}

impl Draft {
    /// Drops the draft of a watcher, if it has one. The watcher continues at the draft's first event, or else at the `position`
    /// of its sweep.
    pub fn abandon(draft: Option<Self>, watcher: &mut Watcher, position: i64) {
        let drafted = draft.and_then(|draft| draft.first());
        watcher.next = drafted.unwrap_or(watcher.next.max(position));
    }

    /// The bytes of its encoded events.
    pub fn event_bytes(&self) -> usize {
        match &self.content {
            Content::Events(events) => events.bytes,
            Content::Positions(_) => 0,
        }
    }

    /// The revision of the first event.
    fn first(&self) -> Option<i64> {
        match &self.content {
            Content::Events(events) => (events.count > 0).then_some(events.first),
            Content::Positions(positions) => positions.first(),
        }
    }
}

/// The reason why a response is complete, with the first revision of the next one.
#[derive(Clone, Copy)]
pub enum Cut {
    /// etcd ends its response here too.
    Revisions(i64),
    /// A client would refuse a longer response.
    Bytes(i64),
}

impl Events {
    /// Moves as many revisions of the body into the response as fit. `changes` are the positions of all further changes in the
    /// step, and their bytes if the watcher wants them. Returns `None` if the response can take more events.
    pub fn take_from(
        &mut self,
        body: &mut Body,
        mut changes: impl Iterator<Item = (Revision, Option<usize>)>,
    ) -> Option<Cut> {
        let beyond = changes.find(|(revision, bytes)| !self.revisions.admits(revision.main, bytes.is_some()));
        let end = beyond.map_or(i64::MAX, |(revision, _)| revision.main);
        self.take_before(end, body);
        if body.events.is_empty() && (body.more || beyond.is_none()) {
            None
        } else if body.events.is_empty() || body.first >= end {
            Some(Cut::Revisions(end))
        } else {
            Some(Cut::Bytes(body.first))
        }
    }

    /// Moves revisions below `end` while their bytes fit. An empty response takes a revision of any size.
    fn take_before(&mut self, end: i64, body: &mut Body) {
        if body.events.is_empty() {
            return;
        }
        let bytes_max = RESPONSE_BYTES_MAX.saturating_sub(self.bytes);
        let mut taken = if body.last < end && body.events.len() <= bytes_max {
            Prefix { len: body.events.len(), count: body.count, last: body.last }
        } else {
            whole_revisions(&body.events, end, bytes_max)
        };
        if self.parts.is_empty() {
            self.first = body.first;
            if taken.len == 0 {
                taken = first_revision(&body.events);
            }
        }
        if taken.len == 0 {
            return;
        }
        self.parts.push(body.events.split_to(taken.len));
        self.count += taken.count;
        self.bytes += taken.len;
        body.count -= taken.count;
        if !body.events.is_empty() {
            body.first = first_revision(&body.events).last;
        }
    }
}
