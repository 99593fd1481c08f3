//! Random histories: each watcher gets each of its events once, whatever else happens.

use super::*;

fn key(rng: &mut StdRng) -> Bytes {
    let len = rng.random_range(1..3);
    (0..len).map(|_| rng.random_range(b'a'..b'd')).collect()
}

fn range(rng: &mut StdRng) -> KeyRange {
    let a = key(rng);
    let b = key(rng);
    match rng.random_range(0..10) {
        0..4 => KeyRange::Single(a),
        4 => KeyRange::From(a),
        5 => KeyRange::Span { start: a, end: b },
        _ => KeyRange::Span { start: a.clone().min(b.clone()), end: [&a.max(b)[..], b"x"].concat().into() },
    }
}

pub fn create(rng: &mut StdRng, now: i64) -> Create {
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
        small_responses: false,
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
    let mut kept = Vec::new();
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
                direct::publish(&shared, unpublished.drain(..some).collect());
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
                kept.extend(store.compact(now - rng.random_range(0..30)));
            }
            67 if !kept.is_empty() => drop(kept.remove(rng.random_range(0..kept.len()))),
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

#[test]
fn every_event_is_sent_once_in_random_histories() {
    // To repeat one failed history, enter its seed here.
    let only: Option<u64> = None;
    for seed in only.map_or(0..100, |seed| seed..seed + 1) {
        let result = std::panic::catch_unwind(|| random_history(seed, 600));
        assert!(result.is_ok(), "seed {seed}");
    }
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
            let hub = hub.clone();
            let store = store.clone();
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
