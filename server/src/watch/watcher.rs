//! The state of a watch and of a stream, as the table stores it.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;

use state::KeyRange;

use super::listeners::Listening;
use super::matcher::{Form, Seat};
use super::queue::Queue;
use super::slab::Key;
use super::sweep::OwnSweep;

/// A watcher that has fallen behind by up to this many events still gets a response for each revision. etcd queues as many
/// responses before it joins revisions (etcd 3.7: `chanBufLen`).
const SEPARATE_EVENTS_MAX: u32 = 128;

/// A client's request to create a watch.
#[derive(Debug, Clone)]
pub struct Create {
    /// The watched keys.
    pub range: KeyRange,
    /// The first revision that the client wants. 0 for all changes from now on.
    pub start_revision: i64,
    /// The id that the client wants. 0 for the next free id of the stream.
    pub watch_id: i64,
    /// Report the progress regularly while there are no events.
    pub progress_notify: bool,
    /// Send no puts.
    pub no_put: bool,
    /// Send no deletes.
    pub no_delete: bool,
    /// Send the previous record with each change.
    pub prev_kv: bool,
    /// Big responses may be sent in fragments.
    pub fragment: bool,
}

/// One watch.
pub(super) struct Watcher {
    pub(super) stream: Key,
    pub(super) id: i64,
    pub(super) range: KeyRange,
    pub(super) form: Form,
    pub(super) fragment: bool,
    /// The watcher is or once was up to date.
    pub(super) was_synced: bool,
    /// No events were queued since the last tick.
    pub(super) quiet: bool,
    /// Set if the watch has `progress_notify`.
    pub(super) listening: Option<Box<Listening>>,
    /// All changes below this revision were queued. If the watcher is synced, also all changes up to
    /// `Table::dispatched`.
    pub(super) next: i64,
    /// Progress is only reported from this revision on.
    pub(super) floor: i64,
    /// `Stream::floors` contains the floor of this watcher.
    pub(super) counted: bool,
    pub(super) state: State,
}

impl Watcher {
    /// True if each revision among this many events must be a response of its own.
    pub(super) fn separates(&self, events: u32) -> bool {
        matches!(self.state, State::Synced(_)) || self.was_synced && events <= SEPARATE_EVENTS_MAX
    }

    /// Records that an event or a progress response with this revision is queued.
    pub(super) fn mark_told(&mut self, revision: i64) {
        if let Some(listening) = &mut self.listening {
            listening.told = revision;
        }
    }
}

/// Which part of the program moves a watcher's position.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// The dispatcher offers it each new change.
    Synced(Seat),
    /// It is in `Table::waiting`, or belongs to a sweep.
    CatchingUp,
    /// It is in `Stream::lagging`, because the queue is full.
    Lagging,
    /// Its client has not taken its batch yet.
    Sending,
    /// It needs compacted revisions. It stays until its client cancels it.
    Compacted,
}

/// One gRPC stream.
pub(super) struct Stream {
    pub(super) queue: Arc<Queue>,
    pub(super) ids: BTreeMap<i64, Key>,
    pub(super) next_id: i64,
    pub(super) lagging: Vec<Key>,
    pub(super) sweeping: Sweeping,
    /// The number of watchers that are not synced.
    pub(super) unsynced: usize,
    /// The floors above `Table::dispatched`, with the number of synced watchers for each. Floors that dispatch has
    /// reached are removed when a progress request is answered.
    pub(super) floors: BTreeMap<i64, usize>,
    /// The watchers with `progress_notify`. Some may be removed already.
    pub(super) notified: Vec<Key>,
    /// Progress requests without a response: their number, and the latest revision that they need.
    pub(super) progress_requests: Option<(usize, i64)>,
    pub(super) to_be_woken: bool,
}

/// The state of a stream's own sweep.
pub(super) enum Sweeping {
    No,
    /// The stream is in `Table::own_sweeps`. `None`: the sweep begins with the lagging watchers.
    Due(Option<Box<OwnSweep>>),
    /// The thread `watch-catchup` has the sweep.
    Running,
    /// The sweep waits until the queue has space.
    Paused(Box<OwnSweep>),
}

impl Stream {
    /// A stream without watches.
    pub(super) fn new(queue: Arc<Queue>) -> Self {
        Self {
            queue,
            ids: BTreeMap::new(),
            next_id: 0,
            lagging: Vec::new(),
            sweeping: Sweeping::No,
            unsynced: 0,
            floors: BTreeMap::new(),
            notified: Vec::new(),
            progress_requests: None,
            to_be_woken: false,
        }
    }

    /// An id for a watch whose client does not choose one. The stream returns each id only once.
    pub(super) fn free_id(&mut self) -> i64 {
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Removes a watcher's floor from `floors`.
    pub(super) fn remove_floor(&mut self, watcher: &mut Watcher) {
        if std::mem::take(&mut watcher.counted)
            && let Entry::Occupied(mut floor) = self.floors.entry(watcher.floor)
        {
            *floor.get_mut() -= 1;
            if *floor.get() == 0 {
                floor.remove();
            }
        }
    }
}
