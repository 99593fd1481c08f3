//! A simple store in memory, only for tests.

use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use proto::mvccpb::{Event, KeyValue, event::EventType};
use state::{Block, Fault, Revision};

use super::changes::store::{Record, Store, View};

/// Keeps every record in a map. A compaction at once deletes all records that it may delete.
#[derive(Default)]
pub struct TestStore(pub(super) Mutex<History>);

#[derive(Clone, Default)]
pub(super) struct History {
    pub(super) revision: i64,
    pub(super) compacted: i64,
    rows: BTreeMap<Revision, (bool, KeyValue)>,
    /// A copy of the store from before the last compaction.
    uncompacted: Weak<TestStore>,
    /// All changes since the start. Compactions do not remove them.
    pub(super) changes: Vec<PastEvent>,
    /// The number of records that views have read.
    pub(super) reads: usize,
    /// The number of scans that views have begun.
    pub(super) scans: usize,
    /// Runs before each read of a previous record.
    pub(super) before_previous: Option<Arc<dyn Fn() + Send + Sync>>,
}

#[derive(Clone)]
#[cfg_attr(not(test), expect(dead_code, reason = "only the tests of this crate read the changes"))]
pub(super) struct PastEvent {
    pub(super) revision: i64,
    pub(super) key: Bytes,
    pub(super) event: Event,
}

struct TestStoreView {
    store: Arc<TestStore>,
    revision: i64,
    compacted: i64,
    uncompacted: Weak<TestStore>,
}

/// Gives the hub views of the store.
pub struct Source(pub Arc<TestStore>);

impl Store for Source {
    fn view(&self) -> Box<dyn View> {
        let history = self.0.0.lock();
        Box::new(TestStoreView {
            store: self.0.clone(),
            revision: history.revision,
            compacted: history.compacted,
            uncompacted: history.uncompacted.clone(),
        })
    }
}

impl View for TestStoreView {
    fn revision(&self) -> i64 {
        self.revision
    }

    fn compacted(&self) -> i64 {
        self.compacted
    }

    fn before_compaction(&self) -> Option<Box<dyn View>> {
        Some(Source(self.uncompacted.upgrade()?).view())
    }

    fn scan(&self, from: Revision, visit: &mut dyn FnMut(Record) -> ControlFlow<()>) -> Result<(), Fault> {
        let rows: Vec<_> = {
            let mut history = self.store.0.lock();
            history.scans += 1;
            history.rows.range(from..).map(|(revision, row)| (*revision, row.clone())).collect()
        };
        for (revision, (tombstone, kv)) in rows {
            if revision.main > self.revision {
                break;
            }
            self.store.0.lock().reads += 1;
            let kv = if tombstone { KeyValue { key: kv.key, ..Default::default() } } else { kv };
            if visit(Record { revision, tombstone, kv: kv.encode_to_vec().into() }).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn replaced_row(&self, revision: Revision, _: Revision) -> Result<Option<Bytes>, Fault> {
        let history = self.store.read_previous();
        Ok(history.rows.get(&revision).map(|(_, kv)| kv.encode_to_vec().into()))
    }

    fn is_cached(&self, revision: Revision) -> bool {
        self.store.0.lock().rows.get(&revision).is_some_and(|(_, kv)| kv.key == "cached")
    }

    fn previous(&self, key: &[u8], before: i64) -> Result<Option<Bytes>, Fault> {
        let history = self.store.read_previous();
        let before = Revision { main: before, sub: 0 };
        let last = history.rows.range(..before).rev().find(|(_, (_, kv))| kv.key == key);
        Ok(last.filter(|(_, (tombstone, _))| !tombstone).map(|(_, (_, kv))| kv.encode_to_vec().into()))
    }
}

impl TestStore {
    /// An empty store.
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(History { revision: 1, compacted: -1, ..Default::default() })))
    }

    fn read_previous(&self) -> MutexGuard<'_, History> {
        let before = self.0.lock().before_previous.clone();
        before.inspect(|run| run());
        let mut history = self.0.lock();
        history.reads += 1;
        history
    }

    /// Changes keys in one revision: puts those with a value, deletes those without.
    pub fn apply(&self, changes: &[(Bytes, Option<Bytes>)]) -> Option<Block> {
        let mut history = self.0.lock();
        let main = history.revision + 1;
        let mut events = Vec::new();
        for (key, value) in changes {
            let last = history.rows.iter().rev().find(|(_, (_, kv))| kv.key == key);
            let live = last.filter(|(_, (tombstone, _))| !tombstone).map(|(at, (_, kv))| (*at, kv.clone()));
            let revision = Revision { main, sub: events.len() as i64 };
            let delete = value.is_none();
            let kv = match value {
                None if live.is_none() => continue,
                None => KeyValue { key: key.clone(), mod_revision: main, ..Default::default() },
                Some(value) => KeyValue {
                    key: key.clone(),
                    value: value.clone(),
                    mod_revision: main,
                    create_revision: live.as_ref().map_or(main, |(_, kv)| kv.create_revision),
                    version: live.as_ref().map_or(1, |(_, kv)| kv.version + 1),
                    lease: 0,
                },
            };
            let r#type = if delete { EventType::Delete } else { EventType::Put }.into();
            let previous = live.as_ref().map(|(at, _)| *at);
            // As in etcd: the record before the whole revision, and none for a put that creates the key.
            let before =
                history.rows.range(..Revision { main, sub: 0 }).rev().find(|(_, (_, kv))| kv.key == key);
            let before = before.filter(|(_, (tombstone, _))| !tombstone).map(|(_, (_, kv))| kv.clone());
            let prev_kv = before.filter(|_| delete || kv.create_revision < main);
            let row = kv.encode_to_vec().into();
            let previous_len = live.map_or(0, |(_, kv)| kv.encoded_len() as u32);
            events.push(state::Event { key: key.clone(), kv: row, delete, previous, previous_len });
            history.rows.insert(revision, (delete, kv.clone()));
            let event = Event { r#type, kv: Some(kv), prev_kv };
            history.changes.push(PastEvent { revision: main, key: key.clone(), event });
        }
        if events.is_empty() {
            return None;
        }
        history.revision = main;
        Some(Block { revision: main, events })
    }

    /// Compacts up to this revision. Returns a view from before, unless nothing changes.
    pub fn compact(&self, revision: i64) -> Option<Box<dyn View>> {
        let mut history = self.0.lock();
        if revision <= history.compacted || revision > history.revision {
            return None;
        }
        let copy = Arc::new(Self(Mutex::new(history.clone())));
        history.uncompacted = Arc::downgrade(&copy);
        history.compacted = revision;
        let mut newest: HashMap<Bytes, Revision> = HashMap::new();
        for (at, (_, kv)) in history.rows.iter().filter(|(at, _)| at.main <= revision) {
            newest.insert(kv.key.clone(), *at);
        }
        history.rows.retain(|at, (tombstone, kv)| {
            at.main > revision || newest[&kv.key] == *at && (!*tombstone || at.main == revision)
        });
        Some(Source(copy).view())
    }
}
