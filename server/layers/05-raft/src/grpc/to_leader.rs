//! Sends proposals or requests for read indexes to the leader, over a stream.
//!
//! A message on a stream costs one frame, a separate call costs three. Proposals
//! can be long, so they do not share a connection with reads and votes. The
//! stream is opened when there is something to send. It is replaced when
//! another member leads, when another connection takes the place of its own, or when it breaks. After a break, the leader's log may
//! contain the last proposals or not. So their clients continue to wait, as
//! [`crate::status::forwarded`] describes. Proposals that have not left the queue are proposed again.
//! So are those that have reached another member than the leader.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use futures::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use proto::peer as pb;
use proto::peer::lead_request::Request;
use proto::peer::lead_response::Response;
use proto::peer::peer_client::PeerClient;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tonic::Status;
use tonic::transport::Channel;

use crate::grpc::keepalive::with_pulses;
use crate::status::Shared;
use crate::transport::connections::{Connection, ConnectionKind};
use crate::transport::link::Link;
use crate::transport::peers::{Peers, is_of_other_member};

/// Messages that may wait for the connection. When the queue is full, further messages are refused.
const REQUESTS_MAX: usize = 16_384;

/// Sends requests to the current leader.
pub(crate) struct ToLeader {
    peers: Peers,
    status: Arc<Shared>,
    kind: ConnectionKind,
    stream: Mutex<Option<Arc<LeaderStream>>>,
    /// The number of the next request for a read index.
    number: AtomicU64,
}

/// A message in the queue, and the memory permits of its commands. They are released when the message is sent.
type QueuedMessage = (pb::LeadRequest, Vec<OwnedSemaphorePermit>);

struct LeaderStream {
    link: Arc<Link>,
    connection: Arc<Connection>,
    requests: mpsc::Sender<QueuedMessage>,
    /// The requests for a read index that have no answer yet, by number.
    reads: Mutex<BTreeMap<u64, oneshot::Sender<pb::ReadIndexResponse>>>,
}

impl ToLeader {
    pub fn new(peers: Peers, status: Arc<Shared>, kind: ConnectionKind) -> Self {
        Self { peers, status, kind, stream: Mutex::default(), number: AtomicU64::new(0) }
    }

    /// Sends proposals, which must already be registered in `Forwarded`. `permits` are released when
    /// the message is sent.
    ///
    /// # Errors
    /// When the proposals were not sent. Then no log contains them.
    pub fn propose(
        self: &Arc<Self>,
        leader: u64,
        message: pb::ProposeRequest,
        permits: Vec<OwnedSemaphorePermit>,
    ) -> Result<(), Status> {
        send(&*self.stream(leader)?, Request::Propose(message), permits)
    }

    /// Asks the leader for a read index. The caller limits the time.
    ///
    /// # Errors
    /// When the leader cannot be asked.
    pub async fn read_index(self: &Arc<Self>, leader: u64) -> Result<pb::ReadIndexResponse, Status> {
        let (answer, receiver) = oneshot::channel();
        {
            let stream = self.stream(leader)?;
            let number = self.number.fetch_add(1, Ordering::Relaxed);
            send(&stream, Request::ReadIndex(pb::ReadIndexRequest { number }), Vec::new())?;
            let mut reads = stream.reads.lock();
            reads.retain(|_, waiter| !waiter.is_closed());
            reads.insert(number, answer);
        }
        receiver.await.map_err(|_| Status::unavailable("the stream to the leader has ended"))
    }

    /// The stream to this leader. Opens a new one if necessary.
    fn stream(self: &Arc<Self>, leader: u64) -> Result<Arc<LeaderStream>, Status> {
        let link = self.peers.link(leader)?;
        let connection = self.peers.connection(&link, self.kind)?;
        let mut current = self.stream.lock();
        if let Some(stream) = current.as_ref().filter(|stream| Arc::ptr_eq(&stream.connection, &connection)) {
            return Ok(Arc::clone(stream));
        }
        let client = connection.client();
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let stream = Arc::new(LeaderStream { link, connection, requests, reads: Mutex::default() });
        self.peers.runtime().spawn(Arc::clone(self).run_stream(Arc::downgrade(&stream), client, receiver));
        *current = Some(Arc::clone(&stream));
        Ok(stream)
    }

