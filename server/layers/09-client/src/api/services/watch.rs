//! Watch streams: requests go from the client to the hub, responses from the hub
//! to the client.
//!
//! The body of the response drives the whole stream. When it is polled, it first
//! reads requests, as long as the queue has space for their responses. Then it
//! takes responses from the queue, encodes them, and sends many waiting
//! responses in one piece.

mod compacted;
mod encoding;
mod fragments;
mod requests;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use base::error::Unavailable;
use base::ticks;
use bytes::{Bytes, BytesMut};
use futures::Stream;
use node::admission::{Connection, SHORT_BYTES};
use node::{Failure, Permit};
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::time::Interval;
use tonic::Status;
use watch::Item;

use self::compacted::Compacted;
use self::encoding::Headers;
use self::fragments::{Fragments, Reading};
use self::requests::{Checked, Memory, create, requests};
use crate::api::call::interceptor::{Answer, Call};
use crate::api::wire::body::{Pieces, stream};
use crate::api::wire::message::Messages;

/// A piece is sent when it has this many bytes.
const PIECE_BYTES: usize = 32 << 10;
/// How many requests are read before responses are sent.
const REQUESTS_PER_TURN: usize = 256;

/// Serves a watch stream.
///
/// # Errors
/// If the stream is refused.
pub fn watch(call: &Call<'_>, messages: Messages) -> Answer {
    let checked = call.check_stream()?;
    let node = checked.node().clone();
    let hub = node.hub().clone();
    let limit = node.settings().message_bytes_max();
    let requests = requests(node.clone(), messages, call.method());
    let connection = Arc::clone(node.connection());
    let responses = Responses::new(&hub, connection, requests, Headers::Node(node), limit);
    Ok(stream(checked.over(Pieces::new(responses))))
}

/// The responses of a stream, with their gRPC prefixes, in pieces.
struct Responses<R> {
    /// `None` after the client has closed its side. Its watches go on.
    requests: Option<Pin<Box<R>>>,
    stream: watch::Stream,
    connection: Arc<Connection>,
    memory: Memory,
    /// The memory of `big`, `parts`, `rest` and `later`.
    unsent: Permit,
    headers: Headers,
    ticker: Interval,
    /// A response with this many bytes or more may be sent in fragments.
    fragment_bytes: usize,
    piece: BytesMut,
    /// Events that are too large to be copied. They are sent after `piece`.
    big: Option<Bytes>,
    /// The further events of the message that has begun.
    parts: VecDeque<Bytes>,
    compacted: Compacted,
    /// The unsent rest of a response that may be sent in fragments.
    rest: Option<Fragments>,
    /// Reads more events of such a response.
    reading: Option<Reading>,
    /// The further revisions of an item whose revisions are separate responses.
    later: Option<Item>,
    /// The error that ends the stream after `piece`.
    end: Option<Failure>,
}

impl<R: Stream<Item = Result<Checked, Status>>> Responses<R> {
    fn new(
        hub: &watch::Hub,
        connection: Arc<Connection>,
        requests: R,
        headers: Headers,
        fragment_bytes: usize,
    ) -> Self {
        Self {
            requests: Some(Box::pin(requests)),
            stream: hub.open_among(Arc::clone(&connection.listeners)),
            unsent: connection.book_response(0),
            connection,
            memory: Memory::default(),
            headers,
            ticker: ticks::jittered(hub.progress_interval()),
            fragment_bytes,
            piece: BytesMut::new(),
            big: None,
            parts: VecDeque::new(),
            compacted: Compacted::default(),
            rest: None,
            reading: None,
            later: None,
            end: None,
        }
    }

    /// Reads requests, as long as the queue has space for their responses.
    fn read(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        for _ in 0..REQUESTS_PER_TURN {
            if !self.stream.has_space() {
                return Ok(());
            }
            let Some(requests) = &mut self.requests else { return Ok(()) };
            match requests.as_mut().poll_next(context) {
                Poll::Ready(Some(request)) => self.serve(request?),
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => return Ok(()),
            }
        }
        context.waker().wake_by_ref();
        Ok(())
    }

