//! Runs the hub on a simple store, step by step and with its threads. This file has the parts that the tests share.

mod client;
mod cost;
mod examples;
mod grace;
mod history;
mod previous;
mod prompts;
mod random;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use client::Client;
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::WatchResponse;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use state::{Block, KeyRange};
use tokio::time::Instant;

use super::hub::catch_up::CatchUp;
use super::hub::direct;
use super::hub::dispatch::Dispatcher;
use super::hub::shared::Shared;
use super::settings::RESPONSE_REVISIONS_MAX;
use super::test_store::{Source, TestStore};
use super::*;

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
        small_responses: false,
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
