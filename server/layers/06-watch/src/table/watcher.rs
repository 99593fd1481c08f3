//! The state of a watch, as the table stores it.

use state::KeyRange;

use super::listeners::{Listening, StreamKey};
use crate::changes::matcher::{Form, Seat, Wanted};
use crate::queue::postponed::Division;

/// If a sweep delivers at most this many events at once to a live watcher, each revision is still a response of its own. etcd
/// queues as many responses before it joins revisions (etcd 3.7: `chanBufLen`).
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
    /// The history comes in small responses, too. For the member's own watches, which need not get etcd's responses.
    pub small_responses: bool,
}

/// The store at the time of a client's request.
#[derive(Debug, Clone, Copy)]
pub struct AskedAt {
    pub revision: i64,
    pub compacted: i64,
}

/// One watch.
pub struct Watcher {
    pub stream: StreamKey,
    pub id: i64,
    pub range: KeyRange,
    pub form: Form,
    pub fragment: bool,
    /// Set if the watcher is live: the revision from which it has been up to date.
    pub live_from: Option<i64>,
    /// The budget had no memory for its draft. So its next response is postponed.
    pub lacked_memory: bool,
    /// It accepts fragments, and one of its responses was too large for a draft. So its later responses are postponed at once.
    pub has_large_responses: bool,
    /// No events were queued since the last tick.
    pub quiet: bool,
    /// Set if the watch has `progress_notify`.
    pub listening: Option<Box<Listening>>,
    /// All changes below this revision are queued, or in its draft. If the watcher is synced, also all changes up to
    /// `Table::dispatched`.
    pub next: i64,
    /// The newest revision that the client has seen in a header, or asked for as its start. A sweep reads the store, which may be
    /// ahead of the dispatcher. So a progress report waits until the dispatcher has reached this revision: it would otherwise go
    /// back in time.
    pub floor: i64,
    /// True if the floor is in `OpenStream::floors`, from which it must be removed when the watcher is no longer synced.
    pub counted: bool,
    pub state: State,
}

impl Watcher {
    /// True if each revision among this many events must be a response of its own.
    pub fn separates(&self, events: u32) -> bool {
        matches!(self.state, State::Synced(_)) || self.is_live() && events <= SEPARATE_EVENTS_MAX
    }

    pub fn is_live(&self) -> bool {
        self.live_from.is_some()
    }

    /// True if the watcher may have to read events below this revision from the store.
    pub fn is_behind(&self, revision: i64) -> bool {
        match self.state {
            State::Synced(_) | State::Compacted => false,
            State::CatchingUp | State::Lagging => self.next < revision,
            // Its position is after the events that it still has to read.
            State::Sending => true,
        }
    }

    /// The events that the watcher needs of a matched range.
    pub fn wanted(&self, matched: usize) -> Wanted {
        Wanted { matched, form: self.form, next: self.next }
    }

    /// True if a draft for this watcher collects positions, and no events.
    pub fn drafts_positions(&self) -> bool {
        // Previous records can give a response with fragments any size. A sweep would also read them for the changes that a filter
        // removes.
        let postpones_previous = self.form.prev_kv && (self.fragment || self.form.has_filter());
        postpones_previous || self.has_large_responses || self.lacked_memory
    }

    /// How a postponed response with this many events is sent.
    pub fn division(&self, events: u32) -> Division {
        if self.fragment {
            Division::Fragments
        } else if self.separates(events) {
            Division::EachRevision
        } else if self.is_live() {
            Division::Small
        } else {
            Division::Long
        }
    }

    /// Records that an event or a progress response with this revision is queued.
    pub fn mark_told(&mut self, revision: i64) {
        if let Some(listening) = &mut self.listening {
            listening.told = revision;
        }
    }
}

/// Which part of the program moves a watcher's position.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The dispatcher gives it each new change.
    Synced(Seat),
    /// It is in `Table::waiting`, or belongs to a sweep.
    CatchingUp,
    /// It is in `OpenStream::lagging`, because the queue is full.
    Lagging,
    /// Its client has not taken its postponed response yet.
    Sending,
    /// It needs compacted revisions. It stays until its client cancels it.
    Compacted,
}