    fn serve(&mut self, Checked { request, refusal, memory }: Checked) {
        if matches!(request.request_union, Some(RequestUnion::CreateRequest(_))) {
            self.memory.requested(memory);
        }
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) if request.start_revision < 0 => {
                self.stream.refuse("etcdserver: mvcc: required revision has been compacted".to_owned());
            }
            Some(RequestUnion::CreateRequest(request)) => match refusal {
                Some(reason) => self.stream.refuse(reason),
                None => self.stream.create(&create(&request)),
            },
            Some(RequestUnion::CancelRequest(request)) => self.stream.cancel(request.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.stream.ask_progress(),
            // A newer client sent a request of an unknown type. etcd ignores it, too.
            None => {}
        }
    }

    /// Fills a piece if there is anything to send. `None`: the stream has ended.
    fn fill(&mut self, context: &mut Context<'_>) -> Poll<Option<()>> {
        while self.piece.len() < PIECE_BYTES && self.big.is_none() && self.end.is_none() {
            if let Some(part) = self.parts.pop_front() {
                self.put_events(part);
                continue;
            }
            if let Some(reading) = &mut self.reading {
                // A read takes turns and memory. It must not keep them while the client leaves a piece unread.
                if !self.piece.is_empty() {
                    break;
                }
                let read = ready!(reading.as_mut().poll(context));
                self.events_read(read);
                continue;
            }
            if let Some(rest) = self.rest.take() {
                self.put_fragment(rest);
                continue;
            }
            if let Some(later) = self.later.take() {
                self.put_item(later);
                continue;
            }
            if let Poll::Ready(item) = self.compacted.poll_due(context) {
                self.put_item(item);
                continue;
            }
            match self.stream.poll_next(context) {
                Poll::Ready(Some(item)) => {
                    if let Some(item) = self.compacted.pass(item) {
                        self.put_item(item);
                    }
                }
                Poll::Ready(None) if self.piece.is_empty() => return Poll::Ready(None),
                Poll::Pending if self.piece.is_empty() => return Poll::Pending,
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        Poll::Ready(Some(()))
    }

    /// Books the events that were taken from the queue, and are not in a piece yet.
    fn book_unsent(&mut self) {
        let later = if let Some(Item::Events { events, .. }) = &self.later { Some(events) } else { None };
        let events = self.big.iter().chain(self.rest.as_ref().map(|rest| &rest.events)).chain(later);
        let parts: usize = self.parts.iter().map(Bytes::len).sum();
        self.unsent.resize(events.map(Bytes::len).chain([parts]).filter(|len| *len > SHORT_BYTES).sum());
    }
}

impl<R: Stream<Item = Result<Checked, Status>>> Stream for Responses<R> {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if let Some(big) = this.big.take() {
            this.book_unsent();
            return Poll::Ready(Some(Ok(big)));
        }
        // An invalid request must not end the stream in the middle of a message.
        if this.parts.is_empty()
            && let Err(status) = this.read(context)
        {
            return Poll::Ready(Some(Err(status)));
        }
        while this.ticker.poll_tick(context).is_ready() {
            this.stream.tick();
        }
        let filled = this.fill(context);
        // A large part may follow another one directly.
        let big = this.big.take_if(|_| this.piece.is_empty());
        this.book_unsent();
        if let Some(big) = big {
            return Poll::Ready(Some(Ok(big)));
        }
        match filled {
            Poll::Ready(Some(())) if this.piece.is_empty() => {
                let end = this.end.take().expect("only an error leaves the piece empty");
                Poll::Ready(Some(Err(end.into())))
            }
            // Takes the buffer too, so that a stream without responses needs no memory for it.
            Poll::Ready(Some(())) => Poll::Ready(Some(Ok(std::mem::take(&mut this.piece).freeze()))),
            // After an end without an error, clients end their watches. After this error, they open a new stream.
            Poll::Ready(None) => Poll::Ready(Some(Err(Failure::from(Unavailable::Stopped).into()))),
            Poll::Pending => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests;
