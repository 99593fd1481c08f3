//! Watches on members that several clients share.
//!
//! Only clients with equal settings and equal credentials share a watch, so each one gets what a member would send it.
//! A client can join if it has seen, or does not need, all events before the position of the watch.

use std::collections::HashMap;
use std::sync::Arc;

use observe::metrics::METRICS;
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb as pb;
use tokio::sync::{Notify, broadcast};
use tonic::Status;

use super::member_watch::MemberWatch;
use crate::grpc::caller::Caller;

/// How many responses may wait for the slowest client. If there are more, it leaves the shared watch.
const RESPONSES_MAX: usize = 64;

/// A response, or the reason why the watch has ended.
type Update = Result<Arc<pb::WatchResponse>, Status>;

/// The settings of a watch without its position, and the identity of the caller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Key(Vec<u8>);

impl Key {
    /// The key of this request.
    pub fn new(request: &pb::WatchCreateRequest, caller: &Caller) -> Key {
        let mut key = caller.identity();
        key.extend(pb::WatchCreateRequest { start_revision: 0, ..request.clone() }.encode_to_vec());
        Key(key)
    }
}

/// The shared watches.
#[derive(Default)]
pub struct SharedWatches(Mutex<HashMap<Key, Shared>>);

struct Shared {
    /// All events before this revision have been sent to `updates`.
    position: i64,
    updates: broadcast::Sender<Update>,
    progress_asked: Arc<Notify>,
}

impl Shared {
    fn join(&self) -> Source {
        Source::Shared(self.updates.subscribe(), Arc::clone(&self.progress_asked))
    }
}

/// The source of a client's events.
pub enum Source {
    /// A watch for this client alone.
    Own(Box<MemberWatch>),
    /// A shared watch, and the way to ask for its progress.
    Shared(broadcast::Receiver<Update>, Arc<Notify>),
}

impl Source {
    /// Waits for the next response.
    ///
    /// # Errors
    /// When the watch has ended, or this client is too slow for the others.
    pub async fn next(&mut self) -> Update {
        match self {
            Source::Own(watch) => watch.next().await.map(Arc::new),
            Source::Shared(updates, _) => {
                updates.recv().await.unwrap_or_else(|error| Err(Status::unavailable(error.to_string())))
            }
        }
    }

    /// Asks for the progress.
    pub fn ask_progress(&self) {
        match self {
            Source::Own(watch) => watch.ask_progress(),
            Source::Shared(_, asked) => asked.notify_one(),
        }
    }
}

impl SharedWatches {
    /// Whether there is a shared watch with this key.
    pub fn contains(&self, key: &Key) -> bool {
        self.0.lock().contains_key(key)
    }

    /// Joins the shared watch if it will send all events from `start` on.
    pub fn join(&self, key: &Key, start: i64) -> Option<Source> {
        self.0.lock().get(key).filter(|shared| shared.position <= start).map(Shared::join)
    }

    /// Replaces a client's own watch by a shared one, if possible. The client needs all events from `position` on, and
    /// `watch` has returned all events before it.
    pub fn share(self: &Arc<Self>, key: &Key, position: i64, watch: Box<MemberWatch>) -> Source {
        let mut watches = self.0.lock();
        if let Some(shared) = watches.get(key) {
            return if shared.position <= position { shared.join() } else { Source::Own(watch) };
        }
        let updates = broadcast::Sender::new(RESPONSES_MAX);
        let shared = Shared { position, updates: updates.clone(), progress_asked: Arc::default() };
        let source = shared.join();
        tokio::spawn(Arc::clone(self).distribute(
            key.clone(),
            watch,
            updates,
            Arc::clone(&shared.progress_asked),
        ));
        watches.insert(key.clone(), shared);
        source
    }

    /// The number of clients that need no watch of their own on a member.
    pub fn saved(&self) -> usize {
        self.0.lock().values().map(|shared| shared.updates.receiver_count().saturating_sub(1)).sum()
    }

    /// Sends the responses of a watch to its clients, until it ends or has no client.
    async fn distribute(
        self: Arc<Self>,
        key: Key,
        mut watch: Box<MemberWatch>,
        updates: broadcast::Sender<Update>,
        progress_asked: Arc<Notify>,
    ) {
        loop {
            // A burst arrives at once. Without a turn, even clients that keep up would leave the shared watch.
            if updates.len() >= RESPONSES_MAX / 2 {
                tokio::task::yield_now().await;
            }
            let response = tokio::select! {
                response = watch.next() => response,
                () = progress_asked.notified() => {
                    watch.ask_progress();
                    continue;
                }
                () = updates.closed() => {
                    let mut watches = self.0.lock();
                    // A client may have joined in the meantime.
                    if updates.receiver_count() == 0 {
                        watches.remove(&key);
                        return;
                    }
                    continue;
                }
            };
            let mut watches = self.0.lock();
            let continues = response.as_ref().is_ok_and(|response| !response.canceled);
            if !continues {
                watches.remove(&key);
            } else if let (Some(shared), Ok(response)) = (watches.get_mut(&key), &response) {
                shared.position = shared.position.max(next_revision(response));
            }
            METRICS.network.proxy_events_coalescing.inc_by(updates.receiver_count().saturating_sub(1) as u64);
            // Nobody receives this if the last client has just left.
            updates.send(response.map(Arc::new)).ok();
            if !continues {
                return;
            }
        }
    }
}

/// The revision after a response. A response without events is a progress report: there are no more events up to the
/// revision in its header.
pub fn next_revision(response: &pb::WatchResponse) -> i64 {
    let last = response.events.last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
    last.or(response.header.map(|header| header.revision)).map_or(0, |revision| revision + 1)
}
