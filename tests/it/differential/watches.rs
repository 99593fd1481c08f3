//! A watch stream, and its history in a form that can be compared between
//! members.
//!
//! How many events a response has depends on timing. So histories are compared
//! event by event, for each watch. Rules that do not depend on timing are
//! checked when a response arrives: a revision is not split, revisions
//! increase, and no event comes after a progress notification that covers it.
//! `boundaries` compares whole responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;

use anyhow::Result;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::Event;
use tests::{Caller, Client};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;

/// An entry in the history of a watch.
#[derive(Debug, Clone, PartialEq)]
pub enum Entry {
    Created { revision: i64, ids: (u64, u64) },
    Event(Event),
    Canceled { created: bool, revision: i64, compacted: i64, reason: String },
    Progress { revision: i64 },
}

/// The history of each watch by its id; -1 is the stream itself.
pub type History = BTreeMap<i64, Vec<Entry>>;

/// An open stream.
pub struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    seen: Arc<Mutex<Seen>>,
    reader: JoinHandle<()>,
}

#[derive(Default)]
struct Seen {
    history: History,
    answers_to_create: usize,
    progresses: usize,
    /// For each watch: all events up to this revision were reported as sent.
    delivered: BTreeMap<i64, i64>,
    /// For each watch: the last revision of the last complete response.
    complete: BTreeMap<i64, i64>,
    ended: Option<String>,
    wrong: Vec<String>,
}

impl Stream {
    /// Opens a stream. Its watches have the rights of the caller.
    pub async fn open(client: &Client, caller: &Caller) -> Result<Stream> {
        // The test waits for each response, so a small queue is enough.
        let (requests, receiver) = mpsc::channel(16);
        let mut watch = client.watch.clone();
        let seen = Arc::new(Mutex::new(Seen::default()));
        let into = Arc::clone(&seen);
        let requests_of_caller = caller.request(ReceiverStream::new(receiver));
        let reader = tokio::spawn(async move {
            let end = match watch.watch(requests_of_caller).await {
                Err(status) => status.to_string(),
                Ok(answers) => {
                    let mut answers = answers.into_inner();
                    loop {
                        match answers.message().await {
                            Ok(Some(answer)) => into.lock().expect("the lock is not poisoned").take(answer),
                            Ok(None) => break "ended".to_owned(),
                            Err(status) => break status.to_string(),
                        }
                    }
                }
            };
            into.lock().expect("the lock is not poisoned").ended = Some(end);
        });
        Ok(Stream { requests, seen, reader })
    }

    pub async fn create(&self, create: WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(create)).await;
    }

    pub async fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })).await;
    }

    pub async fn progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    }

    async fn send(&self, request: RequestUnion) {
        // If the stream has ended, the comparison of the histories shows it.
        self.requests.send(WatchRequest { request_union: Some(request) }).await.ok();
    }

    /// The history since the last comparison, how the stream ended, and every rule that a response broke.
    pub fn history(&self) -> (History, Option<String>, Vec<String>) {
        let seen = self.seen.lock().expect("the lock is not poisoned");
        (seen.history.clone(), seen.ended.clone(), seen.wrong.clone())
    }

    /// Whether both streams have the same history. If so, both forget it: the next comparison begins after it.
    pub fn is_same_as(&self, other: &Stream) -> bool {
        let mut a = self.seen.lock().expect("the lock is not poisoned");
        let mut b = other.seen.lock().expect("the lock is not poisoned");
        let same = a.history == b.history;
        if same {
            a.history.values_mut().chain(b.history.values_mut()).for_each(Vec::clear);
        }
        same
    }

    /// How many requests to create a watch got a response.
    pub fn answers_to_create(&self) -> usize {
        self.seen.lock().expect("the lock is not poisoned").answers_to_create
    }

    /// How many progress notifications the stream got.
    pub fn progresses(&self) -> usize {
        self.seen.lock().expect("the lock is not poisoned").progresses
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Seen {
    fn take(&mut self, answer: WatchResponse) {
        let id = answer.watch_id;
        let header = answer.header.unwrap_or_default();
        let revision = header.revision;
        if answer.created {
            self.answers_to_create += 1;
        }
        let happened = if answer.canceled {
            let created = answer.created;
            let compacted = answer.compact_revision;
            Some(Entry::Canceled { created, revision, compacted, reason: answer.cancel_reason })
        } else if answer.created {
            self.delivered.remove(&id);
            self.complete.remove(&id);
            Some(Entry::Created { revision, ids: (header.cluster_id, header.member_id) })
        } else if answer.events.is_empty() {
            if id == -1 {
                self.progresses += 1;
                let delivered = self.history.keys().map(|&id| (id, revision)).collect();
                self.delivered = delivered;
            }
            Some(Entry::Progress { revision })
        } else {
            None
        };
        self.history.entry(id).or_default().extend(happened);
        let mut before = self.complete.get(&id).copied().unwrap_or(0);
        for (at, event) in answer.events.into_iter().enumerate() {
            let mod_revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let wrong = if mod_revision < before || (at == 0 && mod_revision == before) {
                Some(format!("came after {before}"))
            } else if mod_revision > revision {
                Some(format!("under a header of {revision}"))
            } else if self.delivered.get(&id).is_some_and(|&delivered| mod_revision <= delivered) {
                Some(format!("after the progress {:?}", self.delivered.get(&id)))
            } else {
                None
            };
            self.wrong.extend(wrong.map(|wrong| format!("watch {id}: an event of {mod_revision} {wrong}")));
            before = mod_revision;
            self.history.entry(id).or_default().push(Entry::Event(event));
        }
        if !answer.fragment {
            self.complete.insert(id, before);
        }
    }
}
