//! Watch streams of clients.
//!
//! ```text
//!   client ──► Session ──► one Watcher for each watch ──► a stream of its own to a member
//!                                                     └─► or a stream that equal watches share (`shared`)
//! ```
//!
//! A watcher begins on its own stream, and changes to a shared one when it is up to date. A watcher that is too slow
//! for the others returns to its own. When the connection to a member breaks, the watcher continues at another one.

mod member_watch;
mod shared;
mod watcher;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::api::body::{self, Body, Pieces};
use client::api::{Messages, framed};
use http::Response;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use self::member_watch::MemberWatch;
pub use self::shared::SharedWatches;
use self::shared::{Key, Source};
use self::watcher::Watcher;
use super::caller::Caller;
use super::namespace::{HasKeys, Namespace};
use super::upstream::Upstream;

/// How many responses may wait for a client. If there are more, its watchers wait.
const RESPONSES_MAX: usize = 16;
/// The time limit for the read before a client joins a shared watch.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The watch id of a response that belongs to no watch.
const NO_WATCH: i64 = -1;

/// Everything that watchers need to open a watch on a member.
#[derive(Clone)]
pub struct Context {
    /// The members.
    pub upstream: Upstream,
    /// The keys that the clients see.
    pub namespace: Arc<Namespace>,
    /// The watches that several clients share.
    pub shared: Arc<SharedWatches>,
}

/// Responses to a client, encoded. An error ends the stream.
type Responses = mpsc::Sender<Result<Bytes, Status>>;

/// Serves a watch stream.
pub fn serve(context: Context, caller: Caller, requests: Messages) -> Response<Body> {
    let (responses, sent) = mpsc::channel(RESPONSES_MAX);
    let watchers = HashMap::new();
    let session = Session { context, caller, responses: responses.clone(), watchers, next_id: 0 };
    tokio::spawn(async move {
        tokio::select! {
            () = session.run(requests) => {}
            () = responses.closed() => {}
        }
    });
    body::stream(Pieces::new(ReceiverStream::new(sent)))
}

/// One stream of a client.
struct Session {
    context: Context,
    caller: Caller,
    responses: Responses,
    watchers: HashMap<i64, Running>,
    /// The id of the next watch, unless the client has chosen it for another one.
    next_id: i64,
}

