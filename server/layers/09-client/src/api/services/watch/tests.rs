//! Tests of watch streams, from the requests of a client to the bytes of the responses.

use bytes::Buf;
use futures::StreamExt;
use prost::Message;
use proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use watch::test_store::{Source, TestStore};
use watch::{Hub, Options, RESPONSE_BYTES_MAX};

use super::encoding::COPY_BYTES_MAX;
use super::*;
use crate::api::wire::message::PREFIX_LEN;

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
        Self::with(fragment_bytes, Options::default())
    }

    fn with(fragment_bytes: usize, options: Options) -> Self {
        let store = TestStore::new();
        let hub = Hub::start(Arc::new(Source(store.clone())), options).unwrap();
        let (sender, receiver) = mpsc::unbounded_channel();
        let headers =
            Headers::Fixed(pb::ResponseHeader { cluster_id: 1, member_id: 2, raft_term: 3, revision: 0 });
        let requests = UnboundedReceiverStream::new(receiver);
        let responses = Responses::new(&hub, Connection::alone(), requests, headers, fragment_bytes);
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
    client.create(pb::WatchCreateRequest { key: "b".into(), range_end: "a".into(), ..Default::default() });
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
    let ended =
        pb::WatchResponse { header: header(0), canceled: true, compact_revision: 4, ..Default::default() };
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
    // Two of these fit into a message. A response has up to 1,000 revisions.
    for _ in 0..1003 {
        client.apply(&[("a", Some(900))]);
    }
    client.create(pb::WatchCreateRequest { fragment: true, start_revision: 2, ..of_all() });
    assert!(client.next().await.created);
    let mut next = 2;
    for (events, fragment) in std::iter::repeat_n((2, true), 499).chain([(2, false), (2, true), (1, false)]) {
        let response = client.next().await;
        assert_eq!((response.header, response.fragment), (header(1004), fragment));
        let revisions: Vec<i64> =
            response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect();
        assert_eq!(revisions, (next..next + events).collect::<Vec<_>>());
        next += events;
    }
    client.apply(&[("a", Some(1))]);
    assert_eq!(client.next().await.header, header(1005));
}

/// A client without fragments must get each revision in one response, however the events were read.
#[tokio::test]
async fn a_long_history_comes_in_whole_revisions_with_and_without_memory() {
    for queues_bytes_max in [0, usize::MAX] {
        let mut client = Client::with(500, Options { queues_bytes_max, ..Options::default() });
        for _ in 0..5 {
            client.apply(&[
                ("a", Some(RESPONSE_BYTES_MAX / 5)),
                ("b", Some(RESPONSE_BYTES_MAX / 5)),
                ("c", Some(0)),
            ]);
        }
        client.apply(&[("z", Some(0))]);
        let key = "a".into();
        let range_end = "d".into();
        client.create(pb::WatchCreateRequest { key, range_end, start_revision: 2, ..Default::default() });
        assert!(client.next().await.created);
        for (expected, in_header) in [(&[2, 2, 2, 3, 3, 3][..], 3), (&[4, 4, 4, 5, 5, 5], 5), (&[6, 6, 6], 7)]
        {
            let response = client.next().await;
            let revisions = response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision);
            assert_eq!((response.fragment, revisions.collect()), (false, expected.to_vec()));
            assert_eq!(response.header, header(in_header));
        }
    }
}

/// The client has received some fragments of a response when the rest is compacted.
#[tokio::test]
async fn a_watch_ends_when_the_rest_of_its_response_is_compacted() {
    let mut client = Client::new(2000);
    // Each event fills a read of the history. So the next one is read only after the client has received this one.
    for _ in 0..6 {
        client.apply(&[("a", Some(256 << 10))]);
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

/// Regression: changes that were applied together came in one response. Clients that read only its first event missed the
/// others.
#[tokio::test]
async fn a_watch_that_is_up_to_date_gets_a_response_for_each_revision() {
    for (fragment, queues_bytes_max) in [(false, usize::MAX), (true, usize::MAX), (false, 0)] {
        let mut client = Client::with(1 << 20, Options { queues_bytes_max, ..Options::default() });
        client.create(pb::WatchCreateRequest { fragment, ..of_all() });
        assert!(client.next().await.created);
        let changes = |number: usize| {
            let value = (number % 3 != 2).then(|| Bytes::from(vec![1; number * 500]));
            [("a".into(), value.clone()), ("b".into(), value)]
        };
        client.hub.publish((0..20).filter_map(|number| client.store.apply(&changes(number))).collect());
        for revision in 2..22 {
            let response = client.next().await;
            let revisions = response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision);
            assert_eq!((response.header, revisions.collect()), (header(revision), vec![revision; 2]));
        }
    }
}

/// Regression: clients that repeat a compacted watch without a pause turned 35 times as fast as with etcd.
#[tokio::test(start_paused = true)]
async fn a_compacted_watch_waits_for_its_end_as_in_etcd() {
    let mut client = Client::new(1 << 20);
    (0..5).for_each(|_| client.apply(&[("k", Some(1))]));
    client.store.compact(4);
    let began = tokio::time::Instant::now();
    client.create(pb::WatchCreateRequest { start_revision: 3, ..of_all() });
    assert!(client.next().await.created);
    assert!(client.next().await.canceled);
    assert!(began.elapsed() >= compacted::DELAY, "on the test's own clock");
}
