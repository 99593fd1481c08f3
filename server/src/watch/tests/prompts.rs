//! Progress after a read.

use super::random::create;
use super::*;
use crate::watch::table::asking::PATIENCE;

/// Like [`Hub::prompt`], without the wait for a request.
pub(super) fn prompt(shared: &Shared, listeners: &Listeners, key: &[u8], revision: i64) {
    listeners.of(key).iter().for_each(|(watcher, origin)| shared.prompt(*watcher, origin, revision));
}

/// Regression: a list ended before the answer to kube-apiserver's own request, which then moved its cache further.
#[tokio::test(start_paused = true)]
async fn a_report_waits_only_for_a_request_that_is_due() {
    let store = TestStore::new();
    let shared = Arc::new(Shared::new(Arc::new(Source(store.clone())), Options::default()));
    let hub = Hub::without_threads(shared.clone());
    let mut client = Client::new(&shared);
    let mut dispatcher = Dispatcher::new(shared.clone());
    let range = KeyRange::parse("a/".into(), "a0".into());
    let any = create(&mut StdRng::seed_from_u64(0), 1);
    client.create(Create { range, start_revision: 0, progress_notify: true, ..any });
    assert!(matches!(client.next(), Some(Item::Created { .. })));
    // The pause before a read in ms, whether the client then asks, and the responses: at once, to its request, later.
    let reads = [
        (0, false, [0, 0, 0]),
        (100, false, [0, 0, 0]),
        (0, true, [0, 1, 0]),
        (50, false, [1, 0, 0]),
        (50, true, [0, 1, 0]),
        (100, false, [0, 0, 1]),
        (100, false, [1, 0, 0]),
    ];
    for (revision, (pause, asks, expected)) in (2..).zip(reads) {
        tokio::time::sleep(Duration::from_millis(pause)).await;
        direct::publish(&shared, Vec::from_iter(store.apply(&[("b".into(), Some("v".into()))])));
        dispatcher.step().unwrap();
        hub.prompt(&client.listeners, b"a", revision);
        let at_once = std::iter::from_fn(|| client.next()).count();
        if asks {
            client.stream.ask_progress();
        }
        let answers = std::iter::from_fn(|| client.next()).count();
        tokio::time::sleep(2 * PATIENCE).await;
        let later = std::iter::from_fn(|| client.next()).count();
        assert_eq!([at_once, answers, later], expected, "revision {revision}");
    }
}

#[test]
fn progress_waits_for_the_events_before_it() {
    let store = TestStore::new();
    let shared = Arc::new(Shared::new(Arc::new(Source(store.clone())), Options::default()));
    let mut client = Client::new(&shared);
    let mut dispatcher = Dispatcher::new(shared.clone());
    let range = KeyRange::parse("a/".into(), "a0".into());
    let any = create(&mut StdRng::seed_from_u64(0), 1);
    client.create(Create { range, start_revision: 0, progress_notify: true, no_put: false, ..any });
    assert!(matches!(client.next(), Some(Item::Created { .. })));
    let put = |key: &'static str| Vec::from_iter(store.apply(&[(key.into(), Some("v".into()))]));
    let blocks = [put("a/1"), put("b"), put("b")];
    prompt(&shared, &client.listeners, b"a", 3);
    prompt(&shared, &client.listeners, b"a", 4);
    for (revision, block) in (2..).zip(blocks) {
        assert!(client.next().is_none());
        direct::publish(&shared, block);
        dispatcher.step().unwrap();
        match client.next() {
            Some(Item::Events { .. }) => assert_eq!(revision, 2),
            Some(Item::Progress { revision: told, .. }) => assert!(told == revision && told > 2),
            _ => panic!("no response for revision {revision}"),
        }
    }
    prompt(&shared, &client.listeners, b"a", 4);
    assert!(client.next().is_none(), "the client knows this revision");
    drop(client.stream);
    assert!(client.listeners.of(b"a").is_empty());
}