/// The task of a watcher. It ends when this is dropped.
struct Running {
    task: JoinHandle<()>,
    header: Option<pb::ResponseHeader>,
    progress: mpsc::Sender<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Session {
    async fn run(mut self, mut requests: Messages) {
        while let Some(message) = requests.next().await {
            let request = message.map_err(Status::from).and_then(|message| {
                pb::WatchRequest::decode(message).map_err(|error| Status::internal(error.to_string()))
            });
            let served = match request.map(|request| request.request_union) {
                Ok(Some(RequestUnion::CreateRequest(request))) => self.create(request).await,
                Ok(Some(RequestUnion::CancelRequest(request))) => self.cancel(request.watch_id).await,
                Ok(Some(RequestUnion::ProgressRequest(_))) => {
                    self.ask_progress();
                    Ok(())
                }
                // A newer client sent a request of an unknown type. etcd ignores it, too.
                Ok(None) => Ok(()),
                Err(status) => Err(status),
            };
            if let Err(status) = served {
                return self.respond(Err(status)).await;
            }
        }
        // The client has closed its side, but its watches continue.
        std::future::pending().await
    }

    /// Sends a response. If the client has disconnected, the session ends soon.
    async fn respond(&self, response: Result<pb::WatchResponse, Status>) {
        self.responses.send(response.map(|response| framed(&response))).await.ok();
    }

    async fn create(&mut self, mut request: pb::WatchCreateRequest) -> Result<(), Status> {
        let id = std::mem::take(&mut request.watch_id);
        if id != 0 && self.is_open(id) {
            self.respond(Ok(refusal("mvcc: duplicate watch ID provided on the WatchStream"))).await;
            return Ok(());
        }
        let wants_progress = std::mem::replace(&mut request.progress_notify, true);
        let key = Key::new(&request, &self.caller);
        let (mut created, source, shares_from) = match self.join(&key, &request).await {
            Some((created, source)) => (created, source, 0),
            None => {
                let (created, watch) =
                    MemberWatch::open(&self.context, &self.caller, request.clone()).await?;
                let current = created.header.map_or(0, |header| header.revision) + 1;
                // A watch of future revisions would delay the events of others.
                let shares_from = if request.start_revision > current { i64::MAX } else { current };
                (created, Source::Own(Box::new(watch)), shares_from)
            }
        };
        if created.canceled {
            self.respond(Ok(created)).await;
            return Ok(());
        }
        if request.start_revision == 0 {
            request.start_revision = created.header.map_or(0, |header| header.revision) + 1;
        }
        created.watch_id = if id == 0 { self.free_id() } else { id };
        let (progress, asked) = mpsc::channel(1);
        let watcher = Watcher {
            id: created.watch_id,
            request,
            wants_progress,
            shares_from,
            key,
            context: self.context.clone(),
            caller: self.caller.clone(),
            responses: self.responses.clone(),
            asked,
            is_asked: false,
        };
        let header = created.header;
        self.respond(Ok(created)).await;
        let id = watcher.id;
        let task = tokio::spawn(watcher.run(source));
        // A client need not cancel a watcher that has ended, for example at a compaction.
        if self.watchers.len() == self.watchers.capacity() {
            self.watchers.retain(|_, running| !running.task.is_finished());
        }
        self.watchers.insert(id, Running { task, header, progress });
        Ok(())
    }

    /// Joins an existing watch with the same settings, if it will get all events that this client needs.
    async fn join(&self, key: &Key, request: &pb::WatchCreateRequest) -> Option<(pb::WatchResponse, Source)> {
        if !self.context.shared.contains(key) || request.start_revision < 0 {
            return None;
        }
        // A read of the same keys needs the same permission. It also returns the revision after which a new watch
        // begins.
        let mut range = request.clone();
        range.convert(&self.context.namespace);
        let range = pb::RangeRequest {
            key: range.key,
            range_end: range.range_end,
            count_only: true,
            ..Default::default()
        };
        let mut client = KvClient::new(self.context.upstream.clone());
        // Without a leader, the client gets a watch of its own. Other requests on this stream wait meanwhile.
        let read = timeout(READ_TIMEOUT, client.range(self.caller.request(range))).await.ok()?.ok()?;
        let header = read.into_inner().header?;
        let current = header.revision + 1;
        let start = if request.start_revision == 0 { current } else { request.start_revision };
        let source = self.context.shared.join(key, start).filter(|_| start <= current)?;
        Some((pb::WatchResponse { header: Some(header), created: true, ..Default::default() }, source))
    }

    async fn cancel(&mut self, id: i64) -> Result<(), Status> {
        let Some(mut running) = self.watchers.remove(&id) else { return Ok(()) };
        if running.task.is_finished() {
            return Ok(());
        }
        running.task.abort();
        // No event may follow the response. The task returns an error because it was aborted.
        (&mut running.task).await.ok();
        let response =
            pb::WatchResponse { header: running.header, watch_id: id, canceled: true, ..Default::default() };
        self.respond(Ok(response)).await;
        Ok(())
    }

    /// Asks all watchers for their progress. Each one answers for itself.
    fn ask_progress(&mut self) {
        self.watchers.retain(|_, running| !running.task.is_finished());
        for running in self.watchers.values() {
            // If the channel is full, the watcher has not read the last request yet.
            running.progress.try_send(()).ok();
        }
    }

    fn is_open(&self, id: i64) -> bool {
        self.watchers.get(&id).is_some_and(|running| !running.task.is_finished())
    }

    fn free_id(&mut self) -> i64 {
        while self.is_open(self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }
}

/// The response to a request that creates no watch.
fn refusal(reason: &str) -> pb::WatchResponse {
    pb::WatchResponse {
        header: Some(pb::ResponseHeader::default()),
        watch_id: NO_WATCH,
        created: true,
        canceled: true,
        cancel_reason: reason.to_owned(),
        ..Default::default()
    }
}
