//! The responses in the queue of a stream.

use std::collections::VecDeque;

use bytes::Bytes;
use mutants::Mutant;

use super::postponed::Postponed;
use crate::changes::encoding::first_event;

/// An entry of a queue. The sender adds the header, and may divide the entry into a response for each revision, or into fragments.
///
/// Some clients resume after the revision in a header, and others read until an event has that revision. No header serves
/// both. So a response that ends where etcd's would end has etcd's header, the store's revision. Any other response has a
/// revision before the watch's next event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// The watch was created.
    Created {
        /// The id of the watch.
        id: i64,
        /// The store's revision, for the header.
        revision: i64,
    },
    /// The watch was not created.
    Refused {
        /// The store's revision, for the header.
        revision: i64,
        /// The error message for the client.
        reason: String,
    },
    /// The client cancelled the watch.
    Canceled {
        /// The id of the watch.
        id: i64,
        /// The store's revision, for the header.
        revision: i64,
    },
    /// The watch ended because it needs compacted revisions.
    Compacted {
        /// The id of the watch.
        id: i64,
        /// The compact revision.
        compact_revision: i64,
    },
    /// A watch needs a damaged block. The stream must end here, because that watch now lacks events.
    Unreadable,
    /// Changes in order. A revision is never split.
    Events {
        /// The id of the watch.
        id: i64,
        /// The revision for the header.
        revision: i64,
        /// The revision of the first event.
        first: i64,
        /// If true, the stream sends one response for each revision.
        separate: bool,
        /// True if the client accepts a large response in fragments.
        fragment: bool,
        /// The number of events.
        count: u32,
        /// Encoded elements of `WatchResponse.events`.
        events: Bytes,
    },
    /// A long response of a watch that catches up.
    History {
        /// The id of the watch.
        id: i64,
        /// The revision for the header.
        revision: i64,
        /// The revision of the first event.
        first: i64,
        /// True if the client accepts it in fragments. Otherwise it is sent in one message.
        fragment: bool,
        /// The number of events.
        count: u32,
        /// Encoded elements of `WatchResponse.events`. Other watchers may share them.
        parts: Vec<Bytes>,
    },
    /// Changes that are read when the client takes the response. The watch continues after
    /// [`Stream::sent`](crate::Stream::sent).
    Postponed {
        /// The id of the watch.
        id: i64,
        /// The revision for the header.
        revision: i64,
        /// Reads the events.
        response: Box<Postponed>,
    },
    /// All changes up to `revision` were sent.
    Progress {
        /// The id of the watch. -1 for all watches of the stream.
        id: i64,
        /// The last revision whose changes were sent.
        revision: i64,
    },
}

impl Item {
    pub(super) fn events(&self) -> i64 {
        match self {
            Self::Events { count, .. } | Self::History { count, .. } => i64::from(*count),
            Self::Postponed { response, .. } => i64::from(response.events()),
            _ => 0,
        }
    }

    /// The id of the watch, and the revision of the item's first event. `None`: it has no events.
    pub(super) fn first_event(&self) -> Option<(i64, i64)> {
        match self {
            Self::Events { id, first, .. } | Self::History { id, first, .. } => Some((*id, *first)),
            Self::Postponed { id, response, .. } => Some((*id, response.unread()?)),
            _ => None,
        }
    }

    /// The bytes that count for the limit of the item's queue.
    pub(super) fn bytes(&self) -> usize {
        self.own_bytes()
            + match self {
                Self::History { parts, .. } => parts.iter().map(Bytes::len).sum(),
                Self::Postponed { response, .. } => response.usual_read_bytes(),
                _ => 0,
            }
    }

    /// The bytes that the item adds to the budget. The parts of a history count by themselves.
    pub(super) fn own_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Events { events, .. } => events.len(),
                Self::History { parts, .. } => size_of_val(&parts[..]),
                Self::Postponed { response, .. } => response.bytes(),
                Self::Refused { reason, .. } => reason.len(),
                _ => 0,
            }
    }
}

/// Applies the enabled mutants to the last item. Returns the number of added bytes.
pub(super) fn mutate(items: &mut VecDeque<Item>) -> usize {
    let last = items.len() - 1;
    if mutants::on(Mutant::EventOrder)
        && let [.., Item::Events { id: a, .. }, Item::Events { id: b, .. }] = items.make_contiguous()
        && a == b
    {
        items.swap(last - 1, last);
    }
    match &mut items[last] {
        Item::Progress { revision, .. } if mutants::on(Mutant::EarlyProgress) => {
            *revision += 3;
            0
        }
        Item::Events { count: 2.., .. } if mutants::on(Mutant::TornRevision) => {
            let mut torn = items[last].clone();
            if let (Item::Events { count, events, .. }, Item::Events { count: left, events: rest, .. }) =
                (&mut items[last], &mut torn)
            {
                (*events, *rest) = first_event(events);
                *count = 1;
                *left -= 1;
            }
            items.push_back(torn);
            size_of::<Item>()
        }
        Item::Events { .. } if mutants::sometimes(Mutant::RepeatEvent, 50) => {
            let again = items[last].clone();
            let more = again.bytes();
            items.push_back(again);
            more
        }
        _ => 0,
    }
}
