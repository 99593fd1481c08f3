//! The responses of a watch that begins in the past end where etcd's end. In tests, that is after 7 revisions.

use super::*;

/// The number of events and the header's revision of each response, for a client that reads when the hub has nothing to do.
fn responses(bench: &mut Bench, client: &mut Client) -> Vec<(u32, i64)> {
    let mut responses = Vec::new();
    loop {
        bench.dispatcher.step().unwrap();
        bench.catch_up();
        let Some(item) = client.next().and_then(|item| client.read(item)) else { return responses };
        if let Item::Events { count, revision, .. } = item {
            responses.push((count, revision));
        }
    }
}

fn of_k(start_revision: i64) -> Create {
    watch(KeyRange::Single("k".into()), start_revision)
}

/// Regression: a program read the history until an event had the header's revision, and stopped after the first response.
#[test]
fn a_response_has_etcds_revisions_and_header() {
    for variant in 0..32 {
        let [fragment, prev_kv, no_delete, no_memory, full_queue] =
            [1, 2, 4, 8, 16].map(|bit| variant & bit != 0);
        let mut bench = Bench::new(Options {
            queues_bytes_max: if no_memory { 1000 } else { usize::MAX },
            queue_bytes_max: if full_queue { 1 } else { usize::MAX },
            ..Options::default()
        });
        for _ in 0..17 {
            bench.apply(&put("k", vec![1; 400]));
            bench.apply(&put("other", vec![1; 2000]));
        }
        let mut client = Client::new(&bench.shared);
        client.create(Create { fragment, prev_kv, no_delete, ..of_k(2) });
        assert_eq!(responses(&mut bench, &mut client), [(7, 35), (7, 35), (3, 35)], "variant {variant}");
        client.stream.ask_progress();
        assert_eq!(client.next(), Some(Item::Progress { id: -1, revision: 35 }), "it has caught up");
        assert_eq!(bench.shared.budget.used(), 0);
    }
}

#[test]
fn a_response_that_ends_for_its_size_has_a_header_before_the_next_event() {
    let mut bench = Bench::new(Options::default());
    for len in [3000, 3000, 3000, RESPONSE_BYTES_MAX, 10, 10] {
        bench.apply(&put("k", vec![1; len]));
        bench.apply(&put("other", ""));
    }
    let mut client = Client::new(&bench.shared);
    client.create(of_k(2));
    assert_eq!(responses(&mut bench, &mut client), [(2, 5), (1, 7), (1, 9), (2, 13)]);
}

#[test]
fn revisions_count_before_the_filter() {
    let mut bench = Bench::new(Options::default());
    for _ in 0..7 {
        bench.apply(&put("k", "v"));
        bench.apply(&[("k".into(), None)]);
    }
    let mut client = Client::new(&bench.shared);
    client.create(Create { no_put: true, ..of_k(2) });
    assert_eq!(responses(&mut bench, &mut client), [(3, 15), (4, 15)]);
}

/// The filter removes all events of some steps, and the last revisions of some responses.
#[test]
fn drafts_of_events_and_of_positions_end_at_the_same_revisions() {
    for deletes in (0..1_u32 << 20).step_by(4099) {
        let [of_events, of_positions] = [usize::MAX, 0].map(|queues_bytes_max| {
            let mut bench = Bench::new(Options { queues_bytes_max, ..Options::default() });
            for number in 0..40 {
                let key = Bytes::from(format!("k{number}"));
                bench.apply(&[(key.clone(), Some("v".into())), ("other".into(), Some("v".into()))]);
                if deletes >> (number / 2) & 1 == 1 && number % 5 < 2 {
                    bench.apply(&[(key, None)]);
                }
            }
            let mut client = Client::new(&bench.shared);
            client.create(Create { no_put: true, ..watch(KeyRange::with_prefix(b"k"), 2) });
            responses(&mut bench, &mut client)
        });
        assert_eq!(of_events, of_positions, "{deletes:b}");
    }
}

/// Regression: each watcher with a filter or with fragments read the history again for itself.
#[test]
fn watchers_with_a_filter_or_fragments_share_the_reads() {
    for like in [Create { no_delete: true, ..of_k(2) }, Create { fragment: true, ..of_k(2) }] {
        let mut bench = Bench::new(Options::default());
        (0..30).for_each(|_| bench.apply(&put("k", "v")));
        let mut clients = [(); 20].map(|()| Client::new(&bench.shared));
        clients.iter_mut().for_each(|client| client.create(like.clone()));
        for client in &mut clients {
            assert_eq!(responses(&mut bench, client), [(7, 31), (7, 31), (7, 31), (7, 31), (2, 31)]);
        }
        assert!(bench.store.0.lock().reads < 60);
    }
}