    /// Handles the leader's responses until the stream ends. Then removes the stream.
    async fn run_stream(
        self: Arc<Self>,
        stream: Weak<LeaderStream>,
        client: PeerClient<Channel>,
        requests: mpsc::Receiver<QueuedMessage>,
    ) {
        let Some(link) = stream.upgrade().map(|stream| Arc::clone(&stream.link)) else { return };
        let queue = Arc::new(Mutex::new(requests));
        let sending = Arc::clone(&queue);
        let requests = stream::poll_fn(move |context| sending.lock().poll_recv(context));
        let ended = tokio::select! {
            ended = self.handle_responses(&stream, &link, client, requests) => ended,
            never = self.forget_when_replaced(&stream, &link) => match never {},
        };
        self.forget(&stream);
        self.refuse_unsent(&mut queue.lock());
        if let Err(status) = ended {
            tracing::debug!(peer = link.name(), %status, "the stream to the leader has ended");
            self.peers.failed(&link, self.kind, &status);
        }
    }

    /// An idle stream would keep a former connection open.
    async fn forget_when_replaced(&self, stream: &Weak<LeaderStream>, link: &Link) -> Infallible {
        if let Some(connection) = stream.upgrade().map(|stream| Arc::clone(&stream.connection)) {
            link.connections.replaced(self.kind, &connection).await;
            self.forget(stream);
        }
        std::future::pending().await
    }

    /// The stream sends its queue, and ends. Its requests for a read index fail, and the callers repeat them.
    fn forget(&self, stream: &Weak<LeaderStream>) {
        self.stream.lock().take_if(|current| Arc::as_ptr(current) == stream.as_ptr());
    }

    fn refuse_unsent(&self, queue: &mut mpsc::Receiver<QueuedMessage>) {
        queue.close();
        while let Ok((unsent, _permits)) = queue.try_recv() {
            self.refuse(numbers(&unsent));
        }
    }

    /// No log contains these proposals.
    fn refuse(&self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.status.forwarded.refused(pb::Refusal { number, refused: pb::Refused::NoLeader.into() });
        }
    }

    async fn handle_responses(
        &self,
        stream: &Weak<LeaderStream>,
        link: &Link,
        mut client: PeerClient<Channel>,
        requests: impl Stream<Item = QueuedMessage> + Send + 'static,
    ) -> Result<(), Status> {
        // The numbers of the proposals that are sent before the other end has accepted the stream.
        let early = Arc::new(Mutex::new(Some(Vec::new())));
        let sent = Arc::clone(&early);
        let requests = requests.map(move |(request, _permits)| {
            sent.lock().iter_mut().for_each(|sent| sent.extend(numbers(&request)));
            request
        });
        let (answers, _pulses) = with_pulses(link, client.clone(), client.lead(link.request(requests))).await;
        let early = early.lock().take().unwrap_or_default();
        if answers.as_ref().is_err_and(is_of_other_member) {
            self.refuse(early);
        }
        let mut answers = answers?.into_inner();
        while let Some(answer) = answers.message().await? {
            match answer.response {
                Some(Response::ReadIndex(answer)) => {
                    let Some(stream) = stream.upgrade() else { return Ok(()) };
                    let waiter = stream.reads.lock().remove(&answer.number);
                    if let Some(waiter) = waiter {
                        // The caller may have stopped waiting.
                        waiter.send(answer).ok();
                    }
                }
                Some(Response::Refusal(refusal)) => self.status.forwarded.refused(refusal),
                None => return Err(Status::invalid_argument("unknown response from the leader")),
            }
        }
        Ok(())
    }
}

/// The numbers of the proposals in a message.
fn numbers(message: &pb::LeadRequest) -> impl Iterator<Item = u64> {
    let proposals = match &message.request {
        Some(Request::Propose(request)) => &request.proposals[..],
        _ => &[],
    };
    proposals.iter().map(|proposal| proposal.number)
}

fn send(stream: &LeaderStream, request: Request, permits: Vec<OwnedSemaphorePermit>) -> Result<(), Status> {
    let sent = stream.requests.try_send((pb::LeadRequest { request: Some(request) }, permits));
    sent.map_err(|error| Status::unavailable(format!("cannot send to the leader: {error}")))
}
