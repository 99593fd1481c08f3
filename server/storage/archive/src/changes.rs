//! Reads the changes of keys from the archive, backwards in sections.
//!
//! ```text
//!   ●─────────────────●─────────────────●──────────┤ target
//!      third section     second section    first
//! ```
//!
//! An entry has a request, and not its result. So each section is replayed from the whole state at its beginning.

use std::path::Path;

use bytes::Bytes;
use objects::Store;
use prost::Message as _;
use snapshot::schema::KeyValue;
use state::{Block, Fault};

use crate::restore::{Progress, Restore, Target};
use crate::{Base, Branch, Error, Refusal};

/// A put or a delete.
#[derive(Debug)]
pub struct Change {
    /// Its revision.
    pub revision: i64,
    /// The time by which the cluster had made it, in milliseconds since 1970. `None`: it was before the section.
    pub time: Option<u64>,
    /// True for a delete.
    pub is_delete: bool,
    /// The key, and for a put its value and lease.
    pub kv: KeyValue,
}

/// A section that has been read.
#[derive(Debug, Clone, Copy)]
pub struct Section {
    /// The state at its beginning.
    pub base: Base,
    /// The last known time in it.
    pub end_time: u64,
    /// The last revision before missing entries, if these end the section early.
    pub gap_after: Option<i64>,
}

/// The sections of one branch, from the newest to the oldest.
#[derive(Debug)]
pub struct Sections<'a> {
    store: &'a Store,
    branch: Option<Branch>,
    target: Target,
    dir: &'a Path,
    /// The beginning of the section that was read last.
    later: Option<Base>,
}

impl<'a> Sections<'a> {
    /// The sections before `target`. The arguments are those of [`restore::state`](crate::restore::state).
    pub fn before(store: &'a Store, branch: Option<Branch>, target: Target, dir: &'a Path) -> Self {
        Self { store, branch, target, dir, later: None }
    }

    /// Reads the next older section. Calls `visit` for the keys with this prefix, in the order of the revisions: first with
    /// the changes that make up the state at its beginning, and then with its own. `None`: no section is left.
    ///
    /// # Errors
    /// The errors of [`restore::state`](crate::restore::state). Missing entries in an older section cause no error: the
    /// section ends before them, and [`Section::gap_after`] has the revision.
    pub async fn read_next(
        &mut self,
        prefix: &[u8],
        visit: &mut dyn FnMut(Change),
        progress: Progress<'_>,
    ) -> Result<Option<Section>, Refusal> {
        let target = self.later.map_or(self.target, |later| Target::Revision(later.at.revision - 1));
        let mut restore = match Restore::begin(self.store, self.branch, target, self.dir, progress).await {
            Err(Refusal { error: Error::TooEarly { .. }, .. }) if self.later.is_some() => return Ok(None),
            begun => begun?,
        };
        if let Some(later) = self.later {
            restore.replay().end_at(later.at.revision);
        }
        for record in restore.replay().view().scan_revisions(0) {
            let (revision, is_delete, kv) = record.map_err(Error::from)?;
            let kv = decode(kv).map_err(Error::from)?;
            if kv.key.starts_with(prefix) {
                visit(Change { revision: revision.main, time: None, is_delete, kv });
            }
        }
        let mut observe = |blocks: &[Block], time: u64| {
            for Block { revision, events } in blocks {
                for event in events.iter().filter(|event| event.key.starts_with(prefix)) {
                    let kv = decode(event.kv.clone()).expect("the state has just encoded it");
                    visit(Change { revision: *revision, time: Some(time), is_delete: event.delete, kv });
                }
            }
        };
        let is_cut_off = match restore.apply_observed(restore.last(), progress, &mut observe).await {
            Err(Refusal { error: Error::Gap { .. } | Error::TooLate { .. }, .. }) if self.later.is_some() => {
                true
            }
            applied => applied.map(|()| false)?,
        };
        let base = restore.base();
        self.branch = Some(base.branch);
        self.later = Some(base);
        let (restored, _) = restore.end();
        let gap_after = is_cut_off.then_some(restored.at.revision);
        Ok(Some(Section { base, end_time: restored.at.time, gap_after }))
    }
}

fn decode(kv: Bytes) -> Result<KeyValue, Fault> {
    KeyValue::decode(kv).map_err(|error| Fault::Corrupt { what: "record", detail: error.to_string() })
}
