//! Watches that share one gRPC stream and continue after it breaks.
//!
//! If the stream breaks, the client opens a new one and continues each watch after its last event. So no event is lost
//! or delivered twice. The server confirms new watches in order but without a reference to the request. So the client
//! creates one watch at a time.

use std::future::{Future as _, poll_fn};
use std::task::Poll;
use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::{Client, describe, is_connection_error};
use crate::log;

/// The pause before a broken stream is opened again.
const PAUSE: Duration = Duration::from_millis(100);
/// The watch id in replies that are about all watches, or about none.
const ALL: i64 = -1;

/// Whether a watch needs a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leader {
    /// The server ends the stream if the member loses its leader.
    Required,
    /// The stream stays open, and the watch continues with the next leader.
    Optional,
}

/// A message about one watch.
#[derive(Debug)]
pub struct Notice {
    /// Events, a progress notification, or the end.
    pub reply: pb::WatchResponse,
    /// The reason for the end, if the reply does not contain it.
    pub error: Option<String>,
}

impl Notice {
    /// The reason if this message ends the watch, or else `None`.
    pub fn end(&self) -> Option<&str> {
        let compacted = proto::refusal::COMPACTED;
        self.reply.canceled.then(|| self.error.as_deref().unwrap_or(compacted))
    }
}

/// A handle to the watches on one stream. After it is dropped, the watches continue as long as their receivers exist.
#[derive(Debug)]
pub struct Stream {
    commands: mpsc::Sender<Command>,
}

#[derive(Debug)]
enum Command {
    Watch(pb::WatchCreateRequest, mpsc::Sender<Notice>),
    Progress,
}

impl Stream {
    /// Starts the background task. The stream opens with the first watch.
    pub fn start(client: Client, leader: Leader) -> Self {
        // Commands come from a keyboard or a pipe. If the channel is full, the sender waits.
        let (commands, receiver) = mpsc::channel(16);
        tokio::spawn(Watches { client, leader, watches: Vec::new(), stream: None }.run(receiver));
        Self { commands }
    }

    /// Adds a watch. The receiver closes when the watch ends. Dropping the receiver cancels the watch.
    pub async fn watch(&self, request: pb::WatchCreateRequest) -> mpsc::Receiver<Notice> {
        // If the receiver is slow, the stream waits, and then the server.
        let (notices, receiver) = mpsc::channel(128);
        // This cannot fail: the task receives commands as long as this handle exists.
        self.commands.send(Command::Watch(request, notices)).await.ok();
        receiver
    }

    /// Requests a progress notification for all watches.
    pub async fn request_progress(&self) {
        self.commands.send(Command::Progress).await.ok();
    }
}

/// One watch: the request for the next stream, the id on this stream, and the receiver of its messages.
struct Watch {
    request: pb::WatchCreateRequest,
    id: Option<i64>,
    notices: mpsc::Sender<Notice>,
}

/// The channels to and from an open gRPC stream.
struct OpenStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    replies: mpsc::Receiver<Result<pb::WatchResponse, Status>>,
}

struct Watches {
    client: Client,
    leader: Leader,
    watches: Vec<Watch>,
    stream: Option<OpenStream>,
}

impl Watches {
    async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let mut has_handle = true;
        while has_handle || !self.watches.is_empty() {
            let reply = async {
                match &mut self.stream {
                    Some(stream) => stream.replies.recv().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                command = commands.recv(), if has_handle => match command {
                    Some(command) => self.handle(command).await,
                    None => has_handle = false,
                },
                reply = reply => match reply {
                    Some(Ok(reply)) => self.dispatch(reply).await,
                    Some(Err(status)) => self.reconnect(&status).await,
                    None => self.reconnect(&Status::unavailable("the watch stream ended")).await,
                },
                index = first_abandoned(&self.watches) => self.cancel(index).await,
            }
        }
    }

    async fn handle(&mut self, command: Command) {
        match command {
            Command::Watch(request, notices) => {
                let idle = self.watches.iter().all(|watch| watch.id.is_some());
                self.watches.push(Watch { request, id: None, notices });
                if idle {
                    self.create_next().await;
                }
            }
            Command::Progress => {
                if self.stream.is_some() {
                    self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
                }
            }
        }
    }

