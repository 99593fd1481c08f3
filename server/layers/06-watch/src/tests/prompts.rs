//! Progress after a read.

use super::random::create;
use super::*;

/// Like [`Hub::prompt`], also for a stream that has never asked for progress.
pub(super) fn prompt(shared: &Shared, listeners: &Listeners, key: &[u8], revision: i64) {
    listeners.of(key).iter().for_each(|(watcher, origin)| shared.prompt(*watcher, origin, revision));
}

#[test]
fn only_a_stream_that_has_asked_gets_reports() {
    let store = TestStore::new();
    let shared = Arc::new(Shared::new(Arc::new(Source(store.clone())), Options::default()));
    let hub = Hub::without_threads(shared.clone());
    let mut client = Client::new(&shared);
    let mut dispatcher = Dispatcher::new(shared.clone());
    let range = KeyRange::parse("a/".into(), "a0".into());
    let any = create(&mut StdRng::seed_from_u64(0), 1);
    client.create(Create { range, start_revision: 0, progress_notify: true, ..any });
    assert!(matches!(client.next(), Some(Item::Created { .. })));
    for (revision, has_asked) in [(2, false), (3, true)] {
        if has_asked {
            client.stream.ask_progress();
            assert!(matches!(client.next(), Some(Item::Progress { id: -1, .. })));
        }
        direct::publish(&shared, Vec::from_iter(store.apply(&[("b".into(), Some("v".into()))])));
        dispatcher.step().unwrap();
        hub.prompt(&client.listeners, b"a", revision);
        assert_eq!(client.next().is_some(), has_asked, "revision {revision}");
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