#[test]
fn a_large_response_with_fragments_is_whole_and_keeps_no_events() {
    let mut bench = Bench::new(Options::default());
    (0..9).for_each(|_| bench.apply(&put("k", vec![1; 3000])));
    let mut client = Client::new(&bench.shared);
    client.create(Create { fragment: true, ..of_k(2) });
    bench.catch_up();
    assert!(bench.shared.budget.used() < 3000, "{}", bench.shared.budget.used());
    assert_eq!(responses(&mut bench, &mut client), [(7, 10), (2, 10)]);
}

/// In etcd, only a new store makes such a watcher catch up.
#[test]
fn a_live_watcher_gets_etcds_responses_only_after_a_replacement() {
    for is_replaced in [false, true] {
        let mut bench = Bench::new(Options { inbox_bytes_max: 0, ..Options::default() });
        let mut client = Client::new(&bench.shared);
        client.create(of_k(0));
        (0..10).for_each(|_| bench.apply(&put("k", "v")));
        if is_replaced {
            bench.shared.replaced();
        }
        assert_eq!(responses(&mut bench, &mut client), [(7, if is_replaced { 11 } else { 8 }), (3, 11)]);
    }
}

/// Regression: after a start, a watch was created at revision 5, and then got responses with the revisions 3, 4 and 5.
#[test]
fn a_header_does_not_go_back_when_the_dispatcher_skips_older_revisions() {
    let mut bench = Bench::new(Options::default());
    bench.apply(&put("k", "v"));
    bench.shared.replaced();
    // The inbox keeps changes only while a stream is open.
    let mut client = Client::new(&bench.shared);
    (0..3).for_each(|_| bench.apply(&put("k", "v")));
    client.create(of_k(3));
    bench.dispatcher.step().unwrap();
    bench.catch_up();
    assert!(matches!(client.next(), Some(Item::Created { revision: 5, .. })));
    let events = client.next();
    // With `separate`, each revision would be a response with its own header.
    assert!(
        matches!(events, Some(Item::Events { revision: 5, count: 3, separate: false, .. })),
        "{events:?}"
    );
    client.stream.ask_progress();
    assert_eq!(client.next(), Some(Item::Progress { id: -1, revision: 5 }), "it has caught up");
}

#[test]
fn watchers_of_one_range_share_the_reads_and_the_memory() {
    let mut bench = Bench::new(Options::default());
    (0..7).for_each(|_| bench.apply(&put("k", vec![1; 1000])));
    let mut clients = [(); 20].map(|()| Client::new(&bench.shared));
    clients.iter_mut().for_each(|client| client.create(of_k(2)));
    bench.catch_up();
    assert!(bench.store.0.lock().reads < 14);
    assert!((7000..20_000).contains(&bench.shared.budget.used()), "{}", bench.shared.budget.used());
    for client in &mut clients {
        assert_eq!(responses(&mut bench, client), [(7, 8)]);
    }
}

#[test]
fn watchers_of_many_ranges_stay_within_the_budget() {
    const BUDGET: usize = 100_000;
    let mut bench = Bench::new(Options { queues_bytes_max: BUDGET, ..Options::default() });
    (0..14).for_each(|_| bench.apply(&put("k", vec![1; 1000])));
    let mut clients = [(); 100].map(|()| Client::new(&bench.shared));
    for (number, client) in clients.iter_mut().enumerate() {
        client.create(watch(KeyRange::From(format!("a{number}").into()), 2));
    }
    while bench.catch_up.step().unwrap() {
        assert!(bench.shared.budget.used() < 2 * BUDGET, "{}", bench.shared.budget.used());
    }
    for client in &mut clients {
        assert_eq!(responses(&mut bench, client), [(7, 15), (7, 15)]);
    }
}

/// Regression: with an overdrawn budget, a response ended early, so a program that reads until the header's revision stopped.
#[test]
fn a_response_has_all_its_revisions_while_the_budget_is_overdrawn() {
    const BUDGET: usize = 100_000;
    let mut bench = Bench::new(Options { queues_bytes_max: BUDGET, ..Options::default() });
    // No two wanted records are neighbours: a delete and another key lie between them.
    for round in 0..10 {
        let changes = (0..20).flat_map(|number| {
            let put = format!("k{}{number}", round % 2);
            let delete = format!("k{}{number}", (round + 1) % 2);
            [
                (put.into(), Some("v".into())),
                (delete.into(), None),
                (format!("other{number}").into(), Some("v".into())),
            ]
        });
        bench.apply(&Vec::from_iter(changes));
    }
    let _others = bench.shared.budget.reserve(2 * BUDGET);
    let mut client = Client::new(&bench.shared);
    client.create(Create { no_delete: true, ..watch(KeyRange::with_prefix(b"k"), 2) });
    bench.catch_up();
    let used = bench.shared.budget.used() - 2 * BUDGET;
    assert!(used < 1000, "140 positions need {used} bytes");
    assert_eq!(responses(&mut bench, &mut client), [(140, 11), (60, 11)]);
}
