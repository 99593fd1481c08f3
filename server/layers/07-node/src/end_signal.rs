//! Ends streams when there is no leader, or when the member stops.
//!
//! If a client asks for it (`hasleader`), its requests fail as soon as there is
//! no leader. Its streams last longer: they end only when three polls in a row,
//! one election timeout apart, found no leader. All streams end when the member
//! stops.

use base::error::Unavailable;
use tokio::sync::watch;

use crate::Node;

#[derive(Debug, Clone, Copy, Default)]
struct State {
    /// How often there was no leader for too long.
    losses: u64,
    stopping: bool,
}

/// Tells streams when they must end.
pub struct Monitor {
    state: watch::Sender<State>,
}

impl Monitor {
    /// A monitor without any events so far.
    pub fn new() -> Self {
        Self { state: watch::Sender::new(State::default()) }
    }

    /// Creates the signal for one stream. `wants_leader`: the stream also ends when there is no leader for too long.
    pub fn subscribe(&self, wants_leader: bool) -> EndSignal {
        EndSignal { state: self.state.subscribe(), wants_leader }
    }

    /// Ends the streams that need a leader.
    pub fn report_loss(&self) {
        self.state.send_modify(|state| state.losses += 1);
    }

    /// Ends all streams, also later ones.
    pub fn report_stop(&self) {
        self.state.send_modify(|state| state.stopping = true);
    }
}

impl Node {
    /// Ends the streams of this member's clients.
    pub fn leadership(&self) -> &Monitor {
        &self.shared.leadership
    }
}

/// Tells one stream when it must end.
pub struct EndSignal {
    state: watch::Receiver<State>,
    wants_leader: bool,
}

impl EndSignal {
    /// Returns when the stream must end, with the reason.
    pub async fn wait(mut self) -> Unavailable {
        let losses = self.state.borrow_and_update().losses;
        let wants_leader = self.wants_leader;
        let ends = |state: &State| state.stopping || wants_leader && state.losses != losses;
        match self.state.wait_for(ends).await {
            Ok(state) if !state.stopping => Unavailable::NoLeader,
            _ => Unavailable::Stopped,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_streams_that_want_a_leader_end_without_one() {
        let monitor = Monitor::new();
        let asked = monitor.subscribe(true);
        let other = tokio::spawn(monitor.subscribe(false).wait());
        let waiting = tokio::spawn(asked.wait());
        tokio::task::yield_now().await;
        monitor.state.send_modify(|state| state.losses += 1);
        assert_eq!(waiting.await.expect("no panic"), Unavailable::NoLeader);
        assert!(!other.is_finished());
        monitor.state.send_modify(|state| state.stopping = true);
        assert_eq!(other.await.expect("no panic"), Unavailable::Stopped);
    }
}
