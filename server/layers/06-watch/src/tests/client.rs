//! A model of a client, which compares each response with the history.

use std::collections::{BTreeSet, HashMap, VecDeque};

use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use super::*;
use crate::test_store::{History, PastEvent};

/// The request for one watch, and all its responses.
pub struct Watched {
    pub create: Create,
    pub created_at: Option<i64>,
    pub got: Vec<Event>,
    pub progress_revision: i64,
    pub compacted: bool,
}

/// A client of one stream.
pub struct Client {
    pub stream: Stream,
    pub listeners: Arc<Listeners>,
    /// Create requests without a response.
    pub creates: VecDeque<Create>,
    pub watches: HashMap<i64, Watched>,
    /// Watches that the client has cancelled.
    pub ended: Vec<Watched>,
    pub progress: usize,
}

impl Client {
    pub fn new(hub: &Arc<Shared>) -> Self {
        hub.inbox.open();
        let listeners = Arc::<Listeners>::default();
        Self { listeners: listeners.clone(), ..Self::from_stream(Stream::new(hub.clone(), listeners)) }
    }

    pub fn from_stream(stream: Stream) -> Self {
        Self {
            stream,
            listeners: Arc::default(),
            creates: Default::default(),
            watches: HashMap::new(),
            ended: Vec::new(),
            progress: 0,
        }
    }

    pub fn create(&mut self, create: Create) {
        self.stream.create(&create);
        self.creates.push_back(create);
    }

    pub fn next(&mut self) -> Option<Item> {
        match self.stream.poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(item) => item,
            Poll::Pending => None,
        }
    }

    /// Reads a postponed response, as the API does when the client takes it. None if nothing is left of it after a compaction.
    pub fn read(&self, item: Item) -> Option<Item> {
        let (id, revision, mut postponed) = match item {
            Item::Postponed { id, revision, response } => (id, revision, response),
            Item::History { id, revision, first, fragment, count, parts } => {
                let events = parts.concat().into();
                return Some(Item::Events { id, revision, first, separate: false, fragment, count, events });
            }
            item => return Some(item),
        };
        let first = postponed.unread().unwrap();
        let mut events = BytesMut::new();
        while !postponed.is_read() {
            let enough = events.len() + 500;
            let compacted = postponed.read(&*self.stream.store(), &mut events, enough).unwrap();
            if let Some(compact_revision) = compacted {
                self.stream.compacted(&postponed);
                return Some(Item::Compacted { id, compact_revision });
            }
        }
        self.stream.sent(&postponed);
        let count = WatchResponse::decode(&events[..]).unwrap().events.len() as u32;
        let events = events.freeze();
        (count > 0).then_some(Item::Events {
            id,
            revision,
            first,
            separate: false,
            fragment: true,
            count,
            events,
        })
    }

    pub fn check(&mut self, store: &TestStore, item: Item) {
        let Some(item) = self.read(item) else { return };
        let history = store.0.lock();
        match item {
            Item::Postponed { .. } | Item::History { .. } => unreachable!("it was read"),
            Item::Unreadable => unreachable!("this store has no damage"),
            Item::Created { id, revision } => {
                let create = self.creates.pop_front().expect("the client sent a create request");
                assert!(create.watch_id == 0 || create.watch_id == id);
                let watched = Watched {
                    create,
                    created_at: Some(revision),
                    got: vec![],
                    progress_revision: 0,
                    compacted: false,
                };
                assert!(self.watches.insert(id, watched).is_none(), "an id was used twice");
            }
            Item::Refused { reason, .. } => {
                let create = self.creates.pop_front().expect("the client sent a create request");
                if reason.contains("duplicate") {
                    assert!(self.watches.contains_key(&create.watch_id));
                } else {
                    assert!(reason.contains("range is empty"));
                }
            }
            Item::Canceled { id, .. } => {
                self.ended.push(self.watches.remove(&id).expect("the watch exists"));
            }
            Item::Compacted { id, compact_revision } => {
                let watched = self.watches.get_mut(&id).expect("the watch exists");
                assert!(compact_revision <= history.compacted);
                assert!(compact_revision > watched.create.start_revision.max(watched.last()));
                watched.compacted = true;
            }
            Item::Events { id, revision, count, events, .. } => {
                let watched = self.watches.get_mut(&id).expect("the watch exists");
                assert!(!watched.compacted);
                let events = WatchResponse::decode(events).unwrap().events;
                assert_eq!(events.len(), count as usize);
                assert!(count > 0, "a response must have events");
                let first = events[0].kv.as_ref().unwrap().mod_revision;
                assert!(first > watched.last(), "a revision was split or sent twice");
                assert!(first > watched.progress_revision, "an event was sent after its progress");
                let start = match watched.create.start_revision {
                    0 => watched.created_at.unwrap() + 1,
                    start => start,
                };
                let from = watched.last().max(start - 1).max(watched.progress_revision) + 1;
                watched.got.extend(events);
                assert!(revision >= watched.last() && revision <= history.revision);
                // Clients continue after the header's revision. Only where etcd's response ends, it may be too early for that.
                let is_like_etcd = watched.revisions(&history, from, revision) > RESPONSE_REVISIONS_MAX;
                watched.check(&history, if is_like_etcd { watched.last() } else { revision });
            }
            Item::Progress { id: -1, revision } => {
                self.progress += 1;
                assert!(!self.watches.is_empty());
                for watched in self.watches.values_mut() {
                    watched.progress(&history, revision);
                }
            }
            Item::Progress { id, revision } => {
                self.watches.get_mut(&id).expect("the watch exists").progress(&history, revision);
            }
        }
    }
}

