//! Joins a view with those from before its compactions, as far as the hub still keeps them (`hub/grace.rs`).
//!
//! ```text
//!   revisions   ──────────┬───────────────────┬─────────────────►
//!                     compaction          compaction
//!   read from   oldest view │   older view      │   newest view
//! ```

use std::ops::ControlFlow;

use bytes::Bytes;
use state::{Fault, Revision};

use super::store::{Record, Store, View};

/// The store's newest view, with all history that is still readable.
pub fn view(store: &dyn Store) -> Box<dyn View> {
    with_earlier(store.view())
}

fn with_earlier(later: Box<dyn View>) -> Box<dyn View> {
    match later.before_compaction() {
        Some(earlier) => Box::new(Joined { earlier: with_earlier(earlier), later }),
        None => later,
    }
}

/// `earlier` serves the revisions below the compact revision of `later`. So a new watch sees nothing of it. As in
/// etcd, a compacted event has no previous record.
struct Joined {
    earlier: Box<dyn View>,
    later: Box<dyn View>,
}

impl View for Joined {
    fn revision(&self) -> i64 {
        self.later.revision()
    }

    fn compacted(&self) -> i64 {
        self.later.compacted()
    }

    fn readable_from(&self) -> i64 {
        self.earlier.readable_from()
    }

    fn before_compaction(&self) -> Option<Box<dyn View>> {
        self.later.before_compaction()
    }

    fn scan(&self, from: Revision, visit: &mut dyn FnMut(Record) -> ControlFlow<()>) -> Result<(), Fault> {
        let border = Revision { main: self.later.compacted(), sub: 0 };
        let mut goes_on = true;
        if from < border {
            self.earlier.scan(from, &mut |record| {
                if record.revision >= border {
                    return ControlFlow::Break(());
                }
                let flow = visit(record);
                goes_on = flow.is_continue();
                flow
            })?;
        }
        if goes_on { self.later.scan(from.max(border), visit) } else { Ok(()) }
    }

    fn replaced_row(&self, old: Revision, new: Revision) -> Result<Option<Bytes>, Fault> {
        self.later.replaced_row(old, new)
    }

    fn is_cached(&self, revision: Revision) -> bool {
        self.later.is_cached(revision)
    }

    fn previous(&self, key: &[u8], before: i64) -> Result<Option<Bytes>, Fault> {
        self.later.previous(key, before)
    }
}
