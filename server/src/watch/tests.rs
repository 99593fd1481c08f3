//! Runs the hub on a simple store, step by step and with its threads. Compares the responses of each watcher with the
//! history.

mod cost;
mod previous;
mod prompts;

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::thread;

use bytes::{Bytes, BytesMut};
use prost::Message;
use proto::etcdserverpb::WatchResponse;
use proto::mvccpb::{Event, KeyValue, event::EventType};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use state::KeyRange;

use super::test_store::{History, PastEvent, Source, TestStore};
use super::*;

/// The request for one watch, and all its responses.
struct Watched {
    create: Create,
    created_at: Option<i64>,
    got: Vec<Event>,
    progress_revision: i64,
    compacted: bool,
}

/// A client of one stream.
struct Client {
    stream: Stream,
    listeners: Arc<Listeners>,
    /// Create requests without a response.
    creates: VecDeque<Create>,
    watches: HashMap<i64, Watched>,
    /// Watches that the client has cancelled.
    ended: Vec<Watched>,
    progress: usize,
}

impl Client {
    fn new(hub: &Arc<Shared>) -> Self {
        hub.inbox.open();
        let listeners = Arc::<Listeners>::default();
        Self { listeners: listeners.clone(), ..Self::from_stream(Stream::new(hub.clone(), listeners)) }
    }

    fn from_stream(stream: Stream) -> Self {
        Self {
            stream,
            listeners: Arc::default(),
            creates: Default::default(),
            watches: HashMap::new(),
            ended: Vec::new(),
            progress: 0,
        }
    }

    fn create(&mut self, create: Create) {
        self.stream.create(&create);
        self.creates.push_back(create);
    }