impl Watched {
    pub fn last(&self) -> i64 {
        self.got.last().map_or(0, |event| event.kv.as_ref().unwrap().mod_revision)
    }

    /// The number of revisions from `from` to `to` with a change in the range, whatever the filters say.
    fn revisions(&self, history: &History, from: i64, to: i64) -> usize {
        let changes = history.changes.iter().filter(|past| self.create.range.contains(&past.key));
        let revisions = changes.map(|past| past.revision).filter(|revision| (from..=to).contains(revision));
        BTreeSet::from_iter(revisions).len()
    }

    pub fn progress(&mut self, history: &History, revision: i64) {
        assert!(!self.compacted, "a compacted watch made progress");
        assert!(revision >= self.create.start_revision && revision >= self.created_at.unwrap());
        assert!(revision >= self.progress_revision && revision <= history.revision);
        self.progress_revision = revision;
        self.check(history, revision);
    }

    /// Checks that the client received exactly the events up to a revision.
    pub fn check(&self, history: &History, to: i64) {
        let from = match self.create.start_revision {
            0 => self.created_at.unwrap() + 1,
            start => start,
        };
        let wanted = |past: &&PastEvent| {
            let delete = past.event.r#type() == EventType::Delete;
            past.revision >= from
                && past.revision <= to
                && self.create.range.contains(&past.key)
                && !(if delete { self.create.no_delete } else { self.create.no_put })
        };
        // If one revision wrote a key twice, a compaction at this revision removes only the earlier record.
        let gone = |past: &PastEvent| {
            let again = |other: &&PastEvent| other.revision == past.revision && other.key == past.key;
            past.revision <= history.compacted
                && !std::ptr::eq(history.changes.iter().rfind(again).expect("the event"), past)
        };
        let mut got = self.got.iter().peekable();
        for past in history.changes.iter().filter(wanted) {
            if gone(past) && got.peek().is_none_or(|event| event.kv != past.event.kv) {
                continue;
            }
            let event = got.next().unwrap_or_else(|| panic!("missing {} of {to}", past.revision));
            assert_eq!(event.kv, past.event.kv);
            assert_eq!(event.r#type, past.event.r#type);
            match &event.prev_kv {
                Some(previous) => {
                    assert!(self.create.prev_kv);
                    assert_eq!(Some(previous), past.event.prev_kv.as_ref());
                }
                None if self.create.prev_kv => {
                    let gone = |kv: &KeyValue| kv.mod_revision < history.compacted;
                    assert!(past.event.prev_kv.as_ref().is_none_or(gone), "prev_kv is missing");
                }
                None => {}
            }
        }
        assert!(got.next().is_none(), "an event is not in the history");
    }
}
