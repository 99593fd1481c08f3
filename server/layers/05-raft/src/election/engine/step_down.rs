//! Decides when a leader ends its term by itself. Usually it only goes quiet, so that it can resume without an election.

use std::time::Instant;

use super::facts::Facts;
use crate::types::is_quorum;

/// The reason why a leader steps down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Cause {
    /// openraft would accept no proposal until another member wins an election.
    #[error("the leadership transfer did not finish in time")]
    FailedTransfer,
    /// The probes keep this leader from going quiet, and a follower that still hears it would elect no other one.
    #[error("a quorum answers probes, but no quorum answers the heartbeats")]
    UnansweredHeartbeats,
}

/// The state of a leader's heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Heartbeats {
    /// A quorum accepts them.
    Accepted,
    /// The leader sends them, but no quorum accepts them.
    Unanswered,
    /// The leader is quiet.
    Off,
}

/// The next step-down, if one is planned.
#[derive(Default)]
pub(super) struct StepDown {
    deadline: Option<Deadline>,
}

#[derive(Clone, Copy)]
struct Deadline {
    /// The deadline ends with this term.
    term: u64,
    at: Instant,
    cause: Cause,
}

impl StepDown {
    /// Plans the end of a transfer that begins in `term`, and may succeed before `until`.
    pub fn transfer_begins(&mut self, term: u64, until: Instant) {
        self.deadline = Some(Deadline { term, at: until, cause: Cause::FailedTransfer });
    }

    /// Returns a cause if the leader must step down now. If it still leads after another election timeout, the step-down is
    /// repeated.
    pub fn due(&mut self, facts: &Facts, heartbeats: Heartbeats) -> Option<Cause> {
        let Facts { now, term, timeouts, .. } = *facts;
        let others_may_elect = is_quorum(facts.members.membership(), |id| id != facts.me);
        let trouble = match heartbeats {
            Heartbeats::Unanswered if others_may_elect && !facts.probes_test_heartbeats => {
                Some((Cause::UnansweredHeartbeats, now + timeouts.silence()))
            }
            _ => None,
        };
        let lasts = |cause| cause == Cause::FailedTransfer || trouble.is_some_and(|(its, _)| its == cause);
        let planned = self.deadline.filter(|deadline| deadline.term == term && lasts(deadline.cause));
        self.deadline = planned.or(trouble.map(|(cause, at)| Deadline { term, at, cause }));

        let due = self.deadline.as_mut().filter(|deadline| now >= deadline.at)?;
        due.at = now + timeouts.election;
        Some(due.cause)
    }
}
