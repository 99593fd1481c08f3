//! The work of the hub grows no faster than the events that it sends. The tests count the records that it reads.

use super::*;

const WATCHES: usize = 60;
const KEYS_PER_WATCH: usize = 5;
const KEYS: usize = WATCHES * KEYS_PER_WATCH;

type Change = (Bytes, Option<Bytes>);

/// A hub whose queues are full after a few responses.
fn bench() -> Bench {
    Bench::new(Options { queue_bytes_max: 2000, ..Options::default() })
}

fn prefix(watch: usize) -> String {
    format!("{watch:03}/")
}

/// A change of each key, in key order.
fn of_all_keys(value: Option<usize>) -> Vec<Change> {
    let key = |number| format!("{}{}", prefix(number / KEYS_PER_WATCH), number % KEYS_PER_WATCH);
    (0..KEYS).map(|number| (key(number).into(), value.map(|len| vec![1; len].into()))).collect()
}

/// A stream with a watch for each prefix.
fn watch_prefixes(bench: &Bench, like: &Create) -> Client {
    let mut client = Client::new(&bench.shared);
    for number in 0..WATCHES {
        client.create(Create { range: KeyRange::with_prefix(prefix(number).as_bytes()), ..like.clone() });
        take_all(bench, &mut client);
    }
    client
}

/// Takes the queued responses. False if there are none.
fn take_all(bench: &Bench, client: &mut Client) -> bool {
    let items: Vec<Item> = std::iter::from_fn(|| client.next()).collect();
    let any = !items.is_empty();
    items.into_iter().for_each(|item| client.check(&bench.store, item));
    any
}

/// Runs the hub for a client that is slower than the hub. Returns the number of records that were read.
fn deliver(bench: &mut Bench, client: &mut Client) -> usize {
    bench.dispatcher.step().unwrap();
    bench.catch_up();
    while take_all(bench, client) {
        bench.catch_up();
    }
    bench.store.0.lock().reads
}

fn events(client: &Client) -> usize {
    client.watches.values().map(|watched| watched.got.len()).sum()
}

/// Regression: the hub read the previous records for all watches, and then found that the queue was full.
#[test]
fn no_response_is_made_for_a_full_queue() {
    let mut bench = bench();
    bench.apply(&of_all_keys(Some(500)));
    let mut client = watch_prefixes(&bench, &Create { prev_kv: true, ..watch(all(), 0) });
    bench.apply(&of_all_keys(None));
    bench.dispatcher.step().unwrap();
    take_all(&bench, &mut client);
    assert_eq!((events(&client), bench.store.0.lock().reads), (KEYS_PER_WATCH, KEYS_PER_WATCH));
}

/// Regression: each time that the queue had space, the history was read again for all watches of the stream.
#[test]
fn many_watches_of_a_stream_read_the_history_a_few_times() {
    let mut too_many = Vec::new();
    for variant in 0..16 {
        let [one_revision, from_past, prev_kv, fragment] = [1, 2, 4, 8].map(|bit| variant & bit != 0);
        let mut bench = bench();
        bench.apply(&of_all_keys(Some(200)));
        let like = Create { prev_kv, fragment, ..watch(all(), 3) };
        let early = (!from_past).then(|| watch_prefixes(&bench, &like));
        let changes = of_all_keys(Some(200));
        changes.chunks(if one_revision { KEYS } else { 1 }).for_each(|revision| bench.apply(revision));
        bench.apply(&put("other", ""));
        let mut client = early.unwrap_or_else(|| watch_prefixes(&bench, &like));
        let reads = deliver(&mut bench, &mut client);
        assert_eq!(events(&client), KEYS);
        assert_eq!(bench.shared.table.lock().counts().slow, 0);
        if reads > 5 * KEYS {
            too_many.push((variant, reads));
        }
    }
    assert_eq!(too_many, []);
}

/// A sweep for each stream would read the history once for each of them.
#[test]
fn many_streams_with_several_watches_share_their_reads() {
    let mut bench = bench();
    let mut clients: Vec<Client> = (0..WATCHES / 4).map(|_| Client::new(&bench.shared)).collect();
    for number in 0..WATCHES {
        clients[number / 4].create(watch(KeyRange::with_prefix(prefix(number).as_bytes()), 0));
    }
    bench.apply(&of_all_keys(Some(500)));
    bench.dispatcher.step().unwrap();
    while clients.iter_mut().map(|client| take_all(&bench, client)).filter(|any| *any).count() > 0 {
        bench.catch_up();
    }
    assert_eq!(clients.iter().map(events).sum::<usize>(), KEYS);
    let reads = bench.store.0.lock().reads;
    assert!(reads < 7 * KEYS, "{reads} records were read");
}

