//! Finds the watchers of a changed key, and makes their responses.
//!
//! Watchers of the same range are in one group. So the range is looked up once for each change, and all watchers that
//! want the same form of the events share the same encoded bytes.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use state::{Fault, KeyRange, Revision};

use super::Changes;
use super::budget::Budget;
use super::index::{Index, Slot};
use super::store::View;
use crate::settings::RESPONSE_BYTES_MAX;

slotmap::new_key_type! {
    /// Names a watcher. The key of a removed watcher never finds a later one.
    pub struct WatcherKey;
}

/// A body ends after the revision in which it reaches this size. The size of the changes is limited, but not the size
/// of the previous records that `prev_kv` adds.
pub const BODY_BYTES_MAX: usize = if cfg!(test) { 4000 } else { 1 << 20 };

/// The filters of a watcher, and whether its events contain the previous record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Form {
    pub no_put: bool,
    pub no_delete: bool,
    pub prev_kv: bool,
}

impl Form {
    const COUNT: usize = 8;

    fn number(self) -> usize {
        usize::from(self.no_put) | usize::from(self.no_delete) << 1 | usize::from(self.prev_kv) << 2
    }

    pub fn has_filter(self) -> bool {
        self.no_put || self.no_delete
    }

    pub fn wants(self, delete: bool) -> bool {
        if delete { !self.no_delete } else { !self.no_put }
    }
}

/// The position of a watcher in a [`Matcher`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seat {
    slot: Slot,
    at: u32,
}

/// The encoded events of a response, or of a part of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Body {
    /// Encoded elements of `WatchResponse.events`.
    pub events: Bytes,
    pub count: u32,
    /// The revision of the first event.
    pub first: i64,
    /// The revision of the last event.
    pub last: i64,
    /// The changes have more events for the watcher. They belong to the next body.
    pub more: bool,
    /// The budget counts `events`.
    is_counted: bool,
}

/// The events that a watcher of a matched range still needs.
#[derive(Clone, Copy)]
pub struct Wanted {
    /// The number of the matched range.
    pub matched: usize,
    pub form: Form,
    /// The watcher has all revisions below this one.
    pub next: i64,
}

/// Groups watchers by range, and finds the groups that a change concerns.
pub struct Matcher {
    index: Index<Group>,
    matched: Vec<Matched>,
    found: Vec<Slot>,
    len: usize,
}

/// The watchers of one range.
#[derive(Default)]
struct Group {
    watchers: Vec<WatcherKey>,
    /// Its index in `matched` plus one. Zero if no change matches the range.
    matched: u32,
}

/// The changes that match one range.
struct Matched {
    slot: Slot,
    hits: Vec<u32>,
    bodies: [Option<Option<Body>>; Form::COUNT],
}

impl Matcher {
    pub fn new() -> Self {
        Self { index: Index::new(), matched: Vec::new(), found: Vec::new(), len: 0 }
    }

