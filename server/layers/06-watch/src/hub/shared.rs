//! The state that the threads of the hub and the streams share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::grace;
use super::inbox::Inbox;
use super::request::{Deferred, Request};
use crate::changes::budget::Budget;
use crate::changes::matcher::WatcherKey;
use crate::changes::store::Store;
use crate::queue;
use crate::queue::item::Item;
use crate::settings::Options;
use crate::table::listeners::Origin;
use crate::table::{Counts, Table};

/// The shortest time between two checks for clients that read nothing.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many watchers a closing stream removes at once, because the mutex is held meanwhile.
const CLOSES_PER_STEP: usize = if cfg!(test) { 4 } else { 1024 };

pub struct Shared {
    pub store: Arc<dyn Store>,
    pub options: Options,
    pub inbox: Inbox,
    pub budget: Arc<Budget>,
    /// Only the threads of the hub wait for this mutex.
    pub table: Mutex<Table>,
    pub counts: Arc<Mutex<Counts>>,
    /// Wakes the thread `watch-catchup` when a watcher has to catch up.
    pub behind: Notify,
    pub grace: grace::Limits,
    /// When clients that read nothing were last searched.
    stuck_checked: Mutex<Instant>,
    ended: AtomicBool,
}

impl Shared {
    pub fn new(store: Arc<dyn Store>, options: Options) -> Self {
        let revision = store.view().revision();
        let counts = Arc::<Mutex<Counts>>::default();
        let budget = Budget::new(options.queues_bytes_max);
        Self {
            store,
            options,
            inbox: Inbox::new(revision),
            table: Mutex::new(Table::new(revision, budget.clone(), counts.clone())),
            budget,
            counts,
            behind: Notify::new(),
            grace: grace::Limits::new(),
            stuck_checked: Mutex::new(Instant::now()),
            ended: AtomicBool::new(false),
        }
    }

    /// Serves a request at once, or defers it.
    pub fn request(&self, origin: &Arc<Origin>, request: Request) {
        if !origin.queue.has_deferred()
            && let Some(mut table) = self.table.try_lock()
        {
            self.serve(origin, request, &mut table);
        } else {
            self.defer(origin, request);
        }
    }

    /// Serves deferred requests, and wakes their streams.
    pub fn serve_deferred(&self, requests: Vec<Deferred>) {
        if requests.is_empty() {
            return;
        }
        let mut to_wake = Vec::with_capacity(requests.len());
        let mut table = self.table.lock();
        for Deferred { origin, request } in requests {
            self.serve(&origin, request, &mut table);
            origin.queue.deferred_served();
            to_wake.push(origin.queue.clone());
        }
        self.inbox.served(to_wake.len());
        Table::unlock_and_wake(table);
        queue::wake(&mut to_wake);
    }

    /// Lets a watcher report its progress once this revision is dispatched.
    pub fn prompt(&self, watcher: WatcherKey, origin: &Arc<Origin>, revision: i64) {
        if origin.queue.accepts_requests() {
            self.request(origin, Request::Prompt(watcher, revision));
            queue::wake(&mut vec![Arc::clone(&origin.queue)]);
        }
    }

    pub fn replaced(&self) {
        self.inbox.replaced(self.store.view().revision());
    }

    pub fn ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
        self.inbox.end();
        self.behind.notify_one();
        self.serve_deferred(self.inbox.take_requests());
        let mut queues = self.table.lock().queues();
        queues.iter().for_each(|queue| queue.close());
        queue::wake(&mut queues);
    }

    /// Unlocks the table, and wakes the streams that have got responses. If the budget is full, frees the queues whose
    /// clients read nothing.
    pub fn finish_delivery(&self, table: MutexGuard<'_, Table>) {
        Table::unlock_and_wake(table);
        if self.budget.is_full() {
            self.free_stalled_queues();
        }
    }

    fn serve(&self, origin: &Arc<Origin>, request: Request, table: &mut Table) {
        let stream = *origin.key.get_or_init(|| table.open(origin.queue.clone()));
        let now = || self.store.view().revision();
        let mut behind = false;
        match request {
            // `Shared::end` closes only the queues that the table has.
            Request::Open if self.ended() => origin.queue.close(),
            Request::Open => {}
            Request::Create { create, asked_at } => behind = table.create(stream, origin, create, asked_at),
            Request::Refuse(reason) => origin.queue.push(Item::Refused { revision: now(), reason }),
            Request::Cancel(id) => table.cancel(stream, id, now()),
            Request::Progress => table.ask_progress(stream, now()),
            Request::Tick => table.tick(stream),
            Request::Prompt(watcher, revision) => table.prompt(watcher, revision),
            Request::Resume => behind = table.resume(stream),
            Request::Sent(watcher) => behind = table.wait_for_sweep(watcher),
            Request::Compacted(watcher) => table.compacted(watcher),
            Request::Close if table.close(stream, CLOSES_PER_STEP) => self.inbox.close(),
            Request::Close => self.defer(origin, request),
        }
        if behind {
            self.behind.notify_one();
        }
    }

    fn defer(&self, origin: &Arc<Origin>, request: Request) {
        origin.queue.request_deferred();
        if !self.inbox.defer(Deferred { origin: origin.clone(), request }) {
            origin.queue.deferred_served();
            origin.queue.close();
        }
    }

    fn free_stalled_queues(&self) {
        let now = Instant::now();
        {
            let mut stuck_checked = self.stuck_checked.lock();
            if now.saturating_duration_since(*stuck_checked) < STUCK_CHECK_INTERVAL {
                return;
            }
            *stuck_checked = now;
        }
        let mut table = self.table.lock();
        let streams = table.take_back(queue::SHARE_BYTES, now);
        Table::unlock_and_wake(table);
        if streams > 0 {
            tracing::warn!(
                streams,
                "watch clients read nothing; they will get their events from the history"
            );
        }
    }
}
