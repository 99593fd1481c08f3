//! The next response of a watcher that is not live, while a sweep collects it.

use bytes::Bytes;

use super::watcher::Watcher;
use crate::changes::budget::Reserved;
use crate::changes::encoding::{Prefix, first_revision, whole_revisions};
use crate::changes::matcher::Body;
use crate::queue::postponed::Positions;
use crate::settings::{RESPONSE_BYTES_MAX, RESPONSE_REVISIONS_MAX};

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
    revisions: usize,
    bytes: usize,
}

impl Draft {
    /// Drops the draft of a watcher, if it has one. The watcher continues at the draft's first event, or else at the `position`
    /// of its sweep.
    pub fn abandon(draft: Option<Self>, watcher: &mut Watcher, position: i64) {
        let drafted = draft.and_then(|draft| draft.first());
        watcher.next = drafted.unwrap_or(watcher.next.max(position));
    }

    /// The revision of the first event.
    fn first(&self) -> Option<i64> {
        match &self.content {
            Content::Events(events) => Some(events.first),
            Content::Positions(positions) => positions.first(),
        }
    }
}

impl Events {
    /// Moves as many revisions of the body into the response as fit, and at least one into an empty response.
    pub fn take_from(&mut self, body: &mut Body) {
        let revisions_max = RESPONSE_REVISIONS_MAX - self.revisions;
        let bytes_max = RESPONSE_BYTES_MAX.saturating_sub(self.bytes);
        let mut taken = if body.revisions <= revisions_max && body.events.len() <= bytes_max {
            Prefix { len: body.events.len(), count: body.count, revisions: body.revisions, last: body.last }
        } else {
            whole_revisions(&body.events, revisions_max, bytes_max)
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
        self.revisions += taken.revisions;
        self.bytes += taken.len;
        body.count -= taken.count;
        body.revisions -= taken.revisions;
        if !body.events.is_empty() {
            body.first = first_revision(&body.events).last;
        }
    }

    /// True if etcd would end the response here too.
    pub fn has_all_revisions(&self) -> bool {
        self.revisions == RESPONSE_REVISIONS_MAX
    }
}