    /// The number of watchers.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn join(&mut self, range: &KeyRange, key: WatcherKey) -> Seat {
        let slot = self.index.entry(range);
        let watchers = &mut self.index.get_mut(slot).watchers;
        watchers.push(key);
        self.len += 1;
        Seat { slot, at: u32::try_from(watchers.len() - 1).expect("fewer watchers than memory holds") }
    }

    /// Removes a watcher. Another watcher may move to its seat; the caller must update the seat of that watcher.
    pub fn leave(&mut self, seat: Seat) -> Option<WatcherKey> {
        let group = self.index.get_mut(seat.slot);
        let at = seat.at as usize;
        group.watchers.swap_remove(at);
        let moved = group.watchers.get(at).copied();
        if group.watchers.is_empty() && group.matched == 0 {
            self.index.remove(seat.slot);
        }
        self.len -= 1;
        moved
    }

    /// Removes all watchers of one range, and returns them.
    pub fn take_some(&mut self) -> Option<Vec<WatcherKey>> {
        debug_assert!(self.matched.is_empty(), "the last changes are removed");
        let slot = self.index.any()?;
        let watchers = self.index.remove(slot).watchers;
        self.len -= watchers.len();
        Some(watchers)
    }

    /// The watchers of all ranges that contain a key: all of them, or at least `max`.
    pub fn watchers_of(&self, key: &[u8], max: usize) -> impl Iterator<Item = WatcherKey> {
        let mut found = Vec::new();
        self.index.find_containing(key, max, &mut found);
        found.into_iter().flat_map(|slot| self.index.get(slot).watchers.iter().copied())
    }

    /// Adds the change at index `at` to all ranges that contain its key. False if there is none.
    pub fn add_change(&mut self, key: &[u8], at: usize) -> bool {
        let mut found = std::mem::take(&mut self.found);
        self.index.find_containing(key, usize::MAX, &mut found);
        let any = !found.is_empty();
        let at = u32::try_from(at).expect("few changes are delivered together");
        for slot in found.drain(..) {
            let group = self.index.get_mut(slot);
            if group.matched == 0 {
                self.matched.push(Matched { slot, hits: Vec::new(), bodies: Default::default() });
                group.matched = u32::try_from(self.matched.len()).expect("fewer ranges than memory holds");
            }
            self.matched[group.matched as usize - 1].hits.push(at);
        }
        self.found = found;
        any
    }

    /// The number of ranges that match a change.
    pub fn matched(&self) -> usize {
        self.matched.len()
    }

    /// A watcher of a matched range. Iterate from the last to the first: then the current one can leave its seat.
    pub fn watcher(&self, matched: usize, at: usize) -> (WatcherKey, Seat) {
        let slot = self.matched[matched].slot;
        let seat = Seat { slot, at: u32::try_from(at).expect("fewer watchers than memory holds") };
        (self.index.get(slot).watchers[at], seat)
    }

    /// The number of watchers of a matched range.
    pub fn watchers(&self, matched: usize) -> usize {
        self.index.get(self.matched[matched].slot).watchers.len()
    }

    /// The next body for a watcher. None if its filters remove all events. With a budget, the body counts as long as it exists.
    pub fn body(
        &mut self,
        wanted: Wanted,
        changes: &mut Changes,
        view: &dyn View,
        budget: Option<&Arc<Budget>>,
    ) -> Result<Option<Body>, Fault> {
        let seen = self.seen(wanted, changes);
        let Matched { hits, bodies, .. } = &mut self.matched[wanted.matched];
        // Only the first body of a range is the same for several watchers.
        let mut unshared = None;
        let known = if seen == 0 { &mut bodies[wanted.form.number()] } else { &mut unshared };
        let body = match known {
            Some(body) => body,
            None => known.insert(compose(&hits[seen..], wanted.form, changes, view)?),
        };
        let Some(body) = body else { return Ok(None) };
        if let Some(budget) = budget.filter(|_| !body.is_counted) {
            body.events = budget.count(body.events.clone());
            body.is_counted = true;
        }
        Ok(Some(body.clone()))
    }

    /// True if [`Matcher::body`] would return a body that it has made before.
    pub fn has_body(&self, wanted: Wanted, changes: &Changes) -> bool {
        self.matched[wanted.matched].bodies[wanted.form.number()].is_some() && self.seen(wanted, changes) == 0
    }

    /// An estimate of the new memory that [`Matcher::body`] would need, in bytes for each watcher that shares it.
    pub fn body_share(&self, wanted: Wanted, changes: &Changes) -> usize {
        if self.has_body(wanted, changes) {
            return 0;
        }
        let bytes = self.bytes(wanted, changes);
        // The size of the previous records is unknown until they are read.
        let bytes = if wanted.form.prev_kv && bytes > 0 { bytes + BODY_BYTES_MAX } else { bytes };
        let is_shared = self.seen(wanted, changes) == 0;
        if is_shared { bytes / self.watchers(wanted.matched) } else { bytes }
    }

    /// The size of the changes that a watcher still needs, without previous records.
    pub fn bytes(&self, wanted: Wanted, changes: &Changes) -> usize {
        self.positions(wanted, changes).filter_map(|(_, bytes)| bytes).sum()
    }

    /// The number of changes in a matched range that a watcher has already.
    fn seen(&self, wanted: Wanted, changes: &Changes) -> usize {
        let is_seen = |at: &u32| changes.change(*at as usize).revision < wanted.next;
        let hits = &self.matched[wanted.matched].hits;
        if is_seen(&hits[0]) { hits.partition_point(is_seen) } else { 0 }
    }

    /// Frees the responses of a matched range, and their encoded events. They are made again if they are needed.
    pub fn forget_bodies(&mut self, matched: usize, changes: &mut Changes) {
        let Matched { hits, bodies, .. } = &mut self.matched[matched];
        *bodies = Default::default();
        hits.iter().for_each(|at| changes.forget_encoded(*at as usize));
    }

    /// The memory for the matches, in bytes.
    pub fn memory_of_changes(&self) -> usize {
        self.matched.iter().map(|matched| size_of::<Matched>() + size_of_val(&matched.hits[..])).sum()
    }

    /// The position of each change that a watcher has not seen, and its bytes if the watcher's filters let it pass.
    pub fn positions(
        &self,
        wanted: Wanted,
        changes: &Changes,
    ) -> impl Iterator<Item = (Revision, Option<usize>)> {
        let hits = &self.matched[wanted.matched].hits;
        hits[self.seen(wanted, changes)..].iter().map(move |at| {
            let change = changes.change(*at as usize);
            let revision = Revision { main: change.revision, sub: change.sub };
            (revision, wanted.form.wants(change.delete).then(|| change.bytes()))
        })
    }

    /// Forgets the changes.
    pub fn reset(&mut self) {
        for Matched { slot, .. } in self.matched.drain(..) {
            let group = self.index.get_mut(slot);
            group.matched = 0;
            if group.watchers.is_empty() {
                self.index.remove(slot);
            }
        }
    }
}

