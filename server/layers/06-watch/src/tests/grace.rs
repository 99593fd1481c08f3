//! Compactions while a watcher lags that was up to date.

use futures::FutureExt;

use super::*;
use crate::hub::grace::{self, HOLD_MAX, PAUSE_MAX};

const BURST: usize = 40;

/// A watcher whose queue has only the beginning of a burst.
fn lagging(start_revision: i64) -> (Bench, Client) {
    let mut bench = Bench::new(Options { queue_bytes_max: 1000, ..Options::default() });
    let mut client = Client::new(&bench.shared);
    bench.apply(&put("k", "v"));
    client.create(Create { prev_kv: true, ..watch(all(), start_revision) });
    for _ in 0..BURST {
        bench.apply(&put("k", vec![0; 2000]));
        bench.dispatcher.step().unwrap();
    }
    (bench, client)
}

/// Compacts this many revisions before the newest one. The future holds the history.
fn compact(bench: &Bench, before: i64) -> impl Future<Output = ()> + Unpin + use<> {
    let now = bench.store.0.lock().revision;
    Box::pin(grace::keep(bench.shared.clone(), bench.store.compact(now - before).unwrap()))
}

fn read_all(bench: &mut Bench, client: &mut Client) {
    let Bench { store, shared, dispatcher, catch_up } = bench;
    settle(shared, store, dispatcher, catch_up, std::slice::from_mut(client), Vec::new());
}

/// Regression: the watch ended after 8 MiB of events, where etcd's buffer had room for all of them.
#[tokio::test(start_paused = true)]
async fn a_live_watcher_gets_a_burst_that_was_compacted_twice() {
    let (mut bench, mut client) = lagging(0);
    let mut kept = [compact(&bench, 20), compact(&bench, 0)];
    assert!(kept.iter_mut().all(|kept| kept.now_or_never().is_none()));
    client.create(watch(all(), 30));
    read_all(&mut bench, &mut client);
    assert_eq!(client.watches[&0].got.len(), BURST);
    assert!(client.watches[&1].compacted && client.watches[&1].got.is_empty(), "a new watch gets none of it");

    let caught_up = Instant::now();
    futures::future::join_all(kept).await;
    assert!(caught_up.elapsed() < PAUSE_MAX);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_nothing_holds_the_history_for_a_short_time() {
    let (mut bench, mut client) = lagging(0);
    let began = Instant::now();
    compact(&bench, 0).await;
    assert_eq!(began.elapsed().as_secs(), PAUSE_MAX.as_secs());
    read_all(&mut bench, &mut client);
    assert!(client.watches[&0].compacted);
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_holds_it_for_longer_but_not_forever() {
    let (mut bench, mut client) = lagging(0);
    for _ in 0..HOLD_MAX.as_secs() {
        bench.apply(&put("k", vec![0; 2000]));
    }
    let began = Instant::now();
    let mut kept = compact(&bench, 0);
    while tokio::time::timeout(PAUSE_MAX / 2, &mut kept).await.is_err() {
        let item = client.next().unwrap();
        client.check(&bench.store, item);
        bench.catch_up();
    }
    assert_eq!(began.elapsed().as_secs(), HOLD_MAX.as_secs());
}

/// Regression: the watch ended at the 17th compaction.
#[tokio::test(start_paused = true)]
async fn a_live_watcher_survives_a_compaction_after_each_change() {
    let (mut bench, mut client) = lagging(0);
    let mut kept = Vec::from_iter((0..BURST as i64).rev().map(|before| compact(&bench, before)));
    kept.retain_mut(|kept| kept.now_or_never().is_none());
    assert!(kept.len() > BURST / 2);
    read_all(&mut bench, &mut client);
    assert_eq!(client.watches[&0].got.len(), BURST);
}

/// Regression: one slow watcher filled the disk, and the member refused all puts.
#[tokio::test(start_paused = true)]
async fn the_history_goes_when_later_writes_need_its_space() {
    let (bench, _client) = lagging(0);
    let hub = Hub::without_threads(bench.shared.clone());
    hub.limit_kept_history(5000);
    let mut kept = compact(&bench, 0);
    for is_kept in [true, true, false] {
        hub.publish(bench.store.apply(&put("k", vec![0; 2000])).into_iter().collect());
        assert_eq!(tokio::time::timeout(PAUSE_MAX / 8, &mut kept).await.is_err(), is_kept);
    }
    hub.limit_kept_history(0);
    assert!(compact(&bench, 0).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_watcher_that_was_never_up_to_date_holds_nothing() {
    let (bench, _client) = lagging(1);
    assert!(compact(&bench, 0).now_or_never().is_some());
}
