//! Simulated watchers. Each must receive every change of its keys once, in
//! order and in whole revisions.
//!
//! A watcher uses one stream of one member. When the stream ends, the watcher
//! continues at another member, after the last revision that it received.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::WatchResponse;
use server::node::Node;
use server::watch::{Create, Item, Postponed, Stream};
use state::KeyRange;

use crate::net::Id;
use crate::oracle::Oracle;

/// The received items, with the number of their stream; `None` at the end of a stream.
type Arrived = Arc<Mutex<Vec<(u64, Option<Item>)>>>;

/// Reads a postponed response revision by revision, as the gRPC stream does for a slow client. `None` if the store cannot
/// be read: the member then ends.
async fn read(
    stream: &Stream,
    id: i64,
    revision: i64,
    mut response: Postponed,
    pause: Duration,
) -> Option<Item> {
    let first = response.unread().unwrap_or(revision);
    let mut events = BytesMut::new();
    while !response.is_read() {
        let enough = events.len() + 1;
        if let Some(compact_revision) = response.read(&*stream.store(), &mut events, enough).ok()? {
            stream.compacted(&response);
            return Some(Item::Compacted { id, compact_revision });
        }
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    stream.sent(&response);
    let count = response.events();
    let events = events.freeze();
    Some(Item::Events { id, revision, first, separate: false, fragment: true, count, events })
}

/// One watcher.
pub struct Watcher {
    name: usize,
    range: KeyRange,
    prev_kv: bool,
    /// The time its client needs for each response.
    pause: Duration,
    /// The next revision to receive; 0 until the first watch is created.
    next: i64,
    stream: u64,
    /// The member that serves its stream.
    pub host: Option<Id>,
    arrived: Arrived,
    /// The number of received events.
    pub events: u64,
}

impl Watcher {
    /// A watcher without a stream.
    pub fn new(name: usize, range: KeyRange, prev_kv: bool, pause: Duration) -> Self {
        let arrived = Arrived::default();
        Self { name, range, prev_kv, pause, next: 0, stream: 0, host: None, arrived, events: 0 }
    }

    /// Whether it has received all changes so far.
    pub fn has(&self, oracle: &Oracle) -> bool {
        self.host.is_some() && self.next > 0 && oracle.model.changes(&self.range, self.next).next().is_none()
    }

    /// Opens a new stream at this member.
    pub fn attach(&mut self, host: Id, node: Node) -> impl Future<Output = ()> + Send + 'static {
        self.stream += 1;
        self.host = Some(host);
        let create = Create {
            range: self.range.clone(),
            start_revision: self.next,
            watch_id: 0,
            progress_notify: false,
            no_put: false,
            no_delete: false,
            prev_kv: self.prev_kv,
            // Half of the watchers get long histories in postponed responses.
            fragment: self.name % 2 == 1,
            small_responses: false,
        };
        let number = self.stream;
        let pause = self.pause;
        let arrived = self.arrived.clone();
        async move {
            let mut stream = node.hub().open();
            stream.create(&create);
            loop {
                let item = match std::future::poll_fn(|context| stream.poll_next(context)).await {
                    Some(Item::Postponed { id, revision, response }) => {
                        read(&stream, id, revision, *response, pause).await
                    }
                    item => item,
                };
                let over = item.is_none();
                arrived.lock().push((number, item));
                if over {
                    return;
                }
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }

    /// Leaves its stream. Items that still arrive from it are ignored.
    pub fn detach(&mut self) {
        self.host = None;
        self.stream += 1;
    }

    /// Checks the received items against the changes in the model.
    pub fn check(&mut self, oracle: &mut Oracle) {
        let arrived = std::mem::take(&mut *self.arrived.lock());
        for (stream, item) in arrived {
            if stream != self.stream {
                continue;
            }
            match item {
                None | Some(Item::Unreadable) => self.detach(),
                Some(Item::Created { revision, .. }) if self.next == 0 => self.next = revision + 1,
                Some(Item::Created { .. } | Item::Canceled { .. }) => {}
                Some(Item::Refused { reason, .. }) => {
                    oracle.violated(format!("watcher {} is refused: {reason}", self.name));
                }
                Some(Item::Compacted { compact_revision, .. }) => {
                    if self.next >= compact_revision || compact_revision > oracle.model.compacted() {
                        oracle.violated(format!(
                            "watcher {} at revision {} is cancelled because of a compaction at {compact_revision}",
                            self.name, self.next
                        ));
                    }
                    self.next = compact_revision;
                    self.detach();
                }
                Some(Item::Postponed { .. }) => unreachable!("it was read when it came"),
                Some(Item::Events { events, revision, .. }) => self.take(oracle, &events, revision),
                Some(Item::History { parts, revision, .. }) => {
                    self.take(oracle, &parts.concat().into(), revision)
                }
                Some(Item::Progress { revision, .. }) => {
                    let missing = oracle.model.changes(&self.range, self.next).next();
                    if let Some(missing) = missing.filter(|change| change.revision <= revision) {
                        let missing = missing.revision;
                        oracle.violated(format!(
                            "watcher {} gets progress {revision}, but has not received revision {missing}",
                            self.name
                        ));
                    }
                }
            }
        }
    }

    fn take(&mut self, oracle: &mut Oracle, events: &Bytes, header: i64) {
        let Ok(response) = WatchResponse::decode(events.clone()) else {
            return oracle.violated(format!("watcher {} receives an invalid response", self.name));
        };
        let compacted = oracle.model.compacted();
        let mut wrong = None;
        let mut expected = oracle.model.changes(&self.range, self.next);
        let mut last = 0;
        for event in response.events {
            let Some(change) = expected.next() else {
                wrong = Some(format!("receives {event:?}, but there is no further change"));
                break;
            };
            last = change.revision;
            self.events += 1;
            let received = event.kv.as_ref();
            if received != Some(&change.kv) || (event.r#type != 0) != change.delete {
                wrong = Some(format!(
                    "receives revision {:?}, but {} is next",
                    received.map(|kv| kv.mod_revision),
                    change.revision
                ));
                break;
            }
            // The previous pair may be missing after a compaction.
            let before_wrong = match &event.prev_kv {
                None => self.prev_kv && change.before.is_some() && change.revision > compacted + 1,
                Some(before) => !self.prev_kv || change.before.as_ref() != Some(before),
            };
            if before_wrong {
                wrong = Some(format!(
                    "receives the wrong previous pair at revision {}: {:?}, not {:?}",
                    change.revision, event.prev_kv, change.before
                ));
                break;
            }
        }
        if wrong.is_none() && expected.next().is_some_and(|change| change.revision == last) {
            wrong = Some(format!("receives only a part of revision {last}"));
        }
        if wrong.is_none() && header < last {
            wrong = Some(format!("receives revision {last} with the header revision {header}"));
        }
        drop(expected);
        if let Some(wrong) = wrong {
            oracle.violated(format!("watcher {} {wrong}", self.name));
        }
        oracle.trace((self.name, "received", last));
        self.next = self.next.max(last + 1);
    }
}
