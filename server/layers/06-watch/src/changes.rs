//! The changes that go to the watchers together. Each one is encoded only once.
//!
//! There are two encodings, with and without the previous record. Each one is made when the first watcher needs it.

pub mod budget;
pub mod encoding;
pub mod index;
pub mod matcher;
pub mod previous;
pub mod store;
pub mod uncompacted;

use bytes::Bytes;
use encoding::{created_at, deleted, encode};
use mutants::Mutant;
use state::{Block, Fault, Revision};
use store::{Record, View};

/// Changes in the order of their revisions. A revision is never split.
#[derive(Default)]
pub struct Changes {
    list: Vec<Change>,
    bytes: usize,
}

/// One change of one key.
pub struct Change {
    pub revision: i64,
    /// Its number among the changes of the revision.
    pub sub: i64,
    pub delete: bool,
    pub key: Bytes,
    kv: Bytes,
    previous: Previous,
    plain: Option<Bytes>,
    full: Option<Bytes>,
}

/// Where to find the record for `prev_kv`: the one before the whole revision. As in etcd, a put that created its key
/// has none, even if the same command deleted the key before.
enum Previous {
    None,
    At(Revision),
    Search,
    Read(Bytes),
}

impl Change {
    /// The size of the encoded `mvccpb.KeyValue`, in bytes.
    pub fn bytes(&self) -> usize {
        self.kv.len()
    }

    /// True if the event with `prev_kv` needs a read of the store.
    fn lacks_previous(&self) -> bool {
        matches!(self.previous, Previous::At(_) | Previous::Search)
    }

    /// Reads the previous record, and keeps it. Returns its length.
    pub fn read_previous(&mut self, view: &dyn View) -> Result<usize, Fault> {
        self.previous = self.previous(view)?.map_or(Previous::None, Previous::Read);
        Ok(self.previous_bytes())
    }

    fn previous_bytes(&self) -> usize {
        if let Previous::Read(record) = &self.previous { record.len() } else { 0 }
    }

    fn previous(&self, view: &dyn View) -> Result<Option<Bytes>, Fault> {
        match self.previous {
            Previous::None => Ok(None),
            Previous::Read(ref record) => Ok(Some(record.clone())),
            Previous::At(old) if mutants::on(Mutant::StalePrevious) => view.previous(&self.key, old.main),
            Previous::At(old) => view.replaced_row(old, Revision { main: self.revision, sub: self.sub }),
            // As in etcd, compacted records are not shown, even if the store still has them.
            Previous::Search if self.revision <= view.compacted() => Ok(None),
            Previous::Search => view.previous(&self.key, self.revision),
        }
    }
}

impl Changes {
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// The size of all keys and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory without the encoded events, in bytes.
    pub fn memory(&self) -> usize {
        let previous: usize = self.list.iter().map(Change::previous_bytes).sum();
        self.bytes + previous + self.list.capacity() * size_of::<Change>()
    }

    pub fn clear(&mut self) {
        self.list.clear();
        self.bytes = 0;
    }

    pub fn change(&self, at: usize) -> &Change {
        &self.list[at]
    }

    /// The changes whose previous records are not read yet.
    pub fn lacking_previous(&mut self) -> impl Iterator<Item = &mut Change> {
        self.list.iter_mut().filter(|change| change.lacks_previous())
    }

    /// Adds the changes of a revision that was just applied.
    pub fn push_block(&mut self, block: Block) {
        for (sub, event) in (0..).zip(block.events) {
            let previous = match event.previous {
                None => Previous::None,
                Some(at) if at.main < block.revision => Previous::At(at),
                // The command changed the key before. `prev_kv` has the record before the whole command.
                Some(_) if created_at(&event.kv) == Some(block.revision) => Previous::None,
                Some(_) => Previous::Search,
            };
            self.push(Revision { main: block.revision, sub }, event.delete, event.key, event.kv, previous);
        }
    }

    /// Adds a change that was read from the history.
    pub fn push_record(&mut self, key: Bytes, record: Record) {
        let revision = record.revision.main;
        let kv = if record.tombstone { deleted(&key, revision) } else { record.kv };
        let created = created_at(&kv) == Some(revision);
        let previous = if created { Previous::None } else { Previous::Search };
        self.push(record.revision, record.tombstone, key, kv, previous);
    }

    fn push(&mut self, at: Revision, delete: bool, key: Bytes, kv: Bytes, previous: Previous) {
        self.bytes += key.len() + kv.len();
        let Revision { main: revision, sub } = at;
        self.list.push(Change { revision, sub, delete, key, kv, previous, plain: None, full: None });
    }

    /// Frees the encoded events of one change.
    pub fn forget_encoded(&mut self, at: usize) {
        let change = &mut self.list[at];
        change.plain = None;
        change.full = None;
    }

    /// The encoded event of one change, as part of a response.
    pub fn encoded(&mut self, at: usize, with_previous: bool, view: &dyn View) -> Result<&Bytes, Fault> {
        let change = &mut self.list[at];
        if !with_previous {
            return Ok(change.plain.get_or_insert_with(|| encode(change.delete, &change.kv, None)));
        }
        if change.full.is_none() {
            let previous = change.previous(view)?;
            let encoded = match (&previous, &change.plain) {
                (None, Some(plain)) => plain.clone(),
                _ => encode(change.delete, &change.kv, previous.as_ref()),
            };
            change.full = Some(encoded);
        }
        Ok(change.full.as_ref().expect("made above"))
    }
}
