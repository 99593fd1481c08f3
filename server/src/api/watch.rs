//! Watch streams: requests go from the client to the hub, responses from the hub
//! to the client.
//!
//! The body of the response drives the whole stream. When it is polled, it first
//! reads requests, as long as the queue has space for their responses. Then it
//! takes responses from the queue. Their events are already encoded. This module
//! adds the header, the watch id and the gRPC prefix, and sends many waiting
//! responses in one piece.

mod requests;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::Stream;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use state::Fault;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::Status;

use self::requests::{Checked, Memory, create, requests};
use super::body::{Pieces, stream};
use super::interceptor::{Answer, Call};
use super::message::{Messages, PREFIX_LEN, put_prefix};
use super::status::ANSWER_BYTES_MAX;
use crate::error::Unavailable;
use crate::node::long_read::blocking;
use crate::node::{Failure, Invalid, Node, read_failure};
use crate::watch::store::Store;
use crate::watch::{self, Batch, Item, first_event};

/// The size of fragments of a [`Batch`], in bytes. It is smaller than etcd's, because each stream keeps a fragment in
/// memory, even if its client is slow.
const BATCH_FRAGMENT_BYTES: usize = 256 << 10;
/// A piece is sent when it has this many bytes …
const PIECE_BYTES: usize = 32 << 10;
/// … and events with more bytes than this are not copied into it, but sent after it.
const COPY_BYTES_MAX: usize = 8 << 10;
/// How many requests are read before responses are sent.
const REQUESTS_PER_TURN: usize = 256;
/// The largest response, in bytes. A larger one ends the stream, as in etcd.
const RESPONSE_BYTES_MAX: u64 = if cfg!(test) { 4 << 20 } else { ANSWER_BYTES_MAX };
/// The watch id of a response that belongs to no watch.
const NO_WATCH: i64 = -1;

/// Serves a watch stream.
///
/// # Errors
/// If the stream is not admitted.
pub fn watch(call: &Call<'_>, messages: Messages) -> Answer {
    let admitted = call.admit_stream()?;
    let node = admitted.node().clone();
    let hub = node.hub().clone();
    let limit = node.settings().message_bytes_max();
    let requests = requests(node.clone(), messages, call.method());
    let responses = Responses::new(hub.open(), hub.progress_interval(), requests, Headers::Node(node), limit);
    Ok(stream(admitted.over(Pieces::new(responses))))
}

/// Creates the headers of responses.
enum Headers {
    Node(Node),
    #[cfg(test)]
    Fixed(pb::ResponseHeader),
}

impl Headers {
    fn at(&self, revision: i64) -> pb::ResponseHeader {
        match self {
            Self::Node(node) => node.header(revision),
            #[cfg(test)]
            Self::Fixed(header) => pb::ResponseHeader { revision, ..*header },
        }
    }
}

/// The responses of a stream, with their gRPC prefixes, in pieces.
struct Responses<R> {
    /// `None` after the client has closed its side. Its watches go on.
    requests: Option<Pin<Box<R>>>,
    stream: watch::Stream,
    memory: Memory,
    headers: Headers,
    ticker: Interval,
    /// A response with this many bytes or more may be sent in fragments.
    fragment_bytes: usize,
    piece: BytesMut,
    /// Events that are too large to be copied. They are sent after `piece`.
    big: Option<Bytes>,
    /// The unsent rest of a response that may be sent in fragments.
    rest: Option<Fragments>,
    /// Reads more events of such a response.
    reading: Option<Reading>,
    /// The error that ends the stream after `piece`.
    end: Option<Failure>,
}

