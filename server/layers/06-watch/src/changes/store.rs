//! The interface through which the hub reads the store.
//!
//! These are traits, so that tests can run the hub step by step on a simple store in memory. The server passes a
//! closure that returns [`state::Reader::view`].

use std::ops::ControlFlow;

use bytes::Bytes;
use state::{Fault, Revision, mvcc};

/// Gives consistent views of the store.
pub trait Store: Send + Sync + 'static {
    /// The newest view. It is never older than a view that any thread got before.
    fn view(&self) -> Box<dyn View>;
}

/// The store as of one revision.
pub trait View: Send + Sync {
    /// The revision of this view.
    fn revision(&self) -> i64;

    /// Records below this revision may be gone; -1 when nothing was ever compacted.
    fn compacted(&self) -> i64;

    /// The first revision whose records this view has.
    fn readable_from(&self) -> i64 {
        self.compacted()
    }

    /// A view that lacks this view's last compaction, if somebody still holds one.
    fn before_compaction(&self) -> Option<Box<dyn View>>;

    /// Visits all records from the revision `from` on, ascending, until `visit` breaks.
    ///
    /// # Errors
    /// When the store cannot be read.
    fn scan(&self, from: Revision, visit: &mut dyn FnMut(Record) -> ControlFlow<()>) -> Result<(), Fault>;

    /// The encoded `mvccpb.KeyValue` that was written at `old` and replaced at `new`; none if it is compacted.
    ///
    /// # Errors
    /// When the store cannot be read.
    fn replaced_row(&self, old: Revision, new: Revision) -> Result<Option<Bytes>, Fault>;

    /// True if the record of this revision is in memory.
    fn is_cached(&self, revision: Revision) -> bool;

    /// The encoded `mvccpb.KeyValue` that `key` had just before main revision `before`.
    ///
    /// # Errors
    /// When the store cannot be read.
    fn previous(&self, key: &[u8], before: i64) -> Result<Option<Bytes>, Fault>;
}

/// One record of the history.
#[derive(Debug, Clone)]
pub struct Record {
    /// The revision that wrote it.
    pub revision: Revision,
    /// True if it records a delete.
    pub tombstone: bool,
    /// The encoded `mvccpb.KeyValue`. For a delete it has only the key.
    pub kv: Bytes,
}

impl<F: Fn() -> mvcc::View + Send + Sync + 'static> Store for F {
    fn view(&self) -> Box<dyn View> {
        Box::new(self())
    }
}

impl View for mvcc::View {
    fn revision(&self) -> i64 {
        self.revision()
    }

    fn compacted(&self) -> i64 {
        self.compacted()
    }

    fn before_compaction(&self) -> Option<Box<dyn View>> {
        Some(Box::new(self.before_compaction()?))
    }

    fn scan(&self, from: Revision, visit: &mut dyn FnMut(Record) -> ControlFlow<()>) -> Result<(), Fault> {
        for record in self.scan_records(from) {
            let (revision, tombstone, kv) = record?;
            if visit(Record { revision, tombstone, kv }).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn replaced_row(&self, old: Revision, new: Revision) -> Result<Option<Bytes>, Fault> {
        self.replaced_row(old, new)
    }

    fn is_cached(&self, revision: Revision) -> bool {
        self.is_cached(revision)
    }

    fn previous(&self, key: &[u8], before: i64) -> Result<Option<Bytes>, Fault> {
        self.previous(key, before)
    }
}
