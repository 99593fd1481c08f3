//! Finds the watchers of a changed key, and makes their responses.
//!
//! Watchers of the same range are in one group. So the range is looked up once for each change, and all watchers that
//! want the same form of the events share the same encoded bytes.

use bytes::{Bytes, BytesMut};
use state::{Fault, KeyRange, Revision};

use super::index::{Index, Slot};
use super::slab::Key;
use super::slice::Slice;
use super::store::View;

/// A response ends after the revision in which it reaches this size. The size of a slice is limited, but not the size
/// of the previous records that `prev_kv` adds.
const BODY_BYTES_MAX: usize = if cfg!(test) { 4000 } else { 1 << 20 };

/// The filters of a watcher, and whether its events contain the previous record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Form {
    pub(super) no_put: bool,
    pub(super) no_delete: bool,
    pub(super) prev_kv: bool,
}

impl Form {
    const COUNT: usize = 8;

    fn number(self) -> usize {
        usize::from(self.no_put) | usize::from(self.no_delete) << 1 | usize::from(self.prev_kv) << 2
    }

    pub(super) fn wants(self, delete: bool) -> bool {
        if delete { !self.no_delete } else { !self.no_put }
    }
}

/// The position of a watcher in a [`Matcher`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Seat {
    slot: Slot,
    at: u32,
}

/// A watcher among those of all matched ranges.
#[derive(Default)]
pub(super) struct Cursor {
    pub(super) matched: usize,
    pub(super) watcher: usize,
}

/// The events of one response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Body {
    /// Encoded elements of `WatchResponse.events`.
    pub(super) events: Bytes,
    pub(super) count: u32,
    /// The revision of the first event.
    pub(super) first: i64,
    /// The revision of the last event.
    pub(super) revision: i64,
    /// The slice has more events for the watcher. They belong to the next response.
    pub(super) more: bool,
}

/// Groups watchers by range, and finds the groups that a change concerns.
pub(super) struct Matcher {
    index: Index<Group>,
    matched: Vec<Matched>,
    found: Vec<Slot>,
    len: usize,
}

/// The watchers of one range.
#[derive(Default)]
struct Group {
    watchers: Vec<Key>,
    /// Its index in `matched` plus one. Zero if no change in the slice matches the range.
    matched: u32,
}

/// The changes in a slice that match one range.
struct Matched {
    slot: Slot,
    hits: Vec<u32>,
    bodies: [Option<Option<Body>>; Form::COUNT],
}

impl Matcher {
    pub(super) fn new() -> Self {
        Self { index: Index::new(), matched: Vec::new(), found: Vec::new(), len: 0 }
    }