impl<R: Stream<Item = Result<Checked, Status>>> Responses<R> {
    fn new(
        stream: watch::Stream,
        progress_interval: Duration,
        requests: R,
        headers: Headers,
        fragment_bytes: usize,
    ) -> Self {
        // A random extra time, so that streams that began together do not report their progress together.
        let period = progress_interval + progress_interval.mul_f64(rand::random::<f64>() / 10.0);
        let mut ticker = interval_at(Instant::now() + period, period);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            requests: Some(Box::pin(requests)),
            stream,
            memory: Memory::default(),
            headers,
            ticker,
            fragment_bytes,
            piece: BytesMut::new(),
            big: None,
            rest: None,
            reading: None,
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
            if let Some(reading) = &mut self.reading {
                match reading.as_mut().poll(context) {
                    Poll::Ready(read) => self.events_read(read),
                    Poll::Pending if self.piece.is_empty() => return Poll::Pending,
                    Poll::Pending => break,
                }
                continue;
            }
            if let Some(rest) = self.rest.take() {
                self.put_fragment(rest);
                continue;
            }
            match self.stream.poll_next(context) {
                Poll::Ready(Some(item)) => self.put_item(item),
                Poll::Ready(None) if self.piece.is_empty() => return Poll::Ready(None),
                Poll::Pending if self.piece.is_empty() => return Poll::Pending,
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        Poll::Ready(Some(()))
    }

    /// Adds the next fragment of a response, or starts to read its events.
    fn put_fragment(&mut self, mut rest: Fragments) {
        let limit = match rest.batch {
            Some(_) => self.fragment_bytes.min(BATCH_FRAGMENT_BYTES),
            None => self.fragment_bytes,
        };
        if rest.needs_events(limit) {
            self.reading = Some(Box::pin(rest.read(self.stream.store(), limit)));
            return;
        }
        self.stream.part_sent();
        let goes_on = rest.response.fragment;
        let (response, events) = rest.next(limit);
        // A compaction may have deleted all events of the response. Without events, it would be a progress report.
        if goes_on || !events.is_empty() {
            self.put(&response, events);
        }
        if response.fragment {
            self.rest = Some(rest);
        } else if let Some(batch) = rest.batch {
            self.stream.sent(&batch);
        }
    }

    /// Continues a response after more of its events were read.
    fn events_read(&mut self, read: Read) {
        self.reading = None;
        match read {
            Ok((rest, None)) => self.rest = Some(rest),
            Ok((rest, Some(compact_revision))) => {
                if let Some(batch) = &rest.batch {
                    self.stream.compacted(batch);
                }
                self.put_item(Item::Compacted { id: rest.response.watch_id, compact_revision });
            }
            Err(fault) => self.end = Some(read_failure(fault)),
        }
    }

    fn put_item(&mut self, item: Item) {
        self.memory.responded(&item);
        let header = |revision| Some(self.headers.at(revision));
        let none = pb::WatchResponse::default();
        let (response, events) = match item {
            Item::Created { id, revision } => {
                let header = header(revision);
                (pb::WatchResponse { header, watch_id: id, created: true, ..none }, Bytes::new())
            }
            Item::Refused { revision, reason } => {
                let response = pb::WatchResponse {
                    header: header(revision),
                    watch_id: NO_WATCH,
                    created: true,
                    canceled: true,
                    cancel_reason: reason,
                    ..none
                };
                (response, Bytes::new())
            }
            Item::Canceled { id, revision } => {
                let header = header(revision);
                (pb::WatchResponse { header, watch_id: id, canceled: true, ..none }, Bytes::new())
            }
            Item::Compacted { id, compact_revision } => {
                let header = header(0);
                let response =
                    pb::WatchResponse { header, watch_id: id, canceled: true, compact_revision, ..none };
                (response, Bytes::new())
            }
            Item::Progress { id, revision } => {
                (pb::WatchResponse { header: header(revision), watch_id: id, ..none }, Bytes::new())
            }
            Item::Events { id, revision, fragment, events, .. } => {
                let response = pb::WatchResponse { header: header(revision), watch_id: id, ..none };
                if fragment {
                    self.rest = Some(Fragments { response, events, batch: None });
                    return;
                }
                (response, events)
            }
            Item::Batch { batch, .. } if !self.stream.wants(&batch) => return,
            Item::Batch { id, revision, batch } => {
                let response = pb::WatchResponse { header: header(revision), watch_id: id, ..none };
                self.rest = Some(Fragments { response, events: Bytes::new(), batch: Some(batch) });
                return;
            }
        };
        self.put(&response, events);
    }

    /// Adds a response. Its last field, `events`, is already encoded.
    fn put(&mut self, response: &pb::WatchResponse, events: Bytes) {
        let len = response.encoded_len();
        let size = (len + events.len()) as u64;
        if size > RESPONSE_BYTES_MAX {
            self.end = Some(Invalid::AnswerTooLong(size).into());
            return;
        }
        let copied = if events.len() > COPY_BYTES_MAX { 0 } else { events.len() };
        self.piece.reserve(PREFIX_LEN + len + copied);
        put_prefix(&mut self.piece, len + events.len());
        response.encode(&mut self.piece).expect("a growing buffer takes every message");
        if copied == events.len() {
            self.piece.put_slice(&events);
        } else {
            self.big = Some(events);
        }
    }
}

impl<R: Stream<Item = Result<Checked, Status>>> Stream for Responses<R> {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if let Some(big) = this.big.take() {
            return Poll::Ready(Some(Ok(big)));
        }
        if let Err(status) = this.read(context) {
            return Poll::Ready(Some(Err(status)));
        }
        while this.ticker.poll_tick(context).is_ready() {
            this.stream.tick();
        }
        match this.fill(context) {
            Poll::Ready(Some(())) if this.piece.is_empty() => {
                let end = this.end.take().expect("only an error leaves the piece empty");
                Poll::Ready(Some(Err(end.into())))
            }
            // Takes the buffer too, so that a stream without responses needs no memory for it.
            Poll::Ready(Some(())) => Poll::Ready(Some(Ok(std::mem::take(&mut this.piece).freeze()))),
            // After an end without an error, clients end their watches. After these errors, they open a new stream.
            Poll::Ready(None) if this.stream.is_given_up() => {
                Poll::Ready(Some(Err(Invalid::WatchNotTaken.into())))
            }
            Poll::Ready(None) => Poll::Ready(Some(Err(Failure::from(Unavailable::Stopped).into()))),
            Poll::Pending => Poll::Pending,
        }
    }
}

