//! Progress after a read.

use super::*;

#[test]
fn progress_waits_for_the_events_before_it() {
    let store = TestStore::new();
    let shared = Arc::new(Shared::new(Arc::new(Source(store.clone())), Options::default()));
    let (mut client, mut dispatcher) = (Client::new(&shared), Dispatcher::new(shared.clone()));
    let (range, any) = (KeyRange::parse("a/".into(), "a0".into()), create(&mut StdRng::seed_from_u64(0), 1));
    client.create(Create { range, start_revision: 0, progress_notify: true, no_put: false, ..any });
    assert!(matches!(client.next(), Some(Item::Created { .. })));
    let put = |key: &'static str| Vec::from_iter(store.apply(&[(key.into(), Some("v".into()))]));
    let blocks = [put("a/1"), put("b"), put("b")];
    shared.prompt(&client.listeners, b"a", 3);
    shared.prompt(&client.listeners, b"a", 4);
    for (revision, block) in (2..).zip(blocks) {
        assert!(client.next().is_none());
        shared.publish(block);
        dispatcher.step().unwrap();
        match client.next() {
            Some(Item::Events { .. }) => assert_eq!(revision, 2),
            Some(Item::Progress { revision: told, .. }) => assert!(told == revision && told > 2),
            _ => panic!("no response for revision {revision}"),
        }
    }
    shared.prompt(&client.listeners, b"a", 4);
    assert!(client.next().is_none(), "the client knows this revision");
    drop(client.stream);
    assert!(client.listeners.of(b"a").is_empty());
}