fn compose(
    mut hits: &[u32],
    form: Form,
    changes: &mut Changes,
    view: &dyn View,
) -> Result<Option<Body>, Fault> {
    let mut body = Body::default();
    let mut parts = Vec::new();
    let mut bytes = 0;
    while let Some(first) = hits.first() {
        let revision = changes.change(*first as usize).revision;
        let len = hits.iter().take_while(|at| changes.change(**at as usize).revision == revision).count();
        let of_revision = hits.split_off(..len).expect("counted above");
        let is_wanted = |changes: &Changes, at: u32| form.wants(changes.change(at as usize).delete);
        if !of_revision.iter().any(|at| is_wanted(changes, *at)) {
            continue;
        }
        if bytes >= BODY_BYTES_MAX {
            body.more = true;
            break;
        }
        let earlier = parts.len();
        for at in of_revision {
            if is_wanted(changes, *at) {
                parts.push(changes.encoded(*at as usize, form.prev_kv, view)?.clone());
            }
        }
        let added: usize = parts[earlier..].iter().map(Bytes::len).sum();
        if earlier == 0 {
            body.first = revision;
        } else if bytes + added > RESPONSE_BYTES_MAX {
            parts.truncate(earlier);
            body.more = true;
            break;
        }
        bytes += added;
        body.last = revision;
    }
    body.count = u32::try_from(parts.len()).expect("few changes are delivered together");
    body.events = match &parts[..] {
        [] => return Ok(None),
        [only] => only.clone(),
        parts => {
            let mut events = BytesMut::with_capacity(bytes);
            parts.iter().for_each(|event| events.extend_from_slice(event));
            events.freeze()
        }
    };
    Ok(Some(body))
}