/// A response with its next events, and the compact revision if some of the events to be read were already compacted.
type Read = Result<(Fragments, Option<i64>), Fault>;
type Reading = Pin<Box<dyn Future<Output = Read> + Send>>;

/// A response that is sent in fragments if it is too large for one message.
struct Fragments {
    /// The response without its events. `fragment` is true after a first part was sent.
    response: pb::WatchResponse,
    /// The next events.
    events: Bytes,
    /// Reads the events after these.
    batch: Option<Box<Batch>>,
}

impl Fragments {
    fn is_read(&self) -> bool {
        self.batch.as_ref().is_none_or(|batch| batch.is_read())
    }

    /// Whether more events must be read before the next part is complete.
    fn needs_events(&self, limit: usize) -> bool {
        self.events.len() < limit && !self.is_read()
    }

    /// Reads events until there are enough for the next part.
    async fn read(mut self, store: Arc<dyn Store>, limit: usize) -> Read {
        blocking(move || {
            let mut events = BytesMut::from(&self.events[..]);
            let compacted = match &mut self.batch {
                Some(batch) => batch.read(&*store, &mut events, limit)?,
                None => None,
            };
            self.events = events.freeze();
            Ok((self, compacted))
        })
        .await
    }

    /// The next part: the whole response if it is smaller than `limit`, otherwise as many events as stay below `limit`,
    /// but at least one.
    fn next(&mut self, limit: usize) -> (pb::WatchResponse, Bytes) {
        let is_read = self.is_read();
        let whole = self.response.encoded_len() + self.events.len();
        if !self.response.fragment && is_read && whole < limit {
            return (self.response.clone(), std::mem::take(&mut self.events));
        }
        self.response.fragment = true;
        let fixed = self.response.encoded_len();
        let (mut end, mut rest) = (0, self.events.clone());
        while !rest.is_empty() {
            let (event, after) = first_event(&rest);
            if end > 0 && fixed + end + event.len() >= limit {
                break;
            }
            end += event.len();
            rest = after;
        }
        let events = self.events.split_to(end);
        let fragment = !self.events.is_empty() || !is_read;
        (pb::WatchResponse { fragment, ..self.response.clone() }, events)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf;
    use futures::StreamExt;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;
    use crate::watch::test_store::{Source, TestStore};
    use crate::watch::{Hub, Options};

    type Requests = UnboundedReceiverStream<Result<Checked, Status>>;

    struct Client {
        store: Arc<TestStore>,
        hub: Hub,
        requests: Option<mpsc::UnboundedSender<Result<Checked, Status>>>,
        responses: Pin<Box<Responses<Requests>>>,
        data: BytesMut,
    }

    impl Client {
        fn new(fragment_bytes: usize) -> Self {
            let store = TestStore::new();
            let hub = Hub::start(Arc::new(Source(store.clone())), Options::default()).unwrap();
            let (sender, receiver) = mpsc::unbounded_channel();
            let headers =
                Headers::Fixed(pb::ResponseHeader { cluster_id: 1, member_id: 2, raft_term: 3, revision: 0 });
            let requests = UnboundedReceiverStream::new(receiver);
            let interval = hub.progress_interval();
            let responses = Responses::new(hub.open(), interval, requests, headers, fragment_bytes);
            Self { store, hub, requests: Some(sender), responses: Box::pin(responses), data: BytesMut::new() }
        }

        fn ask(&self, request: RequestUnion) {
            let request = pb::WatchRequest { request_union: Some(request) };
            self.requests.as_ref().unwrap().send(Ok(Checked { request, ..Checked::default() })).unwrap();
        }

        fn create(&self, request: pb::WatchCreateRequest) {
            self.ask(RequestUnion::CreateRequest(request));
        }

        fn apply(&self, changes: &[(&'static str, Option<usize>)]) {
            let change = |(key, len): &(&'static str, Option<usize>)| {
                (Bytes::from_static(key.as_bytes()), len.map(|len| vec![1; len].into()))
            };
            let changes: Vec<_> = changes.iter().map(change).collect();
            self.hub.publish(self.store.apply(&changes).into_iter().collect());
        }

        async fn next(&mut self) -> pb::WatchResponse {
            loop {
                if self.data.len() >= PREFIX_LEN {
                    let len = (&self.data[1..]).get_u32() as usize;
                    if self.data.len() >= PREFIX_LEN + len {
                        let message = self.data.split_to(PREFIX_LEN + len).freeze();
                        return pb::WatchResponse::decode(message.slice(PREFIX_LEN..)).unwrap();
                    }
                }
                let piece = self.responses.next().await.unwrap().unwrap();
                self.data.extend_from_slice(&piece);
            }
        }
    }

    fn header(revision: i64) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader { cluster_id: 1, member_id: 2, raft_term: 3, revision })
    }

    fn of_all() -> pb::WatchCreateRequest {
        pb::WatchCreateRequest { range_end: Bytes::from_static(&[0]), ..Default::default() }
    }

    #[tokio::test]
    async fn answers_come_in_the_order_of_the_requests() {
        let mut client = Client::new(1 << 20);
        client.create(pb::WatchCreateRequest { start_revision: -1, ..of_all() });
        client.create(of_all());
        client.create(pb::WatchCreateRequest {
            key: "b".into(),
            range_end: "a".into(),
            ..Default::default()
        });
        client.ask(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 7 }));
        client.ask(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        client.ask(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }));
        let none = pb::WatchResponse { header: header(1), ..Default::default() };
        let refused = |reason: &str| pb::WatchResponse {
            watch_id: -1,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..none.clone()
        };
        assert_eq!(client.next().await, refused("etcdserver: mvcc: required revision has been compacted"));
        assert_eq!(client.next().await, pb::WatchResponse { created: true, ..none.clone() });
        assert_eq!(client.next().await, refused("mvcc: watcher range is empty"));
        assert_eq!(client.next().await, pb::WatchResponse { watch_id: -1, ..none.clone() });
        assert_eq!(client.next().await, pb::WatchResponse { canceled: true, ..none.clone() });
    }

    #[tokio::test]
    async fn a_watch_goes_on_after_the_client_has_closed_its_side() {
        let mut client = Client::new(1 << 20);
        client.create(of_all());
        client.requests = None;
        assert!(client.next().await.created);
        for len in [0, COPY_BYTES_MAX * 2, 3] {
            client.apply(&[("k", Some(len))]);
            let response = client.next().await;
            assert_eq!(response.events.len(), 1);
            assert_eq!(response.events[0].kv.as_ref().unwrap().value.len(), len);
        }
    }

    #[tokio::test]
    async fn the_response_to_a_compacted_watch_has_no_revision_and_no_reason() {
        let mut client = Client::new(1 << 20);
        for _ in 0..5 {
            client.apply(&[("k", Some(1))]);
        }
        client.store.compact(4);
        client.create(pb::WatchCreateRequest { start_revision: 3, ..of_all() });
        assert!(client.next().await.created);
        let ended = pb::WatchResponse {
            header: header(0),
            canceled: true,
            compact_revision: 4,
            ..Default::default()
        };
        assert_eq!(client.next().await, ended);
    }

    #[tokio::test]
    async fn an_error_of_the_client_ends_the_stream() {
        let mut client = Client::new(1 << 20);
        client.requests.as_ref().unwrap().send(Err(Status::internal("not a message"))).unwrap();
        let ended = client.responses.next().await.unwrap().unwrap_err();
        assert_eq!(ended.message(), "not a message");
    }

    /// Go's client ends a watch if the stream ends without an error. Without the error, each restart of a member would
    /// end all its watches.
    #[tokio::test]
    async fn a_stopping_member_ends_streams_with_an_error_for_a_retry() {
        let mut client = Client::new(1 << 20);
        client.create(of_all());
        assert!(client.next().await.created);
        client.hub.end();
        let ended = client.responses.next().await.unwrap().unwrap_err();
        assert_eq!((ended.code(), ended.message()), (tonic::Code::Unavailable, "etcdserver: server stopped"));
    }

    /// Regression: a response of 4 GiB stopped the member. A delete of many large values causes such a response for a
    /// watch with `prev_kv`.
    #[tokio::test]
    async fn a_response_that_is_too_long_ends_the_stream() {
        let mut client = Client::new(1 << 20);
        client.create(of_all());
        assert!(client.next().await.created);
        client.apply(&[("a", Some(3 << 20))]);
        assert_eq!(client.next().await.events.len(), 1);
        client.apply(&[("a", Some(3 << 20)), ("b", Some(3 << 20))]);
        let ended = client.responses.next().await.unwrap().unwrap_err();
        assert_eq!(ended.code(), tonic::Code::ResourceExhausted);
        assert!(ended.message().starts_with("grpc: trying to send message larger than max"), "{ended}");
    }

    /// As in etcd, a response is sent in fragments if it reaches the limit. Each part has as many events as stay below
    /// it.
    #[tokio::test]
    async fn fragments_begin_at_the_limit() {
        let changes = [("a", Some(900)), ("b", Some(900)), ("c", Some(900)), ("d", Some(900))];
        let mut whole = Client::new(usize::MAX);
        whole.create(pb::WatchCreateRequest { fragment: true, ..of_all() });
        assert!(whole.next().await.created);
        whole.apply(&changes);
        let response = whole.next().await;
        let len = response.encoded_len();
        for (limit, parts) in [(len + 1, vec![4]), (len, vec![3, 1]), (2000, vec![2, 2]), (10, vec![1; 4])] {
            let mut client = Client::new(limit);
            client.create(pb::WatchCreateRequest { fragment: true, ..of_all() });
            client.create(of_all());
            assert!(client.next().await.created && client.next().await.created);
            client.apply(&changes);
            let mut events = Vec::new();
            for (number, part) in parts.iter().enumerate() {
                // The two watches share a range: the newer one is served first.
                let mut got = client.next().await;
                if got.watch_id == 1 {
                    assert_eq!((got.events.len(), got.fragment), (4, false));
                    got = client.next().await;
                }
                assert_eq!((got.header, got.events.len()), (header(2), *part));
                assert_eq!(got.fragment, number + 1 < parts.len());
                events.extend(got.events);
            }
            assert_eq!(events, response.events);
        }
    }

    /// Regression: a client that had asked for fragments, and was catching up, got a separate response for each 256 KiB
    /// of history.
    #[tokio::test]
    async fn fragments_of_a_long_history_are_one_response() {
        let mut client = Client::new(2000);
        // Two of these fit into a message. A response has up to 7 revisions.
        for _ in 0..16 {
            client.apply(&[("a", Some(900))]);
        }
        client.create(pb::WatchCreateRequest { fragment: true, start_revision: 2, ..of_all() });
        assert!(client.next().await.created);
        let mut next = 2;
        for (events, fragment) in [
            (2, true),
            (2, true),
            (2, true),
            (1, false),
            (2, true),
            (2, true),
            (2, true),
            (1, false),
            (2, false),
        ] {
            let response = client.next().await;
            assert_eq!((response.header, response.fragment), (header(17), fragment));
            let revisions: Vec<i64> =
                response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect();
            assert_eq!(revisions, (next..next + events).collect::<Vec<_>>());
            next += events;
        }
        client.apply(&[("a", Some(1))]);
        assert_eq!(client.next().await.header, header(18));
    }

    /// The client has received some fragments of a response when the rest is compacted.
    #[tokio::test]
    async fn a_watch_ends_when_the_rest_of_its_response_is_compacted() {
        let mut client = Client::new(2000);
        // Each event fills a piece. So the next one is read only after the client has received this one.
        for _ in 0..6 {
            client.apply(&[("a", Some(PIECE_BYTES))]);
        }
        client.create(pb::WatchCreateRequest { fragment: true, start_revision: 2, ..of_all() });
        assert!(client.next().await.created);
        assert!(client.next().await.fragment);
        client.store.compact(7);
        let ended = client.next().await;
        assert_eq!((ended.canceled, ended.compact_revision), (true, 7));
        client.apply(&[("a", Some(1))]);
        client.ask(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }));
        let cancelled = client.next().await;
        assert_eq!((cancelled.canceled, cancelled.compact_revision), (true, 0));
    }
}