/// Regression: the postponed response of each watch read the whole revision.
#[test]
fn a_postponed_response_reads_only_its_own_part_of_a_revision() {
    let mut bench = Bench::new(Options::default());
    bench.apply(&of_all_keys(Some(10)));
    bench.apply(&put("other", ""));
    let mut client = watch_prefixes(&bench, &Create { fragment: true, ..watch(all(), 2) });
    let reads = deliver(&mut bench, &mut client);
    assert_eq!(events(&client), KEYS);
    assert!(reads < 3 * KEYS, "{reads} records were read");
}

/// Regression: a postponed response read the previous records of a whole revision for its first fragment.
#[test]
fn a_postponed_response_reads_no_more_than_the_next_fragment() {
    let mut bench = Bench::new(Options::default());
    bench.apply(&of_all_keys(Some(1000)));
    bench.apply(&of_all_keys(None));
    bench.apply(&put("other", ""));
    let mut client = Client::new(&bench.shared);
    client.create(Create { fragment: true, prev_kv: true, ..watch(all(), 3) });
    take_all(&bench, &mut client);
    bench.catch_up();
    let Some(Item::Postponed { response: mut postponed, .. }) = client.next() else { panic!("the deletes") };
    let mut events = BytesMut::new();
    postponed.read(&*client.stream.store(), &mut events, 2000).unwrap();
    assert_eq!(WatchResponse::decode(events).unwrap().events.len(), 2);
}

/// Regression: a watch with a filter began a new scan after each event that its filter had removed.
#[test]
fn a_postponed_response_steps_over_short_gaps() {
    let mut bench = Bench::new(Options::default());
    for _ in 0..20 {
        bench.apply(&put("k", "v"));
        bench.apply(&[("k".into(), None)]);
    }
    let mut client = Client::new(&bench.shared);
    client.create(Create { no_delete: true, prev_kv: true, ..watch(all(), 1) });
    take_all(&bench, &mut client);
    bench.catch_up();
    let Some(Item::Postponed { response: mut postponed, .. }) = client.next() else { panic!("the puts") };
    bench.store.0.lock().scans = 0;
    postponed.read(&*client.stream.store(), &mut BytesMut::new(), 2000).unwrap();
    assert!(postponed.is_read() && postponed.events() > 1);
    assert_eq!(bench.store.0.lock().scans, 1);
}

/// Regression: after a revision that was larger than the inbox, all watchers of the member had to catch up.
#[test]
fn a_large_revision_costs_nothing_for_watches_of_other_keys() {
    let mut bench = Bench::new(Options { inbox_bytes_max: 1000, ..Options::default() });
    let _client = watch_prefixes(&bench, &watch(all(), 0));
    for len in [10, 5000, 10] {
        bench.apply(&put("other", vec![1; len]));
    }
    bench.dispatcher.step().unwrap();
    assert_eq!(bench.shared.table.lock().counts().slow, 0);
}

/// A watch whose filter removes all changes has nothing to wait for.
#[test]
fn a_watch_without_events_does_not_lag() {
    let mut bench = bench();
    let mut client = Client::new(&bench.shared);
    client.create(watch(KeyRange::Single("full".into()), 0));
    client.create(Create { no_put: true, ..watch(KeyRange::Single("k".into()), 0) });
    for change in [put("full", vec![1; 5000]), put("k", "v")] {
        bench.apply(&change);
        bench.dispatcher.step().unwrap();
    }
    assert_eq!(bench.shared.table.lock().counts().slow, 0);
}

/// Regression: a thread that serves clients waited for the table, and so did all its other clients.
#[test]
fn a_stream_never_waits_for_the_table() {
    let mut bench = Bench::new(Options::default());
    let shared = bench.shared.clone();
    let locked = shared.table.lock();
    // Each of these calls would wait forever.
    let mut client = Client::new(&shared);
    client.stream.create(&Create { progress_notify: true, ..watch(all(), 0) });
    client.stream.refuse("no".into());
    client.stream.create(&watch(all(), 0));
    client.stream.cancel(1);
    client.stream.tick();
    drop(Client::new(&shared));
    assert_eq!((client.next(), shared.counts.lock().streams), (None, 0));
    drop(locked);

    // The table is free, but neither a later request nor a later change overtakes the waiting requests.
    client.stream.ask_progress();
    direct::publish(&shared, bench.store.apply(&put("k", "v")).into_iter().collect());
    assert_eq!(client.next(), None);
    bench.dispatcher.step().unwrap();
    let items: Vec<Item> = std::iter::from_fn(|| client.next()).collect();
    let expected = matches!(
        items[..],
        [
            Item::Created { id: 0, revision: 1 },
            Item::Refused { .. },
            Item::Created { id: 1, revision: 1 },
            Item::Canceled { id: 1, .. },
            Item::Progress { id: 0, revision: 1 },
            Item::Events { id: 0, revision: 2, .. },
            Item::Progress { id: -1, revision: 2 },
        ]
    );
    assert!(expected, "{items:?}");
    assert_eq!(shared.table.lock().counts(), Counts { streams: 1, watchers: 1, slow: 0 });
}