    /// The number of watchers.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn join(&mut self, range: &KeyRange, key: Key) -> Seat {
        let slot = self.index.entry(range);
        let watchers = &mut self.index.get_mut(slot).watchers;
        watchers.push(key);
        self.len += 1;
        Seat { slot, at: u32::try_from(watchers.len() - 1).expect("fewer watchers than memory holds") }
    }

    /// Removes a watcher. Another watcher may move to its seat; the caller must update the seat of that watcher.
    pub(super) fn leave(&mut self, seat: Seat) -> Option<Key> {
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
    pub(super) fn take_some(&mut self) -> Option<Vec<Key>> {
        debug_assert!(self.matched.is_empty(), "the changes of the last slice are removed");
        let slot = self.index.any()?;
        let watchers = self.index.remove(slot).watchers;
        self.len -= watchers.len();
        Some(watchers)
    }

    /// The watchers of all ranges that contain a key: all of them, or at least `max`.
    pub(super) fn watchers_of(&self, key: &[u8], max: usize) -> impl Iterator<Item = Key> {
        let mut found = Vec::new();
        self.index.find_containing(key, max, &mut found);
        found.into_iter().flat_map(|slot| self.index.get(slot).watchers.iter().copied())
    }

    /// Adds the change at index `at` to all ranges that contain its key. False if there is none.
    pub(super) fn add_change(&mut self, key: &[u8], at: usize) -> bool {
        let mut found = std::mem::take(&mut self.found);
        self.index.find_containing(key, usize::MAX, &mut found);
        let any = !found.is_empty();
        let at = u32::try_from(at).expect("a slice is small");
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

    /// The number of ranges that match changes in the slice.
    pub(super) fn matched(&self) -> usize {
        self.matched.len()
    }

    /// A watcher of a matched range. Iterate from the last to the first: then the current one can leave its seat.
    pub(super) fn watcher(&self, matched: usize, at: usize) -> (Key, Seat) {
        let slot = self.matched[matched].slot;
        let seat = Seat { slot, at: u32::try_from(at).expect("fewer watchers than memory holds") };
        (self.index.get(slot).watchers[at], seat)
    }

    /// The number of watchers of a matched range.
    pub(super) fn watchers(&self, matched: usize) -> usize {
        self.index.get(self.matched[matched].slot).watchers.len()
    }

    /// The next response for a watcher of a matched range that has all revisions below `next`. None if its filters
    /// remove all events.
    pub(super) fn body(
        &mut self,
        matched: usize,
        form: Form,
        next: i64,
        slice: &mut Slice,
        view: &dyn View,
    ) -> Result<Option<Body>, Fault> {
        let Matched { hits, bodies, .. } = &mut self.matched[matched];
        let seen = hits.partition_point(|at| slice.change(*at as usize).revision < next);
        if seen > 0 {
            return compose(&hits[seen..], form, slice, view);
        }
        let body = &mut bodies[form.number()];
        if let Some(body) = body {
            return Ok(body.clone());
        }
        Ok(body.insert(compose(hits, form, slice, view)?).clone())
    }

    /// True if [`Matcher::body`] would return a response that it has made before.
    pub(super) fn has_body(&self, matched: usize, form: Form, next: i64, slice: &Slice) -> bool {
        let Matched { hits, bodies, .. } = &self.matched[matched];
        bodies[form.number()].is_some() && slice.change(hits[0] as usize).revision >= next
    }

    /// An estimate of the new memory that [`Matcher::body`] would need, in bytes for each watcher that shares it.
    pub(super) fn body_share(&self, matched: usize, form: Form, next: i64, slice: &Slice) -> usize {
        if self.has_body(matched, form, next, slice) {
            return 0;
        }
        let bytes: usize = self.changes(matched, form, next, slice).filter_map(|(_, bytes)| bytes).sum();
        // The size of the previous records is unknown until they are read.
        let bytes = if form.prev_kv && bytes > 0 { bytes + BODY_BYTES_MAX } else { bytes };
        let is_shared = slice.change(self.matched[matched].hits[0] as usize).revision >= next;
        if is_shared { bytes / self.watchers(matched) } else { bytes }
    }

    /// Frees the responses of a matched range, and their encoded events. They are made again if they are needed.
    pub(super) fn forget_bodies(&mut self, matched: usize, slice: &mut Slice) {
        let Matched { hits, bodies, .. } = &mut self.matched[matched];
        *bodies = Default::default();
        hits.iter().for_each(|at| slice.forget_encoded(*at as usize));
    }

    /// The memory for the matches of the slice, in bytes.
    pub(super) fn memory_of_changes(&self) -> usize {
        self.matched.iter().map(|matched| size_of::<Matched>() + size_of_val(&matched.hits[..])).sum()
    }

    /// The changes for a watcher of a matched range that has all revisions below `next`: the revision of each change,
    /// and its bytes if the watcher wants it.
    pub(super) fn changes(
        &self,
        matched: usize,
        form: Form,
        next: i64,
        slice: &Slice,
    ) -> impl Iterator<Item = (Revision, Option<usize>)> {
        let hits = &self.matched[matched].hits;
        let seen = hits.partition_point(|at| slice.change(*at as usize).revision < next);
        hits[seen..].iter().map(move |at| {
            let change = slice.change(*at as usize);
            let revision = Revision { main: change.revision, sub: change.sub };
            (revision, form.wants(change.delete).then(|| change.bytes()))
        })
    }

    /// Removes all changes of the slice.
    pub(super) fn reset(&mut self) {
        for Matched { slot, .. } in self.matched.drain(..) {
            let group = self.index.get_mut(slot);
            group.matched = 0;
            if group.watchers.is_empty() {
                self.index.remove(slot);
            }
        }
    }
}

fn compose(hits: &[u32], form: Form, slice: &mut Slice, view: &dyn View) -> Result<Option<Body>, Fault> {
    let (mut parts, mut bytes, mut revision, mut more) = (Vec::new(), 0, 0, false);
    let mut first = i64::MAX;
    for at in hits.iter().map(|at| *at as usize) {
        let change = slice.change(at);
        if !form.wants(change.delete) {
            continue;
        }
        if bytes >= BODY_BYTES_MAX && change.revision > revision {
            more = true;
            break;
        }
        (first, revision) = (first.min(change.revision), change.revision);
        let event = slice.encoded(at, form.prev_kv, view)?.clone();
        bytes += event.len();
        parts.push(event);
    }
    let count = u32::try_from(parts.len()).expect("a slice is small");
    let events = match &parts[..] {
        [] => return Ok(None),
        [only] => only.clone(),
        parts => {
            let mut events = BytesMut::with_capacity(bytes);
            parts.iter().for_each(|event| events.extend_from_slice(event));
            events.freeze()
        }
    };
    Ok(Some(Body { events, count, first, revision, more }))
}
