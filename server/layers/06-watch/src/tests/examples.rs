//! Single situations, with the responses that they must give.

use super::*;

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
    let store = Arc::clone(&bench.store);
    let shared = Arc::clone(&bench.shared);
    let mut client = Client::new(&shared);
    let single = |key: &'static str| watch(KeyRange::Single(key.into()), 0);
    client.create(single("plain"));
    client.create(Create { prev_kv: true, ..single("previous") });
    client.create(Create { prev_kv: true, ..single("cached") });
    (0..=direct::EVENTS_MAX).for_each(|_| client.create(single("many")));
    let mut responses = || std::iter::from_fn(|| client.next()).count();
    responses();
    let publish = |key| direct::publish(&shared, store.apply(&put(key, "1")).into_iter().collect());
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
    let mut slow = Client::new(&bench.shared);
    let mut fast = Client::new(&bench.shared);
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
    let mut stuck = Client::new(&bench.shared);
    let mut reads = Client::new(&bench.shared);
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
    let Bench { shared, store, dispatcher, catch_up } = &mut bench;
    let clients = &mut [stuck];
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
            if let Item::Events { count, .. } | Item::History { count, .. } = item {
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
    assert_eq!(items.extract_if(.., |item| matches!(item, Item::Created { .. })).count(), 3);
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
        let (Item::Events { id, count, .. } | Item::History { id, count, .. }) = item else {
            panic!("{item:?} is not an event")
        };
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
    let mut client = Client::new(&bench.shared);
    let mut full = Client::new(&bench.shared);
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