    /// Cancels a watch without a receiver.
    async fn cancel(&mut self, index: usize) {
        let watch = self.watches.remove(index);
        match watch.id {
            Some(watch_id) => {
                self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })).await;
            }
            // The server may be creating this watch. Its confirmation would be mistaken for that of the next watch, so
            // the client opens a new stream.
            None => {
                self.stream = None;
                self.watches.iter_mut().for_each(|watch| watch.id = None);
                self.create_next().await;
            }
        }
        if self.watches.is_empty() {
            self.stream = None;
        }
    }

    /// Sends the create request of the first watch without an id.
    async fn create_next(&mut self) {
        let request = self.watches.iter().find(|watch| watch.id.is_none()).map(|watch| watch.request.clone());
        if let Some(request) = request {
            self.send(RequestUnion::CreateRequest(request)).await;
        }
    }

    async fn send(&mut self, request: RequestUnion) {
        let stream = self.stream.get_or_insert_with(|| open(self.client.clone(), self.leader));
        // Ignores errors: if the stream broke, the replies end too, and `reconnect` sends all requests again.
        stream.requests.send(pb::WatchRequest { request_union: Some(request) }).await.ok();
    }

    async fn dispatch(&mut self, reply: pb::WatchResponse) {
        if reply.created {
            self.created(reply).await;
        } else if reply.canceled && reply.compact_revision == 0 {
            self.watches.retain(|watch| watch.id != Some(reply.watch_id));
        } else {
            for watch in &mut self.watches {
                if watch.id.is_some() && (reply.watch_id == ALL || watch.id == Some(reply.watch_id)) {
                    watch.notify(reply.clone()).await;
                }
            }
            if reply.canceled {
                self.watches.retain(|watch| watch.id != Some(reply.watch_id));
                let cancel = pb::WatchCancelRequest { watch_id: reply.watch_id };
                self.send(RequestUnion::CancelRequest(cancel)).await;
            }
        }
        if self.watches.is_empty() {
            self.stream = None;
        }
    }

    async fn created(&mut self, reply: pb::WatchResponse) {
        let Some(index) = self.watches.iter().position(|watch| watch.id.is_none()) else { return };
        if reply.watch_id == ALL || (reply.canceled && !reply.cancel_reason.is_empty()) {
            self.watches.remove(index).end(reply.cancel_reason).await;
        } else {
            let watch = &mut self.watches[index];
            watch.id = Some(reply.watch_id);
            if watch.request.start_revision == 0 {
                watch.request.start_revision = reply.header.map_or(0, |header| header.revision) + 1;
            }
        }
        self.create_next().await;
    }

    /// Opens a new stream after the old one ended. If the server ended it on purpose, ends all watches instead.
    async fn reconnect(&mut self, status: &Status) {
        self.stream = None;
        let passing =
            is_connection_error(status) || matches!(status.code(), Code::Unavailable | Code::Internal);
        if !passing || status.message() == proto::refusal::NO_LEADER {
            for watch in self.watches.drain(..) {
                watch.end(describe(status)).await;
            }
            return;
        }
        log::warn("watch stream broke", &[("error", &describe(status))]);
        self.client.disconnect();
        tokio::time::sleep(PAUSE).await;
        for watch in &mut self.watches {
            watch.id = None;
        }
        self.create_next().await;
    }
}

impl Watch {
    async fn notify(&mut self, reply: pb::WatchResponse) {
        let last_revision = match reply.events.last().and_then(|event| event.kv.as_ref()) {
            Some(kv) => kv.mod_revision,
            None => reply.header.map_or(0, |header| header.revision),
        };
        self.request.start_revision = self.request.start_revision.max(last_revision + 1);
        // If the receiver is gone, the watch will be cancelled soon.
        self.notices.send(Notice { reply, error: None }).await.ok();
    }

    async fn end(self, reason: String) {
        let header = Some(pb::ResponseHeader::default());
        let reply = pb::WatchResponse { header, canceled: true, ..Default::default() };
        self.notices.send(Notice { reply, error: Some(reason) }).await.ok();
    }
}

/// Waits until a watch has no receiver, and returns its index.
async fn first_abandoned(watches: &[Watch]) -> usize {
    let mut ends: Vec<_> = watches.iter().map(|watch| Box::pin(watch.notices.closed())).collect();
    poll_fn(|context| {
        let ended = ends.iter_mut().position(|end| end.as_mut().poll(context).is_ready());
        ended.map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

/// Opens a gRPC stream in a background task. Does not wait, because a server may send nothing before the first request.
fn open(client: Client, leader: Leader) -> OpenStream {
    // Holds the requests until the stream is open. If it is full, the sender waits.
    let (requests, outgoing) = mpsc::channel(16);
    // If replies are not processed fast enough, the server has to wait.
    let (incoming, replies) = mpsc::channel(16);
    tokio::spawn(async move {
        let relay = async {
            let mut stream = match client.watch(ReceiverStream::new(outgoing), leader).await {
                Ok(stream) => stream,
                Err(status) => return incoming.send(Err(status)).await.ok(),
            };
            while let Some(reply) = stream.message().await.transpose() {
                if incoming.send(reply).await.is_err() {
                    break;
                }
            }
            None
        };
        // Without this, a stream without a reader would stay open until its next event.
        tokio::select! {
            _ = relay => {}
            () = incoming.closed() => {}
        }
    });
    OpenStream { requests, replies }
}