    fn next(&mut self) -> Option<Item> {
        match self.stream.poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(item) => item,
            Poll::Pending => None,
        }
    }

    /// Reads a batch, as the API does when the client takes it. None if nothing is left of it after a compaction.
    fn read(&self, item: Item) -> Option<Item> {
        let Item::Batch { id, revision, mut batch } = item else { return Some(item) };
        let (first, mut events) = (batch.unread().unwrap(), BytesMut::new());
        while !batch.is_read() {
            let enough = events.len() + 500;
            let compacted = batch.read(&*self.stream.store(), &mut events, enough).unwrap();
            if let Some(compact_revision) = compacted {
                self.stream.compacted(&batch);
                return Some(Item::Compacted { id, compact_revision });
            }
        }
        self.stream.sent(&batch);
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

    fn check(&mut self, store: &TestStore, item: Item) {
        let Some(item) = self.read(item) else { return };
        let history = store.0.lock();
        match item {
            Item::Batch { .. } => unreachable!("it was read"),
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
                watched.got.extend(events);
                assert!(revision >= watched.last() && revision <= history.revision);
                // Clients continue after the header's revision.
                watched.check(&history, revision);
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
    fn last(&self) -> i64 {
        self.got.last().map_or(0, |event| event.kv.as_ref().unwrap().mod_revision)
    }

    fn progress(&mut self, history: &History, revision: i64) {
        assert!(!self.compacted, "a compacted watch made progress");
        assert!(revision >= self.create.start_revision && revision >= self.created_at.unwrap());
        assert!(revision >= self.progress_revision && revision <= history.revision);
        self.progress_revision = revision;
        self.check(history, revision);
    }

    /// Checks that the client received exactly the events up to a revision.
    fn check(&self, history: &History, to: i64) {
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

fn key(rng: &mut StdRng) -> Bytes {
    let len = rng.random_range(1..3);
    (0..len).map(|_| rng.random_range(b'a'..b'd')).collect()
}

fn range(rng: &mut StdRng) -> KeyRange {
    let (a, b) = (key(rng), key(rng));
    match rng.random_range(0..10) {
        0..4 => KeyRange::Single(a),
        4 => KeyRange::From(a),
        5 => KeyRange::Span { start: a, end: b },
        _ => KeyRange::Span { start: a.clone().min(b.clone()), end: [&a.max(b)[..], b"x"].concat().into() },
    }
}

fn create(rng: &mut StdRng, now: i64) -> Create {
    Create {
        range: range(rng),
        start_revision: match rng.random_range(0..4) {
            0 => 0,
            1 => now + rng.random_range(0..20),
            _ => rng.random_range(1..=now),
        },
        // -1 is allowed, but then the progress of the watch looks like the progress of the stream.
        watch_id: [0, 0, 0, 0, 0, 0, 0, -2, 3, 5][rng.random_range(0..10)],
        progress_notify: rng.random_bool(0.5),
        no_put: rng.random_bool(0.1),
        no_delete: rng.random_bool(0.1),
        prev_kv: rng.random_bool(0.5),
        fragment: rng.random_bool(0.4),
    }
}

fn changes(rng: &mut StdRng) -> Vec<(Bytes, Option<Bytes>)> {
    let mut changes: Vec<(Bytes, Option<Bytes>)> = Vec::new();
    for _ in 0..rng.random_range(1..4) {
        let again = changes.first().filter(|_| rng.random_bool(0.2)).map(|(key, _)| key.clone());
        let value = rng.random_bool(0.7).then(|| vec![7; rng.random_range(0..200)].into());
        changes.push((again.unwrap_or_else(|| key(rng)), value));
    }
    changes
}

/// Does everything that a hub can do, in random order and one step at a time.
fn random_history(seed: u64, steps: usize) {
    let mut rng = StdRng::seed_from_u64(seed);
    let store = TestStore::new();
    let options = Options {
        queue_bytes_max: rng.random_range(200..5000),
        queues_bytes_max: rng.random_range(200..20_000),
        inbox_bytes_max: rng.random_range(100..10_000),
        ..Options::default()
    };
    let shared = Arc::new(Shared::new(Arc::new(Source(store.clone())), options));
    let mut dispatcher = Dispatcher::new(shared.clone());
    let mut catch_up = CatchUp::new(shared.clone());
    let mut clients: Vec<Client> = Vec::new();
    let mut unpublished = Vec::new();
    let mut replaced = false;
    for _ in 0..steps {
        let one = rng.random_range(0..clients.len().max(1));
        let now = store.0.lock().revision;
        let action = rng.random_range(0..100);
        // The calls of a client sometimes find the table locked.
        let _locked = (action >= 65 && rng.random_bool(0.3)).then(|| shared.table.lock());
        match action {
            0..45 if replaced => {
                shared.replaced();
                replaced = false;
            }
            0..30 => unpublished.extend(store.apply(&changes(&mut rng))),
            30..45 => {
                let some = rng.random_range(0..=unpublished.len());
                shared.publish(unpublished.drain(..some).collect());
            }
            45..55 => dispatcher.step().unwrap(),
            64 => {
                shared.table.lock().take_back(0, Instant::now() + http2::STALL_MAX);
            }
            55..64 => {
                catch_up.step().unwrap();
            }
            65 if clients.len() < 6 => clients.push(Client::new(&shared)),
            66 if rng.random_bool(0.3) && !clients.is_empty() => {
                clients.swap_remove(one);
            }
            67 if rng.random_bool(0.5) => {
                store.compact(now - rng.random_range(0..30));
            }
            68..75 if !clients.is_empty() => clients[one].create(create(&mut rng, now)),
            75..77 if !clients.is_empty() => clients[one].stream.cancel(rng.random_range(-1..8)),
            77..80 if !clients.is_empty() => clients[one].stream.ask_progress(),
            80..82 if !clients.is_empty() => clients[one].stream.tick(),
            83..87 if !clients.is_empty() => {
                prompts::prompt(&shared, &clients[one].listeners, &key(&mut rng), now)
            }
            82 if rng.random_bool(0.5) => {
                // The store is replaced by a newer one with the same history. The hub learns of it a little later.
                for _ in 0..rng.random_range(0..40) {
                    store.apply(&changes(&mut rng));
                }
                if rng.random_bool(0.5) {
                    store.compact(now + rng.random_range(-20..20));
                }
                unpublished.clear();
                replaced = true;
            }
            _ if !clients.is_empty() => {
                for _ in 0..rng.random_range(0..10) {
                    let Some(item) = clients[one].next() else { break };
                    clients[one].check(&store, item);
                }
            }
            _ => {}
        }
    }
    if replaced {
        shared.replaced();
    }
    settle(&shared, &store, &mut dispatcher, &mut catch_up, &mut clients, unpublished);
    let watchers: usize = clients.iter().map(|client| client.watches.len()).sum();
    let compacted = clients.iter().flat_map(|client| client.watches.values()).filter(|w| w.compacted).count();
    let counts = Counts { streams: clients.len(), watchers, slow: compacted };
    assert_eq!(shared.table.lock().counts(), counts);
    drop(clients);
    serve_deferred(&shared, &mut dispatcher);
    assert_eq!(shared.table.lock().counts(), Counts { streams: 0, watchers: 0, slow: 0 });
}

fn serve_deferred(shared: &Shared, dispatcher: &mut Dispatcher) {
    while shared.inbox.has_unserved_requests() {
        dispatcher.step().unwrap();
    }
}

/// Runs the hub and reads responses until nothing changes. Then checks that each watch has all its events.
fn settle(
    shared: &Arc<Shared>,
    store: &TestStore,
    dispatcher: &mut Dispatcher,
    catch_up: &mut CatchUp,
    clients: &mut [Client],
    unpublished: Vec<Block>,
) {
    shared.inbox.put(unpublished, usize::MAX);
    let mut moving = true;
    while moving {
        moving = false;
        dispatcher.step().unwrap();
        serve_deferred(shared, dispatcher);
        for client in &mut *clients {
            while let Some(item) = client.next() {
                client.check(store, item);
                moving = true;
            }
        }
        moving |= catch_up.step().unwrap();
    }
    let now = store.0.lock().revision;
    for client in clients {
        assert!(client.creates.is_empty());
        for watched in client.watches.values().filter(|watched| !watched.compacted) {
            watched.check(&store.0.lock(), now);
        }
        let due = !client.watches.is_empty()
            && client.watches.values().all(|w| !w.compacted && w.create.start_revision <= now);
        let before = client.progress;
        client.stream.ask_progress();
        while let Some(item) = client.next() {
            client.check(store, item);
        }
        assert_eq!(
            client.progress - before,
            usize::from(due),
            "progress is reported if and only if all watches are synced"
        );
    }
}

#[test]
fn every_event_is_sent_once_in_random_histories() {
    // To repeat one failed history, enter its seed here.
    let only: Option<u64> = None;
    for seed in only.map_or(0..100, |seed| seed..seed + 1) {
        let result = std::panic::catch_unwind(|| random_history(seed, 600));
        assert!(result.is_ok(), "seed {seed}");
    }
}

fn watch(range: KeyRange, start_revision: i64) -> Create {
    Create {
        range,
        start_revision,
        watch_id: 0,
        progress_notify: false,
        no_put: false,
        no_delete: false,
        prev_kv: false,
        fragment: false,
    }
}

fn put(key: &'static str, value: impl Into<Bytes>) -> Vec<(Bytes, Option<Bytes>)> {
    vec![(Bytes::from_static(key.as_bytes()), Some(value.into()))]
}

struct Bench {
    store: Arc<TestStore>,
    shared: Arc<Shared>,
    dispatcher: Dispatcher,
    catch_up: CatchUp,
}

impl Bench {
    fn new(options: Options) -> Self {
        let store = TestStore::new();
        let shared = Arc::new(Shared::new(Arc::new(Source(store.clone())), options));
        let dispatcher = Dispatcher::new(shared.clone());
        let catch_up = CatchUp::new(shared.clone());
        Self { store, shared, dispatcher, catch_up }
    }

    fn apply(&self, changes: &[(Bytes, Option<Bytes>)]) {
        let block = self.store.apply(changes).into_iter().collect();
        self.shared.inbox.put(block, self.shared.options.inbox_bytes_max);
    }

    fn catch_up(&mut self) {
        while self.catch_up.step().unwrap() {}
    }
}

fn all() -> KeyRange {
    KeyRange::From(Bytes::from_static(b"\0"))
}

#[test]
fn a_watch_from_the_past_joins_the_present() {
    let mut bench = Bench::new(Options::default());
    bench.apply(&put("a", "1"));
    bench.apply(&put("b", "2"));
    let mut client = Client::new(&bench.shared);
    client.create(watch(all(), 2));
    assert_eq!(client.next(), Some(Item::Created { id: 0, revision: 3 }));
    bench.dispatcher.step().unwrap();
    assert_eq!(client.next(), None);
    bench.catch_up();
    let Some(Item::Events { id: 0, revision: 3, count: 2, .. }) = client.next() else { panic!("both puts") };
    bench.apply(&put("c", "3"));
    bench.dispatcher.step().unwrap();
    let Some(Item::Events { id: 0, revision: 4, count: 1, .. }) = client.next() else { panic!("the third") };
    assert_eq!(client.next(), None);
}

#[test]
fn a_quick_change_needs_no_dispatcher() {
    let mut bench = Bench::new(Options::default());
    let (store, shared) = (Arc::clone(&bench.store), Arc::clone(&bench.shared));
    let mut client = Client::new(&shared);
    let single = |key: &'static str| watch(KeyRange::Single(key.into()), 0);
    client.create(single("plain"));
    client.create(Create { prev_kv: true, ..single("previous") });
    client.create(Create { prev_kv: true, ..single("cached") });
    (0..=direct::EVENTS_MAX).for_each(|_| client.create(single("many")));
    let mut responses = || std::iter::from_fn(|| client.next()).count();
    responses();
    let publish = |key| shared.publish(store.apply(&put(key, "1")).into_iter().collect());
    // The key of a put, and the responses before and after a step of the dispatcher.
    for (key, before, after) in [
        ("plain", 1, 0),
        ("previous", 1, 0),
        ("previous", 0, 1),
        ("cached", 1, 0),
        ("cached", 1, 0),
        ("plain", 1, 0),
        ("many", 0, direct::EVENTS_MAX + 1),
        ("plain", 1, 0),
    ] {
        publish(key);
        assert_eq!(responses(), before, "{key}");
        bench.dispatcher.step().unwrap();
        assert_eq!(responses(), after, "{key}");
    }

    let locked = shared.table.lock();
    publish("plain");
    drop(locked);
    publish("plain");
    assert_eq!(responses(), 0, "the second change must not overtake the first one");
    bench.dispatcher.step().unwrap();
    assert!(matches!(client.next(), Some(Item::Events { count: 2, .. })));
}

#[test]
fn a_slow_client_costs_only_its_queue() {
    let options = Options { queue_bytes_max: 10_000, ..Default::default() };
    let mut bench = Bench::new(options);
    let (mut slow, mut fast) = (Client::new(&bench.shared), Client::new(&bench.shared));
    for client in [&mut slow, &mut fast] {
        client.create(watch(all(), 0));
    }
    for _ in 0..100 {
        bench.apply(&put("k", vec![1; 1000]));
        bench.dispatcher.step().unwrap();
        bench.catch_up();
        while let Some(item) = fast.next() {
            fast.check(&bench.store, item);
        }
    }
    assert_eq!(fast.watches[&0].got.len(), 100);
    assert!(!slow.stream.has_space());
    slow.stream.ask_progress();
    slow.stream.tick();
    let mut held = 0;
    while let Some(item) = slow.next() {
        held += 1;
        slow.check(&bench.store, item);
        if held == 1 {
            // The queue is still more than half full, so its watcher does not catch up yet.
            assert!(!bench.catch_up.step().unwrap());
        }
    }
    assert!(held < 12, "{held} responses were queued");
    assert_eq!(slow.progress, 0);
    while bench.catch_up.step().unwrap() || slow.watches[&0].got.len() < 100 {
        while let Some(item) = slow.next() {
            slow.check(&bench.store, item);
        }
    }
    slow.stream.ask_progress();
    assert_eq!(slow.next(), Some(Item::Progress { id: -1, revision: 101 }));
}

/// Clients that read nothing must not keep the queues of all other clients small.
#[tokio::test(start_paused = true)]
async fn a_client_that_reads_nothing_frees_its_queue_and_loses_no_event() {
    let options = Options { queue_bytes_max: 50_000, queues_bytes_max: 55_000, ..Default::default() };
    let mut bench = Bench::new(options);
    let (mut stuck, mut reads) = (Client::new(&bench.shared), Client::new(&bench.shared));
    for client in [&mut stuck, &mut reads] {
        client.create(watch(all(), 0));
    }
    for second in 0..100 {
        bench.apply(&put("k", vec![1; 10_000]));
        bench.dispatcher.step().unwrap();
        bench.catch_up();
        while let Some(item) = reads.next() {
            reads.check(&bench.store, item);
        }
        // The queue of this client is full after five responses, and is freed after five seconds.
        assert_eq!(stuck.stream.has_space(), second != 4, "after {second} s");
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    assert_eq!(reads.watches[&0].got.len(), 100);
    let (Bench { shared, store, dispatcher, catch_up }, clients) = (&mut bench, &mut [stuck]);
    settle(shared, store, dispatcher, catch_up, clients, Vec::new());
    assert_eq!(clients[0].watches[&0].got.len(), 100);
}

/// Once, deletes of many long values made one response of gigabytes for a watch with `prev_kv`.
#[test]
fn a_response_with_long_previous_records_ends_after_a_revision() {
    let mut bench = Bench::new(Options::default());
    let keys = ["a", "b", "c", "d", "e"];
    for key in keys {
        bench.apply(&put(key, vec![1; 3000]));
    }
    let mut clients = [0, 7].map(|start_revision| {
        let mut client = Client::new(&bench.shared);
        client.create(Create { prev_kv: true, ..watch(all(), start_revision) });
        client
    });
    for key in keys {
        bench.apply(&[(Bytes::from_static(key.as_bytes()), None)]);
    }
    let mut past = Client::new(&bench.shared);
    past.create(Create { prev_kv: true, ..watch(all(), 7) });
    bench.dispatcher.step().unwrap();
    bench.catch_up();
    for client in clients.iter_mut().chain([&mut past]) {
        let mut counts = Vec::new();
        while let Some(item) = client.next() {
            if let Item::Events { count, .. } = item {
                counts.push(count);
            }
            client.check(&bench.store, item);
        }
        assert_eq!(counts, [2, 2, 1]);
        assert_eq!(client.watches[&0].got.len(), keys.len());
    }
}

#[test]
fn compaction_ends_only_watches_that_need_compacted_revisions() {
    let mut bench = Bench::new(Options::default());
    for _ in 0..10 {
        bench.apply(&put("k", "v"));
    }
    bench.store.compact(8);
    let mut client = Client::new(&bench.shared);
    client.create(watch(all(), 0));
    client.create(watch(all(), 7));
    client.create(watch(all(), 8));
    bench.dispatcher.step().unwrap();
    bench.catch_up();
    let mut items: Vec<Item> = std::iter::from_fn(|| client.next()).collect();
    assert!(matches!(&items[..3], [Item::Created { .. }, Item::Created { .. }, Item::Created { .. }]));
    items.drain(..3);
    items.sort_by_key(|item| matches!(item, Item::Events { .. }));
    assert_eq!(items[0], Item::Compacted { id: 1, compact_revision: 8 });
    assert!(matches!(items[1], Item::Events { id: 2, count: 4, .. }));
    assert_eq!(items.len(), 2);

    // Progress requests get no response until the client cancels the ended watch.
    client.stream.ask_progress();
    assert_eq!(client.next(), None);
    client.stream.cancel(1);
    client.stream.ask_progress();
    assert_eq!(client.next(), Some(Item::Canceled { id: 1, revision: 11 }));
    assert_eq!(client.next(), Some(Item::Progress { id: -1, revision: 11 }));
    bench.store.compact(11);
    bench.catch_up();
    assert_eq!(client.next(), None, "synced watches need no compacted revision");
}

/// The number of events that each watch got since the last call, by watch id.
fn counts_of(client: &mut Client) -> Vec<(i64, u32)> {
    let mut counts = std::collections::BTreeMap::new();
    while let Some(item) = client.next() {
        let Item::Events { id, count, .. } = item else { panic!("{item:?} is not an event") };
        *counts.entry(id).or_default() += count;
    }
    counts.into_iter().collect()
}

/// When the store is replaced by that of another member, watches must neither miss an event nor get it twice.
#[test]
fn watches_continue_in_the_new_store_after_a_replacement() {
    let mut bench = Bench::new(Options::default());
    let mut client = Client::new(&bench.shared);
    client.create(watch(all(), 0));
    client.create(watch(all(), 9));
    client.create(watch(all(), 100));
    assert_eq!(std::iter::from_fn(|| client.next()).count(), 3);
    bench.apply(&put("a", "1"));
    bench.dispatcher.step().unwrap();
    assert!(matches!(client.next(), Some(Item::Events { id: 0, revision: 2, count: 1, .. })));
    // This change is published but not dispatched yet. It is read from the new store, with the changes that are only
    // there.
    bench.apply(&put("a", "2"));
    for _ in 0..6 {
        bench.store.apply(&put("b", "3"));
    }
    bench.shared.replaced();
    bench.dispatcher.step().unwrap();
    assert_eq!(client.next(), None);
    bench.catch_up();
    assert_eq!(counts_of(&mut client), [(0, 7), (1, 1)]);
    assert_eq!(bench.shared.table.lock().counts(), Counts { streams: 1, watchers: 3, slow: 0 });
    for _ in 10..=100 {
        bench.apply(&put("a", "4"));
    }
    bench.dispatcher.step().unwrap();
    assert_eq!(counts_of(&mut client), [(0, 91), (1, 91), (2, 1)]);
    client.stream.ask_progress();
    assert_eq!(client.next(), Some(Item::Progress { id: -1, revision: 100 }));
}

/// etcd also ends such a watch when its member receives a snapshot that is compacted above the watch's position.
#[test]
fn a_watch_whose_rest_is_compacted_in_the_new_store_ends() {
    let mut bench = Bench::new(Options { queue_bytes_max: 1000, ..Options::default() });
    let (mut client, mut full) = (Client::new(&bench.shared), Client::new(&bench.shared));
    client.create(watch(KeyRange::Single("quiet".into()), 0));
    client.create(watch(all(), 30));
    full.create(watch(all(), 0));
    for _ in 0..10 {
        bench.apply(&put("k", vec![1; 500]));
        bench.dispatcher.step().unwrap();
    }
    for _ in 0..10 {
        bench.store.apply(&put("k", "new"));
    }
    bench.store.compact(15);
    bench.shared.replaced();
    bench.dispatcher.step().unwrap();
    bench.catch_up();
    // Events between revisions 12 and 14 may be missing.
    assert_eq!(client.next(), Some(Item::Created { id: 0, revision: 1 }));
    assert_eq!(client.next(), Some(Item::Created { id: 1, revision: 1 }));
    assert_eq!(client.next(), Some(Item::Compacted { id: 0, compact_revision: 15 }));
    assert_eq!(client.next(), None);
    // This watcher lagged. First come its queued responses, then the end.
    let mut items = Vec::new();
    loop {
        match full.next() {
            Some(item) => items.push(item),
            None if bench.catch_up.step().unwrap() => {}
            None => break,
        }
    }
    let (last, before) = items.split_last().expect("several items");
    assert_eq!(*last, Item::Compacted { id: 0, compact_revision: 15 });
    assert!(before[1..].iter().all(|item| matches!(item, Item::Events { .. })) && before.len() < 6);
    for _ in 22..=30 {
        bench.apply(&put("k", "on"));
    }
    bench.dispatcher.step().unwrap();
    assert!(matches!(client.next(), Some(Item::Events { id: 1, revision: 30, count: 1, .. })));
}

#[test]
fn ids_are_given_and_kept_as_etcd_does() {
    let bench = Bench::new(Options::default());
    let mut client = Client::new(&bench.shared);
    let with_id = |watch_id| Create { watch_id, ..watch(all(), 0) };
    client.stream.create(&with_id(1));
    client.stream.create(&with_id(0));
    client.stream.create(&with_id(0));
    client.stream.create(&with_id(-7));
    client.stream.create(&with_id(-7));
    client.stream.cancel(2);
    client.stream.cancel(99);
    client.stream.create(&with_id(0));
    let empty = KeyRange::Span { start: "b".into(), end: "b".into() };
    client.stream.create(&watch(empty, 0));
    let created = |id| Item::Created { id, revision: 1 };
    let refused = |reason: &str| Item::Refused { revision: 1, reason: reason.into() };
    let expected = [
        created(1),
        created(0),
        created(2),
        created(-7),
        refused("mvcc: duplicate watch ID provided on the WatchStream"),
        Item::Canceled { id: 2, revision: 1 },
        created(3),
        refused("mvcc: watcher range is empty"),
    ];
    assert_eq!(std::iter::from_fn(|| client.next()).collect::<Vec<_>>(), expected);
}

#[test]
fn progress_waits_for_dispatch_and_for_the_start() {
    let mut bench = Bench::new(Options::default());
    let mut client = Client::new(&bench.shared);
    client.stream.ask_progress();
    assert_eq!(client.next(), None, "without watches there is no progress");
    let create = Create { progress_notify: true, ..watch(all(), 0) };
    client.stream.create(&create);
    assert_eq!(client.next(), Some(Item::Created { id: 0, revision: 1 }));
    client.stream.tick();
    assert_eq!(client.next(), Some(Item::Progress { id: 0, revision: 1 }));
    bench.apply(&put("k", "v"));
    client.stream.ask_progress();
    assert_eq!(client.next(), None, "the put is applied but not dispatched yet");
    bench.dispatcher.step().unwrap();
    assert!(matches!(client.next(), Some(Item::Events { revision: 2, .. })));
    assert_eq!(client.next(), Some(Item::Progress { id: -1, revision: 2 }));
    client.stream.tick();
    assert_eq!(client.next(), None, "there was an event since the last tick");
    client.stream.tick();
    assert_eq!(client.next(), Some(Item::Progress { id: 0, revision: 2 }));

    client.stream.create(&Create { start_revision: 4, ..create });
    assert_eq!(client.next(), Some(Item::Created { id: 1, revision: 2 }));
    bench.apply(&put("k", "v"));
    bench.dispatcher.step().unwrap();
    assert!(matches!(client.next(), Some(Item::Events { id: 0, .. })));
    client.stream.ask_progress();
    client.stream.tick();
    client.stream.tick();
    assert_eq!(client.next(), Some(Item::Progress { id: 0, revision: 3 }), "the other watch has not started");
    assert_eq!(client.next(), None);
}

/// As in etcd, a watch that takes fragments gets up to 1,000 revisions in one response, here 7, however big they are.
#[test]
fn responses_of_a_long_history_are_as_long_as_etcds() {
    let mut bench = Bench::new(Options::default());
    for _ in 0..17 {
        bench.apply(&put("k", vec![1; 1000]));
        bench.apply(&put("other", ""));
    }
    let mut client = Client::new(&bench.shared);
    client.create(Create { fragment: true, ..watch(KeyRange::Single("k".into()), 2) });
    assert_eq!(client.next(), Some(Item::Created { id: 0, revision: 35 }));
    let mut counts = Vec::new();
    loop {
        bench.catch_up();
        let Some(item) = client.next().and_then(|item| client.read(item)) else { break };
        let Item::Events { id: 0, revision, count, .. } = item else { panic!("{item:?}") };
        counts.push((count, revision));
    }
    assert_eq!(counts, [(7, 15), (7, 29), (3, 35)]);
    bench.dispatcher.step().unwrap();
    client.stream.ask_progress();
    assert_eq!(client.next(), Some(Item::Progress { id: -1, revision: 35 }), "it has caught up");
}

/// The events of fifty revisions are queued once for each watcher.
#[test]
fn a_burst_is_one_item() {
    let mut bench = Bench::new(Options::default());
    let mut client = Client::new(&bench.shared);
    client.create(watch(all(), 0));
    client.create(Create { prev_kv: true, ..watch(all(), 0) });
    for _ in 0..50 {
        bench.apply(&put("k", "v"));
    }
    bench.dispatcher.step().unwrap();
    let items: Vec<Item> = std::iter::from_fn(|| client.next()).skip(2).collect();
    assert!(
        items.iter().all(|item| matches!(item, Item::Events { count: 50, revision: 51, separate: true, .. }))
    );
    assert_eq!(items.len(), 2);
}

#[test]
fn a_hundred_thousand_watches_on_a_stream() {
    let mut bench = Bench::new(Options::default());
    let mut client = Client::new(&bench.shared);
    for number in 0..100_000 {
        client.stream.create(&watch(KeyRange::Single(format!("key/{number}").into()), 0));
        assert_eq!(client.next(), Some(Item::Created { id: number, revision: 1 }));
    }
    bench.apply(&put("key/77", "v"));
    bench.dispatcher.step().unwrap();
    assert!(matches!(client.next(), Some(Item::Events { id: 77, .. })));
    assert_eq!(client.next(), None);
    drop(client);
    serve_deferred(&bench.shared, &mut bench.dispatcher);
    assert_eq!(bench.shared.table.lock().counts().watchers, 0);
}

/// Runs the hub with its threads, while other threads write, read and create watches.
#[test]
fn threads_deliver_everything() {
    let seed = 1;
    let store = TestStore::new();
    let options = Options { queue_bytes_max: 3000, inbox_bytes_max: 20_000, ..Options::default() };
    let hub = Hub::start(Arc::new(Source(store.clone())), options).unwrap();
    let last = 600;
    let readers: Vec<_> = (0..4)
        .map(|number| {
            let (hub, store) = (hub.clone(), store.clone());
            thread::spawn(move || {
                let mut rng = StdRng::seed_from_u64(seed + number);
                let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
                runtime.block_on(async {
                    let mut client = Client::from_stream(hub.open());
                    for _ in 0..20 {
                        let now = store.0.lock().revision;
                        let start = if rng.random_bool(0.5) { 0 } else { rng.random_range(1..=now) };
                        client.create(Create { watch_id: 0, ..watch(range(&mut rng), start) });
                        tokio::task::yield_now().await;
                    }
                    // The last write changes this key.
                    client.create(watch(KeyRange::Single("end".into()), 1));
                    loop {
                        let next = poll_fn(|context| client.stream.poll_next(context)).await;
                        let item = next.expect("the hub has not ended");
                        let id = client.watches.len() as i64 - 1;
                        let end = matches!(&item, Item::Events { id: to, .. } if *to == id)
                            && client.creates.is_empty();
                        client.check(&store, item);
                        if end {
                            break;
                        }
                    }
                    // Other events may still arrive, in order. The progress response is the last one.
                    client.stream.ask_progress();
                    while client.progress == 0 {
                        let waiting = poll_fn(|context| match client.stream.poll_next(context) {
                            Poll::Ready(item) => Poll::Ready(item),
                            Poll::Pending => Poll::Ready(None),
                        });
                        match waiting.await {
                            Some(item) => client.check(&store, item),
                            None => {
                                thread::yield_now();
                                client.stream.ask_progress();
                            }
                        }
                    }
                });
            })
        })
        .collect();
    let mut rng = StdRng::seed_from_u64(seed);
    for _ in 0..last {
        if rng.random_bool(0.05) {
            for _ in 0..10 {
                store.apply(&changes(&mut rng));
            }
            hub.replaced();
        }
        hub.publish(store.apply(&changes(&mut rng)).into_iter().collect());
        if rng.random_bool(0.2) {
            thread::yield_now();
        }
    }
    hub.publish(store.apply(&put("end", "")).into_iter().collect());
    for reader in readers {
        reader.join().unwrap();
    }
    while hub.shared.inbox.has_unserved_requests() {
        thread::yield_now();
    }
    assert_eq!(hub.counts(), Counts { streams: 0, watchers: 0, slow: 0 });
}

#[test]
fn the_end_of_the_hub_ends_its_streams() {
    let hub = Hub::start(Arc::new(Source(TestStore::new())), Options::default()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let mut stream = hub.open();
        stream.create(&watch(all(), 0));
        hub.end();
        let mut next = async || poll_fn(|context| stream.poll_next(context)).await;
        assert_eq!(next().await, Some(Item::Created { id: 0, revision: 1 }));
        assert_eq!(next().await, None);
    });
}
