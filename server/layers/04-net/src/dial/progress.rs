//! The progress of a channel's connection, for the owner of the channel.

use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The error of a call whose connection was replaced. It says nothing about the new one.
pub const REPLACED: &str = "another connection has taken the place of this one";

/// The state of the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// There is no connection. The next call opens one.
    #[default]
    Closed,
    /// An attempt to connect began at this time, and no byte has arrived yet.
    Dialing(Instant),
    /// The other side has answered.
    Open,
}

/// The phase, and whether the connection is suspect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The phase.
    pub phase: Phase,
    /// True from a failed attempt or call until a new connection opens.
    pub has_failed: bool,
}

/// The channel reports here.
#[derive(Debug, Default)]
pub struct Progress {
    state: Mutex<State>,
    /// Notified after each change of the state.
    changes: watch::Sender<()>,
    pub(super) abandoned: CancellationToken,
    /// True: the first attempt begins even if another one has just failed.
    pub(super) skips_pause: Mutex<bool>,
}

impl Progress {
    /// Begins with this state, and reports each change to `changes`.
    pub fn new(state: State, changes: watch::Sender<()>) -> Self {
        Self { state: Mutex::new(state), changes, ..Self::default() }
    }

    /// For a channel that tests whether a URL works now: the failure of an earlier attempt does not count.
    #[must_use]
    pub fn without_pause(self) -> Self {
        Self { skips_pause: Mutex::new(true), ..self }
    }

    /// The current state.
    pub fn state(&self) -> State {
        *self.state.lock()
    }

    /// Records that an attempt or a call has failed.
    pub fn fail(&self) {
        self.change(|state| state.has_failed = true);
    }

    /// Ends the current attempt to connect, and all later ones. So the calls that wait for it fail at once. An open
    /// connection stays.
    pub fn abandon(&self) {
        self.abandoned.cancel();
    }

    pub(super) fn begin(&self) {
        self.change(|state| state.phase = Phase::Dialing(Instant::now()));
    }

    pub(super) fn open(&self) {
        self.change(|state| *state = State { phase: Phase::Open, has_failed: false });
    }

    /// A connection that ends before it has opened has failed.
    pub(super) fn close(&self) {
        self.change(|state| {
            state.has_failed |= matches!(state.phase, Phase::Dialing(_));
            state.phase = Phase::Closed;
        });
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        let before = *state;
        change(&mut state);
        let is_changed = *state != before;
        drop(state);
        if is_changed {
            self.changes.send_replace(());
        }
    }
}
