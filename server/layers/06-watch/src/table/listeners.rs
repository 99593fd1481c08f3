//! The watches with `progress_notify` of one connection. A read on that connection can make them report their progress.
//!
//! For a consistent read, kube-apiserver reads the revision, and waits until its watch has reached it. By itself, it asks the
//! watch only every 100 ms. From 1.38 on, it also waits for the revision of a transaction that has conflicted.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use state::KeyRange;

use crate::changes::index::{Index, Slot};
use crate::changes::matcher::WatcherKey;
use crate::queue::Queue;

slotmap::new_key_type! {
    /// Names a stream. The key of a removed stream never finds a later one.
    pub struct StreamKey;
}

/// The part of a stream that is used without the table's mutex.
pub struct Origin {
    pub queue: Arc<Queue>,
    /// The listeners of the stream's connection.
    pub listeners: Arc<Listeners>,
    /// True once the client has asked for progress. Only such a client gets reports after its reads: another one may read again
    /// after each response, and would never come to rest.
    pub has_asked: AtomicBool,
    /// Set when the first request is served.
    pub key: OnceLock<StreamKey>,
}

impl Origin {
    pub fn new(queue: Queue, listeners: Arc<Listeners>) -> Arc<Self> {
        Arc::new(Self {
            queue: Arc::new(queue),
            listeners,
            has_asked: AtomicBool::new(false),
            key: OnceLock::new(),
        })
    }
}

/// A read concerns at most this many watches, so that it stays cheap. The others report when they are asked.
const PROMPTED_MAX: usize = 16;

/// These watches by their ranges, each with its stream.
pub struct Listeners(Mutex<Index<BTreeMap<WatcherKey, Arc<Origin>>>>);

/// Keeps a watcher among the [`Listeners`].
pub struct Listening {
    listeners: Arc<Listeners>,
    slot: Slot,
    watcher: WatcherKey,
    /// The client knows that it has all events up to this revision.
    pub told: i64,
    /// The latest revision that a read waits for.
    pub awaited: Option<i64>,
}

impl Default for Listeners {
    fn default() -> Self {
        Self(Mutex::new(Index::new()))
    }
}

impl Listeners {
    /// The memory for one watch.
    pub const ENTRY_BYTES: usize = 384;

    /// The watches of a key, and those of the folder with its name: kube-apiserver reads `/registry/pods` and watches
    /// `/registry/pods/`.
    pub(crate) fn of(&self, key: &[u8]) -> Vec<(WatcherKey, Arc<Origin>)> {
        let index = self.0.lock();
        let mut slots = Vec::new();
        if index.any().is_some() {
            index.find_containing(key, PROMPTED_MAX, &mut slots);
            index.find_containing(&[key, b"/"].concat(), PROMPTED_MAX, &mut slots);
            slots.sort_unstable();
            slots.dedup();
        }
        let watchers = slots.into_iter().flat_map(|slot| index.get(slot)).take(PROMPTED_MAX);
        watchers.map(|(watcher, origin)| (*watcher, Arc::clone(origin))).collect()
    }
}

impl Listening {
    pub fn new(origin: &Arc<Origin>, watcher: WatcherKey, range: &KeyRange, told: i64) -> Box<Self> {
        let mut index = origin.listeners.0.lock();
        let slot = index.entry(range);
        index.get_mut(slot).insert(watcher, Arc::clone(origin));
        Box::new(Self { listeners: Arc::clone(&origin.listeners), slot, watcher, told, awaited: None })
    }

    /// The watcher has a new key, and its client knows only an earlier revision.
    pub fn rewind(&mut self, watcher: WatcherKey, told: i64) {
        let mut index = self.listeners.0.lock();
        let watchers = index.get_mut(self.slot);
        let origin = watchers.remove(&self.watcher);
        watchers.extend(origin.map(|origin| (watcher, origin)));
        self.watcher = watcher;
        self.told = told;
        self.awaited = None;
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        let mut index = self.listeners.0.lock();
        index.get_mut(self.slot).remove(&self.watcher);
        if index.get(self.slot).is_empty() {
            index.remove(self.slot);
        }
    }
}