/// The API reads no requests while many are deferred. It must learn when they are served, even without a response.
#[test]
fn a_stream_is_woken_when_it_may_read_requests_again() {
    struct Woken(AtomicBool);
    impl std::task::Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    for polls_first in [true, false] {
        let mut bench = Bench::new(Options::default());
        let mut client = Client::new(&bench.shared);
        let locked = bench.shared.table.lock();
        (0..crate::queue::DEFERRED_MAX).for_each(|_| client.stream.cancel(7));
        drop(locked);
        assert!(!client.stream.has_space());
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let mut poll = || client.stream.poll_next(&mut Context::from_waker(&woken.clone().into()));
        assert!(!polls_first || poll().is_pending());
        bench.dispatcher.step().unwrap();
        assert!(polls_first || poll().is_pending());
        assert!(woken.0.load(Ordering::Relaxed) && client.stream.has_space());
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_sweep_counts_as_memory_until_its_client_has_stalled() {
    let mut bench =
        Bench::new(Options { queue_bytes_max: 2000, queues_bytes_max: 50_000, ..Options::default() });
    let mut client = watch_prefixes(&bench, &watch(all(), 0));
    bench.apply(&of_all_keys(Some(200)));
    bench.dispatcher.step().unwrap();
    assert!(!bench.shared.budget.is_full());
    take_all(&bench, &mut client);
    bench.catch_up();
    assert!(bench.shared.budget.is_full());
    tokio::time::advance(http2::STALL_MAX).await;
    bench.shared.finish_delivery(bench.shared.table.lock());
    assert!(!bench.shared.budget.is_full());
}

/// Regression: each stream that read nothing kept its own copy of a long response, also far beyond the limit.
#[test]
fn overdrawn_queues_get_long_responses_only_postponed() {
    for start_revision in [0, 2] {
        let mut bench = Bench::new(Options { queues_bytes_max: 10_000, ..Options::default() });
        let changes = of_all_keys(Some(1000));
        if start_revision > 0 {
            bench.apply(&changes);
        }
        let watch_prefix = |number| {
            let mut client = Client::new(&bench.shared);
            client.create(watch(KeyRange::with_prefix(prefix(number).as_bytes()), start_revision));
            take_all(&bench, &mut client);
            client
        };
        let mut clients: Vec<_> = (0..WATCHES).map(watch_prefix).collect();
        if start_revision == 0 {
            bench.apply(&changes);
        }
        bench.dispatcher.step().unwrap();
        bench.catch_up();
        let mut made = 0;
        for client in &mut clients {
            let item = client.next().expect("each watch has a response");
            made += usize::from(!matches!(item, Item::Postponed { .. }));
            client.check(&bench.store, item);
            assert_eq!(events(client), KEYS_PER_WATCH);
        }
        assert_eq!(made, 4, "20,000 bytes are four responses");
    }
}

/// Regression: watches from the distant past took both sweeps, and a watch of the last revision waited for the whole history.
#[test]
fn a_watch_near_the_end_does_not_wait_for_those_far_behind() {
    let mut bench = bench();
    of_all_keys(Some(10)).chunks(1).for_each(|revision| bench.apply(revision));
    bench.dispatcher.step().unwrap();
    let mut far = Client::new(&bench.shared);
    for _ in 0..2 {
        far.create(watch(KeyRange::Single("missing".into()), 2));
        bench.catch_up.step().unwrap();
    }
    let mut near = Client::new(&bench.shared);
    near.create(watch(all(), KEYS as i64));
    while events(&near) < 2 {
        bench.catch_up.step().unwrap();
        take_all(&bench, &mut near);
    }
    let reads = bench.store.0.lock().reads;
    assert!(reads < KEYS / 4, "{reads} records were read");
}

/// Regression: one step read thousands of large records, and the other sweeps waited.
#[test]
fn a_step_reads_few_large_records() {
    let mut bench = bench();
    of_all_keys(Some(2_000))[..10].chunks(1).for_each(|revision| bench.apply(revision));
    let mut client = Client::new(&bench.shared);
    client.create(watch(KeyRange::Single("missing".into()), 2));
    bench.catch_up.step().unwrap();
    assert_eq!(bench.store.0.lock().reads, 3);
}
